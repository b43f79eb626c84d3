//! Listing the files beside a log that may be earlier parts of it.

use std::{cmp::Reverse, collections::BTreeSet, io};

use banyan_gossip::sort;

use super::{File, FileId, FileStat, Folder, names};

/// Maximum number of times that a folder is listed to get two equal listings.
pub(super) const LISTINGS_MAX: usize = 4;

/// A file that may be an earlier part of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rotated {
    /// The file's path, relative to the log's folder.
    pub(super) name: String,
    pub(super) about: FileStat,
    /// See [`names::is_usual`].
    pub(super) is_usual: bool,
    /// See [`names::is_numbered_inside`].
    pub(super) is_numbered: bool,
    /// See [`names::count`].
    count: Option<u32>,
}

impl Rotated {
    /// A file whose name does not suggest that it is a part of the log.
    pub(super) fn unrelated(path: &str, about: FileStat) -> Self {
        Self { name: path.to_owned(), about, is_usual: false, is_numbered: false, count: None }
    }
}

/// Opens the file at `path`; `None` if a rotation has given that name to another file than `id`.
pub(super) fn open<D: Folder>(folder: &D, path: &str, id: FileId) -> io::Result<Option<D::File>> {
    let Some(file) = folder.open(path)? else { return Ok(None) };
    Ok(if file.about()?.id == id { Some(file) } else { None })
}

/// The files beside the log at `path` that may be earlier parts of it, the oldest first.
pub(super) fn list(folder: &impl Folder, path: &str) -> io::Result<Vec<Rotated>> {
    // A listing misses a file that is renamed meanwhile.
    let mut files = list_once(folder, path)?;
    for _ in 1..LISTINGS_MAX {
        let earlier = std::mem::replace(&mut files, list_once(folder, path)?);
        if are_equal(&earlier, &files) {
            break;
        }
    }
    Ok(files)
}

/// Whether two listings have the same files under the same names. The files may have grown.
pub(super) fn are_equal(one: &[Rotated], other: &[Rotated]) -> bool {
    let keys = |files: &[Rotated]| files.iter().map(|it| (it.name.clone(), it.about.id)).collect::<BTreeSet<_>>();
    keys(one) == keys(other)
}

/// As [`list`], for a caller that checks by itself that no rotation was under way.
pub(super) fn list_once(folder: &impl Folder, path: &str) -> io::Result<Vec<Rotated>> {
    let (parent, name) = names::split(path);
    let related: BTreeSet<String> =
        folder.files(parent)?.into_iter().filter(|other| names::is_related(name, other)).collect();
    let mut files = Vec::new();
    for other in &related {
        // While a file is being compressed, the original counts.
        if other.strip_suffix(".gz").is_some_and(|original| related.contains(original)) {
            continue;
        }
        let path = format!("{parent}{other}");
        if let Ok(Some(about)) = folder.about(&path) {
            let (is_usual, count) = (names::is_usual(name, other), names::count(name, other));
            let is_numbered = names::is_numbered_inside(name, other);
            files.push(Rotated { name: path, about, is_usual, is_numbered, count });
        }
    }
    sort_by_age(&mut files);
    Ok(files)
}

/// Sorts the oldest file first. Files with a count or a sortable date in their names follow that, since a late write changes
/// a file's modification time but not its age.
pub(super) fn sort_by_age(files: &mut [Rotated]) {
    sort::by_cached_key(files, |file| (file.about.modified_ns, file.name.clone()));
    let shapes: BTreeSet<String> = files.iter().map(|file| names::shape(&file.name)).collect();
    for shape in shapes {
        let places: Vec<usize> = (0..files.len()).filter(|at| names::shape(&files[*at].name) == shape).collect();
        let mut alike: Vec<Rotated> = places.iter().map(|at| files[*at].clone()).collect();
        sort::by_cached_key(&mut alike, |file| (Reverse(file.count), names::split(&file.name).1.to_owned()));
        // Some programs count upwards. Then every pair disagrees, while one late write explains one pair.
        let counts_upwards = alike.len() > 2 && alike.is_sorted_by(|a, b| a.about.modified_ns > b.about.modified_ns);
        if alike.iter().all(|file| file.count.is_some() && !counts_upwards || names::has_sortable_date(&file.name)) {
            for (at, file) in places.into_iter().zip(alike) {
                files[at] = file;
            }
        }
    }
}
