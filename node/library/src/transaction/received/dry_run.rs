//! The dry run of an update: goes through the steps of a plan as the commit would, and changes nothing.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.
//! A *put* is a step that adds or replaces a path, and an *old copy* is the backup of a user's file that was in its way.

use std::{collections::BTreeSet, io};

use super::{
    Effects, Entry, Library, TransactionError, Update,
    apply::{LINK_FAULT, MODE_FAULT, fault},
    effects::StepResults,
    old_copies,
    plan::Replaces,
    survey::{check_comparable, nearest_folder, stat},
};
use crate::{
    changes::{Change, Item},
    store::{Kind, Store, StoreError, parent, path_of},
    transaction::legacy,
    version_file::VERSION_FILE,
};

/// The mode bit of a folder in which only owners may remove a name.
const STICKY: u32 = 0o1000;

/// The state of a dry run. All paths begin at the received folder's top.
struct DryRun<'a, S> {
    store: &'a S,
    update: &'a Update,
    /// The folders that the node would temporarily make accessible to itself.
    opened: BTreeSet<&'a str>,
    /// The folders that would be new, and so be empty and the node's own.
    made: BTreeSet<&'a str>,
    results: StepResults,
}

impl<S: Store> Library<S> {
    /// What `update` would do now, and the changes path by path. The path of a folder ends with a slash.
    ///
    /// # Errors
    /// The disk fails.
    pub fn forecast(&self, update: &Update) -> Result<(Effects, Vec<(Change, String)>), TransactionError> {
        let (steps, location) = (&update.steps, &update.received.location);
        let mut forecast = DryRun {
            store: &self.store,
            update,
            opened: BTreeSet::new(),
            made: BTreeSet::new(),
            results: StepResults::default(),
        };
        for (path, ..) in &steps.opened {
            if forecast.is_own(path)? {
                forecast.opened.insert(path);
            }
        }
        if steps.is_version_file_edited && legacy::received_folders::has_version_file(&self.store, &location.top)? {
            let result = forecast.set_aside(VERSION_FILE);
            forecast.results.note("", result);
        }
        let mut put = BTreeSet::new();
        for (path, replaces) in steps.stages(&update.tree).concat() {
            if !forecast.results.hold(path, steps) {
                let result = forecast.put(path, replaces);
                forecast.results.note(path, result);
            }
            put.insert(path);
        }
        if !forecast.results.postpone(steps) {
            forecast.remove_all(&steps.removals);
        }
        // A change without a put is one of the mode.
        for planned in steps.planned.iter().filter(|it| it.change == Change::Changed && !put.contains(&it.path)) {
            if !forecast.is_own(&planned.path)? {
                forecast.results.note(&planned.path, Err(fault(&planned.path, MODE_FAULT)));
            }
        }
        let results = forecast.results;
        let listed =
            steps.planned.iter().filter(|it| results.happens(it)).map(|it| (it.change, it.shown(location))).collect();
        let changes = results.count(&steps.planned, steps.kept);
        Ok((results.into_effects(changes, steps), listed))
    }
}

impl<'a, S: Store> DryRun<'a, S> {
    fn place(&self, path: &str) -> String {
        self.update.received.location.place(path)
    }

    fn is_own(&self, path: &str) -> Result<bool, StoreError> {
        Ok(stat(self.store, &self.place(path))?.is_none_or(|seen| seen.is_own))
    }

    /// Whether `path` is a folder that holds more than what has been removed.
    fn holds_more(&self, path: &str) -> bool {
        let names = self.store.list(&self.place(path)).unwrap_or_default();
        names.iter().any(|entry| !self.results.removed.contains(&path_of(path, &entry.name)))
    }

    /// Checks that the node may make, replace or remove the name `path`.
    fn check_may_change(&self, path: &str) -> Result<(), StoreError> {
        let place = self.place(path);
        let folder = nearest_folder(self.store, parent(&place))?;
        if let Some(inside) = self.update.received.location.within(folder)
            && self.opened.contains(inside)
        {
            return Ok(());
        }
        self.store.check_writable(folder)?;
        if !folder.is_empty()
            && stat(self.store, folder)?.is_some_and(|it| !it.is_own && it.mode.unwrap_or(0) & STICKY != 0)
            && !self.is_own(path)?
        {
            return Err(StoreError::from_io(path, io::ErrorKind::PermissionDenied.into()));
        }
        Ok(())
    }

    /// Checks that the node has the permissions to see whether `entry` is still at `path`, and whether a folder there is empty.
    fn check_visible(&self, path: &str, entry: &Entry) -> Result<(), StoreError> {
        let place = self.place(path);
        match stat(self.store, &place)? {
            Some(seen) if seen.found.kind != Kind::Dir => check_comparable(self.store, &place, &seen, entry),
            Some(_) if !self.opened.contains(path) => self.store.list(&place).map(drop),
            _ => Ok(()),
        }
    }

    fn set_aside(&mut self, path: &str) -> Result<(), StoreError> {
        let aside = old_copies::free_place(self.store, self.update.at(), path)?;
        self.results.set_aside.push((path.to_owned(), old_copies::shown(path, &aside)));
        Ok(())
    }

    fn remove_all(&mut self, removals: &[(String, Entry)]) {
        for (path, entry) in removals {
            if self.results.note(path, self.check_visible(path, entry))
                && !self.holds_more(path)
                && self.results.note(path, self.check_may_change(path))
            {
                self.results.removed.insert(path.clone());
            } else {
                self.results.note_unremoved(path, &entry.item, &self.update.tree);
            }
        }
    }

    fn put(&mut self, path: &'a str, replaces: &Replaces) -> Result<(), StoreError> {
        let wanted = &self.update.tree.at(path);
        if self.update.tree.first_name(path, wanted).is_some_and(|first| self.results.failed.contains(first)) {
            return Err(fault(path, LINK_FAULT));
        }
        if !path.is_empty() && self.results.failed.contains(parent(path)) {
            return Err(fault(path, "its folder has not arrived"));
        }
        if path.is_empty() || !self.made.contains(parent(path)) {
            if let Replaces::This(entry) = replaces {
                self.check_visible(path, entry)?;
            }
            self.check_may_change(path)?;
            let is_in_the_way = match stat(self.store, &self.place(path))? {
                None => false,
                Some(seen) if seen.found.kind == Kind::Dir => self.holds_more(path),
                Some(_) => matches!(replaces, Replaces::Nothing),
            };
            if is_in_the_way {
                self.set_aside(path)?;
            }
        }
        if wanted.item == Item::Folder {
            self.made.insert(path);
        }
        Ok(())
    }
}
