//! Recognises version control metadata (*bookkeeping*), such as `.git`, within a folder that is sent.
//!
//! It is sent like any other file. But its tool adds, packs and removes files there at will, and all repositories have
//! some in common. So it is ignored when a source is compared with a folder.

/// The folders in which Git, Mercurial, Subversion, Jujutsu and Bazaar keep their records.
const FOLDERS: [&str; 5] = [".git", ".hg", ".svn", ".jj", ".bzr"];

/// Whether `path` is such a folder, or lies in one.
pub(crate) fn is_bookkeeping(path: &str) -> bool {
    path.split('/').any(|name| FOLDERS.contains(&name))
}

/// Whether `path` is the cache of a working tree's state, which even `git status` rewrites. A branch may have such a name.
pub(crate) fn is_status_cache(path: &str) -> bool {
    (path.ends_with("/index") || path.ends_with("/dirstate")) && is_bookkeeping(path) && !path.contains("/refs/")
}
