//! Finding peers: mDNS on the local network, Kademlia beyond the gossiped peer table.
//!
//! [`mdns`](super::mdns) discovers peers, and [`Neighbours`] decides when to report them.
//!
//! Kademlia runs in server mode. It has no periodic bootstraps, since each would connect to every peer of a small mesh. Peers
//! enter the routing table in batches, because each insertion into a small table starts a bootstrap. A batch is inserted before
//! each lookup. Batches are also inserted periodically, but only in a mesh that is too large for gossip to tell every node of
//! every other. In a smaller mesh, each node would dial dozens of others for nothing. A provider query from another node is one
//! sign of a large mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use banyan_system::logging;
use libp2p::{
    Multiaddr, StreamProtocol, Swarm,
    core::Endpoint,
    identify,
    kad::{self, store::RecordStore},
    swarm::{ConnectionId, NetworkBehaviour},
};

use super::{
    DialFailure, HostEvent,
    behaviour::Behaviour,
    ids::{self, Libp2pId},
    mdns::{Found, Mdns},
    neighbours::Neighbours,
    resolve,
};

/// mDNS: a host with this many links (control connections) does not search for more peers.
const ENOUGH_LINKS: usize = 4;
/// Maximum number of addresses kept for one peer.
const ADDRESSES_MAX: usize = 16;

/// Kademlia: maximum number of peers queued for the routing table.
const QUEUED_PEERS_MAX: usize = 1024;
/// Kademlia: the interval between batches of insertions.
const INSERT_INTERVAL: Duration = Duration::from_secs(30);
/// Kademlia: maximum number of concurrent lookups.
const LOOKUPS_MAX: usize = 64;
/// Kademlia: the bucket size. It is at least the size of a small mesh, so that each node knows all others.
const BUCKET_SIZE: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const PROVIDER_TTL: Duration = Duration::from_mins(30);
const PROVIDER_REPUBLISH: Duration = Duration::from_mins(10);

/// Builds the Kademlia behaviour. It stores the routing table, and up to 1,024 keys with 20 providers each.
pub(super) fn kademlia(protocol: StreamProtocol, me: Libp2pId) -> kad::Behaviour<kad::store::MemoryStore> {
    let mut config = kad::Config::new(protocol);
    config
        .set_kbucket_inserts(kad::BucketInserts::Manual)
        .set_kbucket_size(BUCKET_SIZE)
        .set_periodic_bootstrap_interval(None)
        .set_query_timeout(LOOKUP_TIMEOUT)
        .set_caching(kad::Caching::Disabled)
        // Providers are stored, other records are refused.
        .set_record_filtering(kad::StoreInserts::FilterBoth)
        .set_replication_interval(None)
        .set_publication_interval(None)
        .set_provider_record_ttl(Some(PROVIDER_TTL))
        .set_provider_publication_interval(Some(PROVIDER_REPUBLISH));
    let mut kademlia = kad::Behaviour::with_config(me, kad::store::MemoryStore::new(me), config);
    kademlia.set_mode(Some(kad::Mode::Server));
    kademlia
}

/// The state of mDNS and Kademlia discovery.
#[derive(Debug)]
pub(super) struct Discovery {
    mdns: Option<Mdns>,
    pub(super) neighbours: Neighbours,
    identify_version: String,
    kad_protocol: StreamProtocol,
    queued: BTreeMap<Libp2pId, BTreeSet<Multiaddr>>,
    insert_at: Instant,
    /// Whether the mesh is too large for gossip to tell every node of every other.
    is_large_mesh: bool,
    lookups: Vec<(kad::QueryId, [u8; 32])>,
}

impl Discovery {
    pub(super) fn new(
        now: Instant,
        mdns: Option<Mdns>,
        identify_version: String,
        kad_protocol: StreamProtocol,
    ) -> Self {
        Self {
            mdns,
            neighbours: Neighbours::new(now),
            identify_version,
            kad_protocol,
            queued: BTreeMap::new(),
            insert_at: now,
            is_large_mesh: false,
            lookups: Vec::new(),
        }
    }

    /// Sets the listen addresses that mDNS announces.
    pub(super) fn set_listening(&self, addresses: &BTreeSet<Multiaddr>) {
        if let Some(mdns) = &self.mdns {
            mdns.listen(addresses.iter().cloned().collect());
        }
    }

    /// Sends the mDNS goodbye, and stops answering queries.
    pub(super) async fn stop(&mut self) {
        if let Some(mdns) = self.mdns.take() {
            mdns.stop().await;
        }
    }

    /// Updates the number of links, which decides whether mDNS searches for more peers.
    pub(super) fn on_links(&mut self, links: usize) {
        self.neighbours.set_links(links);
        if let Some(mdns) = &self.mdns {
            mdns.set_has_enough_peers(links >= ENOUGH_LINKS);
        }
    }

    /// Records a failed dial of `peer`. If the peer was unreachable, may ask mDNS whether it is still there.
    pub(super) fn on_dial_failed(&mut self, now: Instant, peer: &Libp2pId, failure: &DialFailure) {
        if let Some((mdns, instance)) = self.mdns.as_ref().zip(self.neighbours.on_dial_failed(now, peer, failure)) {
            mdns.reconfirm(now, instance);
        }
    }

    /// Waits for the next peer that mDNS discovers. Cancel-safe.
    pub(super) async fn next_found(&mut self) -> Found {
        if let Some(mdns) = &mut self.mdns
            && let Some(found) = mdns.found().await
        {
            return found;
        }
        pending().await
    }

    /// Call about once a second. Returns the peers to report.
    pub(super) fn on_tick(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>) -> Vec<HostEvent> {
        if self.is_large_mesh && now >= self.insert_at && !self.queued.is_empty() {
            self.insert_queued(now, swarm);
        }
        let Some(mdns) = &mut self.mdns else { return Vec::new() };
        mdns.on_tick(now);
        self.neighbours.on_tick(now, |peer| swarm.is_connected(peer))
    }

    /// Queues an identified peer of this mesh for the routing table. `remotes` holds each connection's remote address:
    /// the peer's loopback addresses are kept only if the peer connected over loopback.
    pub(super) fn on_identify(&mut self, event: identify::Event, remotes: &BTreeMap<ConnectionId, Multiaddr>) {
        let identify::Event::Received { connection_id, peer_id, info } = event else { return };
        if info.protocol_version == self.identify_version && info.protocols.contains(&self.kad_protocol) {
            let is_local = remotes.get(&connection_id).is_some_and(resolve::is_loopback);
            let mut addresses = info.listen_addrs;
            addresses.retain(|address| is_local || !resolve::is_loopback(address));
            self.add_known(peer_id, addresses);
        }
    }

    /// Marks the mesh as large, which starts filling the routing table. Other nodes will query that table for peers that
    /// gossip has not reported.
    pub(super) const fn mark_large_mesh(&mut self) {
        self.is_large_mesh = true;
    }

    /// Queues a peer of this mesh and its addresses for the routing table.
    pub(super) fn add_known(&mut self, peer: Libp2pId, addresses: Vec<Multiaddr>) {
        if self.queued.len() >= QUEUED_PEERS_MAX && !self.queued.contains_key(&peer) {
            return;
        }
        for address in addresses.iter().map(resolve::bare).filter(|address| resolve::dialable(address).is_ok()) {
            let known = self.queued.entry(peer).or_default();
            if known.len() < ADDRESSES_MAX {
                known.insert(address);
            }
        }
    }

    fn insert_queued(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>) {
        self.insert_at = now + INSERT_INTERVAL;
        let kad = &mut swarm.behaviour_mut().kad;
        for (peer, addresses) in std::mem::take(&mut self.queued) {
            for address in addresses {
                kad.add_address(&peer, address);
            }
        }
    }

    pub(super) fn provide(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>, key: [u8; 32]) {
        self.insert_queued(now, swarm);
        if let Err(error) = swarm.behaviour_mut().kad.start_providing(key.to_vec().into()) {
            logging::warn!("the key is not provided: {error}");
        }
    }

    pub(super) fn find_providers(&mut self, now: Instant, swarm: &mut Swarm<Behaviour>, key: [u8; 32]) {
        let under_way = self.lookups.iter().any(|(_, other)| *other == key);
        if under_way || self.lookups.len() >= LOOKUPS_MAX {
            return;
        }
        self.insert_queued(now, swarm);
        self.lookups.push((swarm.behaviour_mut().kad.get_providers(key.to_vec().into()), key));
    }

    pub(super) fn on_kad(&mut self, event: kad::Event, swarm: &mut Swarm<Behaviour>) -> Vec<HostEvent> {
        match event {
            kad::Event::InboundRequest { request: kad::InboundRequest::AddProvider { record: Some(mut record) } } => {
                record.addresses.retain(|address| resolve::dialable(address).is_ok());
                record.addresses.truncate(ADDRESSES_MAX);
                if record.key.as_ref().len() == 32
                    && let Err(error) = swarm.behaviour_mut().kad.store_mut().add_provider(record)
                {
                    logging::debug!("a provider record is not kept: {error}");
                }
                Vec::new()
            }
            kad::Event::InboundRequest { request: kad::InboundRequest::GetProvider { .. } } => {
                // A provider query shows that gossip no longer reaches every node.
                self.is_large_mesh = true;
                Vec::new()
            }
            kad::Event::OutboundQueryProgressed {
                id, result: kad::QueryResult::GetProviders(result), step, ..
            } => {
                let Some(index) = self.lookups.iter().position(|(lookup, _)| *lookup == id) else { return Vec::new() };
                let key = self.lookups[index].1;
                if step.last {
                    self.lookups.swap_remove(index);
                }
                let Ok(kad::GetProvidersOk::FoundProviders { providers, .. }) = result else { return Vec::new() };
                let me = *swarm.local_peer_id();
                let others = providers.into_iter().filter(|provider| *provider != me);
                others.filter_map(|provider| provider_event(swarm, key, provider)).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// Builds the `Found` event for `provider`. Kademlia reports no addresses, so they are read from its query and its store.
fn provider_event(swarm: &mut Swarm<Behaviour>, key: [u8; 32], provider: Libp2pId) -> Option<HostEvent> {
    let peer = ids::from_libp2p(&provider)?;
    let kad = &mut swarm.behaviour_mut().kad;
    let no_connection = ConnectionId::new_unchecked(0);
    let of_query = kad.handle_pending_outbound_connection(no_connection, Some(provider), &[], Endpoint::Dialer);
    let mut addresses: BTreeSet<Multiaddr> = of_query.unwrap_or_default().iter().map(resolve::bare).collect();
    for record in kad.store_mut().providers(&key.to_vec().into()) {
        if record.provider == provider {
            addresses.extend(record.addresses.iter().map(resolve::bare));
        }
    }
    let addresses = addresses.into_iter().filter(|address| resolve::dialable(address).is_ok());
    Some(HostEvent::Found { key, peer, addresses: addresses.take(ADDRESSES_MAX).collect() })
}
