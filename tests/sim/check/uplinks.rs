//! At rest nobody feeds more children than its uplink carries.

use banyan_gossip::TrackName;

use crate::world::World;

impl World {
    /// Hosts whose children and borrowers need more than their uplinks carry, if the track has `need` bytes a second.
    #[must_use]
    pub fn overbooked(&self, track: &TrackName, need: u64) -> Vec<u32> {
        let mut tracks = vec![0.0; self.hosts.len()];
        for tree in self.running().filter_map(|(_, mesh)| mesh.tree(track)) {
            let lenders = tree.lenders().len() as f64;
            let stripe = 1.0 / (2.0 * lenders + 2.0);
            let parent = tree.parent().map(|parent| (parent, 1.0 - lenders * stripe));
            for (peer, part) in tree.lenders().iter().map(|lender| (*lender, stripe)).chain(parent) {
                self.host_of(&peer).into_iter().for_each(|host| tracks[host as usize] += part);
            }
        }
        let over =
            |host: &u32| self.uplink_rate(*host).is_some_and(|rate| tracks[*host as usize] * need as f64 > rate as f64);
        self.running().map(|(host, _)| host).filter(over).collect()
    }
}
