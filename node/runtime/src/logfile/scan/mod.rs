//! Rotation detection: a scan that matches the files on disk to the entries of the [`Journal`], and finds new files.
//!
//! A file is recognised by its inode together with its content, or by its content alone once it was copied or compressed.
//! Each entry gets at most one file, so equal headers cannot make a new file pass for one that was read.

mod header_only;
mod known_files;
mod new_files;
mod other_folders;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use super::{
    File, FileId, FileStat, Fingerprint, Folder,
    journal::{FileEntry, Journal},
    lines, names,
    rotated::{self, Rotated},
};

/// A new file is identified by its content up to this offset, so that it need not be decompressed to its end.
const SAMPLE_BYTES: u64 = 64 * 1024;
/// Maximum number of log locations, and of file name patterns, that are remembered.
const LEARNED_MAX: usize = 8;

/// Where a publisher without a position begins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Start {
    /// Skips the lines that exist already.
    pub at_end: bool,
    /// The names of the files beside the log that are read before it. Other rotated files are skipped.
    pub with: BTreeSet<String>,
    /// Reads all rotated files instead.
    pub with_rotated: bool,
}

/// What this process has seen of a known file.
#[derive(Debug)]
pub(super) struct Sighting<F> {
    /// Where the last scan found the file, and its metadata; `None` if it has no name any more.
    pub(super) named: Option<(String, FileStat)>,
    /// The file while it is being read. It may have been deleted since.
    pub(super) open: Option<F>,
}

/// The result of a scan.
#[derive(Debug)]
pub(super) struct Findings {
    pub(super) journal: Journal,
    /// The path and the metadata of each file that has a name, by its key.
    pub(super) named: BTreeMap<u64, (String, FileStat)>,
    /// The keys of the open files that no longer have their content, or were replaced by a file that has it.
    pub(super) stale: BTreeSet<u64>,
    /// The entries whose content was not found in any file. They have been taken out of the journal.
    pub(super) gone: Vec<FileEntry>,
    /// Whether a file still exists that had been rotated by the last scan.
    pub(super) has_old_file: bool,
    /// The rotated files that may have lines for the publication, and that this user may not read.
    pub(super) unreadable: Vec<(String, FileId)>,
    /// Whether a new file under the log's name has lines that were read from the former one.
    pub(super) is_replaced: bool,
}

/// A file on the disk.
#[derive(Debug)]
struct Candidate {
    path: String,
    about: FileStat,
    /// How well its name fits the log before anything is learned.
    rank: Rank,
    /// Whether it lies in a place that was not known before this scan.
    is_in_new_place: bool,
    /// The key of its entry.
    key: Option<u64>,
    /// The fingerprints before and after its first line, once they are read; `Some(None)` if it has none, or cannot be read.
    first_line: Option<Option<(Fingerprint, Fingerprint)>>,
}

impl Candidate {
    /// Whether it has the log's own name.
    fn is_current(&self) -> bool {
        self.rank == Rank::Current
    }
}

/// One scan of a log's files. It changes nothing but its own copy of the journal.
pub(super) struct Scan<'a, D: Folder> {
    folder: &'a D,
    name: &'a str,
    sightings: &'a mut BTreeMap<u64, Sighting<D::File>>,
    /// Whether the log was read a moment ago, so that it can have been rotated only once.
    is_watched: bool,
    start: &'a Start,
    before: &'a Journal,
    journal: Journal,
    /// The oldest first, and the file with the log's name last.
    candidates: Vec<Candidate>,
    stale: BTreeSet<u64>,
}

impl<'a, D: Folder> Scan<'a, D> {
    pub(super) fn new(
        (folder, name): (&'a D, &'a str),
        journal: &'a Journal,
        sightings: &'a mut BTreeMap<u64, Sighting<D::File>>,
        is_watched: bool,
        start: &'a Start,
    ) -> Self {
        let (candidates, stale) = Default::default();
        Self {
            folder,
            name,
            sightings,
            is_watched,
            start,
            before: journal,
            journal: journal.clone(),
            candidates,
            stale,
        }
    }

    /// `None` if a rotation was under way, so that the scan must be repeated.
    pub(super) fn run(mut self) -> io::Result<Option<Findings>> {
        if let Some(target) = self.folder.link_target(self.name)? {
            let (parent, name) = names::split(&target);
            learn(&mut self.journal.places, format!("{parent}{}", names::log_name(name)));
        }
        let mut listing = self.recognise()?;
        if let Some(place) = self.search_elsewhere()? {
            learn(&mut self.journal.places, place);
            listing = self.recognise()?;
        }
        self.match_by_content(false)?;
        let gone = self.take_gone();
        self.enter_new_files()?;
        if !self.is_unchanged(&listing)? {
            return Ok(None);
        }
        let current = self.candidates.last().filter(|it| it.is_current()).map(|it| it.about.id);
        self.journal.current = current.or(self.journal.current);
        if let Some(until) = self.journal.earlier_until_ns.take() {
            let earlier =
                (0..self.candidates.len()).filter(|at| !self.candidates[*at].is_current() && !self.is_wanted(*at));
            self.journal.earlier_ns =
                earlier.map(|at| self.candidates[at].about.modified_ns).max().unwrap_or(0).min(until);
        }
        let (unreadable, is_replaced) = (self.unreadable(), self.is_replaced()?);
        self.journal.prune();
        let rotated = self.candidates.iter().enumerate().filter(|(at, _)| self.rank(*at) <= Rank::Usual);
        let dates: Vec<u64> = rotated.map(|(_, it)| it.about.modified_ns).collect();
        let has_old_file = dates.iter().any(|date| *date <= self.before.rotated_ns);
        self.journal.rotated_ns = dates.into_iter().max().unwrap_or(0);
        let named = self.candidates.into_iter().filter_map(|it| Some((it.key?, (it.path, it.about)))).collect();
        Ok(Some(Findings {
            journal: self.journal,
            named,
            stale: self.stale,
            gone,
            has_old_file,
            unreadable,
            is_replaced,
        }))
    }

    /// The files in all places, the oldest first, without the one that has the log's name.
    fn list(&self, current: Option<FileStat>) -> io::Result<Vec<Rotated>> {
        let mut files = rotated::list_once(self.folder, self.name)?;
        for place in &self.journal.places {
            files.extend(rotated::list_once(self.folder, place)?);
            // The log was this file until its link was changed, or else it is another log.
            files.extend(self.folder.about(place).ok().flatten().map(|about| Rotated::unrelated(place, about)));
        }
        // A link, or a second path to one folder, shows a file twice.
        let mut ids: BTreeSet<_> = current.map(|about| about.id).into_iter().collect();
        files.retain(|file| file.about.id.inode == 0 || ids.insert(file.about.id));
        if !self.journal.places.is_empty() {
            rotated::sort_by_age(&mut files);
        }
        Ok(files)
    }

    /// Lists the files, and finds those that have kept their inode or have a rotated file's name. Returns the listing.
    fn recognise(&mut self) -> io::Result<Vec<Rotated>> {
        // The log is looked at before the folder, so that a rotation in between cannot hide a file.
        let current = self.folder.open(self.name)?.map(|file| file.about()).transpose()?;
        let listing = self.list(current)?;
        let old_places = self.before.places.iter().map(|place| names::split(place).0);
        let old_folders: BTreeSet<&str> = old_places.chain([""]).collect();
        let candidate = |path: &str, about, rank| Candidate {
            path: path.to_owned(),
            about,
            rank,
            is_in_new_place: !old_folders.contains(names::split(path).0),
            key: None,
            first_line: None,
        };
        self.candidates = listing.iter().map(|it| candidate(&it.name, it.about, Rank::of(it))).collect();
        self.candidates.extend(current.map(|about| candidate(self.name, about, Rank::Current)));
        self.journal.files.clone_from(&self.before.files);
        self.stale.clear();
        for index in 0..self.journal.files.len() {
            self.match_by_inode(index)?;
        }
        self.match_by_content(true)?;
        Ok(listing)
    }

    /// Takes out the entries that have neither a name nor an open file.
    fn take_gone(&mut self) -> Vec<FileEntry> {
        let files = std::mem::take(&mut self.journal.files);
        let exists = |known: &FileEntry| self.place_of(known.key).is_some() || self.is_open(known.key);
        let (kept, gone) = files.into_iter().partition(exists);
        self.journal.files = kept;
        gone
    }

    /// Whether the files are still as the scan has found them.
    fn is_unchanged(&self, listing: &[Rotated]) -> io::Result<bool> {
        let found = self.candidates.last().filter(|it| it.is_current());
        let mut current = self.folder.open(self.name)?;
        let about = current.as_ref().map(File::about).transpose()?;
        let known = found.and_then(|found| self.journal.files.iter().find(|known| Some(known.key) == found.key));
        let is_intact = match (known, &mut current) {
            (Some(known), Some(file)) => known.is_in(file),
            _ => true,
        };
        let is_shorter = about.zip(found).is_some_and(|(about, found)| about.length < found.about.length);
        let is_same = about.map(|it| it.id) == found.map(|it| it.about.id);
        Ok(is_intact && !is_shorter && is_same && rotated::are_equal(listing, &self.list(about)?))
    }

    fn bind(&mut self, index: usize, at: usize) {
        let known = &mut self.journal.files[index];
        let about = self.candidates[at].about;
        known.id = about.id;
        if known.is_header_only() {
            known.modified_ns = about.modified_ns;
        }
        self.candidates[at].key = Some(known.key);
    }

    fn is_found(&self, index: usize) -> bool {
        self.place_of(self.journal.files[index].key).is_some()
    }

    fn place_of(&self, key: u64) -> Option<usize> {
        self.candidates.iter().position(|it| it.key == Some(key))
    }

    /// Whether this process holds a file open that has the entry's content.
    fn is_open(&self, key: u64) -> bool {
        !self.stale.contains(&key) && self.sightings.get(&key).is_some_and(|it| it.open.is_some())
    }

    fn rank(&self, at: usize) -> Rank {
        let candidate = &self.candidates[at];
        let is_learned = !candidate.is_current() && self.journal.shapes.contains(&names::shape(&candidate.path));
        if is_learned { Rank::Learned } else { candidate.rank }
    }

    /// Opens a candidate; `None` if it has moved, or may not be read.
    fn open(&self, at: usize) -> io::Result<Option<D::File>> {
        let candidate = &self.candidates[at];
        match rotated::open(self.folder, &candidate.path, candidate.about.id) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
            opened => opened,
        }
    }

    fn first_line(&mut self, at: usize) -> io::Result<Option<(Fingerprint, Fingerprint)>> {
        if self.candidates[at].first_line.is_none() {
            let first_line = self.open(at)?.map(|mut file| lines::first(&mut file)).transpose()?;
            self.candidates[at].first_line = Some(first_line.flatten());
        }
        Ok(self.candidates[at].first_line.flatten())
    }

    fn head(&mut self, at: usize) -> io::Result<Option<Fingerprint>> {
        Ok(self.first_line(at)?.map(|(_, head)| head))
    }
}

/// How well a file's name fits the log, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// A file of the log has had such a name.
    Learned,
    /// See [`names::is_usual`].
    Usual,
    /// See [`names::is_numbered_inside`].
    Numbered,
    /// The log's own name.
    Current,
    Other,
}

impl Rank {
    const fn of(file: &Rotated) -> Self {
        match (file.is_usual, file.is_numbered) {
            (true, _) => Self::Usual,
            (false, true) => Self::Numbered,
            (false, false) => Self::Other,
        }
    }
}

fn learn(learned: &mut Vec<String>, new: String) {
    if !learned.contains(&new) {
        learned.push(new);
        learned.drain(..learned.len().saturating_sub(LEARNED_MAX));
    }
}
