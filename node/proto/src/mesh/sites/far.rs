//! A cache of the peers that surveys have found *far* (beyond a bottleneck link). Later surveys may miss them, because trees soon
//! avoid a saturated link.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::{
    NEAR_MIN,
    survey::{Distance, Findings, peers_at},
};

/// Maximum number of far peers that are remembered.
const FAR_MAX: usize = 256;
/// The least time in which a machine can be moved to another site. A finding that reverses sooner indicates a node between two
/// bottlenecks.
const RELOCATION_MIN: Duration = Duration::from_secs(20);

/// The latest survey that has found a peer far.
#[derive(Debug, Clone, Copy)]
struct Evidence {
    at: Instant,
    /// The quickest peer of that survey. The queue lay between the witness and the far peer.
    witness: PeerId,
}

/// The far peers, each with its evidence.
#[derive(Debug, Default)]
pub(super) struct FarPeers(BTreeMap<PeerId, Evidence>);

impl FarPeers {
    pub(super) fn contains(&self, peer: &PeerId) -> bool {
        self.0.contains_key(peer)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &PeerId> {
        self.0.keys()
    }

    /// Adds the `findings` of a survey by `me`, and drops refuted evidence. `site` gives a live node's site by the rows (gossiped
    /// peer-table entries).
    pub(super) fn update<'a>(
        &mut self,
        now: Instant,
        me: &PeerId,
        findings: &Findings,
        site: impl Fn(&PeerId) -> Option<&'a str>,
    ) {
        self.0.retain(|peer, evidence| {
            // A full uplink delays some connections more than others, which looks like a link within one site.
            let is_near = findings.get(peer).is_some_and(|of| of.distance == Distance::Near);
            let is_refuted = is_near && share_site(&site, peer, &evidence.witness) == Some(true);
            share_site(&site, me, peer) == Some(false) && !is_refuted
        });
        let has_left_site =
            peers_at(findings, Distance::Far).filter(|peer| share_site(&site, me, peer) == Some(true)).count()
                >= NEAR_MIN;
        if has_left_site
            && peers_at(findings, Distance::Near).count() >= NEAR_MIN
            && peers_at(findings, Distance::Near).all(|peer| self.was_far(now, peer))
        {
            self.0.clear();
        }
        let Some((&witness, _)) = findings.iter().min_by_key(|(_, of)| of.delay) else { return };
        for peer in peers_at(findings, Distance::Far) {
            if self.0.len() < FAR_MAX || self.contains(peer) {
                self.0.insert(*peer, Evidence { at: now, witness });
            }
        }
    }

    /// Whether `peer` was last found far so long ago that this node may have moved since.
    fn was_far(&self, now: Instant, peer: &PeerId) -> bool {
        self.0.get(peer).is_some_and(|evidence| now >= evidence.at + RELOCATION_MIN)
    }
}

/// Whether two peers are in the same site; `None` if either site is unknown.
fn share_site<'a>(site: impl Fn(&PeerId) -> Option<&'a str>, one: &PeerId, other: &PeerId) -> Option<bool> {
    Some(site(one)? == site(other)?)
}
