//! Flow control for live tracks: keeps a slow reader's backlog in the track's ring buffer, where it can be skipped.
//!
//! A socket holds minutes of small objects. So a response goes out in *rounds*, and after each the node waits until the client
//! has read it. A round has as many objects as the client reads in most of the track's `max-delay`. Over TCP the node cannot see
//! what the client has read, and nothing waits.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use banyan_system::{
    lock,
    platform::{drain::Drain, local},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
};

/// A round ends after this time even if it is not full. So a fast client costs 20 waits a second, whatever the track's rate.
const ROUND_TIME: Duration = Duration::from_millis(50);
/// A round may be this many times as large as the one before.
const GROWTH_MAX: usize = 4;

/// A response's handle on its connection.
#[derive(Debug, Clone, Default)]
pub(super) struct DrainHandle(Arc<Mutex<Option<oneshot::Sender<()>>>>);

impl DrainHandle {
    /// Waits until the client has read the response so far. Only the response's body may call this, since the server
    /// flushes the connection after polling it.
    async fn drained(&self) {
        let (sender, drained) = oneshot::channel();
        *lock(&self.0) = Some(sender);
        let _ = drained.await;
    }
}

/// A connection on the local socket, which reports to its [`DrainHandle`] when the client has read everything.
#[derive(Debug)]
pub(super) struct DrainingStream {
    pub(super) stream: local::Stream,
    pub(super) drain_handle: DrainHandle,
    drain: Drain,
}

impl DrainingStream {
    pub(super) fn new(stream: local::Stream) -> Self {
        Self { stream, drain_handle: DrainHandle::default(), drain: Drain::default() }
    }

    fn for_writing(&mut self) -> Pin<&mut local::Stream> {
        self.drain.end(&self.stream);
        Pin::new(&mut self.stream)
    }
}

impl AsyncRead for DrainingStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for DrainingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.for_writing().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.for_writing().poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, drain_handle, drain } = self.get_mut();
        ready!(Pin::new(&mut *stream).poll_flush(cx))?;
        let mut waiter = lock(&drain_handle.0);
        if let Some(drained) = waiter.take_if(|_| drain.poll(stream, cx).is_ready()) {
            let _ = drained.send(());
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.for_writing().poll_shutdown(cx)
    }
}

/// The rounds of one response.
#[derive(Debug)]
pub(super) struct Pace {
    drain_handle: Option<DrainHandle>,
    /// Whether the publication is known to let no reader skip, so that there are no rounds.
    is_unlimited: bool,
    /// The size of a full round, and of this round so far, in objects.
    allowed: usize,
    sent: usize,
    began: Instant,
    /// The size of the round before, and the wait for it.
    last: (usize, Duration),
}

impl Pace {
    pub(super) fn new(drain_handle: Option<DrainHandle>) -> Self {
        Self {
            is_unlimited: drain_handle.is_none(),
            drain_handle,
            allowed: 1,
            sent: 0,
            began: Instant::now(),
            last: (1, Duration::ZERO),
        }
    }

    /// Waits until the next batch may be taken from the ring buffer. `max_delay` is that of the current publication.
    pub(super) async fn wait(&mut self, max_delay: Option<Duration>) {
        let Some(drain_handle) = &self.drain_handle else { return };
        // Before the first object there is no publication, and its first batch must not be large.
        self.is_unlimited = max_delay.is_none() && self.sent > 0;
        let Some(max_delay) = max_delay else { return };
        if self.sent == 0 || self.sent < self.allowed && self.began.elapsed() < ROUND_TIME {
            return;
        }
        let since = Instant::now();
        drain_handle.drained().await;
        self.end_round(since.elapsed(), max_delay.mul_f64(0.75));
        self.began = Instant::now();
    }

    /// Sizes the next round so that the client reads it within `goal`.
    fn end_round(&mut self, waited: Duration, goal: Duration) {
        let sent = std::mem::take(&mut self.sent);
        let (last_sent, last_waited) = std::mem::replace(&mut self.last, (sent, waited));
        // A client with a buffer reads a round only when it has processed the previous one, so a wait may belong to either.
        let time = waited.max(last_waited).max(Duration::from_micros(1));
        let fitting = sent.min(last_sent) as f64 * goal.div_duration_f64(time);
        self.allowed = if time > goal {
            (fitting as usize).max(1)
        } else {
            (fitting.ceil() as usize).min(GROWTH_MAX * sent).max(self.allowed)
        };
    }

    /// Counts an object that goes into a batch.
    pub(super) const fn count(&mut self) {
        self.sent = self.sent.saturating_add(1);
    }

    /// Whether the batch may have another object.
    pub(super) const fn has_room(&self) -> bool {
        self.is_unlimited || self.sent < self.allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOAL: Duration = Duration::from_millis(1500);

    /// The largest of 40 full rounds to a client with a buffer, for which a round of `n` objects takes `time(n)`.
    fn largest_round(time: impl Fn(usize) -> Duration) -> usize {
        let (mut pace, mut buffered, mut largest) = (Pace::new(None), 0, 0);
        for _ in 0..40 {
            pace.sent = pace.allowed.min(100_000);
            largest = largest.max(pace.sent);
            let waited = time(std::mem::replace(&mut buffered, pace.sent));
            pace.end_round(waited, GOAL);
        }
        largest
    }

    #[test]
    fn a_round_takes_a_slow_client_about_the_goal() {
        let each = Duration::from_millis(fastrand::u64(1..300));
        let round = each * largest_round(|objects| each * objects as u32) as u32;
        assert!(GOAL / 2 < round && round < 2 * GOAL, "{round:?} at {each:?} for each object");
    }

    #[test]
    fn a_client_that_reads_everything_now_and_then_is_not_held_back() {
        let pause = Duration::from_millis(fastrand::u64(1..700));
        assert_eq!(largest_round(|_| pause), 100_000, "{pause:?}");
    }
}
