//! The order of the sites in a chain, in which each link between sites carries one copy each way.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use banyan_gossip::{PeerId, Role, TrackName, table::PeerTable};

use super::has_site;

/// Whether the egress limit `rate` is clearly below `other`. Equal links must not swap places again and again.
const fn is_narrower(rate: u64, other: u64) -> bool {
    rate < other - other / 5
}

/// The place of a site in a chain of sites. Every site but the last forwards the track over its own link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// Whether a member has no slots. Such a node can only be the last of a chain.
    has_leaf: bool,
    /// The greatest egress limit in the members' rows; `u64::MAX` without one. The narrowest link comes last.
    egress: Reverse<u64>,
    /// The number of tracks that the members publish. Publications already load the link.
    publications: usize,
}

impl Rank {
    pub(super) fn of<'a>(table: &PeerTable, members: impl IntoIterator<Item = &'a PeerId> + Copy) -> Self {
        let rows: Vec<_> = members.into_iter().filter_map(|peer| table.live(peer)).collect();
        let limits = members.into_iter().filter_map(|peer| table.extension(peer)?.egress());
        Self {
            has_leaf: rows.iter().any(|row| row.capacity == 0),
            egress: Reverse(limits.max().unwrap_or(u64::MAX)),
            publications: rows
                .iter()
                .flat_map(|row| row.tracks.values())
                .filter(|entry| entry.role == Role::Origin)
                .count(),
        }
    }

    /// The rank of the site of `peer`.
    pub(super) fn near(table: &PeerTable, peer: &PeerId) -> Self {
        Self::of(table, table.site_members(peer).unwrap_or(&BTreeSet::new()))
    }

    /// Whether the difference to `other` is worth a move.
    pub(super) fn is_well_before(&self, other: &Self) -> bool {
        self < other && (self.egress == other.egress || is_narrower(other.egress.0, self.egress.0))
    }
}

/// Whether the table shows that the track leaves a site whose outgoing link is narrower than that of the last site.
/// The order of the other sites does not matter: each of them sends one copy.
pub(crate) fn passes_narrow_site(peers: &PeerTable, track: &TrackName, me: &PeerId) -> bool {
    let edges = peers.iter_live().filter_map(|row| Some((row.tracks.get(track)?.parent?, row.peer)));
    let edges: Vec<_> = edges.filter(|(from, to)| peers.is_far(from, to) && peers.is_far(me, from)).collect();
    let passed: BTreeSet<Option<&str>> = edges.iter().map(|(from, _)| peers.site(from)).collect();
    let narrowest = edges.iter().map(|(from, _)| Rank::near(peers, from).egress.0).min().unwrap_or(u64::MAX);
    let last = edges.iter().filter(|(_, to)| !passed.contains(&peers.site(to)));
    last.map(|(_, to)| Rank::near(peers, to)).any(|last| is_narrower(narrowest, last.egress.0) && !last.has_leaf)
}

/// Distributes `peers` among `places` branches. All peers of another site go into the same branch, after the peers of the
/// site of `me`. Without sites the distribution is round-robin.
pub(crate) fn split_into_branches(
    table: &PeerTable,
    me: &PeerId,
    peers: Vec<PeerId>,
    places: usize,
) -> Vec<Vec<PeerId>> {
    let mut near = Vec::new();
    let mut sites: BTreeMap<Option<&str>, Vec<PeerId>> = BTreeMap::new();
    for peer in peers {
        if table.is_far(me, &peer) && (has_site(table, &peer) || Rank::near(table, &peer).egress.0 < u64::MAX) {
            sites.entry(table.site(&peer)).or_default().push(peer);
        } else {
            near.push(peer);
        }
    }
    // A node that is alone in its site may go into any branch. Between two near peers it would take the track out of this
    // site and back.
    near.sort_by_key(|peer| table.is_far(me, peer));
    let mut sites: Vec<Vec<PeerId>> = sites.into_values().collect();
    sites.sort_by_cached_key(|site| (Rank::of(table, site), Reverse(site.len())));
    let mut branches = vec![Branch::default(); places];
    for site in sites {
        if let Some(branch) = Branch::shortest(&mut branches) {
            branch.far.extend(site);
        }
    }
    for peer in near {
        if let Some(branch) = Branch::shortest(&mut branches) {
            branch.near.push(peer);
        }
    }
    branches.into_iter().map(|branch| [branch.near, branch.far].concat()).collect()
}

/// The peers of one branch: those of this site, and below them those of other sites.
#[derive(Debug, Clone, Default)]
struct Branch {
    near: Vec<PeerId>,
    far: Vec<PeerId>,
}

impl Branch {
    fn shortest(branches: &mut [Self]) -> Option<&mut Self> {
        branches.iter_mut().min_by_key(|branch| branch.near.len() + branch.far.len())
    }
}
