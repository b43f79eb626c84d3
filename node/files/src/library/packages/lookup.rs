//! Lists the packages of the whole mesh, and finds the one that a user names.
//!
//! A *title* is a package's name with all its versions. A *root* is an open shared folder.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_gossip::sort;
use banyan_library::{
    Sender,
    catalog::{
        Holding,
        merged::{ListedTitle, ListedVersion},
    },
    manifest::PackageId,
};
use banyan_proto::views::library::{LibraryView, PackageView, TitleView, VersionView};

use super::{
    Packages,
    folders::Folder,
    inventory::Inventory,
    root::{Local, Root},
    selector::{Selector, compare_versions},
};
use crate::library::error::LibraryError;

/// A version of a package that this node or a peer has.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) name: String,
    pub(crate) version: ListedVersion,
}

impl Packages {
    /// All titles, sorted by name, each with its sender if it was sent. Of one name, the authors' package comes first.
    pub(crate) fn titles(&self) -> Vec<(Option<Sender>, ListedTitle)> {
        let (inventory, mut titles) = (self.inventory(), Vec::new());
        for ListedTitle { name, versions, .. } in self.merged_titles(&inventory.own) {
            let mut by_sender: BTreeMap<Option<Sender>, Vec<ListedVersion>> = BTreeMap::new();
            for version in versions {
                let sender =
                    Sender::of_version(&version.version).or_else(|| inventory.senders.get(&version.package).cloned());
                by_sender.entry(sender).or_default().push(version);
            }
            titles.extend(by_sender.into_iter().map(|(sender, versions)| {
                let peers = versions.iter().flat_map(|version| &version.peers).collect::<BTreeSet<_>>().len();
                (sender, ListedTitle { name: name.clone(), peers, versions })
            }));
        }
        titles
    }

    pub(crate) fn view(&self) -> LibraryView {
        let roots = self.folders().iter().map(Folder::view).collect();
        let inventory = self.inventory();
        let titles = self.titles().into_iter().map(|(_, title)| {
            let mut versions = title.versions;
            sort::by(&mut versions, |a, b| compare_versions(&b.version, &a.version));
            TitleView {
                name: title.name,
                peers: title.peers,
                versions: versions.iter().map(|version| version_view(&inventory, version)).collect(),
            }
        });
        LibraryView { roots, titles: titles.collect() }
    }

    pub(crate) fn package(&self, selector: &Selector) -> Result<PackageView, LibraryError> {
        let Found { name, version } = self.find(selector, |_| true)?;
        let here = self.find_local(version.package).ok();
        let made_here = here.as_ref().is_some_and(|(_, _, local)| !local.fetched);
        let path = here.map(|(root, folder, _)| root.path.join(folder).display().to_string());
        Ok(PackageView { name, version: version_view(&self.inventory(), &version), path, made_here })
    }

    /// The root, the folder and the state of a local package, intact or damaged. Of several folders that hold it, the original.
    pub(crate) fn find_local(&self, package: PackageId) -> Result<(Arc<Root>, String, Local), LibraryError> {
        let found = self.roots().into_iter().filter_map(|root| {
            let (folder, local) = root.folder_of(package)?;
            Some((root, folder, local))
        });
        let original = found.min_by_key(|(_, folder, local)| local.rank(folder));
        original.ok_or_else(|| LibraryError::NotFound(format!("{package} is not here")))
    }

    /// Finds the package that `selector` names, among the versions that `suits` accepts. A bare name means something that
    /// was sent only if no author shares a package of that name.
    pub(crate) fn find(
        &self,
        selector: &Selector,
        suits: impl Fn(&ListedVersion) -> bool,
    ) -> Result<Found, LibraryError> {
        let mut by_id: Vec<Found> = Vec::new();
        let mut by_title: Vec<Found> = Vec::new();
        let mut is_shared = false;
        for (sender, title) in self.titles() {
            let is_bare_name = selector.as_str() == title.name;
            is_shared |= is_bare_name && sender.is_none();
            let is_meant = !(is_bare_name && is_shared && sender.is_some());
            let mut versions = Vec::new();
            for version in title.versions.into_iter().filter(&suits) {
                let is_title = is_meant && selector.matches_title(&title.name, &version.version);
                let is_id = selector.matches_id(&version.package.to_string());
                let found = Found { name: title.name.clone(), version };
                if is_title {
                    versions.push(found);
                } else if is_id {
                    by_id.push(found);
                }
            }
            let newest =
                versions.iter().map(|found| found.version.version.clone()).max_by(|a, b| compare_versions(a, b));
            let is_newest =
                |it: &Found| newest.as_ref().is_some_and(|to| compare_versions(&it.version.version, to).is_eq());
            // The version of a transfer says nothing of its age.
            by_title.extend(versions.into_iter().filter(|found| sender.is_some() || is_newest(found)));
        }
        if by_title.is_empty() {
            // Peers may list the same package under different titles; prefer the local title.
            sort::by_key(&mut by_id, |found| (found.version.package, found.version.here.is_none()));
            by_id.dedup_by_key(|found| found.version.package);
            return one_of(selector, by_id);
        }
        if by_title.iter().any(|found| found.version.here.is_some()) {
            by_title.retain(|found| found.version.here.is_some());
        }
        one_of(selector, by_title)
    }
}

fn version_view(inventory: &Inventory, version: &ListedVersion) -> VersionView {
    VersionView {
        version: version.version.clone(),
        package: version.package.to_string(),
        bytes: version.bytes,
        files: version.files,
        peers: version.peers.iter().map(ToString::to_string).collect(),
        partial: version.partial.iter().map(ToString::to_string).collect(),
        here: version.here.map(|here| {
            match here {
                _ if inventory.damaged.contains(&version.package) => "damaged",
                Holding::Partial => "fetching",
                Holding::Complete => "complete",
                Holding::Installed => "installed",
            }
            .to_owned()
        }),
    }
}

fn one_of(selector: &Selector, mut found: Vec<Found>) -> Result<Found, LibraryError> {
    if found.len() > 1 {
        let choices = found.iter().map(|found| short_id(found.version.package)).collect();
        return Err(LibraryError::Ambiguous { selector: selector.to_string(), choices });
    }
    found.pop().ok_or_else(|| LibraryError::NotFound(format!("there is no package {selector}")))
}

/// The first 16 digits of a package's id, enough to select it.
pub(crate) fn short_id(package: PackageId) -> String {
    package.to_string()[..16].to_owned()
}
