//! A *call* invites a node to a new place in the tree. Calls rebuild a tree in one pass: they turn a flat tree into a
//! [striped](crate::Stripes) one, or reorder a chain so that it visits each site once.
//!
//! Nearly every node needs another parent, and few places are free at a time. So the origin lists the followers and calls
//! the first one. A node that has reached its place calls the next follower, and hands it the rest of the list. A fork
//! calls two followers, and hands each half of the list. A node keeps its former parent until the new one feeds it. A
//! node that is not called, or does not follow its call, is shed afterwards like any surplus child.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::{
    PeerId, Role,
    unstable::{backoff, mix_peer},
};

use super::{Tree, sites};
use crate::{
    CALLED_MAX, Context, Load, Message, MoveReason, Output, ShedFor, Source, Stripes, directive::Effect, wire::Striping,
};

/// Duration of the call phase for each level of the tree. `CALL_PHASE_MAX` caps the total.
const CALL_PHASE_PER_LEVEL: Duration = Duration::from_millis(300);
const CALL_PHASE_MAX: Duration = Duration::from_secs(8);
/// Time that a called (invited) peer has to join. After that, the next peer is called instead.
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The calls of a chain are over once no row has shown a move for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

/// Backoff before a chain that enters a site more than once is rebuilt: (first wait, longest wait).
const REGROUP_AFTER: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(300));

/// The calls (invitations to a new position in the tree) that this node has sent and received.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// Time at which this node last began to call other peers.
    last: Option<Instant>,
    /// At the origin: the time at which the call phase ends.
    until: Option<Instant>,
    /// Whether the previous publication was striped. If so, all its followers need a place again.
    was_striped: bool,
    /// The call that this node is following.
    received: Option<Received>,
    /// The pending calls from this node to other peers.
    pending: Vec<Call>,
    /// Peers that did not follow their call and were moved to the end of the list. Each peer is moved only once.
    requeued: BTreeSet<PeerId>,
}

/// The origin's state for rebuilding a chain that enters a site more than once.
#[derive(Debug, Default)]
pub(super) struct Regrouping {
    /// Time since which the rows show a site with more than one entry.
    since: Option<Instant>,
    /// The number of rebuilds since the chain last stayed in order, and the number of sites at the last rebuild.
    tries: (u32, usize),
    /// Whether the tree has been seen without forks, or was rebuilt. Later forks are there for a reason.
    was_chain: bool,
    /// The placeholder stripes that an unstriped chain sends during its calls.
    chain: Option<Stripes>,
    /// During the calls of a chain: a hash of the parents in the rows, and the time at which it last changed.
    shape: Option<(u64, Instant)>,
}

/// A call to this node.
#[derive(Debug)]
struct Received {
    caller: PeerId,
    load: Load,
    /// The peers to place below this node.
    below: Vec<PeerId>,
    at: Instant,
}

/// A pending call: a place that is reserved for a peer.
#[derive(Debug)]
struct Call {
    peer: PeerId,
    below: Vec<PeerId>,
    is_sent: bool,
    is_declined: bool,
    until: Instant,
}

impl Calls {
    pub(super) fn of_new_publication(was_striped: bool) -> Self {
        Self { was_striped, ..Self::default() }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.pending.iter().map(|call| call.until).min()
    }

    pub(super) fn awaits(&self, peer: &PeerId) -> bool {
        self.pending.iter().any(|call| call.peer == *peer)
    }

    /// Notes that `peer` declined its call.
    pub(super) fn mark_declined(&mut self, peer: PeerId) {
        self.pending.iter_mut().filter(|call| call.peer == peer).for_each(|call| call.is_declined = true);
    }

    fn is_recent(&self, now: Instant) -> bool {
        self.last.is_some_and(|at| now < at + CALL_PHASE_MAX)
    }
}

impl Tree {
    /// The number of places reserved for called peers that have not sent a join yet.
    pub(super) fn awaited_calls(&self) -> u16 {
        self.calls.pending.iter().filter(|call| !self.children.contains(&call.peer)).count() as u16
    }

    /// Applies the load that this node has measured as the origin.
    /// Starts to rebuild the tree if its shape is far from the one that the stripes need.
    pub(super) fn on_own_load(&mut self, now: Instant, cx: &mut Context<'_>, mut load: Load) {
        let before = self.shape.lenders_of_forks();
        let Some(stripes) = &mut load.stripes else {
            let goes_on = self.regrouping.chain.is_some()
                && self.calls.until.is_some_and(|until| now < until)
                && !self.has_chain_settled(now, cx);
            self.regrouping.chain = self.regrouping.chain.filter(|_| goes_on);
            load.stripes = self.regrouping.chain;
            return self.on_load(now, cx, load);
        };
        // Do not rebuild a chain: in a large mesh some rows may not have arrived yet.
        // The chain forks where new nodes join it.
        let is_no_chain = self.children.len() > 1 || self.calls.was_striped;
        let misshapen = before.map_or(is_no_chain, |before| before < stripes.lenders);
        let begins = misshapen && !self.calls.is_recent(now);
        let lenders = stripes.lenders;
        stripes.calling = begins || self.calls.until.is_some_and(|until| now < until);
        self.on_load(now, cx, load);
        if begins {
            self.call_all(now, cx, lenders);
        }
    }

    /// Whether the rows show that the calls of a chain are over: the chain is in order, or nobody moves any more. Sites and
    /// followers may have changed since the list was made, and only the next pass can take them in.
    fn has_chain_settled(&mut self, now: Instant, cx: &Context<'_>) -> bool {
        let entries = || cx.peers.iter_live().filter_map(|row| row.tracks.get(&self.track));
        let shape = entries().filter_map(|entry| entry.parent).fold(0, |hash, parent| mix_peer(hash, &parent));
        let is_in_order = !self.is_misordered(cx) && entries().all(|entry| entry.children <= 1);
        self.regrouping.shape.take_if(|(before, _)| *before != shape);
        let (_, changed) = *self.regrouping.shape.get_or_insert((shape, now));
        is_in_order || now >= changed + SETTLED_AFTER
    }

    /// At the origin: rebuilds a tree that has just turned out to need a chain, or a chain whose sites are in the wrong order.
    /// The table must list all followers.
    pub(super) fn regroup(&mut self, now: Instant, cx: &mut Context<'_>, live: bool) -> Effect {
        if !self.is_origin() || !self.shape.is_chain() || self.shape.is_calling() {
            return Effect::None;
        }
        let is_forked = !std::mem::replace(&mut self.regrouping.was_chain, true) && self.is_forked(cx);
        if !is_forked && !self.is_misordered(cx) {
            // An order that lasts only for moments must not reset the backoff.
            let tries = if self.calls.is_recent(now) { self.regrouping.tries } else { (0, 0) };
            self.regrouping = Regrouping { tries, was_chain: true, ..Regrouping::default() };
            return Effect::None;
        }
        let ((tries, sites_before), sites) = (self.regrouping.tries, cx.peers.sites().count());
        let tries = if sites == sites_before { tries } else { 0 };
        let wait = backoff(REGROUP_AFTER, tries);
        if !is_forked && now < *self.regrouping.since.get_or_insert(now) + wait {
            return Effect::None;
        }
        let chain = Striping::encode_chain_in_calls(live);
        let stripes = self.shape.load.stripes.map_or(chain, |stripes| Stripes { calling: true, ..stripes });
        let chain = (!self.shape.is_planned()).then_some(chain);
        self.regrouping = Regrouping {
            since: None,
            tries: (tries + u32::from(!is_forked), sites),
            was_chain: true,
            chain,
            shape: None,
        };
        self.on_load(now, cx, Load { stripes: Some(stripes), ..self.shape.load });
        self.call_all(now, cx, stripes.lenders);
        Effect::Acted
    }

    /// Whether the rows show relays with several children, although a chain would hold all followers of this paced track. Each
    /// relay would notice its own full uplink only after all above it have shed a child.
    fn is_forked(&self, cx: &Context<'_>) -> bool {
        let members = || {
            cx.peers
                .iter_live()
                .filter_map(|row| row.tracks.get(&self.track))
                .filter(|entry| entry.role == Role::Member)
        };
        !self.shape.is_planned()
            && !self.shape.is_unpaced()
            && members().count() <= self.config.max_depth.into()
            && members().any(|entry| entry.children > 1)
    }

    /// Whether the rows show a chain that passes through a site which should be its last.
    fn is_misordered(&self, cx: &Context<'_>) -> bool {
        self.shape.lenders_of_forks().is_none() && self.passes_narrow_site(cx.peers)
    }

    fn call_all(&mut self, now: Instant, cx: &Context<'_>, lenders: u8) {
        let followers = self.followers(cx);
        let levels = Stripes::depth(lenders, followers.len()) as u32;
        self.call_below(now, cx, followers);
        self.calls.until = Some(now + CALL_PHASE_MAX.min(CALL_PHASE_PER_LEVEL * levels));
    }

    /// All followers of the track, the deepest first. Unattached ones come last: they hold no objects to feed others
    /// with.
    fn followers(&self, cx: &Context<'_>) -> Vec<PeerId> {
        let entries = cx.peers.iter_live().filter_map(|row| Some((row.peer, row.tracks.get(&self.track)?)));
        let mut members: Vec<_> = entries.filter(|(_, entry)| entry.role == Role::Member).collect();
        if self.regrouping.chain.is_some() {
            // A chain keeps its order within each site, so that few nodes move.
            members.sort_by_key(|(_, entry)| entry.depth.unwrap_or(u8::MAX));
        } else {
            members.sort_by_key(|(_, entry)| (std::cmp::Reverse(entry.depth), entry.children));
        }
        members.into_iter().map(|(peer, _)| peer).take(CALLED_MAX).collect()
    }

    /// Splits `peers` into one branch for each child that this node can feed, and calls the first peer of each branch.
    fn call_below(&mut self, now: Instant, cx: &Context<'_>, mut peers: Vec<PeerId>) {
        self.children.peers().collect::<Vec<_>>().iter().for_each(|child| self.defer_until_called(now, child));
        self.count_slots_to_lend(cx);
        let mut listed = BTreeSet::from([self.me]);
        // A node of an earlier build, whose row has no digest, would not understand the call.
        peers.retain(|peer| listed.insert(*peer) && cx.peers.live(peer).is_some_and(|row| row.more.is_some()));
        // Call this node's children early, which frees its uplink. The first of them need not move at all.
        peers.sort_by_key(|peer| (self.may_feed(now, cx, peer) != Some(true), !self.children.contains(peer)));
        let places =
            if self.shape.is_narrow() { self.narrow_children_max() } else { self.shape.unstriped_children_max() };
        // Use at least one branch, even on a slow uplink: no other node would call these peers.
        let places = usize::from(places.max(1).min(cx.slots.capacity())).min(peers.len());
        self.calls = Calls { last: Some(now), ..Calls::default() };
        for mut branch in sites::split_into_branches(cx.peers, &self.me, peers, places) {
            branch.sort_by_key(|peer| self.may_feed(now, cx, peer) != Some(true));
            self.call_first(now, cx, branch);
        }
    }

    /// Lowers a child's priority until another node calls it.
    /// Meanwhile the child gets only the bandwidth that the called peers do not use.
    fn defer_until_called(&mut self, now: Instant, child: &PeerId) {
        self.fit.remove_spur(child);
        self.children.shed_quietly(child, now + CALL_PHASE_MAX + self.config.shed_patience);
    }

    fn call_first(&mut self, now: Instant, cx: &Context<'_>, mut below: Vec<PeerId>) {
        if below.is_empty() {
            return;
        }
        let peer = below.remove(0);
        // A called child ends its search, so it must not be dropped for staying.
        self.children.keep(&peer);
        if !cx.links.linked(&peer) {
            self.push(Output::Connect { peer });
        }
        self.calls.pending.push(Call { peer, below, is_sent: false, is_declined: false, until: now + CALL_TIMEOUT });
    }

    /// Called after every step: sends the calls whose links are up, and replaces peers that decline or time out.
    pub(super) fn update_calls(&mut self, now: Instant, cx: &Context<'_>) {
        let Some(source) = self.source.filter(|_| self.shape.is_calling() && self.leaving.is_none()) else {
            return self.calls.pending.clear();
        };
        for mut call in
            self.calls.pending.extract_if(.., |call| call.is_declined || call.until <= now).collect::<Vec<_>>()
        {
            if call.is_declined || !self.children.contains(&call.peer) {
                self.defer_until_called(now, &call.peer);
                call.below.extend(self.calls.requeued.insert(call.peer).then_some(call.peer));
                self.call_first(now, cx, call.below);
            } else if !self.children.is_open(&call.peer) {
                self.calls.pending.push(Call { until: now + CALL_TIMEOUT / 4, ..call });
            }
        }
        while let Some(call) = self.calls.pending.iter_mut().find(|call| !call.is_sent && cx.links.linked(&call.peer)) {
            call.is_sent = true;
            let (peer, below) = (call.peer, call.below.clone());
            let load = self.load_for(now, &peer).unwrap_or_default();
            self.send(peer, Message::Call { source, load, below });
        }
    }

    /// Ends the call phase, and restores the priority of the remaining children.
    pub(super) fn end_calls(&mut self) {
        self.calls.pending.clear();
        // A member follows one call per phase. Reset its timer, so that it can follow a call in the next phase.
        self.calls.last = self.calls.last.filter(|_| self.is_origin());
        self.children.keep_shed_for(ShedFor::Link, usize::MAX);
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
        let feeds = cx.slots.capacity() > 0 && self.shape.uplink.is_none_or(|uplink| load.fits_alone(uplink));
        let is_in_the_way = !feeds && !below.is_empty();
        if !is_call
            || is_in_the_way
            || !self.may_seek()
            || self.calls.is_recent(now)
            || self.upstream.distrusts(now, &from)
        {
            return self.send(from, Message::NotComing);
        }
        self.calls.received = Some(Received { caller: from, load, below, at: now });
        self.cancel_attempt(cx);
        match self.upstream.parent.as_mut().filter(|parent| parent.peer == from) {
            Some(parent) => {
                parent.shed = None;
                self.continue_calls(now, cx);
            }
            None => self.seek_among(now, cx, MoveReason::Called, vec![from]),
        }
    }

    /// The height of the subtree that this node brings to a new parent. In a chain, a called node keeps only the peers that its
    /// call lists. The others have moved above it, although their former sessions last until all objects are acknowledged.
    pub(super) fn height_after_move(&self) -> u8 {
        let is_called = self.upstream.attempt.as_ref().is_some_and(|attempt| attempt.reason == MoveReason::Called);
        let call = self
            .calls
            .received
            .as_ref()
            .filter(|call| is_called && Striping::decode(&call.load) == Striping::ChainInCalls);
        self.height().min(call.and_then(|call| u8::try_from(call.below.len()).ok()).unwrap_or(u8::MAX))
    }

    /// Runs the search of a called node, which asks only the caller.
    pub(super) fn follow_call(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(attempt) = self.upstream.attempt.as_mut() else { return };
        if let Some(caller) = attempt.hints.pop_front().filter(|_| attempt.burst == 0) {
            let stripes = self.calls.received.as_ref().and_then(|call| call.load.stripes);
            attempt.accepts_gap = stripes.is_some_and(|stripes| stripes.live);
            return self.connect_or_ask(now, cx, caller);
        }
        self.cancel_attempt(cx);
        // An orphan's search may still end at the caller, who then takes the call for answered and calls nobody else.
        let is_orphan = self.parent().is_none();
        self.calls.received.take_if(|_| !is_orphan);
        match self.upstream.parent.as_ref().map(|parent| parent.shed.clone()) {
            None => self.seek(now, cx, MoveReason::Joined),
            Some(Some(named)) => self.seek_among(now, cx, MoveReason::Shed, named),
            Some(None) => {}
        }
    }

    /// Runs when this node gets a parent.
    /// If that parent had called it, this node in turn calls the peers that belong below it.
    pub(super) fn continue_calls(&mut self, now: Instant, cx: &mut Context<'_>) {
        let call = self.calls.received.take().filter(|call| now < call.at + CALL_PHASE_MAX);
        if let Some(call) = call.filter(|call| self.parent() == Some(call.caller)) {
            self.on_load(now, cx, call.load);
            self.call_below(now, cx, call.below);
        }
    }
}
