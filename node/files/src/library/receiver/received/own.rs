//! A node that is a target of its own transfer. It copies the extents from the source instead of fetching them.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use banyan_library::piece::Extent;
use banyan_system::platform::files::{canonical, identity};

use super::{Fetched, destination::resolve};
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    packages::{Listing, Snapshot},
    receiver::{Receiver, reuse::write_extent},
};

impl Receiver {
    /// The snapshot of `job`, if this node is its sender. Fails if the transfer has ended.
    pub(super) fn own_snapshot(&self, job: &Job) -> Result<Option<Arc<Snapshot>>, LibraryError> {
        if job.pushed.as_ref().is_none_or(|pushed| pushed.by != self.cx.me) {
            return Ok(None);
        }
        self.packages.snapshot(job.package).map(Some).ok_or(LibraryError::Cancelled)
    }

    /// Completes the download `fetched` from the source of `snapshot`.
    pub(super) async fn copy_from_source(
        &self,
        job: &Arc<Job>,
        snapshot: Arc<Snapshot>,
        mut fetched: Fetched,
    ) -> Result<Fetched, LibraryError> {
        job.set_running(Phase::Fetching);
        let job = Arc::clone(job);
        let copy = move || {
            let (download, manifest) = (&mut fetched.download, &snapshot.manifest);
            let changed = || LibraryError::Changed(format!("{} has changed while it was being sent", job.name));
            let unread = || snapshot.check().err().unwrap_or_else(changed);
            let had = download.have().iter().filter_map(|extent| manifest.locate(extent));
            let (mut bytes, mut buffer) = (had.map(|at| u64::from(at.bytes)).sum::<u64>(), Vec::new());
            for file in 0..manifest.files().len() {
                let missing: Vec<Extent> =
                    manifest.extents_of(file).map(Extent).filter(|extent| !download.have().contains(*extent)).collect();
                if missing.is_empty() {
                    continue;
                }
                let opened = snapshot.open(file).ok_or_else(unread)?;
                for (extent, at) in missing.into_iter().filter_map(|extent| Some((extent, manifest.locate(extent)?))) {
                    if !job.keep_going() {
                        download.checkpoint()?;
                        return Err(LibraryError::Cancelled);
                    }
                    buffer.resize(at.bytes as usize, 0);
                    opened.read(at.offset, &mut buffer).ok_or_else(unread)?;
                    if !write_extent(download, extent, &buffer)? {
                        return Err(changed());
                    }
                    bytes += u64::from(at.bytes);
                    job.set_bytes(bytes, manifest.bytes());
                }
            }
            Ok(fetched)
        };
        self.cx.blocking(copy).await
    }

    /// The path in this node's library to which `listing` would go with `into`, if that is its source. There is nothing to
    /// copy then. Fails if the source lies further inside that place, since the copy could replace or delete it.
    pub(crate) async fn source_in_place(
        &self,
        listing: &Listing,
        into: Option<&str>,
    ) -> Result<Option<PathBuf>, LibraryError> {
        let (source, name, into) = (listing.source.clone(), listing.name.clone(), into.map(str::to_owned));
        let has_own_folder = listing.is_single_file() && into.is_none();
        let roots = self.packages.roots();
        let find = move || {
            // A place outside of the libraries is refused as at any receiver.
            let Ok((roots, above)) = resolve(&roots, into.as_deref().unwrap_or_default()) else { return Ok(None) };
            for top in roots.iter().map(|root| root.path.join(&above).join(&name)) {
                let file = has_own_folder.then(|| top.join(&name));
                if let Some(place) = file.into_iter().chain([top.clone()]).find(|place| is_same(place, &source)) {
                    return Ok(Some(place));
                }
                if source.ancestors().any(|folder| is_same(&top, folder)) {
                    let (source, top) = (source.display(), top.display());
                    return Err(LibraryError::BadSource(format!("{source} lies inside its destination {top}")));
                }
            }
            Ok(None)
        };
        self.cx.blocking(find).await
    }
}

/// Whether `place` leads to the canonical path `source`, also through a link or another mount. Blocks.
fn is_same(place: &Path, source: &Path) -> bool {
    let number = |path: &Path| {
        let found = identity(&path.metadata().ok()?);
        (found.inode != 0).then_some((found.device, found.inode))
    };
    canonical(place).is_ok_and(|place| place == source) || number(place).is_some_and(|it| Some(it) == number(source))
}
