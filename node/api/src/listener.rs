//! The trait for the API's listeners: the local socket, or a TCP port.

use std::io;

use axum::{Extension, Router, http::Extensions, middleware};
use banyan_system::platform::{self, local};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    LocalApi, Shared,
    access::{self, Right},
    open::{Sharing, resume_sharing},
    pace::DrainingStream,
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

    /// Further data about a connection, which is attached to each of its requests.
    fn describe(&self, _: &Self::Stream) -> Extensions {
        Extensions::new()
    }

    /// Wraps `routes` in this listener's middleware, and starts its background tasks.
    fn start(&mut self, routes: Router, shared: &Shared) -> Router;
}

impl Listener for Socket {
    type Stream = DrainingStream;
    /// Each publication and subscription through the API uses one connection.
    const CONNECTIONS_MAX: usize = 1280;

    async fn accept(&self) -> io::Result<DrainingStream> {
        platform::accept(self).await.map(DrainingStream::new)
    }

    fn describe(&self, connection: &DrainingStream) -> Extensions {
        let mut known = Extensions::new();
        known.insert(if local::is_owner(self, &connection.stream) { Right::Administer } else { Right::Use });
        known.insert(connection.drain_handle.clone());
        known
    }

    fn start(&mut self, routes: Router, _: &Shared) -> Router {
        routes.layer(middleware::from_fn(access::guard_socket))
    }
}

impl Listener for LocalApi {
    type Stream = DrainingStream;
    const CONNECTIONS_MAX: usize = Socket::CONNECTIONS_MAX;

    async fn accept(&self) -> io::Result<DrainingStream> {
        self.socket.accept().await
    }

    fn describe(&self, connection: &DrainingStream) -> Extensions {
        self.socket.describe(connection)
    }

    fn start(&mut self, routes: Router, shared: &Shared) -> Router {
        let sharing = Sharing { audience: self.audience.clone(), file: Some(self.data_dir.join("sharing.json")) };
        if cfg!(feature = "video") {
            banyan_system::spawn(resume_sharing(shared.clone(), sharing.clone()));
        }
        let routes = self.socket.start(routes, shared);
        routes.layer(Extension(self.audience.clone())).layer(Extension(sharing)).layer(Extension(self.leaving.clone()))
    }
}
