//! The last phase of receiving a transfer: commits the update, delivers to the inbox, runs the on-arrival program, and
//! records the outcome.
//!
//! The update changes a *received folder*, the place in a shared folder that `banyan send` keeps up to date. If the disk is
//! too small for all new files at once, they are fetched and committed in several *instalments*.

use std::{path::PathBuf, sync::Arc};

use banyan_library::{
    AfterAttempt, Applied, Changes, Effects, GeneratedFiles, HashCache, Outcome, TransferOptions, Unfetched, Update,
    transaction::TransactionError,
};
use banyan_system::{lock, logging};
use tokio::sync::OwnedMutexGuard;

use super::{
    Fetched, Incoming, SharedProgress,
    answers::author_of,
    destination::{Destination, superseded},
    preparing::Progress,
};
use crate::fs_store::text_of;
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    packages::{Root, hop_on_disk},
    receiver::{
        Receiver,
        arrival::PendingRun,
        inbox::{has_other_names, note_link_in_inbox},
    },
};

/// The beginning of the remark on old copies.
pub(super) const WHAT_MAKES_WAY: &str = "what was changed there, or in the way,";

/// The end of a commit.
enum Committed {
    All(Destination),
    /// Only an instalment was committed, or nothing if the received folder has changed during the download.
    Less(AfterAttempt),
}

/// Plans the update of the received folder at `to`. `None` if a file that the download has left out has changed. Blocks.
pub(super) fn plan(
    incoming: &Incoming,
    to: &Destination,
    made: GeneratedFiles,
    known: (&mut HashCache, Option<&Unfetched>),
    job: &Job,
) -> Result<Option<Update>, LibraryError> {
    match to.root.library.plan(to.at(), (&incoming.receipt, made), known, &mut |_| job.keep_going()) {
        Ok(mut update) => {
            update.check_links(&text_of(to.root.path.as_os_str()).unwrap_or_default(), &hop_on_disk);
            // A revision that no node can store must not replace the one in effect.
            if !incoming.options().record.is_empty()
                && let Some(text) =
                    update.dead_links().after("these links would lead nowhere; send it with --copy-unsafe-links:")
            {
                return Err(LibraryError::BadPackage(text));
            }
            to.check_parts(incoming, update.overlaps())?;
            match update.overlaps().iter().map(|top| &to.inner[top]).find(|part| incoming.is_older_than(part)) {
                Some(newer) => Err(superseded(&to.root, newer)),
                None => Ok(Some(update)),
            }
        }
        Err(TransactionError::Incomplete(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Passes the remarks of `update` on to the sender.
pub(super) fn remark_on(job: &Job, update: &Update) {
    for remark in update.remarks() {
        job.add_remark(remark.clone());
    }
}

impl Incoming {
    /// The absolute path of the file or folder at `to`.
    fn path_at(&self, to: &Destination) -> PathBuf {
        let source = self.attributes().source_in_package(self.name());
        to.root.path.join(to.location.place(to.location.path(&source).unwrap_or_default()))
    }

    /// Gives the job the outcome that the sender asks for.
    pub(super) fn note_outcome(&self, job: &Job, to: &Destination, outcome: Outcome) {
        let serial = self.attributes().terms.map_or(0, |terms| terms.serial);
        let path = self.path_at(to).display().to_string();
        let top = to.root.path.join(&to.location.top).display().to_string();
        let earlier_sender = job.earlier_sender.get().copied().flatten();
        job.findings().outcome = Some(Outcome { serial, path, top, earlier_sender, ..outcome });
    }
}

impl Receiver {
    /// Ends the job if the received folder holds the transfer, and lacks at most its modes and dates. Returns whether it does.
    pub(super) async fn commit_shallow(
        self: &Arc<Self>,
        job: &Arc<Job>,
        incoming: &Incoming,
        to: &Destination,
    ) -> Result<bool, LibraryError> {
        if !to.has_had(incoming) {
            return Ok(false);
        }
        let Some(made) = incoming.known_made(to) else { return Ok(false) };
        let folder_lock = self.lock_folder_for(job, (&to.root, &to.location.top)).await?;
        let (receiver, running, known, at) = (Arc::clone(self), Arc::clone(job), incoming.clone(), to.clone());
        let apply_metadata = move |root: &Root| {
            // Another transfer may have been committed meanwhile.
            let again = at.chosen_again(&receiver.packages.writable_roots()?, &known)?;
            let Some(at) = again.filter(|to| to.has_had(&known)) else { return Ok(None) };
            let update = plan(&known, &at, made, (&mut HashCache::default(), None), &running)?;
            let Some(update) = update.filter(Update::is_shallow) else { return Ok(None) };
            let is_change = update.changes().is_any();
            if is_change {
                receiver.add_pending_run_for(&running, &known, &at)?;
            }
            root.forget_received_in(update.record(), update.overlaps())?;
            remark_on(&running, &update);
            let mut effects = record(root, root.library.apply_metadata(update)?, true);
            // The sender may not have heard the outcome of its command, as after a restart.
            if !is_change
                && let Some(before) = at.earlier.as_ref().and_then(|it| it.receipt.attributes.as_ref())
                && let Some(told) = before.changes_of(known.attributes())
            {
                effects.changes = told;
            }
            Ok::<_, LibraryError>(Some(effects))
        };
        let Some(committed) = to.root.operate(&self.cx, apply_metadata).await? else { return Ok(false) };
        let bytes = incoming.receipt.manifest.bytes();
        job.set_bytes(bytes, bytes);
        job.note([format!("{} {} is here already", job.name, job.version)]);
        self.conclude(job, (incoming, to), committed, folder_lock).await.map(|()| true)
    }

    /// Carries out the removals of the transfer ahead of its download, which leaves out the `unfetched` files.
    pub(super) async fn remove_in_advance(
        self: &Arc<Self>,
        job: &Arc<Job>,
        (incoming, planned): (Incoming, Destination),
        unfetched: Unfetched,
        progress: &SharedProgress,
    ) -> Result<AfterAttempt, LibraryError> {
        let _folder_lock = self.lock_folder_for(job, (&planned.root, &planned.location.top)).await?;
        let (receiver, job, progress) = (Arc::clone(self), Arc::clone(job), Arc::clone(progress));
        let root = Arc::clone(&planned.root);
        let clear = move |root: &Root| {
            let mut progress = lock(&progress);

            if let Some(to) = planned.chosen_again(&receiver.packages.writable_roots()?, &incoming)?
                && let Some(made) = incoming.known_made(&to)
                && let Some(update) = plan(&incoming, &to, made, (&mut progress.survey, None), &job)?
            {
                let changes = root.library.remove_in_advance(update, &unfetched)?;
                return Ok(progress.reception.handle_cleared(changes));
            }
            Ok(progress.reception.handle_conflict())
        };
        root.operate(&self.cx, clear).await
    }

    /// Commits the complete download `fetched`, which was made for the received folder at `planned`.
    pub(super) async fn commit(
        self: &Arc<Self>,
        job: &Arc<Job>,
        (incoming, planned): (Incoming, Destination),
        fetched: Fetched,
        progress: &SharedProgress,
    ) -> Result<AfterAttempt, LibraryError> {
        let folder_lock = self.lock_folder_for(job, (&planned.root, &planned.location.top)).await?;
        job.set_running(Phase::Committing);
        let (receiver, running, known, so_far) =
            (Arc::clone(self), Arc::clone(job), incoming.clone(), Arc::clone(progress));
        let root = Arc::clone(&planned.root);
        let commit = move |_: &Root| receiver.commit_download(&running, (known, &planned), fetched, &mut lock(&so_far));
        let to = match root.operate(&self.cx, commit).await? {
            Committed::All(to) => to,
            Committed::Less(sequel) => return Ok(sequel),
        };
        self.packages.remove_partial(job.package);
        let effects = lock(progress).reception.take_effects();
        let Changes { added, changed, removed, .. } = effects.changes;
        job.note([format!("received {}: {added} added, {changed} changed, {removed} removed", job.name)]);
        self.conclude(job, (&incoming, &to), effects, folder_lock).await.map(|()| AfterAttempt::Done)
    }

    /// The part of [`Self::commit`] during which nothing else changes the root. Blocks.
    fn commit_download(
        &self,
        job: &Job,
        (incoming, planned): (Incoming, &Destination),
        Fetched { mut download, work, unfetched }: Fetched,
        progress: &mut Progress,
    ) -> Result<Committed, LibraryError> {
        if job.first_offer.get().is_some() {
            download.set_attributes(incoming.attributes())?;
        }
        let Some(to) = planned.chosen_again(&self.packages.writable_roots()?, &incoming)? else {
            return Ok(Committed::Less(progress.reception.handle_conflict()));
        };
        to.check_users_folder(&incoming, &unfetched)?;
        let made = download.seal()?;

        let incoming = self.without_hidden_copies(incoming, &to);
        let Some(update) = plan(&incoming, &to, made, (&mut progress.survey, Some(&unfetched)), job)? else {
            return Ok(Committed::Less(progress.reception.handle_conflict()));
        };
        if !job.keep_going() {
            return Err(LibraryError::Cancelled);
        }
        let is_last = progress.reception.is_last(&unfetched);
        if is_last {
            if update.changes().is_any() || progress.reception.has_begun() || !to.has_had(&incoming) {
                self.add_pending_run_for(job, &incoming, &to)?;
            }
            remark_on(job, &update);
        }
        to.root.forget_received_in(update.record(), update.overlaps())?;
        let applied = match download.commit_update(update) {
            Err(TransactionError::Incomplete(_)) => return Ok(Committed::Less(progress.reception.handle_conflict())),
            applied => applied?,
        };
        let effects = record(&to.root, applied, unfetched.deferred.is_empty());
        if let Err(error) = to.root.save_params(&work, None) {
            logging::warn!(name = job.name, %error, "cannot record that a download has ended");
        }
        let files = (0..incoming.receipt.manifest.files().len()).filter(|file| incoming.is_from_source(*file));
        Ok(match progress.reception.handle_committed(&unfetched, files, effects) {
            AfterAttempt::Done => Committed::All(to),
            sequel => Committed::Less(sequel),
        })
    }

    /// Lets a single file be replaced without an old copy if the inbox shares it. The user's changes stay there.
    pub(super) fn without_hidden_copies(&self, mut incoming: Incoming, to: &Destination) -> Incoming {
        if self.inbox.is_some() && to.earlier.as_ref().is_some_and(|earlier| has_other_names(&to.root, earlier)) {
            let options = TransferOptions { overwrite: true, ..incoming.options().clone() };
            incoming.receipt.attributes = Some(incoming.attributes().clone().with_options(options));
        }
        incoming
    }

    /// Records a pending run of the on-arrival program for `incoming`, if that was pushed or is caught up with. Blocks.
    fn add_pending_run_for(&self, job: &Job, incoming: &Incoming, to: &Destination) -> Result<(), LibraryError> {
        // A job that has resumed after a restart has only the options that were saved.
        let is_missed = job.options.get().is_some() || (!incoming.options().name.is_empty() && !to.has_had(incoming));
        let missed = if is_missed { author_of(&incoming.receipt) } else { None };
        match incoming.pushed_by.or(missed) {
            Some(sender) => self.add_pending_run(&to.root, PendingRun::new(job, &to.location.top, sender)),
            None => Ok(()),
        }
    }

    /// Reports the update, puts a single file into the inbox, and runs the on-arrival program if a run is pending.
    async fn conclude(
        self: &Arc<Self>,
        job: &Arc<Job>,
        (incoming, to): (&Incoming, &Destination),
        effects: Effects,
        folder_lock: OwnedMutexGuard<()>,
    ) -> Result<(), LibraryError> {
        let (shortfall, stayed) = (effects.shortfall("has arrived"), effects.remark_on_stayed());
        let Effects { changes, set_aside, postpones_removals, .. } = effects;
        self.packages.refresh();
        incoming.note_outcome(job, to, Outcome { changes, ..Outcome::default() });
        for remark in [set_aside.after(&format!("{WHAT_MAKES_WAY} is now")), stayed].into_iter().flatten() {
            job.note(job.view().note.into_iter().chain([remark.clone()]));
            job.add_remark(remark);
        }
        let (receiver, running, incoming, at) = (Arc::clone(self), Arc::clone(job), incoming.clone(), to.clone());
        let deliver = move || {
            if let Some(text) = shortfall {
                // The program must not run on an incomplete folder. The transfer that completes it records the run again.
                at.root.remove_pending_run(&at.location.top, running.package)?;
                return Err(failure(&running, text, postpones_removals));
            }
            let keep_going = || running.keep_going();
            let add_pending_run = || receiver.add_pending_run_for(&running, &incoming, &at);
            let delivered = receiver.deliver(
                (&at.root, &at.location.top),
                incoming.options().overwrite,
                (&add_pending_run, &keep_going),
            )?;
            let Some(delivered) = delivered else { return Ok(false) };
            delivered.tell(&running, "is now");
            running.delivered.get_or_init(|| delivered.place);
            Ok(delivered.is_new)
        };
        if self.cx.blocking(deliver).await? {
            let top = to.location.top.clone();
            to.root.operate(&self.cx, move |root| note_link_in_inbox(root, &top)).await;
        }
        self.run_program_for(job, (&to.root, &to.location.top), folder_lock).await
    }
}

/// Lets `root` list the received folder that an update has left, which `has_all` files unless some were deferred. Blocks.
fn record(root: &Root, Applied { received, effects }: Applied, has_all: bool) -> Effects {
    root.set_received(Arc::new(received), has_all && effects.is_whole());
    effects
}

/// The error with `text` on the paths that fail.
pub(crate) fn failure(job: &Job, mut text: String, postpones_removals: bool) -> LibraryError {
    if postpones_removals {
        text += "; until then, files that were removed from the source are kept";
    }
    LibraryError::Io(job.with_remarks(text))
}
