//! The history (retained objects) of the node's tracks: drives each track's [`Replica`], serves fetches, and reports missing
//! objects.
//!
//! A track's *members* are the nodes that subscribe to it or relay it. An *epoch* is the number of a publication (one run of a
//! track's publisher).

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::{
    mesh::{HandoverState, Replica},
    relay::{
        Epochs, Opening,
        history::{Fetch, HistoryMessage},
    },
    views::Event,
};
use banyan_system::{logging, now_ms};
use banyan_transport::host::Stream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::routes::OPEN_TIMEOUT;
use crate::{
    core::Core,
    data::{DataError, buffer::TrackBuffer, fetch},
};

/// Maximum number of fetches that this node serves on a track: in total, and to one peer. A refused peer tries again.
const FETCHES_MAX: usize = 64;
const FETCHES_OF_PEER_MAX: usize = 2;
/// The minimum time between two reports of a track's missing objects. A slow subscriber may skip at every read.
const LOSS_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The history of one track, and the tasks that transfer it.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) replica: Replica,
    fetching: Option<AbortOnDropHandle<()>>,
    served_fetches: Vec<(PeerId, AbortOnDropHandle<()>)>,
    losses_reported: Option<Instant>,
}

impl Core {
    /// Does the periodic work on the history of `track`. Returns whether more is pending.
    pub(super) fn maintain_history(&mut self, now: Instant, track: &TrackName) -> bool {
        let Some(local) = self.tracks.get_mut(track) else { return false };
        let shared = Arc::clone(&local.shared);
        if let Some(buffer) = shared.buffer() {
            let overrun = buffer.lock().overrun();
            if let Some((from, to)) = overrun {
                shared.note_gap(buffer.epoch, from, to);
            }
        }
        let replica = &mut local.history.replica;
        replica.recall((now, now_ms()), &self.mesh, (track, &mut shared.lock().epochs), self.publications.register());
        let tended = replica.advance(now, &mut self.mesh, track, &mut shared.lock().epochs);
        if tended.has_news {
            shared.changed.notify();
        }
        let may_report = local.history.losses_reported.is_none_or(|at| now >= at + LOSS_REPORT_INTERVAL);
        if let Some(fetch) = tended.fetch {
            self.spawn_fetch(track, fetch);
        }
        if may_report {
            self.report_losses(now, track);
        }
        self.take_reports(now, track);
        tended.is_busy || shared.losses().has_unreported()
    }

    /// Emits the events and raises the problem for the objects that have gone missing since the last report.
    pub(super) fn report_losses(&mut self, now: Instant, track: &TrackName) {
        let Some(local) = self.tracks.get_mut(track) else { return };
        let (gaps, further) = local.shared.losses().take_unreported();
        if !gaps.is_empty() {
            local.history.losses_reported = Some(now);
        }
        self.note_missing(now, track, &gaps, further);
        self.meters.missing.inc_by(further);
        for (from, to) in gaps {
            self.meters.missing.inc_by(to - from);
            self.emit(Event::Gap { track: track.to_string(), from, to });
        }
    }

    pub(in crate::core) fn on_history_message(&mut self, from: PeerId, track: &TrackName, message: HistoryMessage) {
        let now = Instant::now();
        if message == HistoryMessage::Take && self.mesh.may_inherit(track, &from) {
            // If this node cannot be a member, its replica refuses.
            let _ = self.take_part(track, false);
        }
        let register = self.publications.register();
        let answer = |replica: &mut Replica, epochs: &mut Epochs<Arc<TrackBuffer>>| {
            replica.recall((now, now_ms()), &self.mesh, (track, epochs), register);
            replica.on_message(now, &mut self.mesh, (track, epochs), from, message);
        };
        let Some(local) = self.tracks.get_mut(track) else {
            return answer(&mut Replica::default(), &mut Epochs::default());
        };
        answer(&mut local.history.replica, &mut local.shared.lock().epochs);
        local.shared.changed.notify();
        self.maintain_history(now, track);
        self.leave_if_handed_over();
    }

    /// Starts looking for a peer (an heir) to take over each track's kept objects, because the node is stopping.
    pub(in crate::core) fn begin_history_handovers(&mut self) {
        let now = Instant::now();
        for (track, local) in &mut self.tracks {
            local.history.replica.begin_handover(now, &mut self.mesh, track, &local.shared.lock().epochs);
            local.idle = None;
        }
    }

    /// The tracks whose handover is in this state.
    pub(in crate::core) fn tracks_handed(&self, state: HandoverState) -> Vec<String> {
        let tracks = self.tracks.iter().filter(|(_, local)| local.history.replica.handover_state() == Some(state));
        tracks.map(|(track, _)| track.to_string()).collect()
    }

    fn spawn_fetch(&mut self, track: &TrackName, mut fetch: Fetch) {
        let holder = fetch.holder();
        let addresses = self.addresses_of(&holder);
        let host = self.host.clone();
        let tasks = self.tasks.clone();
        let Some(local) = self.tracks.get_mut(track) else { return };
        let track = track.clone();
        let task = banyan_system::spawn(async move {
            let fetched = match timeout(OPEN_TIMEOUT, host.open_data(holder, addresses)).await {
                Ok(Ok(stream)) => {
                    fetch::fetch(&mut fetch, track.clone(), stream).await.map_err(|error| error.to_string())
                }
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(DataError::TimedOut.to_string()),
            };
            if let Err(reason) = fetched {
                logging::debug!(%track, %holder, reason, "the download of retained objects was interrupted");
            }
            tasks.post(move |core| core.on_fetched(&track, fetch)).await;
        });
        local.history.fetching = Some(AbortOnDropHandle::new(task));
    }

    fn on_fetched(&mut self, track: &TrackName, fetch: Fetch) {
        let now = Instant::now();
        let Some(local) = self.tracks.get_mut(track) else { return };
        let new_buffer = |epoch, track| Arc::new(TrackBuffer::new(epoch, track));
        local.history.replica.on_fetched(now, &mut local.shared.lock().epochs, fetch, (self.track_config, new_buffer));
        local.shared.changed.notify();
        if let Some(buffer) = local.shared.buffer() {
            buffer.announce(now);
        }
        self.maintain_history(now, track);
    }

    /// Starts sending kept objects to `peer` on `stream`, if the rules and the limits permit.
    pub(super) fn on_fetch_opening(&mut self, peer: PeerId, stream: Stream, opening: Opening) {
        let Some(local) = self.tracks.get_mut(&opening.track) else { return };
        let served_fetches = &mut local.history.served_fetches;
        served_fetches.retain(|(_, task)| !task.is_finished());
        let of_peer = served_fetches.iter().filter(|(asker, _)| *asker == peer).count();
        let has_room = served_fetches.len() < FETCHES_MAX && of_peer < FETCHES_OF_PEER_MAX;
        if !has_room || !self.mesh.may_read_history(&opening.track, &peer) {
            return;
        }
        let Some(buffer) = local.shared.lock().epochs.stored(opening.epoch).cloned() else { return };
        let yields = (!stream.is_same_machine()).then(|| self.bulk_pace.clone());
        let task = banyan_system::spawn(async move {
            if let Err(error) = fetch::serve_fetch(&buffer, &opening, stream, yields).await {
                logging::debug!(track = %opening.track, asker = %peer, %error, "the upload of retained objects was interrupted");
            }
        });
        served_fetches.push((peer, AbortOnDropHandle::new(task)));
    }
}
