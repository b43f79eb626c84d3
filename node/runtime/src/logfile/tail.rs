//! Following a log file.
//!
//! One rule ties each line to its id for good: **a line leaves only when it is on the disk, and so is the position after it.**
//! So no follower can have more than the position says, and whatever a follower lacks can be read again.
//!
//! A restore from a snapshot breaks that rule, and leaves no trace in the files. The node detects it by the followers' digests,
//! and [`Tail::give_up`] goes back to the last line that they are known to have.

use std::{
    collections::VecDeque,
    io,
    time::{Duration, Instant},
};

use banyan_gossip::{TrackName, unstable::sort};
use banyan_proto::unstable::history::Position;
use serde::{Deserialize, Serialize};

use super::{
    About, File, Folder, PRINT_BYTES, Print,
    lines::{self, Lines, Next},
    note::{Found, Notes},
    rotated::{self, Rotated},
};

/// The history is noted in about this many stretches, and one more for each rotation. All must fit into a position file.
const STRETCHES: u64 = 8;
const STRETCHES_MAX: usize = 28;
/// How long a renamed log must have been quiet before the next file is begun. Its writers do not all reopen it at once.
const RENAME_QUIET: Duration = Duration::from_secs(1);
/// A log that was not looked at for so long may have been rotated more than once.
const UNWATCHED: Duration = Duration::from_secs(5);
/// The first and the further intervals at which the folder is searched while nothing shows that it has changed.
const SEARCH_INTERVALS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The publication in which a log's lines are numbered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The publication's epoch.
    pub epoch: u64,
    /// When it began, as Unix time in milliseconds.
    pub began_ms: u64,
}

/// The content of the position file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Journal {
    publication: Option<Publication>,
    /// The epoch of the publication that was given up, and the id in it of this one's first line.
    #[serde(skip_serializing_if = "Option::is_none")]
    repeats: Option<(u64, u64)>,
    /// The id of the next line.
    next: u64,
    /// The inode that the log's own name had when it was last read. If that stays through a rotation, the log was truncated.
    inode: u64,
    /// A rotated file that was last written after this time is unread.
    modified_ns: u64,
    /// The recent lines, the oldest first. Reading goes on after the last stretch.
    stretches: VecDeque<Stretch>,
}

/// Consecutive lines of one file.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Stretch {
    lines: u64,
    inode: u64,
    /// The print after the file's first line, which even a short copy has.
    head: Print,
    start: u64,
    end: Print,
    /// Whether the first line began in the stretch before: a truncation has come in the middle of it.
    joins: bool,
}

impl Stretch {
    const fn bytes(&self) -> u64 {
        self.end.end().saturating_sub(self.start)
    }

    fn is_in(&self, file: &mut impl File) -> bool {
        self.head.is_in(file) && self.end.is_in(file)
    }
}

/// A file that has a stretch, and its index among the rotated files; `None` if it has the log's own name.
type Located<F> = (F, Option<usize>);

/// Follows a log file.
#[derive(Debug)]
pub struct Tail<D: Folder> {
    folder: D,
    name: String,
    notes: Notes<D::File>,
    journal: Journal,
    /// How much can be read again, in bytes.
    reach: u64,
    /// The file of the last stretch, once it is found.
    file: Option<D::File>,
    /// No newline lies between the last stretch and this offset.
    scanned: u64,
    /// When the file last had new lines.
    grew_at: Option<Instant>,
    /// The log as the last search of the folder found it, and the time for the next search if it stays so.
    searched: Option<(Option<About>, Instant)>,
    /// When it was last checked which file has the log's name.
    looked_at: Option<Instant>,
    /// Whether files may have come and gone unseen since the open one had that name.
    was_unwatched: bool,
    has_told_loss: bool,
    warnings: Vec<String>,
}

impl<D: Folder> Tail<D> {
    /// Goes on at the position in the file `position`, or begins with the first line of the log `name`.
    pub fn open(folder: D, name: &str, position: D::File, track: &TrackName, reach: u64) -> io::Result<Self> {
        let (mut notes, found) = Notes::open(position, track)?;
        let mut warnings = Vec::new();
        if let Found::Damage(copy) = &found {
            warnings.push(format!(
                "the position file is damaged and was saved as {copy}; {name} is published from its first line, so \
                 lines may be duplicated"
            ));
        }
        let journal = match found {
            Found::Note(journal) => journal,
            Found::Plain(_) => return Err(io::Error::new(io::ErrorKind::InvalidInput, "it belongs to a subscriber")),
            Found::Nothing | Found::Damage(_) => {
                let modified_ns = rotated::list(&folder, name)?.iter().map(|file| file.about.modified_ns).max();
                let inode = folder.about(name)?.map_or(0, |about| about.inode);
                let journal = Journal { modified_ns: modified_ns.unwrap_or(0), inode, ..Journal::default() };
                notes.save(&journal)?;
                journal
            }
        };
        Ok(Self {
            folder,
            name: name.to_owned(),
            notes,
            journal,
            reach,
            file: None,
            scanned: 0,
            grew_at: None,
            searched: None,
            looked_at: None,
            was_unwatched: false,
            has_told_loss: false,
            warnings,
        })
    }

    /// The publication to resume, if one has begun.
    pub const fn publication(&self) -> Option<Publication> {
        self.journal.publication
    }

    /// The id of the next line.
    pub const fn next_id(&self) -> u64 {
        self.journal.next
    }

    /// The position that the publication's first line had in the one that was given up.
    pub fn repeats(&self) -> Option<Position> {
        self.journal.repeats.map(|(epoch, id)| Position::new(epoch, id))
    }

    /// Notes the publication that a node has begun. Call it before [`Tail::read`].
    pub fn begin(&mut self, publication: Publication) -> io::Result<()> {
        self.save(Journal { publication: Some(publication), ..self.journal.clone() })
    }

    /// Gives up the publication, whose followers have the lines below the id `taken`. The next one begins with that line, or
    /// else with the oldest that can be read again.
    pub fn give_up(&mut self, taken: u64) -> io::Result<()> {
        let taken = taken.clamp(self.history()?.first, self.journal.next);
        let mut journal = self.journal.clone();
        journal.repeats = journal.publication.map(|publication| (publication.epoch, taken));
        while let Some(last) = journal.stretches.back().copied()
            && journal.next > taken
            && let Some(mut file) = self.find(&last)?
        {
            let first = journal.next.saturating_sub(last.lines);
            if first > taken && journal.stretches.len() > 1 {
                journal.stretches.pop_back();
                journal.next = first;
                continue;
            }
            let end = after_lines(&mut file, last.start, taken.saturating_sub(first))?;
            journal.stretches = VecDeque::from([Stretch { end, ..last }]);
            break;
        }
        let last =
            journal.stretches.back().map(|last| Stretch { lines: 0, start: last.end.end(), joins: false, ..*last });
        self.save(Journal { publication: None, next: 0, stretches: last.into_iter().collect(), ..journal })?;
        self.file = None;
        self.scanned = 0;
        Ok(())
    }

    /// What the user should know, once.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// The next whole lines, each with its newline; `None` if there are none yet. After an error the call may be repeated.
    pub fn read(&mut self, now: Instant) -> io::Result<Option<Vec<u8>>> {
        match self.read_on()? {
            Some(Next::Lines(lines)) => return self.take(now, lines).map(Some),
            Some(Next::Changed) => {
                self.file = None;
                self.scanned = 0;
                self.searched = None;
            }
            Some(Next::Rest(_)) | None => {}
        }
        let current = self.folder.about(&self.name)?;
        let is_reading = self.is_reading(current)?;
        self.note_look(now, is_reading);
        if is_reading || self.searched.is_some_and(|(then, until)| then == current && now < until) {
            return Ok(None);
        }
        let is_repeated = self.searched.is_some_and(|(then, _)| then == current);
        self.searched = Some((current, now + if is_repeated { SEARCH_INTERVALS.1 } else { SEARCH_INTERVALS.0 }));
        let lines = self.search(now);
        if !matches!(lines, Ok(None)) {
            self.searched = None;
        }
        lines
    }

    /// Notes a look at the log's name. `is_reading`: whether the open file has it.
    fn note_look(&mut self, now: Instant, is_reading: bool) {
        let is_late = self.looked_at.replace(now).is_some_and(|at| now >= at + UNWATCHED);
        self.was_unwatched = !is_reading && (self.was_unwatched || is_late);
    }

    fn read_on(&mut self) -> io::Result<Option<Next>> {
        match (&mut self.file, self.journal.stretches.back()) {
            (Some(file), Some(last)) => lines::read_after(file, last.end, u64::MAX, &mut self.scanned).map(Some),
            _ => Ok(None),
        }
    }

    /// Whether the log has lines in a file that comes after the open one.
    #[must_use]
    pub fn has_later_file(&self) -> bool {
        match self.folder.about(&self.name) {
            Ok(Some(log)) if log.length > 0 => matches!(self.is_reading(Some(log)), Ok(false)),
            _ => false,
        }
    }

    /// Whether the open file is the one that has the log's name, about which `current` says.
    fn is_reading(&self, current: Option<About>) -> io::Result<bool> {
        let (Some(file), Some(current)) = (&self.file, current) else { return Ok(false) };
        let own = file.about()?;
        Ok(if own.inode == 0 { own == current } else { own.inode == current.inode })
    }

    /// Finds the file of the last stretch and reads on in it, or else begins the file after it.
    fn search(&mut self, now: Instant) -> io::Result<Option<Vec<u8>>> {
        // The log is read before the folder, so that a rotation in between cannot hide a file.
        let mut current = self.folder.open(&self.name)?;
        let was_current = match (&mut current, self.journal.stretches.back()) {
            (Some(file), Some(last)) => file.about()?.inode == last.inode && last.is_in(file),
            _ => false,
        };
        let first_lines = current.as_mut().map(read_first).transpose()?.flatten();
        let inode = current.as_ref().map(File::about).transpose()?.map(|about| about.inode);
        let was_truncated = inode == Some(self.journal.inode) && self.journal.inode != 0;
        let rotated = rotated::list(&self.folder, &self.name)?;
        let mut unread = rotated.partition_point(|file| file.about.modified_ns <= self.journal.modified_ns);
        let mut rest = None;
        if let Some(last) = self.journal.stretches.back().copied() {
            let mut is_current = false;
            match self.locate(&last, &rotated)? {
                // A rotation is under way, so the first lines or the listing are out of date.
                Some((_, Some(_))) if was_current => return Ok(None),
                None if was_current || rotated != rotated::list(&self.folder, &self.name)? => return Ok(None),
                Some((file, index)) => {
                    self.file = Some(file);
                    is_current = index.is_none();
                    unread = index.map_or(unread, |index| index + 1);
                }
                None => match self.short_copy(&last, &rotated) {
                    Some(index) if was_truncated => unread = index + 1,
                    // An open file is read to its end, but the files after it may have gone the same way.
                    _ if self.file.is_none() || self.was_unwatched => self.tell_loss(),
                    _ => {}
                },
            }
            match self.read_on()? {
                Some(Next::Lines(lines)) => return self.take(now, lines).map(Some),
                Some(Next::Changed) => return Ok(None),
                Some(Next::Rest(found)) => rest = Some(found),
                None => {}
            }
            if is_current {
                return Ok(None);
            }
        }
        for candidate in rotated[unread..].iter().filter(|file| file.is_usual) {
            let Some(mut file) = candidate.open(&self.folder)? else { return Ok(None) };
            // A copy may be there before the log is truncated, and packing may give a file a new date.
            let is_copy = match &mut current {
                Some(current) if was_truncated => Print::of(&mut file, candidate.about.length)?.is_in(current),
                _ => false,
            };
            let is_read =
                candidate.name.ends_with(".gz") && self.journal.stretches.iter().any(|it| it.is_in(&mut file));
            if !is_copy
                && !is_read
                && let Some(first_lines) = read_first(&mut file)?
            {
                return self.begin_file(now, file, first_lines, rest, was_truncated).map(Some);
            }
        }
        let (Some(file), Some(first_lines)) = (current, first_lines) else { return Ok(None) };
        if let Some(quiet_at) = self.grew_at.map(|at| at + RENAME_QUIET)
            && now < quiet_at
            && !was_truncated
        {
            self.searched = self.searched.map(|(about, _)| (about, quiet_at));
            return Ok(None);
        }
        self.begin_file(now, file, first_lines, rest, was_truncated).map(Some)
    }

    /// The file that has `stretch`: the one with its inode, or else the newest copy.
    fn locate(&self, stretch: &Stretch, rotated: &[Rotated]) -> io::Result<Option<Located<D::File>>> {
        let mut current = self.folder.open(&self.name)?;
        current.take_if(|file| !stretch.is_in(file));
        if current.as_ref().map(File::about).transpose()?.is_some_and(|about| about.inode == stretch.inode) {
            return Ok(current.map(|file| (file, None)));
        }
        let mut order: Vec<usize> = (0..rotated.len()).rev().collect();
        order.retain(|index| rotated[*index].is_usual || rotated[*index].about.inode == stretch.inode);
        sort::by_key(&mut order, |index| rotated[*index].about.inode != stretch.inode);
        for index in order {
            if let Ok(Some(mut file)) = rotated[index].open(&self.folder)
                && stretch.is_in(&mut file)
            {
                return Ok(Some((file, Some(index))));
            }
        }
        Ok(current.map(|file| (file, None)))
    }

    /// As [`Tail::locate`], also while a rotation is under way.
    fn find(&self, stretch: &Stretch) -> io::Result<Option<D::File>> {
        let mut rotated = rotated::list(&self.folder, &self.name)?;
        for _ in 0..rotated::LISTINGS_MAX {
            if let Some((file, _)) = self.locate(stretch, &rotated)? {
                return Ok(Some(file));
            }
            if std::mem::replace(&mut rotated, rotated::list(&self.folder, &self.name)?) == rotated {
                break;
            }
        }
        Ok(None)
    }

    /// The index of a copy of the stretch's file that was made before the last lines were written.
    fn short_copy(&self, stretch: &Stretch, rotated: &[Rotated]) -> Option<usize> {
        rotated.iter().rposition(|candidate| match candidate.open(&self.folder) {
            Ok(Some(mut file)) if candidate.is_usual => {
                let last_byte = stretch.end.end().saturating_sub(1);
                stretch.head.is_in(&mut file) && file.read_at(last_byte, 1).is_ok_and(|bytes| bytes.is_empty())
            }
            _ => false,
        })
    }

    fn tell_loss(&mut self) {
        if !std::mem::replace(&mut self.has_told_loss, true) {
            let name = &self.name;
            self.warnings.push(format!("{name} was rotated, and the former file is gone; lines may be missing"));
        }
    }

    /// Notes the next lines of the open file, and returns them.
    fn take(&mut self, now: Instant, lines: Lines) -> io::Result<Vec<u8>> {
        let mut journal = self.journal.clone();
        if let Some(last) = journal.stretches.back_mut() {
            if last.bytes() < self.reach / STRETCHES {
                last.lines += lines.count;
                last.end = lines.end;
            } else {
                let next = Stretch { lines: lines.count, start: last.end.end(), end: lines.end, joins: false, ..*last };
                journal.stretches.push_back(next);
            }
        }
        let mut file = self.file.take().ok_or(io::ErrorKind::NotFound)?;
        let noted = self.note(now, &mut file, journal, &lines);
        self.file = Some(file);
        noted.map(|()| lines.bytes)
    }

    /// Notes the first lines of the next file, and returns them. `rest` is what the former file has after its last newline.
    fn begin_file(
        &mut self,
        now: Instant,
        mut file: D::File,
        FirstLines { start, head, mut lines }: FirstLines,
        rest: Option<Option<(Print, Vec<u8>)>>,
        was_truncated: bool,
    ) -> io::Result<Vec<u8>> {
        let mut journal = self.journal.clone();
        let mut joins = false;
        let mut is_dropped = false;
        match (rest, journal.stretches.back_mut()) {
            (Some(Some((_, bytes))), _) if bytes.is_empty() => {}
            // The writer knows nothing of a truncation, and goes on with its line.
            (Some(Some((end, mut bytes))), Some(last)) if was_truncated => {
                last.end = end;
                bytes.append(&mut lines.bytes);
                lines.bytes = bytes;
                joins = true;
            }
            (Some(_), _) => is_dropped = true,
            (None, _) => {}
        }
        let inode = file.about()?.inode;
        journal.stretches.push_back(Stretch { lines: lines.count, inode, head, start, end: lines.end, joins });
        self.note(now, &mut file, journal, &lines)?;
        if is_dropped {
            self.warnings
                .push(format!("a rotated file of {} ends with an incomplete line, which is skipped", self.name));
        }
        self.file = Some(file);
        self.has_told_loss = false;
        Ok(lines.bytes)
    }

    /// Brings `lines` of `file` to the disk, and then the `journal` that has them.
    fn note(&mut self, now: Instant, file: &mut D::File, mut journal: Journal, lines: &Lines) -> io::Result<()> {
        file.sync()?;
        let about = file.about()?;
        journal.next += lines.count;
        journal.modified_ns = about.modified_ns;
        if self.folder.about(&self.name)?.is_some_and(|current| current.inode == about.inode) {
            journal.inode = about.inode;
            self.note_look(now, true);
            self.grew_at = Some(now);
        } else if self.grew_at.is_some() {
            self.grew_at = Some(now);
        }
        while journal.stretches.len() > STRETCHES_MAX
            || journal.stretches.iter().skip(1).map(Stretch::bytes).sum::<u64>() >= self.reach
        {
            journal.stretches.pop_front();
        }
        self.save(journal)?;
        self.scanned = 0;
        if lines.is_cut {
            self.warnings.push(format!("a line of {} is longer than 16 MiB, and is truncated", self.name));
        }
        Ok(())
    }

    fn save(&mut self, journal: Journal) -> io::Result<()> {
        self.notes.save(&journal)?;
        self.journal = journal;
        Ok(())
    }

    /// The recent lines that can be read again, up to the last one that [`Tail::read`] has returned.
    pub fn history(&self) -> io::Result<History<D::File>> {
        let mut parts = VecDeque::new();
        for stretch in self.journal.stretches.iter().rev() {
            let Some(file) = self.find(stretch)? else { break };
            parts.push_front((*stretch, file));
        }
        let mut count: u64 = parts.iter().map(|(stretch, _)| stretch.lines).sum();
        let lacks_beginning = parts.front().is_some_and(|(stretch, _)| stretch.joins);
        count = count.saturating_sub(u64::from(lacks_beginning));
        let first = self.journal.next.saturating_sub(count);
        Ok(History { first, count, parts, at: None, rest: Vec::new(), lacks_beginning })
    }

    /// Forgets the history, because [`History::read`] has found that a file was changed.
    pub fn forget_history(&mut self) {
        let last = self.journal.stretches.back().map(|last| Stretch {
            lines: 0,
            start: last.end.end(),
            joins: false,
            ..*last
        });
        self.journal.stretches = last.into_iter().collect();
    }
}

/// The first lines of a file, the offset at which they begin, and the print by which the file is known.
struct FirstLines {
    start: u64,
    head: Print,
    lines: Lines,
}

fn read_first(file: &mut impl File) -> io::Result<Option<FirstLines>> {
    let start = lines::beginning(file)?;
    let Next::Lines(lines) = lines::read_after(file, start, u64::MAX, &mut 0)? else { return Ok(None) };
    let first_line = lines.bytes.iter().position(|byte| *byte == b'\n').map_or(0, |newline| newline as u64 + 1);
    let head = Print::of(file, start.end() + first_line.min(PRINT_BYTES))?;
    Ok(if lines.end.is_in(file) { Some(FirstLines { start: start.end(), head, lines }) } else { None })
}

/// The print after `count` lines from the offset `start` on.
fn after_lines(file: &mut impl File, start: u64, mut count: u64) -> io::Result<Print> {
    let mut offset = start;
    while count > 0 {
        let block = file.read_at(offset, lines::BATCH_BYTES)?;
        if block.is_empty() {
            break;
        }
        for line in block.split_inclusive(|byte| *byte == b'\n') {
            offset += line.len() as u64;
            count -= u64::from(line.ends_with(b"\n"));
            if count == 0 {
                break;
            }
        }
    }
    Print::of(file, offset)
}

/// A reader of the lines that were published lately.
#[derive(Debug)]
pub struct History<F> {
    /// The id of the first line.
    pub first: u64,
    /// The number of lines.
    pub count: u64,
    /// Each stretch counts the lines that are still to be read of it.
    parts: VecDeque<(Stretch, F)>,
    /// The place in the first part, once that is begun.
    at: Option<Print>,
    /// What the last part had after its last newline.
    rest: Vec<u8>,
    /// Whether the first line began in a file that is gone, and so is left out.
    lacks_beginning: bool,
}

impl<F: File> History<F> {
    /// The next lines; `None` after the last. If a file was changed, [`io::ErrorKind::InvalidData`] comes before the last line.
    pub fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        while let Some((stretch, file)) = self.parts.front_mut() {
            let at = match self.at {
                Some(at) => at,
                None => Print::of(file, stretch.start)?,
            };
            match lines::read_after(file, at, stretch.end.end(), &mut 0)? {
                Next::Lines(mut lines) if is_plausible(stretch, &lines, file)? => {
                    stretch.lines -= lines.count;
                    self.at = Some(lines.end);
                    let mut bytes = std::mem::take(&mut self.rest);
                    bytes.append(&mut lines.bytes);
                    if std::mem::take(&mut self.lacks_beginning) {
                        bytes.drain(..bytes.iter().position(|byte| *byte == b'\n').map_or(0, |newline| newline + 1));
                    }
                    return Ok(Some(bytes));
                }
                Next::Rest(Some((_, rest))) if stretch.lines == 0 => {
                    self.parts.pop_front();
                    self.at = None;
                    self.rest = rest;
                }
                _ => return Err(changed()),
            }
        }
        Ok(None)
    }
}

/// Whether `lines` fit what is left of `stretch`: its last line must be the last one before its end.
fn is_plausible(stretch: &Stretch, lines: &Lines, file: &mut impl File) -> io::Result<bool> {
    if lines.count != stretch.lines {
        return Ok(lines.count < stretch.lines);
    }
    Ok(matches!(lines::read_after(file, lines.end, stretch.end.end(), &mut 0)?, Next::Rest(Some(_))))
}

fn changed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "lines that were published have been changed")
}
