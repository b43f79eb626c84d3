//! The local HTTP API of a node, served on a unix socket and, read-only, over [TCP](http). [`banyan_api`] lists the routes.

#[doc(inline)]
pub use banyan_api::{serve, serve_http};

/// The read-only API over TCP, for browsers and metrics scrapers. It is off by default.
pub mod http {
    #[doc(inline)]
    pub use banyan_api::http::{Http, HttpError};
}

/// The local endpoint of a node's API: a unix socket, or a named pipe on Windows.
pub mod socket {
    #[doc(inline)]
    pub use banyan_api::socket::{Socket, SocketError, default_path};
}
