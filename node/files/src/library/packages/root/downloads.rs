//! A root's records of its downloads: the folder, the parameters (`DownloadParams`), and the peers that had the package.
//!
//! A *root* is an open shared folder. A *title* is a package's name, whatever the version; each title gets a subfolder of its
//! own.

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
use crate::library::{error::LibraryError, packages::list_file::ListFile};

/// The file that stores the `DownloadParams` of each download.
const DOWNLOAD_PARAMS: ListFile = ListFile { path: ".banyan/wanted", bytes_max: 16 * 1024 * 1024 };
/// The file that records which peers each package came from.
pub(super) const SOURCES: ListFile = ListFile { path: ".banyan/sources", bytes_max: 16 * 1024 * 1024 };
/// Maximum number of source peers remembered for a package.
const SOURCES_MAX: usize = 16;

/// The parameters of a download, saved so that it can resume after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DownloadParams {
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
    /// Reserves a folder for a download, and saves its `params`. Returns the folder, and the parameters merged with the
    /// record of an earlier attempt. Blocks.
    pub(crate) fn reserve(&self, mut params: DownloadParams) -> Result<(String, DownloadParams), LibraryError> {
        let _alone = lock(&self.lists_lock);
        let folder = self.folder_reserved_for(params.package);
        let folder = folder.unwrap_or_else(|| self.folder_for_title(&params.name, params.sender.as_ref()));
        let before = self.all_saved_params().remove(&folder).filter(|before| before.package == params.package);
        if let Some(before) = before {
            author::merge(&mut params.authors, before.authors);
            params.pushed_by = params.pushed_by.or(before.pushed_by);
            if params.had_by.is_empty() {
                params.had_by = before.had_by;
            }
        }
        params.had_by.truncate(SOURCES_MAX);
        self.write_params(&folder, Some(params.clone()))?;
        Ok((folder, params))
    }

    /// The folder of the unfinished download of `package`. Blocks.
    pub(in crate::library::packages) fn folder_reserved_for(&self, package: PackageId) -> Option<String> {
        self.all_saved_params().into_iter().find(|(_, params)| params.package == package).map(|(folder, _)| folder)
    }

    /// Whether a package is being fetched into `folder`. A transfer only borrows such a name for its work folder. Blocks.
    pub(crate) fn is_reserved_for_package(&self, folder: &str) -> bool {
        self.all_saved_params().get(folder).is_some_and(|params| Sender::of_version(&params.version).is_none())
    }

    /// The folder to fetch the title `name` into, which `sender` has sent or an author shares: the title's existing
    /// folder, or the one in which its removal has left the user's files, or else one that no other title uses or has reserved.
    /// Blocks.
    pub(crate) fn folder_for_title(&self, name: &str, sender: Option<&Sender>) -> String {
        let (plain, wanted) = (folder_for(name), self.all_saved_params());
        let on_its_way = wanted.iter().find(|(_, params)| params.name == name && params.sender.as_ref() == sender);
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
            self.library.home_state(folder).is_ok_and(|found| found.is_some()) || self.received(folder).is_some();
        !is_ours && self.title(folder, name).ok().flatten().is_none_or(|title| title.name == name)
    }

    /// The saved parameters of the download of `package` in `folder`. Blocks.
    pub(crate) fn saved_params(&self, folder: &str, package: PackageId) -> Option<DownloadParams> {
        let params = self.all_saved_params().remove(folder).filter(|params| params.package == package)?;
        Title::new(&params.name, &params.version).is_ok().then_some(params)
    }

    /// The saved parameters of all downloads, by folder.
    fn all_saved_params(&self) -> BTreeMap<String, DownloadParams> {
        DOWNLOAD_PARAMS.load(&self.library, &self.path).unwrap_or_default()
    }

    /// Saves the parameters of the download in `folder`; `None` removes the record. Blocks.
    pub(crate) fn save_params(&self, folder: &str, params: Option<DownloadParams>) -> Result<(), LibraryError> {
        let _alone = lock(&self.lists_lock);
        self.write_params(folder, params)
    }

    fn write_params(&self, folder: &str, params: Option<DownloadParams>) -> Result<(), LibraryError> {
        let mut all: BTreeMap<String, DownloadParams> = DOWNLOAD_PARAMS.load(&self.library, &self.path)?;
        all.remove(folder);
        all.extend(params.map(|params| (folder.to_owned(), params)));
        DOWNLOAD_PARAMS.save(&self.library, &all)
    }

    /// The peers that had `package` when it was fetched into `folder`.
    pub(crate) fn sources(&self, folder: &str, package: PackageId) -> Vec<PeerId> {
        let state = self.state();
        let found = state.sources.get(folder).filter(|sources| sources.package == package);
        found.map(|sources| sources.peers.clone()).unwrap_or_default()
    }

    /// The folders into which `package` was fetched, according to the record of its sources.
    pub(crate) fn folders_with_sources(&self, package: PackageId) -> Vec<String> {
        self.state().sources.iter().filter(|(_, it)| it.package == package).map(|(folder, _)| folder.clone()).collect()
    }

    /// Saves the `peers` that had `package` when it was fetched into `folder`. Blocks.
    pub(crate) fn save_sources(
        &self,
        folder: &str,
        package: PackageId,
        mut peers: Vec<PeerId>,
    ) -> Result<(), LibraryError> {
        let _alone = lock(&self.lists_lock);
        peers.truncate(SOURCES_MAX);
        let mut sources = {
            let known = &mut self.state().sources;
            known.insert(folder.to_owned(), Sources { package, peers });
            known.clone()
        };
        // The file may have been unreadable when the root was opened.
        let saved: BTreeMap<String, Sources> = SOURCES.load(&self.library, &self.path)?;
        for (folder, earlier) in saved {
            sources.entry(folder).or_insert(earlier);
        }
        sources.retain(|other, _| other == folder || self.library.place(other).is_ok_and(|place| place.is_some()));
        self.state().sources.clone_from(&sources);
        SOURCES.save(&self.library, &sources)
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
