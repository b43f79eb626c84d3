//! Partial downloads of transfers that their sender has cancelled (*withdrawn*). They stay on the disk for a day, so that a
//! repeat resumes them.

use std::{sync::Arc, time::Duration};

use banyan_library::manifest::PackageId;
use banyan_system::logging;
use tokio::time::sleep;

use super::Receiver;
use crate::library::{
    error::LibraryError,
    packages::{DownloadParams, Root, now_s},
};

/// The pieces of a withdrawn transfer are deleted after this time.
const KEPT_S: u64 = 24 * 3600;

impl Receiver {
    /// Marks the download of `package` in `folder` as withdrawn, so that it does not go on by itself.
    pub(super) async fn mark_withdrawn(
        self: &Arc<Self>,
        root: &Arc<Root>,
        folder: String,
        package: PackageId,
    ) -> Result<(), LibraryError> {
        let (at, name, withdrawn_s) = (Arc::clone(root), folder.clone(), now_s());
        let mark = move || {
            let params = at.saved_params(&name, package);
            at.save_params(&name, params.map(|params| DownloadParams { withdrawn_s: Some(withdrawn_s), ..params }))
        };
        self.cx.blocking(mark).await?;
        self.expire(root, folder, package, withdrawn_s);
        Ok(())
    }

    /// Deletes the download that was withdrawn at the Unix time `withdrawn_s` when its time is up, unless it has gone on.
    pub(super) fn expire(self: &Arc<Self>, root: &Arc<Root>, folder: String, package: PackageId, withdrawn_s: u64) {
        // The task must not keep the folder open and locked.
        let (receiver, root, closed) = (Arc::clone(self), Arc::downgrade(root), root.closed_token.clone());
        let left = Duration::from_secs(withdrawn_s.saturating_add(KEPT_S).saturating_sub(now_s()).min(KEPT_S));
        self.cx.spawn(async move {
            let waited = receiver.cx.stop.run_until_cancelled(closed.run_until_cancelled(sleep(left))).await.flatten();
            let is_idle = receiver.jobs.on_package(package).is_none();
            let Some(root) = waited.and(root.upgrade()).filter(|_| is_idle) else { return };
            let delete = move |root: &Root| {
                if root.saved_params(&folder, package).is_some_and(|it| it.withdrawn_s == Some(withdrawn_s)) {
                    root.library.abandon(&folder)?;
                    root.save_params(&folder, None)?;
                }
                Ok::<_, LibraryError>(())
            };
            if let Err(error) = root.operate(&receiver.cx, delete).await {
                logging::warn!(%error, "cannot delete the pieces of something that was sent and withdrawn");
            }
        });
    }
}
