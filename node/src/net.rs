//! Everything that touches sockets, files and clocks.

/// The mesh keys and invitations of a running node.
pub mod admission {
    #[doc(inline)]
    pub use banyan_runtime::handle::admission::{Admission, INVITE_MAX};
}

/// Configuring and starting a node.
pub mod builder {
    #[doc(inline)]
    pub use banyan_runtime::Builder;
}

/// The [`Store`](banyan_library::store::Store) on a real disk.
pub mod fs_store {
    #[doc(inline)]
    pub use banyan_files::fs_store::{FsFile, FsStore};
}

/// The libp2p host: connections, control and data streams, discovery.
pub mod host {
    #[doc(inline)]
    pub use banyan_transport::host::{
        AddressError, ConnectionId, DEFAULT_PORT, DialFailure, Door, Host, HostConfig, HostError, HostEvent, Limits,
        Multiaddr, OpenError, Protocol, Refusals, Stream, parse_address, parse_listen_address, start,
    };
}

/// Redeeming an invitation for the mesh key and the mesh's addresses.
pub mod join {
    #[doc(inline)]
    pub use banyan_runtime::join;
}

/// The library's I/O layer: carries out the decisions of [`banyan_library`] with real links, disks and clocks.
pub mod library {
    #[doc(inline)]
    pub use banyan_files::library::{ID_DIGITS_MIN, Library, LibraryError, Selector};
}

/// The public handle of a node.
pub mod node {
    #[doc(inline)]
    pub use banyan_runtime::{EventStream, Node, Peer, Publisher};
}

/// A local publisher's side of a track.
pub mod publisher {
    #[doc(inline)]
    pub use banyan_runtime::Publisher;
}

/// Typed streams to other peers, as the node's user sees them.
pub mod streams {
    #[doc(inline)]
    pub use banyan_runtime::{Peer, StreamHandle};
}

/// A local subscriber's side of a track.
pub mod subscriber {
    #[doc(inline)]
    pub use banyan_runtime::Subscriber;
}

/// The options, items and errors of a node's API.
pub mod types {
    #[doc(inline)]
    pub use banyan_runtime::{
        BuildError, End, From, Item, JoinError, NodeError, PublishOptions, Start, SubscribeOptions,
    };
    #[doc(inline)]
    pub use banyan_transport::keys::{KeyError, KeyFileError};
}

/// Waits for a condition of the node, such as a number of peers or a track.
pub mod wait {
    #[doc(inline)]
    pub use banyan_runtime::Condition;
}
