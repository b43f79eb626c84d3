//! A packet train: a burst of large probes to one peer. The spacing of the responses gives the path's bandwidth.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use crate::mesh::{
    Control,
    message::{Probe, Probed},
};

/// Bytes of one probe.
const PROBE_BYTES: usize = 32 * 1024;
/// Number of untimed probes at the start of a train. They only fill the buffers.
const UNTIMED_PROBES: u32 = 2;
/// Number of probes sent at the start. Each response within [`GROWTH_TIME`] allows more probes, so a slow path gets
/// a short train.
const INITIAL_PROBES: u32 = 4;
const GROWTH_TIME: Duration = Duration::from_millis(125);
/// How long the timed probes should take at the expected rate. Also the longest queueing delay that a train may build up.
const TIMED_DURATION: Duration = Duration::from_millis(30);
/// Minimum and maximum number of timed probes.
const TIMED_MIN: u32 = 6;
const TIMED_MAX: u32 = 24;
/// Timeout for a train once a timed probe has been answered.
const ANSWERED_TIMEOUT: Duration = Duration::from_millis(250);
/// Timeout for a train while no timed probe has been answered.
const UNANSWERED_TIMEOUT: Duration = Duration::from_secs(1);
/// The nonce bit that distinguishes train probes from a user's pings.
const TRAIN_NONCE_BIT: u64 = 1 << 63;

/// Probes that are on their way to one peer.
#[derive(Debug)]
pub(super) struct Train {
    to: PeerId,
    nonce: u64,
    sent: Instant,
    pieces: u32,
    /// The number of probes that may be sent so far; grows with each early response.
    allowed: u32,
    issued: u32,
    answered: u32,
    /// Time of the answer to the last untimed probe.
    timing_start: Option<AnswerTime>,
    /// Time of the latest answer.
    last: AnswerTime,
}

/// The time of an answer, by this node's clock and by the peer's clock.
#[derive(Debug, Clone, Copy)]
struct AnswerTime {
    local: Instant,
    remote_ms: u64,
}

impl AnswerTime {
    /// The time since `then`, by whichever clock shows more: queues can compress the spacing in either direction.
    fn since(&self, then: &Self) -> Duration {
        let remote = Duration::from_millis(self.remote_ms.saturating_sub(then.remote_ms));
        self.local.saturating_duration_since(then.local).max(remote.min(UNANSWERED_TIMEOUT))
    }
}

impl Train {
    /// A train long enough to time a path that carries `expected` bytes a second.
    pub(super) fn new(now: Instant, to: PeerId, expected: u64, rng: &mut fastrand::Rng) -> Self {
        let timed = (expected as f64 * TIMED_DURATION.as_secs_f64() / PROBE_BYTES as f64) as u32;
        let pieces = UNTIMED_PROBES + timed.clamp(TIMED_MIN, TIMED_MAX);
        let nonce = TRAIN_NONCE_BIT | (u64::from(rng.u32(..)) << 16);
        Self {
            to,
            nonce,
            sent: now,
            pieces,
            allowed: INITIAL_PROBES,
            issued: 0,
            answered: 0,
            timing_start: None,
            last: AnswerTime { local: now, remote_ms: 0 },
        }
    }

    /// The messages to send now.
    pub(super) fn take_probes(&mut self) -> impl Iterator<Item = (PeerId, Control)> + use<> {
        let first = std::mem::replace(&mut self.issued, self.allowed);
        let (to, nonces) = (self.to, self.nonce + u64::from(first)..self.nonce + u64::from(self.allowed));
        nonces.map(move |nonce| (to, Control::Probe(Probe { nonce, reach: false, padding: vec![0; PROBE_BYTES] })))
    }

    pub(super) fn on_answer(&mut self, now: Instant, from: PeerId, answer: &Probed) {
        // Responses arrive in order, since they share a stream.
        if from == self.to && self.answered < self.issued && answer.nonce == self.nonce + u64::from(self.answered) {
            self.answered += 1;
            if now < self.sent + GROWTH_TIME {
                // Track data waits behind the queued probes. So add probes to the queue only while the queue is short.
                let queue = now.saturating_duration_since(self.last.local) * (self.allowed - self.answered);
                self.allowed = self.pieces.min(self.allowed + if queue < TIMED_DURATION { 2 } else { 1 });
            }
            self.last = AnswerTime { local: now, remote_ms: answer.unix_ms };
            if self.answered == UNTIMED_PROBES {
                self.timing_start = Some(self.last);
            }
        }
    }

    /// The time at which the train ends even if responses are missing.
    pub(super) fn deadline(&self) -> Instant {
        self.sent + if self.answered > UNTIMED_PROBES { ANSWERED_TIMEOUT } else { UNANSWERED_TIMEOUT }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.answered == self.allowed || now >= self.deadline()
    }

    /// The time that the first probes spent in queues: their delay beyond what their bytes explain.
    pub(super) fn queued(&self) -> Duration {
        let sending =
            Duration::from_secs_f64(f64::from(UNTIMED_PROBES) * PROBE_BYTES as f64 / self.rate().max(1) as f64);
        self.timing_start.map_or(UNANSWERED_TIMEOUT, |timing_start| {
            timing_start.local.saturating_duration_since(self.sent).saturating_sub(sending)
        })
    }

    /// Bytes a second that reached the peer. Responses may arrive in a burst, so the whole train's duration caps the rate.
    pub(super) fn rate(&self) -> u64 {
        let per_second = |pieces: u32, took: Duration| {
            f64::from(pieces) * PROBE_BYTES as f64 / took.max(Duration::from_millis(1)).as_secs_f64()
        };
        let most = 1.5 * per_second(self.answered, self.last.local.saturating_duration_since(self.sent));
        self.timing_start.map_or(0, |timing_start| {
            per_second(self.answered - UNTIMED_PROBES, self.last.since(&timing_start)).min(most) as u64
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::peer, *};

    /// A train over an uplink of `carries` bytes a second. `heard` maps the arrival of a probe to that of its answer.
    fn train(carries: f64, heard: impl Fn(Duration) -> Duration) -> Train {
        let (sent, to) = (Instant::now(), peer(1));
        let last = AnswerTime { local: sent, remote_ms: 0 };
        let mut train = Train {
            to,
            nonce: TRAIN_NONCE_BIT,
            sent,
            pieces: 12,
            allowed: 12,
            issued: 12,
            answered: 0,
            timing_start: None,
            last,
        };
        for piece in 0..12_u32 {
            let came = Duration::from_secs_f64(f64::from(piece + 1) * PROBE_BYTES as f64 / carries);
            let (nonce, unix_ms) = (TRAIN_NONCE_BIT + u64::from(piece), 1_000_000 + came.as_millis() as u64);
            let answer = Probed { nonce, unix_ms, version: String::new(), reached: Vec::new() };
            train.on_answer(sent + heard(came), peer(2), &answer);
            train.on_answer(sent + heard(came), to, &answer);
        }
        train
    }

    #[test]
    fn the_rate_of_an_uplink_is_found_even_if_the_answers_are_bunched() {
        for mbit in [5.0, 20.0, 100.0] {
            let carries = mbit * 125_000.0;
            let together = |came: Duration| came.max(Duration::from_secs_f64(12.0 * PROBE_BYTES as f64 / carries));
            for train in [train(carries, |came| came), train(carries, together)] {
                assert!((train.rate() as f64 / carries - 1.0).abs() < 0.1, "{mbit}: {}", train.rate());
            }
        }
    }

    #[test]
    fn a_slow_path_gets_a_short_train_and_a_short_queue() {
        // Returns the number of probes, and the most that were on their way at once.
        let sent = |each: Duration| {
            let (start, mut rng) = (Instant::now(), fastrand::Rng::with_seed(1));
            let mut train = Train::new(start, peer(1), u64::from(u32::MAX), &mut rng);
            let (mut count, mut queued) = (train.take_probes().count(), 0);
            while train.answered < train.issued {
                let nonce = train.nonce + u64::from(train.answered);
                let answer = Probed { nonce, unix_ms: 0, version: String::new(), reached: Vec::new() };
                train.on_answer(start + each * (train.answered + 1), peer(1), &answer);
                count += train.take_probes().count();
                queued = queued.max(train.issued - train.answered);
            }
            (count as u32, queued)
        };
        assert_eq!([2, 13, 200].map(Duration::from_millis).map(sent), [(26, 15), (13, 4), (4, 3)]);
    }

    #[test]
    fn a_peer_that_says_nothing_is_given_up_and_tells_nothing() {
        let train = Train { answered: 0, timing_start: None, ..train(1e6, |came| came) };
        assert!(!train.is_over(train.sent + UNANSWERED_TIMEOUT / 2) && train.is_over(train.sent + UNANSWERED_TIMEOUT));
        assert_eq!(train.rate(), 0);
    }
}
