//! Matches journal entries to files when only their first line is known and their inode has changed.
//!
//! That line may be a header that all files of the log have, so the content cannot tell these files apart. Two other facts can.
//! Compressors and backups keep a file's modification time. And rotation keeps the order of the files: it deletes the oldest
//! ones, and the unknown ones follow all known ones.
//!
//! A *part* is a file whose lines belong to the log, and an *entry* is the journal's record of one file.

use std::io;

use super::{Rank, Scan};
use crate::logfile::{File, Folder, journal::Role};

/// An unmatched file that begins with an entry's first line.
#[derive(Debug, Clone, Copy)]
struct Lookalike {
    at: usize,
    /// Whether anything follows that line.
    has_more: bool,
}

impl<D: Folder> Scan<'_, D> {
    /// Call it once all other entries have their files, since these show the order.
    pub(super) fn match_header_only(&mut self, only_rotated: bool) -> io::Result<()> {
        for find in [Self::unchanged, Self::next_in_order] {
            for index in 0..self.journal.files.len() {
                if !self.is_sought(index) {
                    continue;
                }
                let lookalikes = self.lookalikes(index, only_rotated)?;
                if let Some(found) = find(self, index, &lookalikes)
                    && self.may_be(index, found)?
                {
                    self.adopt(index, found.at);
                }
            }
        }
        Ok(())
    }

    fn is_sought(&self, index: usize) -> bool {
        let known = &self.journal.files[index];
        known.is_header_only() && known.role != Role::Copy && !self.is_found(index)
    }

    /// The nearest parts before and after the entry `index` that have rotated files, each as its index and its file's place.
    fn neighbours(&self, index: usize) -> [Option<(usize, usize)>; 2] {
        let rotated = |other: usize| {
            let known = &self.journal.files[other];
            let at = self.place_of(known.key).filter(|at| known.role == Role::Part && self.rank(*at) < Rank::Current);
            Some((other, at?))
        };
        [(0..index).rev().find_map(rotated), (index + 1..self.journal.files.len()).find_map(rotated)]
    }

    /// The lookalikes between the entry's neighbours, the oldest first.
    fn lookalikes(&mut self, index: usize, only_rotated: bool) -> io::Result<Vec<Lookalike>> {
        let known = self.journal.files[index];
        let [before, after] = self.neighbours(index);
        let mut lookalikes = Vec::new();
        for at in before.map_or(0, |(_, at)| at + 1)..after.map_or(self.candidates.len(), |(_, at)| at) {
            let has_fitting_name = match self.rank(at) {
                Rank::Learned | Rank::Usual => true,
                // Once the log's names are known, such a file is another program's log.
                Rank::Numbered => self.journal.shapes.is_empty(),
                // A file that has lost the log's name does not get it back, so a header there begins a new file.
                Rank::Current => !only_rotated && !known.is_done && !self.is_open(known.key),
                // An open file may just have been compressed to a name that is new for this log.
                Rank::Other => !only_rotated && !known.is_done && self.is_open(known.key),
            };
            if has_fitting_name
                && self.is_free(at, index)
                && self.head(at)? == Some(known.head)
                && let Some(mut file) = self.open(at)?
            {
                lookalikes.push(Lookalike { at, has_more: !file.read_at(known.head.end(), 1)?.is_empty() });
            }
        }
        Ok(lookalikes)
    }

    /// The lookalike that has the entry's content and modification time.
    fn unchanged(&self, index: usize, lookalikes: &[Lookalike]) -> Option<Lookalike> {
        let modified_ns = self.journal.files[index].modified_ns;
        lookalikes.iter().copied().find(|it| !it.has_more && self.candidates[it.at].about.modified_ns == modified_ns)
    }

    /// The lookalike at the entry's place, for a file that was written to, or copied without its modification time.
    fn next_in_order(&self, index: usize, lookalikes: &[Lookalike]) -> Option<Lookalike> {
        let files = &self.journal.files;
        let known = &files[index];
        match self.neighbours(index) {
            [_, Some((next, _))] => {
                let newer =
                    (index + 1..next).filter(|other| self.is_sought(*other) && files[*other].head == known.head);
                lookalikes.iter().copied().nth_back(newer.count())
            }
            [Some(_), None] => lookalikes.first().copied(),
            // Nothing shows whether rotation has deleted this file. It has if it has deleted a later one, and it probably has if
            // the oldest file has grown, which is rare for one that was finished.
            [None, None] => {
                let later = || files[index + 1..].iter().filter(|it| it.role == Role::Part);
                let is_later_gone = later().any(|it| !it.is_header_only() && self.place_of(it.key).is_none());
                let may_have_grown = !known.is_done || later().next().is_none();
                lookalikes.first().copied().filter(|it| !is_later_gone && (may_have_grown || !it.has_more))
            }
        }
    }

    /// Whether `found` may be the entry's file, as far as its length tells.
    fn may_be(&mut self, index: usize, found: Lookalike) -> io::Result<bool> {
        let known = self.journal.files[index];
        if self.is_open(known.key)
            && let Some(original) = self.sightings.get_mut(&known.key).and_then(|it| it.open.as_mut())
        {
            // If an open file has more than that line, it has been compared with all files already.
            return Ok(!found.has_more && original.read_at(known.head.end(), 1)?.is_empty());
        }
        Ok(!found.has_more || known.role == Role::Part)
    }
}
