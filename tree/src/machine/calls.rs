//! How a flat tree becomes a [striped](crate::Stripes) one in one pass.
//!
//! Nearly every node needs another parent then, and few places are free at a time. So the origin lists the followers and calls
//! the first one. Whoever has come to its place calls the next, and hands it the rest of the list; a fork calls two, and
//! hands each a half. A node keeps its former parent until the new one feeds it. Whoever is not called, or does not come, is
//! sent on afterwards like any child that does not fit.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, Role};

use super::{Tree, children::Shed};
use crate::{CALLED_MAX, Context, Load, Message, MoveReason, Output, ShedFor, Source};

/// How long the origin says that nodes are being called: at least, and at most while its former children wait for their calls.
const CALLING_LEAST: Duration = Duration::from_secs(4);
const CALLING_FOR: Duration = Duration::from_secs(10);
/// How long a peer may take to come before the next one is called instead.
const COME_WITHIN: Duration = Duration::from_millis(1_500);

/// The calls that a node has made and heard.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// When this node began to call, or last followed a call.
    last: Option<Instant>,
    /// The call that it is following: what it is told there, and who is to be below it.
    heard: Option<(Load, Vec<PeerId>)>,
    made: Vec<Call>,
}

/// A place that is kept for a peer.
#[derive(Debug)]
struct Call {
    peer: PeerId,
    below: Vec<PeerId>,
    is_sent: bool,
    until: Instant,
}

impl Calls {
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.made.iter().map(|call| call.until).min()
    }

    pub(super) fn awaits(&self, peer: &PeerId) -> bool {
        self.made.iter().any(|call| call.peer == *peer)
    }

    /// The peer does not come.
    pub(super) fn give_up(&mut self, now: Instant, peer: PeerId) {
        self.made.iter_mut().filter(|call| call.peer == peer).for_each(|call| call.until = now);
    }

    fn is_recent(&self, now: Instant) -> bool {
        self.last.is_some_and(|at| now < at + CALLING_FOR)
    }
}

impl Tree {
    pub(super) fn is_calling(&self) -> bool {
        self.load.stripes.is_some_and(|stripes| stripes.calling)
    }

    /// Places that are kept for peers which have not asked yet.
    pub(super) fn awaited_calls(&self) -> u16 {
        self.calls.made.iter().filter(|call| !self.children.contains_key(&call.peer)).count() as u16
    }

    /// The origin has measured the load. It calls everybody if the tree is far from the shape that the stripes need.
    pub(super) fn on_own_load(&mut self, now: Instant, cx: &mut Context<'_>, mut load: Load) {
        let before = self.load.stripes.map(|stripes| stripes.lenders);
        let Some(stripes) = &mut load.stripes else {
            return self.on_load(now, cx, load);
        };
        // A chain stays as it is, and forks where newcomers join it.
        let misshapen = before.map_or(self.children.len() > 1, |before| before < stripes.lenders);
        let begins = misshapen && !self.calls.is_recent(now);
        let waited_for = self.children.len() > self.staying().into() && self.is_calling() && self.calls.is_recent(now);
        stripes.calling = begins || waited_for || self.calls.last.is_some_and(|at| now < at + CALLING_LEAST);
        self.on_load(now, cx, load);
        if begins {
            self.calls.last = Some(now);
            let followers = self.followers(cx);
            self.call_below(now, cx, followers);
        }
    }

    /// All who follow the track, the deepest first: by the time that a relay is called, its children have left it.
    fn followers(&self, cx: &Context<'_>) -> Vec<PeerId> {
        let entries = cx.peers.iter_live().filter_map(|row| Some((row.peer, row.tracks.get(&self.track)?)));
        let mut members: Vec<_> = entries.filter(|(_, entry)| entry.role == Role::Member).collect();
        members.sort_by_key(|(_, entry)| (std::cmp::Reverse(entry.depth), entry.children));
        members.into_iter().map(|(peer, _)| peer).take(CALLED_MAX).collect()
    }

    /// This node has its place: it shares out those who are to be below it.
    fn call_below(&mut self, now: Instant, cx: &Context<'_>, mut peers: Vec<PeerId>) {
        // Present children get calls of their own, and meanwhile what the new ones leave.
        let shed = Shed { until: now + CALLING_FOR + self.config.shed_patience, why: ShedFor::Link };
        self.children.values_mut().for_each(|child| child.shed = child.shed.or(Some(shed)));
        self.count_slots_to_lend(cx);
        // A node of an earlier build, whose row has no digest, would not understand the call.
        peers.retain(|peer| *peer != self.me && cx.peers.live(peer).is_some_and(|row| row.more.is_some()));
        peers.sort_by_key(|peer| (self.may_feed(now, cx, peer) != Some(true), !self.children.contains_key(peer)));
        let places = if self.is_narrow() { self.narrow_children_max() } else { self.whole_children() };
        let places = usize::from(places.min(cx.slots.capacity())).min(peers.len());
        self.calls.made.clear();
        for place in 0..places {
            self.call_first(now, cx, peers.iter().copied().skip(place).step_by(places).collect());
        }
    }

    fn call_first(&mut self, now: Instant, cx: &Context<'_>, mut below: Vec<PeerId>) {
        if below.is_empty() {
            return;
        }
        let peer = below.remove(0);
        if let Some(child) = self.children.get_mut(&peer).filter(|child| child.is_shed_for(ShedFor::Link)) {
            child.shed = None;
        }
        if !cx.links.linked(&peer) {
            self.push(Output::Connect { peer });
        }
        self.calls.made.push(Call { peer, below, is_sent: false, until: now + COME_WITHIN });
    }

    /// Called after every step: sends the calls whose links are up, and calls others for those who do not come.
    pub(super) fn tend_calls(&mut self, now: Instant, cx: &Context<'_>) {
        let Some(source) = self.source.filter(|_| self.is_calling() && self.leaving.is_none()) else {
            return self.calls.made.clear();
        };
        for mut call in std::mem::take(&mut self.calls.made) {
            match self.children.get(&call.peer) {
                Some(child) if child.is_open() && call.is_sent => {}
                None if call.until <= now => self.call_first(now, cx, call.below),
                child => {
                    call.until = if child.is_some() { now + COME_WITHIN } else { call.until };
                    self.calls.made.push(call);
                }
            }
        }
        while let Some(call) = self.calls.made.iter_mut().find(|call| !call.is_sent && cx.links.linked(&call.peer)) {
            call.is_sent = true;
            let (peer, below) = (call.peer, call.below.clone());
            let load = self.load_for(now, &peer).unwrap_or_default();
            self.send(peer, Message::Call { source, load, below });
        }
    }

    /// The time of calls is over: the children that are still here count again.
    pub(super) fn end_calls(&mut self) {
        self.calls.made.clear();
        self.children.values_mut().filter(|child| child.is_shed_for(ShedFor::Link)).for_each(|child| child.shed = None);
    }

    pub(super) fn on_call(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        source: Source,
        (load, below): (Load, Vec<PeerId>),
    ) {
        let is_call = self.source == Some(source) && load.stripes.is_some_and(|stripes| stripes.calling);
        if !is_call || !self.may_seek() || self.calls.is_recent(now) || self.upstream.distrusts(now, &from) {
            return self.send(from, Message::NotComing);
        }
        (self.calls.last, self.calls.heard) = (Some(now), Some((load, below)));
        self.cancel_attempt(cx);
        match self.upstream.parent.as_mut().filter(|parent| parent.peer == from) {
            Some(parent) => {
                parent.shed = None;
                self.on_came(now, cx);
            }
            None => self.seek_among(now, cx, MoveReason::Called, vec![from]),
        }
    }

    /// The search of a node that was called: it asks the caller and nobody else.
    pub(super) fn follow_call(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(attempt) = self.upstream.attempt.as_mut() else { return };
        if let Some(caller) = attempt.hints.pop_front().filter(|_| attempt.burst == 0) {
            let stripes = self.calls.heard.as_ref().and_then(|(load, _)| load.stripes);
            attempt.any_object = stripes.is_some_and(|stripes| stripes.live);
            return self.approach(now, cx, caller);
        }
        self.cancel_attempt(cx);
        self.calls.heard = None;
        match self.upstream.parent.as_ref().map(|parent| parent.shed.clone()) {
            None => self.seek(now, cx, MoveReason::Joined),
            Some(Some(named)) => self.seek_among(now, cx, MoveReason::Shed, named),
            Some(None) => {}
        }
    }

    /// This node has a parent. If it was following a call, it calls those who are to be below it.
    pub(super) fn on_came(&mut self, now: Instant, cx: &mut Context<'_>) {
        if let Some((load, below)) = self.calls.heard.take().filter(|_| self.calls.is_recent(now)) {
            self.on_load(now, cx, load);
            self.call_below(now, cx, below);
        }
    }
}
