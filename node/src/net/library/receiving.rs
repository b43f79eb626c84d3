//! The steps that a receiver adds to the download of a sending: it gets the sender's attributes and terms, refuses
//! doubtful removals, and tells the sender its changes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_library::unstable::{Changes, Refusal, Sender};
use tokio::time::sleep;

use super::{Job, LibraryError, Root, Shared, disk::DiskDownload, lock, placing::Paused};
use crate::library::{
    attributes::Attributes,
    manifest::{Manifest, PackageId},
};

/// The digest in a catalog request that asks whether a node keeps to a sending's terms. If so, it answers with an empty blob.
pub(super) const TERMS_QUESTION: [u8; 32] = *b"banyan: are removals guarded? 1.";
/// Delay before peers are asked again for the attributes of a resumed sending.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Shared {
    /// The attributes for the `paused` download of a sending. If the node stopped before they were saved, waits for
    /// them: otherwise private files would arrive readable for all, and the terms would be lost. `None` if the job is cancelled.
    pub(super) async fn resumed_attributes(
        self: &Arc<Self>,
        job: &Job,
        paused: &Paused,
    ) -> Result<Option<Attributes>, LibraryError> {
        let (root, folder, manifest) = (Arc::clone(&paused.root), paused.folder.clone(), Arc::clone(&paused.manifest));
        let read = move || {
            let was_pushed = root.saved_purpose(&folder, manifest.id()).is_some_and(|purpose| purpose.was_pushed);
            Ok((root.library.paused_attributes(&folder, &manifest)?, was_pushed))
        };
        let (mut attributes, was_pushed) = self.blocking(read).await?;
        while attributes.is_none() && !job.cancelled.is_cancelled() {
            // Other holders cannot stand in for the peer that has pushed.
            let peers = if was_pushed {
                job.pusher().into_iter().collect()
            } else {
                self.metadata_sources(job, &BTreeSet::new())
            };
            (_, attributes) = self.fetch_metadata(job, &paused.manifest, &peers).await?;
            if attributes.is_none() {
                job.set_phase("waiting", "manifest");
                sleep(RETRY_DELAY).await;
            }
        }
        Ok(attributes)
    }

    /// Fails if it is clear before the download that the sending would remove too much from `root`.
    pub(super) async fn refuse_early(
        &self,
        job: &Job,
        root: &Arc<Root>,
        sender: Sender,
        (manifest, attributes): (&Arc<Manifest>, &Attributes),
    ) -> Result<(), LibraryError> {
        let root = Arc::clone(root);
        let name = job.name.clone();
        let manifest = Arc::clone(manifest);
        let attributes = attributes.clone();
        self.blocking(move || {
            let folder = root.folder_for_title(&name, Some(&sender));
            match root.library.early_refusal(&folder, &manifest, &attributes)? {
                Some(refusal) => Err(refused(refusal, Some(&attributes))),
                None => Ok(()),
            }
        })
        .await
    }

    /// Asks the sender for its attributes again, if an offer has joined the running job. That offer may be a repeat with
    /// other terms or modes.
    pub(super) async fn renew_attributes(
        self: &Arc<Self>,
        job: &Job,
        download: DiskDownload,
    ) -> Result<DiskDownload, LibraryError> {
        let pusher = match job.pusher() {
            Some(pusher) if job.is_sending() && job.first_offer.get().is_some() => pusher,
            _ => return Ok(download),
        };
        let (_, Some(attributes)) = self.fetch_metadata(job, download.manifest(), &[pusher]).await? else {
            return Ok(download);
        };
        self.blocking(move || {
            download.set_attributes(&attributes)?;
            Ok(download)
        })
        .await
    }

    /// The response to a request for the changes that a sending has made here: the sending's serial and the changes, as
    /// CBOR. `None` if they are not known, or `peer` may not push.
    pub(super) fn changes_blob(&self, peer: &PeerId, request: PackageId) -> Option<Vec<u8>> {
        if !self.accept.permits(peer) {
            return None;
        }
        let changes = *lock(&lock(&self.state).jobs.last_on_package(changes_id(request))?.changes);
        let mut bytes = Vec::new();
        ciborium::into_writer(&changes?, &mut bytes).ok()?;
        Some(bytes)
    }
}

/// Lets the complete `download` of a sending replace `folder`, unless it would remove too much. Blocks.
pub(super) fn approve(root: &Root, folder: &str, job: &Job, download: &mut DiskDownload) -> Result<(), LibraryError> {
    let attributes = download.attributes()?;
    let review = root.library.review(folder, download.manifest())?;
    let approval = review.map_err(|refusal| refused(refusal, attributes.as_ref()))?;
    if let Some(attributes) = &attributes {
        job.note_changes(attributes, approval.changes());
    }
    download.approve(approval);
    Ok(())
}

impl Job {
    /// Keeps the `changes` of the sending with `attributes`, for its sender to ask for.
    pub(super) fn note_changes(&self, attributes: &Attributes, changes: Changes) {
        *lock(&self.changes) = attributes.terms().map(|terms| (terms.serial, changes));
    }
}

/// The error for a refused sending. A sender without terms has no flag that would help.
fn refused(refusal: Refusal, attributes: Option<&Attributes>) -> LibraryError {
    LibraryError::Removal(match attributes.and_then(Attributes::terms) {
        Some(_) => refusal.to_string(),
        None => format!("{refusal}; upgrade the sender and use --delete, or first run `banyan library remove` there"),
    })
}

/// The id to put in a catalog request to get the changes that the sending `package` has made. The mapping is its own inverse.
pub(super) fn changes_id(package: PackageId) -> PackageId {
    PackageId(package.0.map(|byte| byte ^ 0x66))
}
