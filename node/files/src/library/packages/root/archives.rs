//! Test installs of packages that were created on this node. They warn the author of archives that other nodes could
//! not unpack.
//!
//! A test reads the whole package, so its result is cached on disk until the archives or the version file change.

use std::collections::BTreeMap;

use banyan_library::{
    manifest::Manifest,
    transaction::{Cancel, TransactionError},
    unpack::{Installer, Limits, UnpackError, Unpacker},
    version_file::VERSION_FILE,
};
use banyan_system::logging;
use serde::{Deserialize, Serialize};

use super::{Root, local::Content};
use crate::library::packages::list_file::ListFile;

/// The file with the results. If it is lost, the tests run again.
pub(super) const CHECKS: ListFile = ListFile { path: ".banyan/archives", bytes_max: 16 * 1024 * 1024 };

/// The unpacker and the limits with which packages are installed.
pub(crate) fn unpacker() -> (&'static dyn Unpacker, Limits) {
    (&Installer::FULL, Limits::default())
}

/// The results, by folder.
pub(super) type Checks = BTreeMap<String, Check>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Check {
    /// The [`fingerprint`] of the package that was tried.
    fingerprint: [u8; 32],
    problems: Vec<String>,
}

/// A hash of the inputs of a test install: all file names, and the content of the archives and the version file. `None` if
/// the package has no archive.
fn fingerprint(manifest: &Manifest) -> Option<[u8; 32]> {
    let (mut hasher, mut has_archive) = (blake3::Hasher::new(), false);
    for file in manifest.files() {
        let is_archive = Installer::is_archive(file.path.as_str());
        hasher.update(file.path.as_str().as_bytes()).update(&[0]);
        if is_archive || file.path.as_str() == VERSION_FILE {
            hasher.update(&file.root);
        }
        has_archive |= is_archive;
    }
    has_archive.then(|| hasher.finalize().into())
}

impl Check {
    /// The problems that the test install of `folder` has found, for the user.
    pub(super) fn problems(&self, folder: &str) -> impl Iterator<Item = String> {
        self.problems.iter().map(move |problem| format!("{folder}: {problem}"))
    }
}

impl Root {
    /// Runs test installs of the packages scanned since the last call, except those with an unchanged fingerprint. Blocks.
    pub(in crate::library::packages) fn check_archives(&self, cancel: &Cancel) {
        let mut has_changed = false;
        let unchecked = std::mem::take(&mut self.state().unchecked);
        for folder in unchecked {
            let manifest = match self.packages().get(&folder).map(|local| &local.content) {
                Some(Content::Authored(manifest, ..)) => Some(manifest.clone()),
                _ => None,
            };
            let fingerprint = manifest.as_deref().and_then(fingerprint);
            if self.state().checks.get(&folder).map(|check| check.fingerprint) == fingerprint {
                continue;
            }
            has_changed = true;
            self.state().checks.remove(&folder);
            let Some(fingerprint) = fingerprint else { continue };
            let problems = match self.library.try_install(&folder, unpacker(), cancel) {
                Ok(remarks) => remarks,
                Err(TransactionError::Unpack(error)) if !matches!(error, UnpackError::Package(_)) => {
                    vec![format!("guests cannot install it: {error}")]
                }
                // The folder has changed meanwhile, the disk fails, or the node stops.
                Err(_) => continue,
            };
            problems.iter().for_each(|problem| logging::warn!(folder, "{problem}"));
            self.state().checks.insert(folder, Check { fingerprint, problems });
        }
        let mut results = self.state().checks.clone();
        for (folder, _) in results.extract_if(.., |folder, _| !self.is_folder(folder)) {
            has_changed = true;
            self.state().checks.remove(&folder);
        }
        if has_changed
            && !self.is_read_only()
            && let Err(error) = CHECKS.save(&self.library, &results)
        {
            logging::debug!(%error, "archives will be tried again at the next start");
        }
    }
}
