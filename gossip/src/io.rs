//! The inputs, outputs and settings of gossip.

use std::{fmt, time::Duration};

use crate::{
    MeshName, Message, PeerId, Row, SuspicionConfig,
    op::{Reason, UserEvent},
};

/// The identity of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalPeer {
    /// The node's id.
    pub peer: PeerId,
    /// The node's incarnation (restart counter, as in SWIM); must be greater than at any earlier start.
    /// Take the stored one plus 1, or the Unix time in milliseconds if that is greater.
    pub incarnation: u64,
}

/// The settings of gossip, such as its limits and intervals.
///
/// Intervals must be above zero. Times are added to an `Instant`, so take a year for "never": [`Duration::MAX`] overflows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The name of the mesh. Signatures are valid only in this mesh.
    pub mesh: MeshName,
    /// Minimum interval between pushes. Ops (signed gossip updates) that arrive meanwhile are sent as one batch.
    pub coalesce: Duration,
    /// Number of links that forward other nodes' ops to this node. Each op arrives roughly that many times. Once the
    /// table holds half of `table_rows_max` rows (one per peer), the node uses one link less.
    pub feeds: usize,
    /// Least interval between publications of the own row, unless a change is urgent.
    pub row_interval: Duration,
    /// The (shortest, longest) random interval between table comparisons with a peer (anti-entropy).
    pub sync_interval: (Duration, Duration),
    /// Up to this table size, a comparison lists the versions of all entries. A larger table sends checksums first.
    pub full_digest_max: usize,
    /// The suspicion timeouts.
    pub suspicion: SuspicionConfig,
    /// How long dead and departed peers are remembered. For the first half of this time, their tombstones are sent to peers.
    /// A node that was cut off for longer brings such a peer back as alive, until a dial ends in [`Input::Unreachable`].
    pub tombstone_life: Duration,
    /// Maximum number of other peers' rows in the table.
    pub table_rows_max: usize,
    /// Rate limit for new ops from one author: (per second, burst).
    pub author_rate: (u32, u32),
    /// If a timer runs late by more than this, the node counts as starved of CPU, and gives suspects more time.
    pub starved: Duration,
}

impl Config {
    /// The defaults for a mesh.
    #[must_use]
    pub fn new(mesh: MeshName) -> Self {
        Self {
            mesh,
            coalesce: Duration::from_millis(20),
            feeds: 3,
            row_interval: Duration::from_millis(250),
            sync_interval: (Duration::from_secs(10), Duration::from_secs(30)),
            full_digest_max: 100,
            suspicion: SuspicionConfig::default(),
            tombstone_life: Duration::from_mins(15),
            table_rows_max: 4096,
            author_rate: (20, 200),
            starved: Duration::from_millis(100),
        }
    }
}

/// An input to the gossip machine.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "inputs are not stored")]
pub enum Input {
    /// A link is up.
    LinkUp {
        /// The linked peer.
        peer: PeerId,
    },
    /// A link is gone.
    LinkDown {
        /// The formerly linked peer.
        peer: PeerId,
        /// Whether the link was closed on purpose. If so, the peer is not suspected.
        graceful: bool,
    },
    /// A dial to the addresses in a peer's row has failed.
    /// This is the only way to detect a dead peer if all nodes linked to it have died too.
    Unreachable {
        /// The dialled peer.
        peer: PeerId,
    },
    /// A message came over a link.
    Message {
        /// The sender.
        from: PeerId,
        /// The message.
        message: Message,
    },
    /// The new content of the own row. Gossip sets its peer, incarnation, version and presence.
    ///
    /// Whatever exceeds the [limits of a row](crate::row) is left out without an error, such as tags that are too long, and the
    /// last addresses and tracks of too many. The own row in [`Gossip::table`](crate::Gossip::table) shows what was published.
    Update(Row),
    /// Announce that this node leaves the mesh. To come back, make a new machine with a greater incarnation.
    Leave,
}

/// An action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message over a link.
    Send {
        /// The recipient.
        to: PeerId,
        /// The message.
        message: Message,
    },
    /// A change of a peer's state.
    Event(Event),
    /// A user event for the whole mesh. A node recognises the last 4,096 events since its start, and delivers none of them twice.
    /// After a restart a recent event may come again, with the same id.
    UserEvent(UserEvent),
    /// Save this incarnation to disk before carrying out any later output.
    PersistIncarnation(u64),
}

/// A change of a peer's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The peer has joined the mesh, or rejoined it.
    Joined {
        /// The peer.
        peer: PeerId,
        /// The peer's incarnation.
        incarnation: u64,
    },
    /// The peer's row has changed.
    Updated {
        /// The peer.
        peer: PeerId,
    },
    /// Some node has lost contact with the peer.
    Suspected {
        /// The suspect.
        peer: PeerId,
        /// The first accuser.
        by: PeerId,
    },
    /// A suspected peer has proved to be alive.
    Refuted {
        /// The peer.
        peer: PeerId,
    },
    /// The peer was declared dead. No [`Event::Joined`] comes first if that was before this node had heard of the peer.
    Died {
        /// The peer.
        peer: PeerId,
        /// The incarnation that is dead.
        incarnation: u64,
    },
    /// The peer has left gracefully.
    Left {
        /// The peer.
        peer: PeerId,
    },
    /// The peer violates the gossip protocol. The event is repeated at intervals while the violation lasts.
    Misbehaved {
        /// The peer.
        peer: PeerId,
        /// The broken rule.
        offence: Offence,
    },
    /// Another node uses this node's key, and therefore its id. The event is repeated at intervals while both nodes run.
    DuplicateId,
}

/// A protocol violation that no honest node commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Offence {
    /// The peer sent an op with a bad signature. Honest nodes pass on verified ops only.
    ForgedOp,
    /// The peer publishes far beyond its rate; the excess is dropped.
    OpFlood,
}

impl fmt::Display for Offence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ForgedOp => "forged_op",
            Self::OpFlood => "op_flood",
        })
    }
}

/// The result of applying an op.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The op was new.
    Applied,
    /// The op was known.
    AlreadySeen,
    /// A newer op is known.
    Stale,
    /// The op breaks a rule, and has changed nothing.
    Rejected(Reason),
}
