//! A *call* invites a node to a new place in the tree. Calls rebuild a tree in one pass: they turn a flat tree into a
//! [striped](crate::Stripes) one, or reorder a chain so that it visits each site once.
//!
//! Nearly every node needs another parent, and few places are free at a time. So the origin lists the followers and calls
//! the first one. A node that has reached its place calls the next follower, and hands it the rest of the list. A fork
//! calls two followers, and hands each half of the list. A node keeps its former parent until the new one feeds it. A
//! node that is not called, or does not follow its call, is shed afterwards like any surplus child.
//!
//! | the core asks | when |
//! |---|---|
//! | `Calls::awaits`, `awaited_calls`, `Calls::mark_declined` ([`caller`]) | a peer wants to join |
//! | `update_calls`, `end_calls` ([`caller`]) | a step ends, or the call phase does |
//! | `on_call`, `height_after_move`, `continue_calls`, `abandon_call` ([`called`]) | this node is called, asks, and is attached or not |
//! | `on_own_load`, `regroup` ([`rebuild`]) | the origin has measured its track |

mod called;
mod caller;
mod rebuild;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use crate::{Load, Stripes};

/// Longest duration of the call phase.
const CALL_PHASE_MAX: Duration = Duration::from_secs(8);

/// The calls (invitations to a new position in the tree) that this node has sent and received.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    /// Time at which this node last began to call other peers.
    last: Option<Instant>,
    /// At the origin: the time at which the call phase ends.
    until: Option<Instant>,
    /// Whether the previous publication was striped. If so, all its followers need a place again.
    was_striped: bool,
    /// The call that this node is following.
    received: Option<Received>,
    /// The pending calls from this node to other peers.
    pending: Vec<Call>,
    /// Peers that did not follow their call and were moved to the end of the list. Each peer is moved only once.
    requeued: BTreeSet<PeerId>,
}

/// The origin's state for rebuilding a chain that enters a site more than once.
#[derive(Debug, Default)]
pub(crate) struct Regrouping {
    /// Time since which the rows show a site with more than one entry.
    since: Option<Instant>,
    /// The number of rebuilds since the chain last stayed in order.
    tries: u32,
    /// The number of sites at the last rebuild.
    sites: usize,
    /// Whether the tree has been seen without forks, or was rebuilt. Later forks are there for a reason.
    was_chain: bool,
    /// The placeholder stripes that an unstriped chain sends during its calls.
    chain: Option<Stripes>,
    /// During the calls of a chain: a hash of the parents in the rows, and the time at which it last changed.
    parents: Option<(u64, Instant)>,
}

/// A call to this node.
#[derive(Debug)]
struct Received {
    caller: PeerId,
    load: Load,
    /// The peers to place below this node.
    below: Vec<PeerId>,
    at: Instant,
}

/// A pending call: a place that is reserved for a peer.
#[derive(Debug)]
struct Call {
    peer: PeerId,
    below: Vec<PeerId>,
    is_sent: bool,
    is_declined: bool,
    until: Instant,
}

impl Calls {
    pub(crate) fn of_new_publication(was_striped: bool) -> Self {
        Self { was_striped, ..Self::default() }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pending.iter().map(|call| call.until).min()
    }

    pub(crate) fn awaits(&self, peer: &PeerId) -> bool {
        self.pending.iter().any(|call| call.peer == *peer)
    }

    /// Notes that `peer` declined its call.
    pub(crate) fn mark_declined(&mut self, peer: PeerId) {
        for call in self.pending.iter_mut().filter(|call| call.peer == peer) {
            call.is_declined = true;
        }
    }

    /// Whether the origin is still in the call phase that it began.
    fn is_running(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    fn is_recent(&self, now: Instant) -> bool {
        self.last.is_some_and(|at| now < at + CALL_PHASE_MAX)
    }
}
