//! Warm standby connections: spare data streams, opened in advance to backup parents.
//!
//! Without a connection, opening a stream costs a dial, a handshake and two negotiations: 10 to 50 ms on a busy
//! machine, just when a parent is lost. So a node keeps an unused stream open to each backup, and sends the opening
//! message when it needs the stream.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_transport::host::Stream;
use futures::{AsyncReadExt, FutureExt};

use super::Core;

/// Maximum number of spare streams over all tracks: each is a separate connection, about 100 KiB at either end.
const SPARES_MAX: usize = 8;
/// The interval between checks of the spare streams.
const SPARES_TICK: Duration = Duration::from_millis(500);
/// The pause before retrying a peer that closed or refused a spare stream.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Maximum number of unused streams that children may keep open to this node. Further streams time out after 5 s. The
/// limit matters near the origin, where a node is the backup parent of many peers.
pub(super) const SPARES_SERVED_MAX: usize = 64;

/// The spare streams.
#[derive(Debug, Default)]
pub(super) struct Spares {
    /// The spare stream to each peer. `None` while it is being opened.
    streams: BTreeMap<PeerId, Option<Stream>>,
    /// The earliest retry time for each peer that failed.
    paused: BTreeMap<PeerId, Instant>,
    /// The time of the next periodic check.
    next_check: Option<Instant>,
}

impl Spares {
    /// Removes and returns the spare stream to `peer`, if it is still open.
    pub(super) fn take(&mut self, peer: &PeerId) -> Option<Stream> {
        let mut stream = self.streams.remove(peer)??;
        is_open(&mut stream).then_some(stream)
    }

    /// Records the result of opening a spare stream to `peer`; `None` means failure, and pauses retries.
    fn opened(&mut self, now: Instant, peer: PeerId, stream: Option<Stream>) {
        if let Some(waiting) = self.streams.get_mut(&peer).filter(|spare| spare.is_none()) {
            *waiting = stream;
            if waiting.is_none() {
                self.streams.remove(&peer);
                self.paused.insert(peer, now + RETRY_DELAY);
            }
        }
    }

    /// Drops the streams that are closed or no longer `wanted`. Returns the peers that need a new stream.
    fn renew(&mut self, now: Instant, wanted: &BTreeSet<PeerId>) -> Vec<PeerId> {
        self.paused.retain(|_, until| *until > now);
        self.streams.retain(|peer, stream| {
            let open = stream.as_mut().is_none_or(is_open);
            if !open {
                self.paused.insert(*peer, now + RETRY_DELAY);
            }
            open && wanted.contains(peer)
        });
        let is_missing = |peer: &&PeerId| !self.streams.contains_key(*peer) && !self.paused.contains_key(*peer);
        let missing: Vec<PeerId> = wanted.iter().filter(is_missing).copied().collect();
        self.streams.extend(missing.iter().map(|peer| (*peer, None)));
        missing
    }
}

/// Whether a spare stream is still open. The peer sends nothing on an unused stream, so a readable stream is closed.
fn is_open(stream: &mut Stream) -> bool {
    stream.read(&mut [0]).now_or_never().is_none()
}

impl Core {
    /// Opens spare streams to the backup parents, and closes those to other peers.
    pub(super) fn maintain_spares(&mut self, now: Instant) {
        if self.tracks.is_empty() {
            self.spares = Spares::default();
        }
        if self.spares.next_check.is_some_and(|due| now < due) {
            return;
        }
        self.spares.next_check = Some(now + SPARES_TICK);
        // A low-rate track in a large mesh needs no spare stream. It opens its stream on the link, which takes one round trip.
        let dialling = self
            .mesh
            .trees()
            .filter(|(track, tree)| !tree.backups().is_empty() && !self.mesh.is_light_in_large_mesh(track));
        let backups = dialling.flat_map(|(_, tree)| tree.backups());
        let linked = backups.filter(|peer| self.links.contains_key(*peer));
        let wanted = linked.copied().take(SPARES_MAX).collect();
        for peer in self.spares.renew(now, &wanted) {
            let addresses = self.addresses_of(&peer);
            let (host, tasks) = (self.host.clone(), self.tasks.clone());
            banyan_system::spawn(async move {
                let stream = host.open_data(peer, addresses).await.ok();
                tasks.post(move |core| core.spares.opened(Instant::now(), peer, stream)).await;
            });
        }
    }
}
