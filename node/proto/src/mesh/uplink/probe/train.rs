//! A packet train: a short transfer of padding to or from several partners at once.
//!
//! Each partner has a *lane* with a window of its own, so a slow partner takes little. The lanes share only this node's link.
//! Their total rate is therefore a lower bound of that link, and equals it if the partners together are faster.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use super::message::{Direction, ProbeMessage, Request};

/// Least and greatest padding of a message. The least fills one Ethernet frame.
const MESSAGE_BYTES_MIN: u64 = 1_300;
pub(super) const MESSAGE_BYTES_MAX: u64 = 32 * 1024;
/// A lane's window is this fraction of what the lane has delivered. So the window grows as in slow start, while a queue holds
/// a quarter of the train's time at most.
const WINDOW_DIVISOR: u64 = 4;
/// The start of a train is not timed: windows are still growing, and a traffic shaper lets a burst pass at any rate.
const WARM_UP: Duration = Duration::from_millis(100);
/// The round trips in which a window grows from two messages to a hundred. They prolong the warm-up.
const WARM_UP_ROUND_TRIPS: u32 = 20;
/// The timed part lasts this long, and has at least this many bytes.
const TIMED: Duration = Duration::from_millis(250);
const TIMED_BYTES_MIN: u64 = 48 * 1024;
/// On a fast link, this many bytes end the warm-up and the timed part early.
const PART_BYTES_MAX: u64 = 1 << 20;
/// More than any lane sends: both parts, and a full window.
pub(super) const TRAIN_BYTES_MAX: u64 = 3 * PART_BYTES_MAX;
/// A train that has not ended by then has no result. It suffices for links of 100 kbit/s.
const TIMEOUT: Duration = Duration::from_secs(6);

/// The messages to one partner.
#[derive(Debug)]
struct Lane {
    to: PeerId,
    delivered: u64,
    /// The padding of each unanswered request, the oldest first.
    in_flight: VecDeque<u64>,
    /// Whether the lane has delivered anything in the timed part.
    is_timed: bool,
}

/// A train in progress.
#[derive(Debug)]
pub(super) struct Train {
    pub(super) id: u32,
    direction: Direction,
    lanes: Vec<Lane>,
    began: Instant,
    rtt: Duration,
    warm_until: Instant,
    delivered: u64,
    /// The time of each response after the warm-up, with the bytes delivered until then.
    timed: Vec<(Instant, u64)>,
}

impl Train {
    /// Begins a train to `partners`, whose paths have the round-trip time `rtt`.
    pub(super) fn new(now: Instant, id: u32, direction: Direction, partners: &[PeerId], rtt: Duration) -> Self {
        let lane = |to: &PeerId| Lane { to: *to, delivered: 0, in_flight: VecDeque::new(), is_timed: false };
        let warm_until = now + (WARM_UP + rtt * WARM_UP_ROUND_TRIPS).min(TIMEOUT / 2);
        let lanes = partners.iter().map(lane).collect();
        Self { id, direction, lanes, began: now, rtt, warm_until, delivered: 0, timed: Vec::new() }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.began + TIMEOUT
    }

    pub(super) fn partners(&self) -> impl Iterator<Item = PeerId> {
        self.lanes.iter().map(|lane| lane.to)
    }

    /// Whether `partner` has contributed to the [rate](Train::rate).
    pub(super) fn has_timed(&self, partner: &PeerId) -> bool {
        self.lanes.iter().any(|lane| lane.to == *partner && lane.is_timed)
    }

    /// The requests that the windows allow now.
    pub(super) fn take_requests(&mut self) -> Vec<(PeerId, ProbeMessage)> {
        let mut requests = Vec::new();
        for lane in &mut self.lanes {
            let window = (lane.delivered / WINDOW_DIVISOR).max(2 * MESSAGE_BYTES_MIN);
            let bytes = (window / WINDOW_DIVISOR).clamp(MESSAGE_BYTES_MIN, MESSAGE_BYTES_MAX);
            while lane.in_flight.iter().sum::<u64>() + bytes <= window {
                lane.in_flight.push_back(bytes);
                let (wanted, padding) = match self.direction {
                    Direction::Up => (0, vec![0; bytes as usize]),
                    Direction::Down => (bytes as u32, Vec::new()),
                };
                requests.push((lane.to, ProbeMessage::Request(self.id, Request { wanted, padding })));
            }
        }
        requests
    }

    /// Records a response with `padding` bytes. Responses arrive in the order of their requests.
    pub(super) fn on_response(&mut self, now: Instant, from: PeerId, padding: usize) {
        let Some(lane) = self.lanes.iter_mut().find(|lane| lane.to == from) else { return };
        let Some(requested) = lane.in_flight.pop_front() else { return };
        if self.direction == Direction::Down && padding as u64 != requested {
            return;
        }
        lane.delivered += requested;
        self.delivered += requested;
        if now >= self.warm_until || self.delivered >= PART_BYTES_MAX {
            lane.is_timed = true;
            self.timed.push((now, self.delivered));
        }
    }

    /// Handles a refusal. Returns whether the train can go on: a partner that refuses at once only leaves its lane unused,
    /// while one that stops later has real traffic, which may have disturbed the whole train.
    pub(super) fn on_busy(&mut self, from: PeerId) -> bool {
        self.lanes.retain(|lane| lane.to != from || lane.delivered > 0);
        !self.lanes.is_empty() && self.partners().all(|partner| partner != from)
    }

    /// Bytes a second of the timed part; `None` until that part is complete.
    pub(super) fn rate(&self) -> Option<u64> {
        let (first, last) = self.timed.first().zip(self.timed.last())?;
        let bytes = last.1 - first.1;
        // What was in flight at the start must be at most a third of the timed part.
        let bytes_min = TIMED_BYTES_MIN.max(3 * first.1 / WINDOW_DIVISOR);
        let is_complete = bytes >= PART_BYTES_MAX || bytes >= bytes_min && last.0 >= first.0 + TIMED;
        if !is_complete {
            return None;
        }
        // A response can be late, and then arrives in a bunch with the next ones, but it is never early. So the true curve of
        // delivery is the upper envelope of the samples. This is its slope from the first third to the last.
        let starts = self.timed.iter().filter(|(_, delivered)| *delivered <= first.1 + bytes / 3);
        let ends = self.timed.iter().filter(|(_, delivered)| *delivered >= last.1 - bytes / 3);
        let slope_from = |start: &(Instant, u64)| ends.clone().map(|end| slope(*start, *end)).max();
        let rate = starts.filter_map(slope_from).min()?;
        // On a slow link, other messages can delay all responses of the first third. But there the first windows fill the link,
        // so the start of the train is a true sample too.
        let first_windows = 2 * MESSAGE_BYTES_MIN * self.lanes.len() as u64;
        let is_full_at_once = rate as f64 * self.rtt.as_secs_f64() <= first_windows as f64;
        if is_full_at_once { slope_from(&(self.began, 0)).min(Some(rate)) } else { Some(rate) }
    }
}

/// Bytes a second between two samples.
fn slope((began, before): (Instant, u64), (ended, after): (Instant, u64)) -> u64 {
    let took = ended.saturating_duration_since(began).max(Duration::from_micros(10));
    ((after - before) as f64 / took.as_secs_f64()) as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mesh::uplink::tests::peer;

    const MBIT: f64 = 125_000.0;

    /// A link behind a token bucket.
    struct Link {
        rate: f64,
        burst: f64,
        /// The time at which the bucket would be full again, in seconds.
        full_at: f64,
    }

    impl Link {
        /// When `bytes` that arrive at `at` have passed.
        fn pass(&mut self, at: f64, bytes: f64) -> f64 {
            self.full_at = self.full_at.max(at) + bytes / self.rate;
            at.max(self.full_at - self.burst / self.rate)
        }
    }

    /// Runs a train through the `own` link and then one link for each lane. The node reads its socket every `tick` seconds.
    /// Returns the rate, and the bytes sent.
    fn run(mut own: Link, mut paths: Vec<Link>, rtt: f64, tick: f64) -> (f64, u64) {
        let start = Instant::now();
        let partners: Vec<PeerId> = (0..paths.len() as u8).map(peer).collect();
        let mut train = Train::new(start, 1, Direction::Up, &partners, Duration::from_secs_f64(rtt));
        let (mut now, mut sent, mut responses) = (Duration::ZERO, 0, BTreeMap::new());
        loop {
            for (to, request) in train.take_requests() {
                let ProbeMessage::Request(_, Request { padding, .. }) = request else { panic!("{request:?}") };
                let left = own.pass(now.as_secs_f64(), padding.len() as f64);
                let answered = paths[usize::from(to.key_bytes()[0])].pass(left, padding.len() as f64) + rtt;
                sent += padding.len() as u64;
                responses.insert((Duration::from_secs_f64((answered / tick).ceil() * tick), sent), to);
            }
            let ((at, _), from) = responses.pop_first().expect("a window is never empty");
            now = at;
            assert!(now < TIMEOUT);
            train.on_response(start + now, from, 0);
            if let Some(rate) = train.rate() {
                return (rate as f64, sent);
            }
        }
    }

    #[test]
    fn a_train_finds_its_own_link_despite_bursts_slow_lanes_and_bunched_responses() {
        for seed in banyan_testkit::seeds(0..300) {
            let mut rng = fastrand::Rng::with_seed(seed);
            let rate = 0.5 * MBIT * 200_f64.powf(rng.f64());
            let burst = [0.0, 4_096.0, 65_536.0][rng.usize(..3)];
            let link = |rate| Link { rate, burst, full_at: 0.0 };
            let mut paths: Vec<Link> = (0..rng.usize(..4)).map(|_| link(rate * (0.02 + rng.f64()))).collect();
            paths.push(link(rate * 1.3));
            let (found, sent) = run(link(rate), paths, 0.002 * rng.f64(), 1e-5 + 0.003 * rng.f64());
            // A later train can correct a result that is too low, but not one that is too high.
            assert!((0.75..1.15).contains(&(found / rate)), "seed {seed}: {found} for {rate}");
            assert!(sent <= TRAIN_BYTES_MAX.min(160_000 + rate as u64), "seed {seed}: {sent} bytes for {rate}");
        }
    }

    #[test]
    fn only_a_refusal_at_the_start_lets_the_train_go_on() {
        let now = Instant::now();
        let mut train = Train::new(now, 1, Direction::Up, &[peer(0), peer(1)], Duration::ZERO);
        train.take_requests();
        train.on_response(now, peer(1), 0);
        assert!(train.on_busy(peer(0)) && train.on_busy(peer(0)));
        assert!(!train.on_busy(peer(1)));
    }

    #[test]
    fn responses_without_the_wanted_padding_deliver_nothing() {
        let now = Instant::now();
        let mut train = Train::new(now, 1, Direction::Down, &[peer(0)], Duration::ZERO);
        for _ in 0..1_000 {
            train.take_requests();
            train.on_response(now + TIMED, peer(0), 0);
        }
        assert_eq!((train.delivered, train.rate()), (0, None));
    }
}
