//! The core task's periodic health checks (*reviews*), which find problems with the node's membership and its tracks.
//!
//! A *row* is one node's entry in the gossiped peer table.

pub(crate) mod crashes;
pub(crate) mod mesh;
mod roaming;

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    time::{Duration, Instant},
};

use banyan_gossip::{Label, PeerId, table::Status as PeerStatus};
use banyan_proto::{admission::Fingerprint, mesh::inspect};
use banyan_system::{now_ms, problems::RESTART};
use banyan_transport::host::{DialFailure, NetworkPaths, Protocol, RefusedPeer};

use super::{Core, links::DialFor};
use crate::state::members::{self, SavedMembers};
use crashes::{CRASHING, Crashes, PEER_CRASHING};
use mesh::{InterfaceFault, Isolation, MembershipEvidence, Refused, Split};
use roaming::Roaming;

/// Peers that are lost this soon after the machine wakes up disappeared while it slept, and not necessarily together.
const WAKING: Duration = Duration::from_secs(30);

/// The state that is kept between reviews.
#[derive(Debug)]
pub(super) struct Evidence {
    roaming: Roaming,
    pub(super) crashes: Crashes,
    /// The bootstrap addresses at the time when one of them last led to a member, also before this node's start.
    joined_through: Vec<String>,
    /// Whether one of the present bootstrap addresses has led to a member since the start.
    pub(super) has_reached_bootstrap: bool,
    /// Whether the log has said how to join a mesh on this network.
    has_hinted_at_joining: bool,
    /// The bootstrap address whose dial has failed last, and why; `None` if a bootstrap dial has succeeded since.
    pub(super) bootstrap_failure: Option<(String, DialFailure)>,
}

impl Evidence {
    pub(super) fn restore(now_ms: u64, saved: &SavedMembers) -> Self {
        Self {
            roaming: Roaming::new(&saved.ips),
            crashes: Crashes::restore(now_ms, saved),
            joined_through: saved.joined_through.clone(),
            has_reached_bootstrap: false,
            has_hinted_at_joining: false,
            bootstrap_failure: None,
        }
    }
}

impl Core {
    /// Raises and clears the problems of the mesh and the tracks. `strangers` are the nodes that have failed admission.
    pub(crate) fn review(&mut self, strangers: &[RefusedPeer], own_keys: &[Fingerprint]) {
        self.note_keys(own_keys);
        // A node that stops loses its links and parents by design.
        if self.stopping {
            return;
        }
        let now = Instant::now();
        self.roster.note_departures(now, self.mesh.table());
        self.forget_overdue(now);
        self.note_own_ips(now);
        self.note_bootstrap_members();
        let is_excused = self.evidence.roaming.has_moved() || self.subsystems.has_woken_within(WAKING);
        if is_excused {
            self.roster.excuse_losses();
        }
        let split = self.split(now);
        let membership = MembershipEvidence {
            is_listening: !self.status().addresses.is_empty(),
            isolation: self.isolation(is_excused),
            split,
            refusals: self.mismatches.refusals(now),
            refused: self.refused(strangers),
            is_bootstrap_foreign: matches!(self.evidence.bootstrap_failure, Some((_, DialFailure::NotThisMesh))),
            has_met_peers: self.mesh.table().iter().any(|(_, row)| row.peer != self.mesh.me()),
            had_peers: self.roster.absent().next().is_some()
                || self.book_saver.iter().any(|saver| saver.book().contacts().next().is_some()),
            is_duplicated: self.mismatches.is_duplicated(now),
            twins: self.mismatches.twins(now).map(|peer| self.name_of(&peer)).collect(),
            shared_labels: self.shared_labels(),
            data_dir: self.data_dir.as_ref().map(|dir| dir.path().to_owned()),
        };
        membership.judge(&self.problems);
        if membership.is_alone_among_strangers() && !std::mem::replace(&mut self.evidence.has_hinted_at_joining, true) {
            banyan_system::logging::info!(
                "this node is alone, and there is another mesh on this network. To join it, run `banyan invite` on one of \
                 its machines, and `banyan join INVITATION` here"
            );
        }
        let name = |peer: &PeerId| if self.has_left(peer) { None } else { Some(self.name_of(peer)) };
        self.problems.replace_all(&[CRASHING, PEER_CRASHING], self.evidence.crashes.problems(now_ms(), name));
        if self.roster.is_unsaved(now) {
            self.save_members(true);
        }
        self.review_tracks(now);
        self.end_abandoned_watches();
        self.problems.handle_timeout();
    }

    /// Stores what this node knows of its mesh, for its next start.
    pub(super) fn save_members(&mut self, is_running: bool) {
        let saved = SavedMembers {
            is_running,
            crashes_ms: self.evidence.crashes.own_ms().to_vec(),
            joined_through: self.evidence.joined_through.clone(),
            ips: self.evidence.roaming.ips().to_vec(),
            ..self.roster.save(Instant::now(), now_ms(), self.mesh.me(), self.mesh.table())
        };
        self.members_saver.save(members::to_text(&self.mesh.config().mesh, saved));
    }

    pub(super) fn name_of(&self, peer: &PeerId) -> String {
        let name = inspect::name(&self.mesh, peer);
        let last_label = || Some(self.roster.absent().find(|(absent, _)| absent == peer)?.1?.to_owned());
        name.label.or_else(last_label).unwrap_or(name.peer_id)
    }

    /// Whether `peer` was shut down gracefully or is forgotten, and is not back.
    pub(super) fn has_left(&self, peer: &PeerId) -> bool {
        match self.mesh.table().status(peer) {
            Some(status) => self.mesh.membership(peer, status) == PeerStatus::Left,
            None => self.roster.has_left(peer) || self.mesh.forgotten().contains(peer),
        }
    }

    /// Records that a bootstrap address leads to a member, which may be this node.
    pub(crate) fn on_bootstrap_reached(&mut self) {
        self.evidence.has_reached_bootstrap = true;
        self.note_joined();
    }

    /// Records that the node has joined through its present bootstrap addresses, now or earlier.
    pub(super) fn note_joined(&mut self) {
        let bootstraps = self.bootstrap_texts();
        if self.evidence.joined_through != bootstraps {
            self.evidence.joined_through = bootstraps;
            self.roster.mark_unsaved();
        }
    }

    fn bootstrap_texts(&self) -> Vec<String> {
        self.bootstraps.borrow().iter().map(ToString::to_string).collect()
    }

    /// Notices a bootstrap address that names a live peer. [`crate::seeds`] does that for the addresses without an id.
    fn note_bootstrap_members(&mut self) {
        let names_member = self.bootstraps.borrow().iter().any(|address| match address.iter().last() {
            Some(Protocol::P2p(id)) => id.to_string().parse().is_ok_and(|peer| self.mesh.table().live(&peer).is_some()),
            _ => false,
        });
        if names_member {
            self.on_bootstrap_reached();
        }
    }

    fn note_own_ips(&mut self, now: Instant) {
        let mut ips: Vec<IpAddr> = Vec::new();
        for ip in self.status().addresses.iter().filter_map(|address| address.split('/').nth(2)?.parse().ok()) {
            if !ips.contains(&ip) && !ip.is_loopback() {
                ips.push(ip);
            }
        }
        let main = |ips: &[IpAddr]| {
            let network_paths = NetworkPaths::read();
            ips.iter().copied().find(|ip| network_paths.has_carrier(*ip))
        };
        if self.evidence.roaming.observe(now, ips, self.links.values().any(|link| !link.is_local), main) {
            self.roster.mark_unsaved();
        }
    }

    /// The evidence, if any, that the node is partitioned from much of its mesh.
    fn split(&mut self, now: Instant) -> Option<Split> {
        let is_alive = |status, peer| status == PeerStatus::Alive && peer != self.mesh.me();
        let live = self.mesh.table().iter().filter(|(status, row)| is_alive(*status, row.peer)).count();
        let lost = self.roster.cut_off(now, live);
        if !lost.is_empty() {
            return Some(Split::Lost { names: lost, live });
        }
        let awaits_bootstrap = self.bootstraps_named > 0 && !self.evidence.has_reached_bootstrap;
        let is_most = |count: usize| awaits_bootstrap && count >= live.max(2);
        // A machine that refuses the connection can be reached, and only its node is off.
        let refusal = io::ErrorKind::ConnectionRefused.to_string();
        let mut silent = self.roster.unseen_since_restart();
        silent.retain(|(peer, _)| !self.unreached.get(peer).is_some_and(|dials| dials.reason.ends_with(&refusal)));
        if is_most(silent.len()) {
            return Some(Split::Silent { names: silent.into_iter().map(|(_, name)| name).collect(), live });
        }
        if now >= self.started + RESTART {
            self.roster.end_restart();
        }
        if !awaits_bootstrap || self.evidence.roaming.has_moved() {
            return None;
        }
        let failure = self.bootstrap_failure()?;
        if self.evidence.joined_through != self.bootstrap_texts() {
            Some(Split::NeverJoined { failure })
        } else if is_most(self.roster.unseen()) {
            Some(Split::Unseen { count: self.roster.unseen(), failure })
        } else {
            None
        }
    }

    /// The possible causes of the node's isolation. `None` if it has a link, or is configured to keep none.
    fn isolation(&self, is_excused: bool) -> Option<Isolation> {
        if !self.links.is_empty() || self.mesh.config().max_links == 0 {
            return None;
        }
        let others = self.mesh.table().iter_live().filter(|row| row.peer != self.mesh.me());
        let mut vanished: Vec<String> = others.map(|row| self.name_of(&row.peer)).collect();
        let is_losing = !vanished.is_empty();
        let (dead, has_last_left) = self.roster.last_gone();
        let was_left = has_last_left && !is_losing;
        vanished.extend(dead);
        let is_losing_several = is_losing && vanished.len() > 1 && !is_excused;
        let contacts = self.book_saver.iter().flat_map(|saver| saver.book().contacts());
        Some(Isolation {
            interface_fault: self.interface_fault(),
            unreachable: self.unreachable(),
            port: self.own_addresses.port(),
            was_left,
            vanished,
            is_losing_several,
            bootstrap_failure: self.bootstrap_failure(),
            former: contacts.filter(|(peer, _)| !self.has_left(peer)).count(),
        })
    }

    /// The state of the local address over which the node had its last links, if that address is unusable.
    fn interface_fault(&self) -> Option<InterfaceFault> {
        let ip = *self.evidence.roaming.ips().first()?;
        if self.evidence.roaming.has_moved() {
            return Some(InterfaceFault::Moved(ip));
        }
        // A machine may start before its network is up, or in a different network.
        if self.mesh.table().iter().all(|(_, row)| row.peer == self.mesh.me()) && self.roster.last_gone().0.is_empty() {
            return None;
        }
        let network_paths = NetworkPaths::read();
        if network_paths.has_carrier(ip) {
            None
        } else if network_paths.has_address(ip) {
            Some(InterfaceFault::NoCarrier(ip))
        } else {
            Some(InterfaceFault::NoAddress(ip))
        }
    }

    /// Why no bootstrap address has led to a link since the last one. `None` if there is no such address but the node's own.
    fn bootstrap_failure(&self) -> Option<String> {
        let bootstraps = self.bootstrap_texts();
        if let Some((address, reason)) = &self.evidence.bootstrap_failure {
            return Some(format!("it cannot join through {address}: {reason}"));
        }
        self.dials.values().find_map(|purpose| match purpose {
            DialFor::Bootstrap(index) => Some(format!("{} has not answered yet", bootstraps.get(*index)?)),
            _ => None,
        })
    }

    /// The `strangers` that matter: not those that have joined since, and not forgotten ones, which are locked out on purpose.
    fn refused(&self, strangers: &[RefusedPeer]) -> Vec<Refused> {
        let contacts = self.book_saver.iter().flat_map(|saver| saver.book().contacts());
        let contacts: Vec<PeerId> = contacts.map(|(peer, _)| peer).collect();
        let mut refused = Vec::new();
        for RefusedPeer { peer, refused: at, was_dialled, is_neighbour } in strangers.iter().copied() {
            let status = self.mesh.table().status(&peer);
            let has_joined =
                status == Some(PeerStatus::Alive) && self.roster.since(&peer).is_some_and(|since| since > at);
            if !has_joined && !self.mesh.forgotten().contains(&peer) {
                let was_member = status.is_some() || contacts.contains(&peer) || self.roster.since(&peer).is_some();
                refused.push(Refused { was_member, was_dialled, is_neighbour });
            }
        }
        refused
    }

    /// The labels that several running nodes have, each with the short ids of those nodes.
    fn shared_labels(&self) -> Vec<(String, Vec<String>)> {
        let mut bearers: BTreeMap<&Label, Vec<PeerId>> = BTreeMap::new();
        for (status, row) in self.mesh.table().iter() {
            if let (PeerStatus::Alive, Some(label)) = (status, &row.label) {
                bearers.entry(label).or_default().push(row.peer);
            }
        }
        bearers.retain(|_, peers| peers.len() > 1);
        bearers
            .into_iter()
            .map(|(label, peers)| (label.to_string(), peers.iter().map(PeerId::short).collect()))
            .collect()
    }
}
