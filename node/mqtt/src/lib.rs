//! The server side of MQTT 3.1, 3.1.1 and 5 without IO, on top of a node's [`Topics`](banyan_topics::Topics).
//!
//! A session is a listener with a subscription for each filter; a PUBLISH is a message. `mqtt-proto` reads the packets. Those of
//! version 3 are converted to version 5 and back, so that the logic exists once. `failover.rs` makes the servers of a mesh act
//! as one.
//!
//! This crate is an inner part of `banyan-node`. Its items may change.

mod abandoned;
mod access;
mod acks;
mod clock;
mod codec;
mod connect;
mod deliver;
mod ending;
mod failover;
mod handover;
mod leaving;
mod limits;
mod losses;
mod moving;
mod orphans;
mod parcel;
mod passing;
mod record;
mod requests;
mod rights;
mod rivals;
mod saved;
mod seat;
mod seats;
mod server;
mod session;
mod shared;
mod skipped;
mod stall;
mod status;
mod succession;
mod takeovers;
mod visits;
mod waivers;

pub use limits::Limits;
pub use server::{ConnectionId, Server};
use unstable::{Access, Disk};

/// The types that only `banyan-node` needs.
#[doc(hidden)]
pub mod unstable {
    pub use crate::{
        access::{Access, Acl, LineError, Passwords},
        acks::Disk,
        limits::Policy,
        saved::UnreadableSessions,
        server::Origin,
        status::ClientStatus,
    };
}

/// Largest CONNECT packet, in bytes.
const CONNECT_BYTES_MAX: usize = 128 * 1024;
/// Longest client id, in bytes.
const CLIENT_ID_BYTES_MAX: usize = 1024;
/// Messages of QoS 1 and 2 that may be unacknowledged in each direction.
const IN_FLIGHT_MAX: u16 = 256;
/// Topic aliases of a connection, in each direction.
const ALIASES_MAX: u16 = 64;
