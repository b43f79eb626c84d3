//! Parent search with randomised dial delays, for a mesh so large that the table shows only a track's origin and a few
//! relays.
//!
//! A joining node also knows the tree positions of its linked peers, which report them on request
//! ([`Offers`]). Asking a linked peer costs nothing, so a publication spreads over the existing links. The peers in the table are
//! the same for all joining nodes, and each dial costs such a peer a handshake. So joining nodes wait for a random delay, as
//! receivers do in multicast feedback suppression (RFC 5401, 3.2.2). At first, about as many joining nodes dial as there are free
//! slots. That number doubles after each [`DOUBLING`]. Most joining nodes have a parent before their delay ends. In a mesh of any
//! size, a newcomer whose slow dial was refused waits again.
//!
//! Two rules keep the tree flat and the connections few. First, a waiting joining node accepts a deep offer only after a while,
//! so the tree grows level by level. Second, a node dials for one track at a time if its neighbours want the same tracks.
//! So publications that begin together do not connect every node with every other.
//!
//! | the core calls | when |
//! |---|---|
//! | `narrow_to_links` ([`dial_delay`]) | a search picks its next candidate |
//! | `is_in_large_mesh`, `is_fast` ([`offers`]) | it decides whether a dial is worth its cost: for a backup, a move, or a repair |

mod dial_delay;
mod offers;

use std::time::{Duration, Instant};

/// The number of joining nodes that may dial doubles at this interval. It is long enough for a full peer's row (gossiped
/// peer-table entry) to spread.
pub const DOUBLING: Duration = Duration::from_millis(250);
/// A track counts as *fast* after this many consecutive objects at most [`FAST_GAP`] apart. It stays fast for [`FAST_FOR`].
const FAST_STREAK: u8 = 4;
const FAST_GAP: Duration = Duration::from_millis(300);
const FAST_FOR: Duration = Duration::from_secs(10);

/// How many linked peers this node asks for offers. An offer is a peer's position in the track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Offers {
    /// Ask no peer: the node has a parent, and the track's rate is low.
    #[default]
    None,
    /// Ask a few peers: the node seeks a parent, or keeps backups for a fast track.
    Few,
    /// Ask all linked peers: the first few had no free slot.
    All,
}

/// How many peers want the track, and whether its objects arrive in quick succession.
#[derive(Debug, Default)]
pub(crate) struct LargeMesh {
    /// Share of the linked peers that ask about the track.
    demand: f64,
    streak: u8,
    /// Until when the track counts as fast.
    fast_until: Option<Instant>,
    /// The earliest time at which the running search may dial; drawn at random.
    dial_at: Option<Instant>,
    /// When the running search began its last dial, until it looks for the next candidate.
    dialled_at: Option<Instant>,
}

impl LargeMesh {
    /// Records that `askers` of the `links` linked peers ask about the track. The ratio estimates how many nodes want it.
    pub(crate) fn set_demand(&mut self, askers: usize, links: usize) {
        // Add half a peer to both counts: a few links without demand prove little about a large mesh.
        self.demand = (askers as f64 + 0.5) / (links.max(askers) as f64 + 0.5);
    }

    /// Records objects that arrived `pause` after the previous ones. Returns whether the track has just become fast.
    pub(crate) fn on_objects(&mut self, now: Instant, pause: Duration) -> bool {
        self.streak = if pause <= FAST_GAP { self.streak.saturating_add(1) } else { 0 };
        // Renew only after half the period, since each change moves a timer.
        let is_renewed = self.streak >= FAST_STREAK && self.fast_until.is_none_or(|until| until < now + FAST_FOR / 2);
        is_renewed && self.fast_until.replace(now + FAST_FOR).is_none()
    }

    /// Resets the dial delay. Called when a search begins, or gets another goal.
    pub(crate) const fn reset_dial_delay(&mut self) {
        self.dial_at = None;
        self.dialled_at = None;
    }

    pub(crate) const fn on_dial(&mut self, now: Instant) {
        self.dialled_at = Some(now);
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.fast_until
    }

    pub(crate) fn on_timeout(&mut self, now: Instant) {
        self.fast_until.take_if(|until| *until <= now);
    }
}
