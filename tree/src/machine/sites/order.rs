//! The order of the sites in a chain, in which each link between sites carries one copy each way.

use std::{cmp::Reverse, collections::BTreeSet};

use banyan_gossip::{PeerId, Role, table::PeerTable};

/// Whether the egress limit `rate` is clearly below `other`. Equal links must not swap places again and again.
const fn is_narrower(rate: u64, other: u64) -> bool {
    rate < other - other / 5
}

/// The place of a site in a chain of sites. Every site but the last forwards the track over its own link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// Whether a member has no slots. Such a node can only be the last of a chain.
    has_leaf: bool,
    /// The rate to which the site's outgoing link has limited a track. Faster sites come first.
    egress: Reverse<u64>,
    /// The number of tracks that the members publish. Publications already load the link.
    publications: usize,
}

impl Rank {
    pub(super) fn of<'a>(table: &PeerTable, members: impl IntoIterator<Item = &'a PeerId> + Copy) -> Self {
        let rows: Vec<_> = members.into_iter().filter_map(|peer| table.live(peer)).collect();
        let limits = members.into_iter().filter_map(|peer| table.live(peer)?.egress);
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
