//! The benchmark's load: objects of one size, at a steady rate.
//!
//! Each object begins with a stamp: a magic number, the id of the run, a sequence number from 0, and the creation time.
//! The rest is zeros; nothing on the path compresses them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{BufMut, BytesMut};
use tokio::{
    task::consume_budget,
    time::{Instant, sleep_until},
};

use super::args::Load;

/// The size of a stamp in bytes, and thus the minimum size of an object.
pub(super) const STAMP_BYTES: usize = 24;
/// The magic number at the start of a stamp.
const MAGIC: u32 = u32::from_be_bytes(*b"bnch");

/// A monotonic clock in Unix nanoseconds: the wall clock time at its creation, plus the monotonic time since then. Copies
/// of a clock agree exactly. Clocks in different processes differ as much as their wall clocks do.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    start: Instant,
    start_ns: u64,
}

impl Clock {
    pub(super) fn new() -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { start: Instant::now(), start_ns: nanoseconds(since) }
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.start_ns.saturating_add(nanoseconds(self.start.elapsed()))
    }
}

/// A duration in nanoseconds. 64 bits last for 584 years.
fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// The header at the start of each benchmark object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    /// A random id of the publisher's run. Sequence numbers restart with each run.
    pub(super) run: u32,
    pub(super) number: u64,
    /// The send time in Unix nanoseconds, by the publisher's [`Clock`].
    pub(super) sent_ns: u64,
}

impl Stamp {
    /// Reads the stamp of `object`. `None` if it is not a benchmark object.
    pub(super) fn read(object: &[u8]) -> Option<Self> {
        let (mark, rest) = object.split_first_chunk()?;
        let (run, rest) = rest.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let (sent_ns, _) = rest.split_first_chunk()?;
        let [number, sent_ns] = [number, sent_ns].map(|word| u64::from_be_bytes(*word));
        (u32::from_be_bytes(*mark) == MAGIC).then_some(Self { run: u32::from_be_bytes(*run), number, sent_ns })
    }

    fn write(self, object: &mut BytesMut) {
        object.put_u32(MAGIC);
        object.put_u32(self.run);
        object.put_u64(self.number);
        object.put_u64(self.sent_ns);
    }
}

/// A generator of stamped objects at the configured rate.
#[derive(Debug)]
pub(super) struct Generator {
    clock: Clock,
    run: u32,
    number: u64,
    size: usize,
    rate: Option<u32>,
    start: Instant,
    end: Instant,
}

impl Generator {
    /// A generator that starts now.
    pub(super) fn start(load: &Load, clock: Clock) -> Self {
        let start = Instant::now();
        let (rate, end) = (load.rate, start + load.seconds);
        Self { clock, run: fastrand::u32(..), number: 0, size: load.size, rate, start, end }
    }

    /// The size of each object, in bytes.
    pub(super) const fn size(&self) -> usize {
        self.size
    }

    /// When the next object is due.
    fn due_at(&self) -> Instant {
        let wait = self.rate.map(|rate| Duration::from_secs_f64(self.number as f64 / f64::from(rate)));
        self.start + wait.unwrap_or_default()
    }

    /// Whether the next object is due already.
    pub(super) fn is_due(&self) -> bool {
        let now = Instant::now();
        self.due_at() <= now && now < self.end
    }

    /// Waits until the next object is due; `false` when the time is over. Cancel-safe.
    pub(super) async fn wait_until_due(&self) -> bool {
        let due_at = self.due_at();
        if due_at >= self.end || Instant::now() >= self.end {
            return false;
        }
        // Yield to other tasks now and then, even if the next object is always due at once.
        consume_budget().await;
        sleep_until(due_at).await;
        true
    }

    /// Appends the next object.
    pub(super) fn write(&mut self, out: &mut BytesMut) {
        let end = out.len() + self.size;
        Stamp { run: self.run, number: self.number, sent_ns: self.clock.now_ns() }.write(out);
        out.resize(end, 0);
        self.number += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mode;

    fn generator(size: usize, rate: Option<u32>, seconds: Duration) -> Generator {
        Generator::start(&Load { size, rate, seconds, mode: Mode::Reliable }, Clock::new())
    }

    #[test]
    fn stamps_are_read_back_and_other_objects_have_none() {
        let mut generator = generator(100, None, Duration::from_secs(1));
        let mut objects = BytesMut::new();
        generator.write(&mut objects);
        generator.write(&mut objects);
        assert_eq!(objects.len(), 200);
        let [first, second] = [&objects[..100], &objects[100..]].map(|object| Stamp::read(object).expect("it is one"));
        assert_eq!((first.number, second.number, first.run), (0, 1, second.run));
        assert!(first.sent_ns <= second.sent_ns);
        assert_eq!(Stamp::read(&objects[..STAMP_BYTES - 1]), None);
        assert_eq!(Stamp::read(&[0; 100]), None);
    }

    #[tokio::test]
    async fn no_more_objects_are_due_than_rate_and_time_say() {
        let mut generator = generator(STAMP_BYTES, Some(50), Duration::from_millis(100));
        let mut objects = BytesMut::new();
        while generator.wait_until_due().await {
            assert!(generator.due_at() <= Instant::now(), "none is sent before it is due");
            generator.write(&mut objects);
        }
        assert!(objects.len() <= 5 * STAMP_BYTES);
    }
}
