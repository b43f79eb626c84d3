//! Stream multiplexing between this node and one peer, with credit-based flow control and weighted fair scheduling.
//!
//! [`Link`] is the state machine for one ordered, lossless connection. It knows neither sockets nor clocks. A stream
//! has an id that both ends agreed on beforehand. The first end to open the id creates the stream; the other opens the
//! same id or accepts the stream. Messages travel in both directions.
//!
//! [`frame`] is the codec, `credit` does flow control, [`drr`] schedules the streams, and `stream` holds the two directions of
//! one stream. Unlike a track of [`crate::relay`], whose ring buffer many children read, a stream has one reader for each
//! message.

mod control;
mod credit;
pub mod drr;
pub mod frame;
mod incoming;
mod link;
mod stats;
mod stream;

#[cfg(test)]
mod tests;

use std::fmt;

use bytes::Bytes;

pub use crate::batch::Batch;
pub use frame::FrameError;
pub use link::{Event, Key, Link, LinkError, Opened};
pub use stats::StreamStats;

/// The id of a stream between two peers. Its meaning is up to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Derives a stream id from the name `key`: the first 8 bytes of its BLAKE3 hash, big-endian. The id is the same on every
/// node and in every version.
#[must_use]
pub fn stream_id_from_key(key: &str) -> StreamId {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(key.as_bytes()).as_bytes();
    StreamId(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

/// The delivery guarantee of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Reliability {
    /// Messages are numbered and never reordered. A message that `try_send` refuses for lack of credit is lost: its
    /// number is skipped, so the reader sees the gap.
    FireAndForget,
    /// Every message arrives, in order.
    #[default]
    Reliable,
}

/// This end's settings for sending on a stream. The other end has its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamConfig {
    /// The stream's delivery guarantee.
    pub reliability: Reliability,
    /// The initial window: the on-wire bytes that may be unread at the other end. 0 requests the maximum,
    /// [`WINDOW_BYTES_MAX`]. The other end always grants up to [`WINDOW_BYTES`]. It grants more only while its memory pool
    /// for this peer has room.
    pub window: u32,
    /// The maximum window, which also limits the size of a message. The receiver grows the window while its reader keeps up
    /// and the window is the bottleneck. At least `window`, at most [`WINDOW_BYTES_MAX`].
    pub window_max: u32,
    /// The stream's weight on a busy link, relative to the other streams to this peer: 1–255. 0 counts as 1.
    pub weight: u8,
}

impl Default for StreamConfig {
    fn default() -> Self {
        Self { reliability: Reliability::default(), window: WINDOW_BYTES, window_max: WINDOW_BYTES_TUNED, weight: 1 }
    }
}

impl StreamConfig {
    /// Sets a window of `bytes` that never grows or shrinks.
    #[must_use]
    pub const fn fixed_window(self, bytes: u32) -> Self {
        Self { window: bytes, window_max: bytes, ..self }
    }

    /// A copy with every number clamped to its range.
    const fn clamped(self) -> Self {
        let window = match self.window {
            0 | WINDOW_BYTES_MAX.. => WINDOW_BYTES_MAX,
            window => window,
        };
        let window_max = match self.window_max {
            max if max < window => window,
            WINDOW_BYTES_MAX.. => WINDOW_BYTES_MAX,
            max => max,
        };
        Self { window, window_max, weight: if self.weight == 0 { 1 } else { self.weight }, ..self }
    }
}

/// The treatment of sent but undelivered messages when a stream is closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseBehavior {
    /// Queued messages are delivered before the stream closes.
    DrainThenClose,
    /// Queued messages are dropped, as are unread ones at the other end.
    DropAndClose,
}

/// A message as its reader gets it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The sequence number, counted from 0. On a [`FireAndForget`](Reliability::FireAndForget) stream a skipped number
    /// is a lost message.
    pub seq: u64,
    /// The message's bytes.
    pub payload: Bytes,
}

/// Why a message was not sent. Nothing was enqueued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TrySendError {
    /// The other end's application has not read enough yet.
    #[error("no credit: the reader has not caught up")]
    Backpressure,
    /// The stream has ended: it was closed or evicted, or the connection broke.
    #[error("the stream is closed or the peer is not connected")]
    NotConnected,
    /// The message would not fit the stream's greatest window.
    #[error("message of {bytes} bytes on the wire is over the stream's greatest window of {limit}")]
    TooLarge {
        /// The message's size in bytes, including frame headers.
        bytes: u64,
        /// The bound, [`StreamConfig::window_max`].
        limit: u64,
    },
}

/// Why a stream was not opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// [`STREAMS_MAX`] streams to this peer are open.
    #[error("too many streams to this peer")]
    TooMany,
    /// The previous stream with this id is still closing. Try again later.
    #[error("the stream's former life is still being closed")]
    Closing,
    /// The peer cannot be reached, or the connection broke.
    #[error("the peer is not connected")]
    NotConnected,
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Read {
    /// The next message.
    Message(Message),
    /// No message is waiting.
    Empty,
    /// The other end closed the stream, and everything was read.
    End,
    /// The stream cannot be read: the connection was lost, this end has closed the stream, or the key is unknown.
    NotConnected,
}

/// Maximum number of open streams to one peer, opened by either end.
pub const STREAMS_MAX: usize = 4096;
/// The default window of a stream in on-wire bytes, which is always granted. [`STREAMS_MAX`] unread streams thus hold
/// 256 MiB for one peer.
pub const WINDOW_BYTES: u32 = 64 * 1024;
/// The default limit for a window's growth, in on-wire bytes.
pub const WINDOW_BYTES_TUNED: u32 = 4 * 1024 * 1024;
/// The greatest window, in on-wire bytes.
pub const WINDOW_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Bytes by which all windows of one peer together may exceed [`WINDOW_BYTES`].
pub const WINDOW_POOL_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of streams that a peer has opened and this end has not opened or accepted yet; more are refused. They
/// hold at most 64 MiB.
pub const UNACCEPTED_MAX: usize = 1024;
/// Idle timeout in seconds: a stream is closed if nothing was sent, received or read for this long.
pub const IDLE_SECONDS: u64 = 300;
