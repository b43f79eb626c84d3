//! *Outward links*: symbolic links that resolve at the source through something that is not sent, because it is outside
//! of the source or excluded. Only a receiver can tell whether they resolve there.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use banyan_library::{Excludes, PathEntry, resolves, store::path_of};
use serde::{Deserialize, Serialize};

use super::listing::Listing;
use crate::fs_store::{name_of, text_of};

/// An outward link of a listing.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Outward {
    /// The path from the source.
    pub(super) path: String,
}

/// What is at the absolute `path`. Something that may not be looked at is assumed to exist. Blocks.
pub(crate) fn hop_on_disk(path: &str) -> PathEntry {
    match fs::read_link(name_of(if path.is_empty() { "/" } else { path })) {
        Ok(text) => text_of(text.as_os_str()).map_or(PathEntry::Other, PathEntry::Link),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            PathEntry::Missing
        }
        Err(_) => PathEntry::Other,
    }
}

fn text(path: &Path) -> String {
    text_of(path.as_os_str()).unwrap_or_default()
}

/// The path from `source` of the absolute `path`. `None` if that is outside.
fn within<'a>(path: &'a str, source: &str) -> Option<&'a str> {
    match path.strip_prefix(source)? {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

/// Whether the absolute `path`, which is `inside` from its source, matches `excludes`. Blocks.
fn is_excluded(path: &str, inside: &str, excludes: &Excludes) -> bool {
    let is_folder = || fs::symlink_metadata(name_of(path)).is_ok_and(|found| found.is_dir());
    !inside.is_empty() && !excludes.is_empty() && excludes.matches(inside, is_folder())
}

/// Whether the link at `place` leaves what is sent of `source` on the way to its target. Blocks.
pub(super) fn is_outward(place: &Path, (source, excludes): (&Path, &Excludes)) -> bool {
    let source = text(source);
    let mut has_left = false;
    resolves(&text(place), &mut |path| {
        has_left |= within(path, &source).is_none_or(|inside| is_excluded(path, inside, excludes));
        let hop = if has_left { PathEntry::Missing } else { hop_on_disk(path) };
        has_left |= matches!(&hop, PathEntry::Link(text) if text.starts_with('/'));
        hop
    });
    has_left
}

/// Whether the text of the link at `path` alone shows that its target is sent, and is below the first `floor` folders
/// of `path`. `is_folder` says what that target is.
pub(super) fn stays_inside((path, text): (&str, &str), floor: usize, is_folder: bool, excludes: &Excludes) -> bool {
    let folders: Vec<&str> = path.split('/').collect();
    let names: Vec<&str> = text.split('/').filter(|name| !["", "."].contains(name)).collect();
    let (up, down) = names.split_at(names.iter().take_while(|name| **name == "..").count());
    if text.starts_with('/') || down.contains(&"..") || floor + up.len() >= folders.len() {
        return false;
    }
    let mut target = folders[..folders.len() - 1 - up.len()].join("/");
    down.iter().enumerate().all(|(at, name)| {
        target = path_of(&target, name);
        !excludes.matches(&target, is_folder || at + 1 < down.len())
    })
}

impl Listing {
    /// The paths in the package of the outward links.
    pub(super) fn outward_paths(&self) -> Vec<String> {
        self.outward_links.iter().map(|link| path_of(&self.place, &link.path)).collect()
    }

    /// Notes in each of the `listings` of one command the others that its links lead into. Blocks.
    pub fn find_companions(listings: &mut [(Self, Excludes)]) {
        let sources: BTreeMap<String, usize> = listings.iter().map(|(it, _)| text(&it.source)).zip(0..).collect();
        for own in 0..listings.len() {
            let source = &listings[own].0.source;
            let (mut entered, mut incomplete) = (BTreeSet::new(), BTreeSet::new());
            for link in &listings[own].0.outward_links {
                let (mut other, mut is_sent) = (None, true);
                resolves(&path_of(&text(source), &link.path), &mut |path| {
                    other = other.or(sources.get_key_value(path).filter(|(_, other)| **other != own));
                    if let Some((top, &other)) = other
                        && let Some(inside) = within(path, top)
                    {
                        is_sent &= !is_excluded(path, inside, &listings[other].1);
                    }
                    hop_on_disk(path)
                });
                let Some((_, &other)) = other else { continue };
                entered.insert(other);
                if !is_sent {
                    incomplete.insert(other);
                }
            }
            let companions = entered.difference(&incomplete).map(|other| listings[*other].0.name.clone()).collect();
            listings[own].0.companions = companions;
        }
    }
}
