//! Where connections come from: the local socket, or a TCP port.

use std::io;

use axum::Router;
use tokio::io::{AsyncRead, AsyncWrite};

use super::socket::Socket;
use crate::platform::local;

/// A listener that accepts API connections.
pub(super) trait Listener {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    /// Maximum concurrent connections. Each may hold 256 KiB of read-ahead, plus its route's buffers.
    const CONNECTIONS_MAX: usize;

    /// The next connection. Cancel-safe.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Wraps `routes` in this listener's middleware.
    fn routes(&mut self, routes: Router) -> Router;
}

impl Listener for Socket {
    type Stream = local::Stream;
    /// Each publication and subscription through the API uses one connection.
    const CONNECTIONS_MAX: usize = 1280;

    async fn accept(&self) -> io::Result<local::Stream> {
        Self::accept(self).await
    }

    fn routes(&mut self, routes: Router) -> Router {
        routes
    }
}
