//! Lag monitoring: how far each member of a track (a node that subscribes to it or relays it) is behind, and which one causes
//! backpressure on a reliable track.
//!
//! Acknowledgements are a minimum over a subtree, so the origin cannot tell a stuck subscriber from the relays above it. Each
//! node therefore watches its own subscribers ([`LagMeter`]) and describes them in a [`Gauge`]. An inquiry (a mesh-wide query)
//! collects the gauges, and the asker compares them with the origin's ([`judge_lag`]). Nothing is sent unless a user asks, or a
//! publisher keeps waiting ([`HoldupWatch`]).

mod judge;
mod meter;
#[cfg(test)]
mod tests;
mod timeline;
mod watch;

use std::time::Duration;

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

pub use judge::judge_lag;
pub use meter::LagMeter;
use timeline::Timeline;
pub use watch::{HoldupWatch, Reminders};

/// A backlog or a silence is reported once it has lasted this long. The wait for a lost child, and the repair after it, are
/// shorter.
pub(crate) const REPORT_AFTER: Duration = Duration::from_secs(3);
/// Maximum number of children's claims (acknowledged positions) in a gauge.
const CLAIMS_MAX: usize = 5;

/// How a subscriber copes with the objects at its node, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Pace {
    /// The subscriber has had nothing left to read at some time within [`REPORT_AFTER`].
    #[default]
    KeepsUp,
    /// The subscriber was cut off from a reliable track.
    CutOff,
    /// The subscriber never runs out of objects, but reads a full ring buffer within a second. At full speed some part of the
    /// path has to be the bottleneck, so this alone is no fault.
    Busy,
    /// The subscriber never runs out of objects, and reads more slowly than that.
    Slow,
    /// The subscriber has consumed nothing for [`REPORT_AFTER`], although objects wait.
    Stalled,
}

/// One node's report of its progress in one publication. Between nodes, all figures are unverified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gauge {
    /// The id after the newest complete object at the node.
    pub received: u64,
    /// The time since the last chunk arrived or was published.
    #[serde(rename = "silence_ms", with = "millis")]
    pub silence: Duration,
    /// The first object that the slowest subscriber has not consumed; `received` if the node has no subscriber.
    pub consumed: u64,
    /// The time for which that object has been at the node.
    #[serde(rename = "backlog_age_ms", with = "millis")]
    pub backlog_age: Duration,
    /// The objects of earlier publications that the slowest durable subscriber has not consumed.
    pub earlier: u64,
    /// The objects that the node and its subscribers have missed lately.
    pub missed: u64,
    /// The stable mark (all subscribers have consumed the objects below it); `None` on a live track.
    pub stable: Option<u64>,
    /// Whether the node's publisher keeps waiting for readers.
    pub publisher_waits: bool,
    subscribers: u64,
    /// Whether a durable subscriber is behind, and not reading this publication's ring buffer.
    catches_up: bool,
    /// The worst pace among the subscribers.
    pace: Pace,
    /// The number of subscribers with that pace.
    at_pace: u64,
    /// The first object that those subscribers have not consumed.
    claimed: u64,
    timeline: Timeline,
    /// The oldest claims of children, each as `(first object that is not acknowledged, child)`. They describe children that
    /// send no gauge.
    claims: Vec<(u64, PeerId)>,
}

impl Gauge {
    /// Whether the lists are no longer than an honest node's.
    pub(crate) const fn is_bounded(&self) -> bool {
        self.claims.len() <= CLAIMS_MAX && self.timeline.steps.len() <= timeline::STEPS
    }
}

/// Serialises a duration as whole milliseconds.
mod millis {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}
