//! A read buffer below TLS.
//!
//! rustls reads 4 KiB at first and never more than one record of 16 KiB, which would cost a system call for every
//! few KiB. This buffer grows with the traffic and serves rustls from memory. Writes pass through, since rustls
//! already gathers its records into one call.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures::io::{AsyncRead, AsyncWrite};
use tokio::time::{Sleep, sleep};

/// Initial buffer size, in bytes. Most connections carry control messages only and never need more.
const BYTES_MIN: usize = 4 * 1024;
/// Maximum buffer size, in bytes. A connection that has carried bulk data keeps this much.
const BYTES_MAX: usize = 128 * 1024;

/// A socket with a growing read buffer.
#[derive(Debug)]
pub(super) struct ReadBuffer<S> {
    inner: S,
    buffer: Vec<u8>,
    /// The offset in `buffer` of the first unconsumed byte.
    start: usize,
    end: usize,
    /// The timeout for the first byte; `None` once a byte has arrived.
    silence: Option<Pin<Box<Sleep>>>,
}

impl<S> ReadBuffer<S> {
    /// Reading fails with [`io::ErrorKind::TimedOut`] if the first byte has not come after `silence_max`.
    pub(super) fn new(inner: S, silence_max: Option<Duration>) -> Self {
        let silence = silence_max.map(|limit| Box::pin(sleep(limit)));
        Self { inner, buffer: Vec::new(), start: 0, end: 0, silence }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadBuffer<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, target: &mut [u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        if this.start == this.end {
            // The last read filled the buffer, so more data may be waiting: grow the buffer.
            if this.end == this.buffer.len() && this.end < BYTES_MAX {
                let length = (2 * this.end).clamp(BYTES_MIN, BYTES_MAX);
                this.buffer = vec![0; length];
                (this.start, this.end) = (0, 0);
            }
            let Poll::Ready(read) = Pin::new(&mut this.inner).poll_read(cx, &mut this.buffer) else {
                let silence = this.silence.as_mut().map_or(Poll::Pending, |silence| silence.as_mut().poll(cx));
                return silence.map(|()| Err(io::ErrorKind::TimedOut.into()));
            };
            (this.start, this.end, this.silence) = (0, read?, None);
        }
        let count = (this.end - this.start).min(target.len());
        target[..count].copy_from_slice(&this.buffer[this.start..this.start + count]);
        this.start += count;
        Poll::Ready(Ok(count))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadBuffer<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{TryStreamExt, io::AsyncReadExt};

    use super::*;

    #[tokio::test]
    async fn every_byte_is_handed_on_once_and_the_buffer_stays_bounded() {
        let sent: Vec<u8> = (0..1_000_000u32).flat_map(u32::to_le_bytes).collect();
        let mut intake = ReadBuffer::new(&sent[..], None);
        let (mut got, mut piece) = (Vec::new(), vec![0; 5_000]);
        loop {
            match intake.read(&mut piece).await.expect("a slice never fails") {
                0 => break,
                count => got.extend_from_slice(&piece[..count]),
            }
        }
        assert!(got == sent);
        assert_eq!(intake.buffer.len(), BYTES_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_byte_has_a_deadline() {
        let limit = Duration::from_millis(10);
        let (sender, receiver) = futures::channel::mpsc::unbounded::<io::Result<Vec<u8>>>();
        let mut slow = ReadBuffer::new(receiver.into_async_read(), Some(limit));
        sender.unbounded_send(Ok(vec![1])).expect("it is open");
        assert_eq!(slow.read(&mut [0; 8]).await.expect("it reads"), 1);
        assert!(tokio::time::timeout(5 * limit, slow.read(&mut [0; 8])).await.is_err(), "it still waits");

        let mut silent =
            ReadBuffer::new(futures::stream::pending::<io::Result<Vec<u8>>>().into_async_read(), Some(limit));
        assert_eq!(silent.read(&mut [0; 8]).await.expect_err("it gives up").kind(), io::ErrorKind::TimedOut);
    }
}
