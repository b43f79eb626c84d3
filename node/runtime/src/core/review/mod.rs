//! The problems that the core task can see: with the node's place in its mesh, and with its tracks.

pub(crate) mod mesh;

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, table::Status as PeerStatus};
use banyan_proto::{mesh::inspect, views::Event};
use banyan_transport::host::{Stranger, Ways};

use super::{Core, links::DialFor};
use mesh::{Company, Solitude};

/// Peers that die within this time have gone together. One cut is noticed on all links within a few seconds.
const TOGETHER: Duration = Duration::from_secs(10);

/// The address by which the node had its last links to other machines.
#[derive(Debug, Default)]
pub(super) struct Cable {
    ip: Option<IpAddr>,
    /// Whether `ip` was read during the present links. Reading the interfaces is too costly for every review.
    is_current: bool,
}

impl Core {
    /// Raises and clears the problems of the mesh and the tracks. `strangers` are the nodes that have failed admission.
    pub(super) fn review(&mut self, strangers: &[Stranger]) {
        // A node that stops loses its links and parents by design.
        if self.stopping {
            return;
        }
        let now = Instant::now();
        self.note_cable();
        let company = Company {
            is_listening: !self.status().addresses.is_empty(),
            solitude: self.solitude(now),
            refusals: self.mismatches.refusals(now),
            strangers,
            known: if strangers.is_empty() { Vec::new() } else { self.peer_list().peers },
            is_doubled: self.mismatches.is_doubled(now),
            twins: self.mismatches.twins(now).map(|peer| self.name_of(&peer)).collect(),
            data_dir: self.data_dir.as_ref().map(|dir| dir.path().to_owned()),
        };
        company.judge(&self.problems);
        self.review_tracks(now);
        self.end_abandoned_watches();
        self.problems.tend();
    }

    pub(super) fn name_of(&self, peer: &PeerId) -> String {
        let name = inspect::name(&self.mesh, peer);
        name.label.unwrap_or(name.peer_id)
    }

    fn note_cable(&mut self) {
        let has_remote_link = self.links.values().any(|link| !link.is_local);
        if has_remote_link && !self.cable.is_current {
            let ways = Ways::read();
            let addresses = self.status().addresses;
            let mut ips = addresses.iter().filter_map(|address| address.split('/').nth(2)?.parse().ok());
            self.cable.ip = ips.find(|ip| ways.has_carrier(*ip));
        }
        self.cable.is_current = has_remote_link;
    }

    /// What is known of why the node has no link. `None` if it has one, or is set to keep none.
    fn solitude(&self, now: Instant) -> Option<Solitude> {
        if !self.links.is_empty() || self.mesh.config().connector.max_links == 0 {
            return None;
        }
        let others = self.mesh.table().iter_live().filter(|row| row.peer != self.mesh.me());
        let mut vanished: Vec<String> = others.map(|row| self.name_of(&row.peer)).collect();
        let mut was_left = false;
        let last_gone = self.roster.last_gone();
        if !vanished.is_empty() {
            vanished.extend(self.roster.died_within(TOGETHER, now));
        } else if let Some((at, has_left)) = last_gone {
            vanished.extend(self.roster.died_within(TOGETHER, at));
            was_left = has_left;
        }
        let contacts = self.book_keeper.iter().flat_map(|keeper| keeper.book().contacts());
        Some(Solitude {
            unplugged: self.cable.ip.filter(|ip| !Ways::read().has_carrier(*ip)),
            unreachable: self.unreachable(),
            port: self.own_addresses.port(),
            was_left,
            vanished,
            bootstrap_failure: self.bootstrap_failure(),
            former: contacts.filter(|(peer, _)| !self.has_left(peer)).count(),
        })
    }

    /// Whether `peer` was stopped in order, and is not back.
    pub(super) fn has_left(&self, peer: &PeerId) -> bool {
        self.roster.has_left(peer) || self.mesh.table().status(peer) == Some(PeerStatus::Left)
    }

    /// Why no bootstrap address has led to a link since the last one. `None` if there is no such address but the node's own.
    fn bootstrap_failure(&self) -> Option<String> {
        let bootstraps: Vec<String> = self.bootstraps.borrow().iter().map(ToString::to_string).collect();
        if bootstraps.is_empty() {
            return None;
        }
        let last = self.events.last(1, |event| matches!(event, Event::BootstrapFailed { .. } | Event::LinkUp { .. }));
        if let Some(Event::BootstrapFailed { address, reason }) = last.first().map(|view| &view.event)
            && bootstraps.contains(address)
        {
            return Some(format!("it cannot join through {address}: {reason}"));
        }
        self.dials.values().find_map(|purpose| match purpose {
            DialFor::Bootstrap(index) => Some(format!("{} has not answered yet", bootstraps.get(*index)?)),
            _ => None,
        })
    }
}
