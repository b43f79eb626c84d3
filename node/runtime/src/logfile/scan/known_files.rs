//! Matches each journal entry to its file: by inode, or else by content.
//!
//! A *part* is a file whose lines belong to the log, and an *entry* is the journal's record of one file. A *candidate* is a
//! file on the disk.

use std::{cmp::Reverse, io};

use banyan_gossip::sort;

use super::{Candidate, Rank, SAMPLE_BYTES, Scan};
use crate::logfile::{
    File, Folder,
    journal::{FileEntry, Role},
    lines, names,
};

impl<D: Folder> Scan<'_, D> {
    pub(super) fn match_by_inode(&mut self, index: usize) -> io::Result<()> {
        let known = self.journal.files[index];
        let sighting = self.sightings.get_mut(&known.key);
        let seen = sighting.as_ref().and_then(|it| Some(it.named.as_ref()?.1));
        if let Some(file) = sighting.and_then(|it| it.open.as_mut())
            && !seen.is_some_and(|seen| file.about().is_ok_and(|about| about == seen))
            && !known.is_in(file)
        {
            self.stale.insert(known.key);
        }
        let is_same = |it: &Candidate| it.about.id.is(known.id) || seen == Some(it.about);
        let Some(at) = self.candidates.iter().position(|it| it.key.is_none() && is_same(it)) else { return Ok(()) };
        let Candidate { about, ref path, .. } = self.candidates[at];
        let is_current = self.candidates[at].is_current();
        let has_content = if seen == Some(about) {
            true
        } else if known.role != Role::Part {
            self.has_sample(at, &known)?
        } else if names::is_gzip(path) && known.is_done {
            self.head(at)? == Some(known.head)
        } else {
            self.open(at)?.is_some_and(|mut file| known.is_in(&mut file))
        };
        if has_content {
            self.bind(index, at);
        } else if is_current {
            self.journal.files[index].is_cut = true;
        }
        Ok(())
    }

    /// Finds the files whose content has moved to another inode. With `only_rotated`, looks at names that rotation gives.
    pub(super) fn match_by_content(&mut self, only_rotated: bool) -> io::Result<()> {
        let mut lost: Vec<usize> = (0..self.journal.files.len()).filter(|index| !self.is_found(*index)).collect();
        // Among entries with equal headers, the one with the most known content is matched first. A copy keeps a name that
        // rotation does not produce.
        sort::by_cached_key(&mut lost, |index| {
            let known = &self.journal.files[*index];
            ((known.role == Role::Copy) == only_rotated, Reverse(known.length()), *index)
        });
        for index in lost {
            let mut order: Vec<usize> = (0..self.candidates.len()).collect();
            order.retain(|at| !only_rotated || self.rank(*at) < Rank::Current);
            sort::by_cached_key(&mut order, |at| self.rank(*at));
            let mut found = None;
            for at in order.iter().copied() {
                if found.is_none() && self.is_free(at, index) && self.has_content(at, index)? {
                    found = Some(at);
                }
            }
            for at in order {
                if found.is_none() && self.is_free(at, index) && self.is_short_copy(at, index)? {
                    found = Some(at);
                }
            }
            if let Some(at) = found {
                self.adopt(index, at);
            }
        }
        self.match_header_only(only_rotated)
    }

    /// Gives the entry `index` a file with another inode.
    pub(super) fn adopt(&mut self, index: usize, at: usize) {
        if self.candidates[at].is_current() {
            self.stale.insert(self.journal.files[index].key);
        }
        self.bind(index, at);
    }

    /// Whether the entry `index` may take the candidate. A part takes a file that has counted as a copy, unless that was made
    /// by hand and the part may have grown since.
    pub(super) fn is_free(&self, at: usize, index: usize) -> bool {
        let files = &self.journal.files;
        let may_take_copy = files[index].role == Role::Part && (self.is_watched || self.rank(at) != Rank::Other);
        let is_copy = |key| files.iter().any(|it| it.key == key && it.role == Role::Copy);
        self.candidates[at].key.is_none_or(|key| may_take_copy && is_copy(key))
    }

    fn has_content(&mut self, at: usize, index: usize) -> io::Result<bool> {
        let known = self.journal.files[index];
        if known.is_header_only() || self.head(at)? != Some(known.head) {
            return Ok(false);
        }
        let is_current = self.candidates[at].is_current();
        if known.role != Role::Part {
            return Ok(!is_current && self.has_sample(at, &known)?);
        }
        // An open file is compared with its copies directly.
        if self.is_open(known.key) && !is_current {
            return Ok(false);
        }
        Ok(self.open(at)?.is_some_and(|mut file| known.is_in(&mut file)))
    }

    /// Whether the candidate has the sample of a file that is not read, and no more if the sample is the whole file.
    fn has_sample(&self, at: usize, known: &FileEntry) -> io::Result<bool> {
        let Some(mut file) = self.open(at)? else { return Ok(false) };
        // A copy that still grows is classified again, and so is another program's log.
        let may_go_on = known.sample.end() == SAMPLE_BYTES;
        Ok(known.is_in(&mut file) && (may_go_on || file.read_at(known.sample.end(), 1)?.is_empty()))
    }

    /// Whether the candidate is a copy of an open file, even one that lacks its last lines. If the original was truncated, the
    /// entry then ends with the copy.
    fn is_short_copy(&mut self, at: usize, index: usize) -> io::Result<bool> {
        let known = self.journal.files[index];
        let is_stale = self.stale.contains(&known.key);
        let may_be = if is_stale { self.is_watched } else { self.is_open(known.key) };
        if !may_be || self.rank(at) == Rank::Current || self.head(at)? != Some(known.head) {
            return Ok(false);
        }
        let Some(mut file) = self.open(at)? else { return Ok(false) };
        let (end, is_rotated) = (lines::end(&mut file)?, self.rank(at) != Rank::Other);
        if let Some(original) = self.sightings.get_mut(&known.key).and_then(|it| it.open.as_mut()).filter(|_| !is_stale)
        {
            let is_whole = end.end() >= original.about()?.length;
            return Ok(end.end() > known.head.end() && (is_whole || is_rotated) && end.is_in(original));
        }
        let is_short = is_rotated && end.end() < known.length();
        if is_short {
            let read = if end.end() < known.end.end() { end } else { known.end };
            self.journal.files[index] = FileEntry { sample: known.head, end: read, ..known };
            self.journal.shorten(known.key, &mut file, end.end())?;
        }
        Ok(is_short)
    }
}
