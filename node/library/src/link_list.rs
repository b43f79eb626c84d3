//! The *link list* of a transfer: the links and unusual names that a Unix folder may have, but a manifest cannot express.
//!
//! A manifest has only plain files, under names that are valid on every system. The link list is one of these files, so
//! the package's id covers it. It lists the symbolic links, and the additional names of files, which become hard links. A
//! file whose name is not allowed in a package travels under a substitute name in [`LINKS_DIR`], and the list has its
//! real name. So the exchange of pieces deals only with plain files.

use serde::{Deserialize, Serialize};

use crate::{
    manifest::{FILES_MAX, MANIFEST_BYTES_MAX},
    path::{PATH_BYTES_MAX, PackagePath, fold},
    store::{TREE_DEPTH_MAX, parts, raw_names::is_canonical},
    version_file::VERSION_FILE,
};

/// The folder at the top of a transfer that holds its link list, and the files with substitute names.
pub const LINKS_DIR: &str = ".sent-by-banyan";
/// The path of the link list in a transfer.
pub const LINK_LIST: &str = ".sent-by-banyan/links";
/// Largest link list, in bytes.
pub const LINK_LIST_BYTES_MAX: usize = MANIFEST_BYTES_MAX;
/// Levels of folders that the library puts above a package while it works on it.
const WORK_DEPTH: usize = 4;

/// The kind of entry at a path of a link list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Link {
    /// A folder whose name no package may have.
    Folder,
    /// A symbolic link with this text. It may lead anywhere, and the library never follows it.
    Symbolic(String),
    /// A hard link to the manifest's file at this path.
    Hard(PackagePath),
}

/// The paths that a receiver adds to the files of a manifest. A folder comes before what it holds. Paths and the texts of
/// links may have escaped bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkList(pub Vec<(String, Link)>);

/// Whether `name` is reserved at the top of a package.
#[must_use]
pub fn is_taken(name: &str) -> bool {
    let name = fold(name);
    [VERSION_FILE, LINKS_DIR].contains(&&*name)
        || crate::path::RESERVED_ROOTS.contains(&&*name)
        || name.starts_with(crate::path::OWN_PREFIX)
}

/// The path in its package of a single file called `name`, and of a folder that holds a [reserved](is_taken) name.
#[must_use]
pub fn nested_path(name: &str) -> String {
    if is_taken(name) { format!("files/{name}") } else { name.to_owned() }
}

/// The path under which the file at `path` travels if no package may have that name.
#[must_use]
pub fn substitute(path: &str) -> String {
    format!("{LINKS_DIR}/{}", &blake3::hash(path.as_bytes()).to_hex()[..32])
}

impl LinkList {
    /// Encodes the list as CBOR.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        crate::cbor::encode(self)
    }

    /// Decodes a list. `None` if it is malformed or too large, or a path leaves the package or is the library's own.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = Some(bytes).filter(|bytes| bytes.len() <= LINK_LIST_BYTES_MAX)?;
        let list: Self = ciborium::de::from_reader_with_recursion_limit(bytes, 8).ok()?;
        let is_valid = |(path, link): &(String, Link)| {
            let is_inside = |parts: Vec<&str>| {
                parts.first().is_some_and(|top| !is_taken(top)) && parts.len() + WORK_DEPTH < TREE_DEPTH_MAX
            };
            let is_text = |text: &str| (1..=PATH_BYTES_MAX).contains(&text.len()) && is_canonical(text);
            is_text(path) && parts(path).is_ok_and(is_inside) && !matches!(link, Link::Symbolic(text) if !is_text(text))
        };
        (list.0.len() <= FILES_MAX && list.0.iter().all(is_valid)).then_some(list)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_stay_inside_the_package_and_off_the_librarys_own() {
        let decoded = |path: &str, text: &str| {
            let list = LinkList(vec![(path.to_owned(), Link::Symbolic(text.to_owned()))]);
            LinkList::decode(&list.encode()).is_some_and(|decoded| decoded == list)
        };
        assert!(["aux.c", "a\\b/c.", "line\nbreak", "a/local"].iter().all(|path| decoded(path, "/any/../where")));
        let deep = "a/".repeat(TREE_DEPTH_MAX) + "b";
        for path in [
            "",
            "/a",
            "../a",
            "a/../../b",
            "a//b",
            "local",
            "LOCAL/a",
            ".banyan-package",
            "Version.ini",
            LINK_LIST,
            &deep,
        ] {
            assert!(!decoded(path, "b"), "{path}");
        }
        assert!(!decoded("a", "") && !decoded("a", "b\0") && !decoded("a", &"b".repeat(PATH_BYTES_MAX + 1)));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_list_or_none(bytes in any::<Vec<u8>>()) {
            let _ = LinkList::decode(&bytes);
        }
    }
}
