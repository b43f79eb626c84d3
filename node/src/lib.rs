//! Live streams and files from one machine to many, through relay trees that repair themselves.
//!
//! Every machine runs a *node*. The nodes find each other and form a *mesh*. One node publishes a *track*, a named stream of
//! *objects*, and the nodes that subscribe to the track pass it on to each other. There is no server. A node needs tokio.
//!
//! | type | what it does |
//! |---|---|
//! | [`Builder`] | describes a node, and starts it |
//! | [`Node`] | publishes, subscribes, and shows the state of the mesh |
//! | [`Publisher`] | sends the objects of a track |
//! | [`Subscriber`] | receives them in order, and says if any are missing |
//!
//! # Example
//! Two nodes in one program. They share a generated key. A node on another machine would add [`Builder::join`] or
//! [`Builder::key_file`], and find the others by multicast DNS.
//!
//! ```
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     use banyan_node::{Item, Node, PublishOptions, SubscribeOptions, TrackName};
//!
//!     let local = Node::builder().mdns(false).listen("/ip4/127.0.0.1/tcp/0");
//!     let source = local.clone().start().await?;
//!     let sink = local.bootstrap(source.addresses().await?.remove(0)).start().await?;
//!
//!     let track: TrackName = "demo/words".parse()?;
//!     let mut subscriber = sink.subscribe(track.clone(), SubscribeOptions::default()).await?;
//!
//!     // Wait for one receiver, then publish.
//!     let options = PublishOptions::default();
//!     let mut publisher = source.publish_to(track, options, 1).await?;
//!     for word in ["one", "two", "three"] {
//!         publisher.send(word.into()).await?;
//!     }
//!     publisher.finish().await?;
//!
//!     let mut words = Vec::new();
//!     loop {
//!         match subscriber.next().await {
//!             Item::Object { payload, .. } => words.push(payload),
//!             Item::End(_) => break,
//!             other => println!("{other:?}"),
//!         }
//!     }
//!     assert_eq!(words, ["one", "two", "three"]);
//!
//!     sink.shutdown().await;
//!     source.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! # Beyond tracks
//! | for | begin at |
//! |---|---|
//! | a feed that outlives restarts | [`Node::publish_kept`], [`Node::follow`], [`ResumablePublisher`], [`RetryingPublisher`] |
//! | a camera that is restarted whenever it fails | [`PermanentSource`] |
//! | small messages from many nodes to many, and questions | [`topics`] |
//! | files and folders | [`Library`] |
//! | messages between two nodes | [`Peer`], [`StreamHandle`] |
//! | nodes on other machines | [`Builder::join`], [`Builder::key_file`], [`Builder::open`], [`admission`] |
//! | events and status | [`Node::events`], [`Node::status`], [`views`] |
//! | the socket that the command line talks to | [`api::serve`] |
//!
//! The library logs with `tracing`. It installs no logger, and writes nothing to standard output.
//!
//! # Features
//! Without features, the crate has only the node.
//!
//! | feature | what it adds |
//! |---|---|
//! | `net` (default) | the local HTTP API and the command line |
//! | `video` (default) | the servers for video players and cameras |
//! | `mqtt` (default) | the MQTT server |

// The links above lead to items of the default features.
#![cfg_attr(not(feature = "video"), allow(rustdoc::broken_intra_doc_links))]

#[cfg(feature = "net")]
pub mod api;
#[cfg(feature = "net")]
pub mod cli;
#[cfg(feature = "net")]
mod client;
#[cfg(feature = "mqtt")]
pub mod mqtt;
#[cfg(feature = "video")]
pub mod rtmp;
#[cfg(feature = "video")]
pub mod rtsp;
pub mod topics;

/// Mesh keys and invitations. [`Builder::key`] and [`Builder::join`] take them, and [`Admission`] changes them on a running node.
pub mod admission {
    #[doc(inline)]
    pub use banyan_proto::admission::{
        Fingerprint, InvalidKey, InvalidKeys, InvalidToken, InviteId, Keyring, KeyringError, MeshKey, Token,
    };
}

/// Finds the headers and start points in audio and video, for [`Publisher::send_marked`].
pub mod media {
    #[doc(inline)]
    pub use banyan_media::{Container, Cutter, Piece};
}

/// The settings, messages and errors of typed streams. [`StreamHandle`] has an example.
pub mod streams {
    #[doc(inline)]
    pub use banyan_proto::streams::{
        CloseBehavior, Message, OpenError, Reliability, StreamConfig, StreamId, StreamStats, TrySendError,
        stream_id_from_key,
    };
}

#[cfg(feature = "video")]
#[doc(inline)]
pub use banyan_video::ingest::permanent::PermanentSource;
#[doc(inline)]
pub use {
    banyan_files::library::{Library, LibraryError, Selector},
    banyan_gossip::{Label, MeshName, PeerId, RelayPolicy, TrackName},
    banyan_library::{
        catalog::AllowList,
        push::{Accept, Targets},
    },
    banyan_proto::{
        relay::{
            Framing, Integrity, Mark, Mode,
            history::{Keep, Position, PositionError},
        },
        views,
    },
    banyan_runtime::{
        Admission, BuildError, Builder, Condition, End, EventStream, FollowFrom, Followed, Follower, ForgetError, Item,
        JoinError, MissingKey, Node, NodeError, Peer, PublishOptions, Publisher, ResumablePublisher, RetryingPublisher,
        Since, Start, StreamHandle, SubscribeOptions, Subscriber, join,
    },
    banyan_transport::keys::{KeyError, KeyFileError},
    banyan_tree::{Right, Rule, RuleError, Rules},
};
