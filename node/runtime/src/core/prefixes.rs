//! Prefix watches: notifies users of the tracks that the mesh finds below a name prefix.

use std::{collections::BTreeMap, time::Instant};

use banyan_gossip::TrackName;
use banyan_proto::mesh::{TRACKS_MAX, WatchId};
use tokio::sync::mpsc;

use super::Core;

/// The number of names that may wait for a user. The watch of a user who falls further behind is ended.
const QUEUED_MAX: usize = 4 * TRACKS_MAX;

/// The queue of each watch.
pub(super) type Watchers = BTreeMap<WatchId, mpsc::Sender<TrackName>>;

impl Core {
    /// Begins a watch; `None` if the node has too many.
    pub(crate) fn watch_prefix(&mut self, prefix: TrackName) -> Option<mpsc::Receiver<TrackName>> {
        self.end_abandoned_watches();
        let id = self.mesh.watch_prefix(Instant::now(), prefix)?;
        let (watcher, found) = mpsc::channel(QUEUED_MAX);
        self.watchers.insert(id, watcher);
        Some(found)
    }

    pub(super) fn pass_found_tracks(&mut self) {
        while let Some((id, track)) = self.mesh.poll_found() {
            if self.watchers.get(&id).is_some_and(|watcher| watcher.try_send(track).is_err()) {
                self.watchers.remove(&id);
                self.mesh.unwatch_prefix(id);
            }
        }
    }

    pub(super) fn end_abandoned_watches(&mut self) {
        self.watchers.retain(|id, watcher| {
            let is_abandoned = watcher.is_closed();
            if is_abandoned {
                self.mesh.unwatch_prefix(*id);
            }
            !is_abandoned
        });
    }
}
