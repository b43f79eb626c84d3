//! The queries about transfers beyond those of a push, such as for the sender's options: asks and answers them.
//!
//! A *transfer* is what `banyan send` sends, and a *received folder* is a receiver's copy of it. Receivers answer these
//! queries too, so that a node that was offline can catch up without the sender.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    Description, DescriptionId, INLINE_LINK_LIST_BYTES_MAX, Query, ReceivedFolder, SUMMARIES_MAX, Sender, Summary,
    TransferOptions, attributes::Attributes, cbor, manifest::PackageId, transaction::Receipt,
};
use tokio::time::sleep;

use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    packages::{Content, Held, Local, Paused, now_ms},
    receiver::Receiver,
};

/// Delay before peers are asked again for the attributes of a resumed transfer.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Receiver {
    /// The attributes for the `paused` download of a transfer. If the node stopped before they were saved, waits for
    /// them: otherwise private files would arrive readable for all, and the terms would be lost. `None` if the job is cancelled.
    pub(super) async fn resumed_attributes(
        self: &Arc<Self>,
        job: &Job,
        paused: &Paused,
    ) -> Result<Option<Attributes>, LibraryError> {
        let (root, folder, manifest) = (Arc::clone(&paused.root), paused.folder.clone(), Arc::clone(&paused.manifest));
        let read = move || {
            let was_pushed = root.saved_params(&folder, manifest.id()).is_some_and(|it| it.pushed_by.is_some());
            Ok((root.library.paused_attributes(&folder, &manifest)?, was_pushed))
        };
        let (mut attributes, was_pushed) = self.cx.blocking(read).await?;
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

    /// Fetches the options of `sender`, if it has any, and adds them to the `attributes` of the transfer `package`.
    /// `None` if it does not send them, or has begun another transfer meanwhile.
    pub(in crate::library::receiver) async fn with_options(
        self: &Arc<Self>,
        sender: PeerId,
        package: PackageId,
        attributes: Attributes,
    ) -> Option<Attributes> {
        if !attributes.has_options {
            return Some(attributes);
        }
        let (serial, options): (u32, TransferOptions) =
            self.exchange.ask(sender, Query::TransferOptions(package)).await?;
        (attributes.terms?.serial == serial).then(|| attributes.with_options(options.into_received(now_ms())))
    }

    /// The options for the transfer `package`, with its serial: as its sender, or as a receiver if it was meant for `peer` too.
    pub(crate) fn options_blob(&self, peer: &PeerId, package: PackageId) -> Option<Vec<u8>> {
        if let Some(snapshot) = self.packages.snapshot(package) {
            return Some(cbor::encode(&(snapshot.terms.serial, snapshot.options.clone().into_sent(now_ms()))));
        }
        let Held::Complete { local, .. } = self.packages.held(package)? else { return None };
        let Content::Received(received, _) = &local.content else { return None };
        if !may_pass_on(received, peer) {
            return None;
        }
        Some(cbor::encode(&(received.receipt.attributes.as_ref()?.terms?.serial, told_options(received))))
    }

    /// The description `id`, if an unchanged copy of that transfer is here and may be passed on to `peer`.
    pub(crate) async fn description(&self, peer: &PeerId, id: DescriptionId) -> Option<Description> {
        let mut received_folders = Vec::new();
        for local in self.sent_here().into_iter().filter(|local| id.is_of(local.package())) {
            if let Content::Received(received, _) = &local.content
                && (*peer == self.cx.me
                    || (self.packages.held(local.package()).is_some()
                        && (!received.options.record.is_empty() || may_pass_on(received, peer))))
            {
                received_folders.push((Arc::clone(received), local.title.name.clone()));
            }
        }
        let describe = |(received, title): (Arc<ReceivedFolder>, String)| {
            let attributes = received.receipt.attributes.as_ref()?;
            Some(Description::new(received.receipt.manifest.id(), title, attributes, told_options(&received)))
        };
        let find = move || received_folders.into_iter().filter_map(describe).find(|description| description.id() == id);
        self.cx.spawn_blocking(find).await.ok()?
    }

    /// The reports on this node's standing transfers and their withdrawals.
    pub(crate) async fn reports_blob(&self) -> Option<Vec<u8>> {
        let reports = self.reports().await.ok()?.into_iter().filter(|(duty, _)| duty.record.location().is_some());
        Some(cbor::encode(&reports.map(|(_, report)| report).collect::<Vec<_>>()))
    }

    /// The summaries of the transfers here that may be passed on to `peer`, the newest first.
    pub(crate) fn summaries_blob(&self, peer: &PeerId) -> Vec<u8> {
        let mut summaries = Vec::new();
        for local in self.sent_here() {
            if let Content::Received(received, _) = &local.content
                && may_pass_on(received, peer)
                && self.packages.permits(&local.entry())
                && let Some(sender) = author_of(&received.receipt)
                && let Some(terms) = received.receipt.attributes.as_ref().and_then(|it| it.terms)
            {
                summaries.push(Summary {
                    package: local.package(),
                    name: local.title.name.clone(),
                    into: received.options.into.clone(),
                    sender,
                    serial: terms.serial,
                    age_ms: now_ms().abs_diff(received.begun_ms),
                    sent_ms: received.options.sent_ms,
                    is_whole: local.intact_manifest().is_some(),
                });
            }
        }
        sort::by_key(&mut summaries, |summary| summary.age_ms);
        summaries.truncate(SUMMARIES_MAX);
        cbor::encode(&summaries)
    }

    /// The received folders of all libraries, as they were last scanned.
    pub(super) fn sent_here(&self) -> Vec<Local> {
        let mut sent = Vec::new();
        for root in self.packages.roots() {
            sent.extend(
                root.packages().values().filter(|local| matches!(local.content, Content::Received(..))).cloned(),
            );
        }
        sent
    }
}

/// The options of `received`, as they are passed on.
fn told_options(received: &ReceivedFolder) -> TransferOptions {
    let mut options = TransferOptions { begun_ms: Some(received.begun_ms), ..received.options.clone() };
    if received.generated_files().link_list.len() <= INLINE_LINK_LIST_BYTES_MAX {
        options.link_list.clone_from(&received.generated_files().link_list);
    }
    options.into_sent(now_ms())
}

/// Whether the transfer in `received` has targeted `peer` too, and the record has all that `peer` needs.
fn may_pass_on(received: &ReceivedFolder, peer: &PeerId) -> bool {
    let is_for_all = received.receipt.attributes.as_ref().is_some_and(|it| it.for_all);
    // Without the exclude patterns, a peer would remove what the sender has left out. A start time in the future, after
    // this clock was set back, would make the transfer seem the newest.
    (is_for_all || received.options.meant.contains(peer))
        && !received.options.name.is_empty()
        && received.begun_ms <= now_ms()
}

/// The id of the node that has made the transfer with `receipt`.
pub(super) fn author_of(receipt: &Receipt) -> Option<PeerId> {
    let sender = Sender::of_version(&receipt.title.as_ref()?.version)?;
    receipt.authors.iter().map(|author| author.peer).find(|peer| Sender::of_peer(*peer) == sender)
}
