//! A negotiated stream, as the rest of the node sees it.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::io::{AsyncRead, AsyncWrite};

use super::yamux::driving;

/// A negotiated stream to an authenticated peer.
///
/// Dropping it without [`AsyncWrite::poll_close`] resets it. While the stream exists, it keeps its connection open and
/// counts towards [`Limits::data_streams`](super::Limits::data_streams).
#[derive(Debug)]
pub struct Stream {
    inner: libp2p::Stream,
    drives: bool,
    same_machine: bool,
    /// Whether the connection also carries a control stream.
    on_link: bool,
    /// A reference count by which the connection's handler counts its open streams.
    _slot: Arc<()>,
}

impl Stream {
    pub(super) fn new(inner: libp2p::Stream, slot: Arc<()>, same_machine: bool, on_link: bool) -> Self {
        Self { inner, drives: false, same_machine, on_link, _slot: slot }
    }

    /// Whether the peer runs on this machine, so that its traffic does not use the uplink.
    pub const fn is_same_machine(&self) -> bool {
        self.same_machine
    }

    /// Makes this stream's reader *drive* the connection, that is, read the socket itself. This saves a task switch for
    /// incoming data. Until the stream is dropped, the reader must read promptly when woken, or announce a pause by reading
    /// into an empty buffer. A connection that carries control messages is never driven this way, since they must not depend on
    /// a data reader.
    pub const fn drive(&mut self) {
        self.drives = !self.on_link;
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let drives = self.drives;
        let mut read = || Pin::new(&mut self.inner).poll_read(cx, buffer);
        if drives { driving(read) } else { read() }
    }
}

impl AsyncWrite for Stream {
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
