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
        let parcel = Arc::clone(&sending.parcel);
        let list = move || {
            let manner = parcel.manner().clone();
            let listing = parcel.listing().again(&manner.options.excludes)?;
            Ok((Files::new(listing, None), manner))
        };
        self.replace(sending, self.cx.blocking(list).await?).await
    }

    /// Registers, in place of `sending`, one without the files that have changed or failed since they were hashed.
    pub(super) async fn repack(self: &Arc<Self>, sending: &Sending) -> Result<Arc<Sending>, LibraryError> {
        let parcel = Arc::clone(&sending.parcel);
        self.replace(sending, self.cx.blocking(move || Ok(parcel.remainder())).await?).await
    }

    async fn replace(
        self: &Arc<Self>,
        sending: &Sending,
        (files, mut manner): (Files, Manner),
    ) -> Result<Arc<Sending>, LibraryError> {
        // The record of a standing transfer names its content.
        manner.options.version += u64::from(sending.declaration.is_some());
        let parcel = Arc::new(self.pack((files, manner), sending.declaration.clone(), sending.deadline).await?);
        let next = Arc::new(Sending { parcel, ..sending.clone() });
        let replaced = sending.parcel.manifest.id();
        {
            let running = &mut lock(&self.sendings).running;
            running.remove(&replaced);
            running.insert(next.parcel.manifest.id(), Arc::clone(&next));
        }
        self.packages.add_parcel(Arc::clone(&next.parcel), Some(replaced));
        Ok(next)
    }
}
