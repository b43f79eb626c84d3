//! Warnings to a publisher whose track does not reach everybody: the uplinks are too few, or a link between sites is too narrow.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, Row, TrackEntry, TrackName};
use banyan_tree::{SHARE, State, Tree};

use super::gauge::SlowPath;
use crate::mesh::{Event, Mesh, Output, extension::Extension, sites::Notice};

/// Interval between two scans of the table for an overload.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The publisher is warned once a track has overloaded the uplinks for this long.
const OVERLOADED_FOR: Duration = Duration::from_secs(8);
/// A narrow link is reported once a far child has lagged for this long.
const NARROW_FOR: Duration = Duration::from_secs(4);
/// Interval between repetitions of a warning.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of narrow links reported in each `REPEAT_INTERVAL`.
const NARROW_MAX: usize = 64;

/// The times at which warnings are due.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    next_scan: Option<Instant>,
    /// The tracks of this node that are overloaded, with the time of the next warning.
    overloaded: BTreeMap<TrackName, Instant>,
    /// The time of the last report of a narrow link, by track and receiving site.
    narrow: BTreeMap<(TrackName, String), Instant>,
}

impl Mesh {
    /// Reports a narrow link to the track's origin, if the far child of `path` has lagged for long enough.
    pub(super) fn report_narrow_link(&mut self, now: Instant, path: &SlowPath) {
        if path.lasted >= NARROW_FOR {
            self.pass_narrow_link(now, path.track.clone(), [self.me, path.child], path.rate);
        }
    }

    /// Handles a child's report of a narrow link between two `ends` in its subtree.
    pub(in crate::mesh) fn on_narrow_link(
        &mut self,
        now: Instant,
        from: PeerId,
        track: TrackName,
        ends: [PeerId; 2],
        carries: u64,
    ) {
        if self.trees.get(&track).is_some_and(|tree| tree.children().any(|(child, _)| child == from)) {
            self.pass_narrow_link(now, track, ends, carries);
        }
    }

    fn pass_narrow_link(&mut self, now: Instant, track: TrackName, ends: [PeerId; 2], carries: u64) {
        let [Some(from), Some(to)] = ends.map(|end| self.table().site(&end).map(str::to_owned)) else { return };
        let Some(tree) = self.trees.get(&track) else { return };
        let (reported, key) = (&mut self.uplink.warnings.narrow, (track.clone(), to.clone()));
        reported.retain(|_, at| now < *at + REPEAT_INTERVAL);
        if reported.len() == NARROW_MAX || reported.contains_key(&key) {
            return;
        }
        reported.insert(key, now);
        if let Some(parent) = tree.parent() {
            self.send_extension(parent, Extension::Narrow(track, ends, carries));
        } else if tree.state() == State::Origin {
            self.sites.notify(Notice::NarrowLink { track, from, to, carries, needs: tree.load().rate });
        }
    }

    /// Warns about each track that this node publishes and that the mesh's uplinks cannot deliver to all followers.
    pub(super) fn warn_of_overload(&mut self, now: Instant) {
        if self.uplink.warnings.next_scan.is_some_and(|at| now < at) {
            return;
        }
        let mut overloaded = BTreeMap::new();
        for (track, tree) in self.trees.iter().filter(|(_, tree)| tree.state() == State::Origin) {
            let Some(fits) = self.deliverable_rate(track, tree) else { continue };
            let due = self.uplink.warnings.overloaded.get(track).map_or(now + OVERLOADED_FOR, |due| *due);
            overloaded.insert(track.clone(), if due <= now { now + REPEAT_INTERVAL } else { due });
            if due <= now {
                self.outputs.push_back(Output::Event(Event::TooMuch(track.clone(), tree.load().rate, fits)));
            }
        }
        (self.uplink.warnings.next_scan, self.uplink.warnings.overloaded) = (Some(now + SCAN_INTERVAL), overloaded);
    }

    /// If `track` overloads the mesh, the bytes a second that could reach all followers; otherwise `None`.
    fn deliverable_rate(&self, track: &TrackName, tree: &Tree) -> Option<u64> {
        let (own, load) = (self.uplink()?, tree.load());
        let others = self.table().iter_live().filter(|row| row.peer != self.me);
        let followers: Vec<(&Row, &TrackEntry)> =
            others.filter_map(|row| Some((row, row.tracks.get(track)?))).collect();
        // Do not count a fork's second child: lenders send most of that child's data.
        let whole = |children: u64| if load.stripes.is_some() && children == 2 { 1 } else { children };
        let is_overbooked = |children: u64, carries: u64| whole(children).saturating_mul(load.rate) > carries;
        let is_short = |(row, entry): &(&Row, &TrackEntry)| {
            let waits = entry.role == Role::Member && entry.depth.is_none();
            waits || row.uplink.is_some_and(|carries| is_overbooked(entry.children.into(), carries))
        };
        if !is_overbooked(tree.children().count() as u64, own) && !followers.iter().any(is_short) {
            return None;
        }
        // Assume this node's estimate for nodes that have none.
        let relays = followers.iter().filter(|(row, _)| row.capacity > 0);
        let uplinks: Vec<u64> = relays.map(|(row, _)| row.uplink.unwrap_or(own)).collect();
        let fits = (SHARE * greatest_rate(own, &uplinks, followers.len()) as f64) as u64;
        (fits < load.rate).then_some(fits)
    }
}

/// The greatest track rate at which the uplinks of `origin` and `relays` can together feed all `followers`.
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
