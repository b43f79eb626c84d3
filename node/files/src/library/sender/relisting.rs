//! Lists a source that is kept on offer again for each node that comes online, so that the node gets its current content.

use std::sync::Arc;

use banyan_system::lock;

use super::{Sender, Transfer};
use crate::library::{
    error::LibraryError,
    packages::{Files, SendSettings},
};

impl Sender {
    /// Replaces `transfer` by one with the current content of its source.
    pub(super) async fn relist(self: &Arc<Self>, transfer: &Transfer) -> Result<Arc<Transfer>, LibraryError> {
        let snapshot = Arc::clone(&transfer.snapshot);
        let list = move || {
            let settings = snapshot.settings.clone();
            let listing = snapshot.listing().again(&settings.options.excludes)?;
            Ok((Files::new(listing, None), settings))
        };
        self.replace(transfer, self.cx.blocking(list).await?).await
    }

    /// Replaces `transfer` by one without the files that have changed or failed since they were hashed.
    pub(super) async fn repack(self: &Arc<Self>, transfer: &Transfer) -> Result<Arc<Transfer>, LibraryError> {
        let snapshot = Arc::clone(&transfer.snapshot);
        self.replace(transfer, self.cx.blocking(move || Ok(snapshot.remainder())).await?).await
    }

    async fn replace(
        self: &Arc<Self>,
        transfer: &Transfer,
        (files, mut settings): (Files, SendSettings),
    ) -> Result<Arc<Transfer>, LibraryError> {
        // The record of a standing transfer names its content.
        settings.options.version += u64::from(transfer.declaration.is_some());
        let snapshot = Arc::new(self.pack((files, settings), transfer.declaration.clone(), transfer.deadline).await?);
        let next = Arc::new(Transfer { snapshot, ..transfer.clone() });
        let replaced = transfer.snapshot.manifest.id();
        {
            let running = &mut lock(&self.transfers).running;
            running.remove(&replaced);
            running.insert(next.snapshot.manifest.id(), Arc::clone(&next));
        }
        self.packages.add_snapshot(Arc::clone(&next.snapshot), Some(replaced));
        Ok(next)
    }
}
