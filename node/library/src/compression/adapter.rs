//! Chooses the level of compression for one peer: higher while the link is the bottleneck, lower or off while the processors
//! are.
//!
//! The level follows the share of the time that the compressing threads are busy. That says nothing about processors
//! elsewhere on the path. So on a fast link, where they may be the limit, the adapter now and then tries the other of *off* and
//! the fastest level, and keeps the one that moves more data.

use std::time::{Duration, Instant};

use super::Encoding;

/// The levels of zstd that are used. Each takes about twice the time of the one before.
const LEVELS: [i32; 4] = [1, 3, 6, 9];
/// The level is reconsidered after this time.
const WINDOW: Duration = Duration::from_millis(100);
/// The level rises while the threads are busy for less than the first share of the time, and falls above the second.
const BUSY_SHARES: (f64, f64) = (1.0 / 12.0, 1.0 / 3.0);
/// A link counts as fast if one undisturbed thread would be busy for more than a share of the time to compress as many bytes
/// as it carries. The second share holds from [`SHORT_TRIAL_RATE`] on, the first below it.
const FAST_LINK_SHARES: (f64, f64) = (1.0 / 4.0, 1.0 / 16.0);
/// A trial sends about four pieces uncompressed. Below this rate, in bytes a second, that holds the transfer up for more than
/// 0.2 s, and is worth it only if the source can hardly keep up.
const SHORT_TRIAL_RATE: f64 = 20e6;
/// A link must seem fast for this many pieces. Buffers on the path swallow a few at any rate.
const FAST_LINK_PIECES: u32 = 12;
/// On a fast link, compression must raise the rate by this factor.
const GAIN_MIN: f64 = 1.1;
/// The time constant of the rates that are compared. On busy processors, single windows differ more than the levels do.
const RATE_TIME: Duration = Duration::from_secs(1);
/// The first and the longest pause between two trials. It doubles.
const TRIAL_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));

/// How hard to compress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(usize);

/// What it took to compress a piece, and what that gained.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// The level that was asked for.
    pub level: Level,
    /// The result.
    pub encoding: Encoding,
    /// The piece's size.
    pub plain_bytes: u64,
    /// Its size on the wire.
    pub wire_bytes: u64,
    /// By the wall clock, so that it grows when other work competes for the processors.
    pub time: Duration,
}

/// The level for one peer.
#[derive(Debug)]
pub struct Adapter {
    threads: usize,
    level: Level,
    window: Option<Window>,
    /// The rate of plain bytes with and without compression.
    rate_on: Average,
    rate_off: Average,
    /// The mean number of threads that were compressing in the last window.
    busy_threads: f64,
    next_trial: Option<Instant>,
    trial_pause: Duration,
}

/// An exponential moving average of a rate.
#[derive(Debug, Default)]
struct Average {
    bytes: f64,
    seconds: f64,
    updated: Option<Instant>,
}

/// The sums over the pieces that were sent since `begun`.
#[derive(Debug)]
struct Window {
    begun: Instant,
    pieces: u32,
    plain_bytes: u64,
    wire_bytes: u64,
    /// The plain bytes of the pieces that a higher level would shrink further.
    zstd_bytes: u64,
    time: Duration,
    /// The least time that a piece has taken, in seconds for each plain byte.
    best_time: f64,
}

impl Level {
    /// Only zeros are compressed.
    pub const OFF: Self = Self(0);
    /// The level to begin with.
    pub const FASTEST: Self = Self(1);
    const BEST: Self = Self(LEVELS.len());

    /// The level as zstd counts. `None` if it is off.
    pub(super) fn number(self) -> Option<i32> {
        Some(LEVELS[self.0.checked_sub(1)?])
    }
}

impl Average {
    fn add(&mut self, now: Instant, bytes: f64, seconds: f64) {
        let age = self.updated.replace(now).map_or(Duration::ZERO, |updated| now - updated);
        let weight = (-age.div_duration_f64(RATE_TIME)).exp();
        (self.bytes, self.seconds) = (weight * self.bytes + bytes, weight * self.seconds + seconds);
    }

    /// In bytes a second; 0 before the first measurement.
    fn rate(&self) -> f64 {
        if self.seconds > 0.0 { self.bytes / self.seconds } else { 0.0 }
    }
}

impl Window {
    const fn new(begun: Instant) -> Self {
        let (time, best_time) = (Duration::ZERO, f64::INFINITY);
        Self { begun, pieces: 0, plain_bytes: 0, wire_bytes: 0, zstd_bytes: 0, time, best_time }
    }

    /// Whether the link is fast, if these pieces were compressed at the fastest level.
    fn is_link_fast(&self, now: Instant) -> bool {
        let rate = self.wire_bytes as f64 / (now - self.begun).as_secs_f64();
        self.best_time * rate > if rate < SHORT_TRIAL_RATE { FAST_LINK_SHARES.0 } else { FAST_LINK_SHARES.1 }
    }
}

impl Adapter {
    /// An adapter for a node that compresses on up to `threads` threads.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        Self {
            threads,
            level: Level::FASTEST,
            window: None,
            rate_on: Average::default(),
            rate_off: Average::default(),
            busy_threads: 0.0,
            next_trial: None,
            trial_pause: TRIAL_PAUSES.0,
        }
    }

    /// The level for the next piece.
    #[must_use]
    pub const fn level(&self) -> Level {
        self.level
    }

    /// The number of pieces to read and compress ahead, so that the link does not wait for them.
    #[must_use]
    pub fn pieces_ahead(&self) -> usize {
        (2 + (2.0 * self.busy_threads) as usize).min(self.threads + 2)
    }

    /// Notes that a piece has been sent.
    pub fn on_sent(&mut self, now: Instant, cost: Cost) {
        // A window begins when a piece has left, and holds only pieces of the present level.
        let Some(window) = self.window.as_mut().filter(|_| cost.level == self.level) else {
            self.window = Some(Window::new(now));
            return;
        };
        window.plain_bytes += cost.plain_bytes;
        window.wire_bytes += cost.wire_bytes;
        window.zstd_bytes += if cost.encoding == Encoding::Zstd { cost.plain_bytes } else { 0 };
        window.time += cost.time;
        window.best_time = window.best_time.min(cost.time.as_secs_f64() / cost.plain_bytes as f64);
        window.pieces += 1;
        let is_in_doubt = self.level == Level::FASTEST && window.is_link_fast(now) && window.pieces < FAST_LINK_PIECES;
        if now >= window.begun + WINDOW && !is_in_doubt {
            let window = std::mem::replace(window, Window::new(now));
            self.level = self.next_level(now, &window);
        }
    }

    fn next_level(&mut self, now: Instant, window: &Window) -> Level {
        let seconds = (now - window.begun).as_secs_f64();
        let (plain, is_trial_due) = (window.plain_bytes as f64, self.next_trial.is_none_or(|due| due <= now));
        self.busy_threads = window.time.as_secs_f64() / seconds;
        if self.level == Level::OFF {
            self.rate_off.add(now, plain, seconds);
            return if is_trial_due || self.pays() { Level::FASTEST } else { Level::OFF };
        }
        self.rate_on.add(now, plain, seconds);
        if self.level == Level::FASTEST && window.is_link_fast(now) && (is_trial_due || !self.pays()) {
            self.next_trial = Some(now + self.trial_pause);
            self.trial_pause = (2 * self.trial_pause).min(TRIAL_PAUSES.1);
            return Level::OFF;
        }
        let busy_share = self.busy_threads / self.threads as f64;
        if busy_share > BUSY_SHARES.1 || 2 * window.zstd_bytes < window.plain_bytes {
            Level(self.level.0 - 1).max(Level::FASTEST)
        } else if busy_share < BUSY_SHARES.0 {
            Level(self.level.0 + 1).min(Level::BEST)
        } else {
            self.level
        }
    }

    fn pays(&self) -> bool {
        self.rate_on.rate() > GAIN_MIN * self.rate_off.rate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A model of a transfer. Rates are in MB a second.
    #[derive(Clone, Copy)]
    struct Path {
        link: f64,
        threads: usize,
        /// The size after the fastest level, as a share.
        ratio: f64,
        /// What the receiver can take of compressed and of plain data, in plain bytes.
        receiver: (f64, f64),
    }

    impl Path {
        /// The cost of a piece of 1 MB, and the time for which it occupies the bottleneck.
        fn piece(self, level: Level) -> (Cost, f64) {
            let (shrinks, step) = (level != Level::OFF && self.ratio < 1.0, level.0 as i32 - 1);
            let ratio = if shrinks { self.ratio * 0.95_f64.powi(step) } else { 1.0 };
            let time = if level == Level::OFF { 0.0 } else { 2_f64.powi(step) / if shrinks { 330.0 } else { 5000.0 } };
            let (encoding, receiver) =
                if shrinks { (Encoding::Zstd, self.receiver.0) } else { (Encoding::Plain, self.receiver.1) };
            let (wire_bytes, seconds) = ((ratio * 1e6) as u64, time);
            let cost =
                Cost { level, encoding, plain_bytes: 1_000_000, wire_bytes, time: Duration::from_secs_f64(seconds) };
            (cost, (ratio / self.link).max(time / self.threads as f64).max(1.0 / receiver))
        }

        /// The levels of the pieces of half a minute, if each is chosen two pieces ahead.
        fn levels(self) -> Vec<Level> {
            self.levels_with(|_| 1.0)
        }

        /// The same if each takes longer by a factor that depends on the time, in seconds.
        fn levels_with(self, slowdown: impl Fn(f64) -> f64) -> Vec<Level> {
            let (mut adapter, mut levels) = (Adapter::new(self.threads), vec![Level::FASTEST; 2]);
            let (start, mut seconds) = (Instant::now(), 0.0);
            while seconds < 30.0 {
                let (cost, time) = self.piece(levels[levels.len() - 2]);
                seconds += time * slowdown(seconds);
                adapter.on_sent(start + Duration::from_secs_f64(seconds), cost);
                levels.push(adapter.level());
            }
            levels
        }
    }

    #[test]
    fn every_path_gets_nearly_the_rate_of_its_best_level() {
        for link in [1.0, 4.0, 12.0, 120.0, 300.0, 1200.0, 3000.0] {
            for threads in [1, 2, 8] {
                for ratio in [0.3, 0.7, 1.0] {
                    for receiver in [(1e9, 1e9), (100.0, 150.0)] {
                        let path = Path { link, threads, ratio, receiver };
                        let best = (0..=LEVELS.len()).map(|it| 30.0 / path.piece(Level(it)).1).fold(0.0, f64::max);
                        let share = path.levels().len() as f64 / best;
                        assert!(share > 0.84, "{share} at {link} MB/s, {threads} threads, {ratio}, {receiver:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn compression_stays_off_although_the_rate_of_busy_receivers_varies() {
        let path = Path { link: 3000.0, threads: 2, ratio: 0.3, receiver: (80.0, 110.0) };
        let compressed_share = |seed| {
            let mut rng = fastrand::Rng::with_seed(seed);
            let factors: Vec<f64> = (0..300).map(|_| (2.0 * rng.f64() - 1.0).exp()).collect();
            let levels = path.levels_with(|seconds| factors[(10.0 * seconds) as usize]);
            levels.iter().filter(|level| **level != Level::OFF).count() as f64 / levels.len() as f64
        };
        let mean = (0..50).map(compressed_share).sum::<f64>() / 50.0;
        assert!(mean < 0.2, "{mean}");
    }

    #[test]
    fn neither_a_burst_nor_a_busy_machine_turns_compression_off_on_a_slow_link() {
        let (mut adapter, mut now) = (Adapter::new(2), Instant::now());
        let path = Path { link: 4.0, threads: 2, ratio: 0.3, receiver: (1e9, 1e9) };
        for number in 0..500 {
            let (cost, seconds) = path.piece(adapter.level());
            now += Duration::from_secs_f64(if number < 8 { seconds / 5.0 } else { seconds });
            adapter.on_sent(now, Cost { time: cost.time * if number % 4 == 0 { 8 } else { 20 }, ..cost });
            assert_ne!(adapter.level(), Level::OFF, "{number}");
        }
    }

    #[test]
    fn a_slow_link_gets_the_best_level_unless_the_data_does_not_shrink() {
        let slow = Path { link: 1.0, threads: 2, ratio: 0.3, receiver: (1e9, 1e9) };
        assert!(slow.levels().is_sorted() && slow.levels().ends_with(&[Level::BEST]));
        assert!(Path { ratio: 1.0, ..slow }.levels().iter().all(|level| *level == Level::FASTEST));
    }
}
