//! The messages between two linked nodes on the control stream.

use banyan_gossip::{Announcement, PeerId, TrackEntry, TrackName};
use serde::{Deserialize, Serialize};

use super::{Ages, ProbeMessage, Query, Responses, Verdict, WatchId, explain::offload::Report};
use crate::relay::history::HistoryMessage;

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
        announcement: Option<Announcement>,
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
    /// Subscribes to the receiver's entries for tracks that its row (gossiped peer-table entry) does not list. The receiver
    /// responds with [`Control::Entries`] at once and after each change, until the link ends. Sent only to peers whose rows omit
    /// tracks (the row has a digest, or is sparse).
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
    Entries(Vec<(TrackName, Option<TrackEntry>)>),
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
    /// A census (mesh-wide query). The receiver forwards it, and responds for itself and for the peers that got it from the
    /// receiver first.
    #[serde(rename = "c")]
    Census {
        /// Identifies the census.
        #[serde(rename = "i")]
        id: u64,
        /// The subject.
        #[serde(rename = "q")]
        query: Query,
    },
    /// A response to a census.
    #[serde(rename = "d")]
    Responses {
        /// Identifies the census.
        #[serde(rename = "i")]
        id: u64,
        /// The merged results.
        #[serde(rename = "r")]
        responses: Responses,
        /// Whether this is the sender's last response.
        #[serde(rename = "l")]
        is_last: bool,
    },
    /// The sender finds no free slot on this track. The receiver should ask one of its own children to free a slot.
    #[serde(rename = "u")]
    SlotRequest(TrackName),
    /// Asks a child to free its slot by moving its tracks to its other parents, if it can.
    #[serde(rename = "v")]
    Vacate,
    /// User events that the sender knows of. The driver compares them with its [`History`](super::History).
    #[serde(rename = "h")]
    History(Ages),
    /// An echo request, which measures the round-trip time for site detection. The receiver responds at once.
    #[serde(rename = "y")]
    Echo {
        /// Echoed in the response.
        #[serde(rename = "r")]
        round: u32,
        /// If above 0, the receiver also sends echo requests to its own peers.
        #[serde(rename = "h")]
        hops: u8,
    },
    /// The response to an echo request.
    #[serde(rename = "z")]
    Echoed {
        /// The round of the request.
        #[serde(rename = "r")]
        round: u32,
        /// The sender's least round-trip time to any peer.
        #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
        floor_us: Option<u32>,
        /// The least round-trip time that the sender has ever had to the receiver's site, if that site is far.
        #[serde(rename = "i", default, skip_serializing_if = "Option::is_none")]
        idle_us: Option<u32>,
    },
    /// A report of a narrow link, passed up to the origin.
    #[serde(rename = "n")]
    Narrow {
        /// The track.
        #[serde(rename = "n")]
        track: TrackName,
        /// The parent and the child at the link's ends.
        #[serde(rename = "e")]
        ends: [PeerId; 2],
        /// The bytes a second that get through.
        #[serde(rename = "c")]
        carries: u64,
    },
    /// A message about the retained objects of a track. The driver passes it to the track's [`Replica`](super::Replica).
    #[serde(rename = "k")]
    Kept {
        /// The track.
        #[serde(rename = "n")]
        track: TrackName,
        /// The message for the track's replica.
        #[serde(rename = "m")]
        message: HistoryMessage,
    },
    /// A message of an idle probe, which measures a link.
    #[serde(rename = "m")]
    LinkProbe(ProbeMessage),
    /// Asks for the names of the receiver's publications below a prefix.
    #[serde(rename = "w")]
    AskNames {
        /// Echoed in the response.
        #[serde(rename = "w")]
        watch: WatchId,
        /// The prefix.
        #[serde(rename = "p")]
        prefix: TrackName,
        /// The number of the receiver's publications that the sender knows already. The answer omits them.
        #[serde(rename = "k")]
        known: u64,
    },
    /// The answer to [`Control::AskNames`], in one or more messages.
    #[serde(rename = "x")]
    Names {
        /// The watch that has asked.
        #[serde(rename = "w")]
        watch: WatchId,
        /// Tracks that the sender publishes.
        #[serde(rename = "n")]
        names: Vec<TrackName>,
        /// In the last message: the query's `known`, and the sender's present number of publications.
        #[serde(rename = "c", default, skip_serializing_if = "Option::is_none")]
        covers: Option<(u64, u64)>,
    },
    /// Entries of the table of forgotten members.
    #[serde(rename = "l")]
    Forgotten(Vec<Verdict>),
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
    pub fn decode(mut bytes: &[u8]) -> Result<Self, ControlError> {
        let message = ciborium::de::from_reader_with_recursion_limit(&mut bytes, 32)
            .map_err(|error| ControlError(error.to_string()))?;
        if bytes.is_empty() { Ok(message) } else { Err(ControlError("bytes follow it".to_owned())) }
    }

    /// Whether the message may be dropped for a slow peer. The loss of any other message can be repaired only by a new link.
    #[must_use]
    pub const fn is_expendable(&self) -> bool {
        !matches!(
            self,
            Self::Tree { .. }
                | Self::Report { .. }
                | Self::Ask { .. }
                | Self::Entries(_)
                | Self::Forgotten(_)
                | Self::Release
                | Self::Streams
                | Self::Bye(_)
        )
    }
}
