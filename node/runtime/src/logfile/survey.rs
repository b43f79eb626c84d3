//! Finding out which file on the disk is which file of the [`Journal`], and which files are new.
//!
//! A file is recognised by its inode together with its content, or by its content alone once it was copied or compressed.
//! Each entry gets at most one file, so equal headers cannot make a new file pass for one that was read.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io,
};

use banyan_gossip::unstable::sort;

use super::{
    About, File, FileId, Folder, Print,
    journal::{Journal, Known, Role},
    lines, names,
    rotated::{self, Rotated},
};

/// A new file is known by its content up to this offset, so that it need not be decompressed to its end.
const SAMPLE_BYTES: u64 = 64 * 1024;
/// So many of the last bytes that were read show that a new file is an edited version of the log.
const COMPARED_BYTES: u64 = 256;
/// Maximum number of places, and of shapes, that are remembered.
const LEARNED_MAX: usize = 8;
/// Maximum number of folders in which a file is sought that has left the log's folder.
const FOLDERS_MAX: usize = 512;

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
    /// Where the last survey found the file, and how; `None` if it has no name any more.
    pub(super) named: Option<(String, About)>,
    /// The file while it is being read. It may have been deleted since.
    pub(super) open: Option<F>,
}

/// The result of a survey.
#[derive(Debug)]
pub(super) struct Findings {
    pub(super) journal: Journal,
    /// The path and the facts of each file that has a name, by its key.
    pub(super) named: BTreeMap<u64, (String, About)>,
    /// The keys of the open files that no longer have their content, or were replaced by a file that has it.
    pub(super) stale: BTreeSet<u64>,
    /// The entries whose content is nowhere. They have been taken out of the journal.
    pub(super) gone: Vec<Known>,
    /// Whether a file still exists that had been rotated by the last survey.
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
    about: About,
    /// How well its name fits the log before anything is learned.
    rank: Rank,
    /// Whether it has the log's own name.
    is_current: bool,
    /// Whether it lies in a place that was not known before this survey.
    is_in_new_place: bool,
    /// The key of its entry.
    key: Option<u64>,
    /// The prints before and after its first line, once they are read; `Some(None)` if it has none, or cannot be read.
    first_line: Option<Option<(Print, Print)>>,
}

/// One look at a log's files. It changes nothing but its own copy of the journal.
pub(super) struct Survey<'a, D: Folder> {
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

impl<'a, D: Folder> Survey<'a, D> {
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

    /// `None` if a rotation was under way, so that the survey must be repeated.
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
        let current = self.candidates.last().filter(|it| it.is_current).map(|it| it.about.id);
        self.journal.current = current.or(self.journal.current);
        if let Some(until) = self.journal.earlier_until_ns.take() {
            let earlier =
                (0..self.candidates.len()).filter(|at| !self.candidates[*at].is_current && !self.is_wanted(*at));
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
    fn list(&self, current: Option<About>) -> io::Result<Vec<Rotated>> {
        let mut files = rotated::list_once(self.folder, self.name)?;
        for place in &self.journal.places {
            files.extend(rotated::list_once(self.folder, place)?);
        }
        if !self.journal.places.is_empty() {
            rotated::sort_by_age(&mut files);
        }
        // A link, or a second path to one folder, shows a file twice.
        let mut ids: BTreeSet<_> = current.map(|about| about.id).into_iter().collect();
        files.retain(|file| file.about.id.inode == 0 || ids.insert(file.about.id));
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
            is_current: rank == Rank::Current,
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

    fn match_by_inode(&mut self, index: usize) -> io::Result<()> {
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
        let Candidate { about, is_current, ref path, .. } = self.candidates[at];
        let has_content = if seen == Some(about) {
            true
        } else if known.role != Role::Part {
            self.has_sample(at, &known)?
        } else if names::is_packed(path) && known.is_done {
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
    fn match_by_content(&mut self, only_rotated: bool) -> io::Result<()> {
        let mut lost: Vec<usize> = (0..self.journal.files.len()).filter(|index| !self.is_found(*index)).collect();
        // Of files with equal headers, the one of which most is known chooses first. A copy keeps a name that is no rotation's.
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
                if self.candidates[at].is_current {
                    self.stale.insert(self.journal.files[index].key);
                }
                self.bind(index, at);
            }
        }
        Ok(())
    }

    /// Whether the entry `index` may take the candidate. A part takes a file that has counted as a copy, unless that was made
    /// by hand and the part may have grown since.
    fn is_free(&self, at: usize, index: usize) -> bool {
        let files = &self.journal.files;
        let may_take_copy = files[index].role == Role::Part && (self.is_watched || self.rank(at) != Rank::Other);
        let is_copy = |key| files.iter().any(|it| it.key == key && it.role == Role::Copy);
        self.candidates[at].key.is_none_or(|key| may_take_copy && is_copy(key))
    }

    fn has_content(&mut self, at: usize, index: usize) -> io::Result<bool> {
        let known = self.journal.files[index];
        if self.head(at)? != Some(known.head) {
            return Ok(false);
        }
        if known.role != Role::Part {
            let is_telling = known.role == Role::Earlier || !known.is_vague();
            return Ok(is_telling && !self.candidates[at].is_current && self.has_sample(at, &known)?);
        }
        let Some(mut file) = self.open(at)? else { return Ok(false) };
        let is_current = self.candidates[at].is_current;
        // An open file is compared with its copies directly. A header is no evidence that it lives on in the new log.
        if self.is_open(known.key) && (!is_current || known.is_vague()) {
            return Ok(false);
        }
        if known.is_vague() {
            // Files with equal headers keep their order. An old one may have grown only if a later one shows its place.
            let places = |files: &[Known]| -> Vec<usize> {
                let parts = files.iter().filter(|it| it.role == Role::Part).filter_map(|it| self.place_of(it.key));
                parts.filter(|at| !self.candidates[*at].is_current).collect()
            };
            let (earlier, later) = (places(&self.journal.files[..index]), places(&self.journal.files[index + 1..]));
            let is_in_order = earlier.iter().all(|it| *it < at) && later.iter().all(|it| at < *it);
            let may_have_grown = !known.is_done || index + 1 == self.journal.files.len() || !later.is_empty();
            if !is_in_order
                || self.rank(at) == Rank::Other
                || !may_have_grown && !file.read_at(known.head.end(), 1)?.is_empty()
            {
                return Ok(false);
            }
        }
        Ok(known.is_in(&mut file))
    }

    /// Whether the candidate has the sample of a file that is not read, and no more if the sample is the whole file.
    fn has_sample(&self, at: usize, known: &Known) -> io::Result<bool> {
        let Some(mut file) = self.open(at)? else { return Ok(false) };
        // A copy that still grows is judged anew, and so is another program's log.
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
            return Ok(end.is_in(original) && (is_whole || is_rotated && end.end() > known.head.end()));
        }
        let is_short = is_rotated && end.end() < known.length();
        if is_short {
            let read = if end.end() < known.end.end() { end } else { known.end };
            self.journal.files[index] = Known { sample: known.head, end: read, ..known };
            self.journal.shorten(known.key, &mut file, end.end())?;
        }
        Ok(is_short)
    }

    /// Looks for a file that has left the known folders, as with logrotate's `olddir`. Returns the place where it is.
    fn search_elsewhere(&self) -> io::Result<Option<String>> {
        let is_sought = |index: &usize| {
            let known = &self.journal.files[*index];
            let had_name = self.sightings.get(&known.key).is_none_or(|it| it.named.is_some());
            known.role == Role::Part && !known.is_done && had_name && !self.is_found(*index)
        };
        let sought: Vec<Known> =
            (0..self.journal.files.len()).filter(is_sought).map(|at| self.journal.files[at]).collect();
        let former = self.before.current.filter(|id| self.candidates.iter().all(|it| !it.about.id.is(*id)));
        if sought.is_empty() && former.is_none_or(|_| !self.candidates.last().is_some_and(|it| it.is_current)) {
            return Ok(None);
        }
        for place in self.nearby_places()? {
            // Rotated files beside another log of this name are that log's.
            let is_other_log = matches!(self.folder.about(&place), Ok(Some(_)));
            for file in rotated::list_once(self.folder, &place).unwrap_or_default() {
                // Without its time of creation, an inode may have been reused.
                let is_former = former.is_some_and(|id| id.born_ns != 0 && file.about.id.is(id));
                let has_content = sought.iter().any(|known| {
                    let may_be = !is_other_log || file.about.id.is(known.id);
                    may_be
                        && file.open(self.folder).ok().flatten().is_some_and(|mut open| self.is_like(known, &mut open))
                });
                if is_former || has_content {
                    return Ok(Some(place));
                }
            }
        }
        Ok(None)
    }

    /// Whether `file` has the content of `known`, or may be a [short copy](Survey::is_short_copy) of it.
    fn is_like(&self, known: &Known, file: &mut D::File) -> bool {
        let mut is_short = || file.read_at(known.length().saturating_sub(1), 1).is_ok_and(|rest| rest.is_empty());
        let may_be_short = self.is_watched && is_short();
        may_be_short && known.head.is_in(file) || known.is_in(file)
    }

    /// The paths that the log would have in the folders around it, the nearest first: below its own folder, then beside it.
    fn nearby_places(&self) -> io::Result<Vec<String>> {
        let log = self.folder.link_target(self.name)?.unwrap_or_else(|| self.name.to_owned());
        let (home, name) = names::split(&log);
        let below = |parent: &String| {
            let folders = self.folder.folders(parent).unwrap_or_default();
            folders.into_iter().map(|folder| format!("{parent}{folder}/")).collect::<Vec<_>>()
        };
        let mut folders = Vec::new();
        for top in [home.to_owned(), format!("{home}../")] {
            let children = below(&top);
            let room = FOLDERS_MAX.saturating_sub(folders.len() + children.len());
            let grandchildren: Vec<String> = children.iter().take(room).flat_map(below).take(room).collect();
            folders.extend((top != home).then_some(top).into_iter().chain(children).chain(grandchildren));
        }
        folders.truncate(FOLDERS_MAX);
        let places = folders.into_iter().map(|folder| format!("{folder}{name}"));
        let is_home = |place: &String| {
            let there = self.folder.about(place).ok().flatten();
            there.is_some_and(|there| self.candidates.last().is_some_and(|it| it.about.id == there.id))
        };
        Ok(places.filter(|place| !self.journal.places.contains(place) && !is_home(place)).collect())
    }

    /// Takes out the entries that have neither a name nor an open file.
    fn take_gone(&mut self) -> Vec<Known> {
        let files = std::mem::take(&mut self.journal.files);
        let exists = |known: &Known| self.place_of(known.key).is_some() || self.is_open(known.key);
        let (kept, gone) = files.into_iter().partition(exists);
        self.journal.files = kept;
        gone
    }

    /// Enters the files that belong to the log and have no entry.
    fn enter_new_files(&mut self) -> io::Result<()> {
        let first_rotated = self.first_rotated();
        if let Some(at) = first_rotated.filter(|at| self.rank(*at) != Rank::Current) {
            let shape = names::shape(&self.candidates[at].path);
            learn(&mut self.journal.shapes, shape);
        }
        let current = self.candidates.len().checked_sub(1).filter(|at| self.candidates[*at].is_current);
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
            let is_part = self.candidates[at].is_current || is_renamed && self.rank(at) == Rank::Learned;
            let (role, end) = match kind {
                Kind::Unread | Kind::Other if !is_part && self.is_copy(at, &mut file)? => (Role::Copy, start),
                Kind::Other => continue,
                Kind::Unread => (Role::Part, start),
                Kind::Past if !names::is_packed(&self.candidates[at].path) => {
                    (Role::Part, lines::after_last(&mut file, start)?)
                }
                Kind::Past | Kind::Foreign => (Role::Earlier, start),
            };
            let sample = sample(&mut file)?;
            // The entry must not outlive a power cut that its content does not.
            if kind == Kind::Unread || self.candidates[at].is_current {
                file.sync()?;
            }
            let mut entry = self.journal.new_entry(role, self.candidates[at].about.id, [head, sample, end]);
            if !self.candidates[at].is_current {
                entry.is_done = kind != Kind::Unread;
                entry.is_torn = kind != Kind::Unread;
                entry.is_cut = kind == Kind::Unread && !is_renamed && current.is_some();
            }
            self.insert(at, entry, &mut file)?;
        }
        Ok(())
    }

    /// The candidate that has the oldest content that was not done with, or else the file that last had the log's name.
    fn first_rotated(&self) -> Option<usize> {
        let pending = self.journal.files.iter().filter(|known| known.role == Role::Part && !known.is_done);
        let former = || self.candidates.iter().position(|it| self.before.current.is_some_and(|id| it.about.id.is(id)));
        pending.filter_map(|known| self.place_of(known.key)).next().or_else(former)
    }

    /// What to do with a file that has no entry.
    fn judge(&self, at: usize, first_rotated: Option<usize>, is_rotated: bool) -> Kind {
        let candidate = &self.candidates[at];
        let is_first_survey = self.journal.earlier_until_ns.is_some();
        if candidate.is_current || is_first_survey && self.is_wanted(at) {
            return if is_first_survey && self.start.at_end { Kind::Past } else { Kind::Unread };
        }
        let rank = self.rank(at);
        if rank == Rank::Other {
            return Kind::Other;
        }
        if rank == Rank::Numbered {
            // No file has shown yet how this log is rotated, so such a name counts if it appears with a rotation.
            if is_first_survey {
                return Kind::Foreign;
            }
            return if is_rotated && self.journal.shapes.is_empty() { Kind::Unread } else { Kind::Other };
        }
        let is_before_known = first_rotated.filter(|first| !self.candidates[*first].is_current).map(|first| at < first);
        let has_new_shape =
            candidate.rank != Rank::Usual && !self.before.shapes.contains(&names::shape(&candidate.path));
        // Files that come into view only now were there before, unless they follow a file that was not done with.
        let is_past = match self.journal.earlier_until_ns {
            Some(until) => is_before_known.unwrap_or(candidate.about.modified_ns <= until),
            None => (candidate.is_in_new_place || has_new_shape) && is_before_known.unwrap_or(true),
        };
        if is_past { Kind::Past } else { Kind::Unread }
    }

    /// Whether a publisher without a position is to read this rotated file.
    fn is_wanted(&self, at: usize) -> bool {
        let candidate = &self.candidates[at];
        self.start.with.contains(&candidate.path) || self.start.with_rotated && candidate.rank == Rank::Usual
    }

    /// See [`Findings::unreadable`].
    fn unreadable(&self) -> Vec<(String, FileId)> {
        let unknown =
            self.candidates.iter().enumerate().filter(|(at, it)| it.key.is_none() && self.rank(*at) <= Rank::Usual);
        let new = unknown
            .map(|(_, it)| it)
            .filter(|it| it.about.length > 0 && it.about.modified_ns > self.journal.earlier_ns);
        new.filter(|it| self.folder.open(&it.path).is_err()).map(|it| (it.path.clone(), it.about.id)).collect()
    }

    /// See [`Findings::is_replaced`]. An editor keeps the last lines, so these are compared.
    fn is_replaced(&mut self) -> io::Result<bool> {
        let is_new = |it: &Candidate| it.is_current && it.key.is_some_and(|key| key > self.before.entered);
        let former = self
            .before
            .files
            .last()
            .filter(|it| !it.is_vague() && self.place_of(it.key).is_none() && self.is_open(it.key));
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
    fn insert(&mut self, at: usize, mut entry: Known, file: &mut D::File) -> io::Result<()> {
        self.candidates[at].key = Some(entry.key);
        let current = self.candidates.iter().position(|it| it.is_current && it.key != Some(entry.key));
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
            |known: &Known| known.role == Role::Part && self.place_of(known.key).is_some_and(|place| place > at);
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
            entry = Known { id: known.id, sample: entry.head, is_cut: false, ..entry };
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

    /// Whether the files are still as the survey has found them.
    fn is_unchanged(&self, listing: &[Rotated]) -> io::Result<bool> {
        let found = self.candidates.last().filter(|it| it.is_current);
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
        known.id = self.candidates[at].about.id;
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
        let is_learned = !candidate.is_current && self.journal.shapes.contains(&names::shape(&candidate.path));
        if is_learned { Rank::Learned } else { candidate.rank }
    }

    /// Opens a candidate; `None` if it has moved, or may not be read.
    fn open(&self, at: usize) -> io::Result<Option<D::File>> {
        let candidate = &self.candidates[at];
        match self.folder.open(&candidate.path) {
            Ok(Some(file)) if file.about()?.id == candidate.about.id => Ok(Some(file)),
            Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
            Ok(_) | Err(_) => Ok(None),
        }
    }

    fn first_line(&mut self, at: usize) -> io::Result<Option<(Print, Print)>> {
        if self.candidates[at].first_line.is_none() {
            let first_line = self.open(at)?.map(|mut file| lines::first(&mut file)).transpose()?;
            self.candidates[at].first_line = Some(first_line.flatten());
        }
        Ok(self.candidates[at].first_line.flatten())
    }

    fn head(&mut self, at: usize) -> io::Result<Option<Print>> {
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

/// What a new file is.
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

fn sample(file: &mut impl File) -> io::Result<Print> {
    let bytes = file.read_at(0, SAMPLE_BYTES as usize)?;
    Ok(Print::new(bytes.len() as u64, &bytes))
}

fn learn(learned: &mut Vec<String>, new: String) {
    if !learned.contains(&new) {
        learned.push(new);
        learned.drain(..learned.len().saturating_sub(LEARNED_MAX));
    }
}
