//! Writes a track's frames to one child. On a quiet track, the publisher's call writes them directly. Under load, the
//! child's task writes them.
//!
//! Under load the child's task is busy anyway, and writes large batches. On a quiet track, waking that task would cost as
//! much as the write. So the task that appended an object writes the object to all idle children itself.

use std::{
    collections::VecDeque,
    fmt,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker, ready},
    time::{Duration, Instant},
};

use banyan_proto::{
    COPY_BELOW_BYTES,
    mesh::offload::Volume,
    relay::{Feed, Filled, Frame, SendBufferLimit},
    streams::Batch,
};
use banyan_system::{
    activity::Stopwatch,
    lock,
    pace::SharedPace,
    writing::{BATCH_BYTES, Parts, WriteError},
};
use futures::AsyncWrite;

use super::{
    buffer::{Offer, TrackBuffer},
    event_count::EventCount,
};

/// The result of [`Feeder::fill`].
pub(crate) enum Fill {
    /// This many bytes are ready to send.
    Some(usize),
    /// There is nothing to send now.
    None,
    /// The child was cut off because it held up a reliable track for too long. Nothing more will be sent.
    CutOff,
}

/// Counters of the data sent to a child, over all its streams.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    objects: AtomicU64,
    bytes: AtomicU64,
    /// Bytes written to the child's connections, including frame headers.
    written: AtomicU64,
    /// Measures the time during which a batch for the child is not fully written.
    unsent: Stopwatch,
    /// Measures the time during which the child's connection is full, or a batch waits because live tracks have priority.
    pub(crate) blocked: Stopwatch,
    /// The rate limit of a live track on the child's link, in bytes per second; 0 for no limit.
    rate_max: AtomicU64,
}

impl Sent {
    /// Limits a live track to `rate` bytes a second, or ends the limit.
    pub(crate) fn limit(&self, rate: Option<u64>) {
        self.rate_max.store(rate.unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn rate_max(&self) -> Option<u64> {
        Some(self.rate_max.load(Ordering::Relaxed)).filter(|rate| *rate > 0)
    }

    fn count(&self, frame: &Frame) {
        if let Frame::Chunk(chunk) = frame {
            self.objects.fetch_add(u64::from(chunk.completed()), Ordering::Relaxed);
            self.bytes.fetch_add(chunk.payload_bytes() as u64, Ordering::Relaxed);
        }
    }

    /// The objects and bytes sent so far.
    pub(crate) fn volume(&self) -> Volume {
        Volume { objects: self.objects.load(Ordering::Relaxed), bytes: self.bytes.load(Ordering::Relaxed) }
    }

    /// The bytes written so far, including frame headers.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// How long the current batch has been waiting for the connection.
    pub(crate) fn unsent_for(&self, now: Instant) -> Duration {
        self.unsent.current_run(now)
    }
}

/// A direct write (outside of the child's task) needs at least this time since the last batch. At higher rates the
/// child's task does the writing, in larger batches.
const DIRECT_WRITE_GAP: Duration = Duration::from_millis(1);
/// Maximum bytes written directly, outside of the child's task.
const DIRECT_WRITE_BYTES: usize = 64 * 1024;
/// If a child's batch size limit is below this, the write times reported to the rate limiters are scaled down in proportion.
const FULL_WAIT_BYTES: usize = 128 * 1024;

/// After a batch larger than this, the next batch's buffer is allocated at full size in advance.
const PREALLOCATE_ABOVE_BYTES: usize = BATCH_BYTES / 4;

/// The writer of a track's frames to one child, shared by the child's task and the tasks that write directly.
pub(crate) struct Feeder<S> {
    sending: Mutex<Sending<S>>,
    /// Wakes the child's task when there is something to send.
    pub(crate) wake: EventCount,
}

struct Sending<S> {
    feed: Feed,
    stream: S,
    batch: Batch,
    /// The unsent rest of the batch.
    parts: Parts,
    /// The sizes of the first writes of `parts`. Each write becomes a TLS record, which the child can read only as a whole.
    pieces: VecDeque<usize>,
    /// Whether the child is on another machine, so that a large piece would be slow to arrive.
    is_remote: bool,
    flushed: bool,
    /// When the last batch was built.
    filled: Instant,
    /// The size of the last batch. 0 before the first one.
    filled_bytes: usize,
    /// The size limit of a batch, which adapts to the connection's throughput.
    allowance: SendBufferLimit,
    /// When the current backlog began. Every batch since then has reached the size limit.
    behind_since: Option<Instant>,
    sent: Arc<Sent>,
    /// The rate limiters of packages and reliable tracks. A live track reports its write delays to them, so that they
    /// make room for it. `None` on a reliable track.
    pace: Option<SharedPace>,
}

impl<S> fmt::Debug for Feeder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Feeder")
    }
}

impl<S: AsyncWrite + Unpin> Feeder<S> {
    pub(crate) fn new(feed: Feed, stream: S, sent: Arc<Sent>, pace: Option<SharedPace>, is_remote: bool) -> Self {
        let (batch, parts, allowance) = (Batch::default(), Parts::default(), SendBufferLimit::new(BATCH_BYTES));
        let sending = Sending {
            feed,
            stream,
            batch,
            parts,
            pieces: VecDeque::new(),
            is_remote,
            flushed: true,
            filled: Instant::now(),
            filled_bytes: 0,
            allowance,
            behind_since: None,
            sent,
            pace,
        };
        Self { sending: Mutex::new(sending), wake: EventCount::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Sending<S>> {
        lock(&self.sending)
    }

    /// Takes the next batch from the buffer, unless the previous one is still unsent.
    pub(crate) fn fill(&self, buffer: &TrackBuffer, budget_bytes: usize) -> Fill {
        let mut sending = self.lock();
        if !sending.is_idle() {
            return Fill::Some(0);
        }
        let budget_bytes = budget_bytes.min(sending.allowance.bytes());
        match sending.fill(Instant::now(), buffer, budget_bytes) {
            (bytes @ 1.., _) => Fill::Some(bytes),
            (0, filled) if filled.cut_off => Fill::CutOff,
            (0, _) => Fill::None,
        }
    }

    /// Writes some of the batch. Returns whether all of it is written and flushed.
    pub(crate) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<Result<bool, WriteError>> {
        let mut sending = self.lock();
        let sent = sending.poll_send(cx);
        if sent.is_pending() {
            sending.sent.blocked.start(Instant::now());
        } else if sending.sent.blocked.is_running() {
            sending.sent.blocked.stop(Instant::now());
        }
        sent
    }

    /// Records that the batch waits for a rate limit. The child counts as blocked until
    /// [`Feeder::poll_send`] is called.
    pub(crate) fn note_yielding(&self) {
        self.lock().sent.blocked.start(Instant::now());
    }
}

impl<S: AsyncWrite + Unpin + Send> Offer for Feeder<S> {
    fn offer(&self, now: Instant, buffer: &TrackBuffer) {
        let done = self.sending.try_lock().is_ok_and(|mut sending| {
            if !sending.is_idle()
                || sending.filled_bytes == 0
                || sending.sent.rate_max().is_some()
                || now.saturating_duration_since(sending.filled) < DIRECT_WRITE_GAP
            {
                return false;
            }
            let budget_bytes = DIRECT_WRITE_BYTES.min(sending.allowance.bytes());
            let (bytes, filled) = sending.fill(now, buffer, budget_bytes);
            // If the write would block, the child's task sends the rest.
            let mut cx = Context::from_waker(Waker::noop());
            loop {
                match sending.poll_send(&mut cx) {
                    Poll::Ready(Ok(true)) => return bytes < budget_bytes && !filled.cut_off,
                    Poll::Ready(Ok(false)) => {}
                    Poll::Ready(Err(_)) | Poll::Pending => return false,
                }
            }
        });
        if !done {
            self.wake.notify();
        }
    }
}

impl<S: AsyncWrite + Unpin> Sending<S> {
    fn is_idle(&self) -> bool {
        self.parts.is_empty() && self.flushed
    }

    /// Builds the next batch from `buffer`. Returns its size in bytes, and the feed's result.
    fn fill(&mut self, now: Instant, buffer: &TrackBuffer, budget_bytes: usize) -> (usize, Filled) {
        let Self { feed, batch, parts, pieces, sent, .. } = self;
        if self.filled_bytes > PREALLOCATE_ABOVE_BYTES {
            batch.reserve(budget_bytes + COPY_BELOW_BYTES);
        }
        let budget_bytes = feed.batch_bytes(budget_bytes);
        let mut track = buffer.lock();
        let piece_bytes = if self.is_remote { track.piece_bytes() } else { None };
        let mut piece_begins = 0;
        let filled = feed.fill(&mut track, budget_bytes, |frame| {
            let ends_piece = piece_bytes.is_some_and(|bytes| batch.len() - piece_begins >= bytes);
            if ends_piece && matches!(frame, Frame::Chunk(_)) {
                pieces.push_back(batch.len() - piece_begins);
                piece_begins = batch.len();
            }
            sent.count(&frame);
            #[cfg(test)]
            let frame = super::tampering_tests::change(buffer, frame);
            match &frame {
                Frame::Chunk(chunk) => batch.push(&chunk.wire),
                frame => batch.encode(|out| frame.encode(out)),
            }
        });
        drop(track);
        if filled.acked {
            buffer.acks.notify();
        }
        let bytes = batch.len();
        // For the estimate of the uplink, waiting for an acknowledgement counts as being blocked, like a full socket.
        if bytes == 0 && buffer.lock().waits_for_ack(feed.reader()) {
            sent.blocked.start(now);
        }
        self.behind_since.take_if(|_| bytes == 0);
        if bytes > 0 {
            parts.add(batch);
            (self.flushed, self.filled, self.filled_bytes) = (false, now, bytes);
            self.sent.unsent.start(now);
        }
        (bytes, filled)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, WriteError>> {
        if !self.parts.is_empty() {
            let piece = self.pieces.front().copied().unwrap_or(usize::MAX);
            let written = ready!(self.parts.poll_write(&mut self.stream, cx, piece))?;
            if self.pieces.pop_front().is_some() && written < piece {
                self.pieces.push_front(piece - written);
            }
            self.sent.written.fetch_add(written as u64, Ordering::Relaxed);
        } else if !self.flushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx)).map_err(WriteError::Io)?;
            self.flushed = true;
            self.on_flushed(Instant::now());
        }
        Poll::Ready(Ok(self.is_idle()))
    }

    /// Adapts the batch size limit to the batch's write time. On a live track, also reports that time to the rate limiters.
    fn on_flushed(&mut self, now: Instant) {
        self.sent.unsent.stop(now);
        let took = now.saturating_duration_since(self.filled);
        let behind_since = self.behind_since.unwrap_or(self.filled);
        self.behind_since = (self.filled_bytes >= self.allowance.bytes()).then_some(behind_since);
        if 2 * self.filled_bytes >= self.allowance.bytes() {
            self.allowance.on_full(took);
        }
        if let Some(pace) = &self.pace {
            // With a small buffer the writer waits even on a link that is slow but not congested, so such a wait counts less.
            let weight = (self.allowance.bytes() as f64 / FULL_WAIT_BYTES as f64).min(1.0);
            pace.note_live(now, took.mul_f64(weight), now.saturating_duration_since(behind_since));
        }
    }
}
