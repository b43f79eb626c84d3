//! The server side of MQTT 3.1, 3.1.1 and 5 without IO, on top of a node's [`Topics`](banyan_topics::Topics).
//!
//! A session is a listener (a delivery queue of the topics) with a subscription for each filter; a PUBLISH is a message.
//! `mqtt-proto` reads the packets. Those of version 3 are converted to version 5 and back, so that the logic exists once.
//!
//! | place | what |
//! |---|---|
//! | `server/` | [`Server`]: its inputs and outputs |
//! | `server/clients/` | a client's packets, from CONNECT to the end of its session |
//! | `server/failover/` | makes the servers of a mesh act as one |
//! | `server/migration/` | carries sessions to another node, and across a restart or a crash |
//! | `server/shared/` | shared subscriptions |
//! | `legacy.rs` | reads what earlier releases have stored |
//! | `session/`, `access/`, `record.rs`, `codec.rs`, `limits.rs` | what these work with; none of it knows the server |
//!
//! This crate is an inner part of `banyan-node`. Its items may change.

mod access;
mod codec;
mod legacy;
mod limits;
mod record;
mod server;
mod session;

pub use access::{Access, Acl, Exemptions, LineError, Origin, Passwords};
pub use limits::Limits;
pub use server::{ClientStatus, Server, UnreadableSessions, Violation};
pub use session::{ConnectionId, acks::Disk};

/// Largest CONNECT packet, in bytes.
const CONNECT_BYTES_MAX: usize = 128 * 1024;
/// Longest client id, in bytes.
const CLIENT_ID_BYTES_MAX: usize = 1024;
/// Messages of QoS 1 and 2 that may be unacknowledged in each direction.
const IN_FLIGHT_MAX: u16 = 256;
/// Topic aliases of a connection, in each direction.
const ALIASES_MAX: u16 = 64;
