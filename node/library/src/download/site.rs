//! Fetches each piece into a site only once, by dividing the pieces among the site's nodes with rendezvous hashing.
//!
//! A piece that a near source has is not requested from outside the site. Every other piece has an *owner* among the
//! near nodes that fetch the package, and only the owner requests it from outside. Owners are chosen by rendezvous
//! hashing (Thaler and Ravishankar, "Using name-based mappings to increase hit rates", 1998). The nodes exchange no
//! messages for this: all compute the same owners, and see each other's progress in the announced pieces.
//!
//! An owner *lags* if it is much slower than this node, or fetches nothing. Each of its pieces then passes to the next
//! node in that piece's ranking. That node fetches such pieces in the reverse of the owner's order. If all other owners
//! lag, this node owns every piece, so this scheme never keeps a node from getting a piece.
//!
//! A site is a group of nodes with no bottleneck link between them; *near* peers are in this node's site.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort};

use super::{
    Download,
    fetch_meter::FetchMeter,
    goodput::Goodput,
    pieces::score,
    source::Source,
    topology::{OWNERS_MAX, Topology},
    turns::{Queues, TURNS, TURNS_RATE_MAX},
};
use crate::piece::{PIECE_BYTES, Piece};

/// (minimum, time per piece): the owners are recomputed at an interval that grows with the package's number of pieces.
const REVIEW_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_micros(10));
/// An owner lags if this node's rate from outside exceeds the owner's by this factor.
const LAG_RATIO: f64 = 2.5;
/// An owner cannot count as lagging until it has had pieces to fetch for this long.
const LAG_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// If the other owners bring no new piece for this long, and for `LAG_RATIO` times as long as this node would need, all of them
/// count as lagging. Their average rates would hide that for many seconds.
const STARVATION_TIMEOUT: Duration = Duration::from_secs(3);
/// If all near sources together need longer than this for a piece, faster sources outside may be used instead.
const NEAR_SLOW: Duration = Duration::from_secs(1);
/// Total number of connections over which the site's owners fetch from outside; each owner gets at least one. More
/// connections through one narrow link would only cause packet loss and delay every piece.
const OUTSIDE_CONNECTIONS: usize = 6;
/// The interval between trial requests to outside sources whose rate is unknown. A node that needs longer than this for
/// a piece may use one connection more: the bottleneck may be its source rather than the link.
const EXPLORE_EVERY: Duration = Duration::from_secs(4);
/// Maximum number of near nodes that are presumed to start the same download.
const PRESUMED_MAX: usize = 32;

/// The state of a download in a mesh with several sites. Takes up to 4 bytes a piece.
#[derive(Debug)]
pub(super) struct Site {
    topology: Topology,
    /// The rates at which the near nodes that fetch the package bring new pieces into the site.
    meters: BTreeMap<PeerId, FetchMeter>,
    own_meter: FetchMeter,
    near_goodput: Goodput,
    /// The last time at which the site got a new piece, or had no piece left to fetch.
    last_new_piece_at: Instant,
    /// The pieces that this node fetches from outside, in order.
    share: Vec<u32>,
    owner_count: usize,
    /// Set while the owners take [turns](super::turns).
    turns: Option<Queues>,
    /// Near sources that are relied on: pieces that they have are not requested from outside.
    covering: Vec<PeerId>,
    /// Sources in sites that have no complete copy. They get requests only for pieces that no other outside source can send.
    detours: BTreeSet<PeerId>,
    /// The time at which a source of unknown rate was last asked.
    explored: Option<Instant>,
    reviewed: Instant,
    /// Whether the sources or their sites have changed since the owners were last computed.
    pub(super) changed: bool,
}

impl Site {
    /// This node's part of the site's [`OUTSIDE_CONNECTIONS`].
    fn connections_max(&self) -> usize {
        let total = if self.turns.is_some() { TURNS } else { OUTSIDE_CONNECTIONS };
        (total / self.owner_count).max(1)
    }

    /// The greatest rate at which any node of the site fetches from outside.
    pub(super) fn best_rate(&self) -> Option<f64> {
        self.meters.values().chain([&self.own_meter]).filter_map(FetchMeter::settled_rate).reduce(f64::max)
    }

    pub(super) fn on_received(&mut self, peer: &PeerId, bytes: u32) {
        if self.topology.is_near(peer) { self.near_goodput.add(bytes) } else { self.own_meter.add(bytes) }
    }
}

impl Download {
    /// Sets the locations of the peers. With `None` all sources are treated alike.
    pub fn set_topology(&mut self, now: Instant, topology: Option<Topology>) {
        // A node that is alone in its site has nobody to share with.
        let topology = topology.filter(Topology::has_near);
        if self.site.as_ref().map(|site| &site.topology) == topology.as_ref() {
            return;
        }
        self.stale = true;
        self.site = match (self.site.take(), topology) {
            (_, None) => None,
            (Some(site), Some(topology)) => Some(Site { topology, changed: true, ..site }),
            (None, Some(topology)) => Some(Site {
                topology,
                meters: BTreeMap::new(),
                own_meter: FetchMeter::default(),
                near_goodput: Goodput::default(),
                last_new_piece_at: now,
                share: Vec::new(),
                owner_count: 1,
                turns: None,
                covering: Vec::new(),
                detours: BTreeSet::new(),
                explored: None,
                reviewed: now,
                changed: true,
            }),
        };
    }

    /// Whether requests to `peer` leave this node's site.
    pub(super) fn is_outside(&self, peer: &PeerId) -> bool {
        self.site.as_ref().is_some_and(|site| !site.topology.is_near(peer))
    }

    /// Whether `peer` is near, but too slow or unreliable for its pieces to count as being in the site.
    pub(super) fn is_slow_neighbour(&self, peer: &PeerId) -> bool {
        self.site.as_ref().is_some_and(|site| site.topology.is_near(peer) && !site.covering.contains(peer))
    }

    /// The time of the next review, which recomputes the owners of the pieces.
    pub(super) fn review_at(&self) -> Option<Instant> {
        let site = self.site.as_ref().filter(|_| !self.paused && !self.sources.is_empty())?;
        Some(site.reviewed + REVIEW_INTERVAL.0.max(REVIEW_INTERVAL.1 * self.pieces.stored().len()))
    }

    /// Counts `piece` towards the rate of the near source `peer`, if the piece is new to the site.
    /// Call this before the piece is added to the source's set.
    pub(super) fn credit(&mut self, now: Instant, peer: &PeerId, piece: u32) {
        let Some(site) = self.site.as_ref().filter(|site| site.meters.contains_key(peer)) else { return };
        let has_it = |peer| self.sources.get(peer).is_some_and(|source: &Source| source.have.contains(Piece(piece)));
        let is_new = !self.pieces.is_received(piece) && !site.meters.keys().any(has_it);
        if let Some(site) = self.site.as_mut().filter(|_| is_new) {
            site.last_new_piece_at = now;
            site.meters.entry(*peer).or_default().add(self.pieces.size(piece));
        }
    }

    /// Whether `peer` may take over a piece that is pending at a slower source.
    pub(super) fn may_take_over(&self, peer: &PeerId, piece: u32) -> bool {
        self.site.as_ref().is_none_or(|site| {
            site.topology.is_near(peer)
                || (!site.detours.contains(peer) && !self.covers(site, piece) && site.share.contains(&piece))
        })
    }

    /// Whether a near source can be relied on for the piece.
    fn covers(&self, site: &Site, piece: u32) -> bool {
        // The pushing peer has every piece, although it announces each piece to only one target.
        let has_it = |peer: &PeerId| {
            site.topology.pusher == Some(*peer)
                || self.sources.get(peer).is_some_and(|source| source.have.contains(Piece(piece)))
        };
        site.covering.iter().any(has_it)
    }

    /// Whether a near source has the piece, and has been clearly faster than this node's sources outside.
    fn has_fast_near_holder(&self, site: &Site, piece: u32) -> bool {
        let is_fast = |source: &Source| {
            source.goodput.rate().zip(site.own_meter.rate()).is_some_and(|(near, outside)| near > LAG_RATIO * outside)
        };
        let mut near = site.covering.iter().filter_map(|peer| self.sources.get(peer));
        near.any(|source| source.have.contains(Piece(piece)) && is_fast(source))
    }

    /// Updates the rates of the near nodes, recomputes which pieces this node fetches from outside,
    /// and cancels outside requests that are no longer needed.
    pub(super) fn review_site(&mut self, now: Instant) {
        let is_due = self.review_at().is_some_and(|at| at <= now);
        let Some(mut site) = self.site.take_if(|site| is_due || site.changed) else { return };
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut site.reviewed, now));
        let has_changed = std::mem::take(&mut site.changed);
        let is_asked = |near| {
            self.sources.iter().any(|(peer, source)| source.outstanding > 0 && site.topology.is_near(peer) == near)
        };
        let (asks_near, asks_outside) = (is_asked(true), is_asked(false));
        site.near_goodput.settle(now, asks_near);
        if asks_outside {
            site.own_meter.work(elapsed);
        }
        site.covering = self.covering(&site);
        let is_whole = |(peer, source): &(&PeerId, &Source)| {
            source.is_healthy() && (source.have.is_full() || site.topology.pusher == Some(**peer))
        };
        let whole: Vec<PeerId> = self.sources.iter().filter(is_whole).map(|(peer, _)| *peer).collect();
        site.detours = site.topology.detours(&whole, self.sources.keys());
        let fetches = |(peer, source): &(&PeerId, &Source)| {
            site.topology.is_near(peer) && source.fault.is_none() && !source.have.is_full() && !whole.contains(peer)
        };
        let fetchers: Vec<PeerId> = self.sources.iter().filter(fetches).map(|(peer, _)| *peer).collect();
        site.meters = fetchers.into_iter().map(|peer| (peer, site.meters.remove(&peer).unwrap_or_default())).collect();
        let working = self.divide(now, &mut site);
        if working.is_empty() {
            site.last_new_piece_at = now;
        }
        site.meters.iter_mut().filter(|(peer, _)| working.contains(peer)).for_each(|(_, meter)| meter.work(elapsed));
        self.site = Some(site);
        self.cancel_misplaced(now, has_changed);
    }

    fn covering(&self, site: &Site) -> Vec<PeerId> {
        let outside = site.own_meter.rate();
        let is_slow = |goodput: &Goodput| {
            goodput.rate().is_some_and(|rate| {
                rate * NEAR_SLOW.as_secs_f64() < PIECE_BYTES.into() && outside.is_none_or(|far| far > rate * LAG_RATIO)
            })
        };
        let all_slow = is_slow(&site.near_goodput);
        let near = self.sources.iter().filter(|(peer, source)| site.topology.is_near(peer) && source.is_healthy());
        near.filter(|(_, source)| !(all_slow && is_slow(&source.goodput))).map(|(peer, _)| *peer).collect()
    }

    /// Computes this node's share of the pieces that the site lacks. Returns the nodes that have pieces to fetch.
    fn divide(&self, now: Instant, site: &mut Site) -> BTreeSet<PeerId> {
        let me = site.topology.me;
        let best = || site.best_rate().unwrap_or_default();
        let idle = now.saturating_duration_since(site.last_new_piece_at);
        let is_overdue = |rate: f64| rate * idle.as_secs_f64() >= LAG_RATIO * f64::from(PIECE_BYTES);
        let is_starved = idle >= STARVATION_TIMEOUT && site.own_meter.rate().is_none_or(is_overdue);
        let reference_rate =
            if is_starved { f64::INFINITY } else { site.own_meter.settled_rate().unwrap_or_else(best) };
        let lags = |meter: &FetchMeter| {
            meter.worked() >= LAG_GRACE_PERIOD && meter.rate_upper_bound() * LAG_RATIO < reference_rate
        };
        let first = |peers: &mut dyn Iterator<Item = PeerId>, count| -> Vec<PeerId> {
            peers.chain([me]).collect::<BTreeSet<_>>().into_iter().take(count).collect()
        };
        let owners = first(&mut site.meters.keys().copied(), OWNERS_MAX);
        let fallback_owners =
            first(&mut site.meters.iter().filter(|(_, meter)| !lags(meter)).map(|(peer, _)| *peer), OWNERS_MAX);
        // Nodes that start together learn of each other only a second later. Until then, each node begins with the
        // pieces that it would own if all near nodes were fetching.
        let presumed = first(&mut site.topology.near().take(PRESUMED_MAX), usize::MAX);
        let outside: Vec<&Source> =
            self.sources.iter().filter(|(peer, _)| !site.topology.is_near(peer)).map(|(_, source)| source).collect();
        let offering = site.topology.pusher.and_then(|peer| self.sources.get(&peer)).filter(|it| !it.have.is_full());

        // Each entry of `share` is (priority, order within that priority, piece).
        let (mut share, mut working, mut queues) = (Vec::new(), BTreeSet::new(), Queues::default());
        for piece in 0..self.pieces.stored().len() {
            let has_it = |source: &Source| source.have.contains(Piece(piece));
            if self.pieces.is_received(piece)
                || self.covers(site, piece)
                || !outside.iter().any(|source| has_it(source))
            {
                continue;
            }
            let lot = self.pieces.lot(piece);
            let ((top, owner), (_, fallback_owner)) = (winner(&owners, lot), winner(&fallback_owners, lot));
            working.extend([owner, fallback_owner]);
            queues.add(fallback_owner, self.pieces.size(piece));
            if offering.is_some_and(has_it) {
                // The pushing peer offers this piece to no other node.
                share.push((0, 0, piece));
            } else if owner == me {
                share.push((if winner(&presumed, lot).1 == me { 1 } else { 2 }, !top, piece));
            } else if fallback_owner == me {
                share.push((3, top, piece));
            }
        }
        sort::ascending(&mut share);
        site.share = share.into_iter().map(|(_, _, piece)| piece).collect();
        // Shares are uneven. The last owners take over the connections of those that are done, and so keep the link busy.
        let counts = |fallback_owner: &&PeerId| working.contains(fallback_owner) || self.may_lack_fetchers(now);
        site.owner_count = fallback_owners.iter().filter(counts).count().max(1);
        // Owners take turns only on a slow link that has shown queueing delay.
        let is_narrow = site.best_rate().is_none_or(|rate| rate < TURNS_RATE_MAX)
            && offering.is_none()
            // A turn moves on only at a review, so the link would be idle if reviews were rare.
            && REVIEW_INTERVAL.1 * self.pieces.stored().len() <= REVIEW_INTERVAL.0
            && (site.turns.is_some() || self.has_queues(site));
        working.retain(|peer| !is_narrow || !fallback_owners.contains(peer) || queues.has_turn(peer, 0));
        site.turns = is_narrow.then_some(queues);
        working
    }

    /// Cancels outside requests for pieces that a near source has. If `have_changed` is set (the sources or sites have
    /// changed), also cancels other owners' pieces that are less than half received. Nodes that did not know of each
    /// other have often requested the same piece.
    fn cancel_misplaced(&mut self, now: Instant, have_changed: bool) {
        let Some(site) = &self.site else { return };
        let mut misplaced = Vec::new();
        let mut share = None;
        for (peer, source) in self.sources.iter().filter(|(peer, _)| !site.topology.is_near(peer)) {
            for (request, piece, got) in source.pending_pieces() {
                let share: &BTreeSet<u32> = share.get_or_insert_with(|| site.share.iter().copied().collect());
                // The pushing peer has offered each target another first piece.
                let is_offer = site.topology.pusher == Some(*peer) && source.record.stored_bytes == 0 && got > 0;
                let is_foreign =
                    have_changed && !is_offer && got < self.pieces.size(piece) / 2 && !share.contains(&piece);
                // While the sites are being learned, a holder that counts as near may lie behind the link too.
                let is_in_site = || got == 0 || !self.is_starting(now) || self.has_fast_near_holder(site, piece);
                let is_misplaced = if self.covers(site, piece) { is_in_site() } else { is_foreign };
                if is_misplaced {
                    misplaced.push((*peer, request, piece));
                }
            }
        }
        misplaced.into_iter().for_each(|(peer, request, piece)| self.give_up(now, peer, request, piece));
    }

    /// Picks the next pieces of this node's share for the outside source `peer`: a run of about `bytes`, at most `bytes_max`.
    pub(super) fn pick_outside(
        &mut self,
        now: Instant,
        peer: PeerId,
        bytes: u64,
        bytes_max: u64,
    ) -> Option<Range<u32>> {
        let site =
            self.site.as_ref().filter(|site| self.has_connection_for(site, &peer) && self.has_turn(site, &peer))?;
        let mut wanted = self.requestable_from(site, peer);
        let first = wanted.next().filter(|first| u64::from(self.pieces.size(*first)) <= bytes_max)?;
        let explores = self.sources[&peer].goodput.rate().is_none() && self.may_explore(now);
        if !explores && !self.is_among_fastest(site, peer) {
            return None;
        }
        let (mut end, mut total) = (first + 1, u64::from(self.pieces.size(first)));
        for piece in wanted {
            total += u64::from(self.pieces.size(piece));
            if piece != end || total > bytes.min(bytes_max) {
                break;
            }
            end += 1;
        }
        if explores {
            self.note_explored(now, &peer);
        }
        Some(first..end)
    }

    /// Whether an outside source of unknown rate may be tried now.
    pub(super) fn may_explore(&self, now: Instant) -> bool {
        self.site.as_ref().and_then(|site| site.explored).is_none_or(|at| now >= at + EXPLORE_EVERY)
    }

    /// Records a request to `peer` as a trial, if the rate of that source is unknown.
    pub(super) fn note_explored(&mut self, now: Instant, peer: &PeerId) {
        if let Some(site) = self.site.as_mut().filter(|_| self.sources[peer].goodput.rate().is_none()) {
            site.explored = Some(now);
        }
    }

    /// Whether the survey shows a queue on the path to any source. A survey that shows none may be outdated.
    fn has_queues(&self, site: &Site) -> bool {
        self.sources.keys().any(|peer| site.topology.queues(peer) == Some(true))
    }

    /// Whether this node may ask `peer` now. A path without a queue needs no [turn](super::turns).
    fn has_turn(&self, site: &Site, peer: &PeerId) -> bool {
        let is_requested = |piece: &&u32| !self.pieces.pool().contains(Piece(**piece));
        let requested =
            || site.share.iter().filter(is_requested).map(|piece| u64::from(self.pieces.size(*piece))).sum();
        let is_clear = site.topology.queues(peer) == Some(false) && self.has_queues(site);
        is_clear || site.turns.as_ref().is_none_or(|queues| queues.has_turn(&site.topology.me, requested()))
    }

    /// The pieces of this node's share that may be asked of `peer` now, in order.
    fn requestable_from<'a>(&'a self, site: &'a Site, peer: PeerId) -> impl Iterator<Item = u32> + 'a {
        let (source, is_detour) = (&self.sources[&peer], site.detours.contains(&peer));
        let has_direct_way = move |piece| {
            let mut direct = self.sources.iter().filter(|(peer, _)| !site.detours.contains(peer));
            direct.any(|(peer, other)| !site.topology.is_near(peer) && other.is_healthy() && other.have.contains(piece))
        };
        site.share.iter().copied().filter(move |piece| {
            let is_open = self.pieces.pool().contains(Piece(*piece)) && source.have.contains(Piece(*piece));
            is_open && !self.covers(site, *piece) && !(is_detour && has_direct_way(Piece(*piece)))
        })
    }

    /// Whether a request to the outside source `peer` keeps this node within its number of connections through full links.
    /// Slow connections count too: a full link starves some, and each replacement would add to the loss.
    fn has_connection_for(&self, site: &Site, peer: &PeerId) -> bool {
        // Without a survey, every source counts that is not known to be fast.
        let has_queues = self.has_queues(site);
        let is_fast =
            |peer: &PeerId| self.sources[peer].goodput.time(PIECE_BYTES.into()).is_some_and(|time| time <= NEAR_SLOW);
        let counts = |peer: &PeerId| {
            !site.topology.is_near(peer)
                && site
                    .topology
                    .queues(peer)
                    .filter(|_| has_queues)
                    .unwrap_or_else(|| site.turns.is_some() || !is_fast(peer))
        };
        let busy = || self.sources.iter().filter(|(other, source)| source.outstanding > 0 && counts(other));
        // The rate of one connection through a full link fluctuates, so this node's long-term rate decides.
        let is_slow = site.own_meter.rate().is_none_or(|rate| rate * EXPLORE_EVERY.as_secs_f64() < PIECE_BYTES.into());
        let is_stuck = is_slow && site.own_meter.worked() >= LAG_GRACE_PERIOD;
        let adds_one = counts(peer) && self.sources[peer].outstanding == 0;
        !adds_one || busy().count() < site.connections_max() + usize::from(is_stuck)
    }

    /// Whether `peer` is one of the fastest sources outside that have something to send.
    fn is_among_fastest(&self, site: &Site, peer: PeerId) -> bool {
        let rank = |peer: &PeerId, source: &Source| {
            (Reverse(source.goodput.rate().map(|rate| rate as u64)), source.outstanding == 0, score(peer, 0))
        };
        let own = rank(&peer, &self.sources[&peer]);
        let ahead = self.sources.iter().filter(|(other, source)| {
            let is_useful =
                || source.outstanding > 0 || (source.is_ready() && self.requestable_from(site, **other).any(|_| true));
            !site.topology.is_near(other) && source.is_healthy() && rank(other, source) < own && is_useful()
        });
        ahead.count() < site.connections_max()
    }
}

/// The node with the highest score for a `lot` of pieces, and that score.
fn winner(nodes: &[PeerId], lot: u64) -> (u64, PeerId) {
    nodes.iter().map(|node| (score(node, lot), *node)).max().expect("the list has this node or others")
}
