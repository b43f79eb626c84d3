//! Overload warnings to a publisher whose track does not reach all subscribers: the uplinks, or a link between sites, are too
//! slow.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, Row, TrackEntry, TrackName};
use banyan_tree::{Load, SHARE, State, Tree};

use super::{Action, Context, Uplink};
use crate::mesh::{Control, Event};

/// Interval between two scans of the table for an overload.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The publisher is warned once a track has overloaded the uplinks for this long.
const OVERLOADED_FOR: Duration = Duration::from_secs(8);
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

impl Uplink {
    /// Passes the report of a narrow link between two `ends` towards the track's origin, which tells its user.
    pub(super) fn report_narrow_link(
        &mut self,
        now: Instant,
        cx: &Context<'_>,
        track: TrackName,
        ends: [PeerId; 2],
        carries: u64,
    ) {
        let [Some(from), Some(to)] = ends.map(|end| cx.table.site(&end).map(str::to_owned)) else { return };
        let Some(tree) = cx.trees.get(&track) else { return };
        let reported = &mut self.warnings.narrow;
        let key = (track.clone(), to.clone());
        reported.retain(|_, at| now < *at + REPEAT_INTERVAL);
        if reported.len() == NARROW_MAX || reported.contains_key(&key) {
            return;
        }
        reported.insert(key, now);
        if let Some(parent) = tree.parent() {
            self.actions.push(Action::Send(parent, Control::Narrow { track, ends, carries }));
        } else if tree.state() == State::Origin {
            self.actions.push(Action::Event(Event::NarrowLink { track, from, to, carries, needs: tree.load().rate }));
        }
    }

    /// Warns about each track that this node publishes and that the mesh's uplinks cannot deliver to all subscribers.
    pub(super) fn warn_of_overload(&mut self, now: Instant, cx: &Context<'_>) {
        if self.warnings.next_scan.is_some_and(|at| now < at) {
            return;
        }
        let mut overloaded = BTreeMap::new();
        for (track, tree) in cx.trees.iter().filter(|(_, tree)| tree.state() == State::Origin) {
            let Some(own) = self.usable_rate() else { continue };
            if !is_short_of_bandwidth(cx, tree, own) {
                continue;
            }
            // The rate that would fit depends on all subscribers. A shortage that one scan shows may be a repair.
            if self.warnings.overloaded.contains_key(track) {
                self.actions.push(Action::CallRoll(track.clone()));
            }
            let due = self.warnings.overloaded.get(track).map_or(now + OVERLOADED_FOR, |due| *due);
            overloaded.insert(track.clone(), if due <= now { now + REPEAT_INTERVAL } else { due });
            let fits = deliverable_rate(cx, tree, own);
            if due <= now && fits < tree.load().rate {
                self.actions.push(Action::Event(Event::TrackTooFast(track.clone(), tree.load().rate, fits)));
            }
        }
        self.warnings.next_scan = Some(now + SCAN_INTERVAL);
        self.warnings.overloaded = overloaded;
    }
}

/// The other members of `tree`, by their rows (gossiped peer-table entries).
fn subscribers<'a>(cx: &Context<'a>, tree: &Tree) -> Vec<(&'a Row, &'a TrackEntry)> {
    let others = cx.table.iter_live().filter(|row| row.peer != cx.me);
    others.filter_map(|row| Some((row, row.tracks.get(tree.track())?))).collect()
}

/// Whether the track is paced and heavy, and a subscriber or this node lacks bandwidth. `own` is this node's uplink.
fn is_short_of_bandwidth(cx: &Context<'_>, tree: &Tree, own: u64) -> bool {
    let load = tree.load();
    !load.is_light()
        && !load.is_unpaced()
        && (is_overbooked(&load, tree.children().count() as u64, own)
            || subscribers(cx, tree).iter().any(|(row, entry)| lacks_bandwidth(&load, row, entry)))
}

/// The bytes a second that could reach all subscribers of `tree`.
fn deliverable_rate(cx: &Context<'_>, tree: &Tree, own: u64) -> u64 {
    let subscribers = subscribers(cx, tree);
    // Assume this node's estimate for nodes that have none.
    let relays = subscribers.iter().filter(|(row, _)| row.capacity > 0);
    let uplinks: Vec<u64> = relays.map(|(row, _)| row.uplink.unwrap_or(own)).collect();
    (SHARE * greatest_rate(own, &uplinks, subscribers.len()) as f64) as u64
}

/// Whether a subscriber has no parent, or more children than its uplink carries.
fn lacks_bandwidth(load: &Load, row: &Row, entry: &TrackEntry) -> bool {
    if entry.role == Role::Member && entry.depth.is_none() {
        return true;
    }
    row.uplink.is_some_and(|carries| is_overbooked(load, entry.children.into(), carries))
}

/// Whether `children` take more than an uplink `carries`.
const fn is_overbooked(load: &Load, children: u64, carries: u64) -> bool {
    children.saturating_mul(load.rate) > carries
}

/// The greatest track rate at which the uplinks of `origin` and `relays` can together feed all `subscribers`.
fn greatest_rate(origin: u64, relays: &[u64], subscribers: usize) -> u64 {
    let mut fits = 0;
    let mut most = origin;
    while fits < most {
        let rate = most - (most - fits) / 2;
        let places = relays.iter().map(|carries| carries / rate).fold(origin / rate, u64::saturating_add);
        if places >= subscribers as u64 { fits = rate } else { most = rate - 1 }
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
