//! What only MQTT servers need of topics: to stand in for each other, and to carry sessions from node to node. They share their
//! state in *records*, which are retained messages below `$banyan/`. Each session reads from a *listener*, its delivery queue.
//!
//! | part | gives a server |
//! |---|---|
//! | [`broker`] | all retained values of the mesh, and the records of the other servers |
//! | [`wills`], [`outranked`] | the wills that are to be believed, in their right rank |
//! | [`barrier`] | whether the other servers have sent all their records |
//! | [`unread`] | whether a crashed writer had messages for a session |
//! | [`wal`] | the messages that sessions need, across a crash of their writer |
//! | [`reachability`] | when a peer was last heard, and whether its clock agrees |
//! | [`queues`] | control of a session's queue |
//! | [`snapshot`], [`positions`] | listeners as bytes |
//!
//! The state is [`Mqtt`], with a [`Contact`] for each peer and a [`Listing`] for each stream to one. The rest of the machine sees
//! none of their fields. It asks [`Mqtt::is_broker`], and calls:
//!
//! | when | what |
//! |---|---|
//! | a message is written | `append_to_wal`, `note_unread` |
//! | a message arrives, and is queued or lost | `compare_clocks`, `admit`, `on_reliable_gap` |
//! | a retained value arrives, is stored, or is pending for a listener | `defers`, `on_value_kept`, `is_retracted_by_birth` |
//! | a subscription has advanced | `merge_subscriptions` |
//! | the peers change | `on_membership_changed`, [`Contact::note_absent`], [`Contact::note_unlisted`] |
//! | a stream to a peer is reviewed, answered or ended | `send_barrier`, `on_end_mark`, `on_peer_answered`, `review_broker`, `on_peer_disconnected` |
//! | a peer's stream ends | `on_peer_unserved` |
//! | a timer expires | `sweep_wal`, `mark_broker`, `tick_broker`, `review_absent_brokers`, `review_broker` |

mod barrier;
mod broker;
mod contact;
mod outranked;
mod positions;
mod queues;
mod reachability;
mod snapshot;
mod unread;
mod wal;
mod wills;

use std::collections::BTreeMap;

use banyan_gossip::PeerId;

use self::{broker::Broker, unread::Unread};
pub(super) use self::{
    broker::END_MARK,
    contact::{Contact, Listing},
    wal::Wal,
};
pub use self::{
    positions::Positions,
    snapshot::{Packer, SharedMessages, Unpacker},
};
use crate::Micros;

/// The state that a node has for its MQTT server.
#[derive(Debug, Default)]
pub(super) struct Mqtt {
    /// Set once this node is a broker.
    broker: Option<Broker>,
    unread: Unread,
    /// When the last [`barrier`] was started.
    barrier_started: Option<Micros>,
    /// When a peer last answered on a new stream, in the epoch in which its former stream had ended.
    returned: Option<Micros>,
    /// The brokers that were absent when a peer came back from the same partition, and when that was.
    left_behind: BTreeMap<PeerId, Micros>,
    /// Counts the changes among the peers.
    membership: u64,
    /// Whether the next tick compares the subscriptions with the unread markers.
    are_markers_due: bool,
}

impl Mqtt {
    /// Whether this node is a [`broker`], and so stores the retained values of all writers.
    pub(super) const fn is_broker(&self) -> bool {
        self.broker.is_some()
    }
}
