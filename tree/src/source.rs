//! The identity and the age of the publication that a tree follows.

use std::{
    fmt,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackEntry};
use serde::{Deserialize, Serialize};

/// One publication of a track.
/// If there are several, nodes follow the greatest: the newest epoch wins, and the greater origin id breaks a tie.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Source {
    /// The publication's number. It grows each time that the track is published anew.
    pub epoch: u64,
    /// The peer that publishes the track.
    pub origin: PeerId,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.epoch, self.origin.short())
    }
}

impl Source {
    /// The publication that `entry`, a track entry of `peer`, belongs to.
    pub(crate) fn of(peer: PeerId, entry: &TrackEntry) -> Option<Self> {
        Some(Self { epoch: entry.epoch, origin: entry.publisher(peer)? })
    }
}

/// The time since the origin was last heard of. It is kept as an age, since an `Instant` so far back might not exist.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OriginAge {
    age: Duration,
    at: Instant,
}

/// Cap on the origin's age.
const AGE_MAX: Duration = Duration::from_hours(1);

impl OriginAge {
    pub(crate) fn from_ms(now: Instant, age_ms: u64) -> Self {
        Self { age: Duration::from_millis(age_ms).min(AGE_MAX), at: now }
    }

    pub(crate) fn at(&self, now: Instant) -> Duration {
        (self.age + now.saturating_duration_since(self.at)).min(AGE_MAX)
    }

    /// The time at which the age reaches `limit`.
    pub(crate) fn reaches(&self, limit: Duration) -> Instant {
        self.at + limit.saturating_sub(self.age)
    }

    /// Keeps the smaller of the two ages, so that an outdated report cannot undo a newer one.
    pub(crate) fn merge(&mut self, now: Instant, other: Self) {
        if other.at(now) < self.at(now) {
            *self = other;
        }
    }
}
