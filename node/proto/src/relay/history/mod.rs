//! The history of a track: a replicated log of the objects that its *members* (the nodes that subscribe to it or relay it)
//! retain for subscribers that come back.
//!
//! Every member of a tree stores the track in a ring buffer, so every member is a replica. A *kept* publication, one with a
//! retention ([`Keep`]), only makes those rings longer. An *epoch* is the number of a publication. Six parts build on that:
//!
//! | part | job |
//! |---|---|
//! | [`Follow`] | reads a track from a [`Position`] on, through all publications, and waits where this node lacks objects |
//! | [`Replica`](crate::mesh::Replica) | asks other members what they hold, fills the holes of this node's rings by a [`Fetch`], decides when a hole is a gap, and hands the history over when the node stops |
//! | [`Replay`] | lets a publisher continue its epoch on a restarted node. Ids stay the same, so rings drop what they already have |
//! | [`Resume`] | decides what such a publisher does when a request fails |
//! | [`Register`] | lets an origin name its earlier publications after a restart, so that none vanishes unnoticed |
//! | [`NamedSubscribers`] | lets an origin know the progress of its durable subscribers, also while they are away, and detect a fork by their [`Digest`]s |

mod archive;
mod digest;
mod fetch;
mod follow;
mod holdings;
mod losses;
mod named;
mod register;
mod replay;
mod resume;
#[cfg(test)]
mod tests;

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

pub(crate) use self::{
    archive::{Archive, Need},
    holdings::{Ending, Extent, Held, without},
};
pub use self::{
    digest::{Digest, DigestError},
    fetch::{Fetch, FetchServer},
    follow::{Follow, Followed},
    holdings::{HistoryMessage, Holdings, TakeReply},
    losses::Losses,
    named::{AbsentSubscribers, NamedSubscribers, Reached, SubscriberReport},
    register::{REGISTERED_MAX, Register},
    replay::Replay,
    resume::{Fault, Resume, Step},
};

/// The retention of a publication: how much of it the members keep at least, within the node's memory budget for rings. They
/// never hold less than they would without a retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keep {
    #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(rename = "s", default, skip_serializing_if = "std::ops::Not::not")]
    is_stored: bool,
    #[serde(rename = "f", default, skip_serializing_if = "std::ops::Not::not")]
    is_served: bool,
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    repeats: Option<(u64, u64)>,
}

/// The minimum that a publisher with a store replays to a restarted node, in bytes: four times a reliable track's window.
const REPLAY_BYTES_MIN: u64 = 32 * 1024 * 1024;

impl Keep {
    /// Keeps each object for `time`.
    #[must_use]
    pub fn for_time(time: Duration) -> Self {
        let time_ms = Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        Self { time_ms, bytes: None, ..Self::for_bytes(0) }
    }

    /// Keeps the newest objects whose payloads add up to `bytes`.
    #[must_use]
    pub const fn for_bytes(bytes: u64) -> Self {
        Self { time_ms: None, bytes: Some(bytes), is_stored: false, is_served: false, repeats: None }
    }

    /// The default retention of a publisher with a *store*: its own copy of the objects on disk, such as a log file.
    pub const OF_STORE: Self = Self::for_bytes(REPLAY_BYTES_MIN);

    /// This retention, for a publisher that [has a store](Keep::is_stored).
    #[must_use]
    pub const fn stored(self) -> Self {
        Self { is_stored: true, ..self }
    }

    /// Whether the publisher has the objects on its disk, and can restore the history. No member need then preserve it.
    #[must_use]
    pub const fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// This retention, for a publisher whose store [serves](Keep::is_served) the publication.
    #[must_use]
    pub const fn served(self) -> Self {
        Self { is_stored: true, is_served: true, ..self }
    }

    /// Whether the publisher reads any object again from its store when its node asks for it.
    #[must_use]
    pub const fn is_served(&self) -> bool {
        self.is_served
    }

    /// This retention, for a publication that [repeats](Keep::repeats) an earlier one from `position` on.
    #[must_use]
    pub const fn repeating(self, position: Position) -> Self {
        Self { repeats: Some(position.parts()), ..self }
    }

    /// The position in an earlier publication that this one's first object had, if the publisher has read its store again.
    #[must_use]
    pub fn repeats(&self) -> Option<Position> {
        self.repeats.map(|(epoch, id)| Position::new(epoch, id))
    }

    /// How many bytes a publisher with a store replays to a restarted node.
    #[must_use]
    pub fn replay_bytes(&self) -> u64 {
        self.bytes.unwrap_or(0).clamp(REPLAY_BYTES_MIN, super::memory::RINGS_BYTES_MAX as u64)
    }

    /// The time for which an object is kept; `None` if only the size counts.
    #[must_use]
    pub fn time(&self) -> Option<Duration> {
        self.time_ms.map(Duration::from_millis)
    }

    /// The payload bytes that are kept; `None` if only the time counts.
    #[must_use]
    pub const fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// Whether an object of this `age` may be evicted, if the objects after it have `newer_bytes` of payload.
    pub(crate) fn has_expired(&self, age: Duration, newer_bytes: usize) -> bool {
        self.time().is_some_and(|time| age > time) || self.bytes.is_some_and(|bytes| newer_bytes as u64 >= bytes)
    }
}

/// An offset in a track: a publication, and the next object to read in it. Its text is `EPOCH:ID`, or `EPOCH:end` after the
/// publication's last object. A durable subscriber that has not been in any publication is at `0:MS`, with the Unix time since
/// which it has waited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    epoch: u64,
    id: u64,
}

impl Position {
    /// The place before every publication.
    pub const FIRST: Self = Self::after(0);

    /// The place before object `id` of the publication `epoch`.
    #[must_use]
    pub const fn new(epoch: u64, id: u64) -> Self {
        Self { epoch, id }
    }

    /// The place after the end of the publication `epoch`.
    #[must_use]
    pub const fn after(epoch: u64) -> Self {
        Self { epoch, id: u64::MAX }
    }

    /// The publication.
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The id of the next object; `None` outside of a publication.
    #[must_use]
    pub const fn id(&self) -> Option<u64> {
        if self.id == u64::MAX || self.is_before_all() { None } else { Some(self.id) }
    }

    /// The arguments of [`Position::new`].
    pub(crate) const fn parts(&self) -> (u64, u64) {
        (self.epoch, self.id)
    }

    pub(crate) const fn is_before_all(&self) -> bool {
        self.epoch == Self::FIRST.epoch
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id {
            u64::MAX => write!(f, "{}:end", self.epoch),
            id => write!(f, "{}:{id}", self.epoch),
        }
    }
}

/// The error for a text that is not a valid [`Position`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a position is EPOCH:ID or EPOCH:end")]
#[non_exhaustive]
pub struct PositionError;

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        let (epoch, id) = text.split_once(':').ok_or(PositionError)?;
        let epoch = epoch.parse().map_err(|_| PositionError)?;
        if id == "end" {
            return Ok(Self::after(epoch));
        }
        Ok(Self::new(epoch, id.parse().map_err(|_| PositionError)?))
    }
}
