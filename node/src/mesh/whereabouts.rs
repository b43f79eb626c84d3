//! Whom a reliable track waits for, by what the table says of its followers.
//!
//! A parent keeps the claim of a lost child for a fixed time, since it cannot tell what has become of it. But a child that lives says in
//! its row whether it has a place. The origin waits for one that has none, and nobody need wait for one that has.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, TrackName};
use banyan_tree::{Right, State, Tree};

use super::Mesh;
use crate::relay::{Mode, Track, epochs::YOUNG};

/// How long the origin waits for an orphan.
const PATIENCE: Duration = Duration::from_secs(10);
/// After a wait that has run out, it waits for nobody for so long: followers that come and go must not stop a track.
const REST: Duration = Duration::from_secs(30);
/// How long a new tree counts as being built at most.
const FORMING_MAX: Duration = Duration::from_secs(2);

/// What a node remembers of the followers of one track.
#[derive(Debug, Default)]
pub struct Whereabouts {
    /// The epoch and the table's revision at the last look.
    seen: (u64, u64),
    /// Those that have had a place, and since when each has had none.
    placed: BTreeMap<PeerId, Option<Instant>>,
    /// When the last wait for an orphan ends.
    until: Option<Instant>,
    /// When the origin began to wait, until that is over, and the rest after it.
    began: Option<Instant>,
}

impl Whereabouts {
    /// Tells this epoch of a track whom to wait for. Call it several times a second. Returns whether the publisher or the parent has
    /// to know.
    pub fn tend(&mut self, now: Instant, mesh: &Mesh, name: &TrackName, epoch: u64, track: &mut Track) -> bool {
        let tree = mesh.tree(name).filter(|_| track.mode() == Mode::Reliable);
        let Some((tree, source)) = tree.zip(tree.and_then(Tree::source)).filter(|(_, source)| source.epoch == epoch)
        else {
            return false;
        };
        let (age, mut news) = (mesh.age_of(now, name, source).unwrap_or(Duration::MAX), false);
        if tree.state() == State::Origin {
            self.read_table(now, mesh, name, epoch);
            news |= track.set_orphans(self.waits(now));
            let sends_on = tree.children().count() > usize::from(tree.staying());
            news |= track.set_forming(age < FORMING_MAX && (sends_on || mesh.is_awaited(name, epoch)));
        }
        // Only while all move at once and rings are still filling: a row may be stale.
        if age < YOUNG {
            news |= track.release_claims(now, |peer| {
                let entry = mesh.table().live(peer).and_then(|row| row.tracks.get(name));
                entry
                    .is_some_and(|entry| entry.epoch == epoch && entry.depth.is_some() && entry.parent != Some(mesh.me))
            });
        }
        news
    }

    fn waits(&mut self, now: Instant) -> bool {
        self.began.take_if(|began| now >= *began + PATIENCE + REST);
        if self.began.is_some_and(|began| now >= began + PATIENCE) {
            return false;
        }
        self.began = self.until.filter(|until| now < *until).map(|_| self.began.unwrap_or(now));
        self.began.is_some()
    }

    fn read_table(&mut self, now: Instant, mesh: &Mesh, track: &TrackName, epoch: u64) {
        let seen = (epoch, mesh.table().revision());
        match std::mem::replace(&mut self.seen, seen) {
            last if last == seen => return,
            (last, _) if last != epoch => *self = Self { seen, ..Self::default() },
            _ => {}
        }
        let before = std::mem::take(&mut self.placed);
        self.until = None;
        for row in mesh.table().iter_live() {
            let entry = row.tracks.get(track).filter(|entry| entry.role == Role::Member && entry.epoch == epoch);
            let Some(entry) = entry.filter(|entry| !entry.volunteer || entry.children > 0) else { continue };
            if entry.depth.is_some() {
                self.placed.insert(row.peer, None);
            } else if let Some(since) = before.get(&row.peer).map(|since| since.unwrap_or(now)) {
                self.placed.insert(row.peer, Some(since));
                if mesh.allows(Right::Subscribe, track, &row.peer) {
                    self.until = self.until.max(Some(since + PATIENCE));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphans_without_end_hold_a_track_up_for_a_quarter_of_the_time() {
        let (mut whereabouts, start) = (Whereabouts::default(), Instant::now());
        let waits = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            whereabouts.until = Some(now + PATIENCE);
            whereabouts.waits(now)
        };
        assert!((0..80).filter(waits).eq((0..10).chain(40..50)));
    }
}
