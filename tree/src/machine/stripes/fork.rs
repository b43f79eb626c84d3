//! Forks and lenders.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::Fork;
use crate::{
    Context, LENDER_SLOTS, LENDERS_MAX, Output, Stripes,
    machine::{Tree, children::Join},
};

/// How long a fork may lack a lender before it sheds a child. A repair above the fork takes its lenders away briefly.
const MISSING_LENDER_GRACE: Duration = Duration::from_millis(200);
/// Interval between dials of a lender.
const DIAL_PAUSE: Duration = Duration::from_secs(1);

impl Fork {
    /// The number of consecutive ancestors, from the parent upwards, that could lend.
    /// It is 0 at a site's entry, because borrowed stripes would be extra traffic between the sites.
    const fn lenders_above(&self, stripes: Stripes) -> u8 {
        if self.is_entry { 0 } else { stripes.spare }
    }
}

impl Tree {
    /// The ancestors that this node borrows stripes from, topmost first; none unless its parent is a fork.
    #[must_use]
    pub fn lenders(&self) -> &[PeerId] {
        let borrow = self.shape.load.stripes.map_or(0, |stripes| stripes.borrow.min(LENDERS_MAX));
        let above = self.root_path().split_last().map_or(&[][..], |(_, above)| above);
        &above[above.len().saturating_sub(borrow.into())..]
    }

    /// The height of this node's subtree, weighted by the delay that it may add to a reliable track. Levels of a striped
    /// track count threefold, because its links are busy only while data is queued at forks and lenders.
    #[must_use]
    pub fn delay_levels(&self) -> u8 {
        self.height().saturating_mul(if self.shape.lenders_of_forks().is_some() { 3 } else { 1 })
    }

    /// The maximum number of children of a [narrow](Tree::is_narrow) node.
    pub(crate) fn narrow_children_max(&self) -> u16 {
        let has_lenders =
            self.shape.load.stripes.is_some_and(|stripes| self.fork.lenders_above(stripes) >= stripes.lenders);
        if self.fit.fitting() == 0 {
            0
        } else if has_lenders && self.shape.uplink_carries_stripes() {
            2
        } else {
            1
        }
    }

    /// Whether the joining orphan stands in for its lost parent. When a fork is lost, its parent accepts both of the fork's
    /// children, and sheds one of them later. Any other node would only be overbooked: the lost node has left no place there.
    pub(crate) fn stands_in_for_fork(&self, join: &Join) -> bool {
        join.lost.is_some_and(|lost| self.children.is_vacating(&lost))
            && self.shape.is_narrow()
            && self.fit.fitting() > 0
            && self.children.staying() < 2
            && self.awaited_calls() == 0
    }

    /// The stripe settings for the children.
    pub(crate) fn stripes_below(&self) -> Option<Stripes> {
        let stripes = self.shape.load.stripes?;
        let spare = self.fork.lenders_above(stripes).min(LENDERS_MAX);
        let called = self.awaited_calls();
        let lends = self.staying() + called <= 1 && self.fork.has_slots_to_lend && self.shape.uplink_carries_stripes();
        // A shed child is fed until it has left, so it counts.
        // During the call phase it only waits for its call, and does not.
        let fed = if stripes.calling { usize::from(self.staying() + called) } else { self.children.len() };
        Some(Stripes {
            spare: if lends { spare + 1 } else { 0 },
            borrow: if self.shape.is_narrow() && fed > 1 { spare } else { 0 },
            ..stripes
        })
    }

    pub(crate) fn count_slots_to_lend(&mut self, cx: &Context<'_>) {
        let leaving = u16::try_from(self.children.len()).unwrap_or(u16::MAX) - self.staying();
        let is_large = cx.peers.site_members(&self.me).is_some_and(|members| members.len() > LENDERS_MAX.into());
        self.fork.is_entry = is_large && self.is_entry(cx.peers);
        let allowed = !self.is_origin() || self.config.root_slots > LENDER_SLOTS;
        self.fork.has_slots_to_lend = allowed && cx.slots.free().saturating_add(leaving) >= LENDER_SLOTS;
    }

    /// Called with every pulse of a striped track: dials the lenders, and sheds children if there are too few lenders.
    pub(crate) fn update_fork(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.count_slots_to_lend(cx);
        let unlinked: Vec<PeerId> = self.lenders().iter().copied().filter(|peer| !cx.links.linked(peer)).collect();
        if !unlinked.is_empty() && self.fork.dialled.is_none_or(|at| now >= at + DIAL_PAUSE) {
            self.fork.dialled = Some(now);
            for peer in unlinked {
                self.push(Output::Connect { peer });
            }
        }
        let short = self.staying() > self.children_max() && self.children.all_are_open();
        if !short || self.shape.is_calling() {
            self.fork.lacks_lenders_since = None;
        } else if now >= *self.fork.lacks_lenders_since.get_or_insert(now) + MISSING_LENDER_GRACE {
            self.fork.lacks_lenders_since = None;
            self.fit_children(now, cx);
        }
    }
}
