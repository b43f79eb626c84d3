//! Tells a further version of a folder from something else that has its name.

use std::collections::BTreeSet;

use super::{Mirror, Site, Unfetched};
use crate::{
    changes::Item, link_list::LINK_LIST, manifest::Manifest, repositories::is_bookkeeping, sentinel::SENTINEL,
};

/// The indices of the files of `manifest` that come from the sender's disk.
pub(super) fn users_files(manifest: &Manifest) -> impl Iterator<Item = usize> {
    (0..manifest.files().len()).filter(|file| {
        ![SENTINEL, LINK_LIST].contains(&manifest.files()[*file].path.as_str())
            && manifest.empty_folder(*file).is_none()
    })
}

/// Those of them that tell what the source is: all but its [bookkeeping](crate::repositories).
fn telling_files(manifest: &Manifest) -> impl Iterator<Item = usize> {
    users_files(manifest).filter(|file| !is_bookkeeping(manifest.files()[*file].path.as_str()))
}

impl Mirror {
    /// Whether at least half of the files of this mirror have their path or their content in `manifest`.
    /// `site` is where the manifest would lie.
    #[must_use]
    pub fn is_akin(&self, site: &Site, manifest: &Manifest) -> bool {
        let telling = self.entries.iter().filter(|(path, _)| !is_bookkeeping(path));
        let held: Vec<&Item> =
            telling.map(|(_, entry)| &entry.item).filter(|item| matches!(item, Item::File(..))).collect();
        let contents: BTreeSet<&Item> = held.iter().copied().collect();
        let mut common = 0;
        for file in telling_files(manifest).map(|file| &manifest.files()[file]) {
            let at_path = site.path(file.path.as_str()).and_then(|path| self.entries.get(path));
            if at_path.is_some_and(|entry| entry.item != Item::Folder)
                || (file.size > 0 && contents.contains(&Item::File(file.size, file.root)))
            {
                common += 1;
            }
        }
        2 * common >= held.len()
    }
}

impl Unfetched {
    /// Whether more than half of the files of `manifest` were found. Empty files prove nothing, and do not count.
    #[must_use]
    pub fn is_most_of(&self, manifest: &Manifest) -> bool {
        let files: Vec<usize> = telling_files(manifest).filter(|file| manifest.files()[*file].size > 0).collect();
        2 * files.iter().filter(|file| self.found.contains_key(file)).count() > files.len()
    }
}
