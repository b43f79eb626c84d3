//! What a *root* (an open shared folder) knows of its subfolders. No IO: one short lock guards all of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_library::{ReceivedFolder, manifest::PackageId};

use super::{Fault, archives::Checks, changes::Changes, downloads::Sources, local::Local};

/// Maximum number of folder problems reported for a root.
const PROBLEMS_MAX: usize = 32;
/// Maximum number of folders without a version file that are reported.
const UNSHARED_MAX: usize = 64;

/// The state of one root.
#[derive(Debug, Default)]
pub(super) struct State {
    /// The packages, by folder. Readers get a snapshot, and so never hold the lock.
    pub(super) packages: Arc<BTreeMap<String, Local>>,
    /// The records of what was sent, by the path of its top. Those that are there are also in `packages`.
    pub(super) received_folders: BTreeMap<String, Arc<ReceivedFolder>>,
    /// The problems and notes, by folder; folders without any are omitted.
    pub(super) remarks: BTreeMap<String, Remarks>,
    /// The root's current faults that concern no single folder, each with its message.
    pub(super) faults: BTreeMap<Fault, String>,
    pub(super) checks: Checks,
    /// The folders that were scanned since their last test install.
    pub(super) unchecked: BTreeSet<String>,
    pub(super) changes: Changes,
    /// The peers that had each package when it was fetched, by folder.
    pub(super) sources: BTreeMap<String, Sources>,
    /// The package that was last refused as too large for the disk.
    pub(super) too_large: Option<PackageId>,
}

/// The problems and notes about one folder, for the user.
#[derive(Debug, Default)]
pub(super) struct Remarks {
    /// The reason why the folder is not shared.
    pub(super) problem: Option<String>,
    pub(super) others: Vec<String>,
    /// Whether the folder is not a package, but could be made into one.
    pub(super) is_unshared: bool,
    /// The folder's file count and size in bytes at the last check, while it is being written.
    pub(super) busy: Option<(usize, u64)>,
}

impl State {
    /// Records what a scan has found in `folder`: a package or none, and `remarks`.
    pub(super) fn set_folder(&mut self, folder: &str, local: Option<Local>, remarks: Remarks) {
        if remarks.problem.is_none() && remarks.others.is_empty() && !remarks.is_unshared {
            self.remarks.remove(folder);
        } else {
            self.remarks.insert(folder.to_owned(), remarks);
        }
        let packages = Arc::make_mut(&mut self.packages);
        match local {
            Some(local) => {
                self.unchecked.insert(folder.to_owned());
                packages.insert(folder.to_owned(), local)
            }
            None => packages.remove(folder),
        };
    }

    pub(super) fn forget_folder(&mut self, folder: &str) {
        self.set_folder(folder, None, Remarks::default());
    }

    /// Forgets the folders that are not there any more.
    pub(super) fn retain_folders(&mut self, is_there: impl Fn(&str) -> bool) {
        Arc::make_mut(&mut self.packages).retain(|folder, _| is_there(folder));
        self.remarks.retain(|folder, _| is_there(folder));
    }

    /// The messages for the user: the root's faults, then the problems of its folders, then other notes on the folders.
    pub(super) fn problems(&self) -> Vec<String> {
        let of_archives: Vec<String> = self.checks.iter().flat_map(|(folder, check)| check.problems(folder)).collect();
        let problems = self.remarks.values().filter_map(|remarks| remarks.problem.as_ref());
        let all = problems.chain(&of_archives).chain(self.remarks.values().flat_map(|remarks| &remarks.others));
        let count = all.clone().count();
        let told = if count > PROBLEMS_MAX { PROBLEMS_MAX - 1 } else { count };
        let more = (count > told).then(|| format!("and {} more", count - told));
        self.faults.values().chain(all.take(told)).cloned().chain(more).collect()
    }

    /// The subfolders that are not packages, but could be made into packages.
    pub(super) fn unshared(&self) -> Vec<String> {
        let unshared = self.remarks.iter().filter(|(_, remarks)| remarks.is_unshared);
        unshared.map(|(folder, _)| folder.clone()).take(UNSHARED_MAX).collect()
    }

    /// The tops of the received folders that lie within `folder`.
    pub(super) fn tops_within(&self, folder: &str) -> Vec<String> {
        let prefix = format!("{folder}/");
        let from_there = self.received_folders.range(prefix.clone()..).map(|(top, _)| top);
        from_there.take_while(|top| top.starts_with(&prefix)).cloned().collect()
    }

    /// The tops of the received folders that have a file at or below the path with the names `parts`.
    pub(super) fn tops_with(&self, parts: &[&str]) -> Vec<String> {
        let mut tops = self.tops_within(&parts.join("/"));
        for depth in 1..=parts.len() {
            let top = parts[..depth].join("/");
            if self.received_folders.get(&top).is_some_and(|received| received.has(&parts[depth..].join("/"))) {
                tops.push(top);
            }
        }
        tops
    }
}
