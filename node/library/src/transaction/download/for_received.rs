//! A download for a [received folder](crate::transaction::received). It holds only the files that the received folder lacks.
//!
//! A received folder is one that `banyan send` keeps up to date in place. Its new files are staged in `new/` of a work folder.

use std::sync::Arc;

use super::{Download, check_version_file};
use crate::{
    attributes::Attributes,
    link_list::{LINK_LIST, LINK_LIST_BYTES_MAX},
    manifest::{MANIFEST_BYTES_MAX, Manifest},
    store::{Kind, Store, create_dirs, parent, path_of, read_all, walk},
    transaction::{
        Area, Library, TransactionError, Work, layout,
        received::{Applied, FolderLocation, GeneratedFiles, Unfetched, Update, staging::stage_folders},
    },
    version_file::VERSION_FILE_BYTES_MAX,
};

/// Size limit of saved attributes, which include the sender's options.
const SAVED_BYTES_MAX: u64 = 3 * MANIFEST_BYTES_MAX as u64;

impl<S: Store> Library<S> {
    /// Starts or resumes the download of a transfer for `location` in the work folder `name`, without the `unfetched` files.
    ///
    /// # Errors
    /// As [`Library::download`], but no folder of the library is looked at.
    pub fn download_for_received(
        self: &Arc<Self>,
        name: &str,
        manifest: Arc<Manifest>,
        (location, unfetched): (&FolderLocation, &Unfetched),
    ) -> Result<Download<S>, TransactionError> {
        let claim = self.claim(name, "a download")?;
        check_version_file(&manifest)?;
        self.open_download(claim, manifest, Some((location, unfetched)))
    }

    /// The space that a paused download in the work folder `name` takes, in bytes. First removes the hard links to moved
    /// files that a commit has left there, if it failed before its plan was written.
    ///
    /// # Errors
    /// The work folder is busy, or the disk fails.
    pub fn tidy_paused(self: &Arc<Self>, name: &str) -> Result<u64, TransactionError> {
        let _claim = self.claim(name, "a check")?;
        let (store, new) = (&self.store, Work::new(Area::Get, name).fresh());
        let mut bytes = 0;
        if store.metadata(&new)?.is_some() {
            walk(store, &new, &mut |path, kind| {
                match store.status(path)? {
                    Some(seen) if kind == Kind::File && seen.is_linked => store.remove_file(path)?,
                    Some(seen) => bytes += seen.stored_bytes,
                    None => {}
                }
                Ok(())
            })?;
        }
        Ok(bytes)
    }

    /// Finishes an operation in the work folder `name` that a failure of the disk has interrupted. Returns whether there was one.
    ///
    /// # Errors
    /// The work folder is busy, or the disk fails.
    pub fn catch_up(self: &Arc<Self>, name: &str) -> Result<bool, TransactionError> {
        Ok(!self.claim(name, "a check")?.finished.is_empty())
    }

    /// The saved attributes of the unfinished download of `manifest` in the work folder `name`.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    pub fn paused_attributes(&self, name: &str, manifest: &Manifest) -> Result<Option<Attributes>, TransactionError> {
        layout::check_name(name)?;
        let bytes = read_all(&self.store, &Work::new(Area::Get, name).attributes(), SAVED_BYTES_MAX)?;
        Ok(bytes.and_then(|bytes| Attributes::decode_saved(&bytes, manifest)))
    }
}

impl<S: Store> Download<S> {
    /// Makes the folders for the files that will come from `new/`, as far as they have to inherit from the received
    /// folder at `location`.
    pub(super) fn stage_folders(
        &self,
        location: &FolderLocation,
        unfetched: &Unfetched,
    ) -> Result<(), TransactionError> {
        let (files, Unfetched { found, deferred }) = (self.manifest.files(), unfetched);
        let is_coming =
            |file: &usize| found.elsewhere.contains_key(file) || !(found.contains(*file) || deferred.contains(file));
        let coming = (0..files.len()).filter(is_coming).map(|file| files[file].path.as_str());
        stage_folders(self.store(), (&self.work, location), coming)?;
        // Create their folders now: `seal` restricts only those private folders that exist by then.
        for &file in found.elsewhere.keys() {
            create_dirs(self.store(), parent(&self.staged(file)))?;
        }
        Ok(())
    }

    /// Makes the files of the complete download durable, with their dates. Returns its version file and its link list.
    ///
    /// # Errors
    /// Extents are missing, or the disk fails.
    pub fn seal(&mut self) -> Result<GeneratedFiles, TransactionError> {
        let missing = self.manifest.extent_count() - self.have.count();
        if missing > 0 {
            return Err(TransactionError::Incomplete(missing));
        }
        let attributes = self.apply_attributes()?.unwrap_or_default();
        self.checkpoint()?;
        // Their dates or modes have changed since their extents were synced.
        let undated = (0..self.manifest.files().len()).filter(|file| !self.dated.contains(*file));
        let private = attributes.private_files.iter().map(|(file, _)| *file as usize);
        self.unsynced = undated.chain(private).filter(|file| self.is_staged(*file)).collect();
        self.sync_files()?;
        self.sync_dirs()?;
        let read =
            |path, bytes_max: usize| read_all(self.store(), &path_of(&self.work.fresh(), path), bytes_max as u64);
        Ok(GeneratedFiles {
            version_file: read(layout::STAGED_VERSION_FILE, VERSION_FILE_BYTES_MAX)?.unwrap_or_default(),
            link_list: read(LINK_LIST, LINK_LIST_BYTES_MAX)?.unwrap_or_default(),
        })
    }

    /// Commits `update`, which was planned for this [sealed](Download::seal) download, and carries it out.
    ///
    /// # Errors
    /// [`TransactionError::Incomplete`] if a file that has moved was changed just now. The disk fails. If the plan was
    /// written, recovery finishes the update.
    pub fn commit_update(mut self, update: Update) -> Result<Applied, TransactionError> {
        // Some systems cannot move a folder that contains an open file.
        self.journal = None;
        self.claim.library.commit_update(&self.work, update, self.keeps_modes)
    }
}
