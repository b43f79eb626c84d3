//! Plans the Unix groups of an update. Groups are not sent, so the receiver's own stay as they are: a file keeps the
//! group of the one that it replaces, and anything new gets that of its folder in the received folder.
//!
//! A received folder is one that `banyan send` keeps up to date. Its *record* lists what was sent, and its *top* is its root.
//! A *put* is a step that adds or replaces a path.

use super::plan::Planner;
use crate::{
    changes::Item,
    store::{Kind, Store, parent},
    transaction::Listing,
};

impl<S: Store> Planner<'_, S> {
    /// Chooses the group of each put. Returns the paths that only their group may read, and that cannot be given it.
    pub(super) fn plan_groups(&mut self) -> Listing {
        let (mut groups, mut closed) = (Vec::new(), Listing::default());
        for (path, _) in &self.steps.puts {
            let wanted = &self.tree.at(path);
            let is_link = matches!(wanted.item, Item::Link(_)) || self.tree.first_name(path, wanted).is_some();
            let folder = self.folder_above(path);
            // Another user's file has that user's default group, which nobody has chosen for it, so it is not kept.
            let model = match self.seen.get(path) {
                _ if is_link => None,
                Some(old) if old.found.kind == Kind::File && old.is_own && wanted.file.is_some() => Some(old),
                _ => folder.and_then(|folder| self.seen.folder(folder).copied()),
            };
            let group = model.and_then(|model| model.group);
            if let (Some(group), Some(folder)) = (group, folder)
                && wanted.permissions.applied_to(0o644) & 0o044 == 0o040
                && !self.inspector.store.can_give_group(&self.inspector.location.place(folder), group)
            {
                closed.push(path.to_string());
            }
            groups.push(group);
        }
        self.steps.groups = groups;
        closed
    }

    /// The nearest folder of the received folder above `path` that is there already.
    fn folder_above<'p>(&self, mut path: &'p str) -> Option<&'p str> {
        while !path.is_empty() {
            path = parent(path);
            if self.seen.folder(path).is_some() {
                return Some(path);
            }
        }
        None
    }
}
