//! The life cycle of a child's session: slot reservation, open stream, and the end, at once or after the child was shed.

use std::time::Instant;

use banyan_gossip::{PeerId, sort};

use super::{Child, Shed, Stage};
use crate::{Context, DetachReason, Event, Message, Output, ShedReason, config::SHED_TIMEOUT, machine::Tree};

impl Tree {
    // --- Opening and ending ------------------------------------------------------------------

    /// Starts to feed a child that presents the ticket of its reservation.
    pub(crate) fn on_child_opened(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        let Some(child) = self.children.all.get_mut(&peer).filter(|child| child.ticket == ticket) else {
            self.push(Output::Reject { child: peer, ticket });
            return;
        };
        if child.is_open() {
            return;
        }
        child.stage = Stage::Open;
        let (is_surplus, is_good_relay) = (child.is_surplus, child.is_good_relay);
        if let Some(outranked) = child.instead_of.take()
            && self.children.all.get(&outranked).is_some_and(|child| !child.stays())
        {
            self.send_shed(outranked, vec![peer], ShedReason::Newcomer);
        }
        self.children.next_heartbeat.get_or_insert(now);
        self.push(Output::Serve { child: peer, ticket });
        self.event(Event::ChildJoined { child: peer });
        if is_surplus {
            self.fit_children(now, cx);
        } else if is_good_relay {
            self.pass_slow_children_to(now, cx, peer);
        }
    }

    pub(crate) fn on_child_closed(&mut self, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        if self.children.has_session(&peer, ticket) {
            self.end_child(cx, peer, DetachReason::StreamClosed, true);
        }
    }

    /// Ends a child's session or reservation and gives its slot back. With `tell`, the child gets a `Detach`.
    pub(crate) fn end_child(&mut self, cx: &mut Context<'_>, peer: PeerId, reason: DetachReason, tell: bool) {
        let Some(child) = self.children.all.remove(&peer) else {
            return;
        };
        cx.slots.release(&peer);
        self.fit.forget_child(&peer);
        self.sites.forget_child(&peer);
        // Cancel the shedding of the child that this one was to replace.
        if let Some(outranked) = child.instead_of.and_then(|other| self.children.all.get_mut(&other))
            && outranked.is_shed_for(ShedReason::Newcomer)
        {
            outranked.shed = None;
        }
        if tell && cx.links.linked(&peer) {
            self.send(peer, Message::Detach { ticket: child.ticket, reason });
        }
        if child.is_open() {
            // Drop the stream even after `StreamClosed`: the child may have reported that while this end is still open.
            self.push(Output::Drop { child: peer, ticket: child.ticket });
            self.event(Event::ChildLeft { child: peer, reason });
        }
    }

    pub(crate) fn end_all_children(&mut self, cx: &mut Context<'_>, reason: DetachReason) {
        for peer in self.children.peers().collect::<Vec<_>>() {
            self.end_child(cx, peer, reason, true);
        }
    }

    /// Ends the sessions that are only reserved.
    pub(crate) fn end_reservations(&mut self, cx: &mut Context<'_>, reason: DetachReason) {
        for peer in self.children.select(|child| !child.is_open()) {
            self.end_child(cx, peer, reason, true);
        }
    }

    /// Detaches the deepest branches, because no place is left for a subtree of this height.
    pub(crate) fn end_deepest_branches(&mut self, cx: &mut Context<'_>) {
        let height = self.children.height();
        for peer in self.children.select(|child| child.height.saturating_add(1) == height) {
            self.end_child(cx, peer, DetachReason::TooDeep, true);
        }
    }

    /// Drops unused reservations, and shed (told to find another parent) children that have not left in time.
    pub(crate) fn expire_children(&mut self, now: Instant, cx: &mut Context<'_>) {
        for peer in self.children.select(|child| child.deadline().is_some_and(|at| at <= now)) {
            let is_last = self.children.len() == 1;
            let Some(child) = self.children.all.get_mut(&peer) else { continue };
            if !child.is_open() {
                self.end_child(cx, peer, DetachReason::Cancelled, true);
            } else if is_last && child.is_shed_for(ShedReason::Link) {
                // A slow parent is better than none.
                child.shed = None;
            } else {
                self.end_child(cx, peer, DetachReason::Shed, true);
            }
        }
    }

    // --- Shedding ----------------------------------------------------------------------------

    /// Tells a child to find another parent, and feeds it meanwhile. A reservation ends at once.
    pub(crate) fn shed_child(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        peer: PeerId,
        try_instead: Vec<PeerId>,
        why: ShedReason,
    ) {
        let shed = Shed { until: now + SHED_TIMEOUT, why };
        let Some(child) = self.children.all.get_mut(&peer) else {
            return;
        };
        if !child.is_open() {
            self.end_child(cx, peer, DetachReason::Shed, true);
            return;
        }
        child.shed = Some(shed);
        if why == ShedReason::Capacity {
            cx.slots.shed(peer);
        }
        self.send_shed(peer, try_instead, why);
    }

    pub(super) fn send_shed(&mut self, child: PeerId, try_instead: Vec<PeerId>, reason: ShedReason) {
        self.event(Event::ChildShed { child, to: try_instead.clone(), reason });
        self.send(child, Message::Shed { try_instead });
    }

    /// Sheds every child because this node leaves at `until`.
    pub(crate) fn shed_all_children(&mut self, now: Instant, cx: &Context<'_>, until: Instant) {
        for peer in self.children.peers().collect::<Vec<_>>() {
            let try_instead = self.try_instead(now, cx, peer);
            if let Some(child) = self.children.all.get_mut(&peer) {
                // A child that was shed for capacity keeps that reason, because the slot pool counts such children.
                let why =
                    if child.is_shed_for(ShedReason::Capacity) { ShedReason::Capacity } else { ShedReason::Leaving };
                child.shed = Some(Shed { until, why });
            }
            self.send(peer, Message::Shed { try_instead });
        }
    }

    /// Sheds children while more slots are used than the capacity allows. Cancels the shedding when there is room again.
    pub(crate) fn on_capacity_changed(&mut self, now: Instant, cx: &mut Context<'_>) {
        let mut kept = self.children.select(Child::stays);
        // The smallest subtrees go first: they disturb the fewest nodes.
        sort::by_key(&mut kept, |peer| self.children.all[peer].height);
        // A peer that another track sheds keeps its slot until it has also left this track. So shed that peer here too.
        let (mut going, staying): (Vec<_>, Vec<_>) = kept.into_iter().partition(|peer| cx.slots.is_shedding(peer));
        going.extend(staying.into_iter().take(usize::from(cx.slots.overflow())));
        for peer in going {
            let try_instead = self.try_instead(now, cx, peer);
            self.shed_child(now, cx, peer, try_instead, ShedReason::Capacity);
        }
        for (peer, child) in &mut self.children.all {
            if child.is_shed_for(ShedReason::Capacity) && (!cx.slots.is_shedding(peer) || cx.slots.excess_shed() > 0) {
                child.shed = None;
                cx.slots.unshed(peer);
            }
        }
    }

    /// Called after every step: lowers the priority of children that are shed because the uplink is full. They get only
    /// spare bandwidth. The remaining children thus receive every object, and can feed the shed ones.
    pub(crate) fn defer_children(&mut self) {
        for (peer, child) in &mut self.children.all {
            let deferred = child.is_open() && child.yields_bandwidth();
            if child.deferred != deferred {
                child.deferred = deferred;
                self.outputs.push_back(Output::Defer { child: *peer, ticket: child.ticket, deferred });
            }
        }
    }
}
