//! The local HTTP API of a node, served on a unix socket and, read-only, over [TCP](http). [`banyan_api`] lists the routes.

#[doc(inline)]
pub use banyan_api::{serve, serve_http, serve_with};

/// Routes that change the node: capacity, tags, user events, joining, leaving, logging.
pub mod control {
    #[doc(inline)]
    pub use banyan_api::control::{Controls, LogControl};
}

/// Framing: splitting a byte stream into objects, and writing objects to a byte stream.
pub mod framing {
    #[doc(inline)]
    pub use banyan_api::framing::{
        Cutter, Framing, FramingError, HEAD_BYTES, HEADER_BIT, OBJECT_BYTES_DEFAULT, ObjectReader, START_BIT,
        UnknownFraming, head,
    };
}

/// The read-only API over TCP, for browsers and metrics scrapers. It is off by default.
pub mod http {
    #[doc(inline)]
    pub use banyan_api::http::{Http, HttpError};
}

/// The routes as an OpenAPI 3.1 document, with the schemas of the views.
pub mod openapi {
    #[doc(inline)]
    pub use banyan_api::openapi::document;
}

/// The local endpoint of a node's API: a unix socket, or a named pipe on Windows.
pub mod socket {
    #[doc(inline)]
    pub use banyan_api::socket::{PATH_BYTES_MAX, Socket, SocketError, check_length, default_path};
}

/// `GET /v1/tracks/{track}/subscribe`: a track becomes a response body.
pub mod subscribe {
    #[doc(inline)]
    pub use banyan_api::subscribe::{END_TRAILER, INTERRUPTED, MISSING_TRAILER};
}
