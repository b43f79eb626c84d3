//! Hands a finished transfer over to its receivers, from which the nodes that were offline fetch it when they return.
//!
//! A replicated record tells them to. That of a *standing* transfer holds for every node that matches, also a new one; that
//! of an ordinary transfer names the nodes that have missed it.

use std::sync::Arc;

use banyan_gossip::PeerId;
use banyan_library::Recipient;
use banyan_system::text::some_of;

use super::{NAMED_MAX, Push};
use crate::library::{error::LibraryError, sender::Transfer};

impl Push {
    /// Writes the records for the nodes that lack `transfer`, which has ended with `result`. Returns the final result.
    pub(super) async fn record_for_late_receivers(
        &mut self,
        transfer: &Transfer,
        result: Result<(), LibraryError>,
    ) -> Result<(), LibraryError> {
        let all: Vec<PeerId> = self.targets.keys().copied().collect();
        let mut holders = self.targets.those_of(&all, Recipient::has_files);
        // A source is served only while it is being sent.
        holders.retain(|peer| *peer != self.sender.cx.me || !self.is_source_in_place);
        let is_stopped = matches!(result, Err(LibraryError::Cancelled | LibraryError::Unavailable));
        if is_stopped && transfer.declaration.is_some() {
            let clause = "if any node has got all files, the transfer is standing, and the others fetch it: see `banyan transfers`";
            self.job.note([clause.to_owned()]);
        }
        if holders.is_empty() && result.is_ok() && transfer.declaration.is_some() {
            let text = "it is not a standing transfer, because no node has a copy to pass on";
            return Err(LibraryError::NotStanding(text.to_owned()));
        }
        if holders.is_empty() || is_stopped || transfer.snapshot.transfer_name.is_dry_run {
            return result;
        }
        let Some(declaration) = &transfer.declaration else {
            let missed_by = self.targets.those_of(&all, Recipient::is_lost);
            if !missed_by.is_empty() {
                self.sender.note_missed(Arc::clone(&transfer.snapshot), missed_by, holders).await;
            }
            return result;
        };

        // A failure is logged, and the receivers have the record anyway.
        let _ = self.sender.records.merge(vec![transfer.snapshot.options.record.clone()]).await;

        let names = |peers: &[PeerId]| -> Vec<String> {
            let name = |peer: &PeerId| self.targets.get(peer).and_then(|it| self.label(peer, it));
            peers.iter().map(|peer| name(peer).unwrap_or_else(|| peer.to_string())).collect()
        };
        let clause = |lead: &str, names: &[String]| {
            (!names.is_empty()).then(|| format!("{lead}: {}", some_of(names, NAMED_MAX, ", ")))
        };
        let lead =
            if declaration.is_implied { "this has updated the standing transfer" } else { "the transfer is standing" };
        let clauses = [
            Some(format!("{lead}: nodes that match will fetch it by themselves")),
            clause("offline now", &names(&self.targets.those_of(&all, Recipient::is_lost))),
            clause("no node is known yet as", self.targets.unknown()),
        ];
        self.job.note(clauses.into_iter().flatten().chain(self.job.view().note));
        self.targets.excuse_offline();
        match result {
            Err(LibraryError::PushFailed(_)) if self.targets.values().all(Recipient::is_done) => Ok(()),
            Err(LibraryError::PushFailed(_)) => Err(self.failure_error(format!(
                "{} of {} have it",
                self.targets.count(Recipient::is_done),
                self.targets.len()
            ))),
            result => result,
        }
    }
}
