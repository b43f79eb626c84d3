//! Admission control: the parent's side of a join. [`Tree::admit`] decides without changing anything, and [`Tree::on_join`] acts.

use std::time::Instant;

use banyan_gossip::PeerId;

use super::{Child, Join, Shed, Stage};
use crate::{
    Context, DetachReason, Message, RefuseReason, Right, ShedReason,
    config::{RESERVATION_TIMEOUT, SHED_TIMEOUT},
    machine::{LocalRole, Tree},
};

/// The decision on a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Admission {
    /// There is room for the peer.
    Accept,
    /// The peer takes the place of this child, which it outranks.
    Replace(PeerId),
    /// The peer is accepted beyond the limit on children, though never beyond the node's slots.
    Extra(Extra),
    /// The peer should ask this child, which is nearer to it.
    Refer(PeerId),
    Refuse(RefuseReason),
}

/// The reason for one child more than the limit allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extra {
    /// This peer, the newcomer or a child, becomes an extra leaf beside a chain.
    Leaf(PeerId),
    /// The peer is an orphan (a node that has lost its parent) that would otherwise lose objects.
    Rescue,
}

impl Tree {
    /// Answers a join with a reserved slot or a refusal.
    pub(crate) fn on_join(&mut self, now: Instant, cx: &mut Context<'_>, join: &Join) {
        // A new request ends the peer's former session here.
        self.end_child(cx, join.peer, DetachReason::Superseded, false);
        self.children.reported_lost = join.lost.or(self.children.reported_lost).filter(|lost| *lost != join.peer);
        match self.admit(now, cx, join) {
            Admission::Accept => self.accept(now, cx, join),
            Admission::Replace(child) => self.replace(now, cx, join, child),
            Admission::Extra(reason) => self.accept_extra(now, cx, join, reason),
            Admission::Refer(child) => self.refer(now, join, child),
            Admission::Refuse(reason) => self.refuse(now, cx, join, reason),
        }
    }

    // --- The decision ------------------------------------------------------------------------

    fn admit(&self, now: Instant, cx: &Context<'_>, join: &Join) -> Admission {
        if let Err(reason) = self.check_join(now, cx, join) {
            return Admission::Refuse(reason);
        }
        if let Some(child) = self.referral_for(now, cx, join) {
            return Admission::Refer(child);
        }
        let has_slot = cx.slots.can_take(&join.peer);
        if has_slot && self.cap_free_slots(self.slots_open_to(cx, join)) > 0 {
            return Admission::Accept;
        }
        if has_slot && let Some(extra_leaf) = self.extra_leaf_for(cx, join.peer) {
            return Admission::Extra(Extra::Leaf(extra_leaf));
        }
        if let Some(child) = self.outranked_child(now, cx, join) {
            return Admission::Replace(child);
        }
        if has_slot && self.is_due_for_rescue(now, cx, join) {
            return Admission::Extra(Extra::Rescue);
        }
        Admission::Refuse(RefuseReason::Full)
    }

    /// Checks every condition of a join except whether there is room.
    fn check_join(&self, now: Instant, cx: &Context<'_>, join: &Join) -> Result<(), RefuseReason> {
        if self.source.is_none() || self.role == LocalRole::Idle {
            return Err(RefuseReason::NotHere);
        }
        if self.leaving.is_some() {
            return Err(RefuseReason::Leaving);
        }
        if !self.allows(cx, Right::Subscribe, &join.peer) {
            return Err(RefuseReason::Forbidden);
        }
        if join.source > self.source {
            return Err(RefuseReason::OldSource);
        }
        if join.peer == self.me || self.root_path().contains(&join.peer) {
            return Err(RefuseReason::Ancestor);
        }
        if !self.is_attached() || !self.is_fresh(now) {
            return Err(RefuseReason::Detached);
        }
        self.upstream.check_crossing(self.me, join.peer)?;
        let deepest = self.root_path().len() + 1 + usize::from(join.height);
        if deepest > usize::from(self.config.max_depth) {
            return Err(RefuseReason::TooDeep);
        }
        if !self.can_serve_need(join) {
            return Err(RefuseReason::Behind);
        }
        // Refusing as `Behind` would make the asker accept a gap, which does not help here.
        if self.is_outrun_by(join) {
            return Err(RefuseReason::Detached);
        }
        Ok(())
    }

    /// Whether the ring buffer holds the first object that the asker needs, or will get it.
    fn can_serve_need(&self, join: &Join) -> bool {
        let Some(need) = join.need else { return true };
        // Object ids of another publication cannot be compared with those in this ring buffer.
        if join.source != self.source {
            return true;
        }
        match self.ring {
            // An empty ring buffer cannot serve a repair. The exception is a chain that is still being built: it has no other
            // place.
            Some((oldest, next)) if next > 0 || self.shape.is_unpaced() => need >= oldest,
            // A relay that has received nothing cannot promise any object: its own parent decides where it begins.
            _ => self.role != LocalRole::Member,
        }
    }

    /// Whether the asker is [far ahead](crate::machine::progress) of this node, and can stay with its present parent.
    fn is_outrun_by(&self, join: &Join) -> bool {
        let is_optional = !join.repair && join.source == self.source;
        let can_lag = self.role == LocalRole::Member && self.shape.can_lag();
        is_optional && can_lag && join.need.is_some_and(|need| self.progress.is_far_behind(need))
    }

    // --- Room --------------------------------------------------------------------------------

    /// Slots of this track that a new child could take now, unless it repairs.
    pub(crate) fn free_slots(&self, cx: &Context<'_>) -> u16 {
        self.cap_free_slots(cx.slots.free_for_joins())
    }

    /// Whether a slot is free for another child, whatever the uplink carries.
    pub(crate) fn has_spare_slot(&self, cx: &Context<'_>) -> bool {
        cx.slots.free() > 0 && self.free_root_slots() > 0
    }

    /// The slots of the node that this join may take. A peer that is fed on another track needs none.
    fn slots_open_to(&self, cx: &Context<'_>, join: &Join) -> u16 {
        if cx.slots.is_held_by(&join.peer) {
            u16::MAX
        } else if join.repair {
            cx.slots.free()
        } else {
            cx.slots.free_for_joins()
        }
    }

    /// How many of the node's `free` slots this track may use, given its limits on children.
    fn cap_free_slots(&self, free: u16) -> u16 {
        let room = self.admitted_max().saturating_sub(self.children.staying());
        free.min(room).min(self.free_root_slots())
    }

    /// Slots left under the origin's limit for children. Members have no such limit.
    fn free_root_slots(&self) -> u16 {
        match self.role {
            LocalRole::Idle => 0,
            LocalRole::Member => u16::MAX,
            LocalRole::Origin { .. } => {
                let children = u16::try_from(self.children.len()).unwrap_or(u16::MAX);
                self.config.root_slots.saturating_sub(children)
            }
        }
    }

    // --- The answers -------------------------------------------------------------------------

    /// Reserves a slot for the peer, and sends it the ticket and its root path.
    fn accept(&mut self, now: Instant, cx: &mut Context<'_>, join: &Join) {
        let source = self.source.expect("a join is admitted only to a publication");
        let peer = join.peer;
        let is_reserved = cx.slots.take(peer);
        debug_assert!(is_reserved, "a join is admitted only to a slot");
        let ticket = self.rng.u64(1..);
        let backups = self.siblings_of(peer);
        let child = Child {
            ticket,
            height: join.height,
            tail: None,
            stage: Stage::Reserved { until: now + RESERVATION_TIMEOUT },
            shed: None,
            deferred: false,
            instead_of: None,
            is_surplus: false,
            is_good_relay: self.may_feed(now, cx, &peer) != Some(false) && !cx.peers.is_unwired(&peer),
            lost: if join.repair { join.lost.or(self.listed_parent(cx, &peer)) } else { join.lost },
            last_heartbeat: None,
        };
        self.children.all.insert(peer, child);
        let message = Message::Accept {
            request: join.request,
            ticket,
            path: self.path_of_children(),
            source,
            origin_age_ms: self.origin_age_ms(now),
            backups,
        };
        self.send(peer, message);
        if self.shape.is_tight() || self.shape.load.rate > 0 {
            // The child may get join requests as soon as it is fed, and must know by then how many children fit.
            self.send_heartbeat(now, peer);
        }
    }

    /// Accepts the peer, and sends the `outranked` child below it. If a slot is free (only the uplink is full), that child
    /// stays until the newcomer is fed ([`Tree::on_child_opened`]). Otherwise it is dropped at once.
    fn replace(&mut self, now: Instant, cx: &mut Context<'_>, join: &Join, outranked: PeerId) {
        if self.free_root_slots() == 0 || !cx.slots.can_take(&join.peer) {
            self.send_shed(outranked, vec![join.peer], ShedReason::Newcomer);
            self.end_child(cx, outranked, DetachReason::Shed, true);
        } else if let Some(child) = self.children.all.get_mut(&outranked) {
            let until = now + RESERVATION_TIMEOUT + SHED_TIMEOUT;
            child.shed = Some(Shed { until, why: ShedReason::Newcomer });
        }
        // A peer that another track sheds for lack of capacity gets no slot, not even a freed one.
        if !cx.slots.can_take(&join.peer) {
            return self.refuse(now, cx, join, RefuseReason::Full);
        }
        self.accept(now, cx, join);
        self.children.all.entry(join.peer).and_modify(|child| child.instead_of = Some(outranked));
    }

    fn accept_extra(&mut self, now: Instant, cx: &mut Context<'_>, join: &Join, reason: Extra) {
        self.accept(now, cx, join);
        match reason {
            Extra::Leaf(extra_leaf) => self.fit.add_extra_leaf(extra_leaf),
            Extra::Rescue => {
                self.children.all.entry(join.peer).and_modify(|child| child.is_surplus = true);
            }
        }
    }

    fn refer(&mut self, now: Instant, join: &Join, child: PeerId) {
        self.sites.note_referral(now, join.peer, child);
        let try_instead = vec![child];
        self.send(join.peer, Message::Refuse { request: join.request, reason: RefuseReason::Full, try_instead });
    }

    fn refuse(&mut self, now: Instant, cx: &mut Context<'_>, join: &Join, reason: RefuseReason) {
        if reason == RefuseReason::Full {
            self.note_refused_orphan(now, cx, join);
            if self.listed(cx, &join.peer).is_none_or(|entry| entry.depth.is_none()) {
                self.children.refused_full_at = Some(now);
            }
        }
        let try_instead = match reason {
            RefuseReason::Full | RefuseReason::Leaving => self.try_instead(now, cx, join.peer),
            _ => Vec::new(),
        };
        self.send(join.peer, Message::Refuse { request: join.request, reason, try_instead });
        if matches!(reason, RefuseReason::Behind | RefuseReason::Detached) && self.is_outrun_by(join) {
            self.yield_entry_to(now, cx, &join.peer);
        }
    }
}
