//! A *redirect* asks a child to move to a parent in another site, and lets it stay if that site has no place for it.
//!
//! Shedding would not work here, because a shed (told to find another parent) child must leave. Without a place in the named site
//! it would move to a neighbour of its parent, behind the same narrow link, and be shed again.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, sort, table::PeerTable};

use super::order::Rank;
use crate::{
    Context, Event, Message, MoveReason, ShedReason,
    candidates::{self, Constraints, PathState},
    machine::{Tree, upstream::search::Goal},
};

/// Time that a redirected child has to move. Afterwards the redirect has failed, and may be repeated.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(1);

impl Tree {
    // --- The parent --------------------------------------------------------------------------

    /// Called when the path to the far `child` is too slow for the track: sends the child to another site. Returns whether
    /// the child is about to move.
    pub(crate) fn on_narrow_path(&mut self, now: Instant, cx: &Context<'_>, child: PeerId, any_order: bool) -> bool {
        self.fit.clear_slow(&child);
        let Some(to) = self.better_feeder(now, cx, child, any_order) else { return false };
        self.redirect(now, child, to)
    }

    /// The peer in another site that should feed the far `child`.
    ///
    /// The bottleneck may be this site's own link, which all far children share. In that case another site should feed the
    /// child. So the child is sent to the site that precedes its own, by their `Rank` and then by their names. The sites
    /// then form a chain, in which each link carries one copy each way. If this site belongs after the child's, the child is sent
    /// to the node that feeds this site.
    ///
    /// That order can fail, because the first site has no place or lags most. With `any_order`, the child is sent to any
    /// other site that this site feeds.
    fn better_feeder(&self, now: Instant, cx: &Context<'_>, child: PeerId, any_order: bool) -> Option<PeerId> {
        let peers = cx.peers;
        let origin = self.source?.origin;
        let site = peers.site(&child)?;
        // Skip a child whose site has another entry: one of the two is about to move anyway.
        if !self.children.stays(&child) || self.entries_near(peers, &child).iter().any(|entry| *entry != child) {
            return None;
        }
        let mut sites: Vec<_> = peers.sites().collect();
        sort::by_cached_key(&mut sites, |(_, members)| Rank::of(peers, *members));
        // A child that cannot relay belongs at the end of the chain, whatever its site.
        let is_relay = self.is_relay(now, cx, &child);
        let place = sites.iter().position(|(other, _)| *other == site && is_relay).unwrap_or(sites.len());
        // A child only moves towards its place in the order, or two sites would pass it back and forth.
        let keeps_order = !(is_relay && any_order) && peers.is_far(&self.me, &origin);
        for (other, members) in sites[..place].iter().rev() {
            if keeps_order && peers.site(&self.me) == Some(*other) {
                break;
            }
            if *other != site
                && let Some(entry) = self.entry_beside(now, cx, members.first(), child)
            {
                return Some(entry);
            }
        }
        if let Some(ancestor) = self.bypass(peers, &child) {
            return Some(ancestor);
        }
        if !any_order {
            return None;
        }
        let later = sites[place..].iter().filter(|(other, _)| *other != site);
        let mut entries = later.filter_map(|(_, members)| self.entry_beside(now, cx, members.first(), child));
        entries.find(|entry| {
            let is_fed_from_here = self.listed_parent(cx, entry).is_some_and(|of| !peers.is_far(&self.me, &of));
            // A site of a clearly later rank would send the child back.
            is_fed_from_here && !Rank::near(peers, &child).is_well_before(&Rank::near(peers, entry))
        })
    }

    /// The entry of the site of `member`, unless that site is on this node's root path, or is fed through `child`.
    fn entry_beside(&self, now: Instant, cx: &Context<'_>, member: Option<&PeerId>, child: PeerId) -> Option<PeerId> {
        let entry = *self.entries_near(cx.peers, member?).first()?;
        if self.root_path().iter().chain([&self.me]).any(|above| cx.peers.is_near(above, &entry)) {
            return None;
        }
        let constraints = Constraints { avoid: Some(child), ..Constraints::any(self.source?) };
        match self.with_query(now, cx, constraints, |query| candidates::path_state(query, entry)) {
            PathState::Doubtful => None,
            PathState::Clean | PathState::Below => Some(entry),
        }
    }

    /// The ancestor that feeds this node's site, if the site of the far `child` belongs before this site.
    pub(super) fn bypass(&self, peers: &PeerTable, child: &PeerId) -> Option<PeerId> {
        let feeder = self.root_path().iter().rev().find(|above| peers.is_far(&self.me, above))?;
        let is_well_before = Rank::near(peers, child).is_well_before(&Rank::near(peers, &self.me));
        if is_well_before { Some(*feeder) } else { None }
    }

    /// In the chain of an unpaced (full-speed) track: sends a far child whose site belongs before this one to the node that feeds
    /// this site. That node then sends this site to the end. No child of such a track counts as lagging, so nothing else would
    /// start the move.
    pub(crate) fn let_earlier_site_pass(&mut self, now: Instant, cx: &Context<'_>) {
        if !self.shape.load.is_unpaced_chain() || !self.is_attached() {
            return;
        }
        for child in self.children.peers().collect::<Vec<_>>() {
            if cx.peers.is_far(&self.me, &child)
                && self.is_relay(now, cx, &child)
                && let Some(feeder) = self.bypass(cx.peers, &child)
            {
                self.redirect(now, child, feeder);
                let again = now + REDIRECT_TIMEOUT;
                self.scan_at = Some(self.scan_at.map_or(again, |at| at.min(again)));
            }
        }
    }

    /// Asks `child` to move into the site of `to`. Returns `false` if an earlier redirect of that child has just timed out.
    fn redirect(&mut self, now: Instant, child: PeerId, to: PeerId) -> bool {
        // Two children that move into each other's sites at once would form a loop.
        if self.sites.redirected.get(&to).is_some_and(|at| now < *at + REDIRECT_TIMEOUT / 2) {
            return true;
        }
        if self.sites.redirected.get(&child).is_some_and(|at| now < *at + REDIRECT_TIMEOUT) {
            return true;
        }
        let is_first = self.sites.redirected.insert(child, now).is_none();
        if is_first {
            self.event(Event::ChildShed { child, to: vec![to], reason: ShedReason::Link });
        }
        self.send(child, Message::Redirect { to });
        is_first
    }

    // --- The child ---------------------------------------------------------------------------

    /// Starts an optional search in the site of `to`, unless another search is running.
    pub(crate) fn on_redirect(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, to: PeerId) {
        if self.parent() == Some(from) && !self.upstream.is_searching() {
            let may_skip = self.gives_up_backlog(self.sites.redirect_tries());
            let goal = Goal { within_site_of: Some(to), may_skip, ..Goal::optional(MoveReason::Shed) };
            self.seek(now, cx, goal.asking([to]));
        }
    }
}
