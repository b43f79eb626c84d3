//! The messages in which the nodes on a track tell each other which objects they hold (their *holdings*). A publication is
//! identified by its *epoch*, a number that grows when the publisher restarts.

use std::time::Duration;

use banyan_gossip::Label;
use serde::{Deserialize, Serialize};

use super::{Digest, Keep};
use crate::relay::{Framing, Mode};

/// Maximum number of publications that a node remembers of one track, and lists in [`Holdings`].
pub(super) const PUBLICATIONS_MAX: usize = 1024;
/// Maximum number of spans and age samples in one [`Holdings`]. With the publications they fit into a control message.
pub(super) const PAIRS_MAX: usize = 4096;

/// A message about the history of one track.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryMessage {
    /// Parent to child: the retention of the publication with this epoch.
    #[serde(rename = "k")]
    Keep(u64, Keep),
    /// Asks for the receiver's holdings.
    #[serde(rename = "a")]
    Ask,
    /// The answer to [`HistoryMessage::Ask`].
    #[serde(rename = "h")]
    Holdings(Holdings),
    /// From a node that stops: asks the receiver to copy the retained objects, and to keep them. Repeated until the copy is
    /// done.
    #[serde(rename = "t")]
    Take,
    /// The answer to [`HistoryMessage::Take`].
    #[serde(rename = "g")]
    Taking(TakeReply),
    /// Child to parent, and on to the origin: the progress of a named subscriber of a publication with a retention.
    #[serde(rename = "p")]
    Reached {
        /// The subscriber.
        #[serde(rename = "n")]
        name: Label,
        /// The epoch and the id of the subscriber's next object.
        #[serde(rename = "p")]
        position: (u64, u64),
        /// The digest of the objects that the subscriber was given, if it keeps one.
        #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
        digest: Option<Digest>,
    },
}

/// A node's progress with the objects that it was asked to take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TakeReply {
    /// The node is still copying.
    #[serde(rename = "c")]
    Copying,
    /// The node has the objects, and keeps them until they expire.
    #[serde(rename = "d")]
    Done,
    /// The node does not take the objects.
    #[serde(rename = "r")]
    Refused,
}

/// The publications of a track that a node remembers, the newest first, and the objects that the node holds of each.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Holdings(pub(crate) Vec<Held>);

impl Holdings {
    pub(crate) fn is_bounded(&self) -> bool {
        let pairs: usize = self.0.iter().map(|held| held.spans.len() + held.ages_ms.len()).sum();
        self.0.len() <= PUBLICATIONS_MAX && pairs <= PAIRS_MAX
    }
}

/// One publication in [`Holdings`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Held {
    #[serde(rename = "e")]
    pub(crate) epoch: u64,
    /// The time since the publication began.
    #[serde(rename = "b")]
    pub(crate) age_ms: u64,
    #[serde(rename = "x")]
    pub(crate) extent: Extent,
    #[serde(rename = "m")]
    pub(crate) mode: Mode,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) framing: Option<Framing>,
    #[serde(rename = "k", default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep: Option<Keep>,
    /// The half-open ranges of the objects that are held whole, in order.
    #[serde(rename = "s", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) spans: Vec<(u64, u64)>,
    /// The range of the objects that the holder's publisher may have on disk.
    #[serde(rename = "f", default, skip_serializing_if = "Option::is_none")]
    pub(crate) in_store: Option<(u64, u64)>,
    /// Samples `(id, age)` in order: the objects below the id are at least that old.
    #[serde(rename = "a", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ages_ms: Vec<(u64, u64)>,
}

impl Held {
    pub(crate) const fn without_objects(epoch: u64, extent: Extent, mode: Mode, keep: Option<Keep>) -> Self {
        Self {
            epoch,
            age_ms: 0,
            extent,
            mode,
            framing: None,
            keep,
            spans: Vec::new(),
            in_store: None,
            ages_ms: Vec::new(),
        }
    }

    /// A lower bound on the age of the objects below `id`. Copies inherit it, so copying does not prolong their life.
    pub(crate) fn age_below(&self, id: u64) -> Duration {
        match self.ages_ms.iter().find(|(below, _)| id <= *below) {
            Some((_, age_ms)) => Duration::from_millis(*age_ms),
            None => Duration::ZERO,
        }
    }
}

/// The known length of a publication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Extent {
    /// The id after the newest object that is known to exist.
    #[serde(rename = "n")]
    pub(crate) next: u64,
    /// How the publication ended; `None` while more objects may exist.
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    pub(crate) ending: Option<Ending>,
}

impl Extent {
    /// Combines what two nodes know. An ending is final.
    pub(crate) fn merge(self, other: Self) -> Self {
        match (self.ending, other.ending) {
            (Some(_), _) => self,
            (None, Some(_)) => other,
            (None, None) => Self { next: self.next.max(other.next), ending: None },
        }
    }
}

/// How a publication ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ending {
    /// The publisher finished, or paused.
    #[serde(rename = "c")]
    Complete,
    /// The publisher was interrupted.
    #[serde(rename = "i")]
    Interrupted,
}

/// The parts of `range` outside of `spans`, which are sorted half-open ranges.
pub(crate) fn without(range: (u64, u64), spans: impl IntoIterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let (mut from, to) = range;
    let mut rest = Vec::new();
    for (first, end) in spans {
        if first >= to {
            break;
        }
        if first > from {
            rest.push((from, first));
        }
        from = from.max(end);
    }
    if from < to {
        rest.push((from, to));
    }
    rest
}
