//! Tracks the objects that a durable subscriber's client has not confirmed, to convert its count of written objects into a
//! position.
//!
//! A *position* is the number of a publication (its epoch) and an object id. Gaps and restarts break the sequence of ids, so it
//! is stored as runs of consecutive objects.

use std::collections::VecDeque;

use banyan_proto::relay::history::Position;

/// Maximum number of runs. Beyond it, the position of a client that confirms nothing is too low, until it has caught up.
const RUNS_MAX: usize = 4096;

/// The unconfirmed objects of one response.
#[derive(Debug)]
pub(super) struct Unwritten {
    /// For each run of consecutive objects: the number of objects before it, and the position of its first one.
    runs: VecDeque<(u64, Position)>,
    given: u64,
    written: u64,
    /// The position after all that was given.
    end: Position,
}

impl Unwritten {
    pub(super) const fn new(start: Position) -> Self {
        Self { runs: VecDeque::new(), given: 0, written: 0, end: start }
    }

    /// Notes an item after which the durable subscriber is at `end`. `object` is its id, if it is an object.
    pub(super) fn give(&mut self, object: Option<u64>, end: Position) {
        self.end = end;
        let Some(id) = object else { return };
        let at = Position::new(end.epoch(), id);
        if self.runs.back().is_none_or(|run| place(*run, self.given) != at) && self.runs.len() < RUNS_MAX {
            self.runs.push_back((self.given, at));
        }
        self.given += 1;
    }

    /// Notes that the first `objects` are written. A number beyond those that were given holds for the coming ones too.
    pub(super) fn confirm(&mut self, objects: u64) {
        self.written = self.written.max(objects);
    }

    /// The position of the first object that is not written.
    pub(super) fn position(&mut self) -> Position {
        if self.written >= self.given {
            self.runs.clear();
        }
        while self.runs.get(1).is_some_and(|(before, _)| *before <= self.written) {
            self.runs.pop_front();
        }
        match self.runs.front() {
            Some(run) => place(*run, self.written),
            None => self.end,
        }
    }
}

/// The position of the object that has `count` others before it, if `run` reaches that far.
fn place((before, first): (u64, Position), count: u64) -> Position {
    Position::new(first.epoch(), first.id().unwrap_or(0).saturating_add(count.saturating_sub(before)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_position_is_that_of_the_first_unwritten_object_through_gaps_and_publications() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut epoch, mut id, mut written) = (1, 0, 0);
            let (mut unwritten, mut given) = (Unwritten::new(Position::new(epoch, id)), Vec::new());
            for _ in 0..1000 {
                let mut object = None;
                match rng.u8(..10) {
                    0 => (epoch, id) = (epoch + 1, 0),
                    1 => id += rng.u64(1..9),
                    2 => written = rng.usize(written..=given.len()),
                    _ => {
                        given.push(Position::new(epoch, id));
                        object = Some(id);
                        id += 1;
                    }
                }
                unwritten.give(object, Position::new(epoch, id));
                unwritten.confirm(written as u64);
                let expected = given.get(written).copied().unwrap_or(Position::new(epoch, id));
                assert_eq!(unwritten.position(), expected, "seed {seed}");
            }
        }
    }
}
