//! The effects of an update at each path, and their summary for the sender. An update and its dry run count them alike.
//!
//! A *put* is a step that adds or replaces a path, and an *old copy* is the backup of a user's file that was in its way.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{FolderLocation, plan::Steps, tree::Tree};
use crate::{
    changes::{Change, Changes, Item},
    shared::SharedStr,
    store::{StoreError, parent},
    transaction::Listing,
};

/// What an update has done, or would do. Steps that fail are not counted.
#[derive(Debug, Default)]
pub struct Effects {
    /// The counts.
    pub changes: Changes,
    /// The new names of the files that are in the way, and are kept as old copies.
    pub set_aside: Listing,
    /// The paths that are not as they were sent, each with the reason.
    pub faults: Listing,
    /// The links that resolve at the sender, and not here.
    pub dead_links: Listing,
    /// The switches (links and pointer files) that are not updated yet, because another path has not arrived.
    pub unswitched: Listing,
    /// The folders that are gone from the source, but stay because they hold other files.
    pub stayed: Listing,
    /// Whether removals wait because a path has not arrived.
    pub postpones_removals: bool,
}

impl Effects {
    /// A message for the sender on why the received folder is not usable. `verb` says that the rest has arrived, or would.
    #[must_use]
    pub fn shortfall(&self, verb: &str) -> Option<String> {
        let clauses = [
            self.dead_links
                .after("links that work at the sender lead nowhere there (--copy-unsafe-links sends their targets):"),
            self.faults.after(&format!("the rest {verb}, but not")),
            self.unswitched.after("these switch only once everything is there:"),
        ];
        let clauses: Vec<String> = clauses.into_iter().flatten().collect();
        (!clauses.is_empty()).then(|| clauses.join("; "))
    }

    /// Whether every path is as it was sent.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.faults == Listing::default() && self.unswitched == Listing::default()
    }

    /// The remark on the folders that have stayed.
    #[must_use]
    pub fn remark_on_stayed(&self) -> Option<String> {
        self.stayed
            .after("folders that left the source stay for its own files (--exact removes those, unless excluded):")
    }

    /// Adds what a `later` update of the same transfer has done.
    pub fn add(&mut self, later: Self) {
        self.changes.added += later.changes.added;
        self.changes.changed += later.changes.changed;
        self.changes.removed += later.changes.removed;
        self.changes.folders += later.changes.folders;
        // Each update counts all that is kept.
        self.changes.kept = later.changes.kept;
        self.set_aside.append(later.set_aside);
        self.faults.append(later.faults);
        self.stayed.append(later.stayed);
        self.dead_links = later.dead_links;
        self.unswitched = later.unswitched;
        self.postpones_removals = later.postpones_removals;
    }
}

/// A planned change at one path.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Planned {
    pub(super) change: Change,
    pub(super) path: SharedStr,
    pub(super) is_folder: bool,
}

/// The steps that have not gone as planned.
#[derive(Debug, Default)]
pub(super) struct StepResults {
    /// The paths with a fault.
    pub(super) failed: BTreeSet<String>,
    /// The paths that were to be removed, but stay because of a fault or of the user's changes.
    pub(super) unremoved: BTreeSet<String>,
    /// The paths that were renamed to old copies, each with its new path.
    pub(super) set_aside: Vec<(String, String)>,
    /// The paths that were removed.
    pub(super) removed: BTreeSet<String>,
    /// The folders that stay because they hold other files.
    stayed: BTreeSet<String>,
    /// The switches that wait. They count as `failed` too.
    unswitched: Vec<String>,
    faults: Listing,
    /// The number of files whose removal waits; `None` if no removal does.
    postponed: Option<u32>,
}

impl Planned {
    /// The path for a message. That of a folder ends with a slash.
    pub(super) fn shown(&self, location: &FolderLocation) -> String {
        match (self.path.as_str(), self.is_folder) {
            ("", true) => "./".to_owned(),
            (path, true) => format!("{path}/"),
            (path, false) => location.shown(path),
        }
    }
}

impl StepResults {
    /// Notes the failure of a step at `path`, if it has failed. Returns whether it has succeeded.
    pub(super) fn note(&mut self, path: &str, result: Result<(), StoreError>) -> bool {
        let Err(error) = result else { return true };
        let reason = match error {
            StoreError::Io { source, .. } => source.to_string(),
            error => error.to_string().rsplit(": ").next().unwrap_or_default().to_owned(),
        };
        if self.failed.insert(path.to_owned()) {
            self.faults.push_fault(&format!("{}: {reason}", if path.is_empty() { "." } else { path }));
        }
        false
    }

    /// Whether a step has failed, or a link is dead.
    fn has_failure(&self, steps: &Steps) -> bool {
        self.failed.len() > self.unswitched.len() || !steps.dead_links.is_empty()
    }

    /// Postpones the put at `path` if that is a switch, and something has not arrived. Returns whether it is postponed.
    pub(super) fn hold(&mut self, path: &str, steps: &Steps) -> bool {
        let must_wait = steps.switches.contains(path) && (steps.is_partial || self.has_failure(steps));
        if must_wait && self.failed.insert(path.to_owned()) {
            self.unswitched.push(path.to_owned());
        }
        must_wait
    }

    /// Notes that the removal of `item` at `path` has not happened.
    pub(super) fn note_unremoved(&mut self, path: &str, item: &Item, tree: &Tree) {
        self.unremoved.insert(path.to_owned());
        if *item == Item::Folder && !self.has_fault_within(path) && !tree.reaches(path) {
            self.stayed.insert(path.to_owned());
        }
    }

    /// Whether a step has failed at `path` or below it.
    pub(super) fn has_fault_within(&self, path: &str) -> bool {
        let inside = format!("{path}/");
        self.failed.contains(path)
            || self.failed.range(inside.clone()..).next().is_some_and(|failed| failed.starts_with(&inside))
    }

    /// Postpones the removals if a put has failed, since that file may replace one of the removed ones. Returns whether
    /// they are postponed.
    pub(super) fn postpone(&mut self, steps: &Steps) -> bool {
        let removals = &steps.removals;
        if removals.is_empty() || !self.has_failure(steps) {
            return false;
        }
        self.unremoved.extend(removals.iter().map(|(path, _)| path.clone()));
        self.postponed = Some(removals.iter().filter(|(_, entry)| entry.item != Item::Folder).count() as u32);
        true
    }

    /// Whether the `planned` change takes place.
    pub(super) fn happens(&self, planned: &Planned) -> bool {
        let hindered = if planned.change == Change::Removed { &self.unremoved } else { &self.failed };
        !hindered.contains(planned.path.as_str())
    }

    /// Counts those of the `planned` changes that take place. `kept` is the number of files that stay although the source
    /// lacks them.
    pub(super) fn count(&self, planned: &[Planned], kept: u32) -> Changes {
        let mut changes = Changes { kept: kept + self.postponed.unwrap_or(0), ..Changes::default() };
        for planned in planned.iter().filter(|planned| self.happens(planned)) {
            match planned.change {
                _ if planned.is_folder => changes.folders += 1,
                Change::Added => changes.added += 1,
                Change::Changed | Change::Restored => changes.changed += 1,
                Change::Removed => changes.removed += 1,
            }
        }
        changes
    }

    pub(super) fn into_effects(self, changes: Changes, steps: &Steps) -> Effects {
        let mut set_aside = Listing::default();
        set_aside
            .extend(self.set_aside.into_iter().filter(|(path, _)| !self.removed.contains(path)).map(|(_, old)| old));
        let postpones_removals = self.postponed.is_some();
        let mut effects = Effects { changes, set_aside, faults: self.faults, postpones_removals, ..Effects::default() };
        effects.dead_links.extend(steps.dead_links.iter().cloned());
        effects
            .unswitched
            .extend(self.unswitched.into_iter().chain(steps.switches.intersection(&steps.deferred).cloned()));
        let outermost = self.stayed.iter().filter(|path| !self.stayed.contains(parent(path)));
        effects.stayed.extend(outermost.map(|path| format!("{path}/")));
        effects
    }
}
