//! The writers that are gone for good, and those that the user may want to declare so with `banyan forget`.
//!
//! The driver (the code that does the IO) names the nodes that the mesh has forgotten. No subscriber is told of them any more,
//! and their entries in the [writer table](super::writers) are emptied.

use std::collections::BTreeSet;

use banyan_gossip::{PeerId, sort};

use super::{
    Now, Topics,
    writers::{ENTRIES_MAX, MEMORY},
};
use crate::{Micros, SECOND};

/// A listener misses a writer some seconds before the peer table says that it is dead. One that is still live there after this
/// time has not gone.
const VERDICT_WAIT: Micros = 60 * SECOND;

impl Topics {
    /// Takes the forgotten ones out of the `writers` that a listener is about to be told of, and remembers the others.
    pub(super) fn drop_forgotten(&mut self, writers: &mut Vec<PeerId>) {
        self.sweep_missed();
        writers.retain(|writer| !self.writers.forgotten.contains(writer));
        let missed = &mut self.writers.missed;
        for writer in writers.iter().copied() {
            if writer != self.me.writer && (missed.len() < ENTRIES_MAX || missed.contains_key(&writer)) {
                missed.insert(writer, self.now);
            }
        }
    }

    /// The [dead writers](Self::dead_writers), and all nodes that a listener has missed.
    pub fn absent_writers(&mut self, now: Now) -> Vec<PeerId> {
        self.advance(now);
        self.sweep_missed();
        let mut writers = self.dead_writers();
        writers.extend(self.writers.missed.keys());
        sort::ascending(&mut writers);
        writers.dedup();
        writers
    }

    /// Sets the members that are gone for good. One that returns is noted anew.
    pub fn set_forgotten(&mut self, now: Now, mut peers: BTreeSet<PeerId>) {
        self.advance(now);
        peers.remove(&self.me.writer);
        self.writers.missed.retain(|writer, _| !peers.contains(writer));
        self.writers.forgotten = peers;
        self.review_writers();
        self.settle();
    }

    /// Whether `peer` is gone for good.
    #[must_use]
    pub fn is_forgotten(&self, peer: &PeerId) -> bool {
        self.writers.forgotten.contains(peer) && !self.has_live_row(peer)
    }

    /// Drops the missed nodes that have not gone after all, or have gone long ago.
    pub(super) fn sweep_missed(&mut self) {
        let mut missed = std::mem::take(&mut self.writers.missed);
        missed.retain(|writer, at| self.now - *at <= if self.has_live_row(writer) { VERDICT_WAIT } else { MEMORY });
        self.writers.missed = missed;
    }
}
