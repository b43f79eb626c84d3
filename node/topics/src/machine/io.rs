//! The inputs and outputs of [`Topics`](super::Topics).

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::PeerId;

/// Names a listener, subscription, question, responder or stream of one node. Handles are not reused.
pub type Handle = u64;

/// The tags of a node.
pub type Tags = BTreeMap<String, String>;

/// The present.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// On the monotonic clock.
    pub at: Instant,
    /// The time of day, in microseconds since 1970. It only decides between last values, and when removals are forgotten.
    pub unix_us: u64,
}

/// One stream to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// The other end.
    pub peer: PeerId,
    /// Whether the peer has opened it.
    pub serving: bool,
    /// Woken when there are bytes to send.
    pub handle: Handle,
}

/// What the shell is to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Hold the link to the peer, and open a stream. A failure is told by [`Topics::handle_closed`](super::Topics::handle_closed).
    Open(StreamId),
    /// The stream has ended, whoever ended it.
    Close(StreamId),
    /// The owner of this handle may have something to poll.
    Wake(Handle),
    /// Put these bytes into the own row.
    Advert(Vec<u8>),
}

/// What the peer table says of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It is alive, or only suspected.
    Live,
    /// It was declared dead, and may come back with its log.
    Dead,
    /// It has left in order.
    Left,
}

/// One row of the peer table.
#[derive(Debug, Clone, Copy)]
pub struct PeerRow<'a> {
    /// The owner.
    pub peer: PeerId,
    /// Whether it is there.
    pub presence: Presence,
    /// For the rules.
    pub tags: &'a Tags,
    /// Its [`Output::Advert`], if it is live and has one.
    pub advert: Option<&'a [u8]>,
}

/// Counters since the start, and what the node holds now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Messages written here.
    pub written: u64,
    /// Their payloads, in bytes.
    pub written_bytes: u64,
    /// Messages received from other nodes.
    pub received: u64,
    /// Their payloads, in bytes.
    pub received_bytes: u64,
    /// Those of them that came from another node than their writer.
    pub recovered: u64,
    /// Bytes of all frames sent to other nodes.
    pub sent_bytes: u64,
    /// Gaps that listeners were told.
    pub gaps: u64,
    /// Messages in the gaps with a known count.
    pub missed: u64,
    /// Streams closed because the peer broke the protocol or a bound.
    pub broken_streams: u64,
    /// Streams refused because this node had too many readers.
    pub refused_streams: u64,
    /// Questions asked here.
    pub asked: u64,
    /// Questions answered here.
    pub answered: u64,
    /// Listeners, including sessions of MQTT.
    pub listeners: usize,
    /// Their filters.
    pub filters: usize,
    /// Memory of what waits for them.
    pub queued_bytes: usize,
    /// Programs that answer questions.
    pub responders: usize,
    /// Other nodes that subscribe here.
    pub readers: usize,
    /// Other nodes at which this one subscribes.
    pub writers: usize,
    /// Messages in the own log.
    pub log_messages: usize,
    /// Their memory.
    pub log_bytes: usize,
    /// Memory of the copies of other writers' messages.
    pub copies_bytes: usize,
    /// Last values on disk, including removals.
    pub stored_values: usize,
    /// Last values in memory only.
    pub cached_values: usize,
}
