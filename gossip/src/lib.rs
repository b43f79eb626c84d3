//! Gossip-based membership: the peer table of a mesh, with each member's capacity and its depths in relay trees.
//!
//! Every peer writes one [`Row`] about itself, signed with its Ed25519 key and replaced as a whole.
//! Rows spread as signed operations, or *ops* ([`op::SignedOp`]); merging keeps the greater `(incarnation, version)`, which makes
//! the table a state-based CRDT. This crate is pure: time and randomness are arguments, and it knows
//! neither sockets nor trees.
//!
//! # Driving it
//! Feed [`Gossip`] with [`Gossip::handle_input`], or with [`Gossip::handle_timeout`] when
//! [`Gossip::poll_timeout`] is due; then take every [`Output`] from [`Gossip::poll_output`].
//!
//! The driver owns the links, and gossip learns of a death only through them. So keep a few links to random peers of the
//! table, and replace one now and then even if none breaks. Report each failed dial as [`Input::Unreachable`]. To heal a
//! partition, dial dead peers and the first addresses again now and then. Store each [`Output::PersistIncarnation`] for the
//! next start.

mod announcement;
mod backoff;
mod digest;
mod gossip;
pub mod id;
mod io;
mod keys;
pub mod message;
mod mix;
pub mod name;
mod offences;
pub mod op;
mod own_row;
mod recent;
pub mod row;
pub mod sort;
mod suspicion;
mod sync;
pub mod table;

pub use announcement::Announcement;
pub use backoff::{Backoff, backoff};
pub use digest::{DIGEST_BYTES_MAX, Participation, TrackDigest, TrackKey};
pub use gossip::Gossip;
pub use id::PeerId;
pub use io::{Applied, Config, Event, Input, LocalPeer, Offence, Output};
pub use keys::{Ed25519Keys, Keys, Signed};
pub use message::Message;
pub use mix::mix_peer;
pub use name::{Label, MeshName, TrackName};
pub use op::Reason;
pub use row::{LibraryDigest, Presence, RelayPolicy, Role, Row, SITE_BYTES_MAX, TOPICS_BYTES_MAX, TrackEntry};
pub use suspicion::{Suspected, SuspicionConfig};
