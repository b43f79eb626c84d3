//! Lets the user dismiss a writer that is gone for good.
//!
//! Whoever a listener was told of can be dismissed, until this node sees it again. A dismissal empties the
//! [notes](super::writers) on the writer, and so outlives a restart.

use banyan_gossip::{PeerId, unstable::sort};

use super::{
    Now, Topics,
    writers::{MEMORY, NOTES_MAX},
};
use crate::{Micros, SECOND};

/// A listener misses a writer some seconds before its row says that it is dead. One whose row is still live after this time has
/// not gone.
const VERDICT_WAIT: Micros = 60 * SECOND;

/// A node that a listener has missed, or that the user has dismissed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Missed {
    /// When that last happened.
    at: Micros,
    pub(super) is_dismissed: bool,
}

impl Topics {
    /// Takes the dismissed ones out of the `writers` that a listener is about to be told of, and remembers the others.
    pub(super) fn drop_dismissed(&mut self, writers: &mut Vec<PeerId>) {
        self.sweep_missed();
        let missed = &mut self.writers.missed;
        writers.retain(|writer| !missed.get(writer).is_some_and(|known| known.is_dismissed));
        for writer in writers.iter().copied() {
            if writer != self.me.writer && (missed.len() < NOTES_MAX || missed.contains_key(&writer)) {
                missed.insert(writer, Missed { at: self.now, is_dismissed: false });
            }
        }
    }

    /// The nodes that the user may dismiss: the [dead writers](Self::dead_writers), and all that a listener has missed.
    #[doc(hidden)]
    pub fn dismissible_writers(&mut self, now: Now) -> Vec<PeerId> {
        self.advance(now);
        self.sweep_missed();
        let mut writers = self.dead_writers();
        for (writer, missed) in &self.writers.missed {
            if !missed.is_dismissed {
                writers.push(*writer);
            }
        }
        sort::ascending(&mut writers);
        writers.dedup();
        writers
    }

    /// Stops missing the absent `writer`. It is noted anew if it returns.
    #[doc(hidden)]
    pub fn dismiss_writer(&mut self, now: Now, writer: PeerId) {
        self.advance(now);
        self.writers.missed.insert(writer, Missed { at: self.now, is_dismissed: true });
        self.review_writers();
        self.settle();
    }

    /// Forgets the missed nodes that have not gone after all, or have gone long ago.
    pub(super) fn sweep_missed(&mut self) {
        let mut missed = std::mem::take(&mut self.writers.missed);
        missed.retain(|writer, missed| {
            let life = if self.has_live_row(writer) { VERDICT_WAIT } else { MEMORY };
            self.now - missed.at <= life
        });
        self.writers.missed = missed;
    }
}
