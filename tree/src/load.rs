//! The bandwidth load of a track, and the fan-out that a node's uplink allows.
//!
//! The origin measures the track's rate, and heartbeats pass it down the tree. Each node decides for itself how many
//! children fit, by the state of its own connections ([`Input::Fit`](crate::Input::Fit)).

use serde::{Deserialize, Serialize};

/// A track's rate and the limits that follow from it; passed down the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Load {
    /// Bytes a second that are sent to each child; 0 while unknown.
    #[serde(rename = "r", default)]
    pub rate: u64,
    /// The limit on the receiver's children, whatever its bandwidth.
    #[serde(rename = "c", default, skip_serializing_if = "Option::is_none")]
    pub child_limit: Option<ChildLimit>,
    /// The fastest uplink measured at the sender or any of its ancestors, in bytes a second. A node without a measurement
    /// assumes this value for itself. The maximum is used because one slow relay says nothing about the nodes below it.
    #[serde(rename = "u", default, skip_serializing_if = "Option::is_none")]
    pub uplink: Option<u64>,
    /// Whether the publisher's uplink carries only one child of this paced (rate-limited) track, and all subscribers fit into a
    /// chain.
    #[serde(rename = "f", default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
}

/// A limit on a node's children that does not follow from its uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildLimit {
    /// The track is unpaced (published at full speed), and every node feeds at most this many children.
    #[serde(rename = "e")]
    Everywhere(u16),
    /// The receiver may not relay, because its own link is too slow.
    #[serde(rename = "b")]
    Banned,
}

impl Load {
    /// Whether the track is unpaced: published at full speed, so that it uses all the bandwidth of a link.
    #[must_use]
    pub const fn is_unpaced(&self) -> bool {
        matches!(self.child_limit, Some(ChildLimit::Everywhere(_)))
    }

    /// Whether the tree is the chain of an unpaced track.
    #[must_use]
    pub fn is_unpaced_chain(&self) -> bool {
        self.child_limit == Some(ChildLimit::Everywhere(1))
    }

    /// Whether the parent has found the receiver's link too slow, and forbids it to relay.
    #[must_use]
    pub fn is_banned(&self) -> bool {
        self.child_limit == Some(ChildLimit::Banned)
    }

    /// Whether the track's rate is too low to load a link noticeably.
    #[must_use]
    pub const fn is_light(&self) -> bool {
        self.rate < LIGHT_BYTES_PER_S && !self.is_unpaced()
    }

    /// The number of children that fit at `rate`. `room` is the bandwidth available to several children, and `alone` the
    /// bandwidth available to a single child. All are in bytes a second.
    #[must_use]
    pub fn fitting(rate: u64, room: f64, alone: f64) -> u16 {
        if rate == 0 {
            return u16::MAX;
        }
        let many = (room / rate as f64).clamp(0.0, f64::from(u16::MAX)) as u16;
        many.max(u16::from(alone >= rate as f64))
    }

    /// The number of children of this track that fit into an otherwise idle uplink of `uplink` bytes a second.
    ///
    /// Two children may take more than [`SHARE`]: in a chain, each failure would pause half of the subscribers.
    #[must_use]
    pub fn fitting_into(&self, uplink: u64) -> u16 {
        let fitting = self.fitting_with_headroom(uplink);
        if 2.0 * self.rate as f64 <= SHARE_OF_TWO * uplink as f64 { fitting.max(2) } else { fitting }
    }

    fn fitting_with_headroom(&self, uplink: u64) -> u16 {
        Self::fitting(self.rate, SHARE * uplink as f64, SHARE_ALONE * uplink as f64)
    }

    /// The inherited estimate of the uplink, if it is *tight*: it has no headroom for a second child.
    #[must_use]
    pub fn tight_uplink(&self) -> Option<u64> {
        self.uplink.filter(|uplink| self.fitting_with_headroom(*uplink) <= 1)
    }

    /// Whether an uplink of `uplink` bytes a second carries a single child.
    #[must_use]
    pub fn fits_alone(&self, uplink: u64) -> bool {
        uplink as f64 * SHARE_ALONE >= self.rate as f64
    }

    /// Whether a link's `speed` is known, and too low for one copy of the track.
    #[must_use]
    pub fn exceeds(&self, speed: Option<u64>) -> bool {
        speed.is_some_and(|speed| !self.fits_alone(speed))
    }
}

/// A track is light if it sends fewer bytes a second than this to each child.
/// Regular heartbeats, probes and a dedicated connection would add a tenth or more to the traffic of such a track.
pub const LIGHT_BYTES_PER_S: u64 = 16_000;

/// Share of an uplink that the children of a rate-limited track may use. The rest is headroom for catching up.
pub const SHARE: f64 = 0.7;
/// Share of an uplink that two children of a single track may take. Children beyond this share are shed (told to find another
/// parent). An estimate may be a tenth too high.
pub const SHARE_OF_TWO: f64 = 0.85;
/// Share of an uplink that a single child may take.
pub const SHARE_ALONE: f64 = 0.95;
