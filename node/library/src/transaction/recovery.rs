//! Crash recovery: committed transactions are finished, the others rolled back.
//!
//! The *intent* is an operation's commit record. `new/` and `old/` hold the incoming and the outgoing version in its work folder.

use super::{
    Area, Intent, Library, Report, TransactionError, Work,
    carry::{self, KeepRule, Move},
    intent,
    intent::Target,
    layout, legacy,
};
use crate::{
    manifest::PackageId,
    store::{Kind, Store, StoreError, parent, path_of, read_all, remove_tree},
    version_file::{VERSION_FILE, VERSION_FILE_BYTES_MAX},
};

/// The interrupted operations found at start-up.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The outcome for each recovered package, as (folder name, outcome).
    pub done: Vec<(String, Recovery)>,
    /// The packages whose recovery failed, as (folder name, error). Recovery is retried before the package's next operation.
    pub failed: Vec<(String, TransactionError)>,
}

/// The outcome of recovering an interrupted operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// The operation was committed, and is now finished.
    Finished(Intent),
    /// The operation was not committed, and was rolled back.
    Undone,
    /// A download that can be resumed.
    Download(PackageId),
}

impl<S: Store> Library<S> {
    pub(super) fn recover(&self) -> Result<Recovered, TransactionError> {
        let mut recovered = Recovered::default();
        for area in Area::ALL {
            let entries = match self.store.list(area.dir()) {
                Err(error) if error.is_not_found() => continue,
                entries => entries?,
            };
            for entry in entries {
                let outcome = match layout::check_name(&entry.name) {
                    Ok(()) if entry.nameable => self.recover_work(&Work::new(area, &entry.name)),
                    _ => Err(TransactionError::Name(entry.name.clone())),
                };
                match outcome {
                    Ok(outcome) => recovered.done.extend(outcome.map(|done| (entry.name, done))),
                    Err(error) => recovered.failed.push((entry.name, error)),
                }
            }
        }
        Ok(recovered)
    }

    /// Finishes or rolls back the interrupted operation in an idle work folder. `None` if there is none.
    pub(super) fn recover_work(&self, work: &Work) -> Result<Option<Recovery>, TransactionError> {
        match self.store.metadata(&work.dir)? {
            None => return Ok(None),
            Some(metadata) if metadata.kind == Kind::Dir => {}
            Some(_) => return Err(TransactionError::NotOwned(work.dir.clone())),
        }
        if let Some(applied) = self.finish_update(work)? {
            let new = Some(applied.received.receipt.manifest.id());
            return Ok(Some(Recovery::Finished(Intent { target: Target::Package, old: None, new })));
        }
        if let Some(intent) = intent::read(&self.store, &work.intent())? {
            self.finish(work, intent, true)?;
            return Ok(Some(Recovery::Finished(intent)));
        }
        if self.store.metadata(&work.old())?.is_some() {
            // The library cannot have left this `old/`: it creates `old/` only after the intent,
            // and removes it before the intent.
            return Err(TransactionError::NotOwned(work.old()));
        }
        if work.area == Area::Get
            && let Some(package) = self.paused(&work.name)?
        {
            return Ok(Some(Recovery::Download(package)));
        }
        self.clean(work)?;
        Ok(Some(Recovery::Undone))
    }

    /// Commits `intent` and carries it out.
    pub(super) fn decide(&self, work: &Work, intent: Intent) -> Result<Report, TransactionError> {
        if intent.old.is_some() || self.is_kept(&intent.place(&work.name))? {
            // Check before the commit: an entry that cannot be moved or removed would block recovery forever.
            carry::check_movable(&self.store, &intent.place(&work.name), &work.probe()).map_err(
                |error| match error {
                    StoreError::BadPath(path) => TransactionError::Unreadable(path),
                    error => error.into(),
                },
            )?;
        }
        intent::write(&self.store, &work.intent(), &intent)?;
        self.finish(work, intent, false)
    }

    /// Carries out the remaining steps of `intent`. `again` means that an earlier attempt may have done steps without
    /// syncing them.
    fn finish(&self, work: &Work, intent: Intent, again: bool) -> Result<Report, TransactionError> {
        let mut report = Report::default();
        let target = intent.place(&work.name);
        let above = parent(&target);
        // If somebody has removed the package, nothing can be installed in it any more.
        if self.store.metadata(above)?.is_some_and(|metadata| metadata.kind == Kind::Dir) {
            if intent.is_replacement_of(intent.target) && self.store.metadata(&work.old())?.is_none() {
                self.exchange(work, intent, again, &mut report)?;
            }
            let comes = self.store.metadata(&work.fresh())?.is_some();
            if comes || intent.new.is_none() {
                self.move_away(work, intent, &target)?;
            }
            if comes && intent.new.is_none() {
                self.keep_users_files(work, intent, again)?;
            }
            if self.store.metadata(&work.fresh())?.is_some() {
                if self.store.metadata(&work.old())?.is_some() {
                    if intent.new.is_some() {
                        let mut carry = |what: Move<'_>| carry::carry_over(&self.store, what, &mut report);
                        self.for_users_files((&work.old(), &work.fresh()), intent, again, &mut carry)?;
                    }
                    self.absorb_stray(work, intent, &target, &mut report)?;
                }
                self.store.rename(&work.fresh(), &target)?;
            }
            // Sync even if an earlier attempt did the renames, since they may not be durable.
            self.store.sync_dir(above)?;
            self.store.sync_dir(&work.dir)?;
        }
        self.clean(work)?;
        Ok(report)
    }

    /// Calls `each` with the moves that bring users' files from `old` to `new`. If both folders hold the same package, the
    /// operation is a repair, which resets more modified files than an update. A transfer arrives as it is, like a repair.
    pub(super) fn for_users_files(
        &self,
        (old, new): (&str, &str),
        intent: Intent,
        again: bool,
        each: &mut dyn FnMut(Move<'_>) -> Result<(), StoreError>,
    ) -> Result<(), TransactionError> {
        let is_sent = || {
            let text = read_all(&self.store, &path_of(new, VERSION_FILE), VERSION_FILE_BYTES_MAX as u64)?;
            Ok::<_, StoreError>(text.is_some_and(|text| legacy::is_version_file(&text)))
        };
        let (in_package, in_local) = if intent.old == intent.new || (intent.target == Target::Package && is_sent()?) {
            (KeepRule::None, KeepRule::Settings)
        } else {
            (KeepRule::Settings, KeepRule::Undamaged)
        };
        let [old_local, new_local] = [old, new].map(|dir| match intent.target {
            Target::Package => layout::local(dir),
            Target::Installed => dir.to_owned(),
        });
        let is_folder = |dir| Ok::<_, StoreError>(self.store.metadata(dir)?.is_some_and(|it| it.kind == Kind::Dir));
        let has_local = is_folder(&old_local)? && is_folder(&new_local)?;

        let package = Move { old, new, report_prefix: "", stay: in_package, skips_local: has_local, again };
        if intent.target == Target::Package {
            carry::remove_links(&self.store, old)?;
            each(package)?;
        }
        if has_local {
            let (old, new, report_prefix) = (&*old_local, &*new_local, layout::INSTALLED_DIR);
            each(Move { old, new, report_prefix, stay: in_local, skips_local: false, ..package })?;
        }
        Ok(())
    }

    /// Moves stray files from `target` to `new/`.
    /// They appear if a program saves a file after `target` has moved to `old/`, and so recreates the folder.
    fn absorb_stray(
        &self,
        work: &Work,
        intent: Intent,
        target: &str,
        report: &mut Report,
    ) -> Result<(), TransactionError> {
        let is_there = self.store.metadata(target)?.is_some_and(|found| found.kind == Kind::Dir);
        if !is_there || self.is_complete(target)? {
            return Ok(());
        }
        let report_prefix = if intent.target == Target::Package { "" } else { layout::INSTALLED_DIR };
        let new = &work.fresh();
        let stray = Move { old: target, new, report_prefix, stay: KeepRule::None, skips_local: false, again: true };
        carry::carry_over(&self.store, stray, report)?;
        remove_tree(&self.store, target)?;
        Ok(self.store.sync_dir(parent(target))?)
    }

    /// The package that the marker in `target`, the place of `intent`, names.
    pub(super) fn target_marker(&self, intent: Intent, target: &str) -> Result<Option<PackageId>, TransactionError> {
        match intent.target {
            Target::Package => self.marker(target, layout::PACKAGE_MARKER),
            Target::Installed => self.marker(target, layout::INSTALLED_MARKER),
        }
    }

    fn move_away(&self, work: &Work, intent: Intent, target: &str) -> Result<(), TransactionError> {
        if self.store.metadata(target)?.is_some() && self.store.metadata(&work.old())?.is_none() {
            let found = self.target_marker(intent, target)?;
            if (found.is_some() && found == intent.old) || (intent.new.is_some() && self.is_kept(target)?) {
                self.store.rename(target, &work.old())?;
            } else if intent.new.is_some() {
                return Err(TransactionError::NotOwned(target.to_owned()));
            }
        }
        self.store.sync_dir(parent(target))?;
        Ok(self.store.sync_dir(&work.dir)?)
    }

    /// Removes a work folder that is no longer needed.
    pub(super) fn clean(&self, work: &Work) -> Result<(), StoreError> {
        // Remove the journal and manifest first, and the intent last. After a crash in between, recovery then neither
        // resumes a partly removed download nor rolls back a committed operation.
        let steps = [
            vec![work.journal(), work.manifest()],
            vec![
                work.fresh(),
                work.swap(),
                work.old(),
                work.probe(),
                work.attributes(),
                work.has_links(),
                work.substitutes(),
            ],
            vec![work.intent(), work.plan()],
        ];
        for step in steps {
            for path in step {
                remove_tree(&self.store, &path)?;
                remove_tree(&self.store, &format!("{path}.tmp"))?;
            }
            self.store.sync_dir(&work.dir)?;
        }
        match self.store.remove_dir(&work.dir) {
            // Keep files that the library did not put there.
            Err(StoreError::NotEmpty(_)) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.store.sync_dir(work.area.dir()),
        }
    }
}
