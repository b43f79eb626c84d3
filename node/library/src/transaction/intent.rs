//! The *intent*: an operation's write-ahead commit record on the disk.

use serde::{Deserialize, Serialize};

use super::layout;
use crate::{
    manifest::PackageId,
    store::{Store, StoreError, read_all, replace_file},
};

const INTENT_BYTES_MAX: u64 = 4096;

/// The folder that an operation changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The whole package folder.
    Package,
    /// The package's installation.
    Installed,
}

/// The commit record of a transaction. It says that the target folder is removed, and replaced by `new/` if that exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The folder that changes.
    pub target: Target,
    /// The package named by the target's marker. `None` if the target does not exist, or holds only the user's files.
    pub old: Option<PackageId>,
    /// The incoming package. `None` for a removal.
    pub new: Option<PackageId>,
}

impl Intent {
    /// The path of the target in package `name`.
    pub(super) fn place(&self, name: &str) -> String {
        match self.target {
            Target::Package => name.to_owned(),
            Target::Installed => layout::local(name),
        }
    }

    /// Whether this intent replaces `target` with another version.
    pub(super) fn is_replacement_of(&self, target: Target) -> bool {
        self.target == target && self.old.is_some() && self.new.is_some()
    }
}

/// Reads an intent. `None` if nothing is committed. A damaged intent is an error.
pub(super) fn read<S: Store>(store: &S, path: &str) -> Result<Option<Intent>, StoreError> {
    let damaged = || StoreError::Io {
        path: path.to_owned(),
        source: std::io::Error::new(std::io::ErrorKind::InvalidData, "the intent is damaged"),
    };
    let Some(bytes) = read_all(store, path, INTENT_BYTES_MAX)? else { return Ok(None) };
    let (hash, payload) = bytes.split_first_chunk::<32>().ok_or_else(damaged)?;
    if blake3::hash(payload) != *hash {
        return Err(damaged());
    }
    ciborium::from_reader(payload).map(Some).map_err(|_| damaged())
}

/// Commits by writing the intent durably. After a failure the commit may or may not have happened.
pub(super) fn write<S: Store>(store: &S, path: &str, intent: &Intent) -> Result<(), StoreError> {
    let payload = crate::cbor::encode(intent);
    replace_file(store, path, &[blake3::hash(&payload).as_bytes(), &payload[..]].concat())
}
