//! Where connections come from: the local socket, or a TCP port.

use std::{io, net::IpAddr};

use axum::Router;
use banyan_system::platform::{self, local};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Shared, socket::Socket};

/// A listener that accepts API connections.
pub(super) trait Listener {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    /// Maximum concurrent connections. Each may hold 256 KiB of read-ahead, plus its route's buffers.
    const CONNECTIONS_MAX: usize;
    /// While more connections than this are open, a new one is closed after its first response.
    const KEEP_ALIVE_MAX: usize = Self::CONNECTIONS_MAX;

    /// The next connection. Cancel-safe.
    fn accept(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// The address that a connection comes from, where that matters to the routes.
    fn client(_: &Self::Stream) -> Option<IpAddr> {
        None
    }

    /// Starts what runs beside the routes.
    fn on_start(&self, _: &Shared) {}

    /// Wraps `routes` in this listener's middleware.
    fn routes(&mut self, routes: Router) -> Router;
}

impl Listener for Socket {
    type Stream = local::Stream;
    /// Each publication and subscription through the API uses one connection.
    const CONNECTIONS_MAX: usize = 1280;

    async fn accept(&self) -> io::Result<local::Stream> {
        platform::accept(self).await
    }

    fn routes(&mut self, routes: Router) -> Router {
        routes
    }
}

/// The socket of a node, with what the page for sharing needs.
pub(super) struct Beside(pub(super) Socket, pub(super) super::open::Sharing);

impl Listener for Beside {
    type Stream = local::Stream;
    const CONNECTIONS_MAX: usize = Socket::CONNECTIONS_MAX;

    async fn accept(&self) -> io::Result<local::Stream> {
        self.0.accept().await
    }

    fn on_start(&self, shared: &Shared) {
        if cfg!(feature = "video") {
            tokio::spawn(super::open::resume_sharing(shared.clone(), self.1.clone()));
        }
    }

    fn routes(&mut self, routes: Router) -> Router {
        routes.layer(axum::Extension(self.1.audience.clone())).layer(axum::Extension(self.1.clone()))
    }
}
