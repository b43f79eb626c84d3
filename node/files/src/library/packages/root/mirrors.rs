//! The *mirrors* of a root: the files and folders that were sent to it.

use std::{collections::BTreeMap, sync::Arc};

use banyan_library::{
    Inner, Mirror, Sender,
    manifest::PackageId,
    scan::find_version_file,
    store::{Store, StoreError},
    transaction::{Audit, TransactionError},
    version_file::{Title, VERSION_FILE},
};
use banyan_system::{lock, logging};

use super::{
    Root,
    changes::Change,
    local::{Content, Local},
};

impl Root {
    /// Reads the records of all mirrors, and lets them be scanned. Blocks.
    pub(crate) fn load_mirrors(&self) {
        match self.library.mirrors() {
            Ok(mirrors) => {
                for mirror in mirrors {
                    let top = mirror.site.top.clone();
                    if let Some(before) = lock(&self.mirrors).insert(top.clone(), Arc::new(mirror)) {
                        self.schedule_scan(&before.site.top, Change::Final);
                    }
                }
            }
            Err(error) => logging::warn!(root = %self.path.display(), %error, "cannot read what was sent here"),
        }
    }

    /// The record of the mirror at `top`, unless that is gone or a package has taken its place. Blocks.
    pub(crate) fn mirror(&self, top: &str) -> Option<Arc<Mirror>> {
        let mirror = lock(&self.mirrors).get(top).cloned()?;
        self.library.store().metadata(top).ok()??;
        if self.library.owned(top).is_ok_and(|owned| owned.is_some()) {
            return None;
        }
        let has_users_version_file = find_version_file(self.library.store(), top, VERSION_FILE)
            .is_ok_and(|found| found.is_some_and(|name| !mirror.has(&name)));
        if has_users_version_file {
            let Audit { missing, changed, .. } = self.library.audit_mirror(&mirror).ok()?;
            let files = (0..mirror.receipt.manifest.files().len()).filter_map(|file| mirror.place_of(file));
            if missing.len() + changed.len() == files.count() {
                return None;
            }
        }
        Some(mirror)
    }

    /// The records of the mirrors that are there. Blocks.
    pub(crate) fn all_mirrors(&self) -> Vec<Arc<Mirror>> {
        let tops: Vec<String> = lock(&self.mirrors).keys().cloned().collect();
        tops.iter().filter_map(|top| self.mirror(top)).collect()
    }

    /// The mirrors that lie within the folder `top`. Blocks.
    pub(crate) fn mirrors_within(&self, top: &str) -> Inner {
        let below = format!("{top}/");
        let tops = tops_below(&lock(&self.mirrors), &below);
        tops.iter().filter_map(|inner| Some((inner[below.len()..].to_owned(), self.mirror(inner)?))).collect()
    }

    /// Whether a mirror is on record within the folder `top`.
    pub(crate) fn has_mirrors_within(&self, top: &str) -> bool {
        !tops_below(&lock(&self.mirrors), &format!("{top}/")).is_empty()
    }

    /// Deletes the records of the mirrors within `outer` that it `overlaps`. Also those of mirrors that are gone, if `outer`
    /// brings their tops back. Blocks.
    pub(crate) fn forget_mirrors_in(&self, outer: &Mirror, overlaps: &[String]) -> Result<(), StoreError> {
        let below = format!("{}/", outer.site.top);
        let tops = tops_below(&lock(&self.mirrors), &below);
        for top in tops {
            let path = &top[below.len()..];
            if outer.has(path) || overlaps.iter().any(|overlap| overlap == path) {
                self.library.delete_record(&top)?;
                self.forget_mirror(&top);
            }
        }
        Ok(())
    }

    /// The record of what was sent to `place`: by itself, as a package, or as a part of the nearest mirror above. Blocks.
    pub(crate) fn sent_to(&self, place: &str) -> Option<Arc<Mirror>> {
        if let Some(own) = self.mirror(place).or_else(|| self.former_mirror(place)) {
            return Some(own);
        }
        let outer = place.rmatch_indices('/').find_map(|(at, _)| self.mirror(&place[..at]))?;
        outer.part(place).map(Arc::new)
    }

    /// The record for `folder`, if an older version has put a sending there as a package. Blocks.
    fn former_mirror(&self, folder: &str) -> Option<Arc<Mirror>> {
        let package = self.library.owned(folder).ok()??;
        let receipt = self.known_receipt(folder, package).ok()??;
        let sender = Sender::of_package(receipt.title.as_ref()?, &receipt.manifest, &receipt.authors);
        if sender.is_none() || self.is_users_copy(folder).unwrap_or(true) {
            return None;
        }
        self.library.former_mirror(folder).ok()?.map(Arc::new)
    }

    /// Whether `folder` is a package, or a user's copy of one. Blocks.
    pub(crate) fn is_package(&self, folder: &str) -> bool {
        self.library.place(folder).is_ok_and(|place| place.is_some())
            || self.library.fetched(folder).is_ok_and(|package| package.is_some())
    }

    /// The sending or fetched package that is at `folder`, also before the first scan. Blocks.
    pub(crate) fn package_in(&self, folder: &str) -> Option<PackageId> {
        match self.mirror(folder) {
            Some(mirror) => Some(mirror.receipt.manifest.id()),
            None => self.library.owned(folder).ok()?,
        }
    }

    /// Lists `mirror`. It is compared with the disk unless it `is_whole`. Blocks.
    pub(crate) fn set_mirror(&self, mirror: Arc<Mirror>, is_whole: bool) -> Option<Local> {
        let top = mirror.site.top.clone();
        lock(&self.mirrors).insert(top.clone(), Arc::clone(&mirror));
        let local = if is_whole { self.listed(mirror, Audit::default()) } else { self.read_mirror(mirror) };
        match &local {
            Ok(local) => self.set_local(&top, local.clone()),
            Err(_) => self.schedule_scan(&top, Change::Final),
        }
        // The mirrors around it may have been scanned when it had its new files, but no record yet.
        for (at, _) in top.match_indices('/') {
            if lock(&self.mirrors).contains_key(&top[..at]) {
                self.schedule_scan(&top[..at], Change::Final);
            }
        }
        local.ok()
    }

    /// Forgets the mirror at `top`, which was removed.
    pub(crate) fn forget_mirror(&self, top: &str) {
        lock(&self.mirrors).remove(top);
        self.packages().remove(top);
        lock(&self.remarks).remove(top);
    }

    /// Compares `mirror` with the disk. What differs within an inner mirror is on the record of that one. Blocks.
    pub(super) fn read_mirror(&self, mirror: Arc<Mirror>) -> Result<Local, TransactionError> {
        let mut audit = self.library.audit_mirror(&mirror)?;
        if audit.is_damaged() {
            audit.excuse_parts(&self.mirrors_within(&mirror.site.top));
        }
        self.listed(mirror, audit)
    }

    fn listed(&self, mirror: Arc<Mirror>, audit: Audit) -> Result<Local, TransactionError> {
        let title = mirror.receipt.title.clone().map_or_else(|| Title::new(&mirror.site.top, "0"), Ok)?;
        let created = self.created(&mirror.site.top);
        Ok(Local { title, content: Content::Sent(mirror, Arc::new(audit)), installed: false, fetched: true, created })
    }

    /// Schedules the scan of each mirror that has a file at or below the changed path with the names `parts`.
    pub(super) fn on_change_in_mirrors(&self, parts: &[&str]) {
        let path = parts.join("/");
        let below = format!("{path}/");
        let mirrors = lock(&self.mirrors);
        let mut tops = tops_below(&mirrors, &below);
        for depth in 1..=parts.len() {
            let top = parts[..depth].join("/");
            if mirrors.get(&top).is_some_and(|mirror| mirror.has(&parts[depth..].join("/"))) {
                tops.push(top);
            }
        }
        drop(mirrors);
        for top in tops {
            self.schedule_scan(&top, Change::Final);
        }
    }
}

/// The tops of the `mirrors` that begin with `prefix`.
fn tops_below(mirrors: &BTreeMap<String, Arc<Mirror>>, prefix: &str) -> Vec<String> {
    let from_there = mirrors.range(prefix.to_owned()..).map(|(top, _)| top);
    from_there.take_while(|top| top.starts_with(prefix)).cloned().collect()
}
