//! Connection management, with exponential backoff. It chooses the peers to dial: bootstrap addresses, discovered peers, a few
//! random members, *gone* (dead or departed) members that may be back, the address book, and peers that a tree needs.
//!
//! A node that has just started dials its whole address book once. A node without any link keeps dialling all peers
//! that it ever knew. Otherwise one dead and one departed member are dialled at intervals. That joins the halves of a
//! split mesh, and finds a restarted node that cannot dial the others, such as the hub of sites behind NAT.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, backoff, table::PeerTable};

use crate::mesh::{AddressBook, Link, Links, Output};

/// Initial and maximum backoff after a failed dial.
const DIAL_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// Maximum number of concurrent dials; dials for trees are exempt.
const DIALS_MAX: usize = 4;
/// `(normal, fast)`: the intervals between liveness probes of a random unlinked peer. After many deaths, `fast` applies for
/// [`ALARM_DURATION`]. Only a probe detects a node that has died together with all its neighbours.
const PROBE_INTERVALS: (Duration, Duration) = (Duration::from_secs(30), Duration::from_millis(500));
/// How long the faster probe interval applies after many deaths.
const ALARM_DURATION: Duration = Duration::from_secs(20);
/// Interval between dials of dead members. A bootstrap address is redialled at a multiple of this interval. In a large mesh
/// the nodes share the redials, so each node waits longer.
const REDIAL_INTERVAL: Duration = Duration::from_secs(2);
/// Size limit of each of three maps: discovered peers that are not in the table, backoffs, and dead peers.
const REMEMBERED_MAX: usize = 1024;
/// Number of random peers drawn from the table for each missing link. A drawn peer may already be linked.
const SAMPLES_PER_LINK: usize = 4;
/// A dead or departed peer is redialled for this long. A node without any link ignores this limit.
const REDIAL_GONE_FOR: Duration = Duration::from_hours(24);
/// The pause between dials of a departed peer is its absence divided by this: most restarts are short.
const ABSENCE_DIVISOR: u32 = 8;
/// The longest such pause, in units of [`REDIAL_INTERVAL`].
const DEPARTED_PAUSE_MAX: u32 = 5;
/// Maximum concurrent dials of dead or departed peers, while this node is starting or has no link. Dialling a machine that is
/// switched off takes seconds.
const GONE_DIALS_MAX: usize = 16;
/// Duration of the start phase, in which the whole address book is dialled.
const START_PHASE: Duration = Duration::from_secs(10);
/// Up to this mesh size, each node redials dead peers every [`REDIAL_INTERVAL`]. In a larger mesh the interval grows,
/// so that the total rate of redials stays the same.
const REDIALLERS_MAX: usize = 16;
/// After this time without any link, a node redials dead or departed peers at a quarter of the rate.
const ALONE_LONG: Duration = Duration::from_secs(60);
/// Range of the interval between redials of a bootstrap address, in units of [`REDIAL_INTERVAL`].
/// The interval grows with the mesh, so that the bootstrap node's load stays constant.
const BOOTSTRAP_REDIAL_RANGE: (u32, u32) = (30, 300);
/// A link that breaks sooner than this counts as a dial that failed. Two nodes with one identity, for example, take each
/// other's links away.
const STABLE_LINK_AGE: Duration = Duration::from_secs(10);
/// A pending dial is forgotten after this time.
const DIAL_TIMEOUT: Duration = Duration::from_secs(15);
/// Probing speeds up when the expected number of unnoticed deaths reaches this value. A death goes unnoticed if all of the
/// node's neighbours have died too.
const UNNOTICED_DEATHS_ALARM: f64 = 0.01;
/// Mean intervals between dials of discovered peers that are not in the table:
/// `(while links are lacking, with enough links)`. They pace both the dials that one node makes and the dials that
/// one peer receives. After the first link, gossip supplies the other peers.
const DISCOVERED_DIAL_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

#[derive(Debug, Clone, Copy)]
struct Retry {
    failures: u32,
    until: Instant,
}

/// A dead or departed peer. It is kept here because a partition may outlast the peer's tombstone in the table.
#[derive(Debug)]
struct GonePeer {
    addresses: Vec<String>,
    since: Instant,
    /// Whether the member left gracefully.
    left: bool,
    /// The time of the last redial; `since` before the first.
    dialled: Instant,
}

/// A peer that discovery has found and that the table does not list.
#[derive(Debug)]
struct DiscoveredPeer {
    addresses: Vec<String>,
    since: Instant,
    /// When to dial this peer, as a random fraction (0 to 1) of the period over which such dials are spread.
    rank: f64,
}

impl DiscoveredPeer {
    fn dial_time(&self, span: Duration) -> Instant {
        self.since + span.mul_f64(self.rank)
    }
}

#[derive(Debug, Clone)]
struct Bootstrap {
    peer: Option<PeerId>,
    dialling: bool,
    backoff: Option<Retry>,
    next_dial: Instant,
    /// The peer through which this node joined at this address. The address is still redialled, to detect a partition.
    joined_through: Option<PeerId>,
}

impl Bootstrap {
    const fn new(now: Instant) -> Self {
        Self { peer: None, dialling: false, backoff: None, next_dial: now, joined_through: None }
    }
}

/// Decides whom to dial.
#[derive(Debug)]
pub(crate) struct Connector {
    me: PeerId,
    /// See [`Config::max_links`](crate::mesh::Config::max_links).
    max_links: usize,
    rng: fastrand::Rng,
    bootstraps: Vec<Bootstrap>,
    discovered: BTreeMap<PeerId, DiscoveredPeer>,
    dialling: BTreeMap<PeerId, Instant>,
    backoffs: BTreeMap<PeerId, Retry>,
    /// Members that have died or left. Some may have come back since.
    gone: BTreeMap<PeerId, GonePeer>,
    /// Earliest time of the next dial of a dead member.
    revisit_at: Instant,
    /// End of the start phase, in which the whole address book is dialled.
    start_phase_end: Instant,
    /// When this node lost its last link; `None` while it has a link.
    alone_since: Option<Instant>,
    /// Pending dials of dead or departed peers. They do not count against the limit for other dials.
    redials: BTreeSet<PeerId>,
    probe_at: Instant,
    alarmed_until: Instant,
    /// The number of recent deaths, each within [`ALARM_DURATION`] of the previous one, and the time of the last death.
    deaths: (u32, Instant),
    /// Consecutive successful probes since probing sped up. Each doubles the probe interval, because most deaths are isolated.
    answered_probes: u32,
    /// Pending dials that are liveness probes.
    probes: BTreeSet<PeerId>,
    next_reconcile: Option<Instant>,
}

impl Connector {
    pub(crate) fn new(
        me: PeerId,
        max_links: usize,
        bootstraps: usize,
        book: &AddressBook,
        rng: fastrand::Rng,
        now: Instant,
    ) -> Self {
        let bootstraps = vec![Bootstrap::new(now); bootstraps];
        let mut gone = BTreeMap::new();
        for (peer, addresses) in book.contacts() {
            gone.insert(peer, GonePeer { addresses: addresses.to_owned(), since: now, left: false, dialled: now });
        }
        Self {
            me,
            max_links,
            rng,
            bootstraps,
            discovered: BTreeMap::new(),
            dialling: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            gone,
            revisit_at: now,
            start_phase_end: now + START_PHASE,
            alone_since: Some(now),
            redials: BTreeSet::new(),
            probe_at: now,
            alarmed_until: now,
            deaths: (0, now),
            answered_probes: 0,
            probes: BTreeSet::new(),
            next_reconcile: Some(now),
        }
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.next_reconcile
    }

    /// Schedules the next `reconcile` for `now`, unless it is due sooner.
    pub(crate) fn wake(&mut self, now: Instant) {
        self.next_reconcile = Some(self.next_reconcile.map_or(now, |at| at.min(now)));
    }

    /// Records a peer to dial. If all members have discovered the peer at once (`by_all`), the dial is delayed at random.
    pub(crate) fn on_discovered(&mut self, now: Instant, peer: PeerId, addresses: Vec<String>, by_all: bool) {
        if peer == self.me || (self.discovered.len() >= REMEMBERED_MAX && !self.discovered.contains_key(&peer)) {
            return;
        }
        let candidate = self.discovered.entry(peer).or_insert_with(|| DiscoveredPeer {
            addresses: Vec::new(),
            since: now,
            rank: self.rng.f64(),
        });
        candidate.addresses = addresses;
        if !by_all {
            candidate.rank = 0.0;
        }
        self.wake(now);
    }

    /// Starts a dial of `peer` at once, ignoring backoff and limits. Returns `None` if no address is known.
    pub(crate) fn dial_now(&mut self, now: Instant, peers: &PeerTable, peer: PeerId) -> Option<Output> {
        let addresses = self.addresses(peers, &peer)?;
        self.dialling.insert(peer, now);
        Some(Output::Dial { peer, addresses })
    }

    pub(crate) fn is_dialling(&self, peer: &PeerId) -> bool {
        self.dialling.contains_key(peer)
    }

    /// Whether `peer` has died or left, and is still redialled.
    pub(crate) fn is_redialled(&self, peer: &PeerId) -> bool {
        self.gone.contains_key(peer)
    }

    /// The number of consecutive failed dials of `peer`, and the remaining backoff.
    pub(crate) fn failures(&self, now: Instant, peer: &PeerId) -> (u32, Option<Duration>) {
        let backoff = self.backoffs.get(peer);
        let left = backoff.map(|backoff| backoff.until.saturating_duration_since(now));
        (backoff.map_or(0, |backoff| backoff.failures), left.filter(|left| !left.is_zero()))
    }

    /// Records a new link. Returns `true` if the dial was only a check: a liveness probe, or a bootstrap redial that reached a
    /// `known` peer.
    pub(crate) fn on_link_up(&mut self, now: Instant, peer: PeerId, bootstrap: Option<usize>, known: bool) -> bool {
        self.dialling.remove(&peer);
        self.discovered.remove(&peer);
        let mut visit = false;
        if let Some(entry) = bootstrap.and_then(|index| self.bootstraps.get_mut(index)) {
            visit = entry.joined_through.is_some() && known;
            *entry = Bootstrap { peer: Some(peer), backoff: entry.backoff, ..Bootstrap::new(now) };
        }
        self.wake(now);
        let probe = self.probes.remove(&peer);
        self.answered_probes = self.answered_probes.saturating_add(probe.into());
        probe || visit
    }

    /// Records that a member has left gracefully.
    pub(crate) fn on_peer_left(&mut self, now: Instant, peers: &PeerTable, peer: PeerId) {
        self.remember_gone(now, peers, peer, true);
    }

    /// Treats a dead member like one that has left. It is still redialled, since it may only be behind a partition.
    pub(crate) fn on_peer_forgotten(&mut self, peer: &PeerId) {
        if let Some(lost) = self.gone.get_mut(peer) {
            lost.left = true;
        }
    }

    fn remember_gone(&mut self, now: Instant, peers: &PeerTable, peer: PeerId, left: bool) {
        let addresses = peers.row(&peer).map(|row| row.addresses.clone()).unwrap_or_default();
        if self.gone.len() >= REMEMBERED_MAX && !self.gone.contains_key(&peer) {
            // Peers that left long ago must not displace a peer that the mesh depends on.
            let departed = self.gone.iter().filter(|(_, lost)| lost.left);
            if let Some((&oldest, _)) = departed.min_by_key(|(_, lost)| lost.since) {
                self.gone.remove(&oldest);
            }
        }
        if self.gone.len() < REMEMBERED_MAX || self.gone.contains_key(&peer) {
            self.gone.insert(peer, GonePeer { addresses, since: now, left, dialled: now });
        }
    }

    /// Records a member's death, so that the member is redialled at intervals. After many deaths, probing speeds up.
    pub(crate) fn on_peer_died(&mut self, now: Instant, peers: &PeerTable, peer: PeerId) {
        self.remember_gone(now, peers, peer, false);
        self.wake(now);
        let (before, last) = self.deaths;
        self.deaths = (if now < last + ALARM_DURATION { before.saturating_add(1) } else { 1 }, now);
        // Links lead to random members, so the fraction of dead members is the probability that a given neighbour is dead.
        let dead = f64::from(self.deaths.0);
        let live = peers.live_len() as f64;
        if live * (dead / (dead + live)).powf(self.max_links as f64) < UNNOTICED_DEATHS_ALARM {
            return;
        }
        if self.alarmed_until <= now {
            self.probe_at = now;
            self.answered_probes = 0;
        }
        self.alarmed_until = now + ALARM_DURATION;
    }

    /// Records the loss of the link to `peer`, and starts a backoff.
    pub(crate) fn on_link_down(&mut self, now: Instant, peer: PeerId, link: &Link) {
        let lasted = now.saturating_duration_since(link.since) >= STABLE_LINK_AGE;
        if lasted || link.graceful {
            self.backoffs.remove(&peer);
        } else {
            // After a short-lived link, keep counting the node as isolated, and do not redial gone members at once.
            self.alone_since.get_or_insert(now);
            self.revisit_at = self.revisit_at.max(now + REDIAL_INTERVAL / 2);
        }
        for index in 0..self.bootstraps.len() {
            if self.bootstraps[index].peer == Some(peer) {
                if lasted {
                    self.bootstraps[index].backoff = None;
                } else {
                    // Back off even after a graceful close: the peer may have reached its link limit.
                    self.bootstrap_failed(now, index);
                }
            }
        }
        // Back off: otherwise both ends would redial, and a dying peer takes a moment to disappear.
        self.start_backoff(now, peer);
        self.wake(now);
    }

    pub(crate) fn on_dial_failed(&mut self, now: Instant, peer: PeerId) {
        self.dialling.remove(&peer);
        if self.probes.remove(&peer) {
            self.probe_at = self.probe_at.min(now + PROBE_INTERVALS.1);
            self.answered_probes = 0;
        }
        self.discovered.remove(&peer);
        self.start_backoff(now, peer);
        self.wake(now);
    }

    pub(crate) fn bootstrap_failed(&mut self, now: Instant, index: usize) {
        let Some(failures) = self.bootstraps.get(index).map(|entry| entry.backoff.map_or(0, |b| b.failures)) else {
            return;
        };
        let backoff = self.next_backoff(now, failures);
        let entry = &mut self.bootstraps[index];
        entry.dialling = false;
        entry.backoff = Some(backoff);
        entry.next_dial = backoff.until;
        self.wake(now);
    }

    /// Replaces the bootstrap addresses; `bootstraps` is their new number. Pending dials of the old addresses are forgotten.
    pub(crate) fn set_bootstraps(&mut self, now: Instant, bootstraps: usize) {
        self.bootstraps = vec![Bootstrap::new(now); bootstraps];
        self.wake(now);
    }

    /// Records that bootstrap address `index` leads to this node itself, so that it is never dialled again.
    pub(crate) fn bootstrap_is_me(&mut self, index: usize) {
        if let Some(entry) = self.bootstraps.get_mut(index) {
            entry.peer = Some(self.me);
            entry.dialling = false;
        }
    }

    fn start_backoff(&mut self, now: Instant, peer: PeerId) {
        let failures = self.backoffs.get(&peer).map_or(0, |backoff| backoff.failures);
        let backoff = self.next_backoff(now, failures);
        if self.backoffs.len() >= REMEMBERED_MAX {
            self.backoffs.retain(|_, backoff| backoff.until > now);
        }
        if self.backoffs.len() < REMEMBERED_MAX {
            self.backoffs.insert(peer, backoff);
        }
    }

    fn next_backoff(&mut self, now: Instant, failures: u32) -> Retry {
        let full = backoff(DIAL_BACKOFF, failures);
        // Jitter on half of the wait, so that nodes that failed together do not retry together.
        let wait = full / 2 + full.mul_f64(self.rng.f64()) / 2;
        Retry { failures: failures + 1, until: now + wait }
    }

    fn addresses(&self, peers: &PeerTable, peer: &PeerId) -> Option<Vec<String>> {
        if let Some(row) = peers.row(peer)
            && !row.addresses.is_empty()
        {
            return Some(row.addresses.clone());
        }
        let known = match self.discovered.get(peer) {
            Some(candidate) => &candidate.addresses,
            None => &self.gone.get(peer)?.addresses,
        };
        if known.is_empty() { None } else { Some(known.clone()) }
    }

    /// Returns the dials that are due now. `random` is the number of links that no tree uses. Idempotent; never scans the whole
    /// table.
    pub(crate) fn reconcile(&mut self, now: Instant, peers: &PeerTable, links: &Links, random: usize) -> Vec<Output> {
        self.dialling.retain(|_, since| now.saturating_duration_since(*since) < DIAL_TIMEOUT);
        self.probes.retain(|peer| self.dialling.contains_key(peer));
        self.redials.retain(|peer| self.dialling.contains_key(peer));
        let mut dials = Vec::new();
        self.dial_bootstraps(now, peers, links, &mut dials);
        self.dial_discovered(now, peers, links, &mut dials);
        self.dial_members(now, peers, links, random, &mut dials);
        self.dial_gone(now, peers, links, &mut dials);
        self.probe(now, peers, links, &mut dials);
        // Backoffs end and dials time out without an event of their own.
        let again = now + Duration::from_secs(1);
        let probes = self.max_links > 0;
        let next = if probes { self.probe_at.clamp(now, again) } else { again };
        let span = self.discovery_spread(peers, links);
        let candidates = self.discovered.values().map(|candidate| candidate.dial_time(span)).filter(|due| *due > now);
        self.next_reconcile = Some(candidates.fold(next, Instant::min));
        dials
    }

    fn dial_bootstraps(&mut self, now: Instant, peers: &PeerTable, links: &Links, dials: &mut Vec<Output>) {
        let (least, most) = BOOTSTRAP_REDIAL_RANGE;
        let pause = REDIAL_INTERVAL * u32::try_from(peers.live_len()).unwrap_or(most).clamp(least, most);
        for (index, entry) in self.bootstraps.iter_mut().enumerate() {
            // A second connection would replace the link and interrupt the tracks that depend on it.
            if let Some(peer) = entry.joined_through.take_if(|peer| !entry.dialling && links.link(peer).is_some()) {
                entry.peer = Some(peer);
                entry.next_dial = now;
            }
            let there = entry.peer.is_some_and(|peer| peer == self.me || links.link(&peer).is_some());
            if there || entry.dialling || entry.next_dial > now {
                continue;
            }
            // After the join, the bootstrap node is an ordinary peer and is redialled only occasionally.
            if entry.peer.is_some() && !links.is_empty() {
                // Jitter, so that nodes that joined together do not redial together.
                entry.next_dial = now + pause / 2 + pause.mul_f64(self.rng.f64());
                entry.joined_through = entry.peer.take();
                entry.backoff = None;
                continue;
            }
            entry.dialling = true;
            dials.push(Output::DialBootstrap(index));
        }
    }

    /// The period over which dials of discovered peers are spread. Otherwise all members would dial the same peer at once.
    fn discovery_spread(&self, peers: &PeerTable, links: &Links) -> Duration {
        let (lacking, enough) = DISCOVERED_DIAL_INTERVAL;
        let has_enough = links.len() + self.dialling.len() - self.redials.len() >= self.max_links.max(1);
        let others = (peers.live_len() + self.discovered.len()).saturating_sub(2);
        (if has_enough { enough } else { lacking }).mul_f64(others as f64)
    }

    fn dial_discovered(&mut self, now: Instant, peers: &PeerTable, links: &Links, dials: &mut Vec<Output>) {
        self.discovered.retain(|peer, _| peers.live(peer).is_none() && links.link(peer).is_none());
        let span = self.discovery_spread(peers, links);
        let due = self.discovered.iter().filter(|(_, candidate)| candidate.dial_time(span) <= now);
        let mut candidates: Vec<PeerId> = due.map(|(peer, _)| *peer).collect();
        self.rng.shuffle(&mut candidates);
        for peer in candidates {
            self.dial_if_due(now, peers, peer, dials);
        }
    }

    fn dial_members(&mut self, now: Instant, peers: &PeerTable, links: &Links, random: usize, dials: &mut Vec<Output>) {
        let wanted = self.max_links.saturating_sub(random + self.dialling.len() - self.redials.len());
        let before = dials.len();
        for _ in 0..SAMPLES_PER_LINK * wanted {
            if dials.len() - before >= wanted {
                return;
            }
            if let Some(peer) = self.sample_unlinked(peers, links) {
                self.dial_if_due(now, peers, peer, dials);
            }
        }
    }

    /// Draws one random live member. Returns `None`, without drawing again, if that member is this node or is already linked.
    fn sample_unlinked(&mut self, peers: &PeerTable, links: &Links) -> Option<PeerId> {
        let peer = peers.sample_live(&mut self.rng)?.peer;
        if peer != self.me && links.link(&peer).is_none() { Some(peer) } else { None }
    }

    /// Redials dead and departed peers. After a partition or a power cut, peers consider each other dead, so one of
    /// them must dial anyway.
    fn dial_gone(&mut self, now: Instant, peers: &PeerTable, links: &Links, dials: &mut Vec<Output>) {
        if links.is_empty() && self.alone_since.is_none() {
            self.revisit_at = now;
        }
        self.alone_since = if links.is_empty() { Some(self.alone_since.unwrap_or(now)) } else { None };
        if now < self.revisit_at || (self.max_links == 0 && self.alone_since.is_none()) {
            return;
        }
        let pause = match self.alone_since {
            Some(since) if now.saturating_duration_since(since) < ALONE_LONG => REDIAL_INTERVAL,
            Some(_) => REDIAL_INTERVAL * 4,
            None => {
                REDIAL_INTERVAL * u32::try_from(peers.live_len() / REDIALLERS_MAX).unwrap_or(u32::MAX).clamp(1, 1_000)
            }
        };
        self.revisit_at = now + pause / 2 + pause.mul_f64(self.rng.f64());
        let alone = self.alone_since.is_some();
        self.gone.retain(|peer, lost| {
            let young = now.saturating_duration_since(lost.since) < REDIAL_GONE_FOR;
            (young || alone) && peers.live(peer).is_none()
        });
        // While this node has links, departed peers are dialled on a separate schedule, so that they do not delay the healing of
        // a partition.
        let candidates = self.gone.iter().filter(|(peer, lost)| {
            (alone || !lost.left) && links.link(peer).is_none() && !self.dialling.contains_key(*peer)
        });
        let mut candidates: Vec<PeerId> = candidates.map(|(peer, _)| *peer).collect();
        self.rng.shuffle(&mut candidates);
        let many = alone || now < self.start_phase_end;
        let calls = if many { GONE_DIALS_MAX.saturating_sub(self.redials.len()) } else { 1 };
        candidates.truncate(calls);
        if !alone {
            candidates.extend(self.next_departed(now, links));
        }
        for peer in candidates {
            if let Some(lost) = self.gone.get_mut(&peer) {
                lost.dialled = now;
            }
            if let Some(addresses) = self.addresses(peers, &peer) {
                self.dialling.insert(peer, now);
                self.redials.insert(peer);
                dials.push(Output::Dial { peer, addresses });
            }
        }
    }

    /// The departed peer to dial now, if one is due: the one that has not been dialled for the greatest part of its absence.
    /// So a recent departure gets most dials, and no peer is skipped forever.
    fn next_departed(&self, now: Instant, links: &Links) -> Option<PeerId> {
        let mut next = None;
        for (peer, lost) in &self.gone {
            let absence = now.saturating_duration_since(lost.since);
            let waited = now.saturating_duration_since(lost.dialled);
            let pause = (absence / ABSENCE_DIVISOR).clamp(REDIAL_INTERVAL, REDIAL_INTERVAL * DEPARTED_PAUSE_MAX);
            if lost.left && waited > pause && links.link(peer).is_none() && !self.dialling.contains_key(peer) {
                let per_mille = waited.as_millis() * 1_000 / absence.as_millis().max(1);
                next = next.max(Some((per_mille, lost.since, *peer)));
            }
        }
        next.map(|(.., peer)| peer)
    }

    fn probe(&mut self, now: Instant, peers: &PeerTable, links: &Links, dials: &mut Vec<Output>) {
        if self.max_links == 0 || now < self.probe_at {
            return;
        }
        let (calm, alarmed) = PROBE_INTERVALS;
        let interval = if now < self.alarmed_until { backoff((alarmed, calm), self.answered_probes) } else { calm };
        self.probe_at = now + interval / 2 + interval.mul_f64(self.rng.f64());
        if let Some(peer) = (0..SAMPLES_PER_LINK).find_map(|_| self.sample_unlinked(peers, links)) {
            let before = dials.len();
            self.dial_if_due(now, peers, peer, dials);
            if dials.len() > before {
                self.probes.insert(peer);
            }
        }
    }

    fn dial_if_due(&mut self, now: Instant, peers: &PeerTable, peer: PeerId, dials: &mut Vec<Output>) {
        let waits = self.backoffs.get(&peer).is_some_and(|backoff| backoff.until > now);
        let under_way = self.dialling.len() - self.redials.len();
        if waits || under_way >= DIALS_MAX || self.dialling.contains_key(&peer) {
            return;
        }
        if let Some(addresses) = self.addresses(peers, &peer) {
            self.dialling.insert(peer, now);
            dials.push(Output::Dial { peer, addresses });
        }
    }
}
