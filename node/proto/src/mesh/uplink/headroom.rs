//! Tells a slow child from an uplink that is just full.
//!
//! TCP does not share a full link evenly. If many children need a little more than the uplink carries, most get all of it and a
//! few starve, which looks as if their own links were slow. So the node sends a [`Train`] to a child that keeps up. If that is
//! slow too, and so is one to another child, the uplink has no room left.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::train::Train;
use crate::mesh::message::Probed;

/// Children that are tried before the uplink counts as full: one may have little room itself.
const TRIES: usize = 2;
/// An uplink has room if a train gets more than this part of what the children get together, or than so many children get:
/// the link of a child may be far narrower than the uplink.
const ROOM: f64 = 0.2;
const ROOM_CHILDREN: f64 = 3.0;
/// If several are late and a train meets a queue, it has to get so many times that. It can push others aside, and take a third of a
/// full link.
const CROWDED: u64 = 3;
const QUEUE: Duration = Duration::from_millis(8);
/// The pause after a check. It doubles while the same lag goes on and there is room.
const PAUSE: Duration = Duration::from_secs(5);
const DOUBLINGS_MAX: u32 = 2;

/// A few of many children lag.
#[derive(Debug, Clone)]
pub(super) struct Doubt {
    /// Bytes a second that go out.
    pub(super) out: u64,
    /// The children that are not late, and how many are.
    pub(super) keeping_up: Vec<PeerId>,
    pub(super) late: usize,
}

/// The state of the checks.
#[derive(Debug, Default)]
pub(in crate::mesh) struct Headroom {
    /// The check under way, with its train.
    check: Option<(Check, Train)>,
    not_before: Option<Instant>,
    /// Checks in a row that found room.
    vain: u32,
}

#[derive(Debug)]
struct Check {
    /// Bytes a second that went out before the trains, and that a train gets at least if there is room.
    out: u64,
    room: u64,
    late: usize,
    untried: Vec<PeerId>,
}

impl Check {
    fn shows_room(&self, train: &Train) -> bool {
        let is_crowded = self.late > 1 && train.queued() >= QUEUE;
        train.rate() > if is_crowded { CROWDED * self.room } else { self.room }
    }
}

/// What a check asks of its caller.
#[derive(Debug)]
pub(super) enum Step<'a> {
    /// Send these probes.
    Send(&'a Train),
    /// The uplink is full with so many bytes a second.
    Full(u64),
}

impl Headroom {
    /// Whether it is still open who is to blame for a lag.
    pub(super) const fn is_checking(&self) -> bool {
        self.check.is_some()
    }

    /// Takes the answer to a probe.
    pub(in crate::mesh) fn on_answer(&mut self, now: Instant, from: PeerId, answer: &Probed) {
        if let Some((_, train)) = &mut self.check {
            train.on_answer(now, from, answer);
        }
    }

    /// Begins a check if there is a doubt, or goes on with one.
    pub(super) fn step(&mut self, now: Instant, doubt: Option<Doubt>, rng: &mut fastrand::Rng) -> Option<Step<'_>> {
        let mut check = match self.check.take_if(|(_, train)| train.is_over(now)) {
            Some((check, train)) if check.shows_room(&train) => {
                self.not_before = Some(now + PAUSE * (1 << self.vain));
                self.vain = (self.vain + 1).min(DOUBLINGS_MAX);
                return None;
            }
            // If the lag is over, so is the question.
            Some((check, _)) => doubt.and(Some(check))?,
            None if self.is_checking() || self.not_before.is_some_and(|at| now < at) => return None,
            None => {
                let Some(Doubt { out, keeping_up, late }) = doubt.filter(|doubt| doubt.keeping_up.len() >= TRIES)
                else {
                    self.vain = 0;
                    return None;
                };
                let room = (out as f64 * ROOM.min(ROOM_CHILDREN / keeping_up.len() as f64)) as u64;
                Check { out, room, late, untried: rng.choose_multiple(keeping_up, TRIES) }
            }
        };
        let Some(child) = check.untried.pop() else {
            (self.not_before, self.vain) = (Some(now + PAUSE), 0);
            return Some(Step::Full(check.out));
        };
        let train = Train::new(now, child, check.out, rng);
        Some(Step::Send(&self.check.insert((check, train)).1))
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{SAMPLE_EVERY, tests::peer},
        *,
    };
    use crate::mesh::Control;

    const OUT: u64 = 12_000_000;

    /// Two minutes of doubt, in which trains get these parts of `OUT` in turn. Returns how many were sent, and the verdict.
    fn check(late: usize, queue: Duration, parts: &[f64]) -> (usize, Option<u64>) {
        let (mut headroom, mut rng, start) = (Headroom::default(), fastrand::Rng::with_seed(1), Instant::now());
        let (mut trains, mut answers) = (0, Vec::<(Instant, PeerId, Probed)>::new());
        for now in (0..1_200).map(|sample| start + SAMPLE_EVERY * sample) {
            for (at, from, answer) in answers.extract_if(.., |(at, ..)| *at <= now) {
                headroom.on_answer(at, from, &answer);
            }
            match headroom.step(now, Some(Doubt { out: OUT, keeping_up: (0..20).map(peer).collect(), late }), &mut rng)
            {
                Some(Step::Full(carries)) => return (trains, Some(carries)),
                Some(Step::Send(train)) => {
                    let (rate, mut at) = (parts[trains % parts.len()] * OUT as f64, now + queue);
                    for (to, message) in train.probes() {
                        let Control::Probe(probe) = message else { panic!("{message:?}") };
                        at += Duration::from_secs_f64(probe.padding.len() as f64 / rate);
                        answers.push((
                            at,
                            to,
                            Probed { nonce: probe.nonce, unix_ms: 0, version: String::new(), reached: Vec::new() },
                        ));
                    }
                    trains += 1;
                }
                None => {}
            }
        }
        (trains, None)
    }

    #[test]
    fn a_check_ends_without_a_verdict_when_nobody_lags_any_more() {
        let (mut headroom, mut rng, now) = (Headroom::default(), fastrand::Rng::with_seed(1), Instant::now());
        let doubt = Doubt { out: OUT, keeping_up: (0..20).map(peer).collect(), late: 1 };
        assert!(matches!(headroom.step(now, Some(doubt), &mut rng), Some(Step::Send(_))));
        assert!(headroom.step(now + PAUSE, None, &mut rng).is_none() && !headroom.is_checking());
    }

    #[test]
    fn an_uplink_is_full_if_two_children_that_keep_up_can_get_little_more() {
        for part in [0.001, 0.04, 0.13] {
            assert_eq!(check(1, 2 * QUEUE, &[part]), (2, Some(OUT)), "{part}");
        }
    }

    #[test]
    fn while_several_are_late_a_train_that_gets_a_third_shows_no_room() {
        assert_eq!(check(3, 2 * QUEUE, &[0.33]), (2, Some(OUT)));
        assert_eq!(check(3, 2 * QUEUE, &[0.6]), (8, None));
        assert_eq!(
            check(3, Duration::ZERO, &[0.33]),
            (8, None),
            "without a queue, that is what the child's link carries"
        );
    }

    #[test]
    fn an_uplink_with_room_is_checked_less_and_less_often() {
        assert_eq!(check(1, 2 * QUEUE, &[0.17]), (8, None));
        assert_eq!(check(1, 2 * QUEUE, &[0.04, 3.0]), (16, None), "one child has little room itself");
    }
}
