//! Sends one copy of a track to each site. A member with a parent in another site is its site's *entry*; one is enough.
//!
//! - A seeker asks the members of its own site while any of them can feed it. After a timeout it also asks other sites, so
//!   it is still fed if its site is full or wrongly named.
//! - A parent that already has a child in the seeker's site refers the seeker to that child. So simultaneous seekers share
//!   one entry.
//! - If a site has several entries, the shallowest stays, and the others move below it.
//! - A full parent without a child in its own site replaces a far child with a near seeker. Otherwise far children could
//!   take every slot.
//!
//! None of these rules applies in a mesh of one site, or to a node that is alone in its site.
//!
//! Where sites form a chain, their `Rank` gives the order. A node that is alone in its site is ranked if it has an egress limit.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, Row, TrackEntry, table::PeerTable, unstable::backoff};

use super::{Tree, attempt::Attempt, children::Join, choose::Constraints, upstream::NotAsked};
use crate::{
    Context, MoveReason, Source,
    candidates::{self, Chain},
    directive::Effect,
};

/// How long an orphan searches only in its own site. Its claim (unacknowledged objects) is kept for only 1.5 s.
const IN_SITE_REPAIR_TIMEOUT: Duration = Duration::from_millis(600);
/// How long a seeker that is not an orphan searches only in its own site.
const IN_SITE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Interval between requests to a near peer that is not attached yet.
pub(super) const RETRY: Duration = Duration::from_millis(25);
/// How long a referral is remembered. If the referred peer asks again within this time, it has found no place in its site.
const REFERRAL_LIFETIME: Duration = Duration::from_secs(10);
/// Most referrals that are remembered.
const REFERRALS_MAX: usize = 256;
/// Backoff of a *surplus entry* (its site has a better entry) between tries to move below a near peer: (first, longest).
const MERGE_PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(16));
/// Tries of an entry to move without a gap. A new entry holds the needed objects by then, unless this node lags.
const GAPLESS_TRIES: u32 = 2;

/// A node's state about sites, for one publication.
#[derive(Debug, Default)]
pub(super) struct Sites {
    /// For each referred peer: (the child of this node that it was referred to, the time of the referral).
    referrals: BTreeMap<PeerId, (PeerId, Instant)>,
    /// Set while this node's site has a better entry: (time of the next try to move below a near peer, number of tries).
    merge: Option<(Instant, u32)>,
    /// Until this time, this entry counts as surplus because a near peer is far ahead of it.
    outrun_until: Option<Instant>,
    /// For each redirected child: the time of its last redirect.
    pub(super) redirected: BTreeMap<PeerId, Instant>,
}

impl Sites {
    /// Records that `asker` is referred to the child `entry`.
    pub(crate) fn note_referral(&mut self, now: Instant, asker: PeerId, entry: PeerId) {
        self.referrals.retain(|_, (_, at)| now < *at + REFERRAL_LIFETIME);
        if self.referrals.len() == REFERRALS_MAX {
            self.referrals.pop_first();
        }
        self.referrals.insert(asker, (entry, now));
    }

    fn was_referred(&self, now: Instant, asker: &PeerId, entry: PeerId) -> bool {
        self.referrals.get(asker).is_some_and(|(to, at)| *to == entry && now < *at + REFERRAL_LIFETIME)
    }

    /// Called when a child's session ends.
    pub(crate) fn forget_child(&mut self, child: &PeerId) {
        self.redirected.remove(child);
    }
}

/// Whether the mesh has several sites and the site of `peer` has more than one member.
fn has_site(peers: &PeerTable, peer: &PeerId) -> bool {
    peers.site_members(peer).is_some_and(|members| members.len() > 1)
}

/// Whether `other` is outside the site of `peer`, and that site has more than one member.
pub(super) fn is_beyond_site(peers: &PeerTable, peer: &PeerId, other: &PeerId) -> bool {
    has_site(peers, peer) && peers.is_far(peer, other)
}

impl Tree {
    /// Whether the rules for sites apply to this node.
    pub(super) fn has_site(&self, cx: &Context<'_>) -> bool {
        has_site(cx.peers, &self.me)
    }

    /// Whether this node is its site's entry: its parent is in another site, and its own site has other members.
    #[doc(hidden)]
    #[must_use]
    pub fn is_entry(&self, peers: &PeerTable) -> bool {
        self.parent().is_some_and(|parent| is_beyond_site(peers, &self.me, &parent))
    }

    /// The nodes in the site of `peer` that are attached to this publication, by the table.
    fn attached_near<'a>(
        &'a self,
        peers: &'a PeerTable,
        peer: &PeerId,
    ) -> impl Iterator<Item = (&'a Row, &'a TrackEntry)> + use<'a> {
        let rows = peers.site_members(peer).into_iter().flatten().filter_map(|member| peers.live(member));
        let entries = rows.filter_map(|row| Some((row, row.tracks.get(&self.track)?)));
        entries.filter(|(row, entry)| entry.depth.is_some() && Source::of(row.peer, entry) == self.source)
    }

    /// Whether a row shows that its owner can relay: it has a free slot or a child, and enough bandwidth.
    fn can_feed(&self, row: &Row, entry: &TrackEntry) -> bool {
        let carries = entry.role != Role::Member || row.uplink.is_none_or(|uplink| self.shape.load.fits_alone(uplink));
        carries && entry.free.saturating_add(entry.children) > 0
    }

    /// The entries of the site of `peer` that can relay, sorted so that the one to keep is first. The origin counts as an
    /// entry.
    fn entries_near(&self, peers: &PeerTable, peer: &PeerId) -> Vec<PeerId> {
        let enters =
            |entry: &TrackEntry| entry.role != Role::Member || entry.parent.is_some_and(|of| peers.is_far(peer, &of));
        let entries = self.attached_near(peers, peer).filter(|(row, entry)| enters(entry) && self.can_feed(row, entry));
        let mut ranked: Vec<_> = entries.map(|(row, entry)| self.entry_rank(peers, row.peer, entry.depth)).collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., peer)| peer).collect()
    }

    /// The sort key of an entry. The shallowest is kept, because it cannot be a descendant of another entry.
    fn entry_rank(&self, peers: &PeerTable, peer: PeerId, depth: Option<u8>) -> (Option<u8>, bool, PeerId) {
        (depth, self.shape.prefers_leaf(peers, &peer), peer)
    }

    // --- The seeker --------------------------------------------------------------------------

    /// The time until which the search asks near peers only; `None` if it may leave the site now.
    pub(super) fn site_only_until(&self, now: Instant, cx: &Context<'_>) -> Option<Instant> {
        let attempt = self.upstream.attempt.as_ref().filter(|attempt| !attempt.is_optional() && self.has_site(cx))?;
        let is_orphan = self.is_repair(attempt.reason) && attempt.reason != MoveReason::Shed;
        let until = attempt.started + if is_orphan { IN_SITE_REPAIR_TIMEOUT } else { IN_SITE_TIMEOUT };
        let is_referred = attempt.referral.is_some_and(|peer| !self.is_unreachable(now, cx, &peer));
        (now < until && (is_referred || !self.near_feeders(now, cx, attempt).is_empty())).then_some(until)
    }

    fn is_unreachable(&self, now: Instant, cx: &Context<'_>, peer: &PeerId) -> bool {
        let why = self.upstream.exclusion_of(now, cx.peers, peer);
        cx.links.silent(peer) || why.is_some_and(|(why, _)| !matches!(why, NotAsked::Refused(_)))
    }

    /// The near peers that can relay and have an intact path to the origin, whether or not they have a free slot.
    fn near_feeders(&self, now: Instant, cx: &Context<'_>, attempt: &Attempt) -> Vec<PeerId> {
        let Some(source) = self.source else { return Vec::new() };
        let former = self.parent().or(self.avoided_parent(cx));
        let is_whole = attempt.is_optional() || attempt.reason == MoveReason::Shed;
        let constraints = Constraints { avoid: former.filter(|_| !is_whole), ..Constraints::any(source) };
        self.with_query(now, cx, constraints, |query| {
            let feeders = self.attached_near(cx.peers, &self.me).filter(|(row, entry)| self.can_feed(row, entry));
            let others = feeders.map(|(row, _)| row.peer).filter(|peer| Some(*peer) != former);
            others
                .filter(|peer| !self.is_unreachable(now, cx, peer) && candidates::chain(query, *peer) == Chain::Clean)
                .collect()
        })
    }

    /// Near peers to ask although their rows show no free slot. Peers without a near child come first, since they will
    /// drop a far child to make room. The other peers will suggest their children.
    pub(super) fn near_without_room(&self, now: Instant, cx: &Context<'_>) -> Vec<PeerId> {
        let Some(attempt) = self.upstream.attempt.as_ref() else { return Vec::new() };
        let parents: Vec<PeerId> = self.attached_near(cx.peers, &self.me).filter_map(|(_, of)| of.parent).collect();
        let mut feeders = self.near_feeders(now, cx, attempt);
        feeders.sort_by_key(|peer| parents.contains(peer));
        feeders
    }

    /// Moves this node into its site's subtree if the site has a better entry. Called when the table has changed.
    pub(super) fn merge_entries(&mut self, now: Instant, cx: &mut Context<'_>) {
        let is_entry = self.is_entry(cx.peers) && self.is_attached() && !self.shape.is_calling();
        let best = is_entry.then(|| self.entries_near(cx.peers, &self.me).first().copied()).flatten();
        // Use this node's live state: its row may not be in the table yet, or may be older than the other entry's row.
        let depth = |peer: &PeerId| cx.peers.live(peer)?.tracks.get(&self.track)?.depth;
        let feeds = self.entry().is_some_and(|own| own.free.saturating_add(own.children) > 0);
        let rank = |peer, depth| self.entry_rank(cx.peers, peer, depth);
        let outranks =
            |best: &PeerId| *best != self.me && (!feeds || rank(*best, depth(best)) < rank(self.me, self.depth()));
        let is_outrun = is_entry && self.sites.outrun_until.is_some_and(|until| now < until);
        if !is_outrun && !best.as_ref().is_some_and(outranks) {
            self.sites.merge = None;
            return;
        }
        let (mut due, tries) = *self.sites.merge.get_or_insert((now, 0));
        if due <= now && self.upstream.attempt.is_none() {
            due = now + backoff(MERGE_PAUSE, tries);
            self.sites.merge = Some((due, tries + 1));
            self.seek(now, cx, MoveReason::MovedUp);
        }
        let again = due.max(now + MERGE_PAUSE.0);
        self.scan_at = Some(self.scan_at.map_or(again, |at| at.min(again)));
    }

    /// Called when `peer` has turned out to be far ahead of this node. If the peer is near, it is fed by a better entry, whatever
    /// the depths are. This entry then moves below that one, and catches up inside the site.
    pub(super) fn yield_entry_to(&mut self, now: Instant, cx: &mut Context<'_>, peer: &PeerId) {
        if cx.peers.is_near(&self.me, peer) {
            self.sites.outrun_until = Some(now + IN_SITE_TIMEOUT);
            self.merge_entries(now, cx);
        }
    }

    /// Whether this node is an entry of a site that has a better one. Its optional search then accepts any place in the site.
    pub(super) const fn is_merging(&self) -> bool {
        self.sites.merge.is_some()
    }

    /// Whether this surplus entry gives up its backlog to move.
    pub(super) fn must_merge(&self) -> bool {
        self.sites.merge.is_some_and(|(_, tries)| self.gives_up_backlog(tries))
    }

    /// Whether this node accepts a gap after so many `tries` to relieve a link. Only on a live track: behind a full link the
    /// node may lag by more than any ring holds, and its own copy keeps that link full.
    pub(super) fn gives_up_backlog(&self, tries: u32) -> bool {
        !self.shape.is_lossless() && tries > GAPLESS_TRIES
    }

    /// The site that the new parent of an optional move must be in, if any.
    /// Such a move never adds a hop between sites, and never shifts such a hop to another link.
    pub(super) fn site_of_moves<'a>(&self, cx: &Context<'a>) -> Option<&'a str> {
        let beside = self.parent().filter(|_| !self.is_merging()).unwrap_or(self.me);
        // A node that is alone in its site would otherwise move back onto the link of the origin's site.
        let applies = self.has_site(cx) || self.source.is_some_and(|source| has_site(cx.peers, &source.origin));
        cx.peers.site(&beside).filter(|_| applies)
    }

    // --- The parent --------------------------------------------------------------------------

    /// If the asker is in another site and a child of this node is that site's entry: the child, to which the asker is referred.
    pub(crate) fn referral_for(&self, now: Instant, cx: &Context<'_>, join: &Join) -> Option<PeerId> {
        if !cx.peers.is_far(&self.me, &join.peer) || self.calls.awaits(&join.peer) {
            return None;
        }
        let former = if join.repair { self.listed_parent(cx, &join.peer) } else { None };
        let entry = self.children.peers().find(|child| {
            let is_failing = join.lost == Some(*child) || former == Some(*child);
            cx.peers.is_near(child, &join.peer) && !is_failing && self.is_relay(now, cx, child)
        })?;
        if self.sites.was_referred(now, &join.peer, entry) { None } else { Some(entry) }
    }

    /// Whether the far `child` must give its slot to `newcomer`, and become the newcomer's child.
    pub(crate) fn belongs_below(&self, now: Instant, cx: &Context<'_>, child: &PeerId, newcomer: &PeerId) -> bool {
        self.yields_to_near(now, cx, child, newcomer) || self.yields_to_earlier_site(cx, child, newcomer)
    }

    /// Whether `child` is not shed and, as far as is known, can relay.
    fn is_relay(&self, now: Instant, cx: &Context<'_>, child: &PeerId) -> bool {
        self.children.stays(child) && self.may_feed(now, cx, child) != Some(false)
    }

    /// Whether the far `child` must give its slot to the near `newcomer`, and become the newcomer's child.
    pub(super) fn yields_to_near(&self, now: Instant, cx: &Context<'_>, child: &PeerId, newcomer: &PeerId) -> bool {
        let is_near_relay = |child: &PeerId| cx.peers.is_near(&self.me, child) && self.is_relay(now, cx, child);
        cx.peers.is_far(&self.me, child)
            && cx.peers.is_near(&self.me, newcomer)
            && !self.children.peers().any(|child| is_near_relay(&child))
    }

    /// Whether the far `child` must give its slot to a `newcomer` that the child's site has [sent here](Self::bypass). A chain
    /// has no free place, so two sites can only change their order this way.
    pub(super) fn yields_to_earlier_site(&self, cx: &Context<'_>, child: &PeerId, newcomer: &PeerId) -> bool {
        let peers = cx.peers;
        !self.shape.is_unpaced()
            && [child, newcomer].iter().all(|peer| peers.is_far(&self.me, peer))
            && self.listed_parent(cx, newcomer).is_some_and(|parent| peers.is_near(&parent, child))
            && Rank::near(peers, newcomer).is_well_before(&Rank::near(peers, child))
    }

    /// Called when the path to the far `child` is too slow for the track.
    ///
    /// The bottleneck may be this site's own link, which all far children share. In that case another site should feed the
    /// child. So the child is sent to the site that precedes its own, by their `Rank` and then by their names. The sites
    /// then form a chain, in which each link carries one copy each way. If this site belongs after the child's, the child is sent
    /// to the node that feeds this site.
    ///
    /// That order can fail, because the first site has no place or lags most. With `any_order`, the child is sent to any
    /// other site that this site feeds.
    pub(super) fn on_narrow_path(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        child: PeerId,
        any_order: bool,
    ) -> Effect {
        self.fit.clear_slow(&child);
        let (peers, Some(source)) = (cx.peers, self.source) else { return Effect::None };
        // Skip a child whose site has another entry: one of the two is about to move anyway.
        let is_sole =
            self.children.stays(&child) && self.entries_near(peers, &child).iter().all(|entry| *entry == child);
        let Some(site) = peers.site(&child).filter(|_| is_sole) else { return Effect::None };
        let is_beside = |entry: &PeerId| {
            let constraints = Constraints { avoid: Some(child), ..Constraints::any(source) };
            let is_above = self.root_path().iter().chain([&self.me]).any(|above| peers.is_near(above, entry));
            !is_above
                && self.with_query(now, cx, constraints, |query| candidates::chain(query, *entry) != Chain::Doubtful)
        };
        let mut sites: Vec<_> = peers.sites().collect();
        sites.sort_by_cached_key(|(_, members)| Rank::of(peers, *members));
        // A child that cannot relay belongs at the end of the chain, whatever its site.
        let is_relay = self.is_relay(now, cx, &child);
        let place = sites.iter().position(|(other, _)| *other == site && is_relay).unwrap_or(sites.len());
        let entry_of = |(other, members): &(&str, &BTreeSet<PeerId>)| {
            let member = members.first().filter(|_| *other != site)?;
            self.entries_near(peers, member).first().copied().filter(is_beside)
        };
        // A site of a clearly later rank would send the child back.
        let is_sibling = |entry: &PeerId| {
            self.listed_parent(cx, entry).is_some_and(|of| !peers.is_far(&self.me, &of))
                && !Rank::near(peers, &child).is_well_before(&Rank::near(peers, entry))
        };
        let later = || sites[place..].iter().filter(|_| any_order).filter_map(entry_of).find(is_sibling);
        // A child only moves towards its place in the order, or two sites would pass it back and forth.
        let own = peers.site(&self.me).filter(|_| !(is_relay && any_order) && peers.is_far(&self.me, &source.origin));
        let earlier = sites[..place].iter().rev().take_while(|(other, _)| Some(*other) != own).find_map(entry_of);
        let Some(entry) = earlier.or_else(|| self.bypass(peers, &child)).or_else(later) else { return Effect::None };
        if self.redirect(now, child, entry) { Effect::ChildMoves } else { Effect::Acted }
    }

    /// The ancestor that feeds this node's site, if the site of the far `child` belongs before this site.
    fn bypass(&self, peers: &PeerTable, child: &PeerId) -> Option<PeerId> {
        let feeder = self.root_path().iter().rev().find(|above| peers.is_far(&self.me, above))?;
        Rank::near(peers, child).is_well_before(&Rank::near(peers, &self.me)).then_some(*feeder)
    }

    /// Whether the table shows that the track leaves a site whose outgoing link is narrower than that of the last site.
    /// The order of the other sites does not matter: each of them sends one copy.
    pub(super) fn passes_narrow_site(&self, peers: &PeerTable) -> bool {
        let edges = peers.iter_live().filter_map(|row| Some((row.tracks.get(&self.track)?.parent?, row.peer)));
        let edges: Vec<_> = edges.filter(|(from, to)| peers.is_far(from, to) && peers.is_far(&self.me, from)).collect();
        let passed: BTreeSet<Option<&str>> = edges.iter().map(|(from, _)| peers.site(from)).collect();
        let narrowest = edges.iter().map(|(from, _)| Rank::near(peers, from).egress.0).min().unwrap_or(u64::MAX);
        let last = edges.iter().filter(|(_, to)| !passed.contains(&peers.site(to)));
        last.map(|(_, to)| Rank::near(peers, to)).any(|last| is_narrower(narrowest, last.egress.0) && !last.has_leaf)
    }
}

/// Whether the egress limit `rate` is clearly below `other`. Equal links must not swap places again and again.
const fn is_narrower(rate: u64, other: u64) -> bool {
    rate < other - other / 5
}

/// The place of a site in a chain of sites. Every site but the last forwards the track over its own link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether a member has no slots. Such a node can only be the last of a chain.
    has_leaf: bool,
    /// The greatest egress limit in the members' rows; `u64::MAX` without one. The narrowest link comes last.
    egress: Reverse<u64>,
    /// The number of tracks that the members publish. Publications already load the link.
    publications: usize,
}

impl Rank {
    fn of<'a>(table: &PeerTable, members: impl IntoIterator<Item = &'a PeerId> + Copy) -> Self {
        let rows = || members.into_iter().filter_map(|peer| table.live(peer));
        let limits = members.into_iter().filter_map(|peer| table.extension(peer)?.egress());
        Self {
            has_leaf: rows().any(|row| row.capacity == 0),
            egress: Reverse(limits.max().unwrap_or(u64::MAX)),
            publications: rows().flat_map(|row| row.tracks.values()).filter(|entry| entry.role == Role::Origin).count(),
        }
    }

    /// The rank of the site of `peer`.
    fn near(table: &PeerTable, peer: &PeerId) -> Self {
        Self::of(table, table.site_members(peer).unwrap_or(&BTreeSet::new()))
    }

    /// Whether the difference to `other` is worth a move.
    fn is_well_before(&self, other: &Self) -> bool {
        self < other && (self.egress == other.egress || is_narrower(other.egress.0, self.egress.0))
    }
}

/// Distributes `peers` among `places` branches. All peers of another site go into the same branch, after the peers of the
/// site of `me`. Without sites the distribution is round-robin.
pub(super) fn split_into_branches(
    table: &PeerTable,
    me: &PeerId,
    peers: Vec<PeerId>,
    places: usize,
) -> Vec<Vec<PeerId>> {
    let is_ranked = |peer: &PeerId| has_site(table, peer) || Rank::near(table, peer).egress.0 < u64::MAX;
    let (far, mut near): (Vec<_>, Vec<_>) =
        peers.into_iter().partition(|peer| table.is_far(me, peer) && is_ranked(peer));
    // A node that is alone in its site may go into any branch. Between two near peers it would take the track out of this
    // site and back.
    near.sort_by_key(|peer| table.is_far(me, peer));
    let mut sites: BTreeMap<Option<&str>, Vec<PeerId>> = BTreeMap::new();
    far.into_iter().for_each(|peer| sites.entry(table.site(&peer)).or_default().push(peer));
    let mut sites: Vec<Vec<PeerId>> = sites.into_values().collect();
    sites.sort_by_cached_key(|site| (Rank::of(table, site), Reverse(site.len())));
    let mut branches = vec![(Vec::new(), Vec::new()); places];
    let size = |(near, far): &&mut (Vec<PeerId>, Vec<PeerId>)| near.len() + far.len();
    for site in sites {
        branches.iter_mut().min_by_key(size).into_iter().for_each(|(_, far)| far.extend(&site));
    }
    for peer in near {
        branches.iter_mut().min_by_key(size).into_iter().for_each(|(near, _)| near.push(peer));
    }
    branches.into_iter().map(|(near, far)| [near, far].concat()).collect()
}
