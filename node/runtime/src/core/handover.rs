//! The handover at a graceful shutdown. Before a node leaves, it delivers its publishers' remaining objects, its topic messages
//! and its delivery receipts, and finds an *heir* for each track: a peer that takes over the kept objects.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_proto::mesh::{Goal, HandoverState};
use banyan_system::{logging, text::some_of};
use tokio::time::sleep;

use super::Core;
use crate::{
    delivery::collection::{Wait, Watch},
    types::NodeError,
};

/// The handover waits until the receivers hold all objects. It gives up after 3 s without progress, or after 20 s in total.
const HANDOVER: Wait = Wait { goal: Goal::Held, patience: Duration::from_secs(3), limit: Duration::from_secs(20) };
/// The interval at which a stopping node checks whether an origin still needs a receipt from it.
const RECEIPT_POLL: Duration = Duration::from_millis(25);
/// Maximum number of receivers or tracks listed in the error of a failed handover.
const NAMES_MAX: usize = 10;

impl Core {
    /// Begins the shutdown: stops accepting objects, and leaves the mesh after the handover.
    pub(super) fn stop(&mut self) {
        if std::mem::replace(&mut self.stopping, true) {
            return;
        }
        let (watches, ledger) = (self.shut_publications(), Arc::clone(&self.ledger));
        self.begin_history_handovers();
        if !self.subsystems.leave() && watches.is_empty() && !ledger.is_wanted(Instant::now()) {
            return self.on_delivered();
        }
        let (tasks, receipt_collector, outcome) =
            (self.tasks.clone(), self.receipt_collector.clone(), Arc::clone(&self.undelivered));
        let subsystems = self.subsystems.hand_over();
        banyan_system::spawn(async move {
            let begun = Instant::now();
            // The wait fails only if the core task has ended, so its result is ignored.
            let _ = tokio::join!(receipt_collector.wait(watches.clone(), HANDOVER), subsystems);
            if let Some(error) = undelivered_error(&watches) {
                logging::warn!("{error}");
                outcome.get_or_init(|| error);
            }
            while ledger.is_wanted(Instant::now()) && begun.elapsed() < HANDOVER.patience {
                sleep(RECEIPT_POLL).await;
            }
            tasks.post(|core| core.on_delivered()).await;
        });
    }

    fn on_delivered(&mut self) {
        self.awaits_only_heirs = true;
        self.leave_if_handed_over();
    }

    /// Leaves the mesh, once no handover is pending.
    pub(super) fn leave_if_handed_over(&mut self) {
        if !self.awaits_only_heirs || !self.tracks_handed(HandoverState::Pending).is_empty() {
            return;
        }
        self.awaits_only_heirs = false;
        let unwanted = self.tracks_handed(HandoverState::NoHeir);
        if !unwanted.is_empty() {
            let tracks = some_of(&unwanted, NAMES_MAX, ", ");
            logging::info!(
                tracks,
                "no peer took over the retained objects; they are lost unless another member has them"
            );
        }
        let failed = self.tracks_handed(HandoverState::Failed);
        if !failed.is_empty() {
            let error =
                NodeError::NotHandedOver(format!("the retained objects of {}", some_of(&failed, NAMES_MAX, ", ")));
            logging::warn!("{error}");
            self.undelivered.get_or_init(|| error);
        }
        self.close_tracks();
        self.mesh.leave(Instant::now());
    }
}

/// The error that lists the receivers that still lack objects; `None` if there are no such receivers.
fn undelivered_error(watches: &[Arc<Watch>]) -> Option<NodeError> {
    let mut names = Vec::new();
    // An unreachable live viewer misses frames anyway, and a paused source has no end marker that must be delivered.
    for watch in watches.iter().filter(|watch| !watch.is_paused_live()) {
        let short = watch.tally().short_of(HANDOVER.goal);
        names.extend(short.iter().map(|receiver| format!("{} to {}", watch.track, receiver.name())));
    }
    (!names.is_empty()).then(|| NodeError::NotHandedOver(some_of(&names, NAMES_MAX, ", ")))
}
