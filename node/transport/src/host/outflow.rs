//! A TCP socket that limits its unsent bytes in the kernel. A long kernel queue would delay urgent data, and would be
//! invisible to this node. It also sets the [low-water mark](super::low_water) for reading.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Instant,
};

use banyan_proto::relay::SendBufferLimit;
use banyan_system::{
    logging,
    platform::network::{limit_unsent, set_low_water},
};
use futures::io::{AsyncRead, AsyncWrite};
use libp2p::tcp::tokio::TcpStream;

use super::low_water::lacking_bytes;

/// The limit on a fast connection's unsent bytes in the kernel.
const UNSENT_BYTES_MAX: usize = 128 * 1024;
/// The highest low-water mark. Above it, Linux changes the size of the receive window.
const LOW_WATER_MAX: usize = 64 * 1024;

/// A socket whose limit on unsent bytes adapts to its throughput.
#[derive(Debug)]
pub(super) struct Outflow {
    socket: TcpStream,
    /// The current limit on unsent bytes; `None` for a loopback socket, which is not limited.
    limit: Option<SendBufferLimit>,
    /// The time at which the socket became full, if it is full.
    full_since: Option<Instant>,
    low_water: usize,
}

impl Outflow {
    pub(super) fn new(socket: TcpStream) -> Self {
        let ends = socket.0.peer_addr().and_then(|peer| Ok((peer.ip(), socket.0.local_addr()?.ip())));
        let is_loopback = ends.is_ok_and(|(peer, local)| peer == local);
        let limit = (!is_loopback).then(|| SendBufferLimit::new(UNSENT_BYTES_MAX));
        let outflow = Self { socket, limit, full_since: None, low_water: 1 };
        outflow.set_limit();
        outflow
    }

    fn set_limit(&self) {
        if let Some(Err(error)) = self.limit.map(|allowed| limit_unsent(&self.socket.0, allowed.bytes() as u32)) {
            logging::debug!(%error, "more bytes than usual may wait in the system");
        }
    }

    /// Measures how long the socket stays full, and adapts the limit. Returns `written` unchanged.
    fn adapt_limit<T>(&mut self, written: Poll<T>) -> Poll<T> {
        let Some(limit) = &mut self.limit else { return written };
        if written.is_pending() {
            self.full_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.full_since.take() {
            let before = limit.bytes();
            limit.on_full(since.elapsed());
            if limit.bytes() != before {
                self.set_limit();
            }
        }
        written
    }
}

impl AsyncRead for Outflow {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, target: &mut [u8]) -> Poll<io::Result<usize>> {
        let (read, wanted) =
            (Pin::new(&mut self.socket).poll_read(cx, target), lacking_bytes().clamp(1, LOW_WATER_MAX));
        if read.is_pending() && wanted != self.low_water {
            // If so many bytes have come meanwhile, this wakes the reader.
            set_low_water(&self.socket.0, wanted)?;
            self.low_water = wanted;
        }
        read
    }
}

impl AsyncWrite for Outflow {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write(cx, bytes);
        self.adapt_limit(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, parts);
        self.adapt_limit(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_close(cx)
    }
}
