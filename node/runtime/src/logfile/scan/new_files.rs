//! Classifies the files that have no journal entry: which belong to the log, and which of their lines are to be read.
//!
//! A *part* is a file whose lines belong to the log, and an *entry* is the journal's record of one file. A *candidate* is a
//! file on the disk.

use std::io;

use super::{Candidate, Rank, SAMPLE_BYTES, Scan, learn};
use crate::logfile::{
    File, FileId, Fingerprint, Folder,
    journal::{FileEntry, Role},
    lines, names,
};

/// This many of the last bytes read are compared to recognise a new file as an edited version of the log.
const COMPARED_BYTES: u64 = 256;

impl<D: Folder> Scan<'_, D> {
    /// Adds entries for the files that belong to the log and have none.
    pub(super) fn enter_new_files(&mut self) -> io::Result<()> {
        let first_rotated = self.first_rotated();
        if let Some(at) = first_rotated.filter(|at| self.rank(*at) != Rank::Current) {
            let shape = names::shape(&self.candidates[at].path);
            learn(&mut self.journal.shapes, shape);
        }
        let current = self.candidates.len().checked_sub(1).filter(|at| self.candidates[*at].is_current());
        let is_renamed =
            current.is_none_or(|at| !self.before.current.is_some_and(|id| self.candidates[at].about.id.is(id)));
        let is_cut = self.before.files.iter().any(|known| self.stale.contains(&known.key))
            || current.is_some_and(|at| self.candidates[at].key.is_none());
        // The log's own file comes first, so that its copies are recognised.
        for at in current.into_iter().chain(0..current.unwrap_or(self.candidates.len())) {
            if self.candidates[at].key.is_some() {
                continue;
            }
            let kind = self.judge(at, first_rotated, is_renamed || is_cut);
            let Some((start, head)) = self.first_line(at)? else { continue };
            let Some(mut file) = self.open(at)? else { continue };
            // After a rename, a file with the usual name is a part even if it is only a header.
            let is_part = self.candidates[at].is_current() || is_renamed && self.rank(at) == Rank::Learned;
            let (role, end) = match kind {
                Kind::Unread | Kind::Other if !is_part && self.is_copy(at, &mut file)? => (Role::Copy, start),
                Kind::Other => continue,
                Kind::Unread => (Role::Part, start),
                Kind::Past if !names::is_gzip(&self.candidates[at].path) => {
                    (Role::Part, lines::after_last(&mut file, start)?)
                }
                Kind::Past | Kind::Foreign => (Role::Earlier, start),
            };
            let sample = sample(&mut file)?;
            // Sync the file first, so that a power cut cannot leave an entry whose content is lost.
            if kind == Kind::Unread || self.candidates[at].is_current() {
                file.sync()?;
            }
            let mut entry = self.journal.new_entry(role, self.candidates[at].about.id, [head, sample, end]);
            entry.modified_ns = file.about()?.modified_ns;
            if !self.candidates[at].is_current() {
                entry.is_done = kind != Kind::Unread;
                entry.is_torn = kind != Kind::Unread;
                entry.is_cut = kind == Kind::Unread && !is_renamed && current.is_some();
            }
            self.insert(at, entry, &mut file)?;
        }
        Ok(())
    }

    /// The candidate that has the oldest unfinished content, or else the file that last had the log's name.
    fn first_rotated(&self) -> Option<usize> {
        let pending = self.journal.files.iter().filter(|known| known.role == Role::Part && !known.is_done);
        let former = || self.candidates.iter().position(|it| self.before.current.is_some_and(|id| it.about.id.is(id)));
        pending.filter_map(|known| self.place_of(known.key)).next().or_else(former)
    }

    /// What to do with a file that has no entry.
    fn judge(&self, at: usize, first_rotated: Option<usize>, is_rotated: bool) -> Kind {
        let candidate = &self.candidates[at];
        let is_first_scan = self.journal.earlier_until_ns.is_some();
        if candidate.is_current() || is_first_scan && self.is_wanted(at) {
            return if is_first_scan && self.start.at_end { Kind::Past } else { Kind::Unread };
        }
        let rank = self.rank(at);
        if rank == Rank::Other {
            return Kind::Other;
        }
        if rank == Rank::Numbered {
            // No file has shown yet how this log is rotated, so such a name counts if it appears with a rotation.
            if is_first_scan {
                return Kind::Foreign;
            }
            return if is_rotated && self.journal.shapes.is_empty() { Kind::Unread } else { Kind::Other };
        }
        let is_before_known =
            first_rotated.filter(|first| !self.candidates[*first].is_current()).map(|first| at < first);
        let has_new_shape =
            candidate.rank != Rank::Usual && !self.before.shapes.contains(&names::shape(&candidate.path));
        // Files that come into view only now were there before, unless they follow an unfinished file.
        let is_past = match self.journal.earlier_until_ns {
            Some(until) => is_before_known.unwrap_or(candidate.about.modified_ns <= until),
            None => (candidate.is_in_new_place || has_new_shape) && is_before_known.unwrap_or(true),
        };
        if is_past { Kind::Past } else { Kind::Unread }
    }

    /// Whether a publisher without a position is to read this rotated file.
    pub(super) fn is_wanted(&self, at: usize) -> bool {
        let candidate = &self.candidates[at];
        self.start.with.contains(&candidate.path) || self.start.with_rotated && candidate.rank == Rank::Usual
    }

    /// See [`Findings::unreadable`](super::Findings::unreadable).
    pub(super) fn unreadable(&self) -> Vec<(String, FileId)> {
        let unknown =
            self.candidates.iter().enumerate().filter(|(at, it)| it.key.is_none() && self.rank(*at) <= Rank::Usual);
        let new = unknown
            .map(|(_, it)| it)
            .filter(|it| it.about.length > 0 && it.about.modified_ns > self.journal.earlier_ns);
        new.filter(|it| self.folder.open(&it.path).is_err()).map(|it| (it.path.clone(), it.about.id)).collect()
    }

    /// See [`Findings::is_replaced`](super::Findings::is_replaced). An editor keeps the last lines, so these are compared.
    pub(super) fn is_replaced(&mut self) -> io::Result<bool> {
        let is_new = |it: &Candidate| it.is_current() && it.key.is_some_and(|key| key > self.before.entered);
        let former = self
            .before
            .files
            .last()
            .filter(|it| !it.is_header_only() && self.place_of(it.key).is_none() && self.is_open(it.key));
        let (Some(former), Some(at)) = (former, self.candidates.iter().position(is_new)) else { return Ok(false) };
        let (Some(mut new), Some(old)) =
            (self.open(at)?, self.sightings.get_mut(&former.key).and_then(|it| it.open.as_mut()))
        else {
            return Ok(false);
        };
        let start = former.end.end().saturating_sub(COMPARED_BYTES);
        let last = old.read_at(start, (former.end.end() - start) as usize)?;
        let tail = new.read_at(self.candidates[at].about.length.saturating_sub(SAMPLE_BYTES), SAMPLE_BYTES as usize)?;
        Ok(!last.is_empty() && tail.windows(last.len()).any(|bytes| bytes == last))
    }

    /// Whether a part of the log begins with all of `file`.
    fn is_copy(&mut self, at: usize, file: &mut D::File) -> io::Result<bool> {
        let head = self.head(at)?;
        let alike = self.journal.files.iter().filter(|known| known.role == Role::Part && Some(known.head) == head);
        let originals: Vec<usize> = alike.filter_map(|known| self.place_of(known.key)).collect();
        if originals.is_empty() {
            return Ok(false);
        }
        let sample = sample(file)?;
        for original in originals {
            if let Some(mut original) = self.open(original)?
                && sample.is_in(&mut original)
                && lines::end(file)?.is_in(&mut original)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Puts the entry of a new file before those of all later files.
    fn insert(&mut self, at: usize, mut entry: FileEntry, file: &mut D::File) -> io::Result<()> {
        self.candidates[at].key = Some(entry.key);
        let current = self.candidates.iter().position(|it| it.is_current() && it.key != Some(entry.key));
        let of_current = current.and_then(|current| self.candidates[current].key);
        let index = self.journal.files.iter().position(|known| Some(known.key) == of_current);
        if entry.role != Role::Part || entry.is_done {
            let past = self
                .journal
                .files
                .iter()
                .take_while(|it| it.role != Role::Part || it.key > self.before.entered && it.is_done);
            self.journal.files.insert(past.count(), entry);
            return Ok(());
        }
        let is_later =
            |known: &FileEntry| known.role == Role::Part && self.place_of(known.key).is_some_and(|place| place > at);
        if let Some(later) = self.journal.files.iter().position(is_later).filter(|later| Some(*later) != index) {
            self.journal.files.insert(later, entry);
            return Ok(());
        }
        let (Some(current), Some(index)) = (current, index) else {
            self.journal.files.push(entry);
            return Ok(());
        };
        // A truncation went unnoticed if the log begins as before. What was read of it is then in this copy.
        let known = self.journal.files[index];
        if known.key <= self.before.entered && known.is_in(file) {
            self.journal.files[index].sample = entry.sample;
            entry = FileEntry { id: known.id, sample: entry.head, is_cut: false, ..entry };
            self.candidates[current].key = Some(entry.key);
            self.stale.insert(known.key);
            self.journal.files[index].is_cut = true;
            self.bind(index, at);
            self.journal.files.insert(index + 1, entry);
        } else {
            self.journal.files.insert(index, entry);
        }
        Ok(())
    }
}

/// The classification of a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Unread,
    /// Its lines precede the publication. Only those that are added are read.
    Past,
    /// It precedes the publication, and may be another program's log.
    Foreign,
    /// Its name is not one of the log's.
    Other,
}

fn sample(file: &mut impl File) -> io::Result<Fingerprint> {
    let bytes = file.read_at(0, SAMPLE_BYTES as usize)?;
    Ok(Fingerprint::new(bytes.len() as u64, &bytes))
}
