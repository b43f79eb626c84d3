//! The inputs, outputs and settings of a mesh node.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Label, MeshName, PeerId, RelayPolicy, TrackName, op::UserEvent};
use banyan_tree::Right;

use super::{AddressBook, Control, explain::offload::Volume, uplink::Traffic};
use crate::relay::Terms;

/// The default number of slots, and the upper limit applied to the number that any peer advertises.
pub const CAPACITY_CEILING: u16 = 32;

/// Maximum number of tracks that a node takes part in; each costs about 10 KiB plus its buffer of recent objects.
pub const TRACKS_MAX: usize = 8192;

/// The settings of a mesh node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The mesh.
    pub mesh: MeshName,
    /// The node's human-readable name.
    pub label: Option<Label>,
    /// The version of the node's program, for its row (gossiped peer-table entry).
    pub program_version: Option<&'static str>,
    /// The tags in the node's row.
    pub tags: BTreeMap<String, String>,
    /// Number of slots (peers that this node may feed) over all tracks; `None` stands for [`CAPACITY_CEILING`].
    pub capacity: Option<u16>,
    /// Whether this node relays tracks that it does not follow.
    pub relay: RelayPolicy,
    /// The number of bootstrap addresses.
    pub bootstraps: usize,
    /// Peers that this node knew before its restart.
    pub address_book: AddressBook,
    /// Settings of gossip and the peer table.
    pub gossip: banyan_gossip::Config,
    /// Settings of the trees.
    pub tree: banyan_tree::Config,
    /// Number of links to keep to random members, in addition to the links of trees; 0 disables random links.
    pub max_links: usize,
    /// Maximum number of links, counting both dialled and accepted ones.
    pub links_total_max: usize,
}

impl Config {
    /// The defaults for a mesh.
    #[must_use]
    pub fn new(mesh: MeshName) -> Self {
        Self {
            gossip: banyan_gossip::Config::new(mesh.clone()),
            mesh,
            label: None,
            program_version: None,
            tags: BTreeMap::new(),
            capacity: None,
            relay: RelayPolicy::default(),
            bootstraps: 0,
            address_book: AddressBook::default(),
            tree: banyan_tree::Config::default(),
            max_links: 6,
            links_total_max: 512,
        }
    }
}

/// An input to a mesh node.
#[derive(Debug)]
pub enum Input {
    /// A link is up; there is at most one to each peer.
    LinkUp {
        /// The peer.
        peer: PeerId,
        /// Whether this node dialled it.
        dialer: bool,
        /// The index of the bootstrap address that was dialled, if any.
        bootstrap: Option<usize>,
    },
    /// A link is gone.
    LinkDown {
        /// The peer.
        peer: PeerId,
    },
    /// Bytes came from a linked peer on data streams.
    Heard {
        /// The peer.
        peer: PeerId,
        /// Time of the last read.
        at: Instant,
        /// The number of reads since the last `Heard` input for this peer.
        times: u32,
    },
    /// A message came over a link.
    Message {
        /// The peer at the other end.
        from: PeerId,
        /// The message.
        message: Control,
    },
    /// A dial of a peer failed.
    DialFailed {
        /// The peer.
        peer: PeerId,
        /// Whether the dial got no answer or the peer has left the mesh, as opposed to a busy or a different peer.
        unreachable: bool,
    },
    /// A dial of a bootstrap address failed.
    BootstrapFailed {
        /// The index of the bootstrap address.
        index: usize,
        /// Whether the address leads to this node itself.
        to_self: bool,
    },
    /// Discovery found a peer.
    Discovered {
        /// The peer.
        peer: PeerId,
        /// The peer's addresses.
        addresses: Vec<String>,
        /// Whether the peer has announced itself by multicast. All members receive that, so the dial is delayed at random.
        is_multicast: bool,
    },
    /// The addresses at which others reach this node.
    Addresses(Vec<String>),
    /// A report of the data plane to the tree of a track: the range of its buffer, or a data stream that has opened or closed.
    Tree(TrackName, banyan_tree::Input),
    /// The data that this node has forwarded on a track since the node started. Reported at most once a second.
    Forwarded {
        /// The track.
        track: TrackName,
        /// The total over all present and former children.
        total: Volume,
        /// The total of each present child.
        children: Vec<(PeerId, Volume)>,
    },
    /// The traffic to other machines since the previous sample. Reported every [`SAMPLE_EVERY`](super::uplink::SAMPLE_EVERY).
    Traffic(Traffic),
    /// A parent forwarded data that the track's origin has not published. The driver need not also report `ParentClosed`.
    ParentForged {
        /// The track.
        track: TrackName,
        /// The parent.
        peer: PeerId,
    },
}

/// An action for the driver.
#[derive(Debug)]
pub enum Output {
    /// Send a message over the link to a peer.
    Send {
        /// The peer.
        to: PeerId,
        /// The message.
        message: Control,
    },
    /// Dial a peer for a link; answer with `LinkUp` or `DialFailed`.
    Dial {
        /// The peer.
        peer: PeerId,
        /// The peer's addresses.
        addresses: Vec<String>,
    },
    /// Dial a bootstrap address; answer with `LinkUp` or `BootstrapFailed`.
    DialBootstrap(usize),
    /// Close the link to a peer once the queued messages are sent.
    CloseLink {
        /// The peer.
        peer: PeerId,
        /// A human-readable reason.
        reason: &'static str,
    },
    /// A peer asks this node to open the multiplexed stream that carries the typed streams between the two.
    StreamsWanted {
        /// The peer.
        peer: PeerId,
    },
    /// Store this incarnation (restart counter, as in SWIM) durably before going on.
    PersistIncarnation(u64),
    /// Open the data stream from a parent.
    Open {
        /// The track.
        track: TrackName,
        /// The parent.
        parent: PeerId,
        /// The ticket to present to the parent.
        ticket: u64,
        /// The epoch (publication number) that the parent follows.
        epoch: u64,
        /// The publisher.
        origin: PeerId,
        /// The publication's mode and integrity setting, as signed by the origin.
        terms: Terms,
        /// The publication's age.
        age: Duration,
        /// Distance from the origin, with this parent.
        depth: u8,
    },
    /// Close the data stream from a parent.
    Close {
        /// The track.
        track: TrackName,
        /// The parent.
        parent: PeerId,
        /// The ticket of the session.
        ticket: u64,
        /// Whether the parent must keep this node's claim (its unacknowledged objects). If `false`, release the claim before
        /// closing the stream.
        owed: bool,
    },
    /// Feed a child.
    Serve {
        /// The track.
        track: TrackName,
        /// The child.
        child: PeerId,
        /// The ticket of the session.
        ticket: u64,
    },
    /// Give a child the lowest sending priority, or restore its normal priority.
    Defer {
        /// The track.
        track: TrackName,
        /// The child.
        child: PeerId,
        /// The ticket of the session.
        ticket: u64,
        /// Whether the child gets only the bandwidth that other children leave.
        deferred: bool,
    },
    /// Refuse a child's data stream, or stop feeding it.
    Drop {
        /// The track.
        track: TrackName,
        /// The child.
        child: PeerId,
        /// The ticket of the session.
        ticket: u64,
    },
    /// An event for logs and views.
    Event(Event),
    /// The node has left the mesh; this is the last output.
    Left,
}

/// An event of a mesh node, for logs and views.
#[derive(Debug)]
pub enum Event {
    /// From the peer table.
    Gossip(banyan_gossip::Event),
    /// A user's message to the whole mesh.
    User(UserEvent),
    /// From the tree of a track.
    Tree(TrackName, banyan_tree::Event),
    /// A forgery: a peer forwarded or offered data that the track's origin has not signed.
    Forgery(TrackName, PeerId),
    /// The uplink is saturated. Fields: its rate in bytes a second, and the number of children asked to find another parent.
    UplinkFull(u64, usize),
    /// The link of a child is too slow for the track.
    SlowChild(TrackName, PeerId),
    /// A track that this node publishes needs more bandwidth than the mesh has. Fields: the track, its rate, and the rate that
    /// the mesh's uplinks can deliver to all subscribers, in bytes a second.
    TrackTooFast(TrackName, u64, u64),
    /// This node has learned from delays that it is in this site.
    SiteLearned(String),
    /// The path between two sites does not carry a track that this node publishes.
    NarrowLink {
        /// The track.
        track: TrackName,
        /// The site that sends.
        from: String,
        /// The site that receives.
        to: String,
        /// Bytes a second that arrive.
        carries: u64,
        /// Bytes a second of the track.
        needs: u64,
    },
    /// A link is up.
    LinkUp(PeerId),
    /// A link is gone.
    LinkDown(PeerId, &'static str),
    /// This node no longer takes part in a track: it left, or the track ended and is no longer needed.
    TrackClosed(TrackName),
}

/// Why a request of the node's own user cannot be met.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// This node publishes the track already.
    #[error("the track is already being published by this node")]
    AlreadyPublished,
    /// Another live peer publishes the track.
    #[error("the track is published by {0}")]
    PublishedBy(PeerId),
    /// The node already takes part in the maximum number of tracks ([`TRACKS_MAX`]).
    #[error("too many tracks on this node")]
    TooManyTracks,
    /// The node is leaving.
    #[error("the node is leaving")]
    Leaving,
    /// The node's access rules deny it this right to the track.
    #[error("the rules of this node do not let it {0} the track")]
    Forbidden(Right),
}
