//! Weighted random sampling of *candidates*: the live peers that could be this node's parent.
//!
//! The table's index of the publication is read in order until a few suitable rows (one per peer) are found: least depth first,
//! then fewest children. A candidate of depth `d` with `free` slots weighs `free · ¼^d`, less if its link is slow. The draw is
//! weighted sampling without replacement (Efraimidis and Spirakis, 2006: the largest keys `u^(1/w)`). So nodes that
//! choose at the same time prefer shallow parents, but do not all choose the same one. One call reads a few rows and
//! their ancestors, however large the table is.

use std::time::Duration;

use banyan_gossip::{
    PeerId, Role, Row, TrackEntry, TrackName,
    table::{PeerTable, Publication, Status},
};

use crate::{
    Config, Links, Source,
    config::{FREE_SLOTS_COUNTED_MAX, REPAIR_SLOTS},
    message::PATH_MAX,
};

/// Factor on a candidate's weight for each level of depth.
const LEVEL_FACTOR: f64 = 0.25;
/// Round-trip time at which a candidate's weight is halved.
const HALF_WEIGHT_RTT: Duration = Duration::from_millis(10);
/// The round-trip time assumed for a peer without a link.
const RTT_UNKNOWN: Duration = Duration::from_millis(1);
/// Weight multiplier for a linked peer during a repair or in a sparse mesh, because a dial takes longer than a refused
/// request. It also applies to a peer that feeds this node on another track, since that peer needs no further slot.
const LINKED_FACTOR: f64 = 4.0;

/// Size of the pool of candidates, as a multiple of the number to draw.
const POOL_FACTOR: usize = 3;
/// Maximum number of candidates that one scan of the index reads. It exceeds the maximum number of excluded peers.
const READ_MAX: usize = 1_024;

/// Number of random rows that one sample examines.
pub(crate) const SAMPLES: usize = 32;

/// Whether a candidate may be asked, judged by this node's own state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Eligibility {
    /// The peer may be asked.
    Open,
    /// The peer has refused recently, is unreachable, or is the parent already.
    Excluded,
    /// The peer is a child of this node.
    Below,
}

/// The constraints of a search; see [`Query`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Constraints<'a> {
    pub(crate) source: Source,
    pub(crate) repair: bool,
    pub(crate) deepest: u8,
    pub(crate) avoid: Option<PeerId>,
    pub(crate) allow_doubtful: bool,
    pub(crate) linked_only: bool,
    pub(crate) site: Option<&'a str>,
}

impl Constraints<'_> {
    /// Constraints that every attached peer with a slot meets.
    pub(crate) const fn any(source: Source) -> Self {
        Self {
            source,
            repair: true,
            deepest: u8::MAX,
            avoid: None,
            allow_doubtful: true,
            linked_only: false,
            site: None,
        }
    }
}

/// The constraints and the context of a search.
pub(crate) struct Query<'a> {
    pub(crate) me: PeerId,
    pub(crate) track: &'a TrackName,
    pub(crate) source: Source,
    pub(crate) config: &'a Config,
    pub(crate) peers: &'a PeerTable,
    pub(crate) links: &'a dyn Links,
    /// The height of this node's subtree.
    pub(crate) height: u8,
    /// Greatest depth that a candidate may have.
    pub(crate) deepest: u8,
    /// Whether slots that are reserved for repairs may be taken.
    pub(crate) repair: bool,
    /// A peer that is gone, or about to leave. Candidates that are fed through this peer come last.
    pub(crate) avoid: Option<PeerId>,
    /// Whether to fall back on candidates whose path to the origin is doubtful, if there are no others.
    pub(crate) allow_doubtful: bool,
    /// Whether to skip peers without a link.
    pub(crate) linked_only: bool,
    /// If set, peers of other sites are skipped.
    pub(crate) site: Option<&'a str>,
    /// Whether peers that have not measured their links come last, because the track may be too fast for their links.
    pub(crate) prefers_measured: bool,
    pub(crate) eligibility: &'a dyn Fn(&Row) -> Eligibility,
}

impl Query<'_> {
    fn is_in_site(&self, peer: &PeerId) -> bool {
        self.site.is_none_or(|site| self.peers.site(peer) == Some(site))
    }

    /// Whether this node's subtree stays within the depth limit below a parent at this depth.
    pub(crate) fn has_room_below(&self, depth: u8) -> bool {
        usize::from(depth) + 1 + usize::from(self.height) <= usize::from(self.config.max_depth)
    }
}

/// The result of a search of the table for candidates.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Draw {
    /// The peers to ask, in this order.
    pub(crate) drawn: Vec<PeerId>,
    /// Whether the origin of this publication is another node, is alive, and still publishes it.
    pub(crate) origin_live: bool,
    /// Whether any other node is attached to this publication.
    pub(crate) attached: bool,
    /// Whether a free slot was skipped because this node's subtree would exceed the depth limit there.
    pub(crate) too_deep: bool,
    /// Whether a free slot was skipped because its peer is excluded for now.
    pub(crate) skipped_excluded: bool,
    /// Whether a free slot was skipped because its peer is a descendant of this node.
    pub(crate) below: bool,
}

/// The state of a candidate's path to the origin, according to the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathState {
    /// The path reaches the origin, or a peer whose position is unknown.
    Clean,
    /// The path includes the peer to avoid, or a peer that is not attached.
    Doubtful,
    /// The path includes this node.
    Below,
}

/// Draws up to `count` candidates.
pub(crate) fn draw(query: &Query<'_>, count: usize, rng: &mut fastrand::Rng) -> Draw {
    let Some(publication) = query.peers.publication(query.track, query.source.epoch, query.source.origin) else {
        return Draw::default();
    };
    let others = publication.attached() - usize::from(is_attached(query));
    let origin_live = publication.is_published() && query.source.origin != query.me;
    let mut draw = Draw { origin_live, attached: others > 0, ..Draw::default() };
    let (clean, doubtful) = walk(query, publication, count * POOL_FACTOR, &mut draw);
    let pool = if clean.is_empty() && query.allow_doubtful { doubtful } else { clean };
    // ln(u)/w sorts as u^(1/w) does and does not underflow. 1 - u is never 0.
    let mut keyed: Vec<(f64, PeerId)> =
        pool.into_iter().map(|(weight, peer)| ((1.0 - rng.f64()).ln() / weight, peer)).collect();
    keyed.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
    let is_unmeasured = |peer: &PeerId| query.prefers_measured && query.peers.known_uplink(peer).is_none();
    keyed.sort_by_key(|(_, peer)| {
        if *peer == query.source.origin { (false, false) } else { (query.peers.is_unwired(peer), is_unmeasured(peer)) }
    });
    // All searching nodes of a site must ask the same parent outside it. That parent makes one of them the site's entry node.
    let enters_site = query.site.is_some() && !query.is_in_site(&query.me);
    if enters_site || origin_has_room_for_all(query) || origin_feeds_many(query) {
        keyed.sort_by_key(|(_, peer)| *peer != query.source.origin);
    }
    draw.drawn = keyed.into_iter().take(count).map(|(_, peer)| peer).collect();
    draw
}

/// Whether the origin has a slot for every node in the mesh.
/// If so, relays are not needed to spread the load, and on Wi-Fi a relay would double the airtime.
fn origin_has_room_for_all(query: &Query<'_>) -> bool {
    let entry = query.peers.live(&query.source.origin).and_then(|row| row.tracks.get(query.track));
    let slots = entry.map_or(0, |entry| usize::from(entry.free) + usize::from(entry.children));
    !query.repair && query.peers.live_len() <= slots + 1
}

/// Whether the origin has more tracks than its row lists, already feeds this node on another track, and has room on this one.
/// Joining another parent would then only cause a later move for each track.
fn origin_feeds_many(query: &Query<'_>) -> bool {
    let Some(row) = query.peers.live(&query.source.origin) else { return false };
    row.has_digest()
        && query.links.feeders().contains(&row.peer)
        && row.tracks.get(query.track).is_some_and(|entry| entry.free > 0)
}

/// Draws up to `count` candidates uniformly, so that nodes do not all choose the same few. Each has a free slot and a
/// clean path to the origin. The result is short if few peers follow the track.
pub(crate) fn sample(query: &Query<'_>, count: usize, rng: &mut fastrand::Rng) -> Vec<PeerId> {
    let mut drawn = Vec::new();
    for _ in 0..SAMPLES {
        let Some(row) = query.peers.sample_live(rng) else { break };
        if drawn.len() == count {
            break;
        }
        let entry = row.tracks.get(query.track).filter(|entry| Source::of(row.peer, entry) == Some(query.source));
        let depth = entry.and_then(|entry| entry.depth).filter(|depth| *depth <= query.deepest);
        let fits = depth.is_some_and(|depth| query.has_room_below(depth)) && row.believed_free() > 0;
        let new = row.peer != query.me && !drawn.contains(&row.peer) && query.is_in_site(&row.peer);
        if fits
            && new
            && (query.eligibility)(row) == Eligibility::Open
            && path_state(query, row.peer) == PathState::Clean
        {
            drawn.push(row.peer);
        }
    }
    drawn
}

/// Whether this node's own row shows it as attached to the publication.
fn is_attached(query: &Query<'_>) -> bool {
    let entry = query.peers.live(&query.me).and_then(|row| row.tracks.get(query.track));
    entry.is_some_and(|entry| entry.depth.is_some() && Source::of(query.me, entry) == Some(query.source))
}

/// Candidates with their weights.
type WeightedPeers = Vec<(f64, PeerId)>;

/// Collects the first suitable candidates. Returns two lists of at most `most` each: the candidates with a clean path to
/// the origin, and those with a doubtful path.
fn walk(query: &Query<'_>, publication: &Publication, most: usize, draw: &mut Draw) -> (WeightedPeers, WeightedPeers) {
    let mut clean = Vec::new();
    let mut doubtful = Vec::new();
    for row in feeders(query) {
        match consider(query, row, draw) {
            Some((PathState::Clean, weight)) => clean.push((weight, row.peer)),
            Some((PathState::Doubtful, weight)) => doubtful.push((weight, row.peer)),
            _ => {}
        }
    }
    let most = most + clean.len();
    let mut read = 0;
    let mut next = publication.depth_from(0);
    while let Some(depth) = next.filter(|depth| *depth <= query.deepest) {
        next = depth.checked_add(1).and_then(|deeper| publication.depth_from(deeper));
        let reserved = if query.repair { Some(publication.peers_at(depth, true)) } else { None };
        let peers = publication.peers_at(depth, false).chain(reserved.into_iter().flatten());
        for row in peers.filter_map(|peer| query.peers.live(peer)) {
            if !query.has_room_below(depth) {
                draw.too_deep = true;
                return (clean, doubtful);
            }
            if read == READ_MAX || clean.len() == most {
                return (clean, doubtful);
            }
            read += 1;
            if query.links.feeders().contains(&row.peer) && (query.eligibility)(row) == Eligibility::Open {
                continue;
            }
            match consider(query, row, draw) {
                Some((PathState::Clean, weight)) if !has_full_uplink(query, row) => clean.push((weight, row.peer)),
                Some((PathState::Clean | PathState::Doubtful, weight)) if doubtful.len() < most => {
                    doubtful.push((weight, row.peer))
                }
                _ => {}
            }
        }
    }
    (clean, doubtful)
}

/// Whether a peer's uplink is full. The sign: the peer offers no slot on this track, although it has more free slots than
/// it reserves for repairs. Such a peer accepts no child, even in a repair.
fn has_full_uplink(query: &Query<'_>, row: &Row) -> bool {
    // If an origin has not measured its uplink, it may only have reached its child limit.
    // A member counts as full even without a measurement, since tracks published at full speed yield none.
    let Some(entry) = row.tracks.get(query.track) else { return false };
    row.free > REPAIR_SLOTS && entry.free == 0 && (row.uplink.is_some() || entry.role == Role::Member)
}

/// The peers that feed this node on other tracks and could feed it on this one. The table's index omits such a peer if
/// its row shows no free slot.
fn feeders<'a>(query: &'a Query<'_>) -> impl Iterator<Item = &'a Row> {
    let rows = query.links.feeders().iter().filter_map(|peer| query.peers.live(peer));
    rows.filter(|row| {
        let entry = row.tracks.get(query.track).filter(|entry| Source::of(row.peer, entry) == Some(query.source));
        let depth = entry.and_then(|entry| entry.depth).filter(|depth| *depth <= query.deepest);
        depth.is_some_and(|depth| query.has_room_below(depth)) && (query.eligibility)(row) == Eligibility::Open
    })
}

/// The state of a candidate's path, and its weight. `None` if it cannot be asked; an exclusion is noted in `draw`.
fn consider(query: &Query<'_>, row: &Row, draw: &mut Draw) -> Option<(PathState, f64)> {
    if row.peer == query.me || !query.is_in_site(&row.peer) || query.linked_only && !query.links.linked(&row.peer) {
        return None;
    }
    match (query.eligibility)(row) {
        Eligibility::Open => {}
        Eligibility::Excluded => {
            draw.skipped_excluded = true;
            return None;
        }
        Eligibility::Below => {
            draw.below = true;
            return None;
        }
    }
    let path = path_state(query, row.peer);
    draw.below |= path == PathState::Below;
    Some((path, weight(query, row)?))
}

/// A candidate's weight in the draw; `None` if it is not attached to the tree.
pub(crate) fn weight(query: &Query<'_>, row: &Row) -> Option<f64> {
    let entry = row.tracks.get(query.track)?;
    let feeds = query.links.feeders().contains(&row.peer);
    let free = match entry.free.min(row.believed_free()).min(FREE_SLOTS_COUNTED_MAX) {
        0 if feeds => 1.0,
        // The peer's remaining slots are reserved for repairs.
        0 => LEVEL_FACTOR,
        free => f64::from(free),
    };
    let linked = query.links.linked(&row.peer);
    let rtt = query.links.rtt(&row.peer).unwrap_or(RTT_UNKNOWN);
    let nearness = HALF_WEIGHT_RTT.as_secs_f64() / (HALF_WEIGHT_RTT + rtt).as_secs_f64();
    let warm = if feeds || linked && (query.repair || query.peers.is_sparse(&query.me)) { LINKED_FACTOR } else { 1.0 };
    Some(free * LEVEL_FACTOR.powi(i32::from(entry.depth?)) * nearness * warm)
}

/// Checks the path from `candidate` up to the origin, by the parents that the rows name. Rows may be stale, so the
/// candidate checks again when it is asked.
pub(crate) fn path_state(query: &Query<'_>, candidate: PeerId) -> PathState {
    let mut at = candidate;
    for _ in 0..=PATH_MAX {
        if at == query.me {
            return PathState::Below;
        }
        if query.avoid == Some(at) {
            return PathState::Doubtful;
        }
        if at == query.source.origin {
            return PathState::Clean;
        }
        let Some(row) = query.peers.live(&at) else {
            return match query.peers.status(&at) {
                Some(Status::Dead | Status::Left) => PathState::Doubtful,
                _ => PathState::Clean,
            };
        };
        let Some(TrackEntry { depth: Some(_), parent: Some(parent), .. }) = row.tracks.get(query.track) else {
            // A peer may be in the track although its row does not list the track.
            let unknown = !row.tracks.contains_key(query.track) && may_have(query.peers, row, query.track);
            return if unknown { PathState::Clean } else { PathState::Doubtful };
        };
        at = *parent;
    }
    PathState::Doubtful
}

/// Whether the owner of `row` is in `track`, or may be in it although the table does not show that.
pub(crate) fn may_have(peers: &PeerTable, row: &Row, track: &TrackName) -> bool {
    row.may_have(track) || peers.is_sparse(&row.peer)
}

/// The newest publication of `track` that is still served. Skips origins for which `counts` returns `false`.
pub(crate) fn greatest_source(
    peers: &PeerTable,
    track: &TrackName,
    counts: impl Fn(&PeerId) -> bool,
) -> Option<Source> {
    let mut greatest_first = peers.publications(track).rev();
    let (epoch, origin, _) = greatest_first.find(|(_, origin, offer)| offer.is_published() && counts(origin))?;
    Some(Source { epoch, origin })
}

/// Whether the origin of `source` is alive and still serves that publication.
pub(crate) fn is_published(peers: &PeerTable, track: &TrackName, source: Source) -> bool {
    peers.publication(track, source.epoch, source.origin).is_some_and(Publication::is_published)
}

#[cfg(test)]
mod tests;
