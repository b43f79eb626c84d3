//! Compares a sending with what earlier sendings have put into a receiver's folder: counts the changes, and decides
//! whether files may be removed.
//!
//! The comparison knows only paths and contents, not how a folder is updated. Files that were never sent are no part of
//! it. A *leftover* is something that was sent earlier, and has stayed although its source has lost it.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::{
    attributes::folders_of,
    link_list::{LINK_LIST, LINKS_DIR, Link, LinkList},
    manifest::Manifest,
    path::PackagePath,
    piece::Hash,
    repositories::is_bookkeeping,
    sentinel::SENTINEL,
};

/// The beginning of the text of every [`Refusal`]. A sender tells refusals from failures by it.
pub const REFUSAL_PREFIX: &str = "it would remove ";

/// A folder that shrinks by less is not judged by its bytes: among a few small files, any one may be most of them.
const SHRINK_BYTES_MIN: u64 = 1024 * 1024;

/// What a sender allows its receivers to remove.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Removal {
    /// What the source has lost, unless a [`Doubt`] applies. Leftovers stay.
    #[default]
    Guarded,
    /// Everything that was sent and that the source lacks, leftovers too.
    Allowed,
    /// Nothing. A word of a later version means this too.
    #[serde(other)]
    Never,
}

/// The sender's terms for one sending. They travel in its attributes, since they are no part of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Removal, u64, u32)", into = "(Removal, u64, u32)")]
pub struct Terms {
    /// What receivers may remove.
    pub removal: Removal,
    /// A hash of the source's path at the sender.
    pub source: u64,
    /// A random number that tells this sending from a repeat with the same content.
    pub serial: u32,
}

/// What a sending has done to one receiver's folder. A link counts as a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    /// Files that the folder lacked.
    pub added: u32,
    /// Files that got another content or mode. Dates do not count.
    pub changed: u32,
    /// Files that were removed.
    pub removed: u32,
    /// Files that stay as leftovers.
    pub kept: u32,
    /// Folders that were added, removed or given another mode.
    pub folders: u32,
}

/// What a sending does at one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// The folder lacked the path.
    Added,
    /// The path gets another content or mode.
    Changed,
    /// The path holds something that no sending has put there, and gets what is sent.
    Restored,
    /// The source has lost the path.
    Removed,
}

/// The reason to think that a source was sent by mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Doubt {
    /// The source has no file, like the mount point of a share that is not mounted.
    Empty,
    /// Version 0.2.0 has put the files there from another path, or into another subfolder.
    OtherSource,
    /// The source has less than half as many files as it had.
    MostLost {
        /// The number of files that the source had.
        sent: u32,
    },
    /// The source lacks more than half of the bytes that it had, and has no new files in their place.
    MostBytesLost {
        /// The share of the bytes that it lacks.
        percent: u8,
    },
}

/// A receiver's reason to leave its folder as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refusal {
    /// The number of files that would be removed; 0 if only folders would be.
    pub files: u32,
    /// Why that may be a mistake.
    pub doubt: Doubt,
}

/// The content at a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Item {
    /// A file with this size and hash.
    File(u64, #[serde(with = "serde_bytes")] Hash),
    /// A symbolic link with this text.
    Link(String),
    Folder,
}

/// The state at the receiver of something that was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// As it was sent, with this mode if the disk has modes.
    Intact(Option<u32>),
    /// Changed at the receiver. It is the user's now, and is never removed.
    Altered,
    Missing,
}

/// Something that an earlier sending has put into the folder.
#[derive(Debug, Clone)]
pub(crate) struct Earlier {
    pub(crate) item: Item,
    pub(crate) found: Found,
    pub(crate) is_leftover: bool,
}

/// The paths of a sending as its user sees them, each with its content and its mode if that is known.
pub(crate) type Tree = BTreeMap<String, (Item, Option<u32>)>;

/// The result of a comparison.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    pub(crate) changes: Changes,
    /// The leftovers after the update.
    pub(crate) leftovers: BTreeMap<String, Item>,
    /// The number of folders that go.
    removed_folders: u32,
    /// The number of files that go, apart from [bookkeeping](crate::repositories), which counts in none of the following.
    removed_files: u32,
    /// The number of files of the last sending, of those whose content the new one lacks, and of those that are new and
    /// have not moved.
    sent: u32,
    lost: u32,
    new: u32,
    /// The bytes of the same files.
    sent_bytes: u64,
    lost_bytes: u64,
    new_bytes: u64,
    is_empty: bool,
}

impl From<(Removal, u64, u32)> for Terms {
    fn from((removal, source, serial): (Removal, u64, u32)) -> Self {
        Self { removal, source, serial }
    }
}

impl From<Terms> for (Removal, u64, u32) {
    fn from(Terms { removal, source, serial }: Terms) -> Self {
        (removal, source, serial)
    }
}

impl Item {
    const fn bytes(&self) -> u64 {
        match self {
            Self::File(size, _) => *size,
            Self::Link(_) | Self::Folder => 0,
        }
    }
}

impl Changes {
    /// Whether the folder differs from what it was.
    #[must_use]
    pub const fn is_any(&self) -> bool {
        self.added > 0 || self.changed > 0 || self.removed > 0 || self.folders > 0
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.files {
            0 => write!(f, "{REFUSAL_PREFIX}empty folders")?,
            1 => write!(f, "{REFUSAL_PREFIX}1 file")?,
            files => write!(f, "{REFUSAL_PREFIX}{files} files")?,
        }
        match self.doubt {
            Doubt::Empty => write!(f, ", and the source is empty"),
            Doubt::OtherSource => write!(f, " that came from another source of the same name"),
            Doubt::MostLost { sent } => write!(f, " of {sent}: the source has lost most of its files"),
            Doubt::MostBytesLost { percent } => write!(f, ": the source has lost {percent} % of its bytes"),
        }
    }
}

/// The tree of a sending with these `files`, each as (path, content, mode), and these `links`.
pub(crate) fn tree<'a>(files: impl Iterator<Item = (&'a PackagePath, Item, Option<u32>)>, links: &LinkList) -> Tree {
    let mut tree: Tree = files
        .map(|(path, item, mode)| match path.folder() {
            Some(folder) => (folder.to_owned(), (Item::Folder, None)),
            None => (path.to_string(), (item, mode)),
        })
        .collect();
    for (path, link) in &links.0 {
        let entry = match link {
            Link::Folder => Some((Item::Folder, None)),
            Link::Symbolic(text) => Some((Item::Link(text.clone()), None)),
            Link::Hard(file) => tree.get(file.as_str()).cloned(),
        };
        tree.extend(entry.map(|entry| (path.clone(), entry)));
    }
    tree.remove(SENTINEL);
    tree.remove(LINK_LIST);
    // Without the list, a substitute is all that is known of a file with an odd name.
    if !links.0.is_empty() {
        tree.retain(|path, _| path.split('/').next() != Some(LINKS_DIR));
    }
    let folders: Vec<String> = folders_of(tree.keys().map(String::as_str)).into_iter().map(str::to_owned).collect();
    tree.extend(folders.into_iter().map(|folder| (folder, (Item::Folder, None))));
    tree
}

/// The tree of `manifest` with `links`. `modes` has the modes of the manifest's files, as far as they are known.
pub(crate) fn tree_of(manifest: &Manifest, links: &LinkList, mut modes: impl Iterator<Item = Option<u32>>) -> Tree {
    let files = manifest.files().iter();
    tree(files.map(|file| (&file.path, Item::File(file.size, file.root), modes.next().flatten())), links)
}

impl Plan {
    /// Plans the update of a folder that holds `earlier` to the tree `coming`.
    pub(crate) fn new(earlier: &BTreeMap<String, Earlier>, coming: &Tree, removal: Removal) -> Self {
        let mut plan = Self { is_empty: coming.values().all(|(item, _)| *item == Item::Folder), ..Self::default() };
        // The contents at new paths, to which files may have moved.
        let mut newcomers: BTreeMap<&Item, u32> = BTreeMap::new();
        for (path, (item, mode)) in coming {
            let before = earlier.get(path).filter(|before| is_same_kind(&before.item, item));
            plan.count_coming(before, item, *mode);
            if before.is_none() && *item != Item::Folder && !earlier.is_empty() && !is_bookkeeping(path) {
                *newcomers.entry(item).or_default() += 1;
            }
        }
        for (path, before) in earlier {
            let is_sent_file = before.item != Item::Folder && !before.is_leftover && !is_bookkeeping(path);
            if is_sent_file {
                plan.sent += 1;
                plan.sent_bytes += before.item.bytes();
            }
            if coming.get(path).is_some_and(|(item, _)| is_same_kind(&before.item, item)) {
                continue;
            }
            if is_sent_file {
                match newcomers.get_mut(&before.item) {
                    Some(count) if *count > 0 => *count -= 1,
                    _ => {
                        plan.lost += 1;
                        plan.lost_bytes += before.item.bytes();
                    }
                }
            }
            plan.count_gone(path, before, removal);
        }
        plan.new = newcomers.values().sum();
        plan.new_bytes = newcomers.iter().map(|(item, count)| item.bytes() * u64::from(*count)).sum();
        // A folder stays for the leftovers in it, and goes with them.
        let above: Vec<String> =
            folders_of(plan.leftovers.keys().map(String::as_str)).into_iter().map(str::to_owned).collect();
        for folder in above.into_iter().filter(|folder| !coming.contains_key(folder)) {
            plan.leftovers.insert(folder, Item::Folder);
        }
        plan
    }

    /// Counts an `item` of the new sending, at whose path the folder had `before`.
    fn count_coming(&mut self, before: Option<&Earlier>, item: &Item, mode: Option<u32>) {
        let count = match before {
            Some(Earlier { item: old, found: Found::Intact(found), .. }) if old == item => match (found, mode) {
                (Some(found), Some(mode)) if *found != mode => &mut self.changes.changed,
                _ => return,
            },
            _ if *item == Item::Folder => &mut self.changes.folders,
            None | Some(Earlier { found: Found::Missing, .. }) => &mut self.changes.added,
            Some(_) => &mut self.changes.changed,
        };
        *count += 1;
    }

    /// Decides on something that was sent earlier, and that the new sending lacks.
    fn count_gone(&mut self, path: &str, before: &Earlier, removal: Removal) {
        let stays = match removal {
            Removal::Guarded => before.is_leftover,
            Removal::Allowed => false,
            Removal::Never => true,
        };
        match before.found {
            Found::Missing => {}
            _ if stays => {
                self.changes.kept += u32::from(before.item != Item::Folder);
                self.leftovers.insert(path.to_owned(), before.item.clone());
            }
            Found::Altered => {}
            Found::Intact(_) if before.item == Item::Folder => {
                self.removed_folders += 1;
                self.changes.folders += 1;
            }
            Found::Intact(_) => {
                self.changes.removed += 1;
                self.removed_files += u32::from(!is_bookkeeping(path));
            }
        }
    }

    /// Whether the plan removes a file or a folder.
    pub(crate) const fn removes(&self) -> bool {
        self.changes.removed > 0 || self.removed_folders > 0
    }

    /// The reason not to carry out this plan without [`Removal::Allowed`], if there is one.
    pub(crate) const fn refusal(&self, is_other_source: bool) -> Option<Refusal> {
        let shrink_bytes = self.lost_bytes.saturating_sub(self.new_bytes);
        // New files of about the size of the lost ones hold the same data in fewer shards.
        let is_repacked =
            self.lost_bytes >= SHRINK_BYTES_MIN && self.lost_bytes.abs_diff(self.new_bytes) <= self.lost_bytes / 10;
        let doubt = if !self.removes() {
            return None;
        } else if self.is_empty {
            return Some(Refusal { files: self.changes.removed, doubt: Doubt::Empty });
        } else if self.removed_files == 0 && self.changes.removed > 0 {
            return None;
        } else if is_other_source {
            Doubt::OtherSource
        } else if self.lost.saturating_sub(self.new) > self.sent / 2 && !is_repacked {
            Doubt::MostLost { sent: self.sent }
        } else if shrink_bytes > self.sent_bytes / 2 && shrink_bytes >= SHRINK_BYTES_MIN {
            Doubt::MostBytesLost { percent: (self.lost_bytes as u128 * 100 / self.sent_bytes as u128) as u8 }
        } else {
            return None;
        };
        Some(Refusal { files: self.removed_files, doubt })
    }
}

/// Whether one of the two can take the other's place without a removal: both are folders, or neither is.
const fn is_same_kind(one: &Item, other: &Item) -> bool {
    matches!(one, Item::Folder) == matches!(other, Item::Folder)
}

/// A comparison by a sender that knows only the manifest of what a receiver holds. Links are not compared.
#[derive(Debug)]
pub struct Estimate {
    plan: Plan,
    has_other_links: bool,
}

impl Estimate {
    /// Compares the sending `coming` with the `earlier` one.
    #[must_use]
    pub fn new(earlier: &Manifest, coming: &Manifest) -> Self {
        let [before, after] = [earlier, coming].map(|it| tree_of(it, &LinkList::default(), std::iter::empty()));
        let intact = |item| Earlier { item, found: Found::Intact(None), is_leftover: false };
        let before = before.into_iter().map(|(path, (item, _))| (path, intact(item))).collect();
        let list = earlier.files().iter().find(|file| file.path.as_str() == LINK_LIST);
        let has_other_links = list.is_some_and(|list| coming.file(&list.path) != Some(list));
        Self { plan: Plan::new(&before, &after, Removal::Guarded), has_other_links }
    }

    /// Whether the receiver may remove a file, a link or a folder.
    #[must_use]
    pub const fn may_remove(&self) -> bool {
        self.plan.removes() || self.has_other_links
    }

    /// The refusal that a receiver with a guard would give.
    #[must_use]
    pub const fn refusal(&self, is_other_source: bool) -> Option<Refusal> {
        self.plan.refusal(is_other_source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tree from words: `path=content`, `path>link` or `folder/`.
    fn parsed(words: &str) -> Tree {
        let (mut files, mut links) = (Vec::new(), LinkList::default());
        for word in words.split_whitespace() {
            if let Some((path, content)) = word.split_once('=') {
                let item = Item::File(content.len() as u64, blake3::hash(content.as_bytes()).into());
                files.push((PackagePath::new(path).expect("valid"), item));
            } else if let Some((path, text)) = word.split_once('>') {
                links.0.push((path.to_owned(), Link::Symbolic(text.to_owned())));
            } else {
                links.0.push((word.trim_end_matches('/').to_owned(), Link::Folder));
            }
        }
        tree(files.iter().map(|(path, item)| (path, item.clone(), None)), &links)
    }

    fn held(words: &str) -> BTreeMap<String, Earlier> {
        let intact = |item| Earlier { item, found: Found::Intact(None), is_leftover: false };
        parsed(words).into_iter().map(|(path, (item, _))| (path, intact(item))).collect()
    }

    fn counts(plan: &Plan) -> [u32; 4] {
        [plan.changes.added, plan.changes.changed, plan.changes.removed, plan.changes.kept]
    }

    #[test]
    fn removals_are_counted_and_refused_if_the_source_looks_like_a_mistake() {
        let most = |sent| Some(Doubt::MostLost { sent });
        for (before, after, expected, doubt) in [
            ("", "a=1 d/b=2", [2, 0, 0, 0], None),
            ("", "", [0, 0, 0, 0], None),
            ("a=1 b=2 c=3", "a=1 b=9 d=4", [1, 1, 1, 0], None),
            ("a=1 b=2", "a=1", [0, 0, 1, 0], None),
            ("a=1 b=2 c=3", "a=1", [0, 0, 2, 0], most(3)),
            ("a=1 b=2", "", [0, 0, 2, 0], Some(Doubt::Empty)),
            ("d/a=1", "d/ lost+found/", [0, 0, 1, 0], Some(Doubt::Empty)),
            ("d/", "", [0, 0, 0, 0], Some(Doubt::Empty)),
            ("a=1 b=2", "w=5 x=6 y=7 z=8", [4, 0, 2, 0], None),
            ("r1/a=1 r1/b=2 r1/c=3", "r2/x=4 r2/y=5", [2, 0, 3, 0], None),
            ("a=1 b=2 c=3", "x=4 d/ e/ .git/y=5", [2, 0, 3, 0], most(3)),
            ("a>x b>y c=1", "c=1", [0, 0, 2, 0], most(3)),
            ("old/a=1 old/b=2 c=3", "new/a=1 new/b=2 c=3", [2, 0, 2, 0], None),
            ("a= b= c=", "marker=", [1, 0, 3, 0], most(3)),
            ("a=1", "a/b=2", [1, 0, 1, 0], None),
            ("a=1 b=2 .git/x=3 .git/y=4 .git/z=5", ".git/x=3 .git/y=4 .git/z=5", [0, 0, 2, 0], most(2)),
            ("a=1 d/.git/x=3 d/.git/y=4", "a=1 d/.git/pack=5", [1, 0, 2, 0], None),
            ("a/b=1 c=2", "a=3 c>a", [1, 1, 1, 0], None),
        ] {
            let plan = Plan::new(&held(before), &parsed(after), Removal::Guarded);
            let found = plan.refusal(false).map(|refusal| refusal.doubt);
            assert_eq!((counts(&plan), found), (expected, doubt), "{before} -> {after}");
            let kept = Plan::new(&held(before), &parsed(after), Removal::Never);
            assert_eq!(counts(&kept), [expected[0], expected[1], 0, expected[2]], "{before} -> {after}");
            assert_eq!(kept.refusal(true), None, "{before} -> {after}");
        }
    }

    #[test]
    fn source_is_refused_if_it_has_lost_most_bytes_and_nothing_takes_their_place() {
        let large = |path: &str, byte: &str| format!("{path}={}", byte.repeat(SHRINK_BYTES_MIN as usize));
        let before = held(&format!("a=1 b=2 c=3 {}", large("share/shard", "x")));
        let doubt = |more: String| {
            Plan::new(&before, &parsed(&format!("a=1 b=2 c=3 {more}")), Removal::Guarded)
                .refusal(false)
                .map(|it| it.doubt)
        };
        assert_eq!(doubt("share/".to_owned()), Some(Doubt::MostBytesLost { percent: 99 }));
        assert_eq!([doubt(large("moved", "x")), doubt(large("successor", "y"))], [None, None]);
        assert_eq!(Plan::new(&held("a=1 b=2 c=longer"), &parsed("a=1 b=2"), Removal::Guarded).refusal(false), None);
    }

    #[test]
    fn same_bytes_in_fewer_files_are_no_loss() {
        let shard =
            |name: &str, units: usize| format!("{name}={} ", name.repeat(units * SHRINK_BYTES_MIN as usize / 4));
        let before = held(&["a", "b", "c", "d"].map(|name| shard(name, 1)).concat());
        let is_refused =
            |units| Plan::new(&before, &parsed(&shard("x", units)), Removal::Guarded).refusal(false).is_some();
        assert_eq!([3, 4, 9].map(is_refused), [true, false, true]);
    }

    #[test]
    fn another_source_may_add_and_change_but_not_remove() {
        let doubt = |after| Plan::new(&held("a=1 b=2 c=3"), &parsed(after), Removal::Guarded).refusal(true);
        assert_eq!(doubt("a=9 b=2 c=3 d=4"), None);
        assert_eq!(doubt("a=1 b=2"), Some(Refusal { files: 1, doubt: Doubt::OtherSource }));
    }

    #[test]
    fn counts_are_those_of_the_receivers_folder() {
        let mut earlier = held("a=1 b=2 c=3 d=4 e=5 left=6");
        let states = [Found::Missing, Found::Altered, Found::Missing, Found::Altered, Found::Intact(Some(0o644))];
        for (before, found) in earlier.values_mut().zip(states) {
            before.found = found;
        }
        earlier.get_mut("left").expect("is there").is_leftover = true;
        let mut coming = parsed("a=1 b=2 e=5");
        coming.get_mut("e").expect("is there").1 = Some(0o600);
        assert_eq!(counts(&Plan::new(&earlier, &coming, Removal::Guarded)), [1, 2, 0, 1]);
        assert_eq!(counts(&Plan::new(&earlier, &coming, Removal::Allowed)), [1, 2, 1, 0]);
    }

    #[test]
    fn unknown_terms_remove_nothing() {
        let terms: Terms = ciborium::from_reader(&crate::cbor::encode(&("later", 1, 2))[..]).expect("decodes");
        assert_eq!(terms, Terms { removal: Removal::Never, source: 1, serial: 2 });
    }
}
