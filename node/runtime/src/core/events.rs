//! Turns events of the mesh into events for users, log lines and metrics.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::time::Instant;

use banyan_gossip::{Label, TrackName, op::OpId};
use banyan_proto::{
    mesh::{self, why::event_view},
    views::Event,
};
use banyan_system::{logging, now_ms};
use banyan_tree::MoveReason;

use super::{Core, tracks::Repair};

impl Core {
    pub(super) fn on_mesh_event(&mut self, event: mesh::Event) {
        match event {
            mesh::Event::Gossip(banyan_gossip::Event::DuplicateId) => self.on_duplicate_identity(),
            mesh::Event::Gossip(event) => {
                self.roster.on_event(Instant::now(), &event, self.mesh.table());
                self.evidence.crashes.on_event(now_ms(), &event, self.mesh.table());
                if let banyan_gossip::Event::Died { peer, .. } = event
                    && self.mesh.forgotten().contains(&peer)
                {
                    self.roster.forget(&peer);
                }
                if let banyan_gossip::Event::Joined { peer, .. } = event {
                    self.unreached.forget(&peer);
                    self.on_peer_returned(peer);
                }
                if let Some(event) = self.gossip_event(&event) {
                    self.emit(event);
                }
            }
            mesh::Event::User(event) => self.on_user_event(event),
            mesh::Event::Tree(track, event) => {
                self.wake_track(&track);
                self.on_tree_event(&track, event);
            }
            mesh::Event::Forgery(track, peer) => {
                self.emit(Event::PeerLied { track: track.to_string(), peer_id: peer.to_string() });
            }
            mesh::Event::UplinkFull(bytes_per_s, moved) => self.emit(Event::UplinkFull { bytes_per_s, moved }),
            mesh::Event::SlowChild(track, peer) => {
                self.emit(Event::SlowChild { track: track.to_string(), peer_id: peer.to_string() });
            }
            mesh::Event::TrackTooFast(track, bytes_per_s, fits_bytes_per_s) => {
                self.note_overload(
                    &track,
                    "the uplinks are too slow to deliver it to every subscriber",
                    bytes_per_s,
                    fits_bytes_per_s,
                );
                self.emit(Event::TooMuch { track: track.to_string(), bytes_per_s, fits_bytes_per_s });
            }
            mesh::Event::SiteLearned(site) => logging::info!(site, "learned this node's site from round-trip times"),
            mesh::Event::NarrowLink { track, from, to, carries, needs } => {
                self.on_narrow_link(&track, (from, to), carries, needs)
            }
            mesh::Event::LinkUp(peer) => {
                self.offer_history(peer);
                self.emit(Event::LinkUp { peer_id: peer.to_string() });
            }
            mesh::Event::LinkDown(peer, reason) => {
                self.emit(Event::LinkDown { peer_id: peer.to_string(), reason: reason.to_owned() });
            }
            mesh::Event::TrackClosed(track) => {
                self.repairs.closed(&track);
                self.on_track_closed(&track);
            }
        }
    }

    /// Records that another node uses this node's identity key.
    pub(super) fn on_duplicate_identity(&mut self) {
        self.mismatches.duplicated(Instant::now());
    }

    fn gossip_event(&self, event: &banyan_gossip::Event) -> Option<Event> {
        use banyan_gossip::Event as Gossip;
        let event = match event {
            Gossip::Joined { peer, .. } => {
                let label = self.mesh.table().row(peer).and_then(|row| row.label.as_ref()).map(ToString::to_string);
                Event::PeerJoined { peer_id: peer.to_string(), label }
            }
            Gossip::Suspected { peer, .. } => Event::PeerSuspected { peer_id: peer.to_string() },
            Gossip::Refuted { peer, .. } => Event::PeerRefuted { peer_id: peer.to_string() },
            Gossip::Died { peer, .. } if self.mesh.forgotten().contains(peer) => {
                Event::PeerLeft { peer_id: peer.to_string() }
            }
            Gossip::Died { peer, .. } => Event::PeerLost { peer_id: peer.to_string() },
            Gossip::Left { peer, .. } => Event::PeerLeft { peer_id: peer.to_string() },
            Gossip::Misbehaved { peer, offence } => {
                Event::Misbehaved { peer_id: peer.to_string(), reason: offence.to_string() }
            }
            // Row changes are not reported: they are so frequent that they would hide the other events.
            _ => return None,
        };
        Some(event)
    }

    fn on_tree_event(&mut self, track: &TrackName, event: banyan_tree::Event) {
        use banyan_tree::Event as Tree;
        match &event {
            Tree::Attached { parent, from, depth, reason, tries, took } => {
                self.log_attached(track, *parent, *from, (*depth, *reason, *tries, *took));
                use MoveReason::{ParentGone, ParentLost, ParentSilent, Withheld};
                let repaired = matches!(reason, ParentLost | ParentSilent | ParentGone | Withheld);
                if let Some(local) = self.tracks.get_mut(track)
                    && let Some(ticket) = local.ticket_of(parent)
                    && repaired
                {
                    local.repair = Some(Repair { ticket, reason: reason.to_string(), attach: *took });
                }
            }
            Tree::Detached { parent, reason } => self.log_lost(track, *parent, *reason),
            _ => {}
        }
        self.emit(event_view(track, event));
    }

    /// Logs `event`, with the label and the address of the peer that it is about.
    pub(super) fn log(&self, event: &Event) {
        if let Event::BootstrapFailed { address, reason } = event
            && !self.links.is_empty()
        {
            // A node that has already joined its mesh does not need the bootstrap nodes.
            return logging::debug!(address, reason, "cannot reach the bootstrap address; trying again");
        }
        let peer = subject(event).and_then(|peer| peer.parse().ok());
        let row = peer.and_then(|peer| self.mesh.table().row(&peer));
        let label = row.and_then(|row| row.label.as_ref()).map(Label::as_str);
        log(event, label, row.and_then(|row| row.addresses.first()).map(String::as_str));
    }
}

/// The mesh-wide id of a user event, as text.
pub(super) fn event_id(id: &OpId) -> String {
    format!("{}.{}.{}", id.author, id.incarnation, id.version)
}

/// The id of the peer that the log line of `event` is about.
fn subject(event: &Event) -> Option<&str> {
    match event {
        Event::PeerJoined { peer_id, .. }
        | Event::PeerSuspected { peer_id }
        | Event::PeerRefuted { peer_id }
        | Event::PeerLost { peer_id }
        | Event::PeerLeft { peer_id }
        | Event::Misbehaved { peer_id, .. }
        | Event::LinkUp { peer_id }
        | Event::LinkDown { peer_id, .. }
        | Event::ParentChanged { to: peer_id, .. }
        | Event::ParentLost { peer_id, .. }
        | Event::PeerLied { peer_id, .. }
        | Event::ChildShed { peer_id, .. }
        | Event::SlowChild { peer_id, .. }
        | Event::ChildJoined { peer_id, .. }
        | Event::ChildLeft { peer_id, .. }
        | Event::OriginChanged { origin: peer_id, .. }
        | Event::User { from: peer_id, .. } => Some(peer_id),
        _ => None,
    }
}

/// Logs `event`. Harmful consequences are logged as problems, so only misbehaviour of peers is a warning here. `label` and
/// `address` are those of its [`subject`].
fn log(event: &Event, label: Option<&str>, address: Option<&str>) {
    match event {
        Event::PeerJoined { peer_id, .. } => logging::info!(peer = peer_id, label, address, "peer joined"),
        Event::PeerSuspected { peer_id } => logging::debug!(peer = peer_id, label, address, "peer suspected"),
        Event::PeerRefuted { peer_id } => logging::debug!(peer = peer_id, label, address, "suspicion refuted"),
        Event::PeerLost { peer_id } => logging::info!(peer = peer_id, label, address, "peer lost"),
        Event::PeerLeft { peer_id } => logging::info!(peer = peer_id, label, address, "peer left"),
        Event::Misbehaved { peer_id, reason } => {
            logging::warn!(peer = peer_id, label, address, reason, "peer misbehaves")
        }
        Event::LinkUp { peer_id } => logging::debug!(peer = peer_id, label, address, "link up"),
        Event::LinkDown { peer_id, reason } => logging::debug!(peer = peer_id, label, address, reason, "link down"),
        Event::ParentChanged { track, to, depth, reason, took_ms, .. } => {
            logging::info!(track, parent = to, label, address, depth, reason, took_ms, "attached");
        }
        Event::ParentLost { track, peer_id, reason } => {
            logging::info!(track, parent = peer_id, label, address, reason, "parent lost")
        }
        Event::PeerLied { track, peer_id } => {
            logging::warn!(
                track,
                peer = peer_id,
                label,
                address,
                "dropped a parent that forwarded objects which the origin did not sign"
            );
        }
        Event::Repaired { track, reason, gap_ms, attach_ms } => {
            logging::info!(track, reason, gap_ms, attach_ms, "repaired");
        }
        Event::Stuck { track, reason } => logging::info!(track, reason, "no parent yet; retrying"),
        Event::ChildShed { track, peer_id, to, reason } => {
            logging::debug!(
                track,
                child = peer_id,
                label,
                address,
                ?to,
                reason,
                "the child was redirected to another parent"
            );
        }
        Event::UplinkFull { bytes_per_s, moved } => {
            logging::info!(bytes_per_s, moved, "the uplink is full; children were redirected to other parents");
        }
        Event::SlowChild { track, peer_id } => {
            logging::info!(
                track,
                child = peer_id,
                label,
                address,
                "the child's link is too slow for the track; it will not relay for a while"
            );
        }
        Event::TooMuch { track, bytes_per_s, fits_bytes_per_s } => {
            logging::debug!(
                track,
                bytes_per_s,
                fits_bytes_per_s,
                "the mesh cannot deliver the track to every subscriber; lower its bit rate"
            );
        }
        Event::ChildJoined { track, peer_id } => {
            logging::debug!(track, child = peer_id, label, address, "child joined")
        }
        Event::ChildLeft { track, peer_id, reason } => {
            logging::debug!(track, child = peer_id, label, address, reason, "child left")
        }
        Event::OriginChanged { track, origin, epoch } => {
            logging::info!(track, origin, label, address, epoch, "origin changed")
        }
        Event::Gap { track, from, to } => logging::debug!(track, from, to, "gap"),
        Event::BootstrapFailed { address, reason } => {
            logging::info!(address, reason, "cannot reach the bootstrap address; trying again");
        }
        Event::LibraryJob { id, kind, name, state, phase, .. } => {
            logging::debug!(id, kind, name, state, phase, "library job");
        }
        Event::LibraryChanged { packages } => logging::debug!(packages, "library changed"),
        Event::User { from, name, payload, .. } => logging::info!(from, label, address, name, payload, "user event"),
        Event::Missed { .. } => {}
    }
}
