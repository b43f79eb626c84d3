//! A root's records of its downloads: the folder, the parameters (`Purpose`), and the peers that had the package.

use std::collections::BTreeMap;

use banyan_gossip::PeerId;
use banyan_library::{
    Sender,
    author::{self, Author},
    manifest::PackageId,
    store::Store,
    version_file::Title,
};
use banyan_system::lock;
use serde::{Deserialize, Serialize};

use super::{Root, local::Local};
use crate::library::{error::LibraryError, packages::record::Record};

/// The file that stores the `Purpose` of each download.
const PURPOSES: Record = Record { path: ".banyan/wanted", bytes_max: 16 * 1024 * 1024 };
/// The file that records which peers each package came from.
pub(super) const SOURCES: Record = Record { path: ".banyan/sources", bytes_max: 16 * 1024 * 1024 };
/// Maximum number of source peers remembered for a package.
const SOURCES_MAX: usize = 16;

/// The parameters of a download, saved so that it can resume after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Purpose {
    pub(crate) package: PackageId,
    pub(crate) name: String,
    pub(crate) version: String,
    /// Whether to install the package after the download.
    pub(crate) install: bool,
    /// The pushing peer that decides when to install, if any.
    pub(crate) held_by: Option<PeerId>,
    /// The peers that had the complete package when the download began.
    #[serde(default)]
    pub(crate) had_by: Vec<PeerId>,
    /// The authors of the package.
    #[serde(default)]
    pub(crate) authors: Vec<Author>,
    /// The node that has sent the package; `None` if it is no transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sender: Option<Sender>,
    /// The peer that has pushed the package; `None` if this node's user has asked for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pushed_by: Option<PeerId>,
    /// The Unix time in seconds at which the sender withdrew the package. The download then waits for a repeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) withdrawn_s: Option<u64>,
}

/// The peers that had a package when it was fetched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sources {
    package: PackageId,
    peers: Vec<PeerId>,
}

impl Root {
    /// Reserves a folder for a download, and saves its `purpose`. Returns the folder, and the purpose merged with the
    /// record of an earlier attempt. Blocks.
    pub(crate) fn reserve(&self, mut purpose: Purpose) -> Result<(String, Purpose), LibraryError> {
        let _alone = lock(&self.purposes_lock);
        let folder = self.folder_reserved_for(purpose.package);
        let folder = folder.unwrap_or_else(|| self.folder_for_title(&purpose.name, purpose.sender.as_ref()));
        let before = self.saved_purposes().remove(&folder).filter(|before| before.package == purpose.package);
        if let Some(before) = before {
            author::merge(&mut purpose.authors, before.authors);
            purpose.pushed_by = purpose.pushed_by.or(before.pushed_by);
            if purpose.had_by.is_empty() {
                purpose.had_by = before.had_by;
            }
        }
        purpose.had_by.truncate(SOURCES_MAX);
        self.write_purpose(&folder, Some(purpose.clone()))?;
        Ok((folder, purpose))
    }

    /// The folder of the unfinished download of `package`. Blocks.
    pub(in crate::library::packages) fn folder_reserved_for(&self, package: PackageId) -> Option<String> {
        self.saved_purposes().into_iter().find(|(_, purpose)| purpose.package == package).map(|(folder, _)| folder)
    }

    /// Whether a package is being fetched into `folder`. A transfer only borrows such a name for its work folder. Blocks.
    pub(crate) fn is_reserved_for_package(&self, folder: &str) -> bool {
        self.saved_purposes().get(folder).is_some_and(|purpose| Sender::of_version(&purpose.version).is_none())
    }

    /// The folder to fetch the title `name` into, which `sender` has sent or an author shares: the title's existing
    /// folder, or the one in which its removal has left the user's files, or else one that no other title uses or has reserved.
    /// Blocks.
    pub(crate) fn folder_for_title(&self, name: &str, sender: Option<&Sender>) -> String {
        let (plain, wanted) = (folder_for(name), self.saved_purposes());
        let on_its_way = wanted.iter().find(|(_, purpose)| purpose.name == name && purpose.sender.as_ref() == sender);
        if let Some((folder, _)) = on_its_way {
            return folder.clone();
        }
        // The disk is asked, since the scan may not have reached a folder, or the user may have just replaced it.
        let is_it = |folder: &String| !wanted.contains_key(folder) && self.has_fetched(folder, name, sender);
        let listed = |(folder, local): (&String, &Local)| (local.title.name == name).then(|| folder.clone());
        let mut known: Vec<String> = self.packages().iter().filter_map(listed).collect();
        let entries = self.library.store().list("").unwrap_or_default();
        known.extend(entries.into_iter().map(|entry| entry.name).filter(|folder| is_named_after(folder, &plain)));
        if let Some(folder) = known.into_iter().find(is_it) {
            return folder;
        }
        if sender.is_none()
            && let Some(folder) = self.folders_kept_for(name).into_iter().find(|folder| !wanted.contains_key(folder))
        {
            return folder;
        }
        let is_free = |folder: &String| {
            let is_there = self.library.store().metadata(folder).is_ok_and(|found| found.is_some());
            !wanted.contains_key(folder) && (!is_there || (sender.is_none() && self.is_in_the_way(folder, name)))
        };
        let mut folders = (1..).map(|number| if number == 1 { plain.clone() } else { format!("{plain} ({number})") });
        folders.find(is_free).expect("there is always another one")
    }

    /// Whether this library has fetched the title `name` into `folder`: from `sender`, or else from an author.
    fn has_fetched(&self, folder: &str, name: &str, sender: Option<&Sender>) -> bool {
        let Ok(Some(package)) = self.library.owned(folder) else { return false };
        if self.is_users_copy(folder).unwrap_or(true) {
            return false;
        }
        let receipt = self.known_receipt(folder, package).ok().flatten();
        let title = receipt.as_ref().and_then(|receipt| receipt.title.clone());
        // A version file without a name uses its folder's name, which differs between nodes. So treat it as having `name`.
        let Some(title) = title.or_else(|| self.title(folder, name).ok()?) else { return sender.is_none() };
        let found = match receipt {
            Some(receipt) => Sender::of_package(&title, &receipt.manifest, &receipt.authors),
            None => Sender::of_version(&title.version),
        };
        title.name == name && found.as_ref() == sender
    }

    /// Whether the user has put something in `folder` that seems to be the package `name`. A download is then refused,
    /// rather than put beside it.
    fn is_in_the_way(&self, folder: &str, name: &str) -> bool {
        let is_ours =
            self.library.whereabouts(folder).is_ok_and(|found| found.is_some()) || self.received(folder).is_some();
        !is_ours && self.title(folder, name).ok().flatten().is_none_or(|title| title.name == name)
    }

    /// The saved purpose of the download of `package` in `folder`. Blocks.
    pub(crate) fn saved_purpose(&self, folder: &str, package: PackageId) -> Option<Purpose> {
        let purpose = self.saved_purposes().remove(folder).filter(|purpose| purpose.package == package)?;
        Title::new(&purpose.name, &purpose.version).is_ok().then_some(purpose)
    }

    /// The saved purposes of all downloads, by folder.
    fn saved_purposes(&self) -> BTreeMap<String, Purpose> {
        PURPOSES.load(&self.library, &self.path).unwrap_or_default()
    }

    /// Saves the purpose of the download in `folder`; `None` removes the record. Blocks.
    pub(crate) fn save_purpose(&self, folder: &str, purpose: Option<Purpose>) -> Result<(), LibraryError> {
        let _alone = lock(&self.purposes_lock);
        self.write_purpose(folder, purpose)
    }

    fn write_purpose(&self, folder: &str, purpose: Option<Purpose>) -> Result<(), LibraryError> {
        let mut all: BTreeMap<String, Purpose> = PURPOSES.load(&self.library, &self.path)?;
        all.remove(folder);
        all.extend(purpose.map(|purpose| (folder.to_owned(), purpose)));
        PURPOSES.save(&self.library, &all)
    }

    /// The peers that had `package` when it was fetched into `folder`.
    pub(crate) fn sources(&self, folder: &str, package: PackageId) -> Vec<PeerId> {
        let sources = lock(&self.sources);
        let found = sources.get(folder).filter(|sources| sources.package == package);
        found.map(|sources| sources.peers.clone()).unwrap_or_default()
    }

    /// The folders into which `package` was fetched, according to the record of its sources.
    pub(crate) fn folders_with_sources(&self, package: PackageId) -> Vec<String> {
        lock(&self.sources).iter().filter(|(_, it)| it.package == package).map(|(folder, _)| folder.clone()).collect()
    }

    /// Saves the `peers` that had `package` when it was fetched into `folder`. Blocks.
    pub(crate) fn save_sources(
        &self,
        folder: &str,
        package: PackageId,
        mut peers: Vec<PeerId>,
    ) -> Result<(), LibraryError> {
        let mut sources = lock(&self.sources);
        peers.truncate(SOURCES_MAX);
        sources.insert(folder.to_owned(), Sources { package, peers });
        // The file may have been unreadable when the root was opened.
        let saved: BTreeMap<String, Sources> = SOURCES.load(&self.library, &self.path)?;
        for (folder, earlier) in saved {
            sources.entry(folder).or_insert(earlier);
        }
        sources.retain(|other, _| other == folder || self.library.place(other).is_ok_and(|place| place.is_some()));
        SOURCES.save(&self.library, &*sources)
    }
}

/// Whether `folder` is called `plain`, with or without a number in brackets after it.
pub(crate) fn is_named_after(folder: &str, plain: &str) -> bool {
    let number = |rest: &str| rest.strip_prefix(" (")?.strip_suffix(')')?.parse::<u32>().ok();
    folder.strip_prefix(plain).is_some_and(|rest| rest.is_empty() || number(rest).is_some())
}

/// The folder name for the title `name`, with unsafe characters replaced.
pub(crate) fn folder_for(name: &str) -> String {
    let plain = |char: char| if char.is_alphanumeric() || " ._-+()[]".contains(char) { char } else { '_' };
    let mut folder: String = name.chars().map(plain).collect();
    folder.truncate(folder.floor_char_boundary(200));
    let folder = folder.trim().trim_matches('.').trim();
    let usable = banyan_library::path::PackagePath::new(folder).is_ok() && !folder.is_empty();
    if usable { folder.to_owned() } else { format!("_{folder}") }
}
