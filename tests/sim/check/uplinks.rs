//! At rest nobody feeds more children than its uplink carries.

use banyan_gossip::TrackName;

use crate::world::World;

impl World {
    /// Hosts whose children need more than their uplinks carry, if these tracks have so many bytes a second.
    #[must_use]
    pub fn overbooked<'a>(&self, tracks: impl IntoIterator<Item = (&'a TrackName, u64)>) -> Vec<u32> {
        let mut booked = vec![0.0; self.hosts.len()];
        for (track, need) in tracks {
            for tree in self.running().filter_map(|(_, mesh)| mesh.tree(track)) {
                if let Some(host) = tree.parent().and_then(|parent| self.host_of(&parent)) {
                    booked[host as usize] += need as f64;
                }
            }
        }
        let over = |host: &u32| self.uplink_rate(*host).is_some_and(|rate| booked[*host as usize] > rate as f64);
        self.running().map(|(host, _)| host).filter(over).collect()
    }
}
