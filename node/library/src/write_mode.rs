//! Chooses between writes through the page cache and direct I/O.
//!
//! The kernel lets only one thread at a time write to a file through the cache. Direct writes run in parallel and cost
//! fewer cycles. But each waits for the disk, and the program that reads the file next finds the cache cold. So they are used
//! only while pieces pile up before the disk, and only if they were measured to be clearly faster there.

use std::time::Instant;

/// The writers are the bottleneck while this many bytes wait for them.
const BACKLOG_BYTES: u64 = 16 * 1024 * 1024;
/// The size of a sample.
const SAMPLE_BYTES: u64 = 32 * 1024 * 1024;
/// One sample in so many is taken of the slower mode. A cache is fast only until it is full.
const SAMPLES_PER_TRIAL: u32 = 16;
/// Direct writes must be faster by this factor.
const GAIN_MIN: f64 = 1.25;

/// How a large piece is written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WriteMode {
    /// Through the page cache.
    #[default]
    Cached,
    /// Past the page cache, as with `O_DIRECT`.
    Direct,
}

/// The mode for the writes of one download.
#[derive(Debug, Default)]
pub struct WriteModes {
    /// The mode to use while there is a backlog.
    sampled: WriteMode,
    /// The end of the last write, if that had the sampled mode and has left a backlog.
    backlog_since: Option<Instant>,
    /// The bytes and the seconds of the present sample.
    sample: (u64, f64),
    /// The latest rate of each mode, in bytes a second.
    rates: [f64; 2],
    samples: u32,
}

impl WriteModes {
    /// The mode for the next write, while `waiting_bytes` wait for the disk.
    #[must_use]
    pub const fn mode(&self, waiting_bytes: u64) -> WriteMode {
        if waiting_bytes < BACKLOG_BYTES { WriteMode::Cached } else { self.sampled }
    }

    /// Notes that `bytes` were written in `mode`, and that `waiting_bytes` are left.
    pub fn on_written(&mut self, now: Instant, (mode, bytes): (WriteMode, u64), waiting_bytes: u64) {
        let counts = mode == self.sampled && waiting_bytes >= BACKLOG_BYTES;
        let since = std::mem::replace(&mut self.backlog_since, counts.then_some(now));
        let Some(since) = since.filter(|_| mode == self.sampled) else { return };
        self.sample = (self.sample.0 + bytes, self.sample.1 + (now - since).as_secs_f64());
        if self.sample.0 < SAMPLE_BYTES {
            return;
        }
        let (bytes, seconds) = std::mem::take(&mut self.sample);
        self.rates[mode as usize] = bytes as f64 / seconds;
        let [cached, direct] = self.rates;
        let is_trial = self.samples.is_multiple_of(SAMPLES_PER_TRIAL);
        self.samples += 1;
        self.sampled = if (direct > GAIN_MIN * cached) == is_trial { WriteMode::Cached } else { WriteMode::Direct };
        self.backlog_since.take_if(|_| self.sampled != mode);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The share of direct writes among 2,000 of 4 MiB, with these rates of the two modes.
    fn direct_share(modes: &mut WriteModes, rates: [f64; 2], waiting_bytes: u64) -> f64 {
        let (mut now, bytes, mut direct) = (Instant::now(), 4 << 20, 0);
        modes.backlog_since = None;
        for _ in 0..2000 {
            let mode = modes.mode(waiting_bytes);
            direct += u32::from(mode == WriteMode::Direct);
            now += Duration::from_secs_f64(bytes as f64 / rates[mode as usize]);
            modes.on_written(now, (mode, bytes), waiting_bytes);
        }
        f64::from(direct) / 2000.0
    }

    #[test]
    fn writes_are_direct_only_during_a_backlog_and_while_that_is_clearly_faster() {
        let mut modes = WriteModes::default();
        assert_eq!(direct_share(&mut modes, [1e9, 5e9], BACKLOG_BYTES - 1), 0.0);
        assert!(direct_share(&mut modes, [1e9, 5e9], BACKLOG_BYTES) > 0.9);
        assert_eq!(direct_share(&mut modes, [1e9, 5e9], 0), 0.0);
        assert!(direct_share(&mut modes, [1e9, 1.1e9], BACKLOG_BYTES) < 0.1);
        assert!(direct_share(&mut modes, [1e8, 1e7], BACKLOG_BYTES) < 0.1);
        assert!(direct_share(&mut modes, [1e8, 2e8], BACKLOG_BYTES) > 0.85);
    }
}
