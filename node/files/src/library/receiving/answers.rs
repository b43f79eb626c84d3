//! The questions between a sender and its receivers beyond those of a push: the sender's wishes, and each receiver's outcome.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_library::{
    attributes::Attributes,
    manifest::PackageId,
    unstable::{Change, Changes, LINK_LIST_TOLD_BYTES_MAX, Question, Wishes},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{sleep, timeout};

use crate::library::{
    Job, LibraryError, Phase, Shared,
    held::Held,
    lock,
    placing::Paused,
    root::{Content, now_ms},
};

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
                job.set_waiting(Phase::Manifest);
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
        let (serial, wishes): (u32, Wishes) = self.ask(sender, Question::Wishes(package)).await?;
        (attributes.terms()?.serial == serial).then(|| attributes.with_wishes(wishes.heard(now_ms())))
    }

    /// Asks `receiver` what the sending `package` has done there.
    pub(in crate::library) async fn outcome_at(
        self: &Arc<Self>,
        receiver: PeerId,
        package: PackageId,
    ) -> Option<Outcome> {
        self.ask(receiver, Question::Outcome(package)).await
    }

    pub(super) async fn ask<T: DeserializeOwned>(self: &Arc<Self>, peer: PeerId, question: Question) -> Option<T> {
        let bytes = timeout(ANSWER_TIMEOUT, self.question(peer, question)).await.ok()??.ok()?;
        ciborium::de::from_reader_with_recursion_limit(&bytes[..], 8).ok()
    }

    /// The wishes for the sending `package`, with its serial: as its sender, or as a receiver of what was for all nodes.
    pub(in crate::library) fn wishes_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        let sending = lock(&self.state).sendings.get(&package).cloned();
        if let Some(sending) = sending {
            return encode(&(sending.parcel.terms.serial, sending.parcel.wishes.clone().told(now_ms())));
        }
        let Held::Complete { local, .. } = self.held(package).filter(Held::is_for_all)? else { return None };
        let Content::Sent(mirror, _) = &local.content else { return None };
        // Without the patterns, a peer would remove what the sender has left out. After this clock was set back, the
        // sending would pass for the newest.
        if mirror.wishes.name.is_empty() || mirror.begun_ms > now_ms() {
            return None;
        }
        let mut wishes = Wishes { begun_ms: Some(mirror.begun_ms), ..mirror.wishes.clone() };
        if mirror.all_made().link_list.len() <= LINK_LIST_TOLD_BYTES_MAX {
            wishes.link_list.clone_from(&mirror.all_made().link_list);
        }
        encode(&(mirror.receipt.attributes.as_ref()?.terms()?.serial, wishes.told(now_ms())))
    }

    /// What the sending `package` has done here.
    pub(in crate::library) fn outcome_blob(&self, package: PackageId) -> Option<Vec<u8>> {
        let job = lock(&self.state).jobs.last_on_package(package).cloned()?;
        encode(lock(&job.outcome).as_ref()?)
    }
}

fn encode(answer: &impl Serialize) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    ciborium::into_writer(answer, &mut bytes).ok().map(|()| bytes)
}
