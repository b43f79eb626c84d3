//! Links in archives. No link is ever created: each becomes a copy of its target.

use std::{collections::BTreeMap, ops::Bound};

use super::UnpackError;
use crate::{path::PackagePath, store::path_of};

/// Maximum length of a chain of links.
const DEPTH_MAX: usize = 40;

/// Links that were found, by path.
#[derive(Debug, Default)]
pub(super) struct Links {
    links: BTreeMap<PackagePath, Link>,
    /// The folders that have entries of their own, and so may be empty.
    folders: BTreeMap<PackagePath, ()>,
}

#[derive(Debug)]
struct Link {
    /// The link's target as written in the archive.
    raw_target: String,
    /// The link's target, relative to the top folder.
    to: String,
    archive: Option<u32>,
}

/// A file or folder to be copied.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Copy {
    pub(super) path: String,
    /// `None` for a folder.
    pub(super) from: Option<PackagePath>,
    pub(super) archive: Option<u32>,
}

impl Links {
    /// Records a link at `path` whose target `to` is relative to the folder `dir`.
    pub(super) fn add(
        &mut self,
        path: PackagePath,
        dir: &str,
        to: &str,
        archive: Option<u32>,
    ) -> Result<(), UnpackError> {
        let raw_target = to.chars().take(160).collect();
        match follow(dir, to) {
            Some(to) => {
                self.links.insert(path, Link { raw_target, to, archive });
                Ok(())
            }
            None => Err(UnpackError::Link { path: path.to_string(), to: raw_target }),
        }
    }

    /// Records a folder that links may lead to.
    pub(super) fn add_folder(&mut self, path: PackagePath) {
        self.folders.insert(path, ());
    }

    /// The files and folders to copy in place of the links, at most `copies_max`.
    pub(super) fn copies<T>(
        &self,
        files: &BTreeMap<PackagePath, T>,
        copies_max: u64,
    ) -> Result<Vec<Copy>, UnpackError> {
        let (mut copies, mut steps) = (Vec::new(), 0);
        for (path, link) in &self.links {
            // A stack of (source, destination, depth) still to be copied.
            let mut rest = vec![(link.to.clone(), path.to_string(), 0)];
            while let Some((from, to, depth)) = rest.pop() {
                steps += 1;
                if steps > copies_max {
                    return Err(UnpackError::TooMuch(copies_max, "files and folders"));
                }
                let nowhere = || UnpackError::Link { path: path.to_string(), to: link.raw_target.clone() };
                let from = self.resolve(from).filter(|_| depth < DEPTH_MAX).ok_or_else(nowhere)?;
                if let Some((from, _)) = files.get_key_value(&*from) {
                    copies.push(Copy { path: to, from: Some(from.clone()), archive: link.archive });
                    continue;
                }
                let before = rest.len();
                let names = below(files, &from).chain(below(&self.links, &from));
                rest.extend(names.map(|name| (path_of(&from, name), path_of(&to, name), depth + 1)));
                let is_empty = rest.len() == before;
                let inner = below(&self.folders, &from).map(|name| path_of(&to, name));
                let folders: Vec<String> = inner.chain(self.folders.contains_key(&*from).then(|| to.clone())).collect();
                if is_empty && folders.is_empty() {
                    return Err(nowhere());
                }
                steps += folders.len() as u64;
                copies.extend(folders.into_iter().map(|path| Copy { path, from: None, archive: link.archive }));
            }
        }
        Ok(copies)
    }

    /// Resolves the links in `path`. `None` if the chain is too long.
    fn resolve(&self, mut path: String) -> Option<String> {
        for _ in 0..DEPTH_MAX {
            let ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
            let link = ends.into_iter().find_map(|end| Some((end, self.links.get(&path[..end])?)));
            let Some((end, link)) = link else { return Some(path) };
            path = format!("{}{}", link.to, &path[end..]);
        }
        None
    }
}

/// The paths below `dir`, relative to `dir`.
fn below<'a, T>(paths: &'a BTreeMap<PackagePath, T>, dir: &str) -> impl Iterator<Item = &'a str> {
    let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
    let from = paths.range::<str, _>((Bound::Excluded(&*prefix), Bound::Unbounded));
    from.map_while(move |(path, _)| path.as_str().strip_prefix(&*prefix)).collect::<Vec<_>>().into_iter()
}

/// Resolves `to` relative to the folder `dir`. `None` if it leads out of the top folder.
fn follow(dir: &str, to: &str) -> Option<String> {
    let mut parts: Vec<&str> = dir.split('/').filter(|part| !part.is_empty()).collect();
    if to.starts_with('/') {
        return None;
    }
    for part in to.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> PackagePath {
        PackagePath::new(text).expect("valid")
    }

    fn copies(links: &[(&str, &str)]) -> Result<Vec<(String, String)>, UnpackError> {
        let files = ["a/b/file", "a/other", "top"].map(|text| (path(text), ())).into();
        let mut found = Links::default();
        for (from, to) in links {
            found.add(path(from), from.rsplit_once('/').map_or("", |(dir, _)| dir), to, None)?;
        }
        let mut copies = found.copies(&files, 100)?;
        copies.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(copies.into_iter().map(|copy| (copy.path, copy.from.expect("is a file").to_string())).collect())
    }

    #[test]
    fn links_become_copies_of_what_they_lead_to() {
        let expect = |links: &[(&str, &str)], expected: &[(&str, &str)]| {
            let expected: Vec<_> = expected.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
            assert_eq!(copies(links).expect("they lead somewhere"), expected, "{links:?}");
        };
        expect(&[("x", "top"), ("a/y", "./../top")], &[("a/y", "top"), ("x", "top")]);
        expect(
            &[("x", "y"), ("y", "a"), ("z", "x/b/file")],
            &[
                ("x/b/file", "a/b/file"),
                ("x/other", "a/other"),
                ("y/b/file", "a/b/file"),
                ("y/other", "a/other"),
                ("z", "a/b/file"),
            ],
        );
        expect(
            &[("a/b/up", "../other"), ("c", "a/b")],
            &[("a/b/up", "a/other"), ("c/file", "a/b/file"), ("c/up", "a/other")],
        );
    }

    #[test]
    fn links_that_lead_out_nowhere_or_into_themselves_are_refused() {
        for links in [
            &[("x", "/etc/passwd")][..],
            &[("x", "../top")],
            &[("a/x", "../../top")],
            &[("x", "none")],
            &[("x", "x")],
            &[("x", "y"), ("y", "x")],
            &[("a/b/up", "..")],
            &[("x", "")],
        ] {
            let outcome = copies(links);
            assert!(
                matches!(outcome, Err(UnpackError::Link { .. } | UnpackError::TooMuch(..))),
                "{links:?}: {outcome:?}"
            );
        }
    }
}
