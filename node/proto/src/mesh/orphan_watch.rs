//! Watches the peer table for orphans (nodes that have lost their parent), to decide which subscribers a reliable track waits
//! for.
//!
//! A parent keeps a lost child's *claim* (its unacknowledged objects) for a fixed time, since it cannot tell whether the child
//! is still alive. But the row (gossiped peer-table entry) of a live child shows whether that child has a parent. If the child
//! has no parent, the origin waits for it. If the child has found a new parent, its claim ends early.
//!
//! Claims end so that other readers can go on. While no reader of the origin answers, ending a claim helps nobody, so the origin
//! waits too.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, TrackName};
use banyan_tree::{Right, State, Tree};

use super::Mesh;
use crate::relay::{
    Mode, Track,
    epochs::{ORPHAN_WAIT_MAX, YOUNG},
};

/// Time budget for all waits together, so that subscribers that come and go cannot stall a track. The budget refills
/// `REFILL_DIVISOR` times more slowly than waiting uses it up.
const WAIT_BUDGET: Duration = Duration::from_secs(20);
const REFILL_DIVISOR: u32 = 3;
/// Maximum time after a publication's start during which its tree counts as still being built.
const FORMING_MAX: Duration = Duration::from_secs(2);

/// Which subscribers of one track have lost their parent, and how long the origin waits for them.
#[derive(Debug, Default)]
pub struct OrphanWatch {
    /// The epoch (publication number) and the table's revision when the table was last read.
    last_read: (u64, u64),
    /// Subscribers that have had a parent. The value is the time at which the parent was lost; `None` while attached.
    placed: BTreeMap<PeerId, Option<Instant>>,
    /// End of the last wait for an orphan.
    wait_until: Option<Instant>,
    /// Whether the origin is [deserted](Self::note_desertion).
    is_deserted: bool,
    /// The part of `WAIT_BUDGET` that waiting for orphans has used up.
    budget_used: Duration,
    /// Whether `WAIT_BUDGET` ran out. The origin then waits for no orphan until `ORPHAN_WAIT_MAX` has been refilled.
    is_exhausted: bool,
    /// The time and the result of the last decision whether to wait.
    last_decision: Option<(Instant, bool)>,
}

impl OrphanWatch {
    /// Updates which subscribers `track` waits for. Call it several times a second. Returns whether the publisher or the parent
    /// must be notified.
    pub fn update(&mut self, now: Instant, mesh: &Mesh, name: &TrackName, epoch: u64, track: &mut Track) -> bool {
        if track.mode() != Mode::Reliable {
            return false;
        }
        let Some(tree) = mesh.tree(name) else { return false };
        let Some(source) = tree.source() else { return false };
        if source.epoch != epoch {
            return false;
        }
        let age = mesh.age_of(now, name, source).unwrap_or(Duration::MAX);
        let mut news = false;
        if tree.state() == State::Origin {
            self.read_table(now, mesh, name, epoch);
            self.note_desertion(now, mesh, track);
            news |= track.set_orphans(self.should_wait(now));
            let sends_on = tree.children().count() > usize::from(tree.staying());
            news |= track.set_forming(age < FORMING_MAX && (sends_on || mesh.is_awaited(name, epoch)));
        }
        news |= tree.state() == State::Attached && track.release_ancestors(now, tree.root_path());
        // End a dead child's claim once its children have new parents. Otherwise a chain of relays stalls until a timeout.
        news |= track.release_claims_if(|lost, _| has_adopted_orphans(mesh, name, tree, lost));
        // Rows may be stale, so trust them only early in a publication. At that stage all nodes change parents at once, and the
        // buffers are still filling.
        if age < YOUNG {
            news |= track.release_claims(now, |peer| {
                let entry = mesh.table().live(peer).and_then(|row| row.tracks.get(name));
                entry
                    .is_some_and(|entry| entry.epoch == epoch && entry.depth.is_some() && entry.parent != Some(mesh.me))
            });
        }
        news
    }

    /// Notes whether the origin is *deserted*: it has objects that not every subscriber has consumed, and none of its readers
    /// answers. That state lasts until every reader is back or gone, because TCP connections resume one by one after an outage.
    fn note_desertion(&mut self, now: Instant, mesh: &Mesh, track: &Track) {
        let (absent, all) = track.count_absent(|peer| is_silent(now, mesh, peer));
        self.is_deserted = track.stable() < track.newest() && absent > 0 && (absent == all || self.is_deserted);
    }

    /// Whether the origin drops no more objects, and waits: for an orphan, or because none of its readers answers.
    fn should_wait(&mut self, now: Instant) -> bool {
        if let Some((at, waited)) = self.last_decision {
            let passed = now.saturating_duration_since(at);
            self.budget_used = if waited {
                self.budget_used + passed
            } else {
                self.budget_used.saturating_sub(passed / REFILL_DIVISOR)
            };
        }
        self.budget_used = self.budget_used.min(WAIT_BUDGET);
        self.is_exhausted =
            self.budget_used == WAIT_BUDGET || self.is_exhausted && self.budget_used + ORPHAN_WAIT_MAX > WAIT_BUDGET;
        let should_wait =
            !self.is_exhausted && (self.is_deserted || self.wait_until.is_some_and(|wait_until| now < wait_until));
        self.last_decision = Some((now, should_wait));
        should_wait
    }

    fn read_table(&mut self, now: Instant, mesh: &Mesh, track: &TrackName, epoch: u64) {
        let last_read = (epoch, mesh.table().revision());
        match std::mem::replace(&mut self.last_read, last_read) {
            last if last == last_read => return,
            (last, _) if last != epoch => *self = Self { last_read, ..Self::default() },
            _ => {}
        }
        let before = std::mem::take(&mut self.placed);
        self.wait_until = None;
        for row in mesh.table().iter_live() {
            let Some(entry) = row.tracks.get(track) else { continue };
            if entry.role != Role::Member || entry.epoch != epoch {
                continue;
            }
            if entry.volunteer && entry.children == 0 {
                continue;
            }
            if entry.depth.is_some() {
                self.placed.insert(row.peer, None);
            } else if before.contains_key(&row.peer) || entry.parent.is_some() && mesh.table().is_sparse(&row.peer) {
                // In a large mesh the row never listed the node as attached; its entry names the lost parent instead.
                let since = before.get(&row.peer).copied().flatten().unwrap_or(now);
                self.placed.insert(row.peer, Some(since));
                if mesh.allows(Right::Subscribe, track, &row.peer) {
                    self.wait_until = self.wait_until.max(Some(since + ORPHAN_WAIT_MAX));
                }
            }
        }
    }
}

/// Whether the child `lost` is dead, and every node that may have been below it is now a child of this node.
fn has_adopted_orphans(mesh: &Mesh, name: &TrackName, tree: &Tree, lost: &PeerId) -> bool {
    let is_dead = mesh.links().link(lost).is_none() && tree.has_met_orphan_of(lost);
    if !is_dead {
        return false;
    }
    for row in mesh.table().iter_live() {
        let Some(entry) = row.tracks.get(name) else {
            // A sparse row may not list the track.
            if mesh.table().is_sparse(&row.peer) {
                return false;
            }
            continue;
        };
        let may_be_orphan = entry.parent == Some(*lost) || entry.depth.is_none();
        if may_be_orphan && !tree.has_child(&row.peer) {
            return false;
        }
    }
    true
}

/// Whether `peer` has no link, or does not answer on its link.
fn is_silent(now: Instant, mesh: &Mesh, peer: &PeerId) -> bool {
    mesh.links().link(peer).is_none_or(|link| link.unanswered_for(now).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tenths of a second of an hour in which the origin waits, if there are orphans in some seconds.
    fn waited(has_orphans: impl Fn(u64) -> bool) -> Vec<u64> {
        let (mut orphan_watch, start) = (OrphanWatch::default(), Instant::now());
        let should_wait = |tenth: &u64| {
            let now = start + Duration::from_millis(100 * tenth);
            orphan_watch.wait_until = has_orphans(tenth / 10).then(|| now + ORPHAN_WAIT_MAX);
            orphan_watch.should_wait(now)
        };
        (0..36_000).filter(should_wait).collect()
    }

    #[test]
    fn orphans_without_end_hold_a_track_up_for_a_quarter_of_the_time() {
        for tenths in [waited(|_| true), waited(|second| second % 10 < 9)] {
            assert!((8_500..=9_500).contains(&tenths.len()), "{}", tenths.len());
        }
    }

    #[test]
    fn an_orphan_gets_its_time_although_another_has_just_had_its_own() {
        assert!(waited(|second| second < 19).into_iter().eq(0..190));
    }
}
