//! Inquiries: mesh-wide scatter-gather queries for data that only the nodes' drivers have, such as their subscribers' progress.
//!
//! An inquiry floods as [any census](crate::mesh::census) does, and every node answers with one [`Statement`], even an empty one.
//! So the initiator can distinguish a node without a subscriber from a node that was not reached.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::{PeerId, TrackName};
use serde::{Deserialize, Serialize};

use super::Query;
use crate::mesh::Mesh;

/// Maximum number of publications or tracks in one inquiry.
pub const SUBJECTS_MAX: usize = 32;

/// What an inquiry asks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Inquiry {
    /// Asks how much of these publications each node's subscribers have received.
    #[serde(rename = "r")]
    Receipts(Vec<Subject>),
    /// For each of these tracks, asks every node for the age of the newest object that the node has published and still holds.
    #[serde(rename = "n")]
    Newest(Vec<TrackName>),
    /// Asks each listed peer to serve its last publication of the paired track again.
    #[serde(rename = "s")]
    Serve(Vec<(TrackName, PeerId)>),
    /// Asks every node for its progress in one publication.
    #[serde(rename = "l")]
    Lag {
        /// The track.
        #[serde(rename = "t")]
        track: TrackName,
        /// The publication's epoch.
        #[serde(rename = "e")]
        epoch: u64,
    },
}

/// A publication whose origin asks for receipts (the receivers' progress reports).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    /// The track.
    #[serde(rename = "t")]
    pub track: TrackName,
    /// The publication's epoch; `None` if the publication has not begun.
    #[serde(rename = "e")]
    pub epoch: Option<u64>,
    /// Objects published so far.
    #[serde(rename = "o")]
    pub objects: u64,
    /// Milliseconds since the publication ended; `None` until it has ended.
    #[serde(rename = "d")]
    pub ended_ms: Option<u64>,
    /// Whether the origin will go on asking until the subscribers are done.
    #[serde(rename = "f")]
    pub follows_up: bool,
}

/// The state of a publication at one receiver. With several local subscribers, it describes the one that is furthest behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Whether some subscribers lack objects, and all of those came after the publication had begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub late: bool,
    /// Whether a subscriber still reads the publication, or waits for it.
    #[serde(rename = "o")]
    pub open: bool,
    /// Objects consumed from the start up to the first gap; `None` if the subscriber has failed or was skipped.
    #[serde(rename = "c")]
    pub consumed: Option<u64>,
    /// Whether the node needs nothing more from its parent.
    #[serde(rename = "h")]
    pub held: bool,
    /// A number that grows while anything arrives or is consumed.
    #[serde(rename = "p")]
    pub progress: u64,
}

/// One node's response to an inquiry. Each *subject* (a publication or track in the query) is named by its index.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Statement {
    /// The receipts, by the publication's index in the query. Covers those for which this node has or had a subscriber.
    #[serde(rename = "r", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub receipts: BTreeMap<u8, Receipt>,
    /// The indexes of the queried publications whose tracks this node also publishes, with an equal or greater epoch.
    #[serde(rename = "v", default, skip_serializing_if = "Vec::is_empty")]
    pub rival_of: Vec<u8>,
    /// Milliseconds since this node ended its own publication of the same track, by the index in the query.
    #[serde(rename = "e", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rival_ended_ms: BTreeMap<u8, u64>,
    /// Milliseconds since a local subscriber was *diverted*, by the index in the query. A diverted subscriber ended with
    /// another publication of the track, and never read the queried one.
    #[serde(rename = "d", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub diverted_ms: BTreeMap<u8, u64>,
    /// For [`Inquiry::Newest`]: the age of each track's newest object in milliseconds; 0 while this node serves the track.
    #[serde(rename = "a", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub newest_ages_ms: BTreeMap<u8, u64>,
    /// For [`Inquiry::Lag`]: the node's progress, if it has the publication.
    #[serde(rename = "g", default, skip_serializing_if = "Option::is_none")]
    pub gauge: Option<Box<crate::lag::Gauge>>,
}

/// The statements of all nodes that an inquiry has reached.
pub type Statements = BTreeMap<PeerId, Statement>;

/// The result of an inquiry.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    /// The statements that have arrived.
    pub statements: Statements,
    /// Whether a node was at its limit of inquiries. Statements are then missing, and the inquiry should be repeated.
    pub is_refused: bool,
}

impl Inquiry {
    pub(in crate::mesh) const fn is_bounded(&self) -> bool {
        let subjects = match self {
            Self::Receipts(subjects) => subjects.len(),
            Self::Newest(tracks) => tracks.len(),
            Self::Serve(holders) => holders.len(),
            Self::Lag { .. } => 1,
        };
        subjects <= SUBJECTS_MAX
    }
}

impl Statement {
    pub(crate) fn is_bounded(&self) -> bool {
        let ages = [&self.rival_ended_ms, &self.diverted_ms, &self.newest_ages_ms].map(BTreeMap::len);
        let mut lengths = ages.into_iter().chain([self.receipts.len(), self.rival_of.len()]);
        match &self.gauge {
            // A gauge and the other fields together might not fit into a message of statements.
            Some(gauge) => gauge.is_bounded() && lengths.all(|len| len == 0),
            None => lengths.all(|len| len <= SUBJECTS_MAX),
        }
    }
}

impl Mesh {
    /// Starts an inquiry and returns its id; `own` is this node's answer. [`Mesh::poll_statements`] has the result
    /// within 1.5 s.
    pub fn inquire(&mut self, now: Instant, inquiry: Inquiry, own: Statement) -> u64 {
        // Flush gossip first: a publisher exits once it has the answers, and by then its peers should know of the publication and
        // its end.
        self.gossip.flush(now);
        self.collect_gossip(now);
        let id = self.rng.u64(..);
        self.begin_inquiry(now, id, inquiry, own);
        id
    }

    /// Returns the id and the result of the next finished inquiry that this node started.
    pub fn poll_statements(&mut self) -> Option<(u64, Answers)> {
        self.census.finished_inquiries.pop_front()
    }

    /// Handles a [`Control::Census`](crate::mesh::Control::Census). If it is an inquiry that this node
    /// [admits](Mesh::admits_census), `own` is the driver's answer.
    pub fn handle_census(&mut self, now: Instant, from: PeerId, id: u64, query: Query, own: Statement) {
        if self.links.link(&from).is_some() {
            self.on_heard(now, from);
            self.on_census(now, from, id, query, own);
            self.settle(now);
        }
    }

    /// Dials `peer` if there is no link to it, so that the next inquiry reaches it.
    pub fn reach_for(&mut self, now: Instant, peer: PeerId) {
        let was_held = self.held.contains(&peer);
        self.hold_link(now, peer);
        if !was_held {
            self.let_go(&peer);
        }
    }
}
