//! The network path to a peer: whether it leaves the site or has a queue, according to the rows (gossiped peer-table entries) and
//! the surveys.

use std::time::Duration;

use banyan_gossip::{PeerId, table::PeerTable};

use super::{
    Sites, SurveyResult,
    survey::{Distance, MARGIN},
};
use crate::mesh::Links;

/// A read-only view of the paths from this node.
#[derive(Clone, Copy)]
pub(in crate::mesh) struct Paths<'a> {
    me: PeerId,
    table: &'a PeerTable,
    links: &'a Links,
    sites: &'a Sites,
}

impl<'a> Paths<'a> {
    pub(in crate::mesh) const fn new(me: PeerId, table: &'a PeerTable, links: &'a Links, sites: &'a Sites) -> Self {
        Self { me, table, links, sites }
    }

    /// Whether a narrow link may lie between this node and `peer`, by the rows or by a running vote.
    pub(in crate::mesh) fn is_far(&self, peer: &PeerId) -> bool {
        self.table.is_far(&self.me, peer) || self.sites.is_voted_far(peer)
    }

    /// Whether the last survey has found `peer` far.
    pub(in crate::mesh) fn is_found_far(&self, peer: &PeerId) -> bool {
        self.sites.is_found_far(peer)
    }

    /// The round-trip time of the idle path to a linked peer.
    fn least_rtt(&self, peer: &PeerId) -> Option<Duration> {
        self.links.link(peer)?.least_rtt()
    }

    /// See [`Mesh::path_queues`](crate::mesh::Mesh::path_queues).
    pub(in crate::mesh) fn has_queue(&self, peer: &PeerId) -> Option<bool> {
        let last = self.sites.last.as_ref()?;
        let has_queue = last.has_queue(peer, |other| self.table.is_near(peer, other), |other| self.least_rtt(other))?;
        Some(has_queue && self.sites.screened_at <= Some(last.ended))
    }
}

impl SurveyResult {
    /// Whether the delay to `peer` exceeds that of the idle path. `is_beside` selects the other members of the peer's site.
    pub(super) fn has_queue(
        &self,
        peer: &PeerId,
        is_beside: impl Fn(&PeerId) -> bool,
        least_rtt: impl Fn(&PeerId) -> Option<Duration>,
    ) -> Option<bool> {
        let beside = self.findings.iter().filter(|(other, _)| is_beside(other));
        let (peer, finding) = self.findings.get_key_value(peer).or_else(|| beside.clone().next())?;
        // A link that was opened while the queue existed has never seen the idle path. Other links between the two sites may
        // have.
        let same_path = beside.filter(|(_, of)| of.distance != Distance::Near).chain([(peer, finding)]);
        let idle = same_path.flat_map(|(other, of)| [least_rtt(other), of.idle_rtt]).flatten().min()?;
        // Between busy hosts no peer counts as far, although the delay shows the queue.
        let at_peer = if finding.distance == Distance::Far { Duration::ZERO } else { finding.floor };
        Some(finding.distance != Distance::Near && finding.delay > idle + at_peer + MARGIN)
    }
}
