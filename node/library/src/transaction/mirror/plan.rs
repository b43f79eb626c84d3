//! Plans the update of a mirror: compares a sending with the record and with the disk, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    Entry, Library, Made, Mirror, Receipt, Site, Stamp, Survey, TransactionError,
    survey::{Look, Seen, see_all},
    tree::{self, Rights, Tree, Wanted, below},
};
use crate::{
    attributes::{Attributes, is_private},
    changes::{Change, Changes, Earlier, Found, Item, Plan, Refusal, Removal},
    path::fold,
    store::{Kind, Metadata, Store, parent},
    transaction::modified_ns,
    unpack::UnpackError,
    wishes::Wishes,
};

/// A planned update of a mirror.
#[derive(Debug)]
pub struct Update {
    /// The record afterwards. The stamps are those that the files have before they get their dates.
    pub(super) mirror: Mirror,
    pub(super) tree: Tree,
    pub(super) steps: Steps,
    /// Whether the record on the disk would be the same, apart from the sending's serial.
    pub(super) is_recorded: bool,
    changes: Changes,
    listed: Vec<(Change, String)>,
}

/// The work of an update. All paths begin at the mirror's top.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Steps {
    /// Whether the folder still has the hidden files of a package.
    pub(super) has_markers: bool,
    /// The folders that need another mode while the steps run, each as (path, that mode, the mode before).
    pub(super) opened: Vec<(String, u32, u32)>,
    /// What goes, each folder after its content. A file or link has the stamp with which it may be removed.
    pub(super) removals: Vec<(String, Entry)>,
    /// What comes, each folder before its content.
    pub(super) puts: Vec<(String, Replaces)>,
    /// The files that stay, and get another mode or date.
    pub(super) touched: Vec<String>,
    /// The rights for the top, which may be fewer than were sent.
    pub(super) top_rights: Option<Rights>,
}

/// What a new entry may take the place of. Anything else at its path is kept as an old copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Replaces {
    Nothing,
    /// A file or link with the stamp of this entry.
    This(Entry),
    /// Any file or link.
    Any,
}

impl Update {
    /// The counts of what the update changes.
    #[must_use]
    pub const fn changes(&self) -> Changes {
        self.changes
    }

    /// What the update changes, path by path. The path of a folder ends with a slash.
    #[must_use]
    pub fn listed(&self) -> &[(Change, String)] {
        &self.listed
    }

    /// Whether the update sets only modes and dates, and so needs no download.
    #[must_use]
    pub const fn is_shallow(&self) -> bool {
        !self.steps.has_markers && self.steps.removals.is_empty() && self.steps.puts.is_empty()
    }
}

/// The state of a planning.
struct Planner<'a, S> {
    look: Look<'a, S>,
    tree: &'a Tree,
    wishes: &'a Wishes,
    has_modes: bool,
    /// What is at each path of the sending and of the record.
    seen: BTreeMap<&'a str, Seen>,
    entries: BTreeMap<String, Entry>,
    steps: Steps,
    changes: Changes,
    listed: Vec<(Change, String)>,
}

impl<S: Store> Library<S> {
    /// Plans the update of the mirror at `site`, whose record is `earlier`, to the sending with `receipt`. `in_place` has
    /// the files that a download has left out. Without it, every file that is right stays.
    ///
    /// Only a sending that was pushed is refused: the user has asked for any other.
    ///
    /// # Errors
    /// [`TransactionError::Incomplete`] if a file of `in_place` has changed. Also if the sending is not valid, `progress`
    /// has returned `false`, or the disk fails.
    #[doc(hidden)]
    pub fn plan(
        &self,
        (site, earlier): (&Site, Option<&Mirror>),
        (receipt, made): (&Receipt, Made),
        (survey, in_place): (&mut Survey, Option<&BTreeMap<usize, String>>),
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Result<Update, Refusal>, TransactionError> {
        let invalid = || UnpackError::Archive { path: site.top.clone(), reason: "its paths are not valid".to_owned() };
        let tree = tree::build(site, receipt, &made).ok_or_else(invalid)?;
        let mut attributes = receipt.attributes.clone().unwrap_or_default();
        let wishes = attributes.wishes.take().unwrap_or_default();
        let recorded = earlier.into_iter().flat_map(|mirror| mirror.entries.keys());
        let gone = recorded.filter(|path| !tree.wanted.contains_key(*path));
        let paths: Vec<&str> = tree.wanted.keys().chain(gone).map(String::as_str).collect();
        let seen = paths.iter().zip(see_all(&self.store, site, &paths)?);
        let mut planner = Planner {
            look: Look { store: &self.store, site, earlier, survey, progress },
            tree: &tree,
            wishes: &wishes,
            has_modes: earlier.is_none_or(|mirror| mirror.has_modes),
            seen: seen.filter_map(|(path, seen)| Some((*path, seen?))).collect(),
            entries: BTreeMap::new(),
            steps: Steps { has_markers: earlier.is_some_and(|mirror| mirror.is_former), ..Steps::default() },
            changes: Changes::default(),
            listed: Vec::new(),
        };
        if let Some(refusal) = planner.plan_removals(receipt, &attributes)? {
            return Ok(Err(refusal));
        }
        let top_rights = planner.top_rights();
        planner.steps.top_rights = Some(top_rights);
        planner.plan_arrivals(in_place, top_rights)?;
        planner.plan_openings();
        let Planner { entries, steps, changes, listed, has_modes, .. } = planner;
        let is_recorded = earlier.is_some_and(|earlier| {
            (&earlier.site, &earlier.entries, &earlier.receipt.manifest) == (site, &entries, &receipt.manifest)
                && earlier.receipt.attributes.as_ref().is_some_and(|before| before.is_repeated_by(&attributes))
        });
        attributes.changes = Some(changes);
        let receipt = Receipt { attributes: Some(attributes), ..receipt.clone() };
        let names = tree.names.clone();
        let mirror = Mirror { site: site.clone(), receipt, made, entries, names, has_modes, is_former: false };
        Ok(Ok(Update { mirror, tree, steps, is_recorded, changes, listed }))
    }
}

impl<S: Store> Planner<'_, S> {
    fn list(&mut self, change: Change, path: &str, item: &Item) {
        let shown = match (path, item) {
            ("", Item::Folder) => "./".to_owned(),
            (path, Item::Folder) => format!("{path}/"),
            (path, _) => self.look.site.shown(path),
        };
        self.listed.push((change, shown));
    }

    /// Decides on what was sent earlier, and is not sent now.
    fn plan_removals(
        &mut self,
        receipt: &Receipt,
        attributes: &Attributes,
    ) -> Result<Option<Refusal>, TransactionError> {
        let Some(mirror) = self.look.earlier else { return Ok(None) };
        let removal = attributes.removal();
        let is_repair = !attributes.was_pushed() && mirror.receipt.manifest == receipt.manifest;
        let mut earlier = BTreeMap::new();
        let mut has_lost = false;
        for (path, entry) in &mirror.entries {
            let is_folder = entry.item == Item::Folder;
            let coming = self.tree.wanted.get(path);
            let seen = self.seen.get(path.as_str()).copied();
            let found = if coming.is_some_and(|wanted| (wanted.item == Item::Folder) == is_folder) {
                // Its state does not matter for the removals.
                Found::Intact(None)
            } else if coming.is_none() && (is_repair || self.is_spared(path, is_folder, attributes)) {
                if seen.is_some() || self.is_hidden(path) {
                    self.entries.insert(path.clone(), entry.clone());
                }
                continue;
            } else {
                has_lost = true;
                match seen {
                    None if self.is_hidden(path) => Found::Intact(None),
                    None => Found::Missing,
                    Some((found, _)) if (found.kind == Kind::Dir) != is_folder => Found::Missing,
                    Some(_) if stays(entry, removal) => Found::Intact(None),
                    Some((found, _)) if self.look.holds(path, &found, &entry.item)? => Found::Intact(None),
                    Some(_) => Found::Altered,
                }
            };
            earlier.insert(path, (entry, found));
        }
        if !has_lost {
            return Ok(None);
        }
        let compared = earlier.iter().map(|(path, (entry, found))| {
            ((*path).clone(), Earlier { item: entry.item.clone(), found: *found, is_leftover: entry.is_leftover })
        });
        let coming = self.tree.wanted.iter().map(|(path, wanted)| (path.clone(), (wanted.item.clone(), None)));
        let plan = Plan::new(&compared.collect(), &coming.collect(), removal);
        if attributes.was_pushed() && removal == Removal::Guarded {
            let before = mirror.receipt.attributes.as_ref().and_then(Attributes::terms);
            // Older senders name no source.
            let is_other_source = before.zip(attributes.terms()).is_some_and(|(old, new)| old.source != new.source);
            let is_other_sender = self.wishes.adopt && mirror.receipt.title != receipt.title;
            if let Some(refusal) = plan.refusal(is_other_source || is_other_sender) {
                return Ok(Some(refusal));
            }
        }
        self.changes.kept = plan.changes.kept;
        let folded: BTreeMap<String, &str> = self.tree.wanted.keys().map(|path| (fold(path), path.as_str())).collect();
        for (path, (entry, found)) in earlier.into_iter().rev() {
            let coming = self.tree.wanted.get(path);
            if plan.leftovers.contains_key(path) {
                self.entries.insert(path.clone(), Entry { is_leftover: true, ..entry.clone() });
            } else if found == Found::Intact(None)
                && coming.is_none_or(|wanted| (wanted.item == Item::Folder) != (entry.item == Item::Folder))
                && !self.is_respelt(path, &folded)?
                && self.may_remove(path, entry)?
            {
                self.remove(path, entry);
            }
        }
        Ok(None)
    }

    fn may_remove(&mut self, path: &str, entry: &Entry) -> Result<bool, TransactionError> {
        match self.seen.get(path).copied() {
            Some((found, _)) => self.look.surely_holds(path, &found, &entry.item),
            None => Ok(self.is_hidden(path)),
        }
    }

    /// Whether a folder above `path` may not be searched. The record then stands in for a look: the steps open the folder,
    /// and touch only what still has its recorded stamp.
    fn is_hidden(&self, mut path: &str) -> bool {
        while !path.is_empty() && !self.seen.contains_key(path) {
            path = parent(path);
        }
        matches!(self.seen.get(path), Some((Metadata { kind: Kind::Dir, .. }, Some(mode))) if mode & 0o100 == 0)
    }

    /// Whether the sender has left out `path`.
    fn is_spared(&self, path: &str, is_folder: bool, attributes: &Attributes) -> bool {
        let in_package = self.look.site.in_package(path);
        let source = attributes.source_in_package(&self.wishes.name);
        below(&in_package, &source).is_some_and(|path| !path.is_empty() && self.wishes.spares(path, is_folder))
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

    fn remove(&mut self, path: &str, entry: &Entry) {
        let stamp = self.seen.get(path).map(|(found, _)| Stamp::of(found)).or(entry.stamp);
        self.steps.removals.push((path.to_owned(), Entry { stamp, ..entry.clone() }));
        self.list(Change::Removed, path, &entry.item);
        if entry.item == Item::Folder {
            self.changes.folders += 1;
        } else {
            self.changes.removed += 1;
        }
    }

    /// The rights of the top. A folder that the receiver's user has closed to others stays closed.
    fn top_rights(&self) -> Rights {
        let wanted = &self.tree.wanted[""];
        let (Rights::Exact(mode), Some((found, Some(now)))) = (wanted.rights, self.seen.get("")) else {
            return wanted.rights;
        };
        let sent_before = self.look.earlier.and_then(|mirror| {
            let entries = &mirror.receipt.attributes.as_ref()?.exact_entries;
            entries.iter().find(|(path, ..)| *path == mirror.site.inner).map(|(_, mode, _)| *mode)
        });
        let is_closed_here = is_private(*now) && sent_before.is_none_or(|before| before & !now & 0o044 != 0);
        if found.kind == Kind::Dir && is_closed_here { Rights::Exact(mode & (now | !0o077)) } else { wanted.rights }
    }

    /// Decides on each entry of the sending.
    fn plan_arrivals(
        &mut self,
        in_place: Option<&BTreeMap<usize, String>>,
        top_rights: Rights,
    ) -> Result<(), TransactionError> {
        let tree = self.tree;
        let staying = self.staying_files(in_place)?;
        for (path, wanted) in &tree.wanted {
            let seen = self.seen.get(path.as_str()).copied();
            let is_right = match seen {
                Some((found, _)) => self.look.holds(path, &found, &wanted.item)?,
                None => false,
            };
            let stays = match (wanted.file, seen) {
                // A further name stays only if it is the same file as the first.
                (Some(file), Some((found, _))) => is_right && staying.get(&file) == Some(&Stamp::of(&found)),
                _ => is_right,
            };
            let rights = if path.is_empty() { top_rights } else { wanted.rights };
            let has_other_mode = match seen {
                Some((found, Some(mode))) => {
                    self.has_modes && found.kind != Kind::Other && rights.applied_to(mode) != mode
                }
                _ => false,
            };
            let found = seen.map(|(found, _)| found);
            if !stays {
                self.put(path, wanted, found, is_right)?;
            } else if wanted.file.is_some() && (has_other_mode || has_other_date(wanted, found)) {
                self.steps.touched.push(path.clone());
            }
            if is_right && has_other_mode {
                self.count(Change::Changed, path, &wanted.item);
            }
            let stamp = wanted.file.and_then(|file| staying.get(&file).copied());
            self.entries.insert(path.clone(), Entry { item: wanted.item.clone(), stamp, is_leftover: false });
        }
        Ok(())
    }

    /// The stamps of the files that stay under their first names, by their indices in the manifest.
    fn staying_files(
        &mut self,
        in_place: Option<&BTreeMap<usize, String>>,
    ) -> Result<BTreeMap<usize, Stamp>, TransactionError> {
        let tree = self.tree;
        let mut staying = BTreeMap::new();
        let mut inodes = BTreeSet::new();
        for (file, name) in tree.names.iter().enumerate() {
            let Some(name) = name else { continue };
            if in_place.is_some_and(|in_place| !in_place.contains_key(&file)) {
                continue;
            }
            if let Some((found, _)) = self.seen.get(name.as_str()).copied()
                && self.look.holds(name, &found, &tree.wanted[name].item)?
                && (found.inode == 0 || inodes.insert(Stamp::of(&found)))
            {
                staying.insert(file, Stamp::of(&found));
            } else if in_place.is_some() {
                return Err(TransactionError::Incomplete(1));
            }
        }
        Ok(staying)
    }

    /// Plans to put `wanted` at `path`, where `found` is now. `is_right` says that the two have the same content.
    fn put(
        &mut self,
        path: &str,
        wanted: &Wanted,
        found: Option<Metadata>,
        is_right: bool,
    ) -> Result<(), TransactionError> {
        let before = self.look.earlier.and_then(|mirror| mirror.entries.get(path));
        let is_folder = wanted.item == Item::Folder;
        let Some(found) = found else {
            let replaces = match before {
                Some(before) if !is_folder && self.is_hidden(path) => Replaces::This(before.clone()),
                _ => Replaces::Nothing,
            };
            self.count(Change::Added, path, &wanted.item);
            self.steps.puts.push((path.to_owned(), replaces));
            return Ok(());
        };
        let stamp = Some(Stamp::of(&found));
        let mut replaces = Replaces::Nothing;
        if is_right && self.look.surely_holds(path, &found, &wanted.item)? {
            replaces = Replaces::This(Entry { item: wanted.item.clone(), stamp, is_leftover: false });
        } else if is_folder || found.kind == Kind::Dir {
            // What is in the way goes by the removals, if it may go at all.
            self.count(Change::Added, path, &wanted.item);
        } else if let Some(before) = before
            && self.look.surely_holds(path, &found, &before.item)?
        {
            self.count(Change::Changed, path, &wanted.item);
            replaces = Replaces::This(Entry { stamp, ..before.clone() });
        } else {
            self.count(Change::Restored, path, &wanted.item);
        }
        if self.wishes.overwrite && !is_folder {
            replaces = Replaces::Any;
        }
        self.steps.puts.push((path.to_owned(), replaces));
        Ok(())
    }

    fn count(&mut self, change: Change, path: &str, item: &Item) {
        self.list(change, path, item);
        match change {
            _ if *item == Item::Folder => self.changes.folders += 1,
            Change::Added => self.changes.added += 1,
            _ => self.changes.changed += 1,
        }
    }

    /// Lets the node write into the read-only folders that change, and closes folders before new files lie in them.
    fn plan_openings(&mut self) {
        let paths =
            self.steps.removals.iter().map(|(path, _)| path).chain(self.steps.puts.iter().map(|(path, _)| path));
        let mut changing: BTreeSet<&str> = paths.map(|path| parent(path)).collect();
        if self.steps.has_markers {
            changing.insert("");
        }
        if changing.is_empty() || !self.has_modes {
            return;
        }
        for (path, seen) in &self.seen {
            let (Metadata { kind: Kind::Dir, .. }, Some(before)) = *seen else { continue };
            let mut mode = match self.tree.wanted.get(*path) {
                Some(wanted) if wanted.item == Item::Folder => before & (wanted.rights.applied_to(before) | !0o077),
                _ => before,
            };
            if changing.contains(path) {
                mode |= 0o700;
            }
            if mode != before {
                self.steps.opened.push(((*path).to_owned(), mode, before));
            }
        }
    }
}

/// Whether `entry` stays although its source has lost it.
const fn stays(entry: &Entry, removal: Removal) -> bool {
    match removal {
        Removal::Guarded => entry.is_leftover,
        Removal::Allowed => false,
        Removal::Never => true,
    }
}

fn has_other_date(wanted: &Wanted, found: Option<Metadata>) -> bool {
    wanted.modified_ns.zip(found).is_some_and(|(wanted, found)| wanted != modified_ns(&found))
}
