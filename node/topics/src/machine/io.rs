//! The inputs and outputs of [`Topics`](super::Topics).

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;

/// Identifies a listener (a local subscriber), subscription, question (a request), responder or stream. Handles are not reused.
pub type Handle = u64;

/// The tags of a node.
pub type Tags = BTreeMap<String, String>;

/// The current time.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// On the monotonic clock.
    pub at: Instant,
    /// The wall clock, in microseconds since 1970. Used only to order retained values and to expire removals.
    pub unix_us: u64,
}

/// One stream to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct StreamId {
    /// The other end.
    pub peer: PeerId,
    /// Whether the peer opened the stream, so that this node is the server.
    pub serving: bool,
    /// The handle that is woken when the stream has bytes to send.
    pub handle: Handle,
}

/// An action for the driver (the code that does the IO).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Keep the link to the peer up, and open a stream.
    /// Report a failure with [`Topics::handle_closed`](super::Topics::handle_closed).
    Open(StreamId),
    /// The stream has been closed, by either end.
    Close(StreamId),
    /// The owner of this handle may have something to poll.
    Wake(Handle),
    /// Publish these bytes in this node's row (its entry in the gossiped peer table).
    Advert(Vec<u8>),
}

/// A node's liveness according to the peer table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The node is alive, or only suspected.
    Live,
    /// The node was declared dead, but may come back with its log.
    Dead,
    /// The node has left gracefully.
    Left,
}

/// One row of the peer table.
#[derive(Debug, Clone, Copy)]
pub struct PeerRow<'a> {
    /// The node that the row describes.
    pub peer: PeerId,
    /// The node's liveness.
    pub presence: Presence,
    /// The node's tags, for the access rules.
    pub tags: &'a Tags,
    /// The node's last [`Output::Advert`], if it has one.
    pub advert: Option<&'a [u8]>,
}

/// Counters since the node's start, and current usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Messages written here.
    pub written: u64,
    /// Payload bytes of the messages written here.
    pub written_bytes: u64,
    /// Messages received from other nodes.
    pub received: u64,
    /// Payload bytes of the received messages.
    pub received_bytes: u64,
    /// Received messages that came from a node other than their writer.
    pub recovered: u64,
    /// Bytes of all frames sent to other nodes.
    pub sent_bytes: u64,
    /// Gaps reported to listeners, without those whose loss is not certain.
    pub gaps: u64,
    /// The number of lost messages, summed over the gaps whose size is known.
    pub missed: u64,
    /// Streams closed because the peer violated the protocol or exceeded a limit.
    pub broken_streams: u64,
    /// Streams refused because this node had too many readers.
    pub refused_streams: u64,
    /// Questions asked here.
    pub asked: u64,
    /// Questions answered here.
    pub answered: u64,
    /// Listeners, including sessions of MQTT.
    pub listeners: usize,
    /// Filters of all listeners.
    pub filters: usize,
    /// Memory of the listeners' queues.
    pub queued_bytes: usize,
    /// Programs that answer questions.
    pub responders: usize,
    /// Other nodes that subscribe here.
    pub readers: usize,
    /// Other nodes that this node subscribes to.
    pub writers: usize,
    /// Messages in this node's own log.
    pub log_messages: usize,
    /// Memory of the messages in this node's own log.
    pub log_bytes: usize,
    /// Memory of the copies of other writers' messages.
    pub copies_bytes: usize,
    /// Retained values on disk, including removals.
    pub stored_values: usize,
    /// Retained values in memory only.
    pub cached_values: usize,
}
