//! The details of an established link (the connection that carries the control messages to a peer), for the parts of a node
//! that open their own streams to that peer.

use std::sync::{Arc, atomic::AtomicBool};

use banyan_system::activity::Activity;
use tokio::sync::oneshot;

use crate::host::Multiaddr;

/// A link that is up.
#[derive(Debug)]
pub struct LinkInfo {
    /// The addresses that the peer advertises.
    pub addresses: Vec<Multiaddr>,
    /// When the peer was last heard on the link.
    pub activity: Arc<Activity>,
    /// Set once a new stream to the peer would use a better network path.
    pub moved: Arc<AtomicBool>,
}

/// The reply channel of a link request; it is dropped if the link cannot be established.
pub type LinkReply = oneshot::Sender<LinkInfo>;
