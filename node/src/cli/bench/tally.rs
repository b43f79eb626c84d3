//! Counting the objects that a receiver got.

use super::{generator::Stamp, histogram::Histogram};

/// Counters of received objects. A skipped sequence number counts as lost. A number at or below the highest so far counts
/// as a duplicate.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Distinct objects received.
    pub(super) objects: u64,
    /// The total size of the distinct objects, in bytes.
    pub(super) bytes: u64,
    /// Sequence numbers skipped since the first received object.
    pub(super) lost: u64,
    /// Objects that arrived twice or out of order.
    pub(super) doubled: u64,
    /// Objects whose send time is later than their arrival time, because the sender's and the receiver's clocks differ.
    pub(super) early: u64,
    /// Latencies in nanoseconds.
    pub(super) latency: Histogram,
    /// The arrival time of the first object, in Unix nanoseconds.
    pub(super) first_ns: Option<u64>,
    /// The arrival time of the last object, in Unix nanoseconds.
    pub(super) last_ns: u64,
    /// `(run, number)`: the id of the publisher's current run, and the next expected sequence number.
    pub(super) next: Option<(u32, u64)>,
}

impl Tally {
    /// Counts an object. Returns `false` if it is not a benchmark object.
    pub(super) fn record(&mut self, now_ns: u64, object: &[u8]) -> bool {
        let Some(stamp) = Stamp::read(object) else { return false };
        let expected = self.next.filter(|(run, _)| *run == stamp.run).map_or(stamp.number, |(_, number)| number);
        if stamp.number < expected {
            self.doubled += 1;
            return true;
        }
        self.lost = self.lost.saturating_add(stamp.number - expected);
        self.next = Some((stamp.run, stamp.number.saturating_add(1)));
        self.objects += 1;
        self.bytes += object.len() as u64;
        self.early += u64::from(stamp.sent_ns > now_ns);
        self.latency.record(now_ns.saturating_sub(stamp.sent_ns));
        self.first_ns.get_or_insert(now_ns);
        self.last_ns = now_ns;
        true
    }

    /// Adds the counts of another receiver.
    pub(super) fn merge(&mut self, other: &Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.lost = self.lost.saturating_add(other.lost);
        self.doubled += other.doubled;
        self.early += other.early;
        self.latency.merge(&other.latency);
        self.first_ns = self.first_ns.into_iter().chain(other.first_ns).min();
        self.last_ns = self.last_ns.max(other.last_ns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(run: u32, number: u64, sent_ns: u64) -> Vec<u8> {
        [&b"bnch"[..], &run.to_be_bytes(), &number.to_be_bytes(), &sent_ns.to_be_bytes(), &[0; 8]].concat()
    }

    #[test]
    fn lost_and_doubled_are_told_by_numbers() {
        let mut tally = Tally::default();
        for number in [3, 4, 4, 7, 5, 8] {
            assert!(tally.record(50, &object(1, number, 40)));
        }
        assert_eq!((tally.objects, tally.bytes, tally.lost, tally.doubled), (4, 128, 2, 2));
        assert_eq!(tally.latency.max(), Some(10));
        assert!(!tally.record(50, b"something else"));
        assert!(tally.record(60, &object(1, u64::MAX, 40)), "no number is too great");
    }

    #[test]
    fn numbers_of_another_run_start_anew() {
        let mut tally = Tally::default();
        for (run, number) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
            tally.record(5, &object(run, number, 5));
        }
        assert_eq!((tally.objects, tally.lost, tally.doubled), (4, 0, 0));
    }

    #[test]
    fn stamps_from_the_future_are_told() {
        let mut tally = Tally::default();
        tally.record(10, &object(1, 0, 20));
        tally.record(30, &object(1, 1, 20));
        assert_eq!((tally.early, tally.latency.max(), tally.first_ns, tally.last_ns), (1, Some(10), Some(10), 30));
    }
}
