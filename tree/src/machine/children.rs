//! The children of a node, and how their sessions end.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::{Tree, pulses::PulseContent};
use crate::{Context, DetachReason, Event, Message, Output, ShedFor};

/// One child, or a slot reserved for one.
#[derive(Debug)]
pub(super) struct Child {
    /// Identifies the session.
    pub(super) ticket: u64,
    /// The height of the child's subtree.
    pub(super) height: u8,
    /// The deepest node below the child, as the child reported it.
    pub(super) last: Option<PeerId>,
    pub(super) stage: Stage,
    pub(super) shed: Option<Shed>,
    /// Time of the last [redirect](super::redirect) of the child.
    pub(super) redirected_at: Option<Instant>,
    /// Whether the child has a lower priority, as last sent in [`Output::Defer`].
    pub(super) deferred: bool,
    /// Time until which the child may not relay, because its link is too slow for the track.
    pub(super) slow_until: Option<Instant>,
    /// The leaf that this child replaces. The leaf is shed once this child is fed.
    pub(super) instead_of: Option<PeerId>,
    /// Whether the child was [accepted beyond the limit](super::rescue). If so, some child is shed once this one is fed.
    pub(super) is_surplus: bool,
    /// Whether the child is a [leaf beside a chain](super::spur).
    pub(super) is_spur: bool,
    /// Whether the child has slots and a cable.
    pub(super) is_good_relay: bool,
    /// The parent that this child had lost before it joined this node.
    pub(super) lost: Option<PeerId>,
    /// Whether the child treats each pulse (heartbeat) as valid until the next, and so needs no periodic pulses.
    pub(super) leased: bool,
    /// The content of the last pulse sent to the child.
    pub(super) last_pulse: Option<PulseContent>,
}

/// The stage of a child's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// A slot is reserved until this time.
    Reserved { until: Instant },
    /// The data stream is open.
    Open,
}

/// The state of a child that was told to find another parent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shed {
    /// Time at which the child is dropped.
    pub(super) until: Instant,
    pub(super) why: ShedFor,
}

impl Child {
    pub(super) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    pub(super) fn is_shed_for(&self, why: ShedFor) -> bool {
        self.shed.is_some_and(|shed| shed.why == why)
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let reserved = match self.stage {
            Stage::Reserved { until } => Some(until),
            Stage::Open => None,
        };
        reserved.into_iter().chain(self.shed.map(|shed| shed.until)).min()
    }
}

impl Tree {
    /// The number of tree levels below this node. A child with only a reservation counts too, with its subtree.
    #[must_use]
    pub fn height(&self) -> u8 {
        self.children.values().map(|child| child.height.saturating_add(1)).max().unwrap_or(0)
    }

    /// Whether a former child of `lost` has sent this node a join request, or is fed by this node.
    #[doc(hidden)]
    #[must_use]
    pub fn has_met_orphan_of(&self, lost: &PeerId) -> bool {
        self.reported_lost == Some(*lost)
            || self.children.values().any(|child| child.is_open() && child.lost == Some(*lost))
    }

    /// Whether `peer` is a child that is not shed.
    pub(super) fn stays(&self, peer: &PeerId) -> bool {
        self.children.get(peer).is_some_and(|child| child.shed.is_none())
    }

    /// The deepest known node in this node's subtree.
    pub(super) fn last_below(&self) -> Option<PeerId> {
        let (peer, child) = self.children.iter().max_by_key(|(_, child)| child.height)?;
        Some(child.last.unwrap_or(*peer))
    }

    /// Ends a child's session or reservation and gives its slot back.
    pub(super) fn end_child(&mut self, cx: &mut Context<'_>, peer: PeerId, reason: DetachReason, tell: bool) {
        let Some(child) = self.children.remove(&peer) else {
            return;
        };
        cx.slots.release(&peer);
        self.former_child = child.is_open().then_some(peer).or(self.former_child);
        // The leaf that this child was to replace may stay.
        if let Some(leaf) = child.instead_of.and_then(|leaf| self.children.get_mut(&leaf)) {
            leaf.shed = leaf.shed.filter(|shed| shed.why != ShedFor::Newcomer);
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

    pub(super) fn end_all_children(&mut self, cx: &mut Context<'_>, reason: DetachReason) {
        for peer in self.children.keys().copied().collect::<Vec<_>>() {
            self.end_child(cx, peer, reason, true);
        }
    }

    pub(super) fn on_child_opened(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        let Some(child) = self.children.get_mut(&peer).filter(|child| child.ticket == ticket) else {
            self.push(Output::Reject { child: peer, ticket });
            return;
        };
        if child.is_open() {
            return;
        }
        child.stage = Stage::Open;
        let (leaf, is_surplus) = (child.instead_of.take(), child.is_surplus);
        if let Some(leaf) = leaf.filter(|leaf| self.children.get(leaf).is_some_and(|child| child.shed.is_some())) {
            self.send_shed(leaf, vec![peer], ShedFor::Newcomer);
        }
        // The children of a new fork must borrow at once.
        self.next_pulse = self.next_pulse.filter(|_| !self.shape.is_narrow()).or(Some(now));
        self.push(Output::Serve { child: peer, ticket });
        self.event(Event::ChildJoined { child: peer });
        if is_surplus {
            self.fit_children(now, cx);
        }
    }

    /// Called after every step: lowers the priority of children that are shed because the uplink is full. They get only
    /// spare bandwidth. The remaining children thus receive every object, and can feed the shed ones.
    pub(super) fn defer_children(&mut self) {
        // A fork feeds both children at full priority until the shed child has left.
        let carries_all = self.shape.is_narrow() && !self.shape.is_calling() && self.children.len() <= 2;
        let mut outputs = Vec::new();
        for (peer, child) in &mut self.children {
            let deferred = child.is_open() && child.is_shed_for(ShedFor::Link) && !carries_all;
            if std::mem::replace(&mut child.deferred, deferred) != deferred {
                outputs.push(Output::Defer { child: *peer, ticket: child.ticket, deferred });
            }
        }
        outputs.into_iter().for_each(|output| self.push(output));
    }

    pub(super) fn on_child_closed(&mut self, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        if self.children.get(&peer).is_some_and(|child| child.ticket == ticket) {
            self.end_child(cx, peer, DetachReason::StreamClosed, true);
        }
    }

    /// Drops unused reservations, and shed children that have not left in time.
    pub(super) fn expire_children(&mut self, now: Instant, cx: &mut Context<'_>) {
        let due = self.children.iter().filter(|(_, child)| child.deadline().is_some_and(|at| at <= now));
        for (peer, open) in due.map(|(peer, child)| (*peer, child.is_open())).collect::<Vec<_>>() {
            // A slow parent is better than none.
            if self.children.len() <= 1 + usize::from(self.shape.is_narrow())
                && let Some(child) = self.children.get_mut(&peer)
                && open
                && child.is_shed_for(ShedFor::Link)
            {
                child.shed = None;
                continue;
            }
            let reason = if open { DetachReason::Shed } else { DetachReason::Cancelled };
            self.end_child(cx, peer, reason, true);
        }
    }

    /// Sheds children while more slots are used than the capacity allows. Cancels the shedding when there is room again.
    pub(super) fn on_capacity_changed(&mut self, now: Instant, cx: &mut Context<'_>) {
        let mut kept: Vec<(u8, PeerId)> =
            self.children.iter().filter(|(_, child)| child.shed.is_none()).map(|(peer, c)| (c.height, *peer)).collect();
        // The smallest subtrees go first: they disturb the fewest nodes.
        kept.sort_unstable();
        // A peer that another track sheds keeps its slot until it has also left this track. So shed that peer here too.
        let (mut going, staying): (Vec<_>, Vec<_>) =
            kept.into_iter().map(|(_, peer)| peer).partition(|peer| cx.slots.is_shedding(peer));
        going.extend(staying.into_iter().take(usize::from(cx.slots.overflow())));
        for peer in going {
            let try_instead = self.try_instead(now, cx, peer);
            self.shed_child(now, cx, peer, try_instead, ShedFor::Capacity);
        }
        for (peer, child) in self.children.iter_mut().filter(|(_, child)| child.is_shed_for(ShedFor::Capacity)) {
            if !cx.slots.is_shedding(peer) || cx.slots.excess_shed() > 0 {
                child.shed = None;
                cx.slots.unshed(peer);
            }
        }
    }

    pub(super) fn shed_child(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        peer: PeerId,
        try_instead: Vec<PeerId>,
        why: ShedFor,
    ) {
        let shed = Shed { until: now + self.config.shed_patience, why };
        let Some(child) = self.children.get_mut(&peer) else {
            return;
        };
        if !child.is_open() {
            self.end_child(cx, peer, DetachReason::Shed, true);
            return;
        }
        child.shed = Some(shed);
        if why == ShedFor::Capacity {
            cx.slots.shed(peer);
        }
        self.send_shed(peer, try_instead, why);
    }

    pub(super) fn send_shed(&mut self, child: PeerId, try_instead: Vec<PeerId>, reason: ShedFor) {
        self.event(Event::ChildShed { child, to: try_instead.clone(), reason });
        self.send(child, Message::Shed { try_instead });
    }
}
