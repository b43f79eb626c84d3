//! How far the readers of a track have got, for [measuring lag](crate::lag).

use std::time::Instant;

use banyan_gossip::PeerId;

use super::{ReaderId, ReaderKind, Track};

/// The position of one local subscriber.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) reader: ReaderId,
    /// The subscriber has consumed the objects below this id.
    pub(crate) consumed: u64,
    /// When `consumed` last grew, or the subscriber had nothing left to consume.
    pub(crate) progress_at: Instant,
    /// Whether the publisher of a reliable track waits for the subscriber.
    pub(crate) has_claim: bool,
    pub(crate) is_cut_off: bool,
}

impl Track {
    /// The positions of the local subscribers.
    pub(crate) fn local_progress(&self) -> impl Iterator<Item = Progress> {
        let local = self.readers.iter().filter(|(_, reader)| reader.kind == ReaderKind::Local);
        local.map(|(name, reader)| Progress {
            reader: *name,
            consumed: reader.acked,
            progress_at: reader.progress_at,
            has_claim: reader.has_claim(),
            is_cut_off: reader.cut_off,
        })
    }

    /// The acknowledged positions of children, connected or lost, each as `(first object that is not acknowledged, child)`.
    pub(crate) fn child_claims(&self) -> impl Iterator<Item = (u64, PeerId)> {
        let connected = self.readers.values().filter(|reader| reader.has_claim());
        let connected = connected.filter_map(|reader| Some((reader.acked, reader.owner?.0)));
        connected.chain(self.lost_claims.iter().filter_map(|claim| Some((claim.acked, claim.owner?.0))))
    }

    /// When the last chunk arrived; before the first chunk, when the oldest reader began to wait.
    pub(crate) fn silent_since(&self) -> Option<Instant> {
        let stored = self.ring.last_arrival().or(self.last_stored.map(|(at, _)| at));
        stored.or_else(|| self.readers.values().map(|reader| reader.opened).min())
    }

    /// Whether this node publishes the track.
    pub(crate) const fn is_origin(&self) -> bool {
        self.origin
    }

    /// Ends the batch of small objects that the origin is gathering. A batch has the arrival time of its newest object, so a
    /// growing one hides a reader's lag.
    pub(crate) fn close_open_run(&mut self) {
        self.ring.close_open_run();
    }
}
