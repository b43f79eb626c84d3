//! Unpacking a package into its `local/`.
//!
//! An [`Unpacker`] reads the package's files from a [`Source`] and passes its output to a [`Sink`]. Only the sink
//! writes, and it refuses paths that leave the folder and output that exceeds the [`Limits`]. Links in archives become
//! copies; no link is ever created. Nodes use the [`Installer`]; [`Archives`] has the simpler rules of stored
//! installations that lack a list of their files.

mod archives;
mod installer;
mod links;
pub(crate) mod sink;
mod source;
mod sparse;
mod streams;
mod tar;
mod zip;

#[cfg(test)]
mod installer_tests;
#[cfg(test)]
mod tests;

use std::io;

use serde::{Deserialize, Serialize};

pub use archives::Archives;
pub use installer::Installer;
pub use sink::{Sink, Target};
pub use source::{ReadSeek, Source, SourceFile};

use super::{
    cancel::Cancel,
    path::{Collision, InvalidPath, PackagePath},
    piece::Hash,
    scan::ScanError,
    store::{Store, StoreError, create_dirs, remove_tree},
};
use sink::{Discard, StoreTarget};
pub(super) use source::StoreSource;

/// Limits on the output of unpacking a package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum total size of all unpacked files, in bytes.
    pub bytes_max: u64,
    /// Maximum number of files and folders. During unpacking, each takes up to 150 bytes of memory plus its path.
    pub entries_max: u64,
    /// Maximum output bytes per byte of the package, beyond the first [`RATIO_FREE_BYTES`].
    pub ratio_max: u64,
}

/// Unpacked bytes that are always allowed, however small the package is.
pub const RATIO_FREE_BYTES: u64 = 64 * 1024 * 1024;
/// Maximum number of unsupported archives named in remarks.
const REMARKS_MAX: usize = 4;
/// Maximum total length of all unpacked paths, in bytes.
pub const PATH_BYTES_SUM_MAX: u64 = 128 * 1024 * 1024;

impl Default for Limits {
    fn default() -> Self {
        Self { bytes_max: 1 << 40, entries_max: 1_000_000, ratio_max: 200 }
    }
}

/// A file that unpacking has produced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unpacked {
    /// The file's path.
    pub(super) path: PackagePath,
    pub(super) size: u64,
    /// The hash of the content.
    #[serde(with = "serde_bytes")]
    pub(super) hash: Hash,
}

/// A package cannot be unpacked.
#[derive(Debug, thiserror::Error)]
pub enum UnpackError {
    /// An archive is damaged or of a kind that is not supported.
    #[error("{path}: {reason}")]
    Archive {
        /// The archive's path.
        path: String,
        /// The cause of the failure.
        reason: String,
    },
    /// An archive holds a device or the like.
    #[error("{0:?} is neither a file nor a folder")]
    Kind(String),
    /// A link in an archive does not lead to any unpacked file.
    #[error("{path:?} is a link to {to:?}, which is not in the package")]
    Link {
        /// The link.
        path: String,
        /// The link's target.
        to: String,
    },
    /// A path is absolute, leads out of the folder or is not portable.
    #[error(transparent)]
    Path(#[from] InvalidPath),
    /// Two paths conflict with each other.
    #[error(transparent)]
    Collision(#[from] Collision),
    /// Two files of the package, or of its archives, have the same destination.
    #[error("{first} and {second} want the same place: leave one of them out")]
    Clash {
        /// The origin of the first file.
        first: String,
        /// The origin of the second file.
        second: String,
    },
    /// The path is reserved for the node's own files.
    #[error("{0:?} is a name that belongs to the node")]
    Reserved(String),
    /// The output exceeds a limit: (limit, unit).
    #[error("more than {0} {1} come out of the package")]
    TooMuch(u64, &'static str),
    /// The operation was cancelled.
    #[error("cancelled")]
    Cancelled,
    /// The package cannot be read.
    #[error(transparent)]
    Package(#[from] ScanError),
    /// The disk failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl UnpackError {
    /// Converts an `error` from reading the archive at `path`.
    /// The result says whether the disk failed or the archive is damaged.
    #[must_use]
    pub fn reading(path: &str, error: io::Error) -> Self {
        match error.downcast::<StoreError>() {
            Ok(error) => Self::Store(error),
            Err(error) => Self::Archive { path: path.to_owned(), reason: error.to_string() },
        }
    }
}

/// Turns the files of a package into its installation.
pub trait Unpacker {
    /// Unpacks a package. Called once for each install. After an error its output is removed.
    ///
    /// # Errors
    /// [`UnpackError`].
    fn unpack(&self, package: &dyn Source, into: &mut Sink<'_>) -> Result<(), UnpackError>;

    /// Unpackers to try in turn if this one fails because of the package's content. Each of them unpacks fewer archives.
    fn fallbacks(&self, package: &dyn Source) -> Vec<Box<dyn Unpacker>> {
        let _ = package;
        Vec::new()
    }

    /// The archives that stay packed because their format is unsupported.
    fn left_packed(&self, package: &dyn Source) -> Vec<String> {
        let _ = package;
        Vec::new()
    }
}

/// The result of unpacking a package.
#[derive(Debug)]
pub(super) struct Outcome {
    /// The unpacked files, sorted by path.
    pub(super) files: Vec<Unpacked>,
    /// Notes on the archives that were copied instead of unpacked, with the reasons.
    pub(super) remarks: Vec<String>,
}

/// Unpacks a package into an existing empty folder, without syncing.
///
/// # Errors
/// [`UnpackError`]; a part may have been written.
pub(super) fn unpack_from<S: Store>(
    store: &S,
    from: &dyn Source,
    into: &str,
    unpacker: &dyn Unpacker,
    limits: Limits,
    cancel: &Cancel,
) -> Result<Outcome, UnpackError> {
    with_fallbacks(from, unpacker, |unpacker, is_retry| {
        if is_retry {
            remove_tree(store, into)?;
            create_dirs(store, into)?;
        }
        run(from, &mut StoreTarget::new(store, into), unpacker, limits, cancel)
    })
}

/// A dry run: lists the files that unpacking would give.
///
/// # Errors
/// [`UnpackError`].
pub(super) fn list(
    from: &dyn Source,
    unpacker: &dyn Unpacker,
    limits: Limits,
    cancel: &Cancel,
) -> Result<Outcome, UnpackError> {
    with_fallbacks(from, unpacker, |unpacker, _| run(from, &mut Discard, unpacker, limits, cancel))
}

/// Runs `attempt` with `unpacker`. While it fails because of the package's content, retries with the unpacker's fallbacks.
fn with_fallbacks(
    source: &dyn Source,
    unpacker: &dyn Unpacker,
    attempt: impl Fn(&dyn Unpacker, bool) -> Result<Vec<Unpacked>, UnpackError>,
) -> Result<Outcome, UnpackError> {
    let unknown = |path| format!("{path} stays packed: only zip and tar archives can be unpacked");
    let mut remarks: Vec<String> = unpacker.left_packed(source).into_iter().take(REMARKS_MAX).map(unknown).collect();
    let is_packages_fault = |error: &UnpackError| match error {
        UnpackError::Store(error) => matches!(error, StoreError::Name(_) | StoreError::WrongKind(..)),
        error => !matches!(error, UnpackError::Cancelled | UnpackError::Package(_)),
    };
    let mut outcome = attempt(unpacker, false);
    if let Some(error) = outcome.as_ref().err().filter(|error| is_packages_fault(error)) {
        remarks.push(format!("not all archives are unpacked: {error}"));
        for fallback in unpacker.fallbacks(source) {
            outcome = attempt(&*fallback, true);
            if !outcome.as_ref().is_err_and(is_packages_fault) {
                break;
            }
        }
    }
    Ok(Outcome { files: outcome?, remarks })
}

fn run(
    source: &dyn Source,
    target: &mut dyn Target,
    unpacker: &dyn Unpacker,
    limits: Limits,
    cancel: &Cancel,
) -> Result<Vec<Unpacked>, UnpackError> {
    let packed = source.files().iter().map(|file| file.size).sum();
    let mut sink = Sink::new(target, limits, packed, cancel);
    unpacker.unpack(source, &mut sink)?;
    sink.finish()
}
