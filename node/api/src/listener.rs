//! The trait for the API's listeners: the local socket, or a TCP port.

use std::{io, net::IpAddr};

use axum::{Router, http::Extensions, middleware};
use banyan_system::platform::{self, local};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    Shared,
    access::{self, Right},
    pace::Watched,
    socket::Socket,
};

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

    /// Further data about a connection, which is attached to each of its requests.
    fn describe(&self, _: &Self::Stream) -> Extensions {
        Extensions::new()
    }

    /// Starts the listener's background tasks.
    fn on_start(&self, _: &Shared) {}

    /// Wraps `routes` in this listener's middleware.
    fn routes(&mut self, routes: Router) -> Router;
}

impl Listener for Socket {
    type Stream = Watched;
    /// Each publication and subscription through the API uses one connection.
    const CONNECTIONS_MAX: usize = 1280;

    async fn accept(&self) -> io::Result<Watched> {
        platform::accept(self).await.map(Watched::new)
    }

    fn describe(&self, connection: &Watched) -> Extensions {
        let mut known = Extensions::new();
        known.insert(if local::is_owner(self, &connection.stream) { Right::Administer } else { Right::Use });
        known.insert(connection.outlet.clone());
        known
    }

    fn routes(&mut self, routes: Router) -> Router {
        routes.layer(middleware::from_fn(access::guard_socket))
    }
}

/// The socket of `banyan run`, with what its routes need from that program.
pub(super) struct Beside {
    pub(super) socket: Socket,
    pub(super) sharing: super::open::Sharing,
    pub(super) leaving: super::control::Leaving,
}

impl Listener for Beside {
    type Stream = Watched;
    const CONNECTIONS_MAX: usize = Socket::CONNECTIONS_MAX;

    async fn accept(&self) -> io::Result<Watched> {
        self.socket.accept().await
    }

    fn describe(&self, connection: &Watched) -> Extensions {
        self.socket.describe(connection)
    }

    fn on_start(&self, shared: &Shared) {
        if cfg!(feature = "video") {
            banyan_system::spawn(super::open::resume_sharing(shared.clone(), self.sharing.clone()));
        }
    }

    fn routes(&mut self, routes: Router) -> Router {
        self.socket
            .routes(routes)
            .layer(axum::Extension(self.sharing.audience.clone()))
            .layer(axum::Extension(self.sharing.clone()))
            .layer(axum::Extension(self.leaving.clone()))
    }
}
