//! A packet train: a burst of large probes. The spacing of the responses gives the bandwidth.
//!
//! A train to one peer measures the narrowest link on that path. A train with *lanes* to several peers measures the link that
//! their paths share, which is this node's uplink.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use crate::mesh::{
    Control,
    message::{Probe, Probed},
};

/// Bytes of one probe of a train with a single lane.
const PROBE_BYTES: u32 = 32 * 1024;
/// Number of probes in a [spread](Train::spread) train.
const SPREAD_PROBES: u32 = 32;
/// Bytes at the start of a train that are not timed. They only fill the buffers.
const UNTIMED_BYTES: u32 = 2 * PROBE_BYTES;
/// Least number of probes sent at the start. Beyond twice [`UNTIMED_BYTES`], only responses within [`GROWTH_TIME`] allow more probes,
/// so a slow path gets a short train.
const INITIAL_PROBES: u32 = 4;
const GROWTH_TIME: Duration = Duration::from_millis(125);
/// How long the timed probes should take at the expected rate.
const TIMED_DURATION: Duration = Duration::from_millis(30);
/// Minimum and maximum number of timed bytes.
const TIMED_BYTES: (u32, u32) = (6 * PROBE_BYTES, 24 * PROBE_BYTES);
/// Timeout for a train once enough timed probes have been answered.
const ANSWERED_TIMEOUT: Duration = Duration::from_millis(250);
/// Timeout for a train until then.
const UNANSWERED_TIMEOUT: Duration = Duration::from_secs(1);
/// The nonce bit that distinguishes this model's probes from a user's pings.
pub(super) const TRAIN_NONCE_BIT: u64 = 1 << 63;

/// The probes of a train that go to one peer.
#[derive(Debug)]
struct Lane {
    to: PeerId,
    /// The number of probes that may be sent so far; grows with each early response.
    allowed: u32,
    issued: u32,
    answered: u32,
    /// The peer's clock at its first answer since the timing began.
    timed_from_ms: Option<u64>,
}

/// Probes that are on their way.
#[derive(Debug)]
pub(super) struct Train {
    lanes: Vec<Lane>,
    nonce: u64,
    sent: Instant,
    probe_bytes: u32,
    /// The number of probes in the whole train.
    pieces: u32,
    /// Time of the answer to the last untimed probe.
    timing_start: Option<Instant>,
    /// Time of the latest answer.
    last: Instant,
    /// The duration of the timed probes, by whichever clock shows more: queues can compress the spacing in either direction.
    timed_for: Duration,
    /// The best rate at the end of a lane. Afterwards only slower lanes run, and these may leave the uplink idle.
    best: u64,
}

impl Train {
    /// A train long enough to time a path that carries `expected` bytes a second. It competes with the tracks for the path.
    pub(super) fn new(now: Instant, to: PeerId, expected: u64, rng: &mut fastrand::Rng) -> Self {
        Self::of(now, &[to], expected, (INITIAL_PROBES, PROBE_BYTES), rng)
    }

    /// The same bytes, spread over `peers`. Each answer releases probes to its sender, so a slow peer gets few.
    pub(super) fn spread(now: Instant, peers: &[PeerId], expected: u64, rng: &mut fastrand::Rng) -> Self {
        let probe_bytes = train_bytes(expected) / SPREAD_PROBES;
        Self::of(now, peers, expected, (INITIAL_PROBES.max(UNTIMED_BYTES / probe_bytes), probe_bytes), rng)
    }

    fn of(
        now: Instant,
        peers: &[PeerId],
        expected: u64,
        (initial, probe_bytes): (u32, u32),
        rng: &mut fastrand::Rng,
    ) -> Self {
        let allowed = initial.div_ceil(peers.len().max(1) as u32);
        Self {
            lanes: peers
                .iter()
                .map(|to| Lane { to: *to, allowed, issued: 0, answered: 0, timed_from_ms: None })
                .collect(),
            nonce: TRAIN_NONCE_BIT | (u64::from(rng.u32(..)) << 16),
            sent: now,
            probe_bytes,
            pieces: train_bytes(expected) / probe_bytes,
            timing_start: None,
            last: now,
            timed_for: Duration::ZERO,
            best: 0,
        }
    }

    /// The number of probes that are not timed.
    const fn untimed(&self) -> u32 {
        UNTIMED_BYTES.div_ceil(self.probe_bytes)
    }

    fn allowed(&self) -> u32 {
        self.lanes.iter().map(|lane| lane.allowed).sum()
    }

    fn answered(&self) -> u32 {
        self.lanes.iter().map(|lane| lane.answered).sum()
    }

    /// The messages to send now.
    pub(super) fn take_probes(&mut self) -> impl Iterator<Item = (PeerId, Control)> {
        let nonce = self.nonce;
        let bytes = self.probe_bytes as usize;
        self.lanes.iter_mut().flat_map(move |lane| {
            let to = lane.to;
            let numbers = std::mem::replace(&mut lane.issued, lane.allowed)..lane.allowed;
            let nonces = numbers.map(move |number| nonce + u64::from(number));
            nonces.map(move |nonce| (to, Control::Probe(Probe { nonce, reach: false, padding: vec![0; bytes] })))
        })
    }

    pub(super) fn on_answer(&mut self, now: Instant, from: PeerId, answer: &Probed) {
        let allowed = self.allowed();
        let answered = self.answered() + 1;
        let untimed = self.untimed();
        // A peer's responses arrive in order, since they share a stream.
        let Some(lane) = self.lanes.iter_mut().find(|lane| {
            lane.to == from && lane.answered < lane.issued && answer.nonce == self.nonce + u64::from(lane.answered)
        }) else {
            return;
        };
        lane.answered += 1;
        // Probes that wait in other lanes may never be answered in time.
        let certain = answered + lane.allowed - lane.answered;
        if now < self.sent + GROWTH_TIME || certain < 2 * untimed {
            let grows = now < self.sent + GROWTH_TIME;
            lane.allowed += self.pieces.saturating_sub(allowed).min(1 + u32::from(grows));
        }
        self.last = now;
        if answered >= untimed {
            let local = now.saturating_duration_since(*self.timing_start.get_or_insert(now));
            let remote_ms = answer.unix_ms.saturating_sub(*lane.timed_from_ms.get_or_insert(answer.unix_ms));
            self.timed_for = self.timed_for.max(local).max(Duration::from_millis(remote_ms).min(UNANSWERED_TIMEOUT));
        }
        if lane.answered == lane.allowed {
            self.best = self.rate();
        }
    }

    /// The time at which the train ends even if responses are missing.
    pub(super) fn deadline(&self) -> Instant {
        // Lanes answer in bunches, so they need more bytes for a fair time.
        let is_timed =
            self.answered() * self.probe_bytes >= UNTIMED_BYTES + PROBE_BYTES * self.lanes.len().min(2) as u32;
        self.sent + if is_timed { ANSWERED_TIMEOUT } else { UNANSWERED_TIMEOUT }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.answered() == self.allowed() || now >= self.deadline()
    }

    /// Bytes a second that reached the peers. Responses may arrive in a burst, so the whole train's duration caps the rate.
    pub(super) fn rate(&self) -> u64 {
        let most = 1.5 * self.per_second(self.answered(), self.last.saturating_duration_since(self.sent));
        let timed = self.per_second(self.answered().saturating_sub(self.untimed()), self.timed_for);
        self.best.max(timed.min(most) as u64)
    }

    /// The rate of `pieces` probes in the time `took`, in bytes per second.
    fn per_second(&self, pieces: u32, took: Duration) -> f64 {
        f64::from(pieces * self.probe_bytes) / took.max(Duration::from_millis(1)).as_secs_f64()
    }
}

/// The size of a train for a path that carries `expected` bytes a second.
fn train_bytes(expected: u64) -> u32 {
    let timed = (expected as f64 * TIMED_DURATION.as_secs_f64()) as u32;
    UNTIMED_BYTES + timed.clamp(TIMED_BYTES.0, TIMED_BYTES.1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{super::tests::peer, *};

    const MBIT: f64 = 125_000.0;
    const FAST: u64 = u32::MAX as u64;

    /// The result of a train.
    struct Run {
        mbit: f64,
        /// The KiB that each peer was sent.
        sent: Vec<u32>,
    }

    /// Runs a train through an uplink and then a path for each lane, with these Mbit/s. `heard` maps the arrival of a probe
    /// to that of its answer.
    fn run(start: Instant, mut train: Train, uplink: f64, paths: &[f64], heard: impl Fn(Duration) -> Duration) -> Run {
        let bytes = train.probe_bytes;
        let time = |mbit: f64| Duration::from_secs_f64(f64::from(bytes) / mbit / MBIT);
        let (mut now, mut uplink_free) = (Duration::ZERO, Duration::ZERO);
        let (mut paths_free, mut answers) = (vec![now; paths.len()], BTreeMap::new());
        loop {
            for (to, probe) in train.take_probes() {
                let (lane, Control::Probe(Probe { nonce, .. })) = (usize::from(to.key_bytes()[0]), probe) else {
                    panic!()
                };
                uplink_free = uplink_free.max(now) + time(uplink);
                paths_free[lane] =
                    uplink_free.max(paths_free[lane].max(uplink_free - time(uplink)) + time(paths[lane]));
                let unix_ms = 1_000_000 * lane as u64 + paths_free[lane].as_millis() as u64;
                let answer = Probed { nonce, unix_ms, version: String::new(), reached: Vec::new() };
                answers.insert((heard(paths_free[lane]), to, nonce), answer);
            }
            let Some(((at, from, _), answer)) = answers.pop_first().filter(|((at, ..), _)| !train.is_over(start + *at))
            else {
                let sent = train.lanes.iter().map(|lane| lane.issued * bytes / 1024).collect();
                return Run { mbit: train.rate() as f64 / MBIT, sent };
            };
            now = at;
            train.on_answer(start + now, peer(99), &answer);
            train.on_answer(start + now, from, &answer);
        }
    }

    fn begin() -> (Instant, fastrand::Rng) {
        (Instant::now(), fastrand::Rng::with_seed(1))
    }

    #[test]
    fn the_rate_of_an_uplink_is_found_even_if_the_answers_are_bunched() {
        let (start, mut rng) = begin();
        for mbit in [5.0, 20.0, 100.0] {
            let first_window = Duration::from_secs_f64(f64::from(INITIAL_PROBES * PROBE_BYTES) / mbit / MBIT);
            for held_until in [Duration::ZERO, first_window] {
                let found =
                    run(start, Train::new(start, peer(0), 0, &mut rng), mbit, &[mbit], |came| came.max(held_until));
                assert!((found.mbit / mbit - 1.0).abs() < 0.1, "{mbit}: {}", found.mbit);
            }
        }
    }

    #[test]
    fn a_slow_path_gets_a_short_train() {
        let sent = |mbit: f64| {
            let (start, rng) = &mut begin();
            let found = run(*start, Train::new(*start, peer(0), FAST, rng), mbit, &[mbit], |came| came);
            assert!((found.mbit / mbit - 1.0).abs() < 0.05, "{mbit}: {}", found.mbit);
            found.sent[0]
        };
        assert_eq!([100.0, 1.0].map(sent), [832, 128]);
    }

    #[test]
    fn one_fast_lane_measures_the_uplink_and_slow_lanes_get_little() {
        let (start, mut rng) = begin();
        for _ in 0..200 {
            let uplink = 5.0 + 95.0 * rng.f64();
            let (mut paths, fast) = ([0; 4].map(|_| uplink * (0.01 + 0.1 * rng.f64())), rng.usize(..4));
            paths[fast] = uplink;
            let train = Train::spread(start, &[0, 1, 2, 3].map(peer), (uplink * MBIT) as u64, &mut rng);
            let found = run(start, train, uplink, &paths, |came| came);
            assert!((0.7..1.3).contains(&(found.mbit / uplink)), "{paths:?}: {}", found.mbit);
            assert_eq!(found.sent.iter().max(), Some(&found.sent[fast]), "{paths:?}");
        }
    }

    #[test]
    fn a_peer_that_says_nothing_is_given_up_and_tells_nothing() {
        let (start, mut rng) = begin();
        let train = Train::new(start, peer(0), 0, &mut rng);
        assert!(!train.is_over(start + UNANSWERED_TIMEOUT / 2) && train.is_over(start + UNANSWERED_TIMEOUT));
        assert_eq!(train.rate(), 0);
    }
}
