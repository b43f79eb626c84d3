//! A source that is kept on offer is listed again for each node that comes on, which so gets it as it is then.

use std::sync::Arc;

use banyan_system::lock;

use super::{Sender, Sending};
use crate::library::{
    error::LibraryError,
    packages::{Files, Manner},
};

impl Sender {
    /// Registers, in place of `sending`, one of its source as that is now.
    pub(super) async fn relist(self: &Arc<Self>, sending: &Sending) -> Result<Arc<Sending>, LibraryError> {
        let snapshot = Arc::clone(&sending.snapshot);
        let list = move || {
            let manner = snapshot.manner().clone();
            let listing = snapshot.listing().again(&manner.options.excludes)?;
            Ok((Files::new(listing, None), manner))
        };
        self.replace(sending, self.cx.blocking(list).await?).await
    }

    /// Registers, in place of `sending`, one without the files that have changed or failed since they were hashed.
    pub(super) async fn repack(self: &Arc<Self>, sending: &Sending) -> Result<Arc<Sending>, LibraryError> {
        let snapshot = Arc::clone(&sending.snapshot);
        self.replace(sending, self.cx.blocking(move || Ok(snapshot.remainder())).await?).await
    }

    async fn replace(
        self: &Arc<Self>,
        sending: &Sending,
        (files, mut manner): (Files, Manner),
    ) -> Result<Arc<Sending>, LibraryError> {
        // The record of a standing transfer names its content.
        manner.options.version += u64::from(sending.declaration.is_some());
        let snapshot = Arc::new(self.pack((files, manner), sending.declaration.clone(), sending.deadline).await?);
        let next = Arc::new(Sending { snapshot, ..sending.clone() });
        let replaced = sending.snapshot.manifest.id();
        {
            let running = &mut lock(&self.sendings).running;
            running.remove(&replaced);
            running.insert(next.snapshot.manifest.id(), Arc::clone(&next));
        }
        self.packages.add_snapshot(Arc::clone(&next.snapshot), Some(replaced));
        Ok(next)
    }
}
