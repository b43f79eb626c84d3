//! Chooses the shared folder (*root*) that a package is fetched into.

use std::sync::Arc;

use banyan_library::{Sender, manifest::Manifest};

use super::{Packages, root::Root};
use crate::library::{error::LibraryError, jobs::Job};

/// An unfinished download on the disk.
pub(crate) struct Paused {
    pub(crate) root: Arc<Root>,
    pub(crate) folder: String,
    pub(crate) manifest: Arc<Manifest>,
}

impl Packages {
    /// The roots that packages can be fetched into, in order. Empty only while the node stops.
    pub(crate) fn writable_roots(&self) -> Result<Vec<Arc<Root>>, LibraryError> {
        let mut roots = self.roots();
        if roots.is_empty() && !self.cx.stop.is_cancelled() {
            return Err(self.no_root());
        }
        let first = roots.first().cloned();
        roots.retain(|root| !root.is_read_only());
        if let Some(root) = first.filter(|_| roots.is_empty()) {
            let reason = root.library.read_only().unwrap_or_default();
            let text = format!("no shared folder can be written; {}: {reason}", root.path.display());
            return Err(LibraryError::BadRoot(text));
        }
        Ok(roots)
    }

    /// The unfinished download of the job's package in one of `roots`.
    pub(crate) async fn paused_download(
        &self,
        job: &Job,
        roots: Vec<Arc<Root>>,
    ) -> Result<Option<Paused>, LibraryError> {
        let (name, package) = (job.name.clone(), job.package);
        self.cx
            .blocking(move || {
                for root in roots {
                    let folder =
                        root.folder_reserved_for(package).unwrap_or_else(|| root.folder_for_title(&name, None));
                    if root.library.paused(&folder)? == Some(package)
                        && let Some(manifest) = root.library.paused_manifest(&folder)?
                        && manifest.id() == package
                    {
                        return Ok(Some(Paused { root, folder, manifest: Arc::new(manifest) }));
                    }
                }
                Ok(None)
            })
            .await
    }

    /// The root for a new download of the title `name`: the one that has another version of it or the user's files of a
    /// removed one, or else the first.
    pub(crate) async fn root_for(
        &self,
        roots: Vec<Arc<Root>>,
        name: String,
        sender: Option<Sender>,
    ) -> Result<Arc<Root>, LibraryError> {
        self.cx
            .blocking(move || {
                for root in &roots {
                    let folder = root.folder_for_title(&name, sender.as_ref());
                    if root.library.owned(&folder)?.is_some() || root.has_kept_files(&folder) {
                        return Ok(Arc::clone(root));
                    }
                }
                roots.into_iter().next().ok_or(LibraryError::Unavailable)
            })
            .await
    }
}
