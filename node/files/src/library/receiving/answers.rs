//! The questions between a sender and its receivers beyond those of a push: the sender's wishes, and each receiver's outcome.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_library::{
    attributes::Attributes,
    manifest::PackageId,
    unstable::{Change, Changes, Wishes},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{sleep, timeout};

use crate::library::{Job, LibraryError, Shared, lock, placing::Paused, source::BlobKind};

/// The digest in a catalog request that asks whether a node updates mirrors, and so keeps to a sending's terms and
/// wishes. If so, it answers with an empty blob.
pub(in crate::library) const MIRRORS_QUESTION: [u8; 32] = *b"banyan: are mirrors in place? 1.";
/// Delay before peers are asked again for the attributes of a resumed sending.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Timeout for the wishes and for an outcome.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// What a sending has done at one receiver.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::library) struct Outcome {
    /// The serial of the sending.
    pub(in crate::library) serial: u32,
    pub(in crate::library) changes: Changes,
    /// The absolute path of the file or folder.
    pub(in crate::library) path: String,
    /// The absolute path of the mirror's top.
    pub(in crate::library) top: String,
    /// How the program for arrivals has failed, while it is still owed.
    pub(in crate::library) program_failure: Option<String>,
    /// Of a dry run: the first of the paths that would change.
    pub(in crate::library) listed: Vec<(Change, String)>,
}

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
            let was_pushed = root.saved_purpose(&folder, manifest.id()).is_some_and(|it| it.pushed_by.is_some());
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

    /// Adds to the `attributes` of the sending `package` the wishes of `sender`, if that has any. `None` if it does not
    /// tell them, or has begun another sending meanwhile.
    pub(in crate::library) async fn with_wishes(
        self: &Arc<Self>,
        sender: PeerId,
        package: PackageId,
        attributes: Attributes,
    ) -> Option<Attributes> {
        if !attributes.has_wishes() {
            return Some(attributes);
        }
        let (serial, wishes): (u32, Wishes) = self.ask(sender, wishes_id(package)).await?;
        (attributes.terms()?.serial == serial).then(|| attributes.with_wishes(wishes))
    }

    /// Asks `receiver` what the sending `package` has done there.
    pub(in crate::library) async fn outcome_at(
        self: &Arc<Self>,
        receiver: PeerId,
        package: PackageId,
    ) -> Option<Outcome> {
        self.ask(receiver, outcome_id(package)).await
    }

    async fn ask<T: DeserializeOwned>(self: &Arc<Self>, peer: PeerId, request: PackageId) -> Option<T> {
        let bytes = timeout(ANSWER_TIMEOUT, self.question(peer, BlobKind::Manifest(request))).await.ok()??.ok()?;
        ciborium::de::from_reader_with_recursion_limit(&bytes[..], 8).ok()
    }

    /// The response to a manifest request of `peer` for wishes or for an outcome. `None` if `request` is neither, or
    /// asks for an outcome and `peer` may not push.
    pub(in crate::library) fn sending_blob(&self, peer: &PeerId, request: PackageId) -> Option<Vec<u8>> {
        let (sending, job) = {
            let state = lock(&self.state);
            (state.sendings.get(&wishes_id(request)).cloned(), state.jobs.last_on_package(outcome_id(request)).cloned())
        };
        let mut bytes = Vec::new();
        match (sending, job) {
            (Some(sending), _) => {
                ciborium::into_writer(&(sending.parcel.terms.serial, &sending.parcel.wishes), &mut bytes).ok()?;
            }
            (None, Some(job)) if self.accept.permits(peer) => {
                ciborium::into_writer(lock(&job.outcome).as_ref()?, &mut bytes).ok()?;
            }
            (None, _) => return None,
        }
        Some(bytes)
    }
}

/// The id to put in a manifest request to get the wishes for the sending `package`. The mapping is its own inverse.
fn wishes_id(package: PackageId) -> PackageId {
    PackageId(package.0.map(|byte| byte ^ 0x3c))
}

/// The id to put in a manifest request to get the outcome of the sending `package`. The mapping is its own inverse.
fn outcome_id(package: PackageId) -> PackageId {
    PackageId(package.0.map(|byte| byte ^ 0x66))
}
