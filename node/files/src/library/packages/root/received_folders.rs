//! The *received folders* of a shared folder: the files and folders that `banyan send` has put there.
//!
//! Each has a record of what was sent, and is known by its *top*, its path within the shared folder. One may lie inside
//! another, if a part was sent by itself later.

use std::sync::Arc;

use banyan_library::{
    InnerFolders, ReceivedFolder,
    manifest::PackageId,
    scan::find_version_file,
    store::{Store, StoreError},
    transaction::{Audit, TransactionError},
    version_file::Title,
};
use banyan_system::logging;

use super::{
    Root,
    changes::Change,
    local::{Content, Local},
};

impl Root {
    /// Reads the records of all received folders, and lets them be scanned. Blocks.
    pub(crate) fn load_received(&self) {
        match self.library.received_folders() {
            Ok(received_folders) => {
                for received in received_folders {
                    let top = received.location.top.clone();
                    let before = self.state().received_folders.insert(top, Arc::new(received));
                    if let Some(before) = before {
                        self.schedule_scan(&before.location.top, Change::Final);
                    }
                }
            }
            Err(error) => logging::warn!(root = %self.path.display(), %error, "cannot read what was sent here"),
        }
    }

    /// The record of the received folder at `top`, unless that is gone or a package has taken its place. Blocks.
    pub(crate) fn received(&self, top: &str) -> Option<Arc<ReceivedFolder>> {
        let received = self.state().received_folders.get(top).cloned()?;
        self.library.store().metadata(top).ok()??;
        if self.library.owned(top).is_ok_and(|owned| owned.is_some()) {
            return None;
        }
        let has_users_version_file = find_version_file(self.library.store(), top)
            .is_ok_and(|found| found.is_some_and(|name| !received.has(&name)));
        if has_users_version_file {
            let Audit { missing, changed, .. } = self.library.audit_received(&received).ok()?;
            let files = (0..received.receipt.manifest.files().len()).filter_map(|file| received.place_of(file));
            if missing.len() + changed.len() == files.count() {
                return None;
            }
        }
        Some(received)
    }

    /// The records of the received folders that are there. Blocks.
    pub(crate) fn all_received(&self) -> Vec<Arc<ReceivedFolder>> {
        let tops: Vec<String> = self.state().received_folders.keys().cloned().collect();
        tops.iter().filter_map(|top| self.received(top)).collect()
    }

    /// The received folders that lie within the folder `top`. Blocks.
    pub(crate) fn received_within(&self, top: &str) -> InnerFolders {
        let tops = self.state().tops_within(top);
        tops.iter().filter_map(|inner| Some((inner[top.len() + 1..].to_owned(), self.received(inner)?))).collect()
    }

    /// Whether a received folder is on record within the folder `top`.
    pub(crate) fn has_received_within(&self, top: &str) -> bool {
        !self.state().tops_within(top).is_empty()
    }

    /// Deletes the records of the received folders within `outer` that it `overlaps`. Also those of received folders that are
    /// gone, if `outer` brings their tops back. Blocks.
    pub(crate) fn forget_received_in(&self, outer: &ReceivedFolder, overlaps: &[String]) -> Result<(), StoreError> {
        let tops = self.state().tops_within(&outer.location.top);
        for top in tops {
            let path = &top[outer.location.top.len() + 1..];
            if outer.has(path) || overlaps.iter().any(|overlap| overlap == path) {
                self.library.delete_record(&top)?;
                self.forget_received(&top);
            }
        }
        Ok(())
    }

    /// The record of what was sent to `place`: by itself, as a package, or as a part of the nearest received folder above.
    /// Blocks.
    pub(crate) fn sent_to(&self, place: &str) -> Option<Arc<ReceivedFolder>> {
        if let Some(own) = self.received(place).or_else(|| self.former_received(place)) {
            return Some(own);
        }
        let outer = place.rmatch_indices('/').find_map(|(at, _)| self.received(&place[..at]))?;
        outer.part(place).map(Arc::new)
    }

    /// Whether `folder` is a package, or a user's copy of one. Blocks.
    pub(crate) fn is_package(&self, folder: &str) -> bool {
        self.library.place(folder).is_ok_and(|place| place.is_some())
            || self.library.fetched(folder).is_ok_and(|package| package.is_some())
    }

    /// The transfer or fetched package that is at `folder`, also before the first scan. Blocks.
    pub(crate) fn package_in(&self, folder: &str) -> Option<PackageId> {
        match self.received(folder) {
            Some(received) => Some(received.receipt.manifest.id()),
            None => self.library.owned(folder).ok()?,
        }
    }

    /// Lists `received`. It is compared with the disk unless it `is_whole`. Blocks.
    pub(crate) fn set_received(&self, received: Arc<ReceivedFolder>, is_whole: bool) -> Option<Local> {
        let top = received.location.top.clone();
        self.state().received_folders.insert(top.clone(), Arc::clone(&received));
        let local = if is_whole { self.listed(received, Audit::default()) } else { self.read_received(received) };
        match &local {
            Ok(local) => self.set_local(&top, local.clone()),
            Err(_) => self.schedule_scan(&top, Change::Final),
        }
        // The received folders around it may have been scanned when it had its new files, but no record yet.
        for (at, _) in top.match_indices('/') {
            if self.state().received_folders.contains_key(&top[..at]) {
                self.schedule_scan(&top[..at], Change::Final);
            }
        }
        local.ok()
    }

    /// Forgets the received folder at `top`, which was removed.
    pub(crate) fn forget_received(&self, top: &str) {
        let mut state = self.state();
        state.received_folders.remove(top);
        state.forget_folder(top);
    }

    /// Compares `received` with the disk. What differs within an inner received folder is on the record of that one. Blocks.
    pub(super) fn read_received(&self, received: Arc<ReceivedFolder>) -> Result<Local, TransactionError> {
        let mut audit = self.library.audit_received(&received)?;
        if audit.is_damaged() {
            audit.excuse_parts(&self.received_within(&received.location.top));
        }
        self.listed(received, audit)
    }

    fn listed(&self, received: Arc<ReceivedFolder>, audit: Audit) -> Result<Local, TransactionError> {
        let title = received.receipt.title.clone().map_or_else(|| Title::new(&received.location.top, "0"), Ok)?;
        let created = self.created(&received.location.top);
        Ok(Local {
            title,
            content: Content::Received(received, Arc::new(audit)),
            installed: false,
            fetched: true,
            created,
        })
    }

    /// Schedules the scan of each received folder that has a file at or below the changed path with the names `parts`.
    pub(super) fn on_change_in_received(&self, parts: &[&str]) {
        let tops = self.state().tops_with(parts);
        for top in tops {
            self.schedule_scan(&top, Change::Final);
        }
    }
}
