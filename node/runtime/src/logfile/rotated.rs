//! The rotated files of a log: which they are, and in which order they were written.

use std::{cmp::Reverse, io};

use banyan_gossip::unstable::sort;

use super::{About, Folder};

/// A suffix with so many digits is a date. A shorter one counts the rotations since the file was written.
const DATE_DIGITS: usize = 6;
/// How often a folder is listed in search of two equal listings.
pub(super) const LISTINGS_MAX: usize = 4;

/// A file that may be an earlier part of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rotated {
    pub(super) name: String,
    pub(super) about: About,
    /// Whether the name is one that rotations give. Any other file is the log's only if it has a known inode.
    pub(super) is_usual: bool,
}

impl Rotated {
    /// Opens the file; `None` if a rotation has given its name to another one since the listing.
    pub(super) fn open<D: Folder>(&self, folder: &D) -> io::Result<Option<D::File>> {
        let Some(file) = folder.open(&self.name)? else { return Ok(None) };
        Ok(if super::File::about(&file)?.inode == self.about.inode { Some(file) } else { None })
    }
}

/// The files beside the log `name` that may be earlier parts of it, the oldest first.
pub(super) fn list(folder: &impl Folder, name: &str) -> io::Result<Vec<Rotated>> {
    // A listing misses a file that is renamed meanwhile.
    let mut files = list_once(folder, name)?;
    for _ in 1..LISTINGS_MAX {
        let earlier = std::mem::replace(&mut files, list_once(folder, name)?);
        if earlier.iter().map(key).eq(files.iter().map(key)) {
            break;
        }
    }
    Ok(files)
}

fn key(file: &Rotated) -> (&str, u64) {
    (&file.name, file.about.inode)
}

fn list_once(folder: &impl Folder, name: &str) -> io::Result<Vec<Rotated>> {
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let mut names = folder.names()?;
    names.retain(|other| other.starts_with(stem) && other != name);
    let mut files = Vec::new();
    for other in &names {
        // While a file is being packed, the original counts.
        if other.strip_suffix(".gz").is_some_and(|original| names.iter().any(|name| name == original)) {
            continue;
        }
        if let Ok(Some(about)) = folder.about(other) {
            files.push(Rotated { name: other.clone(), about, is_usual: suffix(name, other).is_some() });
        }
    }
    // Two rotations may fall into one tick of the file system's clock.
    sort::by_cached_key(&mut files, |file| {
        let count = suffix(name, &file.name).filter(|digits| digits.len() < DATE_DIGITS);
        (file.about.modified_ns, Reverse(count.and_then(|digits| digits.parse::<u32>().ok())), file.name.clone())
    });
    Ok(files)
}

/// The number or date by which `other` is a rotated file of `name`: `app.log.1`, `app.log-20270102.gz`, `app-2027-01-02.log`.
fn suffix<'a>(name: &str, other: &'a str) -> Option<&'a str> {
    let other = other.strip_suffix(".gz").unwrap_or(other);
    if let Some(rest) = other.strip_prefix(name) {
        return digits(rest);
    }
    // In this form a small number is no rotation: `web-1.log` is another log than `web.log`.
    let (stem, extension) = name.rsplit_once('.')?;
    let date = digits(other.strip_prefix(stem)?.strip_suffix(extension)?.strip_suffix('.')?)?;
    if date.len() >= DATE_DIGITS { Some(date) } else { None }
}

/// What follows a separator, if that is a number or a time.
fn digits(text: &str) -> Option<&str> {
    let digits = text.strip_prefix(['.', '-', '_'])?;
    let is_time = digits.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | '-' | '_' | ':' | 'T'));
    if is_time && digits.starts_with(|c: char| c.is_ascii_digit()) { Some(digits) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_log_is_no_rotated_file() {
        for other in ["web.log.1", "web.log.12.gz", "web.log-20270102", "web-2027-01-02T10-00-00.123.log.gz"] {
            assert!(suffix("web.log", other).is_some(), "{other}");
        }
        for other in ["web-1.log", "web.log.old", "web.log1", "web.log.1.log", "web.log.1.xz", "webs.log.1", "web.log."]
        {
            assert_eq!(suffix("web.log", other), None, "{other}");
        }
    }
}
