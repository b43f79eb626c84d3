//! Resumes what was left unfinished in a shared folder: downloads, runs of the on-arrival program, and missing receipts.
//!
//! A *receipt* is the manifest that was saved with a download. Without it, damaged files cannot be told from intact ones.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_library::{Subject, Swarm, manifest::PackageId};
use banyan_system::logging;
use tokio::{sync::mpsc, time::sleep};

use super::Receiver;
use crate::library::{
    error::LibraryError,
    exchange::Shortcuts,
    jobs::{Kind, Pushed},
    packages::{Content, DownloadParams, OpenedRoot, Root},
};

/// Interval at which peers are asked for the manifests of folders that lack a receipt.
const RESTORE_RECEIPTS_EVERY: Duration = Duration::from_secs(1);

impl Receiver {
    /// Resumes the interrupted work in each root that is `opened`.
    pub(crate) async fn resume_in_roots(self: Arc<Self>, mut opened: mpsc::Receiver<OpenedRoot>) {
        while let Some(Some(OpenedRoot { root, downloads, resumed })) =
            self.cx.stop.run_until_cancelled(opened.recv()).await
        {
            self.cx.spawn(Arc::clone(&self).resume_pending_runs(Arc::clone(&root)));
            for (folder, package) in downloads {
                self.resume(&root, folder, package).await;
            }
            drop(resumed);
        }
    }

    /// Periodically restores the missing receipts of fetched packages, using manifests from peers.
    pub(crate) async fn restore_receipts(self: Arc<Self>) {
        loop {
            sleep(RESTORE_RECEIPTS_EVERY).await;
            let damaged = self.packages.inventory().damaged.clone();
            for package in damaged {
                self.restore_receipt(package).await;
            }
        }
    }

    /// Restores the missing receipt of `package`, if a peer can supply the manifest.
    pub(super) async fn restore_receipt(self: &Arc<Self>, package: PackageId) {
        let Ok((root, folder, local)) = self.packages.find_local(package) else { return };
        if !matches!(local.content, Content::Unknown(_)) {
            return;
        }
        let Swarm { seeders, fetchers } = self.packages.swarm(package);
        let holders = seeders.into_iter().chain(fetchers).collect();
        let manifest =
            self.exchange.manifest_of_any(holders, package, &mut Shortcuts::default(), &mut BTreeSet::new()).await;
        let (Some(manifest), stop) = (manifest, self.cx.stop.clone()) else { return };
        root.operate(&self.cx, move |root| root.restore_receipt(&folder, manifest, &|| !stop.is_cancelled())).await;
        self.packages.refresh();
    }

    /// Resumes an interrupted download.
    async fn resume(self: &Arc<Self>, root: &Arc<Root>, folder: String, package: PackageId) {
        let (reading, name) = (Arc::clone(root), folder.clone());
        let wanted = self.cx.blocking(move || Ok::<_, LibraryError>(reading.saved_params(&name, package))).await;
        let Ok(Some(params)) = wanted else {
            logging::warn!(root = %root.path.display(), %package, "the purpose of a download is not known");
            return;
        };
        let DownloadParams { name, version, install, held_by, withdrawn_s, .. } = params;
        if let Some(withdrawn_s) = withdrawn_s {
            return self.expire(root, folder, package, withdrawn_s);
        }
        let kind = if install { Kind::Install } else { Kind::Get };
        let pushed = held_by.map(|by| Pushed::new(by, Vec::new(), true));
        match self.begin_fetch(kind, package, Subject::of_title(&name, &version), install, pushed) {
            Ok(job) => logging::info!(job = job.id, name, "resuming a download"),
            Err(error) => logging::warn!(name, %error, "cannot resume a download"),
        }
    }
}
