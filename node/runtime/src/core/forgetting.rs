//! Permanent removal of members: replicates and stores the [table](banyan_proto::mesh::Forgotten) of forgotten nodes, and applies
//! it to this node. An entry of that table is a *verdict*.
//!
//! A *row* is one node's entry in the gossiped peer table.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Label, PeerId, table::Status};
use banyan_proto::{
    mesh::{Control, Verdict},
    views::Event,
};
use banyan_system::{logging, now_ms};

use super::Core;
use crate::state::members;

/// For this long after its start, a node forgets no peer automatically. Peers that it has stored as dead may be back.
const MEETING_TIME: Duration = Duration::from_secs(10);

/// A node that this one has heard of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) label: Option<String>,
    pub(crate) state: MemberState,
}

/// A member's liveness, which decides whether it may be forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberState {
    Live,
    /// It is dead, has left, or has not been seen since this node's start.
    Gone,
    Forgotten,
}

impl Core {
    /// All nodes that the core task has heard of, itself included.
    pub(crate) fn known_members(&self) -> BTreeMap<PeerId, Member> {
        let mut members = BTreeMap::new();
        let mut add = |peer: PeerId, label: Option<&str>, state| {
            let member = members.entry(peer).or_insert(Member { label: None, state });
            member.state = state;
            if let Some(label) = label {
                member.label = Some(label.to_owned());
            }
        };
        // Later sources take precedence over earlier ones.
        for (peer, _) in self.book_saver.iter().flat_map(|saver| saver.book().contacts()) {
            add(peer, None, MemberState::Gone);
        }
        for (peer, label) in self.roster.absent() {
            add(peer, label, MemberState::Gone);
        }
        for (_, row) in self.mesh.table().iter() {
            add(row.peer, row.label.as_ref().map(Label::as_str), MemberState::Gone);
        }
        for verdict in self.mesh.forgotten().iter() {
            add(verdict.peer, verdict.label.as_ref().map(Label::as_str), MemberState::Forgotten);
        }
        for row in self.mesh.table().iter_live() {
            add(row.peer, row.label.as_ref().map(Label::as_str), MemberState::Live);
        }
        add(self.mesh.me(), self.mesh.config().label.as_ref().map(Label::as_str), MemberState::Live);
        members
    }

    /// As [`Core::forget`], at a user's request.
    pub(crate) fn forget_peers(&mut self, peers: Vec<(PeerId, Option<String>)>) {
        self.forget(peers, false);
        self.judge_named_subscribers(Instant::now(), true);
    }

    /// Tells the mesh that `peers`, each with its label, are gone for good.
    fn forget(&mut self, peers: Vec<(PeerId, Option<String>)>, is_timed_out: bool) {
        let version = self.mesh.forgotten().next_version(now_ms());
        let mut verdicts = Vec::new();
        for (peer, label) in peers {
            let label = label.and_then(|label| Label::new(&label).ok());
            verdicts.push(Verdict { peer, version, has_returned: false, is_timed_out, label });
        }
        self.take_verdicts(None, verdicts);
    }

    /// Forgets the peers that have been dead for as long as the node's setting allows.
    pub(super) fn forget_overdue(&mut self, now: Instant) {
        let Some(patience) = self.forget_after.filter(|_| now >= self.started + MEETING_TIME) else { return };
        let mut overdue = self.roster.dead_for(patience, now);
        overdue.retain(|(peer, _)| !self.mesh.forgotten().contains(peer));
        if !overdue.is_empty() {
            self.forget(overdue, true);
        }
    }

    /// Readmits a forgotten `peer` that has just sent a message. A live row is no proof, since it may be outdated.
    pub(super) fn readmit(&mut self, peer: PeerId) {
        if self.mesh.forgotten().contains(&peer) && self.mesh.table().status(&peer) == Some(Status::Alive) {
            let version = self.mesh.forgotten().next_version(now_ms());
            self.take_verdicts(None, vec![Verdict::returned(peer, version)]);
        }
    }

    /// Sends the whole table over the new link to `peer`, if the peer's table has another `digest`.
    pub(super) fn offer_verdicts(&mut self, peer: PeerId, digest: u64) {
        let forgotten = self.mesh.forgotten();
        if digest != forgotten.digest() {
            let verdicts = forgotten.verdicts().cloned().collect();
            self.send(peer, &Control::Forgotten(verdicts));
        }
    }

    /// Merges `verdicts`, which come `from` a peer or from this node. Stores, applies and passes on the new ones.
    pub(super) fn take_verdicts(&mut self, from: Option<PeerId>, mut verdicts: Vec<Verdict>) {
        // A node that was cut off considers every peer dead, even one that has been shut down gracefully meanwhile.
        let is_wrong = |verdict: &mut Verdict| {
            verdict.is_timed_out
                && self.roster.has_left(&verdict.peer)
                && !self.mesh.forgotten().contains(&verdict.peer)
        };
        let overrule = |wrong: Verdict| Verdict::returned(wrong.peer, wrong.version.saturating_add(1));
        let corrections: Vec<Verdict> = verdicts.extract_if(.., is_wrong).map(overrule).collect();
        if !corrections.is_empty() {
            self.take_verdicts(None, corrections);
        }
        let news = self.mesh.merge_forgotten(verdicts);
        if news.is_empty() {
            return;
        }
        let all: Vec<&Verdict> = self.mesh.forgotten().verdicts().collect();
        self.forgotten_saver.save(members::to_text(&self.mesh.config().mesh, all));
        for verdict in news.iter().filter(|verdict| !verdict.has_returned) {
            self.on_forgotten(verdict);
        }
        self.share_forgotten();
        let message = Control::Forgotten(news);
        for peer in self.links.keys().copied().filter(|peer| Some(*peer) != from).collect::<Vec<_>>() {
            self.send(peer, &message);
        }
    }

    fn on_forgotten(&mut self, Verdict { peer, label, .. }: &Verdict) {
        self.unreached.forget(peer);
        if self.roster.forget(peer) {
            logging::info!(%peer, label = label.as_ref().map(Label::as_str), "peer forgotten");
            self.events.push(Instant::now(), Event::PeerLeft { peer_id: peer.to_string() });
        }
        if let Some(label) = label {
            self.followers.on_node_forgotten(label.clone());
        }
    }

    /// Whether a node that is not forgotten has `label`.
    pub(super) fn is_label_taken(&self, label: &Label) -> bool {
        let mut bearers = self.mesh.table().iter().filter(|(_, row)| row.label.as_ref() == Some(label));
        bearers.any(|(_, row)| row.peer == self.mesh.me() || !self.mesh.forgotten().contains(&row.peer))
    }
}
