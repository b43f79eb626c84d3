//! The messages between two linked nodes on the control stream.

use banyan_gossip::{Deed, TrackEntry, TrackName};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::explain::offload::Report;

/// Largest encoded control message, in bytes. Checked before anything is allocated for it.
pub const CONTROL_BYTES_MAX: usize = 320 * 1024;

/// One message of the control stream. On the wire: a 4-byte big-endian length, then CBOR.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Control {
    /// For the peer table.
    #[serde(rename = "g")]
    Gossip(banyan_gossip::Message),
    /// For the tree of one track.
    #[serde(rename = "t")]
    Tree {
        /// The track.
        #[serde(rename = "n")]
        track: TrackName,
        /// The message for the track's tree.
        #[serde(rename = "m")]
        message: banyan_tree::Message,
        /// With an `Accept`: the origin's signed proof of the publication.
        #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
        deed: Option<Deed>,
        /// With an `Accept`: how long ago the publication began, in milliseconds.
        #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
        age_ms: Option<u64>,
    },
    /// A child's report of the forwarding totals of a track.
    #[serde(rename = "f")]
    Report {
        /// The track.
        #[serde(rename = "n")]
        track: TrackName,
        /// The totals of the sender and its subtree.
        #[serde(rename = "m")]
        report: Report,
    },
    /// Subscribes to the receiver's entries for tracks that its row does not list. The receiver responds with
    /// [`Control::Parts`] at once and after each change, until the link ends. Sent only to peers whose rows omit tracks (the row
    /// has a digest, or is sparse).
    #[serde(rename = "a")]
    Ask {
        /// Tracks to add to the query.
        #[serde(rename = "m")]
        more: Vec<TrackName>,
        /// Tracks to remove from the query.
        #[serde(rename = "l")]
        less: Vec<TrackName>,
    },
    /// The sender's entries for the queried tracks; `None` if it takes no part in a track.
    #[serde(rename = "e")]
    Parts(Vec<(TrackName, Option<TrackEntry>)>),
    /// A ping. The receiver responds with a [`Control::Pong`] of the same nonce.
    #[serde(rename = "i")]
    Ping(u32),
    /// The answer to a ping.
    #[serde(rename = "o")]
    Pong(u32),
    /// A user's diagnostic request: respond with a [`Control::Probed`] of the same nonce.
    #[serde(rename = "p")]
    Probe(Probe),
    /// The answer to a probe.
    #[serde(rename = "q")]
    Probed(Probed),
    /// The sender no longer needs this link. The receiver closes it unless it needs the link itself.
    #[serde(rename = "r")]
    Release,
    /// Asks the receiver to open the multiplexed stream that carries the typed streams. Sent by the peer with the greater id.
    #[serde(rename = "s")]
    Streams,
    /// The sender closes this link on purpose.
    #[serde(rename = "b")]
    Bye(ByeReason),
}

/// A user's diagnostic request to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Echoed in the response.
    #[serde(rename = "n")]
    pub nonce: u64,
    /// Whether the receiver should also test the TCP addresses in the sender's row by dialling them.
    #[serde(rename = "r")]
    pub reach: bool,
    /// Filler bytes that only add transmission time.
    #[serde(rename = "x", default, with = "serde_bytes", skip_serializing_if = "Vec::is_empty")]
    pub padding: Vec<u8>,
}

/// A peer's answer to a [`Probe`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probed {
    /// The nonce of the probe.
    #[serde(rename = "n")]
    pub nonce: u64,
    /// The peer's wall clock when the probe arrived, in milliseconds since 1970. Never used for ordering.
    #[serde(rename = "t")]
    pub unix_ms: u64,
    /// The peer's program version.
    #[serde(rename = "v")]
    pub version: String,
    /// The addresses that the peer dialled back, each with whether the dial succeeded; at most [`REACHED_MAX`].
    #[serde(rename = "a")]
    pub reached: Vec<(String, bool)>,
}

/// Maximum number of addresses that are dialled back for a probe.
pub const REACHED_MAX: usize = 4;

/// Why a link is closed on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ByeReason {
    /// The node leaves the mesh.
    Leaving,
    /// Neither end needs the link.
    Surplus,
    /// The node has as many links as it may have.
    Busy,
    /// The other end violated the protocol.
    Misbehaved,
}

/// The error for bytes that are not a valid control message.
#[derive(Debug, thiserror::Error)]
#[error("not a control message: {0}")]
pub struct ControlError(String);

impl Control {
    /// The CBOR of the message, without the length.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(128);
        ciborium::into_writer(self, &mut bytes).expect("writing to memory does not fail");
        bytes
    }

    /// Reads a message.
    ///
    /// # Errors
    /// [`ControlError`] if the bytes are not exactly one message.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControlError> {
        decode(bytes)
    }
}

/// Reads exactly one CBOR value.
pub(super) fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, ControlError> {
    let message = ciborium::de::from_reader_with_recursion_limit(&mut bytes, 32)
        .map_err(|error| ControlError(error.to_string()))?;
    if bytes.is_empty() { Ok(message) } else { Err(ControlError("bytes follow it".to_owned())) }
}
