//! Gossip and the trees of all tracks, composed into one sans-IO state machine.
//!
//! [`Mesh`] holds the peer table, one [`Tree`] for each track, the links, and the choice of peers to dial. It uses neither
//! sockets nor clocks. To drive it:
//!
//! 1. pass each event to [`Mesh::handle_input`], or [`Mesh::handle_timeout`] when
//!    [`Mesh::poll_timeout`] is due;
//! 2. take every [`Output`] from [`Mesh::poll_output`] and carry it out, in order;
//! 3. sleep until the next input or timeout.
//!
//! Requests of the local user ([`Mesh::publish`] and so on) are methods that return at once; their effects appear as outputs.
//! All other methods are read-only.

mod announcements;
mod census;
mod explain;
mod fairness;
mod forgotten;
mod history;
mod inputs;
mod io;
mod links;
pub mod message;
mod orphan_watch;
mod prefixes;
mod replica;
mod requests;
mod rows;
mod settle;
mod sites;
#[cfg(test)]
mod tests;
mod trees;
pub mod uplink;
mod volunteer;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{Gossip, Keys, LibraryDigest, LocalPeer, PeerId, TrackName, sort, table::PeerTable};
use banyan_tree::{Context, SlotPool, Tree};

use announcements::Announcements;
use census::Census;
pub use census::{
    Query, Responses,
    inquiry::{Answers, Inquiry, Receipt, SUBJECTS_MAX, Statement, Statements, Subject},
    tally::{Goal, RECEIVERS_MAX, Tally},
};
use explain::offload::{Forwarded, Offload};
pub use explain::{inspect, offload, repairs, select, why};
use fairness::Fairness;
pub use forgotten::{Forgotten, VERDICTS_MAX, Verdict};
pub use history::{Ages, History};
pub use io::{CAPACITY_CEILING, Config, Event, Input, Output, RequestError, TRACKS_MAX};
#[cfg(test)]
pub(crate) use links::{LINK_LOST_AFTER, PING_AFTER};
pub use links::{
    Link, Links,
    address_book::{AddressBook, CONTACTS_MAX},
    session::{Session, supersedes},
};
use links::{WatchEvent, backpressure::Backpressure, connector::Connector};
pub use message::{ByeReason, Control};
pub use orphan_watch::OrphanWatch;
use prefixes::Prefixes;
pub use prefixes::WatchId;
pub use replica::{HandoverState, Replica, ReplicaStep};
use rows::{budget::Budget, entry_queries::EntryQueries, listing::Listing, search::Searches};
use sites::Sites;
use trees::Trees;
use uplink::Uplink;
pub use uplink::{lag::behind_if_blocked, probe::ProbeMessage};
use volunteer::RelayRequestLimiter;

/// Gossip, trees and links of one node.
pub struct Mesh {
    me: PeerId,
    config: Config,
    rng: fastrand::Rng,
    keys: Arc<dyn Keys>,
    gossip: Gossip,
    trees: Trees,
    /// Decides which followed tracks the row (gossiped peer-table entry) lists in a large mesh.
    budget: Budget,
    listing: Listing,
    entry_queries: EntryQueries,
    searches: Searches,
    prefixes: Prefixes,
    census: Census,
    fairness: Fairness,
    forgotten: Forgotten,
    /// The origins' signed proofs of publication, for each track that has a tree.
    announcements: BTreeMap<TrackName, Announcements>,
    /// The relays' forwarding totals, for each track that has a tree.
    offload: BTreeMap<TrackName, Offload>,
    /// The incarnation (restart counter, as in SWIM) that this node started with.
    life: u64,
    /// When this node started.
    started: Instant,
    /// How far the wall clock was ahead of `life` plus the time since `started`, when the driver last read it.
    clock_lead: Duration,
    /// The epoch (publication number) of this node's last publication.
    last_epoch: u64,
    slots: SlotPool,
    sites: Sites,
    backpressure: Backpressure,
    uplink: Uplink,
    links: Links,
    connector: Connector,
    addresses: Vec<String>,
    /// Peers that are being dialled because a tree needs a link to them.
    wanted_links: BTreeSet<PeerId>,
    /// Peers whose links the local user keeps open.
    held: BTreeSet<PeerId>,
    /// The encoded summary of this node's topics, for its row.
    topics: Vec<u8>,
    /// The digest of this node's transfer records, for its row.
    records: Option<u64>,
    /// The fingerprints of the mesh keys that this node accepts, for its row.
    mesh_keys: Vec<u32>,
    close_reasons: BTreeMap<PeerId, &'static str>,
    seen_table_revision: u64,
    /// The number of free slots when the trees were last told of a change of the table.
    free_at_table_change: u16,
    row_changed: bool,
    /// When the own row was last rebuilt.
    row_rebuilt_at: Instant,
    /// The digest of the library that this node offers.
    library: Option<LibraryDigest>,
    /// The number of free slots when the own row was last rebuilt.
    free_at_rebuild: u16,
    relay_request_limiter: RelayRequestLimiter,
    /// The deadline for leaving the mesh; `None` unless this node is leaving.
    leaving: Option<Instant>,
    /// Whether this node has finished leaving the mesh.
    left: bool,
    next_idle_check: Instant,
    outputs: VecDeque<Output>,
}

impl std::fmt::Debug for Mesh {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mesh").field("me", &self.me).field("tracks", &self.trees.len()).finish_non_exhaustive()
    }
}

impl Mesh {
    /// Creates a node without peers.
    #[must_use]
    pub fn new(me: LocalPeer, config: Config, keys: Arc<dyn Keys>, mut rng: fastrand::Rng, now: Instant) -> Self {
        let capacity = config.capacity.unwrap_or(CAPACITY_CEILING).min(CAPACITY_CEILING);
        let peer = me.peer;
        let life = me.incarnation;
        let gossip = Gossip::new(me, config.gossip.clone(), Arc::clone(&keys), rng.fork(), now);
        let connector =
            Connector::new(peer, config.max_links, config.bootstraps, &config.address_book, rng.fork(), now);
        let mut mesh = Self {
            me: peer,
            rng,
            keys,
            gossip,
            trees: Trees::default(),
            budget: Budget::default(),
            listing: Listing::default(),
            entry_queries: EntryQueries::default(),
            searches: Searches::new(now),
            prefixes: Prefixes::default(),
            census: Census::default(),
            fairness: Fairness::default(),
            forgotten: Forgotten::default(),
            announcements: BTreeMap::new(),
            offload: BTreeMap::new(),
            life,
            started: now,
            clock_lead: Duration::ZERO,
            last_epoch: 0,
            slots: SlotPool::new(capacity),
            sites: Sites::default(),
            backpressure: Backpressure::new(),
            uplink: Uplink::new(now),
            links: Links::default(),
            connector,
            addresses: Vec::new(),
            wanted_links: BTreeSet::new(),
            held: BTreeSet::new(),
            topics: Vec::new(),
            records: None,
            mesh_keys: Vec::new(),
            close_reasons: BTreeMap::new(),
            seen_table_revision: 0,
            free_at_table_change: capacity,
            row_changed: true,
            row_rebuilt_at: now,
            library: None,
            free_at_rebuild: capacity,
            relay_request_limiter: RelayRequestLimiter::new(now),
            leaving: None,
            left: false,
            next_idle_check: now + links::dialing::IDLE_CHECK_INTERVAL,
            outputs: VecDeque::new(),
            config,
        };
        mesh.settle(now);
        mesh
    }

    // --- Accessors -------------------------------------------------------------------------

    /// This node's id.
    #[must_use]
    pub const fn me(&self) -> PeerId {
        self.me
    }

    /// This node's settings.
    #[must_use]
    pub const fn config(&self) -> &Config {
        &self.config
    }

    /// The peer table.
    #[must_use]
    pub fn table(&self) -> &PeerTable {
        self.gossip.table()
    }

    /// This node's incarnation.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.gossip.incarnation()
    }

    /// This node's links.
    #[must_use]
    pub const fn links(&self) -> &Links {
        &self.links
    }

    /// The tree of `track`, if this node publishes, follows or relays the track.
    #[must_use]
    pub fn tree(&self, track: &TrackName) -> Option<&Tree> {
        self.trees.get(track)
    }

    /// The trees of all tracks that this node publishes, follows or relays.
    pub fn trees(&self) -> impl Iterator<Item = (&TrackName, &Tree)> {
        self.trees.iter()
    }

    /// The slots of this node.
    #[must_use]
    pub const fn slots(&self) -> &SlotPool {
        &self.slots
    }

    /// Updates `book` and returns whether it changed. `reached` gives the address at which a peer was dialled.
    pub fn refresh_book(&mut self, book: &mut AddressBook, reached: impl Fn(&PeerId) -> Option<String>) -> bool {
        let sought = |peer: &PeerId| self.connector.is_redialled(peer) && !self.forgotten.contains(peer);
        book.refresh(self.me, self.gossip.table(), &mut self.rng, reached, sought)
    }

    // --- Time --------------------------------------------------------------------------------

    /// When [`Mesh::handle_timeout`] must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        if self.left {
            return None;
        }
        // A node that is leaving dials no peers.
        let connector = if self.leaving.is_none() { self.connector.deadline() } else { None };
        let trees =
            [self.trees.next_timeout(), self.entry_queries.at, self.row_rebuild_deadline(), self.census.deadline()];
        let own = [
            self.gossip.poll_timeout(),
            self.links.deadline(),
            connector,
            self.leaving,
            self.sites.deadline(),
            self.uplink.deadline(),
            self.prefixes.at,
        ];
        trees.into_iter().chain(own).flatten().chain([self.next_idle_check]).min()
    }

    /// Handles all timers that have expired.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.links.deadline().is_some_and(|at| at <= now) {
            for finding in self.links.watch(now) {
                match finding {
                    WatchEvent::Ping(peer, nonce) => self.send(peer, Control::Ping(nonce)),
                    WatchEvent::Silent(peer) => self.all_trees(now, || banyan_tree::Input::Silent { peer }),
                    WatchEvent::GivenUp(peer) => self.all_trees(now, || banyan_tree::Input::Lost { peer }),
                    WatchEvent::Lost(peer) => {
                        self.close_reasons.insert(peer, "silent for too long");
                        self.outputs.push_back(Output::CloseLink { peer, reason: "silent for too long" });
                        self.on_link_down(now, peer);
                    }
                }
            }
        }
        if self.gossip.poll_timeout().is_some_and(|at| at <= now) {
            self.gossip.handle_timeout(now);
        }
        for track in self.trees.expired_tracks(now) {
            self.with_tree(&track, |tree, cx| tree.handle_timeout(now, cx));
        }
        if self.entry_queries.at.is_some_and(|at| at <= now) {
            self.exchange_entries(now);
        }
        if self.prefixes.at.is_some_and(|at| at <= now) {
            self.ask_publishers(now);
        }
        if self.census.deadline().is_some_and(|at| at <= now) {
            self.on_census_timeout(now);
        }
        if self.connector.deadline().is_some_and(|at| at <= now) && self.leaving.is_none() {
            self.reconcile(now);
        }
        self.on_sites_timeout(now);
        self.on_uplink_timeout(now);
        if self.next_idle_check <= now {
            self.release_idle_links(now);
        }
        self.settle(now);
    }

    // --- Output ------------------------------------------------------------------------------

    /// The next action for the driver.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn send(&mut self, to: PeerId, message: Control) {
        self.outputs.push_back(Output::Send { to, message });
    }

    fn close_link(&mut self, peer: PeerId, bye: ByeReason, reason: &'static str) {
        if let Some(link) = self.links.link_mut(&peer) {
            link.graceful = true;
            self.close_reasons.insert(peer, reason);
            self.send(peer, Control::Bye(bye));
            self.outputs.push_back(Output::CloseLink { peer, reason });
        }
    }

    fn with_tree(&mut self, track: &TrackName, act: impl FnOnce(&mut Tree, &mut Context<'_>)) {
        if let Some(tree) = self.trees.touch(track) {
            let mut cx = Context { peers: self.gossip.table(), slots: &mut self.slots, links: &self.links };
            act(tree, &mut cx);
        }
    }

    fn tree_input(&mut self, now: Instant, track: &TrackName, input: banyan_tree::Input) {
        self.with_tree(track, |tree, cx| tree.handle_input(now, cx, input));
    }

    fn all_trees(&mut self, now: Instant, input: impl Fn() -> banyan_tree::Input) {
        for tree in self.trees.touch_all() {
            let mut cx = Context { peers: self.gossip.table(), slots: &mut self.slots, links: &self.links };
            tree.handle_input(now, &mut cx, input());
        }
    }

    fn finish_leaving(&mut self, now: Instant) {
        let Some(deadline) = self.leaving else {
            return;
        };
        if self.left || !(self.trees.is_empty() || now >= deadline) {
            return;
        }
        self.left = true;
        self.gossip.handle_input(now, banyan_gossip::Input::Leave);
        self.collect_gossip(now);
        for peer in self.links.iter().map(|(peer, _)| *peer).collect::<Vec<_>>() {
            self.close_link(peer, ByeReason::Leaving, "leaving");
        }
        self.outputs.push_back(Output::Left);
    }
}

/// The `nth` quartile of `values`: 1 is the lower, 2 the median, and 3 the upper.
fn quartile<T: Ord + Copy>(nth: usize, values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    sort::ascending(&mut values);
    values.get(values.len() * nth / 4).copied()
}
