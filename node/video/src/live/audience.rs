//! The viewers of one HTTP port, and the *seats* (viewer capacity) that it offers to the load balancers of other nodes.
//!
//! A node with seats has the tag [`TAG`], and answers the request [`REQUEST`] with an [`Offer`]. The [balancer](super::balancer)
//! of another node gives its viewers a *pass* for the offer. A request with a pass may read one track, from a page of any origin.
//! The pass is a keyed hash of the offer's nonce and the track. Its key comes from the port's password, so the passes of a node
//! with another password are invalid, and the password never travels between nodes. A guest gets no pass, which would outlast the
//! lesson (screen share): every node checks the [invitation](super::invitation) itself.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
};

use banyan_gossip::TrackName;
use banyan_runtime::{Node, video::Watching};
use banyan_system::{lock, ports::Clients, random};
use serde::{Deserialize, Serialize};

use super::{addresses, balancer::Balancer, invitation::Invitations};

/// The tag of nodes with seats. Its value is their number.
pub const TAG: &str = "http-seats";
pub(super) const REQUEST: &str = "banyan/seats";
/// Maximum number of addresses in an offer.
pub(super) const ADDRESSES_MAX: usize = 8;
/// Maximum number of viewers of a port. Its other connections are left for pages, so that a viewer beyond this is told why.
const VIEWERS_MAX: usize = 600;
/// The key derivation context of passes.
const PASS_CONTEXT: &str = "banyan 2026 pass of a viewer";

/// A handle on the viewers of a port. The default is that of a node without an HTTP port.
#[derive(Debug, Clone, Default)]
pub struct Audience(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    address: Option<SocketAddr>,
    /// 0 if the node takes no part in spreading viewers.
    seats: u16,
    key: [u8; 32],
    nonce: String,
    wants_invitation: bool,
    invitations: Invitations,
    /// One entry for each running response: the id that a page has given, or `None` for another player.
    viewers: Mutex<Vec<Option<u32>>>,
    balancer: tokio::sync::Mutex<Balancer>,
}

/// What a node tells others about its port.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) seats: u16,
    pub(super) viewers: Vec<Option<u32>>,
    pub(super) nonce: String,
    /// Whether guests need an invitation, because the port does not serve everyone.
    pub(super) wants_invitation: bool,
}

/// Counts a viewer until it is dropped.
#[derive(Debug)]
pub struct ViewerGuard {
    audience: Audience,
    viewer: Option<u32>,
    pub(super) watching: Watching,
}

impl Audience {
    /// The audience of the HTTP port at `address`, with `seats` for viewers whom other nodes send.
    pub fn new(address: SocketAddr, seats: u16, password: &str, is_anonymous: bool) -> Self {
        // Without a secret nonce no pass can be trusted.
        let (seats, nonce) = random().map_or((0, String::new()), |nonce| (seats, bs58::encode(nonce).into_string()));
        let key = blake3::derive_key(PASS_CONTEXT, password.as_bytes());
        let wants_invitation = Clients::of(!password.is_empty(), is_anonymous) != Clients::Anyone;
        Self(Arc::new(Inner { address: Some(address), seats, key, nonce, wants_invitation, ..Inner::default() }))
    }

    /// Whether the node has an HTTP port.
    pub fn has_port(&self) -> bool {
        self.0.address.is_some()
    }

    /// The invitations that the port has checked.
    pub fn invitations(&self) -> &Invitations {
        &self.0.invitations
    }

    /// Whether the port takes no more viewers.
    pub fn is_full(&self) -> bool {
        lock(&self.0.viewers).len() >= VIEWERS_MAX
    }

    /// Whether the node takes part in spreading viewers.
    pub fn has_seats(&self) -> bool {
        self.0.seats > 0
    }

    pub(super) fn balancer(&self) -> &tokio::sync::Mutex<Balancer> {
        &self.0.balancer
    }

    /// Counts a viewer, with the id that its page has given, until the result is dropped.
    pub fn seat(&self, viewer: Option<u32>, watching: Watching) -> ViewerGuard {
        lock(&self.0.viewers).push(viewer);
        ViewerGuard { audience: self.clone(), viewer, watching }
    }

    pub(super) fn pass(&self, nonce: &str, track: &TrackName) -> blake3::Hash {
        blake3::keyed_hash(&self.0.key, format!("{nonce} {track}").as_bytes())
    }

    /// Whether `pass` opens `track`.
    pub fn admits(&self, track: &TrackName, pass: &str) -> bool {
        self.has_seats() && blake3::Hash::from_hex(pass).is_ok_and(|pass| pass == self.pass(&self.0.nonce, track))
    }

    /// This node's offer. A port on all interfaces is offered at the addresses on which the node meets its peers.
    pub(super) async fn offer(&self, node: &Node) -> Offer {
        let mut addresses = Vec::from_iter(self.0.address);
        if let Some(bound) = addresses.pop_if(|bound| bound.ip().is_unspecified()) {
            let known = node.status().await.map(|status| status.addresses).unwrap_or_default();
            let ips = ips_of(&known).filter(|ip| ip.is_ipv4() || bound.is_ipv6());
            addresses.extend(ips.map(|ip| SocketAddr::new(ip, bound.port())));
            addresses::sort(&mut addresses);
            addresses.dedup();
        }
        addresses::retain_connected(&mut addresses);
        addresses.truncate(ADDRESSES_MAX);
        Offer {
            addresses,
            seats: self.0.seats,
            viewers: lock(&self.0.viewers).clone(),
            nonce: self.0.nonce.clone(),
            wants_invitation: self.0.wants_invitation,
        }
    }

    /// Answers the balancers of other nodes until the node has left. Returns at once if the port has no seats.
    pub async fn answer_balancers(self, node: Node) {
        let Some(Ok(mut responder)) = self.has_seats().then(|| node.answer(REQUEST)) else { return };
        while let Some(request) = responder.next().await {
            let offer = serde_json::to_vec(&self.offer(&node).await).expect("an offer has no maps");
            // The requester may have given up.
            let _ = responder.reply(&request, offer);
        }
    }
}

impl Drop for ViewerGuard {
    fn drop(&mut self) {
        let mut viewers = lock(&self.audience.0.viewers);
        if let Some(at) = viewers.iter().position(|viewer| *viewer == self.viewer) {
            viewers.swap_remove(at);
        }
    }
}

/// The IP addresses in multiaddrs, except those that a browser cannot use.
pub(super) fn ips_of(addresses: &[String]) -> impl Iterator<Item = IpAddr> {
    let ips = addresses.iter().filter_map(|address| address.split('/').nth(2)?.parse().ok());
    ips.filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()))
}
