//! Putting the datagrams of one RTP stream back into order.

use std::{collections::BTreeMap, time::Duration};

/// How long packets wait for an earlier one.
const WAIT: Duration = Duration::from_millis(200);
/// Maximum size of the waiting packets, in bytes.
const HELD_BYTES_MAX: usize = 4 * 1024 * 1024;
/// After this many late packets in a row, assume that the sender counts anew (RFC 3550, A.1).
const LATE_RUN_MAX: u32 = 32;

/// A reordering buffer. It drops duplicates, and packets that come after their successors have left.
#[derive(Debug, Default)]
pub(super) struct Reorder {
    /// The waiting packets with their times of arrival, by unwrapped sequence number.
    held: BTreeMap<i64, (Duration, Vec<u8>)>,
    held_bytes: usize,
    /// The number that is due. `None` at the beginning, where the first packet to come may not be the first one sent.
    next: Option<i64>,
    late_run: u32,
}

impl Reorder {
    pub(super) fn push(&mut self, sequence: u16, packet: &[u8], now: Duration) {
        let near = self.next.or(self.held.keys().next().copied()).unwrap_or(sequence.into());
        let mut number = near + i64::from(sequence.wrapping_sub(near as u16) as i16);
        if self.next.is_some_and(|next| number < next) {
            self.late_run += 1;
            if self.late_run < LATE_RUN_MAX {
                return;
            }
            number += 1 << 16;
            (self.held, self.held_bytes, self.next) = (BTreeMap::new(), 0, Some(number));
        }
        self.late_run = 0;
        self.held.entry(number).or_insert_with(|| {
            self.held_bytes += packet.len();
            (now, packet.to_vec())
        });
    }

    /// The time at which [`Self::pop`] gives up on the missing packet.
    pub(super) fn deadline(&self) -> Option<Duration> {
        self.held.values().next().map(|(arrived, _)| *arrived + WAIT)
    }

    /// The next packet with its time of arrival, if it is due.
    pub(super) fn pop(&mut self, now: Duration) -> Option<(Duration, Vec<u8>)> {
        let is_overdue = self.deadline()? <= now || self.held_bytes > HELD_BYTES_MAX;
        let first = self.held.first_entry().filter(|first| is_overdue || Some(*first.key()) == self.next)?;
        self.next = Some(first.key() + 1);
        self.held_bytes -= first.get().1.len();
        Some(first.remove())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order in which packets leave, if one comes every 10 ms.
    fn passed(numbers: impl IntoIterator<Item = u16>) -> Vec<u16> {
        let (mut reorder, mut out) = (Reorder::default(), Vec::new());
        for (at, number) in (0..).zip(numbers) {
            reorder.push(number, &number.to_be_bytes(), WAIT / 20 * at);
            out.extend(std::iter::from_fn(|| reorder.pop(WAIT / 20 * at)));
        }
        out.extend(std::iter::from_fn(|| reorder.pop(Duration::MAX)));
        out.iter().map(|(_, packet)| u16::from_be_bytes([packet[0], packet[1]])).collect()
    }

    #[test]
    fn swapped_and_doubled_packets_leave_in_order_and_once() {
        assert_eq!(passed([65_535, 65_534, 1, 1, 0, 2, 0]), [65_534, 65_535, 0, 1, 2]);
    }

    #[test]
    fn missing_packet_is_given_up_and_then_dropped() {
        assert!(passed((0..30).chain(31..60).chain([30, 60])).into_iter().eq((0..30).chain(31..61)));
    }

    #[test]
    fn sender_that_counts_anew_is_followed() {
        assert!(passed((5000..5050).chain(0..100)).into_iter().eq((5000..5050).chain(31..100)));
    }
}
