//! Tails a log file across rotations, like `tail -F`, with a durable checkpoint.
//!
//! One rule ties each line to its id for good: **a line is published only after both the line and the position after it are on
//! disk.** So no durable subscriber can have more than the position says, and whatever a durable subscriber lacks can be read
//! again. Lines are read at once, before a truncation can take them, but they are synced and published in batches.
//!
//! A restore from a disk snapshot breaks that rule, and leaves no trace in the files. The node detects it by the durable
//! subscribers' digests, and [`Tail::give_up`] goes back to the last line that they are known to have.
//!
//! The position is kept in the *journal*, which has an *entry* for each of the log's files. A *stretch* is a run of consecutive
//! published lines in one file.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::relay::history::Position;

use super::{
    File, FileId, FileStat, Folder, History,
    checkpoint_file::Found,
    journal::{FileEntry, Journal, JournalFile, Publication, Role, Stretch},
    lines::{self, Lines, Next},
    names, rotated,
    scan::{Findings, Scan, Sighting, Start},
};

/// The retention is recorded in about this many stretches. Finding a line means reading one.
const STRETCHES: u64 = 8;
/// A steady log is synced once in this interval. A quiet one may be synced [`SYNC_BURST`] times without a pause.
const SYNC_INTERVAL: Duration = Duration::from_millis(1500);
const SYNC_BURST: u32 = 4;
/// This many pending bytes trigger a sync regardless of the interval.
const SYNC_BYTES: usize = 256 * 1024;
/// The interval at which the folder is scanned while the log's own file shows no change.
const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// A log that was not looked at for so long may have been rotated more than once.
const UNWATCHED: Duration = Duration::from_secs(5);
/// No rotation takes this long.
const UNSETTLED_MAX: Duration = Duration::from_secs(30);
/// A rotated file stays open until it has been idle for so long, since it may be deleted while its writer still uses it.
const LINGER: Duration = Duration::from_secs(60);
/// Maximum number of files that stay open while they are idle.
const LINGERING_MAX: usize = 4;
/// Maximum number of files that one [`History`] holds open.
const HISTORY_FILES_MAX: usize = 64;

/// How far the reading of a file has come in this process.
#[derive(Debug, Default)]
struct Reading {
    /// Whether the file may have unread bytes.
    has_more: bool,
    /// No newline lies between the file's entry and this offset.
    scanned: u64,
    /// When the file last grew, or had the log's name.
    active_at: Option<Instant>,
    is_unsynced: bool,
}

/// A warning for the user of a [`Tail`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Warning {
    /// Lines, or a part of one, will never be published.
    Loss(String),
    /// Lines may be missing, or may come twice.
    Mishap(String),
}

/// Follows a log file.
#[derive(Debug)]
pub struct Tail<D: Folder> {
    folder: D,
    name: String,
    start: Start,
    position: JournalFile<D::File>,
    /// The journal, which includes the `unsent` lines.
    journal: Journal,
    is_unsaved: bool,
    /// The lines that are read, but not synced yet.
    unsent: Vec<u8>,
    /// The state of the rate limit on syncs: when the recent syncs would have finished at one per [`SYNC_INTERVAL`].
    synced_until: Option<Instant>,
    /// How much is replayed to a node, in bytes.
    reach: u64,
    sightings: BTreeMap<u64, Sighting<D::File>>,
    readings: BTreeMap<u64, Reading>,
    /// The log's own file at the last scan, and the time for the next one; `None` if that is due.
    last_scan: Option<(Option<FileStat>, Instant)>,
    /// When the log was last looked at; `None` if files may have come and gone since the last scan.
    watched_at: Option<Instant>,
    /// Since when every scan has met a rotation.
    unsettled_since: Option<Instant>,
    /// The unreadable files that the user was already warned of.
    unreadable: Vec<FileId>,
    warnings: Vec<Warning>,
}

impl<D: Folder> Tail<D> {
    /// Resumes at the position in the file `position`, or begins the log `name` as `start` says.
    pub fn open(
        now: Instant,
        (folder, name): (D, &str),
        position: D::File,
        track: &TrackName,
        reach: u64,
        start: Start,
    ) -> io::Result<Self> {
        let (position, found) = JournalFile::open(position, track)?;
        let mut warnings = Vec::new();
        if let Found::Damage(copy) = &found {
            warnings.push(Warning::Mishap(format!(
                "the position file is damaged and was saved as {copy}; {name} is published from its first line, so \
                 lines may be duplicated"
            )));
        }
        let (journal, start) = match found {
            Found::Checkpoint(journal) => (journal, None),
            Found::Plain(_) => return Err(io::Error::new(io::ErrorKind::InvalidInput, "it belongs to a subscriber")),
            Found::Nothing => (Journal::default(), Some(start)),
            Found::Damage(_) => (Journal::default(), Some(Start::default())),
        };
        let mut tail = Self {
            folder,
            name: name.to_owned(),
            start: start.clone().unwrap_or_default(),
            position,
            journal,
            is_unsaved: start.is_some(),
            unsent: Vec::new(),
            synced_until: None,
            reach,
            sightings: BTreeMap::new(),
            readings: BTreeMap::new(),
            last_scan: None,
            watched_at: None,
            unsettled_since: None,
            unreadable: Vec::new(),
            warnings,
        };
        if start.is_some() {
            tail.journal.earlier_until_ns = Some(u64::MAX);
            tail.scan_now(now)?;
            tail.save()?;
        }
        Ok(tail)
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

    /// The paths of the log's files, relative to its folder, as the last scan found them.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.sightings.values().filter_map(|sighting| Some(sighting.named.as_ref()?.0.as_str()))
    }

    /// Whether the last scan has found neither the log nor the newest file that it has had.
    pub fn is_missing(&self) -> bool {
        let newest = self.journal.files.iter().rfind(|known| known.role != Role::Copy);
        let has_name = newest.and_then(|known| self.sightings.get(&known.key)).is_some_and(|it| it.named.is_some());
        !has_name && self.last_scan.is_some_and(|(current, _)| current.is_none())
    }

    /// Whether lines were lost unread. The subscribers learn of that through the next [`Tail::resume`].
    pub const fn has_gap(&self) -> bool {
        self.journal.has_gap
    }

    /// Notes the publication that a node has begun. Call it before [`Tail::read`].
    pub fn begin(&mut self, publication: Publication) -> io::Result<()> {
        self.journal.publication = Some(publication);
        self.is_unsaved = true;
        self.save()
    }

    /// Gives up the publication, whose durable subscribers have the lines below the id `taken`. The next one begins with that
    /// line, or else with the oldest that can be read again.
    pub fn give_up(&mut self, now: Instant, taken: u64) -> io::Result<()> {
        let taken = taken.clamp(self.history(now)?.first, self.journal.next);
        let mut journal = self.journal.clone();
        journal.repeats = journal.publication.take().map(|publication| (publication.epoch, taken));
        // The beginning of a line that a truncation has split is a stretch without lines.
        let mut is_joined = false;
        while let Some(last) = journal.stretches.pop()
            && (journal.next > taken || is_joined)
            && let Some(mut file) = self.open_by_name(last.file)?
        {
            let kept = taken.saturating_sub(journal.next - last.lines).min(last.lines);
            journal.next -= last.lines - kept;
            is_joined = last.joins && kept == 0;
            if let Some(known) = journal.files.iter_mut().find(|known| known.key == last.file) {
                known.end = lines::after(&mut file, last.start, kept)?;
                known.is_done = false;
            }
        }
        let journal = Journal { next: 0, stretches: Vec::new(), ..journal };
        self.position.save(&journal)?;
        self.journal = journal;
        self.sightings.clear();
        self.readings.clear();
        self.last_scan = None;
        Ok(())
    }

    /// Removes and returns the pending warnings.
    pub fn take_warnings(&mut self) -> Vec<Warning> {
        std::mem::take(&mut self.warnings)
    }

    /// The next whole lines, each with its newline; `None` if there are none yet. After an error the call may be repeated.
    pub fn read(&mut self, now: Instant) -> io::Result<Option<Vec<u8>>> {
        self.gather(now)?;
        // No line may be held back at a gap, since the replay begins after that.
        let is_due =
            self.has_gap() || self.synced_until.is_none_or(|until| until <= now + SYNC_INTERVAL * (SYNC_BURST - 1));
        if !self.is_unsaved || !is_due && self.unsent.len() < SYNC_BYTES {
            return Ok(None);
        }
        if is_due {
            self.synced_until = Some(self.synced_until.map_or(now, |until| until.max(now)) + SYNC_INTERVAL);
        }
        self.release()
    }

    /// As [`Tail::read`], but looks at all files and holds no line back. For the last lines before a stop.
    pub fn read_at_once(&mut self, now: Instant) -> io::Result<Option<Vec<u8>>> {
        if let Some(lines) = self.release()? {
            return Ok(Some(lines));
        }
        self.gather(now)?;
        if self.unsent.is_empty() {
            self.scan_now(now)?;
            self.gather(now)?;
        }
        self.release()
    }

    fn release(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.save()?;
        Ok(if self.unsent.is_empty() { None } else { Some(std::mem::take(&mut self.unsent)) })
    }

    /// Syncs the lines that were read, and then the journal that includes them.
    fn save(&mut self) -> io::Result<()> {
        if !self.is_unsaved {
            return Ok(());
        }
        let unsynced: Vec<u64> = self.readings.iter().filter(|(_, it)| it.is_unsynced).map(|(key, _)| *key).collect();
        unsynced.into_iter().try_for_each(|key| self.sync(key))?;
        self.position.save(&self.journal)?;
        self.is_unsaved = false;
        Ok(())
    }

    fn sync(&mut self, key: u64) -> io::Result<()> {
        if let Some(reading) = self.readings.get_mut(&key).filter(|reading| reading.is_unsynced) {
            self.sightings.get_mut(&key).and_then(|it| it.open.as_mut()).map(File::sync).transpose()?;
            reading.is_unsynced = false;
        }
        Ok(())
    }

    /// Reads the new lines of all files, the oldest file first, until there is a batch.
    fn gather(&mut self, now: Instant) -> io::Result<()> {
        let is_watched = self.watched_at.is_some_and(|at| now < at + UNWATCHED);
        self.watched_at = is_watched.then_some(now);
        let current = self.folder.about(&self.name)?;
        let is_due =
            self.last_scan.is_none_or(|(then, until)| now >= until || then != current && !self.is_known(current));
        if (is_due || !is_watched) && !self.scan(now)? {
            if now < *self.unsettled_since.get_or_insert(now) + UNSETTLED_MAX {
                return Ok(());
            }
            return Err(io::Error::other("its files change with every look"));
        }
        self.unsettled_since = None;
        // A batch does not go back to an older file, or two busy files would make a stretch of every line.
        let last = self.journal.stretches.last().filter(|_| !self.unsent.is_empty());
        let first =
            self.journal.files.iter().position(|known| last.is_some_and(|it| it.file == known.key)).unwrap_or(0);
        let mut index = first;
        while index < self.journal.files.len() && self.unsent.len() < SYNC_BYTES && self.last_scan.is_some() {
            match self.peek(now, index)? {
                // A writer may have added to an older file just before it changed to this one.
                Some(Next::Lines(_)) if self.has_lines(now, first..index)? => index = first,
                Some(Next::Lines(lines)) => self.take(now, index, lines)?,
                Some(Next::Changed) => self.last_scan = None,
                Some(Next::Rest(rest)) => {
                    self.rest_at_end(now, index, rest.is_none_or(|(_, bytes)| !bytes.is_empty()))?;
                    index += 1;
                }
                None => index += 1,
            }
        }
        Ok(())
    }

    /// Whether the file with the log's name, whose metadata is `current`, is one that is being read.
    fn is_known(&self, current: Option<FileStat>) -> bool {
        let mut open = self.sightings.values().filter_map(|sighting| sighting.open.as_ref()?.about().ok());
        current.is_some_and(|current| open.any(|own| own == current || own.id.is(current.id)))
    }

    fn has_lines(&mut self, now: Instant, files: std::ops::Range<usize>) -> io::Result<bool> {
        for index in files {
            if matches!(self.peek(now, index)?, Some(Next::Lines(_) | Next::Changed)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// What follows the entry `index`; `None` if its file need not be read.
    fn peek(&mut self, now: Instant, index: usize) -> io::Result<Option<Next>> {
        let known = self.journal.files[index];
        let Some(reading) = self.readings.get(&known.key) else { return Ok(None) };
        if reading.has_more && self.sightings.get(&known.key).is_some_and(|it| it.open.is_none()) {
            let Some(file) = self.open_by_name(known.key)? else { return Ok(Some(Next::Changed)) };
            self.sightings.entry(known.key).and_modify(|sighting| sighting.open = Some(file));
        }
        let (Some(reading), Some(Sighting { open: Some(file), named })) =
            (self.readings.get_mut(&known.key), self.sightings.get_mut(&known.key))
        else {
            return Ok(None);
        };
        if named.as_ref().is_some_and(|(path, _)| *path == self.name) || reading.active_at.is_none() {
            reading.active_at = Some(now);
        }
        let next = lines::read_after(file, known.end, u64::MAX, &mut reading.scanned)?;
        // The fingerprint at the beginning of a file is empty, so it cannot show a truncation.
        Ok(Some(if known.is_unread() && !known.is_in(file) { Next::Changed } else { next }))
    }

    /// Numbers the next lines of the entry `index`.
    fn take(&mut self, now: Instant, index: usize, mut lines: Lines) -> io::Result<()> {
        let known = self.journal.files[index];
        let joins = known.is_unread() && self.take_beginning(index)?;
        let stretch = Stretch { file: known.key, lines: lines.count, start: known.end.end(), end: lines.end, joins };
        self.journal.push(stretch, self.reach / STRETCHES);
        self.journal.files[index].end = lines.end;
        self.is_unsaved = true;
        if self.unsent.is_empty() {
            self.unsent = lines.bytes;
        } else {
            self.unsent.append(&mut lines.bytes);
        }
        let reading = Reading { has_more: true, scanned: 0, active_at: Some(now), is_unsynced: true };
        self.readings.insert(known.key, reading);
        if lines.is_cut {
            self.warnings
                .push(Warning::Loss(format!("a line of {} is longer than 16 MiB, and is truncated", self.name)));
        }
        Ok(())
    }

    /// Takes what the file before the entry `index` has after its last newline, if a truncation has split that line. The writer
    /// knows nothing of a truncation, and goes on with its line.
    fn take_beginning(&mut self, index: usize) -> io::Result<bool> {
        let Some(former) = self.journal.files[..index].iter().rposition(|known| known.role == Role::Part) else {
            return Ok(false);
        };
        let known = self.journal.files[former];
        let file = if known.is_cut { self.open_by_name(known.key)? } else { None };
        let Some(mut file) = file else { return Ok(false) };
        match lines::read_after(&mut file, known.end, u64::MAX, &mut 0)? {
            Next::Rest(Some((end, mut bytes))) if !bytes.is_empty() => {
                file.sync()?;
                self.journal
                    .push(Stretch { file: known.key, lines: 0, start: known.end.end(), end, joins: false }, u64::MAX);
                self.journal.files[former].end = end;
                self.unsent.append(&mut bytes);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// The entry `index` has no further whole line. Closes its file, unless somebody may still write to it.
    fn rest_at_end(&mut self, now: Instant, index: usize, is_torn: bool) -> io::Result<()> {
        let known = self.journal.files[index];
        let open_count = self.sightings.values().filter(|sighting| sighting.open.is_some()).count();
        let (Some(reading), Some(sighting)) = (self.readings.get_mut(&known.key), self.sightings.get(&known.key))
        else {
            return Ok(());
        };
        reading.has_more = false;
        if sighting.named.as_ref().is_some_and(|(path, _)| *path == self.name) {
            return Ok(());
        }
        let is_gzip = sighting.named.as_ref().is_some_and(|(path, about)| {
            names::is_gzip(path)
                && sighting.open.as_ref().is_some_and(|file| file.about().is_ok_and(|it| it.id == about.id))
        });
        let is_idle = is_gzip || reading.active_at.is_none_or(|at| now >= at + LINGER);
        let entry = &mut self.journal.files[index];
        entry.is_done = true;
        if is_idle && is_torn && !known.is_cut && !std::mem::replace(&mut entry.is_torn, true) {
            let text = format!("a rotated file of {} ends with an incomplete line, which is skipped", self.name);
            self.warnings.push(Warning::Mishap(text));
        }
        self.is_unsaved |= *entry != known;
        if is_idle || open_count > LINGERING_MAX {
            self.close(known.key)?;
        }
        Ok(())
    }

    fn close(&mut self, key: u64) -> io::Result<()> {
        self.sync(key)?;
        self.sightings.entry(key).and_modify(|sighting| sighting.open = None);
        self.readings.entry(key).and_modify(|reading| (reading.scanned, reading.active_at) = (0, None));
        Ok(())
    }

    /// Opens a file where the last scan found it; `None` if it is not there any more.
    fn open_by_name(&self, key: u64) -> io::Result<Option<D::File>> {
        let Some((path, about)) = self.sightings.get(&key).and_then(|it| it.named.as_ref()) else { return Ok(None) };
        rotated::open(&self.folder, path, about.id)
    }

    /// Scans the log's files without delay, also while a rotation is under way.
    pub fn scan_now(&mut self, now: Instant) -> io::Result<()> {
        self.watched_at.take_if(|at| now >= *at + UNWATCHED);
        for _ in 0..rotated::LISTINGS_MAX {
            if self.scan(now)? {
                break;
            }
        }
        Ok(())
    }

    /// Reconciles the journal with the disk. Returns `false` if a rotation was under way.
    fn scan(&mut self, now: Instant) -> io::Result<bool> {
        self.last_scan = None;
        let current = self.folder.about(&self.name)?;
        let is_watched = self.watched_at.is_some();
        let scan = Scan::new((&self.folder, &self.name), &self.journal, &mut self.sightings, is_watched, &self.start);
        let Some(findings) = scan.run()? else { return Ok(false) };
        let has_lost = self.report_losses(&findings, current.is_some());
        self.report_skips(&findings);
        let Findings { mut journal, mut named, stale, gone, .. } = findings;
        journal.has_gap |= has_lost;
        for key in &stale {
            self.close(*key)?;
        }
        for known in &mut journal.files {
            let sighting = self.sightings.entry(known.key).or_insert(Sighting { named: None, open: None });
            let former = std::mem::replace(&mut sighting.named, named.remove(&known.key));
            let Some((path, about)) = sighting.named.as_ref().filter(|_| known.role == Role::Part) else { continue };
            let was_entered = self.journal.files.iter().any(|it| (it.key, it.id) == (known.key, known.id));
            let is_changed = former.as_ref().is_none_or(|(_, former)| former != about);
            // The journal must say so before the lines are read, or a restart would not look into a compressed file again.
            let may_have_grown =
                if names::is_gzip(path) { !was_entered } else { is_changed && about.length > known.end.end() };
            known.is_done &= !may_have_grown && *path != self.name;
            self.readings.entry(known.key).or_default().has_more |= !known.is_done;
        }
        for known in gone {
            self.sightings.remove(&known.key);
            self.readings.remove(&known.key);
        }
        self.is_unsaved |= journal != self.journal;
        self.journal = journal;
        self.last_scan = Some((current, now + SCAN_INTERVAL));
        self.watched_at = Some(now);
        Ok(true)
    }

    /// Warns once of each file that cannot be read, and of a log that is read again.
    fn report_skips(&mut self, findings: &Findings) {
        for (path, _) in findings.unreadable.iter().filter(|(_, id)| !self.unreadable.contains(id)) {
            let text = format!("{path} may not be read; its lines are missing until it may, and then come late");
            self.warnings.push(Warning::Mishap(text));
        }
        self.unreadable = findings.unreadable.iter().map(|(_, id)| *id).collect();
        if findings.is_replaced {
            let text = format!("{} was replaced by an edited version, whose lines are published again", self.name);
            self.warnings.push(Warning::Mishap(text));
        }
    }

    /// Warns if a file is gone that may have had unread lines, or that unseen files may have followed. Returns whether
    /// that counts as a loss. `exists` says whether a file has the log's name.
    fn report_losses(&mut self, Findings { gone, named, stale, has_old_file, .. }: &Findings, exists: bool) -> bool {
        let was_unread = |known: &FileEntry| match self.readings.get(&known.key) {
            Some(reading) => reading.has_more,
            None => known.role == Role::Part && !known.is_done,
        };
        // Rotation deletes the oldest files first. So while the newest known file exists, no later one is gone. A file that is
        // known only by a header proves that only by its inode, which says nothing if the log is rotated by truncation.
        let truncates = self.journal.files.iter().any(|known| known.is_cut);
        let is_header =
            |known: &FileEntry| self.journal.files.iter().any(|it| it.key != known.key && it.head == known.head);
        let proves_nothing = |known: &&FileEntry| match named.get(&known.key) {
            Some((path, about)) => {
                known.is_header_only()
                    && is_header(known)
                    && (!about.id.is(known.id) || truncates && *path == self.name)
            }
            None => false,
        };
        let newest = self.journal.files.iter().rfind(|known| known.role != Role::Copy && !proves_nothing(known));
        let is_newest_found = newest.is_some_and(|newest| named.contains_key(&newest.key));
        let had_name = newest.is_some_and(|newest| match self.sightings.get(&newest.key) {
            Some(sighting) => sighting.named.is_some(),
            None => !newest.is_done,
        });
        let had_trail = had_name || self.journal.rotated_ns > 0;
        let is_trail_lost = self.watched_at.is_none() && had_trail && !is_newest_found && !has_old_file;
        let has_missed = is_trail_lost || gone.iter().any(was_unread);
        // Nothing can show what a deleted file had, so it counts as a loss if the log has gone on. A log without any file has
        // probably ended, as that of a container does.
        let is_loss = has_missed && (exists || !named.is_empty());
        let was_truncated = gone.iter().any(|known| stale.contains(&known.key) && !known.is_done);
        let name = &self.name;
        if is_loss {
            self.warnings.push(Warning::Loss(format!(
                "{name} was rotated or replaced before it was read to its end, and the former file is gone or cannot be \
                 read; whatever was written to it since the last read is missing"
            )));
        } else if has_missed || was_truncated {
            self.warnings
                .push(Warning::Mishap(format!("{name} was truncated or deleted; its last lines may be missing")));
        }
        is_loss
    }

    /// The [history](Tail::history) with which a request resumes the publication. If lines were lost, it skips an id first.
    pub fn resume(&mut self, now: Instant) -> io::Result<History<D::File>> {
        let history = self.history(now)?;
        if !self.has_gap() {
            return Ok(history);
        }
        self.journal.skip_id();
        self.is_unsaved = true;
        self.history(now)
    }

    /// The recent lines that can be read again, up to the last one. Lines that [`Tail::read`] has held back are among them,
    /// and it will not return those.
    pub fn history(&mut self, now: Instant) -> io::Result<History<D::File>> {
        let mut history = self.recent_lines(now);
        for _ in 1..rotated::LISTINGS_MAX {
            if history.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {
                history = self.recent_lines(now);
            }
        }
        history
    }

    fn recent_lines(&mut self, now: Instant) -> io::Result<History<D::File>> {
        self.scan_now(now)?;
        self.release()?;
        let (mut stretches, mut files, mut bytes) = (VecDeque::new(), BTreeMap::new(), 0);
        for stretch in self.journal.stretches.iter().rev() {
            let is_enough = bytes >= self.reach && stretches.front().is_none_or(|first: &Stretch| !first.joins);
            if is_enough || !self.open_for(stretch, &mut files)? {
                break;
            }
            bytes += stretch.bytes();
            stretches.push_front(*stretch);
        }
        let begins = self.journal.next.saturating_sub(stretches.iter().map(|stretch| stretch.lines).sum());
        Ok(History::new(stretches, files, begins, 0))
    }

    /// Lines that [`Tail::read`] has returned, beginning with the first from the id `from` on that the files still have.
    pub fn lines_from(&mut self, now: Instant, from: u64) -> io::Result<History<D::File>> {
        self.scan_now(now)?;
        let all = &self.journal.stretches;
        let mut begins = self.journal.next.saturating_sub(all.iter().map(|stretch| stretch.lines).sum());
        let (mut stretches, mut files) = (VecDeque::new(), BTreeMap::new());
        for (index, stretch) in all.iter().enumerate() {
            // A line that a truncation has split begins in the stretch before.
            let end = begins + stretch.lines + u64::from(all.get(index + 1).is_some_and(|next| next.joins));
            if stretches.is_empty() && (end <= from || !self.open_for(stretch, &mut files)?) {
                begins += stretch.lines;
            } else if self.open_for(stretch, &mut files)? {
                stretches.push_back(*stretch);
            } else {
                break;
            }
        }
        if self.last_scan.is_none() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "a rotation is under way"));
        }
        Ok(History::new(stretches, files, begins, from))
    }

    /// Adds the file of `stretch` to `files`. Returns `false` if it is gone, or no longer has the stretch. Fails with
    /// [`io::ErrorKind::Interrupted`] if it has moved since the scan.
    fn open_for(&self, stretch: &Stretch, files: &mut BTreeMap<u64, D::File>) -> io::Result<bool> {
        if files.contains_key(&stretch.file) {
            return Ok(true);
        }
        if files.len() == HISTORY_FILES_MAX || self.sightings.get(&stretch.file).is_none_or(|it| it.named.is_none()) {
            return Ok(false);
        }
        let opened = match self.open_by_name(stretch.file) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(false),
            opened => opened?,
        };
        let Some(mut file) = opened else {
            return if self.last_scan.is_some() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(false) };
        };
        let is_usable = stretch.end.is_in(&mut file);
        if is_usable {
            files.insert(stretch.file, file);
        }
        Ok(is_usable)
    }

    /// Forgets the history, because [`History::read`] has found that a file was changed.
    pub fn forget_history(&mut self) {
        self.journal.stretches.clear();
    }
}
