//! One attempt at a *duty* (what a replicated transfer record asks of this node): fetches a transfer from its other
//! receivers, or deletes a withdrawn one.
//!
//! The record has only the hash of the transfer's *description*, its options and file attributes. Any receiver can supply
//! that.

use std::{pin::pin, sync::Arc};

use banyan_gossip::PeerId;
use banyan_library::{
    Body, Description, DescriptionId, Duty, Permits, Query, Sender, SignedRecord, Subject, Swarm, Task, TransferName,
};
use futures::{StreamExt, stream};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::inspection::withdrawn_received;
use crate::library::{
    error::LibraryError,
    exchange::TICK_INTERVAL,
    jobs::{Kind, Recorded},
    packages::{Content, now_ms},
    receiver::Receiver,
};

/// Maximum number of sources that one attempt asks for the description, and how many of them at a time.
const ASKED_MAX: (usize, usize) = (16, 2);

impl Receiver {
    /// The live peers that are known to have the content of `record`, in random order. Those that have only a part come last.
    pub(super) fn sources_for(&self, record: &SignedRecord) -> Vec<PeerId> {
        let (mut whole, mut partial): (Vec<PeerId>, Vec<PeerId>) = match &record.body {
            Body::Standing(standing) => {
                let Swarm { seeders, fetchers } = self.packages.swarm(standing.package);
                (seeders.into_iter().collect(), fetchers.into_iter().collect())
            }
            Body::Missed(missed) => {
                let members = self.packages.members();
                (missed.holders.iter().copied().filter(|holder| members.contains(holder)).collect(), Vec::new())
            }
            Body::Withdrawn(_) | Body::Receiver(_) => return Vec::new(),
        };
        fastrand::shuffle(&mut whole);
        fastrand::shuffle(&mut partial);
        [whole, partial].concat()
    }

    /// Works on `duty` until that ends, or is `unwanted`.
    pub(super) async fn carry_out(
        self: &Arc<Self>,
        duty: &Duty,
        unwanted: &CancellationToken,
    ) -> Result<(), LibraryError> {
        let record = &duty.record;
        match (duty.task, &record.body) {
            (Task::Hold, Body::Standing(standing)) => {
                self.fetch_recorded(record, (standing.description, standing.permits), unwanted).await
            }
            (Task::CatchUp, Body::Missed(missed)) => {
                self.fetch_recorded(record, (missed.description, missed.permits), unwanted).await
            }
            (Task::Delete, _) => self.delete_withdrawn(Arc::clone(record)).await,
            _ => Ok(()),
        }
    }

    /// Stops the download on `subject` if it waits for a source. It may be of an earlier revision, which all sources have
    /// replaced or deleted.
    fn stop_waiting_download(&self, subject: &Subject) {
        if let Some(earlier) = self.jobs.on_subject(subject).filter(|job| job.is_waiting()) {
            earlier.withdraw();
        }
    }

    /// Fetches the transfer of `record` as if its sender pushed it.
    async fn fetch_recorded(
        self: &Arc<Self>,
        record: &SignedRecord,
        (id, permits): (DescriptionId, Permits),
        unwanted: &CancellationToken,
    ) -> Result<(), LibraryError> {
        let no_source = || LibraryError::NoSource("an unchanged copy".to_owned());
        let described = unwanted.run_until_cancelled(self.fetch_description(record, id));
        let mut description =
            self.cx.stop.run_until_cancelled(described).await.flatten().flatten().ok_or_else(no_source)?;
        description.options = description.options.into_received(now_ms());
        description.options.version = record.version;
        description.options.record = if record.standing().is_some() { record.bytes().to_vec() } else { Vec::new() };

        let transfer_name =
            TransferName { name: description.title.clone(), sender: Sender::of_peer(record.signer), is_dry_run: false };
        let subject = Subject::Transfer(transfer_name);
        let job = if record.standing().is_some() {
            self.stop_waiting_download(&subject);
            self.jobs.begin(Kind::Update, description.package, subject, None)?
        } else {
            // If the attempt ended as busy, a later part would overtake this transfer.
            self.jobs.enqueue(Kind::Update, description.package, subject)?
        };
        job.options.get_or_init(|| description.options.clone());
        job.recorded.get_or_init(|| Recorded { sender: record.signer, description, permits });
        if record.standing().is_none() {
            // No catalog lists what was sent to some nodes only.
            job.note_offered_by(self.sources_for(record));
        }

        let last_scan = || match self.packages.find_local(job.package).ok()?.2.content {
            Content::Received(_, audit) => Some(audit),
            _ => None,
        };
        let fetch = async {
            self.wait_for_turn(&job).await?;
            self.fetch_or_repair(&job, false).await
        };
        let (mut fetching, first_scan, mut given_up) = (pin!(fetch), last_scan(), None);
        let result = loop {
            tokio::select! {
                result = &mut fetching => break result,
                () = sleep(TICK_INTERVAL) => {}
            }
            if job.is_waiting() && job.pusher().is_none() {
                if record.standing().is_none() && self.sources_for(record).is_empty() {
                    given_up = Some(no_source());
                } else if last_scan().map(|audit| Arc::as_ptr(&audit)) != first_scan.as_ref().map(Arc::as_ptr) {
                    // The user may have put the missing files back. The next attempt looks again.
                    given_up = Some(LibraryError::Busy(format!("{} has changed here", job.name)));
                }
            }
            if given_up.is_some() || unwanted.is_cancelled() {
                job.withdraw();
            }
        };
        job.end(result.clone());
        self.exchange.announce();
        result.map_err(|error| given_up.unwrap_or(error))
    }

    /// Gets the description `id` from a copy here, or from a source of `record`.
    async fn fetch_description(self: &Arc<Self>, record: &SignedRecord, id: DescriptionId) -> Option<Description> {
        if let Some(own) = self.description(&self.cx.me, id).await {
            return Some(own);
        }
        let mut sources = self.sources_for(record);
        sources.truncate(ASKED_MAX.0);
        let ask = |peer| self.exchange.ask::<Description>(peer, Query::Description(id));
        let mut answers = stream::iter(sources).map(ask).buffer_unordered(ASKED_MAX.1);
        while let Some(answer) = answers.next().await {
            if let Some(description) = answer.filter(|description| description.id() == id) {
                return Some(description);
            }
        }
        None
    }

    async fn delete_withdrawn(self: &Arc<Self>, withdrawal: Arc<SignedRecord>) -> Result<(), LibraryError> {
        let roots = self.packages.writable_roots()?;
        let (searched, record) = (roots.clone(), Arc::clone(&withdrawal));
        let found = self.cx.blocking(move || Ok(withdrawn_received(&searched, &record))).await?;
        let Some((root, received)) = found else { return Ok(()) };
        let Some(title) = &received.receipt.title else { return Ok(()) };
        let subject = Subject::of_title(&title.name, &title.version);
        self.stop_waiting_download(&subject);
        let job = self.jobs.begin(Kind::Remove, received.receipt.manifest.id(), subject, None)?;
        let delete = async {
            let _folder_lock = self.lock_folder_for(&job, (&root, &received.location.top)).await?;
            let (receiver, job) = (Arc::clone(self), Arc::clone(&job));
            // Another transfer may have been committed meanwhile.
            let delete = move |_: &_| match withdrawn_received(&roots, &withdrawal) {
                Some((root, received)) => receiver.remove(&root, &received.location.top, &job, false),
                None => Ok(()),
            };
            root.operate(&self.cx, delete).await
        };
        let result = delete.await;
        self.packages.refresh();
        job.end(result.clone());
        result
    }
}
