//! Reads what earlier versions have stored in the data directory. `banyan_library` has a module of this name for the libraries.
//!
//! - Up to 0.4.0, the known receivers were in a file of their own, instead of among the transfer records.
//! - A saved order of 0.3.0 has its start only in seconds, and does not say how links were treated, so its source is not
//!   listed again.
//! - Up to 0.2.0, a transfer was put beside what had its name, as `NAME (2)`, or one level deep in its folder, and some names
//!   were changed. It lay there as a package. Its next transfers go to the same place.
//! - Early versions did not record under which name a folder was fetched, and 0.1.0 did not list the files that it installed.

use std::{collections::BTreeMap, sync::Arc};

use banyan_library::{
    Body, KnownReceiver, Names, REMEMBERED_S, ReceivedFolder, Sender, SignedRecord, Signer,
    manifest::PackageId,
    transaction::{Cancel, HomeState, TransactionError},
    unpack::{Archives, Limits},
};
use banyan_system::{logging, state_file::StateFile};

use super::packages::{Root, folder_for, is_named_after, now_s};

/// The name of the file with the known receivers.
pub(super) const RECEIVERS_FILE: &str = "receivers";

/// The records for the receivers in `file`. It stays, and gives the same records at each start until they expire. Blocks.
pub(super) fn receivers(file: &StateFile, signer: &Signer) -> Vec<SignedRecord> {
    // The names of each node and the Unix time at which it last took something, by its id.
    let nodes: BTreeMap<String, (Names, u64)> =
        file.read(|bytes| serde_json::from_slice(bytes)).unwrap_or_default().unwrap_or_default();
    let recent = nodes.into_iter().filter(|(_, (_, noted_s))| now_s().saturating_sub(*noted_s) < REMEMBERED_S);
    let records = recent.filter_map(|(peer, (names, noted_s))| {
        let receiver = KnownReceiver { peer: peer.parse().ok()?, names, noted_s };
        // A version below all others, so that any later record replaces this one.
        signer.sign(noted_s, Body::Receiver(receiver))
    });
    records.collect()
}

impl Root {
    /// For a folder whose original name is not on record: whether this library has put `package` into `folder`. The record of the
    /// package's sources tells. Without one, the folder must have the name that the package would have been given.
    pub(super) fn was_fetched_into(&self, folder: &str, package: PackageId) -> Result<bool, TransactionError> {
        let recorded = self.folders_with_sources(package);
        if !recorded.is_empty() {
            return Ok(recorded.iter().any(|it| it == folder));
        }
        let name_in = |folder: &str| Some(self.title(folder, folder).ok()??.name);
        let title = self.known_receipt(folder, package)?.and_then(|receipt| receipt.title.clone());
        let Some(name) = title.map(|title| title.name).or_else(|| name_in(folder)) else { return Ok(true) };
        let plain = folder_for(&name);
        Ok(folder == plain || (is_named_after(folder, &plain) && name_in(&plain).is_some_and(|other| other != name)))
    }

    /// Records the name (*home*) of a fetched folder that has none on record. After a failure the next scan tries again. Blocks.
    pub(super) fn record_home(&self, folder: &str) {
        if matches!(self.library.home_state(folder), Ok(Some(HomeState::Unrecorded)))
            && let Err(error) = self.library.record_home(folder)
        {
            logging::debug!(folder, %error, "cannot record the name of a fetched folder");
        }
    }

    /// The record for `folder`, if it is a transfer that is stored as a package. Blocks.
    pub(super) fn former_received(&self, folder: &str) -> Option<Arc<ReceivedFolder>> {
        let package = self.library.owned(folder).ok()??;
        let receipt = self.known_receipt(folder, package).ok()??;
        let sender = Sender::of_package(receipt.title.as_ref()?, &receipt.manifest, &receipt.authors);
        if sender.is_none() || self.is_users_copy(folder).unwrap_or(true) {
            return None;
        }
        self.library.former_received(folder).ok()?.map(Arc::new)
    }

    /// Creates the list of the installed files in `folder`, if the installation has none. Without it, all of them would count as
    /// the user's. Blocks.
    pub(super) fn add_missing_inventory(&self, folder: &str, cancel: &Cancel) -> Result<(), TransactionError> {
        self.library.take_inventory(folder, (&Archives, Limits::default()), cancel)
    }
}
