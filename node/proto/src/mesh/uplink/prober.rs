//! The prober: sends one [`Train`] at a time, for one of two purposes.
//!
//! *Capacity.* Before children are sent to a node, the node measures its uplink. Otherwise an uplink that is too slow would be
//! noticed only after the children had fallen behind.
//!
//! *Headroom.* Some children lag. The cause may be their own links or a link between sites. But TCP also lets a few connections
//! starve on an uplink that is barely full. A train to another peer tells these causes apart.
//!
//! A probed peer may itself be slow, busy, or behind a narrow link. So a capacity probe goes to several peers at once. A headroom
//! probe must not displace the children, and tries a second peer after a poor result.

use std::{
    mem::take,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, unstable::Backoff};

use super::{
    gauge::{Laggards, Room},
    train::Train,
};
use crate::mesh::{Control, message::Probed};

/// Maximum number of peers that a headroom probe tries, one after the other.
const TRIES_MAX: usize = 2;
/// Maximum number of peers that share the train of a capacity probe.
const LANES_MAX: usize = 4;
/// The uplink has spare bandwidth if a packet train's rate exceeds this fraction of the uplink's traffic. Exceeding the traffic
/// of `ROOM_CHILDREN` children is also enough, because a child's link may be far slower than the uplink. Both values come from
/// the case `class` of `e2e links`.
const ROOM_FRACTION: f64 = 0.2;
const ROOM_CHILDREN: f64 = 3.0;
/// To show spare bandwidth, a train must be this many times as fast as the mean child. On a full uplink it gets about a child's
/// share. A late child is no measure: TCP may leave it next to nothing.
const CHILD_FACTOR: f64 = 2.0;
/// Initial and maximum backoff between probes that are repeated for the same reason.
const PAUSE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(20));

/// The question that a probe answers.
#[derive(Debug, Clone)]
pub(super) enum Purpose {
    /// Measures the uplink's capacity; holds the expected bytes a second.
    Capacity(u64),
    /// Tests whether the uplink has spare bandwidth while these children lag.
    Headroom(Laggards),
}

/// The result of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The peers together got this many bytes a second.
    Rate(u64),
    /// The uplink has room.
    Room,
    /// The uplink is full with this many bytes a second.
    Full(u64),
}

impl Purpose {
    /// The next train, whose peers are taken from `untried`.
    fn train(&self, now: Instant, untried: &mut Vec<PeerId>, rng: &mut fastrand::Rng) -> Train {
        match self {
            Self::Capacity(expected) => Train::spread(now, &take(untried), *expected, rng),
            Self::Headroom(laggards) => Train::new(now, untried.remove(0), laggards.out, rng),
        }
    }

    /// Whether a train has answered the question, so that no other peer need be tried.
    fn is_met_by(&self, train: &Train) -> bool {
        let Self::Headroom(laggards) = self else { return true };
        let room = ROOM_FRACTION.min(ROOM_CHILDREN / laggards.in_time.len().max(1) as f64);
        let children = (laggards.late.len() + laggards.in_time.len()).max(1);
        // No train outruns all the traffic of a full uplink. A higher bar may exceed what the track leaves of the peer's link.
        let part = room.max(CHILD_FACTOR / children as f64).min(1.0);
        train.rate() as f64 > part * laggards.out as f64
    }
}

/// A probe in progress.
#[derive(Debug)]
struct Probe {
    purpose: Purpose,
    train: Train,
    untried: Vec<PeerId>,
}

/// The probe in progress, and the pause before the next.
#[derive(Debug)]
pub(super) struct Prober {
    probe: Option<Probe>,
    /// After a headroom probe: `(end of the pause, whether the probe found spare bandwidth)`.
    room: Option<(Instant, bool)>,
    pause: Backoff,
    /// The end of the pause after a capacity probe.
    next_capacity_probe: Option<Instant>,
}

impl Default for Prober {
    fn default() -> Self {
        Self { probe: None, room: None, pause: Backoff::new(PAUSE), next_capacity_probe: None }
    }
}

impl Prober {
    pub(super) fn room(&self, now: Instant) -> Room {
        match (&self.probe, self.room) {
            (Some(Probe { purpose: Purpose::Headroom(_), .. }), _) => Room::Probing,
            (_, Some((until, has_room))) if now < until => Room::Found(has_room),
            _ => Room::Unknown,
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.probe.is_none()
    }

    /// Whether a capacity probe may begin.
    pub(super) fn may_measure(&self, now: Instant) -> bool {
        self.is_idle() && self.next_capacity_probe.is_none_or(|at| now >= at)
    }

    /// The deadline of the current train.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.probe.as_ref().map(|probe| probe.train.deadline())
    }

    /// Begins a probe that tries `peers` in their order. If `peers` is empty, a headroom probe assumes spare bandwidth.
    pub(super) fn begin(&mut self, now: Instant, purpose: Purpose, mut peers: Vec<PeerId>, rng: &mut fastrand::Rng) {
        let is_headroom = matches!(purpose, Purpose::Headroom(_));
        if peers.is_empty() {
            return self.note(now, if is_headroom { Outcome::Room } else { Outcome::Rate(0) });
        }
        peers.truncate(if is_headroom { TRIES_MAX } else { LANES_MAX });
        let train = purpose.train(now, &mut peers, rng);
        self.probe = Some(Probe { purpose, train, untried: peers });
    }

    /// The messages to send.
    pub(super) fn take_messages(&mut self) -> Vec<(PeerId, Control)> {
        self.probe.iter_mut().flat_map(|probe| probe.train.take_probes()).collect()
    }

    /// Cancels a running headroom probe, because no child is late any more.
    pub(super) fn on_no_lag(&mut self, now: Instant) {
        self.probe.take_if(|probe| matches!(probe.purpose, Purpose::Headroom(_)));
        if self.room.take_if(|(until, _)| now >= *until + PAUSE.0).is_some() {
            self.pause.reset();
        }
    }

    /// Cancels a running probe, because the traffic of a full uplink has answered its question.
    pub(super) fn on_full(&mut self) {
        self.probe = None;
    }

    pub(super) fn on_answer(&mut self, now: Instant, from: PeerId, answer: &Probed) {
        if let Some(probe) = &mut self.probe {
            probe.train.on_answer(now, from, answer);
        }
    }

    /// Once the current train is over, tries the next peer or ends the probe. Returns the outcome if it has ended.
    pub(super) fn step(&mut self, now: Instant, rng: &mut fastrand::Rng) -> Option<Outcome> {
        let mut probe = self.probe.take_if(|probe| probe.train.is_over(now))?;
        let is_met = probe.purpose.is_met_by(&probe.train);
        if !is_met && !probe.untried.is_empty() {
            probe.train = probe.purpose.train(now, &mut probe.untried, rng);
            self.probe = Some(probe);
            return None;
        }
        let outcome = match probe.purpose {
            Purpose::Capacity(_) => Outcome::Rate(probe.train.rate()),
            Purpose::Headroom(_) if is_met => Outcome::Room,
            Purpose::Headroom(laggards) => Outcome::Full(laggards.out),
        };
        self.note(now, outcome);
        Some(outcome)
    }

    fn note(&mut self, now: Instant, outcome: Outcome) {
        match outcome {
            // The first failure may be due to a passing queue.
            Outcome::Rate(0) => {
                let pause = if self.next_capacity_probe.is_none() { PAUSE.0 / 2 } else { PAUSE.1 };
                self.next_capacity_probe = Some(now + pause);
            }
            Outcome::Rate(_) => {}
            Outcome::Room | Outcome::Full(_) => {
                self.room = Some((now + self.pause.wait(), outcome == Outcome::Room));
                self.pause.fail();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::{
        super::{SAMPLE_EVERY, tests::peer},
        *,
    };

    const OUT: u64 = 12_000_000;
    const QUEUE: Duration = Duration::from_millis(16);

    fn laggards(late: u8, in_time: u8) -> Laggards {
        Laggards { out: OUT, late: (100..100 + late).map(peer).collect(), in_time: (0..in_time).map(peer).collect() }
    }

    /// Two minutes of lag, in which trains get these `parts` of [`OUT`] in turn. Returns the number of trains, and the rate if
    /// the uplink is found full.
    fn check(laggards: &Laggards, queue: Duration, parts: &[f64]) -> (usize, Option<u64>) {
        let (mut prober, mut rng, start) = (Prober::default(), fastrand::Rng::with_seed(1), Instant::now());
        let mut trains = 0;
        for now in (0..1_200).map(|sample| start + SAMPLE_EVERY * sample) {
            if prober.room(now) == Room::Unknown {
                prober.begin(now, Purpose::Headroom(laggards.clone()), (0..20).map(peer).collect(), &mut rng);
            }
            let mut at = now;
            while !prober.is_idle() {
                let (rate, mut probes) =
                    (parts[trains % parts.len()] * OUT as f64, VecDeque::from(prober.take_messages()));
                (trains, at) = (trains + 1, at + queue);
                while let Some((to, Control::Probe(probe))) = probes.pop_front() {
                    at += Duration::from_secs_f64(probe.padding.len() as f64 / rate);
                    let answer = Probed { nonce: probe.nonce, unix_ms: 0, version: String::new(), reached: Vec::new() };
                    prober.on_answer(at, to, &answer);
                    probes.extend(prober.take_messages());
                }
                if let Some(Outcome::Full(carries)) = prober.step(at, &mut rng) {
                    return (trains, Some(carries));
                }
            }
        }
        (trains, None)
    }

    #[test]
    fn a_headroom_probe_ends_without_an_outcome_when_no_child_is_late_any_more() {
        let (mut prober, mut rng, now) = (Prober::default(), fastrand::Rng::with_seed(1), Instant::now());
        prober.begin(now, Purpose::Headroom(laggards(1, 20)), vec![peer(1), peer(2)], &mut rng);
        assert_eq!(prober.room(now), Room::Probing);
        prober.on_no_lag(now);
        assert_eq!((prober.step(now + PAUSE.0, &mut rng), prober.room(now)), (None, Room::Unknown));
    }

    #[test]
    fn an_uplink_is_full_if_two_peers_can_get_little_more() {
        for part in [0.001, 0.04, 0.13] {
            assert_eq!(check(&laggards(1, 20), QUEUE, &[part]), (2, Some(OUT)), "{part}");
        }
    }

    #[test]
    fn an_uplink_with_room_is_probed_less_and_less_often() {
        assert_eq!(check(&laggards(1, 20), QUEUE, &[0.17]), (8, None));
        assert_eq!(check(&laggards(1, 20), QUEUE, &[0.04, 3.0]), (16, None), "one peer has little room itself");
    }

    #[test]
    fn a_train_that_only_displaces_one_of_two_children_shows_no_room() {
        assert_eq!(check(&laggards(1, 1), Duration::ZERO, &[0.8]), (2, Some(OUT)));
        assert_eq!(check(&laggards(1, 1), Duration::ZERO, &[1.5]), (8, None));
    }

    #[test]
    fn an_only_child_has_a_slow_path_if_a_train_gets_much_more_than_the_child() {
        assert_eq!(check(&laggards(1, 0), Duration::ZERO, &[0.5]), (2, Some(OUT)));
        assert_eq!(check(&laggards(1, 0), Duration::ZERO, &[4.0]), (8, None));
    }
}
