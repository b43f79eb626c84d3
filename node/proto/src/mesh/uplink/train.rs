//! A packet train: a burst of large probes to one peer. The spacing of the responses gives the path's bandwidth.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use crate::mesh::{
    Control,
    message::{Probe, Probed},
};

/// Bytes of one probe.
const PROBE_BYTES: u32 = 32 * 1024;
/// Bytes of one probe of a [gentle](Train::gentle) train.
const GENTLE_PROBE_BYTES: u32 = 8 * 1024;
/// The longest queueing delay that a gentle train may build up.
pub(super) const GENTLE_QUEUE_MAX: Duration = Duration::from_millis(10);
/// Bytes at the start of a train that are not timed. They only fill the buffers.
const UNTIMED_BYTES: u32 = 2 * PROBE_BYTES;
/// Number of probes sent at the start. Beyond twice [`UNTIMED_BYTES`], only responses within [`GROWTH_TIME`] allow more probes,
/// so a slow path gets a short train.
const INITIAL_PROBES: u32 = 4;
const GROWTH_TIME: Duration = Duration::from_millis(125);
/// How long the timed probes should take at the expected rate.
const TIMED_DURATION: Duration = Duration::from_millis(30);
/// Minimum and maximum number of timed bytes.
const TIMED_BYTES: (u32, u32) = (6 * PROBE_BYTES, 24 * PROBE_BYTES);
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
    probe_bytes: u32,
    /// The train adds probes to its queue only while the queueing delay is below this.
    queue_max: Duration,
    /// The number of probes in the whole train.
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
    /// A train long enough to time a path that carries `expected` bytes a second. It competes with the tracks for the path.
    pub(super) fn new(now: Instant, to: PeerId, expected: u64, rng: &mut fastrand::Rng) -> Self {
        let timed = (expected as f64 * TIMED_DURATION.as_secs_f64()) as u32;
        Self {
            to,
            nonce: TRAIN_NONCE_BIT | (u64::from(rng.u32(..)) << 16),
            sent: now,
            probe_bytes: PROBE_BYTES,
            queue_max: Duration::MAX,
            pieces: (UNTIMED_BYTES + timed.clamp(TIMED_BYTES.0, TIMED_BYTES.1)) / PROBE_BYTES,
            allowed: INITIAL_PROBES,
            issued: 0,
            answered: 0,
            timing_start: None,
            last: AnswerTime { local: now, remote_ms: 0 },
        }
    }

    /// The same bytes in smaller probes, which keep the queue short. Tracks on the path are hardly delayed. Behind a queue of
    /// other traffic, such a train measures too little.
    pub(super) const fn gentle(self) -> Self {
        let (probe_bytes, queue_max) = (GENTLE_PROBE_BYTES, GENTLE_QUEUE_MAX);
        Self { probe_bytes, queue_max, pieces: self.pieces * (PROBE_BYTES / probe_bytes), ..self }
    }

    /// The number of probes that are not timed.
    const fn untimed(&self) -> u32 {
        UNTIMED_BYTES / self.probe_bytes
    }

    /// The messages to send now.
    pub(super) fn take_probes(&mut self) -> impl Iterator<Item = (PeerId, Control)> + use<> {
        let first = std::mem::replace(&mut self.issued, self.allowed);
        let (to, nonces) = (self.to, self.nonce + u64::from(first)..self.nonce + u64::from(self.allowed));
        let bytes = self.probe_bytes as usize;
        nonces.map(move |nonce| (to, Control::Probe(Probe { nonce, reach: false, padding: vec![0; bytes] })))
    }

    pub(super) fn on_answer(&mut self, now: Instant, from: PeerId, answer: &Probed) {
        // Responses arrive in order, since they share a stream.
        if from == self.to && self.answered < self.issued && answer.nonce == self.nonce + u64::from(self.answered) {
            self.answered += 1;
            if now < self.sent + GROWTH_TIME || self.allowed < 2 * self.untimed() {
                let queue = now.saturating_duration_since(self.last.local) * (self.allowed - self.answered + 2);
                self.allowed = self.pieces.min(self.allowed + if queue < self.queue_max { 2 } else { 1 });
            }
            self.last = AnswerTime { local: now, remote_ms: answer.unix_ms };
            if self.answered == self.untimed() {
                self.timing_start = Some(self.last);
            }
        }
    }

    /// The time at which the train ends even if responses are missing.
    pub(super) fn deadline(&self) -> Instant {
        self.sent + if self.answered > self.untimed() { ANSWERED_TIMEOUT } else { UNANSWERED_TIMEOUT }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.answered == self.allowed || now >= self.deadline()
    }

    /// The time that the first probes spent in queues: their delay beyond what their bytes explain.
    pub(super) fn queued(&self) -> Duration {
        let sending = Duration::from_secs_f64(f64::from(UNTIMED_BYTES) / self.rate().max(1) as f64);
        self.timing_start.map_or(UNANSWERED_TIMEOUT, |timing_start| {
            timing_start.local.saturating_duration_since(self.sent).saturating_sub(sending)
        })
    }

    /// Bytes a second that reached the peer. Responses may arrive in a burst, so the whole train's duration caps the rate.
    pub(super) fn rate(&self) -> u64 {
        let per_second = |pieces: u32, took: Duration| {
            f64::from(pieces * self.probe_bytes) / took.max(Duration::from_millis(1)).as_secs_f64()
        };
        let most = 1.5 * per_second(self.answered, self.last.local.saturating_duration_since(self.sent));
        self.timing_start.map_or(0, |timing_start| {
            per_second(self.answered - self.untimed(), self.last.since(&timing_start)).min(most) as u64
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
            probe_bytes: PROBE_BYTES,
            queue_max: Duration::MAX,
            pieces: 12,
            allowed: 12,
            issued: 12,
            answered: 0,
            timing_start: None,
            last,
        };
        for piece in 0..12_u32 {
            let came = Duration::from_secs_f64(f64::from((piece + 1) * PROBE_BYTES) / carries);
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
            let together = |came: Duration| came.max(Duration::from_secs_f64(f64::from(12 * PROBE_BYTES) / carries));
            for train in [train(carries, |came| came), train(carries, together)] {
                assert!((train.rate() as f64 / carries - 1.0).abs() < 0.1, "{mbit}: {}", train.rate());
            }
        }
    }

    #[test]
    fn a_slow_path_gets_a_short_train_and_a_gentle_train_keeps_its_queue_short() {
        // Returns the KiB of the whole train, and the most KiB that were on their way at once.
        let sent = |mbit: f64, is_gentle: bool| {
            let (start, mut rng) = (Instant::now(), fastrand::Rng::with_seed(1));
            let mut train = Train::new(start, peer(1), u64::from(u32::MAX), &mut rng);
            train = if is_gentle { train.gentle() } else { train };
            let (each, mut queued) = (Duration::from_secs_f64(f64::from(train.probe_bytes) * 8e-6 / mbit), 0);
            while train.take_probes().count() > 0 || train.answered < train.issued {
                queued = queued.max(train.issued - train.answered);
                let nonce = train.nonce + u64::from(train.answered);
                let answer = Probed { nonce, unix_ms: 0, version: String::new(), reached: Vec::new() };
                train.on_answer(start + each * (train.answered + 1), peer(1), &answer);
            }
            assert!((train.rate() as f64 * 8e-6 / mbit - 1.0).abs() < 0.05, "{mbit}: {}", train.rate());
            [train.issued, queued].map(|probes| probes * train.probe_bytes / 1024)
        };
        assert_eq!([sent(100.0, false)[0], sent(1.0, false)[0]], [832, 128]);
        assert_eq!([sent(100.0, true)[0], sent(1.0, true)[0]], [832, 128]);
        assert!(sent(20.0, false)[1] > 256 && sent(20.0, true)[1] == 32);
    }

    #[test]
    fn a_peer_that_says_nothing_is_given_up_and_tells_nothing() {
        let train = Train { answered: 0, timing_start: None, ..train(1e6, |came| came) };
        assert!(!train.is_over(train.sent + UNANSWERED_TIMEOUT / 2) && train.is_over(train.sent + UNANSWERED_TIMEOUT));
        assert_eq!(train.rate(), 0);
    }
}
