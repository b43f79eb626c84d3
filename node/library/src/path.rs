//! Paths of files in a package. They are relative, and mean the same file on every system that can store them.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    fmt,
    hash::{DefaultHasher, Hasher},
    str::FromStr,
};

use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization;

use crate::shared::SharedStr;

/// Longest path, in bytes.
pub const PATH_BYTES_MAX: usize = 4096;
/// Longest part of a path, in bytes.
pub const PART_BYTES_MAX: usize = 255;
/// Top-level names that are reserved for the node's own data beside a package's files. They are compared ignoring case.
/// Names that begin with [`OWN_PREFIX`] are reserved too.
pub const RESERVED_ROOTS: [&str; 1] = ["local"];
/// The prefix of the names of a node's own files and folders.
pub const OWN_PREFIX: &str = ".banyan";
/// The name of the empty file that stands for an empty folder in a manifest.
pub const EMPTY_FOLDER: &str = ".banyan-folder";

/// Device names on Windows, which are reserved with any extension.
const DEVICES: [&str; 6] = ["CON", "PRN", "AUX", "NUL", "CONIN$", "CONOUT$"];

/// A valid path of a file in a package, with `/` between its parts.
/// It stays inside the package's folder on every system. Paths are ordered bytewise. A clone shares the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PackagePath(SharedStr);

/// The error for a path that is not allowed in a package; whoever wrote the path is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("path {path:?} {rule}")]
pub struct InvalidPath {
    /// The path as given, cut to 160 characters.
    pub path: String,
    /// The broken rule.
    pub rule: PathRule,
}

/// Rules of [`PackagePath`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PathRule {
    /// The path has more than [`PATH_BYTES_MAX`] bytes.
    #[error("is longer than 4096 bytes")]
    Long,
    /// One part has more than [`PART_BYTES_MAX`] bytes.
    #[error("has a part longer than 255 bytes")]
    PartLong,
    /// The path is empty or absolute, ends with a slash, or has two in a row.
    #[error("is absolute or has an empty part")]
    Empty,
    /// A part is `.` or `..`.
    #[error("has a part that is . or ..")]
    Dots,
    /// The path holds a control character.
    #[error("has a control character")]
    Control,
    /// The path holds a backslash, or a part begins like a drive, `C:`.
    #[error("has a backslash or a drive")]
    Windows,
    /// A part is a device's name on Windows.
    #[error("has a part that is a device on Windows")]
    Device,
    /// A part ends with a dot or a space, which Windows strips.
    #[error("has a part that ends with a dot or a space")]
    Trailing,
}

impl PackagePath {
    /// Checks a path.
    ///
    /// # Errors
    /// [`InvalidPath`] with the rule that the path breaks.
    pub fn new(path: &str) -> Result<Self, InvalidPath> {
        match check(path) {
            Ok(()) => Ok(Self(path.into())),
            Err(rule) => Err(InvalidPath { path: path.chars().take(160).collect(), rule }),
        }
    }

    /// The path.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) const fn shared(&self) -> &SharedStr {
        &self.0
    }

    /// Moves the texts of at most a million `paths` into one allocation, which takes less memory than one for each.
    pub(crate) fn pack<'a>(paths: impl Iterator<Item = &'a mut Self>) {
        SharedStr::pack(paths.map(|path| &mut path.0).collect());
    }

    /// The path's parts: folders, then the file's name.
    pub fn parts(&self) -> impl Iterator<Item = &str> {
        self.0.split('/')
    }

    /// The path of the empty folder for which this file is the placeholder;
    /// `None` unless the file is called [`EMPTY_FOLDER`].
    #[must_use]
    pub fn folder(&self) -> Option<&str> {
        self.0.strip_suffix(EMPTY_FOLDER)?.strip_suffix('/')
    }

    /// Whether Windows file systems cannot store the name, or may confuse it with one of the node's own names. A
    /// package may have such names, but cannot be fetched to such a disk.
    #[must_use]
    pub fn is_foreign_to_windows(&self) -> bool {
        self.0.contains([':', '?', '*', '<', '>', '|', '"']) || self.parts().next().is_some_and(is_reserved_short_name)
    }

    /// Whether the path's first part is reserved for the node's own data, by [`RESERVED_ROOTS`] or [`OWN_PREFIX`].
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        let root = fold(self.parts().next().expect("a path has a part"));
        RESERVED_ROOTS.contains(&root.as_str()) || root.starts_with(OWN_PREFIX)
    }
}

fn check(path: &str) -> Result<(), PathRule> {
    if path.len() > PATH_BYTES_MAX {
        return Err(PathRule::Long);
    }
    // Most paths are printable ASCII, which is quicker to see.
    if !path.bytes().fold(true, |all, byte| all & matches!(byte, b' '..=b'~')) && path.contains(char::is_control) {
        return Err(PathRule::Control);
    }
    if path.contains('\\') {
        return Err(PathRule::Windows);
    }
    path.split('/').try_for_each(check_part)
}

fn check_part(part: &str) -> Result<(), PathRule> {
    match part.as_bytes() {
        [] => Err(PathRule::Empty),
        b"." | b".." => Err(PathRule::Dots),
        part if part.len() > PART_BYTES_MAX => Err(PathRule::PartLong),
        [.., b'.' | b' '] => Err(PathRule::Trailing),
        [drive, b':', ..] if drive.is_ascii_alphabetic() => Err(PathRule::Windows),
        _ if is_device(part) => Err(PathRule::Device),
        _ => Ok(()),
    }
}

/// Whether `name` may be the Windows 8.3 short form of a name that begins with [`OWN_PREFIX`]. Such a form is either
/// like `BANYAN~1`, or hashed: `BA`, four hexadecimal digits and `~1`.
fn is_reserved_short_name(name: &str) -> bool {
    let Some((stem, _)) = name.split_once('~') else { return false };
    let is_hashed = stem.len() == 6
        && stem.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("BA"))
        && stem.bytes().skip(2).all(|digit| digit.is_ascii_hexdigit());
    is_hashed || stem.eq_ignore_ascii_case("BANYAN")
}

fn is_device(part: &str) -> bool {
    if !part.bytes().next().is_some_and(|first| b"ACLNP".contains(&first.to_ascii_uppercase())) {
        return false;
    }
    let stem = part.split(['.', ':']).next().unwrap_or_default().trim_end_matches(' ');
    if DEVICES.iter().any(|device| stem.eq_ignore_ascii_case(device)) {
        return true;
    }
    let mut chars = stem.chars();
    let number = chars.next_back();
    let port = chars.as_str();
    (port.eq_ignore_ascii_case("COM") || port.eq_ignore_ascii_case("LPT"))
        && matches!(number, Some('1'..='9' | '¹' | '²' | '³'))
}

/// Two paths that cannot both exist on some file systems.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "paths {0} and {1} are one on systems that ignore case or how accents are written, or one is a folder of the other"
)]
pub struct Collision(pub PackagePath, pub PackagePath);

/// Checks that files with these `paths` can all exist in one folder. No path may appear twice or be a parent of
/// another. No two file or folder names may differ only in case or in Unicode composition (NFC, NFD).
///
/// # Errors
/// [`Collision`] with the first two paths that collide.
pub fn check_collisions<'a>(
    paths: impl IntoIterator<Item = &'a PackagePath, IntoIter: Clone>,
) -> Result<(), Collision> {
    let paths = paths.into_iter();
    if !may_collide(paths.clone()) {
        return Ok(());
    }
    let mut folded: Vec<(String, &PackagePath)> = paths.map(|path| (fold(path.as_str()), path)).collect();
    // Sorted by parts, the paths in one folder are adjacent, and a path comes before the paths below it.
    folded.sort_unstable_by(|(a, _), (b, _)| by_parts(a, b));
    for pair in folded.windows(2) {
        let [(a, path_a), (b, path_b)] = pair else { unreachable!("windows of two") };
        let mut parts = a.split('/').zip(b.split('/')).zip(path_a.parts().zip(path_b.parts()));
        let alike = parts.by_ref().take_while(|((a, b), _)| a == b);
        let mut common = 0;
        for (_, (a, b)) in alike {
            common += 1;
            if a != b {
                return Err(Collision((*path_a).clone(), (*path_b).clone()));
            }
        }
        if common == path_a.parts().count() {
            return Err(Collision((*path_a).clone(), (*path_b).clone()));
        }
    }
    Ok(())
}

/// Whether two files or folders of `paths` have the same hash when they are folded. This takes 8 bytes for each. If the paths
/// are not sorted, it may also take one folder for two.
fn may_collide<'a>(paths: impl Iterator<Item = &'a PackagePath>) -> bool {
    let (mut hashes, mut last) = (Vec::new(), "");
    for path in paths.map(PackagePath::as_str) {
        let common = path.bytes().zip(last.bytes()).take_while(|(a, b)| a == b).count();
        let new_folders = (common..path.len()).filter(|end| path.as_bytes()[*end] == b'/');
        for end in new_folders.chain([path.len()]) {
            let mut hasher = DefaultHasher::new();
            hasher.write(fold(&path[..end]).as_bytes());
            hashes.push(hasher.finish());
        }
        last = path;
    }
    hashes.sort_unstable();
    hashes.array_windows().any(|[one, next]| one == next)
}

fn by_parts(a: &str, b: &str) -> Ordering {
    // A slash sorts before every other byte, and the end before a slash.
    let common = a.bytes().zip(b.bytes()).take_while(|(a, b)| a == b).count();
    let next = |path: &str| path.as_bytes().get(common).map(|byte| (*byte != b'/', *byte));
    next(a).cmp(&next(b))
}

/// Folds case and Unicode composition, so that names which some file systems treat as equal compare equal.
#[must_use]
pub fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let folded = text.nfd().flat_map(char::to_uppercase).flat_map(char::to_lowercase);
    // Case mapping can change the decomposition, so normalize again.
    folded.nfd().collect()
}

impl fmt::Display for PackagePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for PackagePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// A path is ordered and hashed like its string, as `Borrow` requires.
impl Borrow<str> for PackagePath {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl FromStr for PackagePath {
    type Err = InvalidPath;

    fn from_str(path: &str) -> Result<Self, InvalidPath> {
        Self::new(path)
    }
}

impl TryFrom<String> for PackagePath {
    type Error = InvalidPath;

    fn try_from(path: String) -> Result<Self, InvalidPath> {
        Self::new(&path)
    }
}

impl From<PackagePath> for String {
    fn from(path: PackagePath) -> Self {
        path.as_str().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rule(path: &str) -> Option<PathRule> {
        PackagePath::new(path).err().map(|invalid| invalid.rule)
    }

    #[test]
    fn a_path_stays_in_its_folder_on_every_system() {
        use PathRule::*;
        for (path, expected) in [
            ("", Empty),
            ("/etc/passwd", Empty),
            ("a//b", Empty),
            ("a/", Empty),
            (".", Dots),
            ("..", Dots),
            ("a/../b", Dots),
            ("a/./b", Dots),
            ("a\0b", Control),
            ("a\nb", Control),
            ("a\u{85}b", Control),
            ("a\\b", Windows),
            ("C:x", Windows),
            ("a/c:", Windows),
            ("CON", Device),
            ("a/nul.txt", Device),
            ("aux .txt", Device),
            ("com1", Device),
            ("LPT9.x/y", Device),
            ("com³", Device),
            ("conin$", Device),
            ("a.", Trailing),
            ("a /b", Trailing),
            ("...", Trailing),
        ] {
            assert_eq!(rule(path), Some(expected), "{path:?}");
        }
        for path in ["a", "a/b.c", ".hidden", "..a", "a..b", "com0", "com", "console", "com10", "Foo::Bar.3", "ß/é 1"]
        {
            assert_eq!(rule(path), None, "{path:?}");
        }
    }

    #[test]
    fn lengths_are_bounded_from_both_sides() {
        assert_eq!(rule(&"x".repeat(255)), None);
        assert_eq!(rule(&"x".repeat(256)), Some(PathRule::PartLong));
        let longest = "x".repeat(255) + &format!("/{}", "y".repeat(255)).repeat(15);
        assert_eq!(longest.len(), 4095);
        assert_eq!(rule(&longest), None);
        assert_eq!(rule(&(longest + "/y")), Some(PathRule::Long));
    }

    #[test]
    fn a_node_keeps_its_own_names() {
        for (path, reserved) in [("local/x", true), ("Local", true), (".banyan-stage/x", true), ("a/local", false)] {
            assert_eq!(PackagePath::new(path).expect("valid").is_reserved(), reserved, "{path}");
        }
    }

    #[test]
    fn names_that_windows_cannot_hold_are_known_but_valid() {
        for (path, foreign) in [
            ("ab:c", true),
            ("a/what?", true),
            ("a*b", true),
            ("<>|\"", true),
            ("BANYAN~1", true),
            ("banyan~2/x", true),
            ("Ba01eF~1.TMP", true),
            ("BA01EG~1", false),
            ("bäum~1", false),
            ("a/BANYAN~1", false),
            ("banyan", false),
            ("é-bäume~1", false),
            ("a/b.c", false),
        ] {
            assert_eq!(PackagePath::new(path).expect("valid").is_foreign_to_windows(), foreign, "{path}");
        }
    }

    fn collide(paths: &[&str]) -> bool {
        let paths: Vec<_> = paths.iter().map(|path| PackagePath::new(path).expect("valid")).collect();
        check_collisions(&paths).is_err()
    }

    #[test]
    fn paths_that_are_one_without_case_collide() {
        assert!(collide(&["a", "b", "A"]));
        assert!(collide(&["a", "a"]));
        assert!(collide(&["dir/a", "other", "DIR/b"]));
        assert!(collide(&["x", "x/y"]));
        assert!(collide(&["x", "x-y", "X/y"]));
        assert!(collide(&["straße", "STRASSE"]));
        // Composed and decomposed, as macOS and others write it.
        assert!(collide(&["caf\u{e9}", "cafe\u{301}"]) && collide(&["\u{c9}/a", "e\u{301}/b"]));
        assert!(collide(&["\u{ac00}", "\u{1100}\u{1161}"]) && !collide(&["caf\u{e9}", "cafe"]));
        assert!(!collide(&["x", "x-y", "xy", "y/x", "y/y/x", "z/X"]));
        assert!(!collide(&[]));
    }

    proptest! {
        #[test]
        fn any_text_is_a_path_or_an_error(path in any::<String>()) {
            if let Ok(valid) = PackagePath::new(&path) {
                prop_assert_eq!(valid.as_str(), path.as_str());
                prop_assert!(valid.parts().all(|part| !part.is_empty() && part != ".."));
            }
        }

        /// The slow way: every folder and every file has one spelling, and none is both.
        #[test]
        fn collisions_are_those_of_all_pairs(paths in prop::collection::vec("[aAb](/[aAb]){0,2}", 0..6)) {
            let mut seen = std::collections::BTreeMap::new();
            let mut expected = false;
            for path in &paths {
                let ends: Vec<_> = path.match_indices('/').map(|(at, _)| at).chain([path.len()]).collect();
                for end in ends {
                    let (prefix, file) = (&path[..end], end == path.len());
                    let before = seen.insert(prefix.to_lowercase(), (prefix, file));
                    expected |= before.is_some_and(|before| file || before != (prefix, false));
                }
            }
            prop_assert_eq!(collide(&paths.iter().map(String::as_str).collect::<Vec<_>>()), expected);
        }
    }
}
