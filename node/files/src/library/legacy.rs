//! Reads what earlier versions have stored in the data directory. `banyan_library` has a module of this name for the libraries.
//!
//! - Up to 0.4.0, the known receivers were in a file of their own, instead of among the transfer records.
//! - A saved order of 0.3.0 has its start only in seconds, and does not say how links were treated, so its source is not
//!   listed again.
//! - Up to 0.2.0, a transfer was put beside what had its name, as `NAME (2)`, or one level deep in its folder, and some names
//!   were changed. It lay there as a package. Its next transfers go to the same place.

use std::collections::BTreeMap;

use banyan_library::{Body, KnownReceiver, Names, REMEMBERED_S, SignedRecord, Signer};
use banyan_system::state_file::StateFile;

use super::packages::now_s;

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
