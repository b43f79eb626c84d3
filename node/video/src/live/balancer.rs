//! A load balancer for viewers. It answers `GET /live/{track}.seats` with the nodes from which a viewer can get a track, the
//! best first.
//!
//! The best node has room, is near the viewer by its address, and is the least full. A whole audience opens a page within a
//! second, faster than nodes report their viewers. So the balancer also counts the viewers that it has just sent somewhere. Each
//! page has a random id, so that none is counted twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use banyan_gossip::{PeerId, TrackName, sort};
use banyan_proto::views::View;
use banyan_runtime::{
    Node, NodeError,
    topics::{AskOptions, Target},
};
use banyan_topics::Outcome;
use serde::Serialize;
use tokio::time::Instant;

use super::{
    addresses,
    audience::{ADDRESSES_MAX, Audience, Offer, REQUEST, TAG, ips_of},
    invitation::Code,
};

/// Maximum number of nodes asked for one viewer: the nearest ones.
pub const NODES_MAX: usize = 16;
/// The time that nodes have to answer, and the time after which a node is asked again.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an offer stays valid if its node does not answer, and how long a viewer counts at the node that it was sent to.
const MEMORY: Duration = Duration::from_secs(5);
/// Maximum number of viewers remembered as sent.
const SENT_MAX: usize = 4096;
/// Maximum number of viewers taken from an offer. A port has fewer connections.
const VIEWERS_MAX: usize = 1024;

/// The load balancer: this node's view of the seats (viewer capacity) of other nodes.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    /// When each node was last asked.
    asked: BTreeMap<PeerId, Instant>,
    offers: BTreeMap<PeerId, (Instant, Offer)>,
    sent: BTreeMap<u32, (Instant, PeerId)>,
}

/// The answer, which is meant for the page.
#[derive(Debug, Serialize)]
pub struct Seats {
    /// The id of the node that answers.
    node: String,
    /// The state of the track, if the node knows it.
    state: Option<String>,
    /// An origin at which other machines can open the page.
    address: Option<String>,
    seats: Vec<Seat>,
}

#[derive(Debug, Serialize)]
struct Seat {
    peer: String,
    origin: String,
    pass: String,
}

impl View for Seats {
    const SCHEMA: &'static str = "banyan.seats/v1";
}

/// A viewer who asks for a seat.
#[derive(Debug)]
pub struct Viewer {
    /// `None` if the viewer only looks at the list.
    pub id: Option<u32>,
    /// The address from which the viewer asks.
    pub ip: IpAddr,
    /// The nodes that have failed the viewer, the latest last.
    pub avoids: Vec<PeerId>,
    /// The invitation by which a guest has come. It serves as the guest's pass.
    pub invitation: Option<Code>,
}

/// The nodes from which `viewer` can get `track`.
pub async fn seats(node: &Node, audience: &Audience, track: &TrackName, viewer: &Viewer) -> Result<Seats, NodeError> {
    let mut seats = Vec::new();
    if audience.has_seats() {
        let mut balancer = audience.balancer().lock().await;
        balancer.ask(node, viewer).await;
        balancer.offers.insert(node.peer_id(), (Instant::now(), audience.offer(node).await));
        seats.extend(balancer.rank(viewer, node.peer_id(), Instant::now()).into_iter().map(|(peer, address)| Seat {
            peer: peer.to_string(),
            origin: format!("http://{address}"),
            pass: match viewer.invitation {
                Some(code) => code.to_string(),
                None => audience.pass(&balancer.offers[&peer].1.nonce, track).to_string(),
            },
        }));
    }
    let known = node.known_tracks().await?.tracks.into_iter().find(|known| known.track == track.as_str());
    let state = known.map(|known| known.state);
    let address =
        if viewer.ip.is_loopback() { public_origins(node, audience).await.addresses.into_iter().next() } else { None };
    Ok(Seats { node: node.peer_id().to_string(), state, address, seats })
}

/// Where other machines can open `/watch`.
#[derive(Debug, Serialize)]
pub struct Origins {
    /// The origins, the likeliest first.
    pub addresses: Vec<String>,
    /// Whether guests need an invitation at any of them.
    pub wants_invitation: bool,
    /// Whether this machine has a link to a network.
    pub has_network: bool,
}

/// The origins of this node, or else those of nodes with seats.
pub async fn public_origins(node: &Node, audience: &Audience) -> Origins {
    let Offer { addresses: mut found, mut wants_invitation, .. } = audience.offer(node).await;
    found.retain(|address| !address.ip().is_loopback());
    if found.is_empty() {
        let own = node.status().await.map(|status| status.addresses).unwrap_or_default();
        let mut own: Vec<SocketAddr> = ips_of(&own).map(|ip| SocketAddr::new(ip, 0)).collect();
        addresses::sort(&mut own);
        if let Some(ip) = own.iter().map(SocketAddr::ip).find(|ip| !ip.is_loopback()) {
            let (mut balancer, viewer) =
                (audience.balancer().lock().await, Viewer { id: None, ip, avoids: Vec::new(), invitation: None });
            balancer.ask(node, &viewer).await;
            for (peer, address) in balancer.rank(&viewer, node.peer_id(), Instant::now()) {
                found.push(address);
                wants_invitation |= balancer.offers[&peer].1.wants_invitation;
            }
        }
    }
    let addresses = found.iter().map(|address| format!("http://{address}")).collect();
    Origins { addresses, wants_invitation, has_network: addresses::has_network() }
}

impl Balancer {
    /// Renews the offers of the nodes nearest to `viewer`.
    async fn ask(&mut self, node: &Node, viewer: &Viewer) {
        let mut peers = node.known_peers().await.unwrap_or_default();
        peers.retain(|peer| peer.tags.contains_key(TAG) && !matches!(&*peer.state, "dead" | "left"));
        sort::by_cached_key(&mut peers, |peer| {
            ips_of(&peer.addresses).filter_map(|ip| distance(viewer.ip, ip)).min().unwrap_or(u8::MAX)
        });
        self.asked.retain(|_, at| at.elapsed() < ASK_TIMEOUT);
        self.offers.retain(|_, (at, _)| at.elapsed() < MEMORY);
        let nearest = peers.iter().take(NODES_MAX).filter_map(|peer| peer.peer_id.parse().ok());
        // The viewer does not wait for the node that has just failed it.
        let due: Vec<PeerId> =
            nearest.filter(|peer| !self.asked.contains_key(peer) && viewer.avoids.last() != Some(peer)).collect();
        if due.is_empty() {
            return;
        }
        let options = due
            .iter()
            .fold(AskOptions::default().timeout(ASK_TIMEOUT), |options, peer| options.to(Target::Peer(*peer)));
        let Ok(mut answers) = node.ask_peers(REQUEST, "", options).await else { return };
        while let Some(answer) = answers.next().await {
            match answer.outcome {
                Outcome::Answered(offer) => {
                    let is_bounded = |offer: &Offer| {
                        offer.addresses.len() <= ADDRESSES_MAX
                            && offer.viewers.len() <= VIEWERS_MAX
                            && offer.nonce.len() <= 64
                    };
                    let offer = serde_json::from_slice(&offer).ok().filter(is_bounded);
                    self.offers.extend(offer.map(|offer| (answer.peer, (Instant::now(), offer))));
                }
                Outcome::Timeout => {}
                _ => drop(self.offers.remove(&answer.peer)),
            }
        }
        self.asked.extend(due.into_iter().map(|peer| (peer, Instant::now())));
    }

    /// The nodes that `viewer` can reach, the best first. Also records that the viewer is sent to the first. `own` wins a tie.
    fn rank(&mut self, viewer: &Viewer, own: PeerId, now: Instant) -> Vec<(PeerId, SocketAddr)> {
        self.sent.retain(|id, (at, _)| now.duration_since(*at) < MEMORY && Some(*id) != viewer.id);
        let rated = self.offers.iter().filter_map(|(peer, (_, offer))| {
            if viewer.invitation.is_some() && !offer.wants_invitation {
                return None;
            }
            let reachable =
                offer.addresses.iter().filter_map(|address| Some((distance(viewer.ip, address.ip())?, *address)));
            let (distance, address) = reachable.min_by_key(|(distance, _)| *distance)?;
            let (taken, seats) = (self.count_viewers(*peer, offer, viewer), usize::from(offer.seats.max(1)));
            let failed = viewer.avoids.iter().position(|failed| failed == peer);
            let room = if taken < seats { distance } else { u8::MAX };
            Some(((failed, room, (taken << 16) / seats, *peer != own), (*peer, address)))
        });
        let mut rated: Vec<_> = rated.collect();
        sort::ascending(&mut rated);
        if let (Some(id), Some((_, (peer, _))), true) = (viewer.id, rated.first(), self.sent.len() < SENT_MAX) {
            self.sent.insert(id, (now, *peer));
        }
        rated.into_iter().map(|(_, seat)| seat).take(NODES_MAX).collect()
    }

    /// The viewers of a node other than `viewer`: those that it has reported, as corrected by where they were sent since.
    fn count_viewers(&self, peer: PeerId, offer: &Offer, viewer: &Viewer) -> usize {
        let reported =
            offer.viewers.iter().flatten().filter(|id| !self.sent.contains_key(id) && Some(**id) != viewer.id);
        let sent = self.sent.iter().filter(|(_, (_, to))| *to == peer).map(|(id, _)| id);
        reported.chain(sent).collect::<BTreeSet<_>>().len() + offer.viewers.iter().filter(|id| id.is_none()).count()
    }
}

/// How far a node's address is from a viewer's: 0 in the same /24 (IPv6: /64), 1 in the same /16 (/48), else 2. `None` if the
/// viewer cannot reach it.
fn distance(viewer: IpAddr, node: IpAddr) -> Option<u8> {
    match (viewer, node) {
        _ if viewer.is_loopback() => Some(0),
        _ if node.is_loopback() => None,
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            let common = (one.to_bits() ^ other.to_bits()).leading_zeros();
            Some(u8::from(common < 24) + u8::from(common < 16))
        }
        (IpAddr::V6(one), IpAddr::V6(other)) => {
            let common = (one.to_bits() ^ other.to_bits()).leading_zeros();
            Some(u8::from(common < 64) + u8::from(common < 48))
        }
        _ => Some(2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: usize) -> PeerId {
        PeerId::from_key_bytes([number as u8; 32])
    }

    fn balancer(nodes: &[(&str, u16)]) -> Balancer {
        let offers = nodes.iter().enumerate().map(|(at, (ip, seats))| {
            let addresses = vec![SocketAddr::new(ip.parse().expect("an address"), 7070)];
            (peer(at), (Instant::now(), Offer { addresses, seats: *seats, ..Offer::default() }))
        });
        Balancer { offers: offers.collect(), ..Balancer::default() }
    }

    /// The index of the node to which a viewer at 10.0.1.9 is sent.
    fn send(balancer: &mut Balancer, id: u32, avoids: &[usize], now: Instant) -> usize {
        let viewer = Viewer {
            id: Some(id),
            ip: [10, 0, 1, 9].into(),
            avoids: avoids.iter().copied().map(peer).collect(),
            invitation: None,
        };
        let first = balancer.rank(&viewer, peer(0), now)[0].0;
        (0..9).find(|at| peer(*at) == first).expect("it is known")
    }

    #[test]
    fn class_is_spread_evenly_before_any_report_and_again_when_a_node_fails() {
        let (mut balancer, now) = (balancer(&[("10.0.1.1", 50), ("10.0.1.2", 50), ("10.0.1.3", 50)]), Instant::now());
        let mut seats: Vec<usize> = (0..30).map(|id| send(&mut balancer, id, &[], now)).collect();
        let counts = |seats: &[usize]| [0, 1, 2].map(|node| seats.iter().filter(|seat| **seat == node).count());
        assert_eq!(counts(&seats), [10; 3]);
        for (id, seat) in (0..).zip(&seats) {
            balancer.offers.get_mut(&peer(*seat)).expect("it is known").1.viewers.push(Some(id));
        }
        for (id, seat) in (0..).zip(&mut seats).filter(|(_, seat)| **seat == 1) {
            *seat = send(&mut balancer, id, &[1], now + MEMORY);
        }
        assert_eq!(counts(&seats), [15, 0, 15]);
    }

    #[test]
    fn near_nodes_fill_first_and_loopback_is_not_offered_to_others() {
        let mut balancer = balancer(&[("10.9.0.1", 2), ("10.0.2.1", 2), ("10.0.1.1", 2), ("127.0.0.1", 50)]);
        let seats: Vec<usize> = (0..9).map(|id| send(&mut balancer, id, &[], Instant::now())).collect();
        assert_eq!(seats, [2, 2, 1, 1, 0, 0, 0, 1, 2]);
    }
}
