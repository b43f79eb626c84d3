//! Send buffer auto-tuning against bufferbloat: the buffer holds a short time's worth of data at any connection speed.
//!
//! Buffered bytes cannot be withdrawn, and they hide congestion from the node. With large buffers, thirty children on a 10
//! Mbit/s uplink queue three seconds of data. With small buffers, a fast connection needs many system calls.

use std::time::Duration;

/// `(shortest, longest)` time that a writer should wait for buffer space. The limit doubles after a shorter wait, and
/// halves after a longer one.
const TARGET_WAIT: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(50));

/// The number of bytes that a connection may buffer. It starts at the minimum.
#[derive(Debug, Clone, Copy)]
pub struct SendBufferLimit {
    bytes: usize,
    most: usize,
}

impl SendBufferLimit {
    /// The minimum limit: one TLS record.
    pub const LEAST_BYTES: usize = 16 * 1024;

    /// A limit that may grow to `most` bytes.
    #[must_use]
    pub const fn new(most: usize) -> Self {
        Self { bytes: Self::LEAST_BYTES, most }
    }

    /// The present limit.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Notes that the buffer was full, and that its writer has `waited` for room.
    pub fn on_full(&mut self, waited: Duration) {
        if waited < TARGET_WAIT.0 {
            self.bytes = self.most.min(2 * self.bytes);
        } else if waited > TARGET_WAIT.1 {
            self.bytes = Self::LEAST_BYTES.max(self.bytes / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 128 * 1024;

    #[test]
    fn the_allowance_follows_the_rate_up_and_down() {
        let mut limit = SendBufferLimit::new(MOST);
        for (rate, bytes) in [(5e4, 16), (2e6, 32), (1e8, 128), (1e6, 32), (5e4, 16)] {
            (0..10).for_each(|_| limit.on_full(Duration::from_secs_f64(limit.bytes() as f64 / rate)));
            assert_eq!(limit.bytes(), bytes * 1024, "{rate} bytes a second");
        }
    }
}
