//! The messages of a link probe. They go only to peers whose rows (gossiped peer-table entries) say that they accept probes.

use serde::{Deserialize, Serialize};

/// A message of a link probe. Each carries the random id of its query or packet train.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeMessage {
    /// Asks whether the receiver could be a partner now.
    #[serde(rename = "q")]
    Query(u32),
    /// The response to a query.
    #[serde(rename = "o")]
    Offer(u32, Offer),
    /// One request of a train.
    #[serde(rename = "d")]
    Request(u32, Request),
    /// The response to a request, with the wanted padding.
    #[serde(rename = "a")]
    Response(u32, #[serde(with = "serde_bytes")] Vec<u8>),
    /// Refuses a request, because the partner's link is in use.
    #[serde(rename = "b")]
    Busy(u32),
    /// The train is over, and the partner is free again.
    #[serde(rename = "e")]
    End(u32),
}

/// One request of a train.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The bytes of padding that the response must have.
    #[serde(rename = "w")]
    pub(super) wanted: u32,
    #[serde(rename = "x", with = "serde_bytes")]
    pub(super) padding: Vec<u8>,
}

/// A peer's state, and the bytes a second that its link is known to carry in addition to the trains that it serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Offer {
    #[serde(rename = "f")]
    pub(super) is_free: bool,
    #[serde(rename = "u")]
    pub(super) uplink: u64,
    #[serde(rename = "d")]
    pub(super) downlink: u64,
}

/// The direction of the link that a train measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::mesh::uplink) enum Direction {
    /// The requests are padded.
    Up,
    /// The responses are padded.
    Down,
}

impl Offer {
    /// The rate that the peer can take from, or give to, a train in `direction`.
    pub(super) fn capacity(&self, direction: Direction) -> u64 {
        match direction {
            // Asymmetric links are faster inwards, so a peer that has measured only its uplink can receive as much.
            Direction::Up => self.downlink.max(self.uplink),
            Direction::Down => self.uplink,
        }
    }
}
