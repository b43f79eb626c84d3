//! The caller: it keeps a place for each peer that it calls, and calls the next peer if one does not come.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{CALL_PHASE_MAX, Call, Calls};
use crate::{
    Context, Message, Output, ShedFor,
    machine::{Tree, sites::order::split_into_branches},
};

/// Time that a called (invited) peer has to join. After that, the next peer is called instead.
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Tree {
    /// The number of places reserved for called peers that have not sent a join yet.
    pub(crate) fn awaited_calls(&self) -> u16 {
        self.calls.pending.iter().filter(|call| !self.children.contains(&call.peer)).count() as u16
    }

    /// Splits `peers` into one branch for each child that this node can feed, and calls the first peer of each branch.
    pub(super) fn call_below(&mut self, now: Instant, cx: &Context<'_>, mut peers: Vec<PeerId>) {
        for child in self.children.peers().collect::<Vec<_>>() {
            self.defer_until_called(now, &child);
        }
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
        for mut branch in split_into_branches(cx.peers, &self.me, peers, places) {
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
    pub(crate) fn update_calls(&mut self, now: Instant, cx: &Context<'_>) {
        let source = match self.source {
            Some(source) if self.shape.is_calling() && self.leaving.is_none() => source,
            _ => return self.calls.pending.clear(),
        };
        let over: Vec<Call> = self.calls.pending.extract_if(.., |call| call.is_declined || call.until <= now).collect();
        for mut call in over {
            if call.is_declined || !self.children.contains(&call.peer) {
                self.defer_until_called(now, &call.peer);
                if self.calls.requeued.insert(call.peer) {
                    call.below.push(call.peer);
                }
                self.call_first(now, cx, call.below);
            } else if !self.children.is_open(&call.peer) {
                self.calls.pending.push(Call { until: now + CALL_TIMEOUT / 4, ..call });
            }
        }
        while let Some(call) = self.calls.pending.iter_mut().find(|call| !call.is_sent && cx.links.linked(&call.peer)) {
            call.is_sent = true;
            let peer = call.peer;
            let below = call.below.clone();
            let load = self.load_for(now, &peer).unwrap_or_default();
            self.send(peer, Message::Call { source, load, below });
        }
    }

    /// Ends the call phase, and restores the priority of the remaining children.
    pub(crate) fn end_calls(&mut self) {
        self.calls.pending.clear();
        // A member follows one call per phase. Reset its timer, so that it can follow a call in the next phase.
        if !self.is_origin() {
            self.calls.last = None;
        }
        self.children.keep_shed_for(ShedFor::Link, usize::MAX);
    }
}
