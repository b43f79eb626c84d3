//! The end of receiving a sending: commits the update, serves the inbox and the program for arrivals, and notes the outcome.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use banyan_library::{
    transaction::{Listing, TransactionError},
    unstable::{Applied, Changes, Effects, Made, Refusal, Removal, Survey, Update, Wishes},
};
use banyan_system::{logging, text::some_of};
use tokio::sync::OwnedMutexGuard;

use super::{Attempt, Coming, Destination, Fetched, Outcome};
use crate::library::{
    Job, LibraryError, Phase, Root, Shared,
    arrival::Debt,
    inbox::{has_other_names, note_link_in_inbox},
    lock,
};

/// Maximum number of inner mirrors that a message names.
const NAMED_MAX: usize = 5;

/// Plans the update of the mirror at `to`. `None` if a file that the download has left out has changed. Blocks.
pub(super) fn plan(
    coming: &Coming,
    to: &Destination,
    made: Made,
    known: (&mut Survey, Option<&BTreeMap<usize, String>>),
    keep_going: &dyn Fn() -> bool,
) -> Result<Option<Update>, LibraryError> {
    let at = (&to.site, to.earlier.as_deref(), &to.root.mirrors_within(&to.site.top));
    match to.root.library.plan(at, (&coming.receipt, made), known, &mut |_| keep_going()) {
        Ok(Ok(update)) if !update.overlaps().is_empty() && !coming.wishes().adopt => {
            Err(LibraryError::NotOwned(format!(
                "its folder holds {}, sent separately: --exclude leaves that alone, and --adopt takes it over",
                some_of(update.overlaps(), NAMED_MAX, ", ")
            )))
        }
        Ok(Ok(update)) => Ok(Some(update)),
        Ok(Err(refusal)) => Err(refused(refusal, coming)),
        Err(TransactionError::Incomplete(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The error for a refused sending. A sender without terms has no flag that would help.
fn refused(refusal: Refusal, coming: &Coming) -> LibraryError {
    LibraryError::Removal(match coming.attributes().terms() {
        Some(_) => refusal.to_string(),
        None => format!("{refusal}; upgrade the sender and use --delete, or first run `banyan library remove` there"),
    })
}

/// Remarks on removals that wait, and on the inner mirrors that `update` takes over. `verb` gives the tense of that.
pub(super) fn remark_on(job: &Job, update: &Update, verb: &str) {
    if update.postpones_removals() {
        job.add_remark(
            "what the source has lost stays until the paths that are left out arrive or are excluded".to_owned(),
        );
    }
    if !update.overlaps().is_empty() {
        job.add_remark(format!("it {verb} over {}, sent separately", some_of(update.overlaps(), NAMED_MAX, ", ")));
    }
}

/// Forgets the inner mirrors that `update` reaches into. Blocks.
fn take_over(job: &Job, to: &Destination, update: &Update) -> Result<(), LibraryError> {
    to.root.forget_mirrors_in(update.record(), update.overlaps())?;
    remark_on(job, update, "has taken");
    Ok(())
}

impl Coming {
    /// The beginning of the remark on old copies.
    pub(super) fn what_makes_way(&self) -> &'static str {
        match self.attributes().removal() {
            Removal::Never => "what was changed there, or in the way,",
            Removal::Guarded | Removal::Allowed => "what was changed there",
        }
    }

    /// The absolute path of the file or folder at `to`.
    fn path_at(&self, to: &Destination) -> PathBuf {
        let source = self.attributes().source_in_package(self.name());
        to.root.path.join(to.site.place(to.site.path(&source).unwrap_or_default()))
    }

    /// Gives the job the outcome that the sender asks for, and the remark on a name that was taken.
    pub(super) fn note_outcome(&self, job: &Job, to: &Destination, outcome: Outcome) {
        if let Some(name) = &to.avoided {
            job.add_remark(format!("it has another {name}, which --adopt updates unless that is a package"));
        }
        let serial = self.attributes().terms().map_or(0, |terms| terms.serial);
        let path = self.path_at(to).display().to_string();
        let top = to.root.path.join(&to.site.top).display().to_string();
        *lock(&job.outcome) = Some(Outcome { serial, path, top, ..outcome });
    }
}

impl Shared {
    /// Ends the job if the mirror holds the sending, and lacks at most its modes and dates. Returns whether it does.
    pub(super) async fn commit_shallow(
        self: &Arc<Self>,
        job: &Arc<Job>,
        coming: &Coming,
        to: &Destination,
    ) -> Result<bool, LibraryError> {
        if !to.has_had(coming) {
            return Ok(false);
        }
        let Some(made) = coming.known_made(to) else { return Ok(false) };
        let turn = self.turn_for(job, (&to.root, &to.site.top)).await?;
        let (shared, running, known, at) = (Arc::clone(self), Arc::clone(job), coming.clone(), to.clone());
        let touch_up = move |root: &Root| {
            let keep_going = || !running.cancel.is_cancelled() && !shared.stop.is_cancelled();
            let update = plan(&known, &at, made, (&mut Survey::default(), None), &keep_going)?;
            let Some(update) = update.filter(Update::is_shallow) else { return Ok(None) };
            let is_change = update.changes().is_any();
            if is_change {
                shared.owe_for(&running, &known, &at)?;
            }
            take_over(&running, &at, &update)?;
            let mut effects = record(root, root.library.touch_up(update)?);
            // The sender may not have heard the outcome of its command, as after a restart.
            if !is_change
                && let Some(before) = at.earlier.as_ref().and_then(|it| it.receipt.attributes.as_ref())
                && let Some(told) = before.changes_of(known.attributes())
            {
                effects.changes = told;
            }
            Ok::<_, LibraryError>(Some(effects))
        };
        let Some(committed) = to.root.operate(self, touch_up).await? else { return Ok(false) };
        let bytes = coming.receipt.manifest.bytes();
        job.set_bytes(bytes, bytes);
        job.note([format!("{} {} is here already", job.name, job.version)]);
        self.conclude(job, (coming, to), committed, turn).await.map(|()| true)
    }

    /// Commits the complete download `fetched`, which was made for the mirror at `planned`.
    pub(super) async fn commit(
        self: &Arc<Self>,
        job: &Arc<Job>,
        coming: Coming,
        planned: Destination,
        fetched: Fetched,
    ) -> Result<Attempt, LibraryError> {
        let turn = self.turn_for(job, (&planned.root, &planned.site.top)).await?;
        job.set_running(Phase::Committing);
        let (shared, running, known) = (Arc::clone(self), Arc::clone(job), coming.clone());
        let root = Arc::clone(&planned.root);
        let commit = move |root: &Root| {
            let Fetched { mut download, work, in_place, mut survey } = fetched;
            if running.first_offer.get().is_some() {
                download.set_attributes(known.attributes())?;
            }
            // Another sending or a user may have taken the place meanwhile.
            let to = Destination::choose(&shared.writable_roots()?, &known)?;
            if to.site != planned.site || !Arc::ptr_eq(&to.root, &planned.root) {
                return Ok(None);
            }
            let made = download.seal()?;
            let keep_going = || !running.cancel.is_cancelled() && !shared.stop.is_cancelled();
            let coming = shared.without_hidden_copies(known, &to);
            let Some(update) = plan(&coming, &to, made, (&mut survey, Some(&in_place)), &keep_going)? else {
                return Ok(None);
            };
            if !keep_going() {
                return Err(LibraryError::Cancelled);
            }
            if update.changes().is_any() || !to.has_had(&coming) {
                shared.owe_for(&running, &coming, &to)?;
            }
            take_over(&running, &to, &update)?;
            let committed = record(root, download.commit_update(update)?);
            if let Err(error) = root.save_purpose(&work, None) {
                logging::warn!(name = running.name, %error, "cannot note that a download has ended");
            }
            Ok(Some((to, committed)))
        };
        let Some((to, committed)) = root.operate(self, commit).await? else { return Ok(Attempt::Overtaken) };
        lock(&self.state).partials.remove(&job.package);
        let Changes { added, changed, removed, .. } = committed.changes;
        job.note([format!("received {}: {added} added, {changed} changed, {removed} removed", job.name)]);
        self.conclude(job, (&coming, &to), committed, turn).await.map(|()| Attempt::Done)
    }

    /// Lets a single file be replaced without an old copy if the inbox shares it. The user's changes stay there.
    pub(super) fn without_hidden_copies(&self, mut coming: Coming, to: &Destination) -> Coming {
        if self.inbox.is_some() && to.earlier.as_ref().is_some_and(|earlier| has_other_names(&to.root, earlier)) {
            let wishes = Wishes { overwrite: true, ..coming.wishes().clone() };
            coming.receipt.attributes = Some(coming.attributes().clone().with_wishes(wishes));
        }
        coming
    }

    /// Records that the program for arrivals is owed for `coming`, if that was pushed. Blocks.
    fn owe_for(&self, job: &Job, coming: &Coming, to: &Destination) -> Result<(), LibraryError> {
        match coming.pushed_by {
            Some(sender) => self.owe(&to.root, Debt::new(job, &to.site.top, sender)),
            None => Ok(()),
        }
    }

    /// Tells of the update, puts a single file into the inbox, and runs the program for arrivals if that is owed.
    async fn conclude(
        self: &Arc<Self>,
        job: &Arc<Job>,
        (coming, to): (&Coming, &Destination),
        Effects { changes, set_aside, faults, postpones_removals }: Effects,
        turn: OwnedMutexGuard<()>,
    ) -> Result<(), LibraryError> {
        self.refresh();
        coming.note_outcome(job, to, Outcome { changes, ..Outcome::default() });
        if let Some(remark) = set_aside.after(&format!("{} is now", coming.what_makes_way())) {
            job.note(job.view().note.into_iter().chain([remark.clone()]));
            job.add_remark(remark);
        }
        let (shared, running, coming, at) = (Arc::clone(self), Arc::clone(job), coming.clone(), to.clone());
        let deliver = move || {
            if let Some(text) = faults.after("the rest has arrived, but not") {
                // The program must not run on a part. The sending that completes the folder owes it anew.
                at.root.strike_debt(&at.site.top, running.package)?;
                return Err(failure(&running, text, postpones_removals));
            }
            let keep_going = || !running.cancel.is_cancelled() && !shared.stop.is_cancelled();
            let owe = || shared.owe_for(&running, &coming, &at);
            let delivered = shared.deliver((&at.root, &at.site.top), coming.wishes().overwrite, (&owe, &keep_going))?;
            let Some(delivered) = delivered else { return Ok(false) };
            delivered.tell(&running, "is now");
            running.delivered.get_or_init(|| delivered.place);
            Ok(delivered.is_new)
        };
        if self.blocking(deliver).await? {
            let top = to.site.top.clone();
            to.root.operate(self, move |root| note_link_in_inbox(root, &top)).await;
        }
        self.pay_for(job, (&to.root, &to.site.top), turn).await;
        Ok(())
    }
}

/// Lets `root` list the mirror that an update has left. Blocks.
fn record(root: &Root, Applied { mirror, effects }: Applied) -> Effects {
    root.set_mirror(Arc::new(mirror), effects.faults == Listing::default());
    effects
}

/// The error with `text` on the paths that fail. It carries the job's remarks, for which the sender asks only after a success.
pub(super) fn failure(job: &Job, mut text: String, postpones_removals: bool) -> LibraryError {
    if postpones_removals {
        text += "; until then, what the source has lost stays";
    }
    let remark = job.remark();
    LibraryError::Io(if remark.is_empty() { text } else { format!("{text}; {remark}") })
}
