//! The statistics of a stream.

use std::time::Instant;

/// The counters of one stream at this end. Reading them is cheap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamStats {
    /// The sequence number of the next message to send. On a fire-and-forget stream, lost messages also use up a number.
    pub tx_seq: u64,
    /// The number of the next message expected.
    pub rx_seq: u64,
    /// The number of received messages that have not been read yet.
    pub rx_pending: usize,
    /// The on-wire bytes of the unread messages, including a partly received one.
    pub rx_pending_bytes: u64,
    /// Messages of the other end that were lost.
    pub rx_missed: u64,
    /// Time of the last send, receipt or read.
    pub last_activity: Instant,
    /// The number of times that a message found no credit.
    pub backpressure_events: u64,
    /// On-wire bytes that may be sent now.
    pub credit_left: u64,
    /// The window that this end has requested for sending, in on-wire bytes: [`window`](super::StreamConfig::window).
    pub window: u32,
    /// The receive window, in on-wire bytes; 0 until the other end opens its direction.
    pub rx_window: u64,
    /// Grants sent.
    pub grants_sent: u64,
    /// The grants received that raised the limit.
    pub grants_received: u64,
}
