//! The origin's decision to rebuild its tree by calls: for stripes, or to make a chain that visits each site once.

use std::{
    cmp::Reverse,
    time::{Duration, Instant},
};

use banyan_gossip::{
    PeerId, Role, TrackEntry,
    unstable::{backoff, mix_peer},
};

use super::{CALL_PHASE_MAX, Regrouping};
use crate::{
    CALLED_MAX, Context, Load, Stripes,
    directive::Effect,
    machine::{Tree, sites::order::passes_narrow_site},
    wire::Striping,
};

/// Duration of the call phase for each level of the tree, up to [`CALL_PHASE_MAX`].
const CALL_PHASE_PER_LEVEL: Duration = Duration::from_millis(300);
/// The calls of a chain are over once no row has shown a move for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(1);
/// Backoff before a chain that enters a site more than once is rebuilt: (first wait, longest wait).
const REGROUP_AFTER: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(300));

impl Tree {
    /// Applies the load that this node has measured as the origin.
    /// Starts to rebuild the tree if its shape is far from the one that the stripes need.
    pub(crate) fn on_own_load(&mut self, now: Instant, cx: &mut Context<'_>, mut load: Load) {
        let Some(stripes) = &mut load.stripes else {
            if self.regrouping.chain.is_some() && (!self.calls.is_running(now) || self.has_chain_settled(now, cx)) {
                self.regrouping.chain = None;
            }
            load.stripes = self.regrouping.chain;
            return self.on_load(now, cx, load);
        };
        let lenders = stripes.lenders;
        let is_misshapen = match self.shape.lenders_of_forks() {
            Some(before) => before < lenders,
            // Do not rebuild a chain: in a large mesh some rows may not have arrived yet.
            // The chain forks where new nodes join it.
            None => self.children.len() > 1 || self.calls.was_striped,
        };
        let begins = is_misshapen && !self.calls.is_recent(now);
        stripes.calling = begins || self.calls.is_running(now);
        self.on_load(now, cx, load);
        if begins {
            self.call_all(now, cx, lenders);
        }
    }

    /// Whether the rows show that the calls of a chain are over: the chain is in order, or nobody moves any more. Sites and
    /// followers may have changed since the list was made, and only the next pass can take them in.
    fn has_chain_settled(&mut self, now: Instant, cx: &Context<'_>) -> bool {
        let mut parents = 0;
        let mut has_fork = false;
        for entry in cx.peers.iter_live().filter_map(|row| row.tracks.get(&self.track)) {
            if let Some(parent) = &entry.parent {
                parents = mix_peer(parents, parent);
            }
            has_fork |= entry.children > 1;
        }
        let changed_at = match self.regrouping.parents {
            Some((before, at)) if before == parents => at,
            _ => now,
        };
        self.regrouping.parents = Some((parents, changed_at));
        !has_fork && !self.is_misordered(cx) || now >= changed_at + SETTLED_AFTER
    }

    /// Rebuilds a tree that has just turned out to need a chain, or a chain whose sites are in the wrong order.
    pub(crate) fn regroup(&mut self, now: Instant, cx: &mut Context<'_>, live: bool) -> Effect {
        if !self.is_origin() || !self.shape.is_chain() || self.shape.is_calling() {
            return Effect::None;
        }
        let is_forked = !self.regrouping.was_chain && self.is_forked(cx);
        self.regrouping.was_chain = true;
        if !is_forked && !self.is_misordered(cx) {
            let before =
                std::mem::replace(&mut self.regrouping, Regrouping { was_chain: true, ..Regrouping::default() });
            // An order that lasts only for moments must not reset the backoff.
            if self.calls.is_recent(now) {
                self.regrouping.tries = before.tries;
                self.regrouping.sites = before.sites;
            }
            return Effect::None;
        }
        let sites = cx.peers.sites().count();
        let mut tries = if sites == self.regrouping.sites { self.regrouping.tries } else { 0 };
        if !is_forked {
            let since = *self.regrouping.since.get_or_insert(now);
            if now < since + backoff(REGROUP_AFTER, tries) {
                return Effect::None;
            }
            tries += 1;
        }
        self.regrouping = Regrouping { tries, sites, was_chain: true, ..Regrouping::default() };
        let stripes = match self.shape.load.stripes {
            Some(stripes) => Stripes { calling: true, ..stripes },
            None => *self.regrouping.chain.insert(Striping::encode_chain_in_calls(live)),
        };
        self.on_load(now, cx, Load { stripes: Some(stripes), ..self.shape.load });
        self.call_all(now, cx, stripes.lenders);
        Effect::Acted
    }

    /// Whether the rows show relays with several children, although a chain would hold all followers of this paced track. Each
    /// relay would notice its own full uplink only after all above it have shed a child.
    fn is_forked(&self, cx: &Context<'_>) -> bool {
        if self.shape.is_planned() || self.shape.is_unpaced() {
            return false;
        }
        let members = self.listed_members(cx);
        members.len() <= self.config.max_depth.into() && members.iter().any(|(_, entry)| entry.children > 1)
    }

    /// Whether the rows show a chain that passes through a site which should be its last.
    fn is_misordered(&self, cx: &Context<'_>) -> bool {
        self.shape.lenders_of_forks().is_none() && passes_narrow_site(cx.peers, &self.track, &self.me)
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
        let mut members = self.listed_members(cx);
        if self.regrouping.chain.is_some() {
            // A chain keeps its order within each site, so that few nodes move.
            members.sort_by_key(|(_, entry)| entry.depth.unwrap_or(u8::MAX));
        } else {
            members.sort_by_key(|(_, entry)| (Reverse(entry.depth), entry.children));
        }
        members.into_iter().map(|(peer, _)| peer).take(CALLED_MAX).collect()
    }

    /// The members of the track by the rows, with their entries.
    fn listed_members<'a>(&self, cx: &Context<'a>) -> Vec<(PeerId, &'a TrackEntry)> {
        let entries = cx.peers.iter_live().filter_map(|row| Some((row.peer, row.tracks.get(&self.track)?)));
        entries.filter(|(_, entry)| entry.role == Role::Member).collect()
    }
}
