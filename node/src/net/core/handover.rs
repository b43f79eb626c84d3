//! The handover at shutdown. Before a node leaves, it delivers its publishers' remaining objects, its topic messages and
//! its delivery receipts.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::sleep;

use super::{Core, FromTask};
use crate::{
    mesh::unstable::Goal,
    net::{
        delivery::canvass::{Wait, Watch},
        types::NodeError,
    },
    text::some_of,
};

/// The handover waits until the receivers hold all objects. It gives up after 3 s without progress, or after 20 s in total.
const HANDOVER: Wait = Wait { goal: Goal::Held, patience: Duration::from_secs(3), limit: Duration::from_secs(20) };
/// The interval at which a stopping node checks whether an origin still needs a receipt from it.
const RECEIPT_POLL: Duration = Duration::from_millis(25);
/// Maximum number of receivers listed in the error of a failed handover.
const NAMES_MAX: usize = 10;

impl Core {
    /// Begins the shutdown: stops accepting objects, and leaves the mesh after the handover.
    pub(super) fn stop(&mut self) {
        if std::mem::replace(&mut self.stopping, true) {
            return;
        }
        let (watches, ledger) = (self.shut_publications(), Arc::clone(&self.ledger));
        let topics = Arc::clone(&self.topics.hub);
        if !topics.leave() && watches.is_empty() && !ledger.is_wanted(Instant::now()) {
            return self.leave();
        }
        let (tasks, canvasser, outcome) = (self.tasks.clone(), self.canvasser.clone(), Arc::clone(&self.undelivered));
        tokio::spawn(async move {
            let begun = Instant::now();
            // The wait fails only if the core task has ended, so its result is ignored.
            let _ = tokio::join!(canvasser.wait(watches.clone(), HANDOVER), topics.hand_over());
            if let Some(error) = undelivered_error(&watches) {
                tracing::warn!("{error}");
                outcome.get_or_init(|| error);
            }
            while ledger.is_wanted(Instant::now()) && begun.elapsed() < HANDOVER.patience {
                sleep(RECEIPT_POLL).await;
            }
            let _ = tasks.send(FromTask::HandedOver).await;
        });
    }

    pub(super) fn leave(&mut self) {
        self.close_tracks();
        self.mesh.leave(Instant::now());
    }
}

/// The error that lists the receivers that still lack objects; `None` if there are no such receivers.
fn undelivered_error(watches: &[Arc<Watch>]) -> Option<NodeError> {
    let mut names = Vec::new();
    for watch in watches {
        let short = watch.tally().short_of(Instant::now(), HANDOVER.goal);
        names.extend(short.iter().map(|receiver| format!("{} to {}", watch.track, receiver.name())));
    }
    (!names.is_empty()).then(|| NodeError::NotHandedOver(some_of(&names, NAMES_MAX, ", ")))
}
