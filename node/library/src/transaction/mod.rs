//! Crash-safe transactions on the packages on the disk, by staging, a commit record and atomic renames.
//!
//! ```text
//! ROOT/                          the library
//!   NAME/                        a package, complete if it has the version file
//!     version.ini                the version file
//!     .banyan-package            marker: fetched by this library, which may replace and remove it
//!     .banyan-home               NAME: under another name the folder is the user's
//!     .banyan-receipt            what was fetched, and who made it
//!     .banyan-unpacked           inventory of the fetched files: all else in the folder is the user's
//!     .banyan-manifest           its manifest, if the disk does not keep modes
//!     local/                     what was unpacked
//!       .banyan-installed        marker: unpacked by this library
//!       .banyan-home             NAME, as above
//!       .banyan-unpacked         inventory of the unpacked files: all else in `local/` is the user's
//!   .banyan/                     belongs to the library, proven by
//!     owner                      its number, which all markers repeat
//!     lock                       held by the process that has the library open
//!     get/NAME/                  a download; it outlives restarts
//!       manifest                 what is fetched
//!       attributes               dates and private modes of its files
//!       journal                  which extents are durable
//!       new/                     the package to be, its version file as `.banyan-sentinel`
//!       swap/                    new/ just before it is exchanged with the package, and the old package just after
//!       old/                     the package that it has replaced
//!       intent                   the decision
//!       plan                     the decision, if the download is for a received folder
//!       probe                    was moved here to see whether users' files can be; or a link on its way to new/
//!     sent/HASH                  the record of a received folder: a folder that was sent, and is updated in place
//!     old/PATH.oldN              what users had changed in received folders, from the second old copy of a file on
//!     do/NAME/                   an install, uninstall or removal; alike: new/ swap/ old/ intent
//! ```
//!
//! Each operation prepares and syncs `new/`, and commits by writing the *intent*, its commit record. Only renames
//! follow. An existing folder is exchanged with `new/` in one atomic step, so it is never absent, and users' files follow
//! it. On a disk that cannot do that, the existing folder moves to `old/`, users' files move from there to `new/`, and
//! `new/` moves into place. Then `old/` and the intent are removed.
//!
//! Recovery runs at start-up and before the next operation on the package. It finishes an operation that has an intent.
//! Without an intent it clears the work folder, but keeps a download so that it can resume.
//!
//! Without an exchange, after the existing folder has moved and until `new/` is in place, the package is in `old/`.
//! [`Library::place`] finds it there. So during an update the old version stays usable until the new one is in place and durable.
//!
//! A removal with a `new/` leaves the user's files in place (`kept`). Apart from such a folder, nothing without a marker of
//! this library is ever replaced or removed, nor is a folder that was copied or renamed. In the work folders,
//! only the names listed above are ever removed.

mod carry;
pub(crate) mod download;
mod exchange;
mod home;
mod install;
mod intent;
mod inventory;
mod kept;
mod layout;
pub(crate) mod legacy;
mod rebase;
mod receipt;
pub(crate) mod received;
mod recovery;
mod report;
mod unchanged;

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

pub use super::cancel::Cancel;
pub use download::Download;
pub use intent::Intent;
pub use layout::{INSTALLED_DIR, LibraryId, OWN_DIR};
pub use legacy::rebuild_manifest;
pub use recovery::{Recovered, Recovery};
pub use {
    home::{HOME, HomeState},
    inventory::{Audit, Depth, modified_ns},
    layout::{INSTALLED_MARKER, OWNER, PACKAGE_MARKER},
    receipt::Receipt,
    report::{Listing, Report},
};

use super::{
    manifest::PackageId,
    piece::ExtentError,
    scan::find_version_file,
    store::{Store, StoreError},
    unpack::UnpackError,
    version_file::{TitleError, VERSION_FILE},
};
use layout::{Area, Work};

/// An operation on a package was refused or failed.
#[derive(Debug, thiserror::Error)]
pub enum TransactionError {
    /// The text is not a valid name for a package's folder.
    #[error("{0:?} cannot be the name of a package's folder")]
    Name(String),
    /// Nothing in the library can be changed.
    #[error("this folder is read-only: {0}")]
    ReadOnly(String),
    /// Another operation on the package runs.
    #[error("{name}: {operation} is running")]
    Busy {
        /// The package's folder.
        name: String,
        /// The running operation.
        operation: &'static str,
    },
    /// There is no such complete package.
    #[error("{0}: no such package")]
    NoPackage(String),
    /// The package is not installed.
    #[error("{0}: not installed")]
    NotInstalled(String),
    /// The old version is installed, but no unpacker was given for the new one.
    #[error("{0}: the version in place is installed; update it together with what is installed")]
    Installed(String),
    /// The folder was not made by this library, which therefore neither replaces nor removes it.
    #[error("{0}: not made by this library, so it is left alone; move it away first")]
    NotOwned(String),
    /// The manifest lacks the version file, or the version file is too large.
    #[error("the package has no valid {VERSION_FILE}")]
    NoVersionFile,
    /// The download is incomplete: this many pieces are missing.
    #[error("{0} pieces are missing")]
    Incomplete(u32),
    /// Another package is being downloaded into the folder.
    #[error("{name}: a download of {found} is under way")]
    OtherDownload {
        /// The package's folder.
        name: String,
        /// The package that is being downloaded.
        found: PackageId,
    },
    /// Recovery has finished an earlier download, so the requested package is already in place.
    #[error("{0}: the package is in place by now")]
    InPlace(String),
    /// A file cannot be moved or removed, because its name is not UTF-8.
    #[error("{0:?}: its name is not valid text")]
    Unreadable(String),
    /// After an earlier disk failure it is unknown which data is durable. Open the download again.
    #[error("the disk has failed before; open the download again")]
    Broken,
    /// The operation was cancelled, and nothing has changed.
    #[error("cancelled")]
    Cancelled,
    /// The package's name or version is not valid.
    #[error(transparent)]
    VersionFile(#[from] TitleError),
    /// The bytes fail verification against the extent's size or hash.
    #[error(transparent)]
    Extent(#[from] ExtentError),
    /// The package cannot be unpacked.
    #[error(transparent)]
    Unpack(UnpackError),
    /// The disk failed. If the operation was already committed, it is finished later.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<UnpackError> for TransactionError {
    fn from(error: UnpackError) -> Self {
        match error {
            UnpackError::Cancelled => Self::Cancelled,
            UnpackError::Store(error) => Self::Store(error),
            error => Self::Unpack(error),
        }
    }
}

/// A library on a store. One process at a time may have it open.
#[derive(Debug)]
pub struct Library<S> {
    store: S,
    id: LibraryId,

    read_only: Option<String>,
    /// The running operation of each package.
    claims: Mutex<BTreeMap<String, &'static str>>,
    /// Held while an audit rewrites an inventory.
    audits: Mutex<()>,
}

/// An exclusive lock on a package, released on drop.
#[derive(Debug)]
struct Claim<S: Store> {
    library: Arc<Library<S>>,
    name: String,
    /// The interrupted transactions that were finished when this lock was taken.
    finished: Vec<Intent>,
}

impl<S: Store> Library<S> {
    /// Opens a library, and finishes or rolls back interrupted operations. `id` is a random id, used if the library is
    /// new. A library that cannot be written or locked is opened read-only.
    ///
    /// # Errors
    /// The folder `.banyan` is not a library's, another process has it open, or the disk fails. Failures to recover
    /// single packages are listed in [`Recovered`].
    pub fn open(store: S, id: LibraryId) -> Result<(Arc<Self>, Recovered), TransactionError> {
        let owned = match store.read_only() {
            Some(reason) => Err(reason),
            None => match layout::own(&store, id) {
                Err(TransactionError::Store(error)) if error.is_read_only() => Err(error.to_string()),
                owned => Ok(owned?),
            },
        };
        let (id, read_only) = match owned {
            Ok(id) => (id, None),
            Err(reason) => (layout::owner(&store).ok().flatten().unwrap_or(id), Some(reason)),
        };
        let library = Self { store, id, read_only, claims: Mutex::default(), audits: Mutex::default() };
        let recovered = if library.read_only.is_none() { library.recover()? } else { Recovered::default() };
        Ok((Arc::new(library), recovered))
    }

    /// The reason why the library is read-only. `None` if it is writable.
    pub fn read_only(&self) -> Option<&str> {
        self.read_only.as_deref()
    }

    /// The underlying store.
    pub const fn store(&self) -> &S {
        &self.store
    }

    /// The folder with the package's files: the usual one, or the old version's temporary location during an update.
    /// `None` if there is no complete package of this name.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn place(&self, name: &str) -> Result<Option<String>, TransactionError> {
        layout::check_name(name)?;
        if self.is_complete(name)? {
            return Ok(Some(name.to_owned()));
        }
        if let Some(old) = self.old_folder_place(Area::Get, name)?
            && self.is_complete(&old)?
        {
            return Ok(Some(old));
        }
        // The new version may have been moved into place since the first check.
        Ok(self.is_complete(name)?.then(|| name.to_owned()))
    }

    /// The temporary location of the old folder during a replacement. `None` if nothing is being replaced.
    fn old_folder_place(&self, area: Area, name: &str) -> Result<Option<String>, TransactionError> {
        let work = Work::new(area, name);
        let target = if area == Area::Get { intent::Target::Package } else { intent::Target::Installed };
        let intent = intent::read(&self.store, &work.intent())?;
        // Once `new/` has moved into place, `old/` is being removed and must not be used.
        let replaces = intent.is_some_and(|intent| intent.is_replacement_of(target))
            && self.store.metadata(&work.fresh())?.is_some()
            && self.store.metadata(&work.old())?.is_some();
        Ok(replaces.then(|| work.old()))
    }

    /// The package that this library has put in folder `name`. `None` if the folder is missing or not this library's.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn owned(&self, name: &str) -> Result<Option<PackageId>, TransactionError> {
        layout::check_name(name)?;
        self.marker(name, PACKAGE_MARKER)
    }

    /// The package that this library has installed in folder `name`, if any.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn installed(&self, name: &str) -> Result<Option<PackageId>, TransactionError> {
        layout::check_name(name)?;
        self.marker(&layout::local(name), layout::INSTALLED_MARKER)
    }

    /// The package named by this library's `marker` in `dir`. `None` also if the folder was copied or renamed.
    fn marker(&self, dir: &str, marker: &str) -> Result<Option<PackageId>, TransactionError> {
        let Some(package) = layout::read_marker(&self.store, self.id, dir, marker)? else { return Ok(None) };
        Ok((home::home_state(&self.store, dir)? != HomeState::Moved).then_some(package))
    }

    fn is_complete(&self, dir: &str) -> Result<bool, StoreError> {
        Ok(find_version_file(&self.store, dir)?.is_some())
    }

    /// Locks a package, and finishes or rolls back any interrupted operation on it.
    fn claim(self: &Arc<Self>, name: &str, operation: &'static str) -> Result<Claim<S>, TransactionError> {
        layout::check_name(name)?;
        if let Some(reason) = &self.read_only {
            return Err(TransactionError::ReadOnly(reason.clone()));
        }
        {
            let mut claims = self.claims.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(operation) = claims.get(name) {
                return Err(TransactionError::Busy { name: name.to_owned(), operation });
            }
            claims.insert(name.to_owned(), operation);
        }
        let mut claim = Claim { library: Arc::clone(self), name: name.to_owned(), finished: Vec::new() };
        for area in Area::ALL {
            if let Some(Recovery::Finished(intent)) = self.recover_work(&Work::new(area, name))? {
                claim.finished.push(intent);
            }
        }
        Ok(claim)
    }
}

impl<S: Store> Drop for Claim<S> {
    fn drop(&mut self) {
        self.library.claims.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.name);
    }
}
