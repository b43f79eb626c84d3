//! Resolves symbolic links as the system does, in a tree that the caller describes. That tree need not exist yet.
//!
//! Paths are absolute, and have `/` between their parts. The empty path is the root.

use crate::store::parent;

/// Maximum number of links in one resolution, as on Linux.
const LINKS_MAX: usize = 40;

/// What a resolution finds at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathEntry {
    /// Nothing.
    Missing,
    /// A symbolic link with this text.
    Link(String),
    /// Anything else, or something unknown.
    Other,
}

/// Whether `link`, whose folder has no link in its path, leads to something. `look` is called with each path on the way.
pub fn resolves(link: &str, look: &mut dyn FnMut(&str) -> PathEntry) -> bool {
    let (folder, name) = link.rsplit_once('/').unwrap_or(("", link));
    let (mut at, mut rest, mut links) = (folder.to_owned(), vec![name.to_owned()], 0);
    while let Some(name) = rest.pop() {
        let next = match name.as_str() {
            "" | "." => continue,
            ".." => parent(&at).to_owned(),
            name => format!("{at}/{name}"),
        };
        match look(&next) {
            PathEntry::Other => at = next,
            PathEntry::Link(text) if links < LINKS_MAX => {
                links += 1;
                if text.starts_with('/') {
                    at.clear();
                }
                rest.extend(text.rsplit('/').map(str::to_owned));
            }
            PathEntry::Link(_) | PathEntry::Missing => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chains_are_followed_and_dots_apply_to_the_resolved_folder() {
        for (text, expected) in [
            ("../x/./y/file", true),
            ("deep/file", true),
            ("deep/../y/file", true),
            ("deep/../deep", false),
            ("/../../x", true),
            ("lost", false),
            ("link", false),
        ] {
            let mut look = |path: &str| match path {
                "/top/link" => PathEntry::Link(text.to_owned()),
                "/top/deep" => PathEntry::Link("/x/y".to_owned()),
                "" | "/top" | "/x" | "/x/y" | "/x/y/file" => PathEntry::Other,
                _ => PathEntry::Missing,
            };
            assert_eq!(resolves("/top/link", &mut look), expected, "{text}");
        }
    }
}
