//! Collects the evidence for a *trial*: pulling from a second parent (the rival) to test whether the first withholds objects.
//!
//! A parent whose data connection was lost in a firewall looks the same as one that withholds, since its link still
//! answers. So the tree hears of the second parent's objects only after a round trip on that connection. If the round
//! trip fails, the stream counts as closed, and the parent is neither reported nor excluded.
//!
//! Each stream has a *ticket*, the number that its parent issued when it accepted this node.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, TrackName};
use banyan_proto::mesh;
use banyan_system::logging;
use tokio::time::timeout;

use crate::core::Core;

/// The timeout of the round trip. It equals the time that a trial allows the parent for an object.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_millis(300);

impl Core {
    /// Reports the progress of each stream of a trial, given as `(ticket, id of the next object)`.
    pub(super) fn report_trial(&mut self, now: Instant, track: &TrackName, brought: Vec<(u64, u64)>, has_grown: bool) {
        let Some(parent) = self.parent_on_trial(track) else { return };
        let tickets = self.tickets_of(track, parent);
        let (own, rivals): (Vec<_>, Vec<_>) = brought.into_iter().partition(|(ticket, _)| tickets.contains(ticket));
        self.report_brought(now, track, own);
        if !has_grown || self.parent_on_trial(track).is_none() {
            return;
        }
        let (host, tasks, track) = (self.host.clone(), self.tasks.clone(), track.clone());
        banyan_system::spawn(async move {
            // Opening a stream takes a round trip. Without addresses it uses the connection that exists.
            let has_answered = timeout(ROUND_TRIP_TIMEOUT, host.open_data(parent, Vec::new())).await.is_ok();
            tasks.post(move |core| core.on_parent_checked(track, parent, rivals, has_answered)).await;
        });
    }

    /// Takes the result of the round trip to `parent`. `rivals` has the progress of the streams from other parents.
    fn on_parent_checked(&mut self, track: TrackName, parent: PeerId, rivals: Vec<(u64, u64)>, has_answered: bool) {
        let now = Instant::now();
        if self.parent_on_trial(&track) != Some(parent) {
            return;
        }
        if has_answered {
            return self.report_brought(now, &track, rivals);
        }
        logging::debug!(%track, %parent, "the data connection to the parent does not answer");
        for ticket in self.tickets_of(&track, parent) {
            let input = mesh::Input::Tree(track.clone(), banyan_tree::Input::ParentClosed { peer: parent, ticket });
            self.mesh.handle_input(now, input);
        }
    }

    fn report_brought(&mut self, now: Instant, track: &TrackName, brought: Vec<(u64, u64)>) {
        for (ticket, next) in brought {
            self.mesh
                .handle_input(now, mesh::Input::Tree(track.clone(), banyan_tree::Input::Delivered { ticket, next }));
        }
    }

    fn parent_on_trial(&self, track: &TrackName) -> Option<PeerId> {
        let tree = self.mesh.tree(track)?;
        if tree.on_trial() { tree.parent() } else { None }
    }

    /// The tickets of the streams of `track` from `parent`.
    fn tickets_of(&self, track: &TrackName, parent: PeerId) -> Vec<u64> {
        let pulls = self.tracks.get(track).into_iter().flat_map(|local| local.pulls.keys());
        pulls.filter(|(peer, _)| *peer == parent).map(|(_, ticket)| *ticket).collect()
    }
}
