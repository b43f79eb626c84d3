//! A Banyan node, as a library: publish live streams (*tracks*) to a mesh, subscribe to them, and share packages.
//!
//! Describe a node with `Node::builder()`, start it, and share it by cloning. When the last clone is dropped, the node leaves
//! the mesh. It needs tokio.
//!
//! | feature | what it adds |
//! |---|---|
//! | none | the state machines alone, which simulators drive |
//! | `embed` | `Node`, with sockets and files |
//! | `net` (default) | the local HTTP API and the command line |
//! | `video` (default) | the servers for video players and cameras |
//! | `mqtt` (default) | the MQTT server |
//!
//! A program that embeds a node needs the names at the root of this crate, and these modules:
//!
//! | module | for |
//! |---|---|
//! | [`views`] | the results of `Node::status` and similar calls, and events |
//! | [`streams`] | the settings and errors of typed streams |
//! | `topics` | topics and questions |
//! | [`admission`] | mesh keys and invitations |
//! | `api` | serving the local API from an embedded node |
//!
//! The other modules are internals, for simulators and fuzzers. Code that uses their released items will keep compiling,
//! but new features may be missing from these modules.
#![cfg_attr(feature = "embed", doc = concat!("\n# Example\n```no_run\n", include_str!("../examples/clock.rs"), "```"))]
// Some items are used only by the API and the command line.
#![cfg_attr(all(feature = "embed", not(feature = "net")), allow(dead_code, unreachable_pub))]

pub use banyan_proto::{admission, count, mesh, relay, streams, views};

/// Packages without IO: manifests, pieces, catalogs, downloads and transactions. [`banyan_library`] describes how they fit together.
pub mod library {
    pub use banyan_library::{
        bitfield, cancel, catalog, download, journal, manifest, pace, path, piece, push, scan, sentinel, serve, store,
        transaction, unpack, wire,
    };

    #[cfg(feature = "embed")]
    pub(crate) use banyan_library::{attributes, author};
}

/// Audio and video without IO: start points for late viewers, and remuxing. [`banyan_media`] lists the containers.
pub mod media {
    pub use banyan_media::{Container, Cutter, Piece, remux};
}

#[cfg(feature = "video")]
mod record;
pub mod rtmp;
#[cfg(feature = "video")]
pub mod rtsp;

#[cfg(feature = "net")]
pub mod api;
#[cfg(feature = "net")]
pub mod cli;
#[cfg(feature = "net")]
mod logs;
#[cfg(feature = "mqtt")]
pub mod mqtt;
#[cfg(feature = "embed")]
pub mod net;
#[cfg(feature = "embed")]
mod platform;
#[cfg(feature = "embed")]
mod text;
#[cfg(feature = "embed")]
pub mod topics;

pub use banyan_gossip::{Label, MeshName, PeerId, RelayPolicy, TrackName};
pub use banyan_proto::unstable::history::{Keep, Position, PositionError};
pub use banyan_tree::{Right, Rule, RuleError, Rules};
pub use library::push::{Accept, Targets};
#[cfg(feature = "embed")]
pub use net::{
    event_log::Since,
    follower::{FollowFrom, Followed, Follower},
    handle::{
        admission::Admission,
        builder::Builder,
        join::join,
        node::{EventStream, Node, Peer},
        wait::Condition,
    },
    library::{Library, LibraryError, Selector},
    publisher::Publisher,
    resumable::ResumablePublisher,
    streams::StreamHandle,
    subscriber::Subscriber,
    types::{
        BuildError, End, From, Item, JoinError, KeyError, KeyFileError, NodeError, PublishOptions, Start,
        SubscribeOptions,
    },
};
pub use relay::{Integrity, Mode};
