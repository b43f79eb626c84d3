//! Chooses the number of parallel connections to one peer, by hill climbing.
//!
//! One connection may be limited by a core, by a cloud's limit on each flow, or by one member of a bonded link. While all
//! connections are full, the [`Tuner`] doubles their number, or adds one if that was too many. It keeps them for as long as each
//! brings half of what an earlier one has carried. The rate is that of all uploads of the node, so a gain at the cost of its other peers does not count.

use std::time::{Duration, Instant};

use crate::piece::PIECE_BYTES;

/// Maximum number of connections that carry the pieces for one peer.
pub const CONNECTIONS_MAX: usize = 8;
/// The least size of a sample: (time, bytes for each connection). It must be large beside the buffers on the path.
const SAMPLE_MIN: (Duration, u64) = (Duration::from_millis(100), 512 * 1024);
/// A sample lasts at least this many times as long as its longest write, because only whole writes are counted.
const SAMPLE_WRITES: u32 = 2;
/// The connections are the bottleneck if all of them were full for this share of a sample.
const FULL_SHARE: f64 = 0.8;
/// This share of the bytes must have been waiting. A relay that is exactly as fast as its supply has full connections too.
const WAITING_SHARE: f64 = 0.5;
/// An added connection must raise the rate by this share of what each earlier one has carried.
const GAIN_SHARE: f64 = 0.5;
/// The time that the peer has to open a connection.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The first and the longest pause after a failure, in samples, and the factor by which it grows with each.
const PAUSE_SAMPLES: (u32, u32, u32) = (1, 256, 4);

/// How much more must be requested and offered ahead to keep `connections` busy: a piece for each further one. A depth that only
/// followed the rate would never let the rate grow.
#[must_use]
pub const fn extra_depth_bytes(connections: usize) -> u64 {
    connections.saturating_sub(1) as u64 * PIECE_BYTES as u64
}

/// The totals of an upload at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Totals {
    /// The moment.
    pub at: Instant,
    /// The bytes written to the peer.
    pub bytes: u64,
    /// Those of them whose whole piece was here already.
    pub waiting_bytes: u64,
    /// The bytes written to all peers.
    pub node_bytes: u64,
    /// The time for which all connections to the peer were full.
    pub full: Duration,
}

/// The number of connections for one peer.
#[derive(Debug)]
pub struct Tuner {
    /// The increases that are in effect, the latest last.
    steps: Vec<Step>,
    /// Whether the last trial has failed, so that the next adds only one.
    is_cautious: bool,
    /// The time that the last sample has taken.
    sample_time: Duration,
    phase: Phase,
    longest_write: Duration,
    pause_samples: u32,
    paused_until: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    count: usize,
    /// The rate that justifies the step, in bytes a second.
    rate_min: f64,
    is_proven: bool,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// The number has changed, and the connections are being opened or closed.
    Changing(Totals),
    /// Half a sample passes while buffers fill and congestion windows grow.
    Settling(Totals),
    Sampling(Totals),
}

impl Tuner {
    /// Begins with one connection.
    #[must_use]
    pub const fn new(totals: Totals) -> Self {
        Self {
            steps: Vec::new(),
            is_cautious: false,
            sample_time: Duration::ZERO,
            phase: Phase::Settling(totals),
            longest_write: Duration::ZERO,
            pause_samples: PAUSE_SAMPLES.0,
            paused_until: None,
        }
    }

    /// The number of connections to use.
    #[must_use]
    pub fn count(&self) -> usize {
        self.steps.last().map_or(1, |step| step.count)
    }

    /// The same without those that are on trial.
    #[must_use]
    pub fn proven_count(&self) -> usize {
        self.steps.iter().rfind(|step| step.is_proven).map_or(1, |step| step.count)
    }

    /// Notes that a write which `took` so long has ended, while there are `open` connections. A trial goes straight to the
    /// `usual` number, which other peers have needed.
    pub fn on_written(&mut self, now: Totals, took: Duration, open: usize, usual: usize) {
        self.longest_write = self.longest_write.max(took);
        let time_min = SAMPLE_MIN.0.max(self.longest_write * SAMPLE_WRITES);
        let has_passed = |from: Totals, divisor: u32| {
            now.at - from.at >= time_min / divisor
                && now.bytes - from.bytes >= SAMPLE_MIN.1 * open as u64 / u64::from(divisor)
        };
        self.phase = match self.phase {
            Phase::Changing(_) if open == self.count() => Phase::Settling(now),
            Phase::Changing(from) if open < self.count() && now.at - from.at >= OPEN_TIMEOUT => self.fail(now),
            Phase::Settling(from) if has_passed(from, 2) => Phase::Sampling(now),
            Phase::Sampling(from) if has_passed(from, 1) => self.judge(from, now, usual),
            _ => return,
        };
        self.longest_write = Duration::ZERO;
    }

    fn judge(&mut self, from: Totals, now: Totals, usual: usize) -> Phase {
        let (time, count) = (now.at - from.at, self.count());
        let [bytes, waiting_bytes, node_bytes] =
            [now.bytes - from.bytes, now.waiting_bytes - from.waiting_bytes, now.node_bytes - from.node_bytes]
                .map(|it| it as f64);
        let is_limited = now.full - from.full >= time.mul_f64(FULL_SHARE) && waiting_bytes >= WAITING_SHARE * bytes;
        self.sample_time = time;
        if let Some(step) = self.steps.last_mut() {
            let pays = node_bytes >= step.rate_min * time.as_secs_f64();
            if !pays && is_limited {
                return self.fail(now);
            }
            // Connections that wait for pieces are not to blame for a low rate. But a trial cannot show anything then.
            if !pays && !step.is_proven {
                return self.step_down(now);
            }
            // The pause stays as long as it is: where the processors are the limit, the rate varies so much that some trials
            // succeed by chance.
            self.is_cautious &= std::mem::replace(&mut step.is_proven, true);
        }
        if !is_limited || count == CONNECTIONS_MAX || self.paused_until.is_some_and(|until| now.at < until) {
            return Phase::Sampling(now);
        }
        let more = if self.is_cautious { count + 1 } else { usual.max(2 * count).min(CONNECTIONS_MAX) };
        let gain = GAIN_SHARE * (more - count) as f64 * bytes / count as f64;
        self.steps.push(Step { count: more, rate_min: (node_bytes + gain) / time.as_secs_f64(), is_proven: false });
        Phase::Changing(now)
    }

    /// Undoes the latest step, and pauses.
    fn step_down(&mut self, now: Totals) -> Phase {
        self.steps.pop();
        self.paused_until = Some(now.at + self.sample_time * self.pause_samples);
        Phase::Changing(now)
    }

    /// The same for a step that has failed. If it has added several connections, one is tried at once. Otherwise the next pause
    /// is longer.
    fn fail(&mut self, now: Totals) -> Phase {
        let (failed, phase) = (self.count(), self.step_down(now));
        self.is_cautious = true;
        if failed > self.count() + 1 {
            self.paused_until = None;
        } else {
            self.pause_samples = PAUSE_SAMPLES.1.min(self.pause_samples * PAUSE_SAMPLES.2);
        }
        phase
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates of a path, in bytes a second.
    #[derive(Debug, Clone, Copy)]
    struct Path {
        flow: f64,
        link: f64,
        /// The rate at which there are pieces to send.
        supply: f64,
        /// The node's full connections to other peers, on the same link.
        others: usize,
        /// The number of connections that the peer opens at most.
        granted: usize,
    }

    const OPEN: Path = Path { flow: 1e12, link: 1e12, supply: 1e12, others: 0, granted: CONNECTIONS_MAX };

    /// The number of open connections after each write of 10 ms, whose size varies by a tenth.
    fn counts(usual: usize, stretches: &[(Path, f64)]) -> Vec<usize> {
        let (mut rng, took) = (fastrand::Rng::with_seed(1), Duration::from_millis(10));
        let mut totals = Totals { at: Instant::now(), bytes: 0, waiting_bytes: 0, node_bytes: 0, full: Duration::ZERO };
        let (mut tuner, mut counts) = (Tuner::new(totals), Vec::new());
        for (path, seconds) in stretches {
            for _ in 0..(seconds * 100.0) as u32 {
                let open = tuner.count().min(path.granted);
                let each = path.flow.min(path.link / (open + path.others) as f64) * (0.95 + rng.f64() / 10.0);
                let bytes = (path.supply.min(each * open as f64) / 100.0) as u64;
                totals.at += took;
                totals.bytes += bytes;
                totals.node_bytes += bytes + (each * path.others as f64 / 100.0) as u64;
                if path.supply > each * open as f64 {
                    (totals.full, totals.waiting_bytes) = (totals.full + took, totals.waiting_bytes + bytes);
                }
                tuner.on_written(totals, took, open, usual);
                counts.push(open);
            }
        }
        counts
    }

    fn share_of(counts: &[usize], count: usize) -> f64 {
        counts.iter().filter(|other| **other == count).count() as f64 / counts.len() as f64
    }

    #[test]
    fn connections_are_added_until_the_link_is_full() {
        for flow in [1.25e6, 1e7, 6e8] {
            for needed in 1..=10 {
                let counts = counts(1, &[(Path { flow, link: flow * f64::from(needed), ..OPEN }, 100.0)]);
                // Doubling may overshoot.
                let enough = CONNECTIONS_MAX.min(needed as usize);
                let right: f64 = (enough..=enough * 4 / 3).map(|count| share_of(&counts, count)).sum();
                assert!(right > 0.9, "{needed} flows of {flow}");
            }
        }
    }

    #[test]
    fn one_connection_is_kept_unless_more_raise_the_rate_of_the_node() {
        let slow = Path { link: 1e6, ..OPEN };
        for (path, guess) in [(slow, 1), (slow, 8), (Path { others: 5, link: 1e7, ..OPEN }, 1)] {
            // The first trials take half a minute on so slow a link.
            assert!(share_of(&counts(guess, &[(path, 300.0)])[3000..], 1) > 0.97, "{path:?}");
        }
        assert_eq!(share_of(&counts(8, &[(Path { flow: 1e7, supply: 5e6, ..OPEN }, 30.0)]), 1), 1.0);
    }

    #[test]
    fn a_rate_that_varies_by_chance_causes_few_changes() {
        let mut rng = fastrand::Rng::with_seed(1);
        let stretches: Vec<_> = (0..600).map(|_| (Path { link: 1e8 * (1.0 + 2.0 * rng.f64()), ..OPEN }, 0.1)).collect();
        let changes = counts(1, &stretches).array_windows().filter(|[before, after]| before != after).count();
        assert!(changes < 30, "{changes}");
    }

    #[test]
    fn the_usual_number_is_reached_in_one_step() {
        let counts = counts(8, &[(Path { flow: 1e7, ..OPEN }, 10.0)]);
        assert!(counts.iter().all(|count| [1, 8].contains(count)) && share_of(&counts, 8) > 0.95);
    }

    #[test]
    fn connections_outlast_a_lack_of_pieces_but_not_a_link_that_has_become_slow() {
        let fast = Path { flow: 1e7, ..OPEN };
        let counts =
            counts(1, &[(fast, 10.0), (Path { supply: 1e6, ..fast }, 20.0), (Path { link: 5e6, ..fast }, 30.0)]);
        assert_eq!([counts[999], counts[2999], counts[5999]], [8, 8, 1]);
    }

    #[test]
    fn a_peer_that_has_refused_is_asked_again_later() {
        let fast = Path { flow: 1e7, ..OPEN };
        let counts = counts(1, &[(Path { granted: 1, ..fast }, 5.0), (fast, 20.0)]);
        assert_eq!([counts[499], counts[2499]], [1, 8]);
    }
}
