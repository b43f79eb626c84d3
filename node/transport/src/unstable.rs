//! Methods of released types for the other crates of this workspace only. They may change in any release.
//!
//! They are in traits, so that programs do not see them. Each calls the private method of the same name.

use std::sync::{Arc, MutexGuard};

use banyan_gossip::PeerId;
use banyan_proto::admission::Keyring;
use libp2p::metrics::Registry;

use crate::{
    host::{Circuit, DialFailure, Door, Host, Multiaddr, OpenError, Stranger, Stream},
    keys::KeyError,
};

/// More methods of [`Host`].
pub trait HostExt {
    /// Opens a stream for a circuit, on the link's connection.
    fn open_circuit(&self, peer: PeerId) -> impl Future<Output = Result<Stream, OpenError>> + Send;

    /// Like `Host::try_dial`, over a circuit to `peer`.
    fn try_dial_circuit(&self, dial: u64, peer: PeerId, circuit: Circuit) -> bool;

    /// Treats `circuit` as an incoming connection. Drops it if the command queue is full.
    fn accept_circuit(&self, circuit: Circuit);

    /// Returns the id of the mesh node that answers at `address`. Makes no link, because a second link to a peer would
    /// replace the first. Must not be awaited by the task that reads the events.
    fn identify(&self, address: Multiaddr) -> impl Future<Output = Result<PeerId, DialFailure>> + Send;

    /// Opens a stream for topics on the link's connection. A separate connection would be wasteful: a node may read
    /// from hundreds of peers, mostly only a few bytes.
    fn open_topics(&self, peer: PeerId) -> impl Future<Output = Result<Stream, OpenError>> + Send;

    /// Replaces the data connections to `peer` if one of its `addresses` offers a better network path; see
    /// `HostEvent::Moved`. Does nothing while the command queue is full.
    fn seek_better_way(&self, peer: PeerId, addresses: Vec<Multiaddr>);

    /// The metrics of libp2p.
    fn metrics(&self) -> Arc<Registry>;
}

impl HostExt for Host {
    fn open_circuit(&self, peer: PeerId) -> impl Future<Output = Result<Stream, OpenError>> + Send {
        Self::open_circuit(self, peer)
    }

    fn try_dial_circuit(&self, dial: u64, peer: PeerId, circuit: Circuit) -> bool {
        Self::try_dial_circuit(self, dial, peer, circuit)
    }

    fn accept_circuit(&self, circuit: Circuit) {
        Self::accept_circuit(self, circuit);
    }

    fn identify(&self, address: Multiaddr) -> impl Future<Output = Result<PeerId, DialFailure>> + Send {
        Self::identify(self, address)
    }

    fn open_topics(&self, peer: PeerId) -> impl Future<Output = Result<Stream, OpenError>> + Send {
        Self::open_topics(self, peer)
    }

    fn seek_better_way(&self, peer: PeerId, addresses: Vec<Multiaddr>) {
        Self::seek_better_way(self, peer, addresses);
    }

    fn metrics(&self) -> Arc<Registry> {
        Self::metrics(self)
    }
}

/// More methods of [`Door`].
pub trait DoorExt {
    /// Reloads the key file if it was changed externally. Returns whether the keys have changed. If the file is missing,
    /// the current keys stay, so the mesh does not become open.
    fn reload(&self) -> Result<bool, KeyError>;

    /// The keys and invitations.
    fn keyring(&self) -> MutexGuard<'_, Keyring>;

    /// The nodes that were refused recently, and have not been admitted since.
    fn strangers(&self) -> Vec<Stranger>;
}

impl DoorExt for Door {
    fn reload(&self) -> Result<bool, KeyError> {
        Self::reload(self)
    }

    fn keyring(&self) -> MutexGuard<'_, Keyring> {
        Self::keyring(self)
    }

    fn strangers(&self) -> Vec<Stranger> {
        Self::strangers(self)
    }
}

/// More methods of [`Stream`].
pub trait StreamExt {
    /// Whether the peer runs on this machine, so that its traffic does not use the uplink.
    fn is_same_machine(&self) -> bool;

    /// Makes this stream's reader *drive* the connection, that is, read the socket itself. This saves a task switch for
    /// incoming data. Until the stream is dropped, the reader must read promptly when woken, or announce a pause by
    /// reading into an empty buffer. A link's connection is never driven this way, since control messages must not
    /// depend on a data reader.
    fn drive(&mut self);
}

impl StreamExt for Stream {
    fn is_same_machine(&self) -> bool {
        Self::is_same_machine(self)
    }

    fn drive(&mut self) {
        Self::drive(self);
    }
}
