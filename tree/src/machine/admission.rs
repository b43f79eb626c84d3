//! The parent's side of a join: answers a request with a reserved slot or a refusal.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, Row, TrackEntry};

use super::{
    Part, Tree,
    attempt::Phase,
    caution::is_unwired,
    children::{Child, Shed, Stage},
};
use crate::{
    Context, DetachReason, Message, RefuseReason, Right, ShedFor, Source,
    message::{PATH_MAX, TRY_INSTEAD_MAX},
};

/// How long an orphan's lost parent must have been silent towards this node before the orphan may take that parent's slot.
const SILENT_AFTER: Duration = Duration::from_millis(200);

/// The fields of a `Join` message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Join {
    pub(super) request: u64,
    pub(super) source: Option<Source>,
    pub(super) height: u8,
    pub(super) need: Option<u64>,
    pub(super) repair: bool,
    pub(super) lost: Option<PeerId>,
}

impl Tree {
    pub(super) fn on_join(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, join: Join) {
        // A new request ends the peer's former session here.
        self.end_child(cx, from, DetachReason::Superseded, false);
        self.reported_lost = join.lost.or(self.reported_lost).filter(|lost| *lost != from);
        let verdict = self.check_join(now, cx, from, &join);
        let may_refer = matches!(verdict, Ok(_) | Err(RefuseReason::Full));
        if let Some(entry) = may_refer.then(|| self.refer(now, cx, from, &join)).flatten() {
            let (request, reason) = (join.request, RefuseReason::Full);
            return self.send(from, Message::Refuse { request, reason, try_instead: vec![entry] });
        }
        let spur = if verdict == Err(RefuseReason::Full) { self.spur_for(cx, from) } else { None };
        let verdict = spur.and(self.source).map_or(verdict, Ok);
        let taken = verdict.and_then(|source| if cx.slots.take(from) { Ok(source) } else { Err(RefuseReason::Full) });
        let goes = || self.silent_child(now, cx, &join).or_else(|| self.leaf_to_replace(now, cx, &from, &join));
        let leaf = if taken == Err(RefuseReason::Full) { goes() } else { None };
        let taken = match (leaf, self.source) {
            (Some(leaf), Some(source)) if self.make_room(now, cx, leaf, from) => Ok(source),
            _ => taken,
        };
        let is_surplus = taken == Err(RefuseReason::Full) && self.rescues(now, cx, from, &join) && cx.slots.take(from);
        match self.source.filter(|_| is_surplus).map_or(taken, Ok) {
            Ok(source) => {
                self.accept(now, cx, from, &join, source, leaf.filter(|_| !is_surplus));
                self.children.entry(from).and_modify(|child| child.is_surplus = is_surplus);
                if let Some(child) = spur.and_then(|spur| self.children.get_mut(&spur)) {
                    child.is_spur = true;
                }
            }
            Err(reason) => {
                self.calls.mark_declined(from);
                let entry = cx.peers.live(&from).and_then(|row| row.tracks.get(&self.track));
                if reason == RefuseReason::Full && entry.is_none_or(|entry| entry.depth.is_none()) {
                    self.refused_full_at = Some(now);
                }
                let try_instead = match reason {
                    RefuseReason::Full | RefuseReason::Leaving => self.try_instead(now, cx, from),
                    _ => Vec::new(),
                };
                self.send(from, Message::Refuse { request: join.request, reason, try_instead });
                if matches!(reason, RefuseReason::Behind | RefuseReason::Detached) && self.is_outrun_by(&from, &join) {
                    self.yield_entry_to(now, cx, &from);
                }
            }
        }
    }

    /// Whether `peer` can relay this track; `None` if it has no row. The peer must offer slots, and its link must not be
    /// known to be slow. If its uplink is measured, that uplink must carry one child.
    pub(super) fn may_feed(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> Option<bool> {
        cx.peers
            .live(peer)
            .map(|row| row.capacity > 0 && self.uplink_carries_child(now, cx, peer) && !self.is_spent(row))
    }

    /// Whether a row shows a leaf that has slots, but whose uplink is spent on other tracks. Chains and striped trees
    /// reserve places for calls, so their rows do not show this.
    fn is_spent(&self, row: &Row) -> bool {
        let is_full_leaf = |entry: &TrackEntry| entry.depth.is_some() && entry.free == 0 && entry.children == 0;
        let is_plain = !self.shape.is_unpaced() && !self.shape.is_planned();
        is_plain && row.free > 0 && row.uplink.is_some() && row.tracks.get(&self.track).is_some_and(is_full_leaf)
    }

    /// Whether the uplink of `peer` can carry one child of this track, as far as is known.
    fn uplink_carries_child(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> bool {
        let uplink = cx.peers.live(peer).and_then(|row| row.uplink);
        uplink.is_none_or(|uplink| self.shape.load.fits_alone(uplink)) && !self.is_slow(now, peer)
    }

    /// The child that the joining orphan may replace: its lost parent. That parent must be a silent child of this node,
    /// and this node must lack only bandwidth, not slots. In a chain there is no other place for the orphan. Waiting is
    /// no option either: the orphan's claim expires before the link to a dead host times out.
    fn silent_child(&self, now: Instant, cx: &Context<'_>, join: &Join) -> Option<PeerId> {
        let is_silent = |peer: &PeerId| cx.links.last_heard(peer).is_none_or(|at| now >= at + SILENT_AFTER);
        join.lost.filter(|peer| self.stays(peer) && is_silent(peer) && self.has_spare_slot(cx))
    }

    /// Whether a slot is free for another child, whatever the uplink carries.
    pub(super) fn has_spare_slot(&self, cx: &Context<'_>) -> bool {
        cx.slots.free().min(self.free_root_slots()) > 0
    }

    /// The leaf that must give its slot to `newcomer`. Relays have priority over leaves that cannot relay; otherwise such
    /// leaves could take every reachable slot. A displaced leaf displaces no other node, so there is no cascade. If there
    /// is no such leaf, a far child may [give up its slot](Self::yields_to_near).
    fn leaf_to_replace(&self, now: Instant, cx: &Context<'_>, newcomer: &PeerId, join: &Join) -> Option<PeerId> {
        let feeds = join.height > 0 && self.uplink_carries_child(now, cx, newcomer);
        if !feeds && self.may_feed(now, cx, newcomer) != Some(true) || cx.slots.is_shedding(newcomer) {
            return None;
        }
        // Dropping a peer that is also fed on other tracks frees no slot.
        // No slot is handed over while the node exceeds its capacity.
        let passes_on = cx.slots.used() <= cx.slots.capacity();
        let frees = |peer: &PeerId| {
            cx.slots.free() > 0 || cx.slots.is_held_by(newcomer) || passes_on && cx.slots.has_single_track(peer)
        };
        let useless = |(peer, child): &(&PeerId, &Child)| {
            // A peer whose uplink carries no child must shed its children anyway; the newcomer may be one of them.
            let left_soon = !self.uplink_carries_child(now, cx, peer) && child.height <= join.height.saturating_add(1);
            let leaf = child.is_open() && (child.height == 0 || left_soon) && child.shed.is_none();
            leaf && self.may_feed(now, cx, peer) == Some(false) && frees(peer)
        };
        let yields = |(peer, child): &(&PeerId, &Child)| {
            let is_outranked =
                || self.yields_to_near(now, cx, peer, newcomer) || self.yields_to_earlier_site(cx, peer, newcomer);
            child.is_open() && child.shed.is_none() && frees(peer) && is_outranked()
        };
        let far = || self.children.iter().filter(yields).min_by_key(|(_, child)| child.height);
        self.children
            .iter()
            .find(useless)
            .or_else(far)
            .map(|(peer, _)| *peer)
            .or_else(|| self.child_to_bypass(cx, newcomer))
    }

    /// Takes a slot for `newcomer`, and tells `leaf` to move below it. If a slot is free (only the uplink is full), the
    /// leaf stays until the newcomer is fed ([`Tree::on_child_opened`]). Otherwise the leaf is dropped at once.
    fn make_room(&mut self, now: Instant, cx: &mut Context<'_>, leaf: PeerId, newcomer: PeerId) -> bool {
        if self.free_root_slots() > 0 && cx.slots.take(newcomer) {
            let until = now + self.config.reserve + self.config.shed_patience;
            if let Some(child) = self.children.get_mut(&leaf) {
                child.shed = Some(Shed { until, why: ShedFor::Newcomer });
            }
            return true;
        }
        self.send_shed(leaf, vec![newcomer], ShedFor::Newcomer);
        self.end_child(cx, leaf, DetachReason::Shed, true);
        cx.slots.take(newcomer)
    }

    /// Checks every condition of a join, without taking the slot.
    fn check_join(&self, now: Instant, cx: &Context<'_>, from: PeerId, join: &Join) -> Result<Source, RefuseReason> {
        let source = self.source.filter(|_| self.part != Part::Idle).ok_or(RefuseReason::NotHere)?;
        if self.leaving.is_some() {
            return Err(RefuseReason::Leaving);
        }
        if !self.allows(cx, Right::Subscribe, &from) {
            return Err(RefuseReason::Forbidden);
        }
        if join.source > Some(source) {
            return Err(RefuseReason::OldSource);
        }
        let depth = self.root_path().len();
        if from == self.me || self.root_path().contains(&from) {
            return Err(RefuseReason::Ancestor);
        }
        if !self.is_attached() || !self.is_fresh(now) {
            return Err(RefuseReason::Detached);
        }
        self.check_crossing(from)?;
        if depth + 1 + usize::from(join.height) > usize::from(self.config.max_depth).min(PATH_MAX) {
            return Err(RefuseReason::TooDeep);
        }
        // An empty ring cannot serve a repair. The exception is a chain that is still being built: it has no other place.
        let oldest = self.ring.filter(|(_, next)| *next > 0 || self.shape.is_unpaced()).map(|(oldest, _)| oldest);
        // Object ids of another publication cannot be compared with those in this ring.
        let behind = match (join.need.filter(|_| join.source == Some(source)), oldest) {
            (None, _) => false,
            // A relay that has received nothing cannot promise any object: its own parent decides where it begins.
            (Some(_), None) => self.part == Part::Member,
            (Some(need), Some(oldest)) => need < oldest,
        };
        if behind {
            return Err(RefuseReason::Behind);
        }
        // `Behind` would make the asker give up its backlog, which does not help here.
        if self.is_outrun_by(&from, join) {
            return Err(RefuseReason::Detached);
        }
        let free = if cx.slots.is_held_by(&from) { u16::MAX } else { self.free_in_pool(cx, join.repair) };
        // When a fork is lost, its parent accepts both of the fork's children, and sheds one of them later.
        // Any other node would only be overbooked: the lost node has left no place there.
        let was_child = |peer: &PeerId| self.children.contains_key(peer) || self.former_child == Some(*peer);
        let stands_in = join.lost.is_some_and(|lost| was_child(&lost) && !self.stays(&lost))
            && self.shape.is_narrow()
            && self.fitting > 0
            && self.staying() < 2;
        let is_expected = self.calls.awaits(&from) || stands_in && self.awaited_calls() == 0;
        let free = if is_expected { free.min(self.free_root_slots()) } else { self.cap_free_slots(free) };
        if free == 0 { Err(RefuseReason::Full) } else { Ok(source) }
    }

    /// Whether the asker is [far ahead](super::progress) on a heavy paced track, and can stay with its present parent.
    fn is_outrun_by(&self, asker: &PeerId, join: &Join) -> bool {
        let is_optional = !join.repair && !self.calls.awaits(asker) && join.source == self.source;
        let can_lag = self.part == Part::Member && self.shape.can_lag();
        is_optional && can_lag && join.need.is_some_and(|need| self.progress.is_far_behind(need))
    }

    /// Prevents two nodes from becoming each other's child. If each has asked the other, the node with the lower id
    /// refuses. A peer that has accepted this node counts as an ancestor.
    fn check_crossing(&self, from: PeerId) -> Result<(), RefuseReason> {
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Asked { peer, .. }) if *peer == from && self.me < from => Err(RefuseReason::Crossing),
            Some(Phase::Opening(opening)) if opening.path.contains(&from) => Err(RefuseReason::Ancestor),
            _ => Ok(()),
        }
    }

    /// Slots of this track that a new child could take now.
    pub(super) fn free_slots(&self, cx: &Context<'_>, repair: bool) -> u16 {
        self.cap_free_slots(self.free_in_pool(cx, repair))
    }

    fn free_in_pool(&self, cx: &Context<'_>, repair: bool) -> u16 {
        if repair { cx.slots.free() } else { cx.slots.free_for_joins(self.config.repair_slots) }
    }

    /// How many of the `free` slots this track may use, given its limits on children.
    fn cap_free_slots(&self, free: u16) -> u16 {
        free.min(self.admitted_max().saturating_sub(self.staying() + self.awaited_calls())).min(self.free_root_slots())
    }

    /// Slots left under the origin's limit for children. Members have no such limit.
    fn free_root_slots(&self) -> u16 {
        match self.part {
            Part::Idle => 0,
            Part::Member => u16::MAX,
            Part::Origin { .. } => {
                let children = u16::try_from(self.children.len()).unwrap_or(u16::MAX);
                self.config.root_slots.saturating_sub(children)
            }
        }
    }

    fn accept(
        &mut self,
        now: Instant,
        cx: &Context<'_>,
        from: PeerId,
        join: &Join,
        source: Source,
        instead_of: Option<PeerId>,
    ) {
        let ticket = self.rng.u64(1..);
        let stage = Stage::Reserved { until: now + self.config.reserve };
        let height = join.height;
        let backups = self.siblings_of(from);
        let leased = cx.peers.extension(&from).is_some();
        let child = Child {
            ticket,
            height,
            last: None,
            stage,
            shed: None,
            redirected_at: None,
            deferred: false,
            slow_until: None,
            instead_of,
            is_surplus: false,
            is_spur: false,
            is_good_relay: self.may_feed(now, cx, &from) != Some(false) && !is_unwired(cx.peers, &from),
            lost: join.lost.or_else(|| self.listed_parent(cx, &from).filter(|_| join.repair)),
            leased,
            last_pulse: None,
        };
        self.children.insert(from, child);
        let message = Message::Accept {
            request: join.request,
            ticket,
            path: self.path_of_children(),
            source,
            origin_age_ms: self.origin_age_ms(now),
            backups,
            settings: self.config.settings.with_leases(leased),
        };
        self.send(from, message);
        if self.shape.is_tight() || self.shape.load.rate > 0 {
            // The child may get join requests as soon as it is fed, and must know by then how many children fit.
            self.send_pulse(now, from);
        }
    }

    /// The parent of `peer`, by its row.
    pub(super) fn listed_parent(&self, cx: &Context<'_>, peer: &PeerId) -> Option<PeerId> {
        cx.peers.live(peer)?.tracks.get(&self.track)?.parent
    }

    /// Other peers that `from` may ask: this node's children, those with free slots first.
    /// If this node is leaving, it suggests its parent and its backups instead.
    pub(super) fn try_instead(&mut self, now: Instant, cx: &Context<'_>, from: PeerId) -> Vec<PeerId> {
        if self.leaving.is_some() {
            let parent = self.upstream.parent.as_ref().map(|parent| parent.peer);
            let known = parent.into_iter().filter(|_| !self.is_origin()).chain(self.backups.list.iter().copied());
            return known.filter(|peer| *peer != from).take(TRY_INSTEAD_MAX).collect();
        }
        if let Some(mut staying) = self.staying_children(now, cx) {
            staying.retain(|peer| *peer != from);
            staying.truncate(TRY_INSTEAD_MAX);
            return staying;
        }
        let mut ranked: Vec<(u8, bool, u32, PeerId)> = Vec::new();
        for (peer, child) in self.children.iter().filter(|(peer, child)| **peer != from && child.shed.is_none()) {
            let entry = cx.peers.live(peer).and_then(|row| Some((row.free, row.tracks.get(&self.track)?)));
            let has_room = entry.is_none_or(|(free, entry)| free.min(entry.free) > 0);
            let crossings = u8::from(cx.peers.is_far(&from, peer)) * (1 + u8::from(cx.peers.is_far(&self.me, peer)));
            let rank = crossings * 4 + u8::from(!child.is_good_relay) * 2 + u8::from(!has_room);
            ranked.push((rank, !child.is_open(), self.rng.u32(..), *peer));
        }
        ranked.sort_unstable();
        // Suggest the last node of a chain directly. Otherwise each node would redirect the seeker to the next.
        let last =
            self.last_below().filter(|last| self.admitted_max() == 1 && !self.shape.is_narrow() && *last != from);
        // Do not suggest a last node in another site to a seeker from this site: the seeker belongs in this site's part
        // of the chain.
        let last = last.filter(|last| !cx.peers.is_near(&self.me, &from) || !cx.peers.is_far(&self.me, last));
        let mut named: Vec<PeerId> = last.into_iter().collect();
        named.extend(ranked.into_iter().map(|(.., peer)| peer).filter(|peer| Some(*peer) != last));
        named.truncate(TRY_INSTEAD_MAX);
        named
    }

    /// A few siblings of `child`, which it can use as backup parents.
    pub(super) fn siblings_of(&mut self, child: PeerId) -> Vec<PeerId> {
        let others = self.children.iter().filter(|(peer, other)| **peer != child && other.is_open());
        let mut others: Vec<PeerId> = others.map(|(peer, _)| *peer).collect();
        self.rng.shuffle(&mut others);
        others.truncate(usize::from(self.config.settings.backups).min(TRY_INSTEAD_MAX));
        others
    }
}
