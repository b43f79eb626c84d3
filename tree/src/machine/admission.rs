//! The parent's side: one step from a request to a reserved slot or a refusal.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{
    Part, Tree,
    attempt::Phase,
    children::{Child, Shed, Stage},
};
use crate::{
    Context, DetachReason, LinkSettings, Message, RefuseReason, Right, ShedFor, Source,
    message::{PATH_MAX, TRY_INSTEAD_MAX},
};

/// A child that its own child no longer hears loses its place to that one, if it has not been heard here for so long either.
const UNHEARD: Duration = Duration::from_millis(200);

/// What a `Join` says.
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
        // Whoever asks anew has given up its former session here.
        self.end_child(cx, from, DetachReason::Superseded, false);
        let verdict = self.judge(now, cx, from, &join);
        let taken = verdict.and_then(|source| if cx.slots.take(from) { Ok(source) } else { Err(RefuseReason::Full) });
        let goes = || self.silent_child(now, cx, &join).or_else(|| self.who_makes_room(now, cx, &from, &join));
        let leaf = if taken == Err(RefuseReason::Full) { goes() } else { None };
        let taken = match (leaf, self.source) {
            (Some(leaf), Some(source)) if self.make_room(now, cx, leaf, from) => Ok(source),
            _ => taken,
        };
        match taken {
            Ok(source) => self.accept(now, cx, from, &join, source, leaf),
            Err(reason) => {
                self.calls.give_up(from);
                let entry = cx.peers.live(&from).and_then(|row| row.tracks.get(&self.track));
                if reason == RefuseReason::Full && entry.is_none_or(|entry| entry.depth.is_none()) {
                    self.turned_away = Some(now);
                }
                let try_instead = match reason {
                    RefuseReason::Full | RefuseReason::Leaving => self.try_instead(now, cx, from),
                    _ => Vec::new(),
                };
                self.send(from, Message::Refuse { request: join.request, reason, try_instead });
            }
        }
    }

    /// Whether a peer can feed others of this track: it offers slots, its link was not found to be slow, and its uplink,
    /// if it has measured that, carries one child at least. Nothing is known of a peer without a row.
    pub(super) fn may_feed(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> Option<bool> {
        cx.peers.live(peer).map(|row| row.capacity > 0 && self.carries_one(now, cx, peer))
    }

    /// Whether the link of a peer carries a child of this track, as far as that is known.
    fn carries_one(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> bool {
        let uplink = cx.peers.live(peer).and_then(|row| row.uplink);
        uplink.is_none_or(|uplink| self.load.fits_alone(uplink)) && !self.is_slow(now, peer)
    }

    /// The child whose place an orphan takes where only the uplink is full. A chain has no other place for it, and the link
    /// to a host without power is given up later than the claims of those below it last.
    fn silent_child(&self, now: Instant, cx: &Context<'_>, join: &Join) -> Option<PeerId> {
        let is_silent = |peer: &PeerId| cx.links.last_heard(peer).is_none_or(|at| now >= at + UNHEARD);
        join.lost.filter(|peer| self.stays(peer) && is_silent(peer) && cx.slots.free().min(self.free_root_slots()) > 0)
    }

    /// Whoever feeds others goes before whoever cannot: otherwise leaves that feed nobody could take
    /// every slot in reach, and those who would feed the rest stay outside with their own. A leaf
    /// that cannot makes room; it takes nobody's place in turn, so this ends.
    fn who_makes_room(&self, now: Instant, cx: &Context<'_>, newcomer: &PeerId, join: &Join) -> Option<PeerId> {
        let feeds = join.height > 0 && self.carries_one(now, cx, newcomer);
        if !feeds && self.may_feed(now, cx, newcomer) != Some(true) || cx.slots.is_shedding(newcomer) {
            return None;
        }
        // A peer that is fed on other tracks, too, keeps its slot. Nobody else gets one while there are too many.
        let passes_on = cx.slots.used() <= cx.slots.capacity();
        let frees = |peer: &PeerId| {
            cx.slots.free() > 0 || cx.slots.is_held_by(newcomer) || passes_on && cx.slots.hangs_on_one_track(peer)
        };
        let useless = |(peer, child): &(&PeerId, &Child)| {
            // Those below a link that carries nobody have to go anyway; the newcomer may be one of them.
            let left_soon = !self.carries_one(now, cx, peer) && child.height <= join.height.saturating_add(1);
            let leaf = child.is_open() && (child.height == 0 || left_soon) && child.shed.is_none();
            leaf && self.may_feed(now, cx, peer) == Some(false) && frees(peer)
        };
        self.children.iter().find(useless).map(|(peer, _)| *peer)
    }

    /// Takes a slot for the newcomer. The leaf is told to try it: if there is a slot left, as when only the uplink is full,
    /// then once the newcomer is fed ([`Tree::on_child_opened`]); else it has to go at once.
    fn make_room(&mut self, now: Instant, cx: &mut Context<'_>, leaf: PeerId, newcomer: PeerId) -> bool {
        if self.free_root_slots() > 0 && cx.slots.take(newcomer) {
            let until = now + self.config.reserve + self.config.shed_patience;
            if let Some(child) = self.children.get_mut(&leaf) {
                child.shed = Some(Shed { until, why: ShedFor::Newcomer });
            }
            return true;
        }
        self.tell_to_go(leaf, vec![newcomer], ShedFor::Newcomer);
        self.end_child(cx, leaf, DetachReason::Shed, true);
        cx.slots.take(newcomer)
    }

    /// Decides everything but the slot itself.
    fn judge(&self, now: Instant, cx: &Context<'_>, from: PeerId, join: &Join) -> Result<Source, RefuseReason> {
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
        self.judge_crossing(from)?;
        if depth + 1 + usize::from(join.height) > usize::from(self.config.max_depth).min(PATH_MAX) {
            return Err(RefuseReason::TooDeep);
        }
        // An empty ring is of use to nobody in a hurry. But a chain that is being built has no other place.
        let oldest = self.ring.filter(|(_, next)| *next > 0 || self.load.takes_all()).map(|(oldest, _)| oldest);
        // Ids of another publication mean nothing here.
        let behind = match (join.need.filter(|_| join.source == Some(source)), oldest) {
            (None, _) => false,
            // A relay that has not received anything yet will begin where its own parent lets it.
            (Some(_), None) => self.part == Part::Member,
            (Some(need), Some(oldest)) => need < oldest,
        };
        if behind {
            return Err(RefuseReason::Behind);
        }
        let free = if cx.slots.is_held_by(&from) { u16::MAX } else { self.free_in_pool(cx, join.repair) };
        // Both children of a fork that has gone find a place at its parent, which sends one of them on later.
        let stands_in = join.lost.is_some_and(|lost| !self.stays(&lost))
            && self.is_narrow()
            && self.fitting > 0
            && self.staying() < 2;
        let is_expected = self.calls.awaits(&from) || stands_in && self.awaited_calls() == 0;
        let free = if is_expected { free.min(self.free_root_slots()) } else { self.free_of(free) };
        if free == 0 { Err(RefuseReason::Full) } else { Ok(source) }
    }

    /// Two nodes must not move below each other at once. While the other's answer is awaited the
    /// lower id refuses; once it has accepted, it is as good as an ancestor.
    fn judge_crossing(&self, from: PeerId) -> Result<(), RefuseReason> {
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Asked { peer, .. }) if *peer == from && self.me < from => Err(RefuseReason::Crossing),
            Some(Phase::Opening(opening)) if opening.path.contains(&from) => Err(RefuseReason::Ancestor),
            _ => Ok(()),
        }
    }

    /// Slots of this track that a join of somebody new could take now.
    pub(super) fn free_slots(&self, cx: &Context<'_>, repair: bool) -> u16 {
        self.free_of(self.free_in_pool(cx, repair))
    }

    fn free_in_pool(&self, cx: &Context<'_>, repair: bool) -> u16 {
        if repair { cx.slots.free() } else { cx.slots.free_for_joins(self.config.repair_slots) }
    }

    /// How many of so many slots this track may take.
    fn free_of(&self, free: u16) -> u16 {
        free.min(self.admitted_max().saturating_sub(self.staying() + self.awaited_calls())).min(self.free_root_slots())
    }

    /// What the limit for children of the origin leaves; it is none for others.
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
        let heartbeat_ms = if leased { 0 } else { self.config.settings.heartbeat_ms.max(1) };
        let child = Child {
            ticket,
            height,
            last: None,
            stage,
            shed: None,
            deferred: false,
            slow_until: None,
            instead_of,
            leased,
            told: None,
        };
        self.children.insert(from, child);
        let message = Message::Accept {
            request: join.request,
            ticket,
            path: self.path_of_children(),
            source,
            origin_age_ms: self.origin_age_ms(now),
            backups,
            settings: LinkSettings { heartbeat_ms, ..self.config.settings },
        };
        self.send(from, message);
        if self.is_tight() {
            // Others may ask it the moment that it is fed: it has to know by then how few fit.
            self.send(from, self.pulse_message(now, &from));
        }
    }

    /// Whom else a peer may ask: children that are attached, rather those with free slots by their
    /// rows; for a node that leaves, whoever else it knows.
    pub(super) fn try_instead(&mut self, now: Instant, cx: &Context<'_>, from: PeerId) -> Vec<PeerId> {
        if self.leaving.is_some() {
            let parent = self.upstream.parent.as_ref().map(|parent| parent.peer);
            let known = parent.into_iter().filter(|_| !self.is_origin()).chain(self.backups.list.iter().copied());
            return known.filter(|peer| *peer != from).take(TRY_INSTEAD_MAX).collect();
        }
        if let Some(mut staying) = self.those_that_stay(now, cx) {
            staying.retain(|peer| *peer != from);
            staying.truncate(TRY_INSTEAD_MAX);
            return staying;
        }
        let mut ranked: Vec<(u8, u32, PeerId)> = Vec::new();
        for (peer, child) in self.children.iter().filter(|(peer, child)| **peer != from && child.shed.is_none()) {
            let entry = cx.peers.live(peer).and_then(|row| Some((row.free, row.tracks.get(&self.track)?)));
            let has_room = entry.is_none_or(|(free, entry)| free.min(entry.free) > 0);
            let rank = u8::from(!has_room) * 2 + u8::from(!child.is_open());
            ranked.push((rank, self.rng.u32(..), *peer));
        }
        ranked.sort_unstable();
        // In a chain whoever asks would be sent from each node to the next.
        let last = self.last_below().filter(|last| self.admitted_max() == 1 && !self.is_narrow() && *last != from);
        let mut named: Vec<PeerId> = last.into_iter().collect();
        named.extend(ranked.into_iter().map(|(.., peer)| peer).filter(|peer| Some(*peer) != last));
        named.truncate(TRY_INSTEAD_MAX);
        named
    }

    /// A few other children, for a child to fall back on.
    pub(super) fn siblings_of(&mut self, child: PeerId) -> Vec<PeerId> {
        let others = self.children.iter().filter(|(peer, other)| **peer != child && other.is_open());
        let mut others: Vec<PeerId> = others.map(|(peer, _)| *peer).collect();
        self.rng.shuffle(&mut others);
        others.truncate(usize::from(self.config.settings.backups).min(TRY_INSTEAD_MAX));
        others
    }
}
