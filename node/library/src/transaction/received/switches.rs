//! *Switches*: the paths by which programs find the current version of something. These are the symbolic links that
//! change, and the changed *pointer files*, whose whole content is the name or path of a folder, like `refs/main` in a
//! Hugging Face cache.
//!
//! A switch is put in place last, and only if everything else has arrived. Until then, what it points to is *pinned*: it
//! is not removed, not even to free space.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Update,
    plan::Planner,
    tree::{Tree, below},
};
use crate::{
    attributes::folders_of,
    changes::Item,
    link_paths::{PathEntry, resolves},
    path::PART_BYTES_MAX,
    store::{Store, parent, path_of},
    transaction::Listing,
};

impl<S: Store> Planner<'_, S> {
    /// Finds the switches among the puts and the deferred files, and the removals that they pin.
    pub(super) fn plan_switches(&mut self) {
        let (tree, steps) = (self.tree, &self.steps);
        let mut switches = BTreeSet::new();
        let mut small = Vec::new();
        for path in steps.puts.iter().map(|(path, _)| path.as_str()).chain(steps.deferred.iter().map(String::as_str)) {
            match tree.at(path).item {
                _ if !self.seen.contains(path) => {}
                Item::Link(_) => drop(switches.insert(path.to_owned())),
                item @ Item::File(size, _) if size <= PART_BYTES_MAX as u64 => small.push((path, item)),
                Item::File(..) | Item::Folder => {}
            }
        }
        if !small.is_empty() {
            let folders = tree.others.iter().filter(|(_, it)| it.item == Item::Folder).map(|(path, _)| path.as_str());
            let named = named_folders(small.iter().map(|(_, item)| item).collect(), folders);
            let linked = linked_files(tree);
            let pointers =
                small.iter().filter(|(path, item)| named.contains_key(item) && !linked.contains(&tree.at(path).file));
            switches.extend(pointers.map(|(path, _)| (*path).to_owned()));
        }
        if !steps.removals.is_empty() && !switches.is_empty() {
            self.steps.pinned = self.pinned_by(&switches);
        }
        self.steps.is_partial = !self.steps.deferred.is_empty() || self.options.unread().next().is_some();
        self.steps.switches = switches;
    }

    /// The removals that `switches` lead to now, also through further links, and the folders above them.
    fn pinned_by(&self, switches: &BTreeSet<String>) -> BTreeSet<String> {
        let removals: BTreeSet<&str> = self.steps.removals.iter().map(|(path, _)| path.as_str()).collect();
        let mut rest: Vec<String> = switches.iter().cloned().collect();
        if let Some(earlier) = self.inspector.earlier {
            let pointers: Vec<Item> =
                switches.iter().filter_map(|path| Some(earlier.entries.get(path)?.item)).collect();
            let named = named_folders(pointers.iter().collect(), earlier.entries.folders());
            rest.extend(named.into_values().flatten().map(str::to_owned));
        }
        let mut reached = BTreeSet::new();
        while let Some(path) = rest.pop() {
            if reached.contains(&path) {
                continue;
            }
            if !self.follow(&path, &mut rest) {
                let inside = format!("{path}/");
                let within = removals.range(inside.as_str()..).take_while(|it| it.starts_with(&inside));
                rest.extend(within.map(|it| (*it).to_owned()));
            }
            reached.insert(path);
        }
        let above = folders_of(reached.iter().map(String::as_str));
        removals.into_iter().filter(|it| reached.contains(*it) || above.contains(it)).map(str::to_owned).collect()
    }

    /// Adds to `found` the links on the way from `path`, and its target. Returns whether `path` is a link.
    fn follow(&self, path: &str, found: &mut Vec<String>) -> bool {
        let (store, location) = (self.inspector.store, self.inspector.location);
        let (mut is_link, mut last) = (false, None);
        // The store's root acts as `/`, as it does in the targets that the store returns for absolute links.
        resolves(&format!("/{}", location.place(path)), &mut |place| {
            let place = place.trim_start_matches('/');
            last = location.within(place).map(str::to_owned);
            let Ok(Some(text)) = store.read_link(place) else { return PathEntry::Other };
            is_link = true;
            found.extend(last.take());
            PathEntry::Link(text)
        });
        found.extend(last);
        is_link
    }
}

/// For each of `files` that is a pointer to any of `folders`, the paths of those.
fn named_folders<'a, 'b>(
    files: BTreeSet<&'a Item>,
    folders: impl Iterator<Item = &'b str>,
) -> BTreeMap<&'a Item, Vec<&'b str>> {
    let mut named: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for folder in folders.filter(|path| !path.is_empty()) {
        let name = folder.rsplit('/').next().unwrap_or(folder);
        for text in [name.to_owned(), format!("{name}\n"), folder.to_owned(), format!("{folder}\n")] {
            if let Some(file) = files.get(&Item::File(text.len() as u64, blake3::hash(text.as_bytes()).into())) {
                named.entry(*file).or_default().push(folder);
            }
        }
    }
    named
}

/// The indices of the files that have hard links. These cannot be switched atomically.
fn linked_files(tree: &Tree) -> BTreeSet<Option<usize>> {
    tree.others.iter().filter(|(path, it)| tree.first_name(path, it).is_some()).map(|(_, it)| it.file).collect()
}

impl Update {
    /// The pointer files that switch, by their indices in the manifest.
    #[must_use]
    pub fn pointers(&self) -> BTreeSet<usize> {
        self.steps.switches.iter().filter_map(|path| self.tree.get(path)?.file).collect()
    }

    /// The links that [`Self::check_links`] has found.
    #[must_use]
    pub fn dead_links(&self) -> Listing {
        let mut listing = Listing::default();
        listing.extend(self.steps.dead_links.iter().map(|path| self.received.location.shown(path)));
        listing
    }

    /// Finds the links that resolve at the sender and will not here. The update treats them as not having arrived.
    /// `root` is the absolute path of the store, and `on_disk` looks at an absolute path.
    pub fn check_links(&mut self, root: &str, on_disk: &dyn Fn(&str) -> PathEntry) {
        let (location, options) = (&self.received.location, &self.received.options);
        if options.outward_links.is_empty() {
            return;
        }
        let top = format!("{}/{}", root.trim_end_matches('/'), location.top);
        let removed: BTreeSet<&str> = self.steps.removals.iter().map(|(path, _)| path.as_str()).collect();
        let companions: BTreeSet<&str> = options.companions.iter().map(String::as_str).collect();
        let is_in_companion = |place: &str| {
            below(place, parent(&top)).and_then(|it| it.split('/').next()).is_some_and(|it| companions.contains(it))
        };
        let mut inspector = |place: &str| match below(place, &top) {
            Some(path) => match self.tree.get(path).map(|wanted| wanted.item) {
                Some(Item::Link(text)) => PathEntry::Link(text),
                Some(_) => PathEntry::Other,
                None if removed.contains(path) => PathEntry::Missing,
                None => on_disk(place),
            },
            None if below(&top, place).is_some() || is_in_companion(place) => PathEntry::Other,
            None => on_disk(place),
        };
        let links = options.outward_links.iter().filter_map(|link| location.path(link));
        let sent = links.filter(|path| self.tree.contains(path));
        let dead = sent.filter(|path| !resolves(&path_of(&top, path), &mut inspector)).map(str::to_owned).collect();
        self.steps.dead_links = dead;
    }
}
