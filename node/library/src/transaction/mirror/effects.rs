//! What an update does at each path, and the sum of that for the sender. An update and its forecast keep the same tally.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Entry, Site};
use crate::{
    changes::{Change, Changes, Item},
    store::StoreError,
    transaction::Listing,
};

/// What an update has done, or would do. Steps that fail are not counted.
#[derive(Debug, Default)]
pub struct Effects {
    /// The counts.
    pub changes: Changes,
    /// The new names of what has to make way.
    pub set_aside: Listing,
    /// The paths that are not as they were sent, each with the reason.
    pub faults: Listing,
    /// Whether removals wait because a path has not arrived.
    pub postpones_removals: bool,
}

impl Effects {
    /// Adds what a `later` update of the same sending has done.
    pub fn add(&mut self, later: Self) {
        self.changes.added += later.changes.added;
        self.changes.changed += later.changes.changed;
        self.changes.removed += later.changes.removed;
        self.changes.folders += later.changes.folders;
        // Each update counts all that is kept.
        self.changes.kept = later.changes.kept;
        self.set_aside.append(later.set_aside);
        self.faults.append(later.faults);
        self.postpones_removals = later.postpones_removals;
    }
}

/// A planned change at one path.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Planned {
    pub(super) change: Change,
    pub(super) path: String,
    pub(super) is_folder: bool,
}

/// The steps that have not gone as planned.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The paths with a fault.
    pub(super) failed: BTreeSet<String>,
    /// The paths that were to be removed, and stay: for a fault, or for the user's work there.
    pub(super) unremoved: BTreeSet<String>,
    /// The paths that have made way, each with that of its old copy.
    pub(super) set_aside: Vec<(String, String)>,
    /// The paths that were removed.
    pub(super) removed: BTreeSet<String>,
    faults: Listing,
    /// The number of files whose removal waits; `None` if no removal does.
    postponed: Option<u32>,
}

impl Planned {
    /// The path for a message. That of a folder ends with a slash.
    pub(super) fn shown(&self, site: &Site) -> String {
        match (self.path.as_str(), self.is_folder) {
            ("", true) => "./".to_owned(),
            (path, true) => format!("{path}/"),
            (path, false) => site.shown(path),
        }
    }
}

impl Tally {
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

    /// Gives up the `removals` if a put has failed: that may be the successor of what they remove. Returns whether it has.
    pub(super) fn postpone(&mut self, removals: &[(String, Entry)]) -> bool {
        if removals.is_empty() || self.failed.is_empty() {
            return false;
        }
        self.unremoved.extend(removals.iter().map(|(path, _)| path.clone()));
        self.postponed = Some(removals.iter().filter(|(_, entry)| entry.item != Item::Folder).count() as u32);
        true
    }

    /// Whether the `planned` change takes place.
    pub(super) fn happens(&self, planned: &Planned) -> bool {
        let hindered = if planned.change == Change::Removed { &self.unremoved } else { &self.failed };
        !hindered.contains(&planned.path)
    }

    /// Counts those of the `planned` changes that take place, beside `kept` leftovers.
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

    pub(super) fn into_effects(self, changes: Changes) -> Effects {
        let mut set_aside = Listing::default();
        set_aside
            .extend(self.set_aside.into_iter().filter(|(path, _)| !self.removed.contains(path)).map(|(_, old)| old));
        Effects { changes, set_aside, faults: self.faults, postpones_removals: self.postponed.is_some() }
    }
}
