//! Treats the path from a congested *seeder* (a peer with a complete copy) as a link between sites.
//!
//! A server that is alone behind a narrow link gets no site of its own: surveys cannot tell that link from the server's uplink.
//! Either way, each piece should pass the bottleneck once. So such a seeder counts as being outside, and the nodes that fetch
//! from it [divide the pieces](super::site).
//!
//! A site is a group of nodes with no bottleneck link between them. Nodes find those links by a *survey*: a measurement
//! of delays.

use std::collections::BTreeSet;

use banyan_gossip::PeerId;

use super::{
    topology::{Position, Topology},
    turns::TURNS,
};

/// The peers that offer a package, by the catalog.
#[derive(Debug, Clone, Default)]
pub struct Swarm {
    /// The peers with a complete copy.
    pub seeders: BTreeSet<PeerId>,
    /// The peers with a part.
    pub fetchers: BTreeSet<PeerId>,
}

/// The seeders of one download whose paths have had a queue. They are remembered, because dividing the pieces shortens the queue.
#[derive(Debug, Default)]
pub struct CongestedSeeders(BTreeSet<PeerId>);

impl CongestedSeeders {
    /// The seeders whose paths are worth measuring. There are none if the site's owners, taking turns, would leave a seeder idle.
    #[must_use]
    pub fn candidates(swarm: &Swarm) -> Vec<PeerId> {
        if swarm.seeders.len() <= TURNS { swarm.seeders.iter().copied().collect() } else { Vec::new() }
    }

    /// Adds the `late` [candidates](Self::candidates), and forgets the peers that are no longer seeders.
    pub fn update(&mut self, swarm: &Swarm, late: &[PeerId]) {
        self.0.extend(late);
        self.0.retain(|peer| swarm.seeders.contains(peer));
    }

    /// Returns the topology seen from `me`, with the congested seeders outside. `topology` is `None` in a mesh without sites.
    /// Nothing changes unless these seeders are a minority of the near peers that offer the package.
    #[must_use]
    pub fn put_outside(&self, me: PeerId, swarm: &Swarm, topology: Option<Topology>) -> Option<Topology> {
        let holders = || swarm.seeders.union(&swarm.fetchers).copied();
        let near = holders().filter(|peer| topology.as_ref().is_none_or(|topology| topology.is_near(peer)));
        let (congested, others): (Vec<PeerId>, Vec<PeerId>) = near.partition(|peer| self.0.contains(peer));
        if congested.is_empty() || congested.len() >= others.len() {
            return topology;
        }
        let mut topology = topology.unwrap_or_else(|| {
            let peers = holders().map(|peer| (peer, Position { is_near: true, ..Position::default() })).collect();
            Topology { me, peers, pusher: None }
        });
        for peer in congested {
            topology.peers.entry(peer).or_default().is_near = false;
        }
        Some(topology)
    }
}
