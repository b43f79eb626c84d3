//! Offset reports, by which [named subscribers](crate::relay::history::NamedSubscribers) tell the origin their progress.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{Label, PeerId, TrackName};
use banyan_tree::{State, Tree};

use super::Replica;
use crate::{
    mesh::Mesh,
    relay::{
        Epochs,
        epochs::Buffer,
        history::{HistoryMessage, Position, SubscriberReport},
    },
};

/// The least time between two reports of a durable subscriber that advances, and of one that does not.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(1);
const REPEAT_INTERVAL: Duration = Duration::from_secs(4);
/// An advance by this many bytes is reported at once, because a publisher at full speed may wait for it.
const ADVANCE_BYTES: usize = 1024 * 1024;

/// The reports of one node on one track.
#[derive(Debug, Default)]
pub(super) struct Reports {
    /// The parents that have said that the track has a retention. Only they get reports.
    pub(super) takers: BTreeSet<PeerId>,
    /// The last report of each local durable subscriber, and its time.
    sent: BTreeMap<Label, (Position, Instant)>,
    /// At the origin: the newest reports, until the driver takes them.
    arrived: Vec<SubscriberReport>,
}

impl Replica {
    /// The reports that have reached this node as the origin. Take them after each message and each call of `advance`.
    pub fn take_reports(&mut self) -> Vec<SubscriberReport> {
        std::mem::take(&mut self.reports.arrived)
    }

    /// Reports the positions of the local named subscribers that are due.
    pub(super) fn send_due_reports<B: Buffer>(
        &mut self,
        now: Instant,
        mesh: &mut Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
    ) {
        self.reports.takers.retain(|peer| mesh.links.link(peer).is_some());
        let reports = epochs.named_reports();
        self.reports.sent.retain(|follower, _| reports.contains_key(follower));
        for (follower, report) in reports {
            let position = report.position;
            let is_due = match self.reports.sent.get(&follower) {
                None => true,
                Some((last, at)) if *last == position => now >= *at + REPEAT_INTERVAL,
                Some((last, at)) => now >= *at + ADVANCE_INTERVAL || is_far(epochs, *last, position),
            };
            if is_due && self.pass_report(mesh, name, report) {
                self.reports.sent.insert(follower, (position, now));
            }
        }
    }

    /// Handles the report that the peer `from` has sent.
    pub(super) fn on_report(&mut self, mesh: &mut Mesh, name: &TrackName, from: PeerId, report: SubscriberReport) {
        // Accept reports only from children, so that a report can circulate only for as long as the tree has a loop.
        if mesh.tree(name).is_some_and(|tree| tree.has_child(&from)) {
            self.pass_report(mesh, name, report);
        }
    }

    /// Forwards a report towards the origin. Returns `false` if there is no parent that takes it.
    fn pass_report(&mut self, mesh: &mut Mesh, name: &TrackName, report: SubscriberReport) -> bool {
        if mesh.tree(name).is_some_and(|tree| tree.state() == State::Origin) {
            self.reports.arrived.push(report);
            return true;
        }
        let Some(parent) = mesh.tree(name).and_then(Tree::parent) else { return false };
        if !self.reports.takers.contains(&parent) {
            return false;
        }
        let message =
            HistoryMessage::Reached { name: report.name, position: report.position.parts(), digest: report.digest };
        mesh.send_history(parent, name, message);
        true
    }
}

fn is_far<B: Buffer>(epochs: &Epochs<B>, from: Position, to: Position) -> bool {
    let (Some(buffer), Some(first), Some(next)) = (epochs.stored(to.epoch()), from.id(), to.id()) else { return true };
    let bytes = buffer.with(|track| track.ring().bytes_from(first).saturating_sub(track.ring().bytes_from(next)));
    from.epoch() != to.epoch() || bytes >= ADVANCE_BYTES
}
