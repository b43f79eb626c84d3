//! The part of a plan that decides on what was sent earlier, and is not sent now.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Entry, Mirror, Receipt, Site, Stamp, TransactionError, inner_mirror_of, old_copies, plan::Planner,
    senders::sender_of, tree::below,
};
use crate::{
    attributes::{Attributes, folders_of},
    changes::{Change, Earlier, Found, Item, Plan, Refusal, Removal},
    link_list::nested_path,
    path::fold,
    sending::Sender,
    store::{Kind, Store, parent},
    wishes::Wishes,
};

impl<'a, S: Store> Planner<'a, S> {
    /// Plans the removals for the sending with `receipt`, or returns the reason to refuse it.
    pub(super) fn plan_removals(
        &mut self,
        receipt: &Receipt,
        attributes: &Attributes,
    ) -> Result<Option<Refusal>, TransactionError> {
        let Some(mirror) = self.look.earlier else { return Ok(None) };
        let removal = attributes.removal();
        let is_repair = !attributes.was_pushed() && mirror.receipt.manifest == receipt.manifest;
        let left_subfolder = self.left_subfolder(mirror, attributes);
        let is_other_source = left_subfolder.is_some();
        let source = left_subfolder.unwrap_or_else(|| attributes.source_in_package(&self.wishes.name));
        // The sender is told once. Version 0.3.0 has recorded no patterns, and skipped paths are named anyway.
        let is_newly_excluded = !is_repair
            && !mirror.wishes.name.is_empty()
            && mirror.wishes.excludes != self.wishes.excludes
            && self.wishes.skipped.is_empty();
        let foreign = self.foreign_paths(mirror, &sender_of(receipt), removal);
        let mut earlier = BTreeMap::new();
        let mut has_lost = false;
        for (path, entry) in &mirror.entries {
            if inner_mirror_of(self.inner, path).is_some() {
                continue;
            }
            let is_folder = entry.item == Item::Folder;
            let coming = self.tree.wanted.get(path);
            if coming.is_some_and(|wanted| (wanted.item == Item::Folder) == is_folder) {
                // Its state does not matter for the removals.
                earlier.insert(path, (entry, Found::Intact(None)));
            } else if coming.is_none()
                && (is_repair || is_spared(self.look.site, (self.wishes, &source), path, is_folder))
            {
                if self.seen.contains_key(path.as_str()) || self.is_hidden(path) {
                    self.entries.insert(path.clone(), entry.clone());
                    if is_newly_excluded && !is_folder {
                        self.excluded.push(path.clone());
                    }
                }
            } else if foreign.contains(path.as_str()) {
                self.keep_foreign(path, entry);
            } else {
                let found = self.state_of_lost(path, entry, removal)?;
                has_lost = true;
                earlier.insert(path, (entry, found));
            }
        }
        if !has_lost {
            return Ok(None);
        }
        // What has waited for new files would now look like a loss without successors.
        let unchecked = earlier.iter().filter(|(path, _)| {
            removal != Removal::Guarded || !mirror.overdue.contains(**path) || self.tree.wanted.contains_key(**path)
        });
        let compared = unchecked.map(|(path, (entry, found))| {
            ((*path).clone(), Earlier { item: entry.item.clone(), found: *found, is_leftover: entry.is_leftover })
        });
        let coming = self.tree.wanted.iter().map(|(path, wanted)| (path.clone(), (wanted.item.clone(), None)));
        let plan = Plan::new(&compared.collect(), &coming.collect(), removal);
        let is_catching_up = !is_repair && !self.wishes.name.is_empty();
        if (attributes.was_pushed() || is_catching_up)
            && removal == Removal::Guarded
            && let Some(refusal) = plan.refusal(is_other_source)
        {
            return Ok(Some(refusal));
        }
        // What has to make way is told as an old copy. Only so do instalments count what one update would.
        let displaced = plan.leftovers.iter().filter(|(path, _)| self.tree.displacer(path).is_some());
        self.steps.kept += plan.changes.kept - displaced.filter(|(_, item)| **item != Item::Folder).count() as u32;
        // What seems lost may have moved to a path that the sender could not read, or have its successor there.
        let must_wait = self.wishes.unread().next().is_some();
        let folded: BTreeMap<String, &str> = self.tree.wanted.keys().map(|path| (fold(path), path.as_str())).collect();
        for (path, (entry, found)) in earlier.into_iter().rev() {
            if plan.leftovers.contains_key(path) {
                self.entries.insert(path.clone(), Entry { is_leftover: true, ..entry.clone() });
                continue;
            }
            let coming = self.tree.wanted.get(path);
            let is_lost = found == Found::Intact(None)
                && coming.is_none_or(|wanted| (wanted.item == Item::Folder) != (entry.item == Item::Folder))
                && !self.is_respelt(path, &folded)?;
            if is_lost && must_wait {
                self.entries.insert(path.clone(), entry.clone());
                self.steps.kept += u32::from(entry.item != Item::Folder);
                self.steps.postpones = true;
                self.overdue.insert(path.clone());
            } else if is_lost {
                self.plan_removal(path, entry.clone())?;
            }
        }
        Ok(None)
    }

    /// The paths of `mirror` that the source lacks and `sender` may not remove. Also the folders above them and above
    /// separate mirrors: these stay on record, to go once they are empty.
    fn foreign_paths(&self, mirror: &'a Mirror, sender: &Sender, removal: Removal) -> BTreeSet<&'a str> {
        let mut foreign = BTreeSet::new();
        for (path, entry) in &mirror.entries {
            let is_folder = entry.item == Item::Folder;
            let is_coming = self.tree.wanted.get(path).is_some_and(|it| (it.item == Item::Folder) == is_folder);
            if !is_coming && mirror.is_foreign(path, sender, removal) {
                foreign.insert(path.as_str());
            }
        }
        // A folder that a file displaces cannot stay.
        let staying = foreign.iter().copied().filter(|path| !self.tree.reaches(path));
        let above = folders_of(staying.chain(self.inner.iter().map(String::as_str)));
        foreign.extend(above);
        foreign
    }

    /// Leaves a colleague's `entry` on record, as long as it is on the disk.
    fn keep_foreign(&mut self, path: &str, entry: &Entry) {
        if !self.seen.contains_key(path) && !self.is_hidden(path) {
            return;
        }
        self.entries.insert(path.to_owned(), entry.clone());
        // What is in the way is reported as an old copy.
        if entry.item != Item::Folder && !self.tree.reaches(path) {
            self.steps.kept += 1;
            self.foreign.push(path.to_owned());
        }
    }

    /// The subfolder in which version 0.2.0 has [nested](Mirror::is_nested_at) all files, if this sending moves them to the top.
    fn left_subfolder(&self, mirror: &Mirror, attributes: &Attributes) -> Option<String> {
        let name = &self.wishes.name;
        let is_nested = |attributes: &Attributes| !attributes.source_in_package(name).is_empty();
        let was_nested = mirror.is_former || mirror.receipt.attributes.as_ref().is_some_and(is_nested);
        if name.is_empty() || !was_nested || is_nested(attributes) {
            return None;
        }
        let subfolder = nested_path(name);
        if mirror.is_nested_at(&subfolder) { Some(subfolder) } else { None }
    }

    /// The state of `entry`, which the source has lost.
    fn state_of_lost(&mut self, path: &str, entry: &Entry, removal: Removal) -> Result<Found, TransactionError> {
        Ok(match self.seen.get(path).copied() {
            None if self.is_hidden(path) => Found::Intact(None),
            None => Found::Missing,
            Some(seen) if (seen.found.kind == Kind::Dir) != (entry.item == Item::Folder) => Found::Missing,
            Some(_) if stays(entry, removal) => Found::Intact(None),
            Some(seen) if self.look.holds(path, &seen, &entry.item)? => Found::Intact(None),
            Some(seen) if self.look.is_unreadable(path, &seen, &entry.item) => Found::Intact(None),
            Some(_) => Found::Altered,
        })
    }

    /// Whether the disk takes `path` for another path that the sending has, because it ignores case. `folded` has these paths.
    fn is_respelt(&self, path: &str, folded: &BTreeMap<String, &str>) -> Result<bool, TransactionError> {
        let Some(other) = folded.get(&fold(path)).filter(|other| **other != path) else { return Ok(false) };
        if self.seen.get(other) != self.seen.get(path) {
            return Ok(false);
        }
        // Two hard links look alike too, but the folder then lists both names.
        let mut sides = [path, other].map(|path| self.look.site.place(path));
        while fold(&sides[0]) == fold(&sides[1]) && sides[0] != sides[1] {
            let names = self.look.store.list(parent(&sides[0]))?;
            let is_listed = |place: &String| names.iter().any(|it| place.rsplit('/').next() == Some(&it.name));
            if !sides.iter().all(is_listed) {
                return Ok(true);
            }
            sides = sides.map(|place| parent(&place).to_owned());
        }
        Ok(false)
    }

    /// Plans to remove `entry`, unless the user has changed it. What the node cannot look at keeps its recorded stamp.
    fn plan_removal(&mut self, path: &str, mut entry: Entry) -> Result<(), TransactionError> {
        let displacer = self.steps.displacer(self.tree, path);
        match self.seen.get(path).copied() {
            Some(seen) if self.look.surely_holds(path, &seen, &entry.item)? => entry.stamp = Some(Stamp::of(&seen)),
            Some(seen) if displacer.is_none() && self.look.is_unreadable(path, &seen, &entry.item) => {}
            None if self.is_hidden(path) => {}
            _ => return Ok(()),
        }
        self.push_removal(path, entry);
        Ok(())
    }

    /// Adds the removal of `entry` to the steps.
    pub(super) fn push_removal(&mut self, path: &str, entry: Entry) {
        // Without a free place the put fails, and says why.
        if let Some(displacer) = self.steps.displacer(self.tree, path)
            && !self.steps.asides.contains_key(displacer)
            && let Ok(aside) = old_copies::free_place(self.look.store, (self.look.site, self.tree), displacer)
        {
            self.steps.asides.insert(displacer.to_owned(), aside);
        }
        self.count(Change::Removed, path, &entry.item);
        self.steps.removals.push((path.to_owned(), entry));
    }
}

/// Whether the sender has left out `path` of the mirror at `site`. `source` is the path of the sender's folder in the manifest.
pub(super) fn is_spared(site: &Site, (wishes, source): (&Wishes, &str), path: &str, is_folder: bool) -> bool {
    below(&site.in_package(path), source).is_some_and(|path| !path.is_empty() && wishes.spares(path, is_folder))
}

/// Whether `entry` stays although its source has lost it.
pub(super) const fn stays(entry: &Entry, removal: Removal) -> bool {
    match removal {
        Removal::Guarded => entry.is_leftover,
        Removal::Allowed => false,
        Removal::Never => true,
    }
}
