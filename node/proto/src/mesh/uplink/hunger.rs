//! Tells a publisher what would fit when the mesh does not carry its track to everybody.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Role, Row, TrackEntry, TrackName};
use banyan_tree::{SHARE, State, Tree};

use crate::mesh::{Event, Mesh, Output};

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// After so many looks in a row the tree has had its time to fit. It is told again after so many more.
const LOOKS: u32 = 5;
const LOOKS_AGAIN: u32 = 15;

/// Tracks of this node that do not reach everybody.
#[derive(Debug, Default)]
pub(super) struct Hunger {
    next_look: Option<Instant>,
    /// How many looks in a row have found that.
    looks: BTreeMap<TrackName, u32>,
}

impl Mesh {
    pub(super) fn watch_hunger(&mut self, now: Instant) {
        if self.uplink.hunger.next_look.is_some_and(|at| now < at) {
            return;
        }
        let mut looks = BTreeMap::new();
        for (track, tree) in self.trees.iter().filter(|(_, tree)| tree.state() == State::Origin) {
            let Some(fits) = self.what_would_fit(track, tree) else { continue };
            let count = self.uplink.hunger.looks.get(track).map_or(1, |count| count % LOOKS_AGAIN + 1);
            looks.insert(track.clone(), count);
            if count == LOOKS {
                self.outputs.push_back(Output::Event(Event::TooMuch(track.clone(), tree.load().rate, fits)));
            }
        }
        self.uplink.hunger = Hunger { next_look: Some(now + LOOK_EVERY), looks };
    }

    /// Bytes a second that would reach everybody, if somebody has no place, or a parent that cannot feed it.
    fn what_would_fit(&self, track: &TrackName, tree: &Tree) -> Option<u64> {
        let (own, load) = (self.uplink()?, tree.load());
        let others = self.table().iter_live().filter(|row| row.peer != self.me);
        let followers: Vec<(&Row, &TrackEntry)> =
            others.filter_map(|row| Some((row, row.tracks.get(track)?))).collect();
        // Lenders carry most of the second child of a fork.
        let whole = |children: u64| if load.stripes.is_some() && children == 2 { 1 } else { children };
        let is_overbooked = |children: u64, carries: u64| whole(children).saturating_mul(load.rate) > carries;
        let is_short = |(row, entry): &(&Row, &TrackEntry)| {
            let waits = entry.role == Role::Member && entry.depth.is_none();
            waits || row.uplink.is_some_and(|carries| is_overbooked(entry.children.into(), carries))
        };
        if !is_overbooked(tree.children().count() as u64, own) && !followers.iter().any(is_short) {
            return None;
        }
        // Who has not measured is taken to be like this node.
        let relays = followers.iter().filter(|(row, _)| row.capacity > 0);
        let uplinks: Vec<u64> = relays.map(|(row, _)| row.uplink.unwrap_or(own)).collect();
        let fits = (SHARE * greatest_rate(own, &uplinks, followers.len()) as f64) as u64;
        (fits < load.rate).then_some(fits)
    }
}

/// The greatest rate at which the origin and relays with these uplinks have a place for each follower.
fn greatest_rate(origin: u64, relays: &[u64], followers: usize) -> u64 {
    let places = |rate: u64| relays.iter().map(|carries| carries / rate).fold(origin / rate, u64::saturating_add);
    let (mut fits, mut most) = (0, origin);
    while fits < most {
        let rate = most - (most - fits) / 2;
        if places(rate) >= followers as u64 { fits = rate } else { most = rate - 1 }
    }
    fits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_fits_gives_each_follower_a_whole_place() {
        assert_eq!(greatest_rate(10, &[100], 1), 10, "no more than the origin can send once");
        assert_eq!(greatest_rate(100, &[], 5), 20, "nobody relays");
        assert_eq!(greatest_rate(100, &[12; 5], 5), 20, "an uplink that carries half a child is of no use");
        assert_eq!(greatest_rate(100, &[30; 5], 5), 30);
        assert_eq!(greatest_rate(100, &[u64::MAX; 5], 5), 100);
    }
}
