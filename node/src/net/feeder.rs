//! Writes a track's frames to one child: from the publisher's call on a quiet track, from the child's task under load.
//!
//! Each child has a task. Under load it is busy anyway and sends what there is in large writes. On a quiet track
//! it would only be woken for each object, which costs as much as sending it: so whoever has brought the object
//! sends it to the children himself, if they have nothing else to be sent.

use std::{
    fmt,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker, ready},
    time::{Duration, Instant},
};

use banyan_proto::unstable::COPY_BELOW_BYTES;
use futures::AsyncWrite;

use super::{
    activity::Stopwatch,
    bell::Bell,
    line::{Line, Offer},
    pace::SharedPace,
    system::lock,
    writing::{BATCH_BYTES, Parts, WriteError},
};
use crate::{
    mesh::offload::Volume,
    relay::{Feed, Frame, feed::Filled},
    streams::Batch,
};

/// What [`Feeder::fill`] found.
pub(super) enum Fill {
    /// So many bytes are to be sent.
    Some(usize),
    /// Nothing for now.
    None,
    /// The child was cut off, and nothing more will come.
    CutOff,
}

/// What was sent to a child, over all its streams.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    objects: AtomicU64,
    bytes: AtomicU64,
    /// Bytes given to its connections, frames and all.
    written: AtomicU64,
    /// Runs while something that was taken for the child is not on its way.
    unsent: Stopwatch,
    /// Runs while the child's connection takes no more, or a live track goes first.
    pub(crate) blocked: Stopwatch,
}

impl Sent {
    fn count(&self, frame: &Frame) {
        if let Frame::Chunk(chunk) = frame {
            self.objects.fetch_add(u64::from(chunk.completed()), Ordering::Relaxed);
            self.bytes.fetch_add(chunk.payload_bytes() as u64, Ordering::Relaxed);
        }
    }

    /// So many bytes were given to the stream of a loan.
    pub(super) fn count_lent(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// So far.
    pub(crate) fn volume(&self) -> Volume {
        Volume { objects: self.objects.load(Ordering::Relaxed), bytes: self.bytes.load(Ordering::Relaxed) }
    }

    /// Bytes given to its connections so far, frames and all.
    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// For how long the connection has not taken all of what there was for it.
    pub(crate) fn unsent_for(&self, now: Instant) -> Duration {
        self.unsent.runs_for(now)
    }
}

/// A child to which something was sent within this time is left to its task, which sends more at once.
const QUIET: Duration = Duration::from_millis(1);
/// Most bytes that are sent by others than the task.
const OFFER_BYTES: usize = 64 * 1024;

/// After a batch larger than this, the next one is made in a buffer that holds all of it.
const BUSY_BYTES: usize = BATCH_BYTES / 4;

/// See the module.
pub(super) struct Feeder<S> {
    sending: Mutex<Sending<S>>,
    /// Rings for the task when there is something to be sent.
    pub(super) bell: Bell,
}

struct Sending<S> {
    feed: Feed,
    stream: S,
    batch: Batch,
    /// Of the batch, what is not sent yet.
    parts: Parts,
    flushed: bool,
    filled: Instant,
    /// How many bytes it was then; 0 before the first time.
    filled_bytes: usize,
    sent: Arc<Sent>,
    /// Told how long each batch of a live track takes to be on its way.
    pace: Option<SharedPace>,
}

impl<S> fmt::Debug for Feeder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Feeder")
    }
}

impl<S: AsyncWrite + Unpin> Feeder<S> {
    pub(super) fn new(feed: Feed, stream: S, sent: Arc<Sent>, pace: Option<SharedPace>) -> Self {
        let (batch, parts) = (Batch::default(), Parts::default());
        let sending =
            Sending { feed, stream, batch, parts, flushed: true, filled: Instant::now(), filled_bytes: 0, sent, pace };
        Self { sending: Mutex::new(sending), bell: Bell::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Sending<S>> {
        lock(&self.sending)
    }

    pub(super) fn set_lenders(&self, lenders: u8) {
        self.lock().feed.set_lenders(lenders);
    }

    /// Takes what there is from the line, unless something is still to be sent.
    pub(super) fn fill(&self, line: &Line, budget_bytes: usize) -> Fill {
        let mut sending = self.lock();
        if !sending.is_idle() {
            return Fill::Some(0);
        }
        match sending.fill(Instant::now(), line, budget_bytes) {
            (bytes @ 1.., _) => Fill::Some(bytes),
            (0, filled) if filled.cut_off => Fill::CutOff,
            (0, _) => Fill::None,
        }
    }

    /// Sends some of it; says whether nothing is left and all of it is on its way.
    pub(super) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<Result<bool, WriteError>> {
        let mut sending = self.lock();
        let sent = sending.poll_send(cx);
        if sent.is_pending() {
            sending.sent.blocked.start(Instant::now());
        } else if sending.sent.blocked.is_running() {
            sending.sent.blocked.stop(Instant::now());
        }
        sent
    }

    /// The batch waits for live tracks until [`Feeder::poll_send`] is called.
    pub(super) fn note_yielding(&self) {
        self.lock().sent.blocked.start(Instant::now());
    }
}

impl<S: AsyncWrite + Unpin + Send> Offer for Feeder<S> {
    fn offer(&self, now: Instant, line: &Line) {
        let done = self.sending.try_lock().is_ok_and(|mut sending| {
            if !sending.is_idle() || sending.filled_bytes == 0 || now.saturating_duration_since(sending.filled) < QUIET
            {
                return false;
            }
            let (bytes, filled) = sending.fill(now, line, OFFER_BYTES);
            // If not all of it can be sent at once, the task goes on with it.
            let mut cx = Context::from_waker(Waker::noop());
            loop {
                match sending.poll_send(&mut cx) {
                    Poll::Ready(Ok(true)) => return bytes < OFFER_BYTES && !filled.cut_off,
                    Poll::Ready(Ok(false)) => {}
                    Poll::Ready(Err(_)) | Poll::Pending => return false,
                }
            }
        });
        if !done {
            self.bell.ring();
        }
    }
}

impl<S: AsyncWrite + Unpin> Sending<S> {
    fn is_idle(&self) -> bool {
        self.parts.is_empty() && self.flushed
    }

    /// Says how many bytes there are to be sent.
    fn fill(&mut self, now: Instant, line: &Line, budget_bytes: usize) -> (usize, Filled) {
        let Self { feed, batch, parts, sent, .. } = self;
        if self.filled_bytes > BUSY_BYTES {
            batch.reserve(budget_bytes + COPY_BELOW_BYTES);
        }
        // The start goes alone. On a full link it would be lost with the objects in its record, and the child would give up.
        let budget_bytes = if self.filled_bytes == 0 { 0 } else { budget_bytes };
        let filled = feed.fill(&mut line.lock(), budget_bytes, |frame| {
            sent.count(&frame);
            #[cfg(test)]
            let frame = super::data::liar::change(line, frame);
            match &frame {
                Frame::Chunk(chunk) => batch.push(&chunk.wire),
                frame => batch.encode(|out| frame.encode(out)),
            }
        });
        if filled.acked {
            line.acks.ring();
        }
        let bytes = batch.len();
        if bytes > 0 {
            parts.add(batch);
            (self.flushed, self.filled, self.filled_bytes) = (false, now, bytes);
            self.sent.unsent.start(now);
        }
        (bytes, filled)
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, WriteError>> {
        if !self.parts.is_empty() {
            let written = ready!(self.parts.poll_write(&mut self.stream, cx))?;
            self.sent.written.fetch_add(written as u64, Ordering::Relaxed);
        } else if !self.flushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx)).map_err(WriteError::Io)?;
            self.flushed = true;
            self.sent.unsent.stop(Instant::now());
            if let Some(pace) = &self.pace {
                pace.note_live(self.filled.elapsed());
            }
        }
        Poll::Ready(Ok(self.is_idle()))
    }
}
