//! Walks a file or folder to make its [`Listing`].
//!
//! The listing becomes a package. Links, and names that a package may not have, go into its *link list*; all other entries
//! are *plain*.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    fs, io,
    path::{Path, PathBuf},
};

use banyan_library::{
    Excludes, Link,
    attributes::NO_RIGHTS,
    fold, is_taken,
    manifest::FILES_MAX,
    nested_path,
    path::{PATH_BYTES_MAX, PackagePath},
    raw_names::shown,
    store::path_of,
    substitute,
};
use banyan_system::{
    platform::files::{canonical, mapped_for_writing},
    text::some_of,
};
use serde::{Deserialize, Serialize};

use super::{
    file_table::ListedFile,
    listing::{ListedFolder, Listing},
    outward::{Outward, is_outward, stays_inside},
    read_ahead::{Entries, Kind, ReadAhead, Stat},
};
use crate::{
    fs_store::{keeps_inodes, text_of},
    library::packages::root::now_ns,
};

/// The reason for which something without content is skipped.
pub(super) const SPECIAL: &str = "a socket, a named pipe or a device";
/// Maximum number of problems that a message names.
const PROBLEMS_NAMED_MAX: usize = 100;
/// Deepest nesting of folders. A receiver puts some levels above them, and walks 256.
const DEPTH_MAX: usize = 240;

/// The treatment of links, and of names that no package may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Links {
    /// They arrive as they are, by a link list.
    Kept,
    /// Links within the folder arrive as copies. Other links and such names are refused.
    Copied,
    /// All links arrive as what they lead to, and the names of one file as hard links. Such names are refused.
    Followed,
    /// As `Followed`, but each name is a copy of its own, for receivers without link lists.
    Duplicated,
    /// As `Kept`, but the links that leave what is sent are treated as with `Followed`.
    KeptInside,
}

impl Links {
    /// Whether the listing may have symbolic links, and names that no package may have.
    const fn keeps_any(self) -> bool {
        matches!(self, Self::Kept | Self::KeptInside)
    }

    /// The nearest treatment that needs no link list.
    #[must_use]
    pub const fn without_list(self) -> Self {
        match self {
            Self::Kept | Self::Copied => Self::Copied,
            Self::Followed | Self::Duplicated | Self::KeptInside => Self::Duplicated,
        }
    }
}

/// A walk through the source.
struct Walk<'a> {
    listing: Listing,
    links: Links,
    excludes: &'a Excludes,
    read_ahead: ReadAhead,
    /// The inodes of the files that programs can change without giving them a new date.
    mapped: BTreeSet<u64>,
    keeps_inodes: bool,
    /// The canonical paths of the folders that enclose the current entry.
    within: Vec<PathBuf>,
    /// The depth of the innermost enclosing folder that is the copy of a link's target; 0 if there is none.
    floor: usize,
    /// The index in the listing of each file that may have several names, by its device and inode.
    shared: BTreeMap<(u64, u64), usize>,
    problems: Vec<String>,
}

impl Listing {
    /// Lists the file or folder at the canonical path `source`, to be sent as `name`. A folder becomes the package's
    /// folder, or a subfolder of it if it has a name that packages keep for themselves. Blocks.
    ///
    /// # Errors
    /// A message that names everything that the user has to change first. What only cannot be read is skipped.
    pub fn of(source: PathBuf, name: String, (links, excludes): (Links, &Excludes)) -> Result<Self, String> {
        let holds_taken =
            |entries: fs::ReadDir| entries.flatten().any(|it| is_taken(&it.file_name().to_string_lossy()));
        let place = match fs::read_dir(&source).map_or(true, holds_taken) {
            true => nested_path(&name),
            false => String::new(),
        };
        let listing = Self { source: source.clone(), name, place, treatment: Some(links), ..Self::default() };
        let (read_ahead, keeps_inodes) = (ReadAhead::of(&source, excludes), keeps_inodes(&source));
        let mut walk = Walk {
            listing,
            links,
            excludes,
            read_ahead,
            mapped: mapped_for_writing(),
            keeps_inodes,
            within: Vec::new(),
            floor: 0,
            shared: BTreeMap::new(),
            problems: Vec::new(),
        };
        let is_plain = walk.listing.place.is_empty() || walk.is_plain("", &walk.listing.name.clone(), None);
        walk.visit(String::new(), &source, source.metadata().map(Stat::from), is_plain);
        if walk.problems.is_empty() { Ok(walk.listing) } else { Err(some_of(&walk.problems, PROBLEMS_NAMED_MAX, "; ")) }
    }
}

impl Walk<'_> {
    /// Notes what keeps the entry at `path` from being sent.
    fn problem(&mut self, path: &str, text: impl std::fmt::Display) {
        self.problems.push(format!("{}: {text}", shown(if path.is_empty() { &self.listing.name } else { path })));
    }

    /// Leaves out the entry at `path`, and lets the rest be sent.
    fn skip(&mut self, path: &str, reason: impl std::fmt::Display) {
        if path.is_empty() {
            return self.problem(path, reason);
        }
        self.listing.skipped.push((path.to_owned(), reason.to_string()));
    }

    /// Whether the walk has seen as many entries as a package may have.
    fn is_full(&self) -> bool {
        let Listing { files, folders, links, skipped, .. } = &self.listing;
        files.len() + folders.len() + links.0.len() + skipped.len() + self.problems.len() > FILES_MAX
    }

    /// Whether a package may have the `name` of the entry at `path`. If the name may collide, `folded` has the earlier
    /// ones of its folder that may too.
    fn is_plain(&mut self, path: &str, name: &str, folded: Option<&mut BTreeMap<String, String>>) -> bool {
        let fault = match (PackagePath::new(name), folded.map(|folded| folded.entry(fold(name)))) {
            (Err(error), _) => format!("its path {}", error.rule),
            (Ok(_), Some(Entry::Occupied(other))) => {
                format!("its name differs from {} only in case or in how accents are written", other.get())
            }
            (Ok(_), Some(Entry::Vacant(free))) => {
                free.insert(name.to_owned());
                return true;
            }
            (Ok(_), None) => return true,
        };
        if !self.links.keeps_any() {
            self.problem(path, fault);
        }
        false
    }

    /// Lists the entry at `place`, whose path from the source is `path`. `is_plain` says whether a package may have it.
    fn visit(&mut self, path: String, place: &Path, stat: io::Result<Stat>, is_plain: bool) {
        let stat = match stat {
            Ok(stat) => stat,
            Err(error) => return self.skip(&path, error),
        };
        let own = if path.is_empty() { self.listing.place.clone() } else { path_of(&self.listing.place, &path) };
        if own.len() > PATH_BYTES_MAX {
            self.problem(&path, format!("its path is longer than {PATH_BYTES_MAX} bytes"));
        } else if stat.kind == Kind::File {
            self.file(&path, own, stat, is_plain);
        } else if stat.kind == Kind::Folder {
            self.folder(&path, own, (place, stat), is_plain);
        } else if stat.kind == Kind::Special {
            self.skip(&path, SPECIAL);
        } else if !self.is_copied(&path, place) {
            match fs::read_link(place).map(|text| text_of(text.as_os_str())) {
                Ok(Some(text)) => {
                    if is_outward(place, (&self.listing.source, self.excludes)) && place.exists() {
                        self.listing.outward_links.push(Outward { path: path.clone() });
                    }
                    if leads_out(&path, &text) {
                        self.listing.stray_links.push(path);
                    }
                    self.listing.link_times.push((own.clone(), stat.stamp.modified_ns));
                    self.listing.links.0.push((own, Link::Symbolic(text)));
                }
                Ok(None) => self.problem(&path, "a link whose text is not UTF-8"),
                Err(error) => self.skip(&path, error),
            }
        } else {
            match canonical(place) {
                Ok(target) if self.links != Links::Copied || target.starts_with(&self.listing.source) => {
                    self.listing.copied_links.push(path.clone());
                    let floor = std::mem::replace(&mut self.floor, path.split('/').count());
                    self.visit(path, &target, target.symlink_metadata().map(Stat::from), is_plain);
                    self.floor = floor;
                }
                Ok(_) => self.problem(&path, "a link that leads out of the folder"),
                Err(_) if self.links != Links::Copied => self.skip(&path, "a dangling link"),
                Err(_) => self.problem(&path, "a dangling link"),
            }
        }
    }

    /// Whether the link at `place`, whose path from the source is `path`, is replaced by its target.
    fn is_copied(&self, path: &str, place: &Path) -> bool {
        if self.links != Links::KeptInside {
            return self.links != Links::Kept;
        }
        let Some(text) = fs::read_link(place).ok().and_then(|text| text_of(text.as_os_str())) else { return false };
        // A link to another link of the source stays. That one is judged on its own.
        !stays_inside((path, &text), self.floor, place.is_dir(), self.excludes)
            && (self.floor > 0 || is_outward(place, (&self.listing.source, self.excludes)))
    }

    /// Lists a file, whose path in the package is `own`.
    fn file(&mut self, path: &str, own: String, stat: Stat, is_plain: bool) {
        let mut stamp = stat.stamp;
        if self.mapped.contains(&stamp.inode) {
            // Invalidate the stamp, so that a hash that is made now is never reused for later content.
            stamp.changed_ns = now_ns() as i64;
        }
        if !self.keeps_inodes {
            stamp.inode = 0;
        }
        let may_have_names = match self.links {
            Links::Kept => stat.has_several_names,
            Links::Followed | Links::KeptInside => cfg!(unix),
            Links::Copied | Links::Duplicated => false,
        };
        let is_shared = may_have_names && stamp.inode != 0;
        let key = (stat.device, stamp.inode);
        if is_shared && let Some(first) = self.shared.get(&key) {
            let first = PackagePath::new(self.listing.files.at(*first).in_package).expect("it was checked");
            self.listing.links.0.push((own, Link::Hard(first)));
            return;
        }
        let checked = if is_plain { PackagePath::new(&own) } else { PackagePath::new(&substitute(&own)) };
        let in_package = match checked {
            Ok(in_package) => in_package,
            Err(error) => return self.problem(path, error),
        };
        if !is_plain {
            self.listing.links.0.push((own, Link::Hard(in_package.clone())));
        }
        if is_shared {
            self.shared.insert(key, self.listing.files.len());
        }
        self.listing.hole_bytes = self.listing.hole_bytes.saturating_add(stat.hole_bytes);
        let file = ListedFile { path, in_package: in_package.as_str(), stamp, mode: sent_mode(stat.mode) };
        self.listing.files.push(file).expect("the length of the path was checked");
    }

    /// Lists a folder, whose path in the package is `own`.
    fn folder(&mut self, path: &str, own: String, (place, stat): (&Path, Stat), is_plain: bool) {
        if self.within.iter().any(|above| above == place) {
            return self.problem(path, "a link to a folder that it is in");
        }
        if self.within.len() >= DEPTH_MAX {
            return self.problem(path, format!("more than {DEPTH_MAX} nested folders"));
        }
        let entries = match self.read_ahead.take(place) {
            Ok(entries) => entries,
            Err(error) => return self.skip(path, error),
        };
        if !is_plain {
            self.listing.links.0.push((own.clone(), Link::Folder));
        }
        self.within.push(place.to_owned());
        self.entries(path, (place, entries), is_plain);
        self.within.pop();
        let (mode, modified_ns) = (sent_mode(stat.mode), stat.stamp.modified_ns);
        self.listing.folders.push(ListedFolder { path: own, mode, modified_ns, is_plain });
    }

    /// Lists the `entries` of the folder at `place`.
    fn entries(&mut self, path: &str, (place, entries): (&Path, Entries), is_plain: bool) {
        let mut folded = BTreeMap::new();
        for entry in entries {
            if self.is_full() {
                self.problem(path, format!("more than {FILES_MAX} files and folders"));
                return;
            }
            let name = &*entry.name;
            let text = text_of(name).filter(|_| self.links.keeps_any() || name.to_str().is_some());
            let below = path_of(path, text.as_deref().unwrap_or(&name.to_string_lossy()));
            let place = place.join(name);
            let is_copied = entry.is(Kind::Link) && self.is_copied(&below, &place);
            let is_folder = if is_copied { place.is_dir() } else { entry.is(Kind::Folder) };
            if self.excludes.matches(&below, is_folder) {
                continue;
            }
            match text {
                Some(text) => {
                    let is_plain = self.is_plain(&below, &text, entry.may_collide.then_some(&mut folded)) && is_plain;
                    self.visit(below, &place, entry.stat, is_plain);
                }
                None => self.problem(&below, "its name is not UTF-8"),
            }
        }
    }
}

/// The mode that travels for the permission bits `mode`, which are 0 on systems without any.
const fn sent_mode(mode: u32) -> u32 {
    if mode == 0 && cfg!(unix) { NO_RIGHTS } else { mode }
}

/// Whether the link with `text` at `path` climbs out of the source.
fn leads_out(path: &str, text: &str) -> bool {
    text.split('/').take_while(|name| *name == "..").count() > path.matches('/').count()
}
