//! The options, items and errors of a node's API.

use std::path::PathBuf;

use banyan_gossip::{MeshName, PeerId, TrackName, op::UserEventError};
use banyan_proto::{
    admission::Fingerprint,
    relay::{self, Integrity, Mode, Terms},
};
use banyan_transport::keys::{KeyFileError, LoadError};
use banyan_tree::Right;
use bytes::Bytes;

/// The first object of a subscription. A publication that begins after the subscription is always delivered whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Start {
    /// Start at the next object. On a track with start points, such as video, get the header and start at the newest
    /// start point. If the track has ended, wait for the next publication.
    #[default]
    Latest,
    /// Start at the newest object, however old it is. On a track with start points, get the header and start at the
    /// newest start point.
    Newest,
    /// The oldest object that is still held. On a reliable or ended track, earlier objects are reported as a gap.
    Oldest,
    /// The object with this id. Objects that are no longer held are reported as a gap.
    Id(u64),
}

impl Start {
    /// The same start for a reader of a ring buffer.
    pub(crate) const fn in_ring(self) -> relay::Start {
        match self {
            Self::Latest => relay::Start::Latest,
            Self::Newest => relay::Start::Newest,
            Self::Oldest => relay::Start::Oldest,
            Self::Id(id) => relay::Start::Id(id),
        }
    }
}

/// How to publish a track.
#[derive(Debug, Clone, Default)]
pub struct PublishOptions {
    /// Whether subscribers that cannot keep up skip objects, or the publisher waits for them, as it does by default.
    pub mode: Mode,
    /// Whether the objects are signed, so that no relay can change them.
    pub integrity: Integrity,
}

impl PublishOptions {
    pub(crate) const fn terms(&self) -> Terms {
        Terms { mode: self.mode, integrity: self.integrity, framing: None }
    }
}

/// How to subscribe to a track.
#[derive(Debug, Clone, Default)]
pub struct SubscribeOptions {
    /// The first object wanted.
    pub from: Start,
}

/// An item that a subscriber receives.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Item {
    /// The next object.
    Object {
        /// The object's id; ids are consecutive.
        id: u64,
        /// The object's bytes. They share a read buffer of up to 1 MiB, so copy them for long-term storage.
        payload: Bytes,
    },
    /// The objects `from..to` are missing and will not come.
    Gap {
        /// First missing id.
        from: u64,
        /// First id after the missing ones.
        to: u64,
    },
    /// The track is published again, or by another origin: ids start again.
    Epoch {
        /// The number of the new publication, which grows when the publisher restarts.
        epoch: u64,
    },
    /// `true` if a live publisher was interrupted, the publisher's node is gone, or its source has paused. `false` when the track
    /// continues. The subscription stays open meanwhile. If a paused source does not come back within a minute, the track
    /// ends.
    OriginLost(bool),
    /// Nothing follows.
    End(End),
}

/// Why a subscription ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The publisher ended the track normally, and everything from the subscription's start on was delivered.
    Complete,
    /// The publication was interrupted before its end. The next one would start from the beginning, so it is not appended. Only a
    /// live publication continues an interrupted live one.
    Interrupted,
    /// This subscriber held up a reliable track for too long and was cut off.
    TooSlow,
    /// The node shuts down.
    Shutdown,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The data directory is used by another running node.
    #[error("data directory {} is in use by another node", .0.display())]
    DataDirBusy(PathBuf),
    /// The data directory cannot be written or read.
    #[error("data directory {}: {source}", .path.display())]
    DataDir {
        /// The path at fault.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The identity file does not hold an identity.
    #[error("identity file {} is corrupt: {reason}", .path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// A description of the error.
        reason: String,
    },
    /// An address cannot be parsed.
    #[error("address {address:?} is not valid: {reason}")]
    Address {
        /// The address as given.
        address: String,
        /// A description of the error.
        reason: String,
    },
    /// The mesh keys, the invitations or the known addresses cannot be read.
    #[error("key file {0}")]
    KeyFile(#[from] KeyFileError),
    /// A tag exceeds the limits, or there are too many tags.
    #[error("{0}")]
    Tags(String),
    /// A folder cannot be shared as a library.
    #[error("library {}: {reason}", .path.display())]
    Library {
        /// The folder.
        path: PathBuf,
        /// A description of the error.
        reason: String,
    },
    /// No listener could be opened.
    #[error("cannot listen on {address}: {reason}")]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        reason: String,
    },
    /// The name of the site is not valid.
    #[error("{0}")]
    Site(String),
    /// The node needs the key of an existing mesh, or must be [open](crate::Builder::open).
    #[error(transparent)]
    NoKey(MissingKey),
    /// The node was set to be open, but belongs to a private mesh. The path is that of its key file.
    #[error("this node belongs to a private mesh, and would open that mesh's data to anyone; its key is in {}", .0.display())]
    Private(PathBuf),
    /// The node has not joined a mesh before, and its invitation cannot be redeemed.
    #[error(transparent)]
    Invitation(#[from] JoinError),
}

impl From<LoadError> for BuildError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::File(error) => Self::KeyFile(error),
            LoadError::Private(path) => Self::Private(path),
        }
    }
}

/// Why a node without a key does not generate one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MissingKey {
    /// The node is to join another machine at this address.
    #[error("this node has no mesh key, so it cannot join the machine at {0}")]
    Bootstrap(String),
    /// The node has had peers, in an open mesh or with a key that it no longer has.
    #[error("this node has no mesh key, and a new one would cut it off from its former peers")]
    WasOpen,
}

/// Why an invitation could not be redeemed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The node that invited does not answer at any address.
    #[error("the inviting node {inviter} cannot be reached: {reason}")]
    Unreachable {
        /// The inviting node.
        inviter: PeerId,
        /// The failure of the last address that was tried.
        reason: String,
    },
    /// The inviting node answers, but the invitation is used up, has expired, was revoked, or is unknown there.
    #[error("the invitation is used up, has expired, was revoked, or became invalid when the mesh key changed")]
    Refused,
    /// The received key cannot be stored.
    #[error(transparent)]
    File(#[from] KeyFileError),
    /// The invitation is to a mesh of another name, and a running node cannot change that of its own.
    #[error("the invitation is to the mesh {0}, and this node runs with another mesh name")]
    OtherMesh(MeshName),
    /// The invitation is to an open mesh, and this node is not open.
    #[error("the invitation is to an open mesh, which anyone can join")]
    OpenMesh,
    /// The inviting node still uses a key that this node has removed.
    #[error("the inviting node uses the key {0}, which this node has removed")]
    RemovedKey(Fingerprint),
}

impl JoinError {
    /// What a user of the command line can do about this error.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Unreachable { .. } => "check that the inviting node is running, and that this machine can reach it",
            Self::Refused => "run `banyan invite` on a machine of that mesh for a new one",
            Self::File(_) => "check that file, or choose another --data-dir",
            Self::OtherMesh(_) => "start a node for that mesh: banyan run --join INVITATION",
            Self::OpenMesh => "if you want that, start the node with --open",
            Self::RemovedKey(_) => "that node has missed a key rotation: invite it from here instead",
        }
    }
}

/// Why a request to a node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// This node already publishes the track.
    #[error("track {0} is already being published by this node")]
    AlreadyPublished(TrackName),
    /// Another live peer publishes the track.
    #[error("track {track} is published by {origin}")]
    Conflict {
        /// The track.
        track: TrackName,
        /// The present publisher.
        origin: PeerId,
    },
    /// A newer epoch of the track appeared elsewhere.
    #[error("track {0} was taken over by another origin")]
    TakenOver(TrackName),
    /// The publication to resume is still on this node, or has ended here.
    #[error("this node already has that publication of track {0}, so it cannot be resumed here")]
    NotResumable(TrackName),
    /// An invitation cannot be redeemed.
    #[error(transparent)]
    Invitation(#[from] JoinError),
    /// The node has no room for another track.
    #[error("too many tracks on this node: the limit is 8,192")]
    TooManyTracks,
    /// The object is larger than [`banyan_proto::relay::OBJECT_BYTES_MAX`].
    #[error("object of {0} bytes is over the limit of 16 MiB")]
    ObjectTooLarge(usize),
    /// No peer publishes or subscribes to the track.
    #[error("no peer publishes or subscribes to track {0}")]
    UnknownTrack(TrackName),
    /// No peer has this id, part of an id, or label.
    #[error("no peer {0:?} is known")]
    UnknownPeer(String),
    /// Neither a peer nor a track has this name.
    #[error("no peer or track {0:?} is known")]
    UnknownName(String),
    /// A peer cannot be reached, or has not answered in time.
    #[error("no answer from {0}")]
    NoAnswer(String),
    /// The name matches several peers.
    #[error("{text:?} may mean {}", .peers.join(", or "))]
    AmbiguousPeer {
        /// The name that was asked for.
        text: String,
        /// Some of the peers that match.
        peers: Vec<String>,
    },
    /// A tag exceeds the limits, or there are too many tags.
    #[error("{0}")]
    InvalidTag(&'static str),
    /// A user event exceeds the limits, or there are too many events.
    #[error(transparent)]
    Event(#[from] UserEventError),
    /// An address cannot be parsed, or there are too many addresses.
    #[error("address {address:?} is not valid: {reason}")]
    Address {
        /// The address as given.
        address: String,
        /// A description of the error.
        reason: String,
    },
    /// No node of this mesh answers at an address.
    #[error("cannot join through {address}: {reason}")]
    NotJoined {
        /// The address.
        address: String,
        /// The reason for the failure.
        reason: String,
    },
    /// The node's access rules forbid the request.
    #[error("the rules of this node do not let it {right} track {track}")]
    Forbidden {
        /// The track.
        track: TrackName,
        /// The right that is missing.
        right: Right,
    },
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Shutdown,
    /// The node left before some receivers got all published objects. The text names the tracks and the receivers.
    #[error("the node has left, and could not hand over {0}")]
    NotHandedOver(String),
    /// The name of a site is not valid.
    #[error("{0}")]
    InvalidSite(&'static str),
}
