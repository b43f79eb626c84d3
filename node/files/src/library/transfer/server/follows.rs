//! Notifies peers of changes: new pieces, removed packages, the progress of their pushes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{
    bitfield::PieceSet,
    manifest::PackageId,
    piece::Piece,
    wire::{Answer, CHUNK_BYTES, RANGES_MAX, put_chunk},
};
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval, sleep},
};

use super::{Shared, lock, pushed::IncomingPush};

/// Maximum number of packages that one peer may follow or push at a time.
const FOLLOWS_MAX: usize = 256;
/// The interval between notifications of new pieces to the followers of a download.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two notifications. The pieces of many small files are told together.
const NOTIFY_PAUSE: Duration = Duration::from_millis(4);

impl Shared {
    /// Periodically notifies `peer` of new pieces, removed packages, and the state of its pushes.
    pub(super) async fn notify_followers(
        self: &Arc<Self>,
        peer: PeerId,
        answers: &mpsc::Sender<Vec<u8>>,
        follows: &Mutex<Follows>,
    ) -> () {
        let mut tick = interval(NOTIFY_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut news = self.news.subscribe();
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                Ok(()) = news.changed() => {}
            }
            let mut out = Vec::new();
            {
                let mut following = lock(follows);
                for (id, incoming) in &mut following.pushed {
                    self.notify_pusher(peer, *id, incoming, &mut out);
                }
                following.packages.retain(|id, follow| {
                    let Some(held) = self.held(follow.package) else {
                        Answer::Gone(*id).put(&mut out);
                        return false;
                    };
                    if !follow.announced.is_full() {
                        put_new_pieces(*id, &mut follow.announced, self.advertised_pieces(&peer, &held), &mut out);
                    }
                    true
                });
            }
            if !out.is_empty() && answers.send(out).await.is_err() {
                return;
            }
            sleep(NOTIFY_PAUSE).await;
        }
    }
}

/// A peer's subscription to the new pieces of a package.
#[derive(Debug)]
pub(super) struct Follow {
    pub(super) package: PackageId,
    /// The pieces that were already announced to the peer.
    pub(super) announced: PieceSet,
}

/// The packages whose changes are reported to one peer, by request id.
#[derive(Debug, Default)]
pub(super) struct Follows {
    pub(super) packages: BTreeMap<u64, Follow>,
    /// The packages that the peer pushes to this node.
    pub(super) pushed: BTreeMap<u64, IncomingPush>,
}

impl Follows {
    pub(super) fn is_full(&self) -> bool {
        self.packages.len() + self.pushed.len() >= FOLLOWS_MAX
    }
}

/// Appends to `out` the `Has` messages for the pieces in `have` that are not in `announced`, and updates `announced`.
pub(super) fn put_new_pieces(id: u64, announced: &mut PieceSet, have: PieceSet, out: &mut Vec<u8>) {
    if have.len() != announced.len() || have == *announced {
        return;
    }
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for Piece(piece) in have.without(announced) {
        match ranges.last_mut() {
            Some((_, end)) if *end == piece => *end += 1,
            _ => ranges.push((piece, piece + 1)),
        }
    }
    for ranges in ranges.chunks(RANGES_MAX) {
        Answer::Has(id, ranges.to_vec()).put(out);
    }
    *announced = have;
}

pub(super) async fn send_blob(id: u64, bytes: &[u8], answers: &mpsc::Sender<Vec<u8>>) {
    let mut out = Vec::new();
    Answer::Blob(id, bytes.len() as u64).put(&mut out);
    for chunk in bytes.chunks(CHUNK_BYTES) {
        put_chunk(&mut out, id, chunk);
        if answers.send(std::mem::take(&mut out)).await.is_err() {
            return;
        }
    }
    if !out.is_empty() {
        let _ = answers.send(out).await;
    }
}
