//! In a large mesh: which linked peers a node asks for their tree positions (*offers*), and how it frees a slot for others.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::Offers;
use crate::{Context, machine::Tree};

impl Tree {
    /// Which linked peers this node needs offers from.
    #[must_use]
    pub fn offers(&self) -> Offers {
        let needs_parent = self.upstream.goal().is_some_and(|goal| goal.must_move);
        if needs_parent && self.source.is_some() && self.upstream.has_failed() {
            Offers::All
        } else if needs_parent || self.may_seek() && self.is_fast() {
            Offers::Few
        } else {
            Offers::None
        }
    }

    /// Tries to free this node's slot at its parent, by moving to a peer that already feeds this node on another track.
    pub(crate) fn vacate(&mut self, now: Instant, cx: &mut Context<'_>) {
        let mut others: Vec<PeerId> = cx.links.feeders().to_vec();
        others.retain(|peer| self.parent() != Some(*peer));
        self.rng.shuffle(&mut others);
        if self.upstream.is_searching() || others.is_empty() {
            return;
        }
        self.seek(now, cx, self.better_place().asking(others));
    }

    /// Whether the track is so busy that a pause of a few hundred milliseconds would be noticed.
    #[must_use]
    pub fn is_fast(&self) -> bool {
        self.large_mesh.fast_until.is_some() || !self.shape.is_light()
    }

    /// Whether this node's row (gossiped peer-table entry) is sparse. If so, the rows of the other members usually are too.
    pub(crate) fn is_in_large_mesh(&self, cx: &Context<'_>) -> bool {
        cx.peers.is_sparse(&self.me)
    }
}
