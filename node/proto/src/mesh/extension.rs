//! Control messages in addition to [`Control`](super::Control). They use the same stream, and are encoded as a map with the key
//! `x`. They are sent only to peers whose rows have an extension, because a node of version 0.1.0 would close the link.

use std::time::Instant;

use banyan_gossip::{PeerId, TrackName};
use serde::{Deserialize, Serialize};

use super::{
    Mesh,
    census::{Question, Returns, inquiry::Statement},
    forgotten::Verdict,
    history::Ages,
    message::{self, ControlError},
    prefixes::WatchId,
    uplink::probe::ProbeMessage,
};
use crate::relay::history::HistoryMessage;

/// The prefix of each extension message: a CBOR map of one entry whose key is `x`.
const PREFIX: [u8; 3] = [0xA1, 0x61, b'x'];
/// Maximum number of messages queued for [`Mesh::poll_extension`]. When the queue is full, the oldest is dropped.
const QUEUED_MAX: usize = 16_384;

/// An extension message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extension {
    /// A census (mesh-wide query) request: `(census id, question)`. The receiver forwards the request. It responds for itself
    /// and for the peers that got the request from it first.
    #[serde(rename = "c")]
    Census(u64, Question),
    /// A census response: the census id, the merged results, and whether this is the sender's last response.
    #[serde(rename = "r")]
    Returns(u64, Returns, bool),
    /// The sender finds no free slot on this track. The receiver should ask one of its own children to free a slot.
    #[serde(rename = "s")]
    Starving(TrackName),
    /// Asks a child to free its slot by moving its tracks to its other parents, if it can.
    #[serde(rename = "v")]
    Vacate,
    /// User events that the sender knows of. The driver compares them with its [`History`](super::history::History).
    #[serde(rename = "h")]
    History(Ages),
    /// An echo request, which measures the round-trip time for site detection: `(round, hops)`. The receiver responds at once.
    /// If `hops > 0`, the receiver also sends echo requests to its own peers.
    #[serde(rename = "e")]
    Echo(u32, u8),
    /// The response to an echo request: the round, the sender's floor, and the least round-trip time that the sender has ever
    /// had to the receiver's site. Times are in microseconds. Only version 0.1.1 sets and reads the flag.
    #[serde(rename = "f")]
    Echoed(u32, Option<u32>, Option<u32>, Option<bool>),
    /// A report of a narrow link, passed up to the origin: the track, the link's two ends, and the bytes a second that get
    /// through.
    #[serde(rename = "n")]
    Narrow(TrackName, [PeerId; 2], u64),
    /// A message about the kept objects of a track. The driver passes it to the track's [`Replica`](super::replica::Replica).
    #[serde(rename = "k")]
    Kept(TrackName, HistoryMessage),
    /// A message of an idle probe, which measures a link.
    #[serde(rename = "m")]
    Probe(ProbeMessage),
    /// `(watch, prefix, count)`: asks for the receiver's publications below a prefix, except for the first `count` that it has
    /// begun. Sent only to a peer whose row has that number.
    #[serde(rename = "p")]
    AskNames(WatchId, TrackName, u64),
    /// The answer, in one or more messages. The last one has the question's count, and the sender's present one.
    #[serde(rename = "q")]
    Names(WatchId, Vec<TrackName>, Option<(u64, u64)>),
    /// Entries of the table of forgotten members. Sent only to a peer whose greeting has the digest of that table.
    #[serde(rename = "g")]
    Forgotten(Vec<Verdict>),
}

impl Extension {
    /// The CBOR of the message, without the length.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = PREFIX.to_vec();
        ciborium::into_writer(self, &mut bytes).expect("writing to memory does not fail");
        bytes
    }

    /// Reads a message of the control stream; `None` if the message is no extension.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Result<Self, ControlError>> {
        bytes.strip_prefix(&PREFIX).map(message::decode)
    }
}

impl Mesh {
    /// Handles an extension message from the linked peer `from`.
    pub fn handle_extension(&mut self, now: Instant, from: PeerId, message: Extension) {
        self.answer_inquiry(now, from, message, Statement::default());
    }

    /// Handles an extension message. If it holds a [new inquiry](Mesh::new_inquiry), `own` is this node's answer.
    pub fn answer_inquiry(&mut self, now: Instant, from: PeerId, message: Extension, own: Statement) {
        if self.links.link(&from).is_none() {
            return;
        }
        self.on_heard(now, from);
        match message {
            Extension::Census(id, question) => self.on_census(now, from, id, question, own),
            Extension::Returns(id, returns, last) => self.on_returns(now, from, id, returns, last),
            Extension::Starving(track) => self.on_starving(now, from, &track),
            Extension::Vacate => self.on_vacate(now, from),
            Extension::History(_) | Extension::Kept(..) | Extension::Forgotten(_) => {}
            Extension::Echo(round, hops) => self.on_echo(now, from, round, hops),
            Extension::Echoed(round, floor_us, idle_us, _) => {
                self.sites.on_echoed(now, from, round, [floor_us, idle_us])
            }
            Extension::Narrow(track, ends, carries) => self.on_narrow_link(now, from, track, ends, carries),
            Extension::Probe(message) => self.on_probe_message(now, from, message),
            Extension::AskNames(id, prefix, known) => self.on_ask_names(from, id, &prefix, known),
            Extension::Names(id, names, covers) => self.on_names(now, from, id, &names, covers),
        }
        self.settle(now);
    }

    /// The next message to send, and its receiver. Poll it along with [`Mesh::poll_output`].
    pub fn poll_extension(&mut self) -> Option<(PeerId, Extension)> {
        self.extensions.pop_front()
    }

    /// Whether a peer is linked and understands extensions.
    pub(super) fn speaks_extensions(&self, peer: &PeerId) -> bool {
        self.links.link(peer).is_some() && self.table().extension(peer).is_some()
    }

    pub(super) fn send_extension(&mut self, to: PeerId, message: Extension) {
        if self.speaks_extensions(&to) {
            if self.extensions.len() == QUEUED_MAX {
                self.extensions.pop_front();
            }
            self.extensions.push_back((to, message));
        }
    }
}
