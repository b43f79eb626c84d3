//! A download for a [mirror](crate::transaction::mirror). It holds only the files that the mirror lacks.

use std::{collections::BTreeSet, sync::Arc};

use super::Download;
use crate::{
    attributes::Attributes,
    link_list::{LINK_LIST, LINK_LIST_BYTES_MAX},
    manifest::{MANIFEST_BYTES_MAX, Manifest},
    sentinel::SENTINEL_BYTES_MAX,
    store::{Store, path_of, read_all},
    transaction::{
        Area, Library, TransactionError, Work, layout,
        mirror::{Applied, Made, Update},
    },
};

/// Size limit of saved attributes, which include the sender's wishes.
const SAVED_BYTES_MAX: u64 = 3 * MANIFEST_BYTES_MAX as u64;

impl<S: Store> Library<S> {
    /// Starts or resumes the download of a sending in the work folder `name`, without the files that are `in_place`.
    ///
    /// # Errors
    /// As [`Library::download`], but no folder of the library is looked at.
    #[doc(hidden)]
    pub fn download_for_mirror(
        self: &Arc<Self>,
        name: &str,
        manifest: Arc<Manifest>,
        in_place: BTreeSet<usize>,
    ) -> Result<Download<S>, TransactionError> {
        let claim = self.claim(name, "a download")?;
        self.check_sentinel(&manifest)?;
        self.open_download(claim, manifest, in_place)
    }

    /// Finishes an operation in the work folder `name` that a failure of the disk has interrupted. Returns whether there was one.
    ///
    /// # Errors
    /// The work folder is busy, or the disk fails.
    #[doc(hidden)]
    pub fn catch_up(self: &Arc<Self>, name: &str) -> Result<bool, TransactionError> {
        Ok(!self.claim(name, "a check")?.finished.is_empty())
    }

    /// The saved attributes of the unfinished download of `manifest` in the work folder `name`.
    ///
    /// # Errors
    /// The name is not valid, or the disk fails.
    #[doc(hidden)]
    pub fn paused_attributes(&self, name: &str, manifest: &Manifest) -> Result<Option<Attributes>, TransactionError> {
        layout::check_name(name)?;
        let bytes = read_all(&self.store, &Work::new(Area::Get, name).attributes(), SAVED_BYTES_MAX)?;
        Ok(bytes.and_then(|bytes| Attributes::decode_saved(&bytes, manifest)))
    }
}

impl<S: Store> Download<S> {
    /// Makes the files of the complete download durable, with their dates. Returns its sentinel and its link list.
    ///
    /// # Errors
    /// Pieces are missing, or the disk fails.
    #[doc(hidden)]
    pub fn seal(&mut self) -> Result<Made, TransactionError> {
        let missing = self.manifest.piece_count() - self.have.count();
        if missing > 0 {
            return Err(TransactionError::Incomplete(missing));
        }
        self.apply_attributes()?;
        self.checkpoint()?;
        // Their dates have changed since their pieces were synced.
        let staged = (0..self.manifest.files().len()).filter(|file| self.is_staged(*file)).collect();
        self.sync_files(&staged)?;
        self.sync_dirs()?;
        let read =
            |path, bytes_max: usize| read_all(self.store(), &path_of(&self.work.fresh(), path), bytes_max as u64);
        Ok(Made {
            sentinel: read(layout::SENTINEL_STAGED, SENTINEL_BYTES_MAX)?.unwrap_or_default(),
            link_list: read(LINK_LIST, LINK_LIST_BYTES_MAX)?.unwrap_or_default(),
        })
    }

    /// Commits `update`, which was planned for this [sealed](Download::seal) download, and carries it out.
    ///
    /// # Errors
    /// The disk fails. If the plan was written, recovery finishes the update.
    #[doc(hidden)]
    pub fn commit_update(mut self, update: Update) -> Result<Applied, TransactionError> {
        // Some systems cannot move a folder that contains an open file.
        (self.open, self.journal) = (None, None);
        self.claim.library.commit_update(&self.work, update, self.keeps_modes)
    }
}
