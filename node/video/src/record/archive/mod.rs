//! The store of recordings on disk, with a quota and an age limit. Every call blocks.
//!
//! A recording is a package: a folder with one MP4 file, and a `version.ini` that is written when the file is complete. The
//! folder may hold anything else too, so nothing is deleted for its name or place. A *ledger* in the data directory lists what
//! this node has written. A recording that is absent or changed stays in the ledger, but takes no room and is never deleted. It
//! counts again when it is back, in its old place or in the folder that the node records into now.

mod positions;
mod shares;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File},
    io::{self, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use banyan_gossip::TrackName;
use banyan_runtime::video::VideoStatus;
use banyan_system::{
    logging,
    platform::files::{canonical, free_bytes, identity, make_private_dir, private},
    state_file::{Loss, StateFile},
};

pub(super) use self::positions::Checkpoint;
use self::{
    positions::Positions,
    shares::{Choice, Limit},
};
use super::{
    backlog::ObjectId,
    entry::{self, Entry},
};
use crate::legacy;

/// Maximum number of recordings. Beyond it one is deleted, as beyond the quota. A library lists at most 16,384 packages.
/// As many absent ones are remembered besides.
const RECORDINGS_MAX: usize = 10_000;
const LEDGER: &str = "recordings.json";
/// Maximum size of the ledger, in bytes; enough for a full one with paths of 4 KiB.
const LEDGER_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum number of recordings with the same name and second.
const SAME_NAME_MAX: usize = 100;
/// The interval at which an open file is flushed to the disk, against power cuts.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// Deleting stops when a disk stays full after this many bytes were deleted: snapshots or another program take the room.
const FUTILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// A file ends early when it reaches its track's share of the space divided by this, so that older files can be evicted.
const ROOM_PARTS: u64 = 4;

const DISK_FULL: &str = "the disk is full before the quota is, so the oldest recordings are deleted";
const QUOTA_FULL: &str = "the quota is full, so the oldest recordings are deleted";
const RECENT_DELETED: &str = "also a recent one, which may be the beginning of the running recording";
const LAST_DELETED: &str = "also the last one of a track, which was larger than that track's share";

/// The recordings of a node.
#[derive(Debug)]
pub struct Archive {
    folder: PathBuf,
    /// The mount point of the folder's disk.
    mount: PathBuf,
    ledger: StateFile,
    quota_bytes: u64,
    /// The number of recorded tracks, and the greatest length of a file.
    tracks: u64,
    length: Duration,
    /// The oldest first.
    entries: VecDeque<Entry>,
    open: BTreeMap<TrackName, OpenFile>,
    positions: Positions,
    /// The names of the recordings that a crash has left open, by their tracks.
    pub(super) unfinished: BTreeMap<String, String>,
    /// The bytes that were deleted for a full disk since the last write that succeeded.
    futile_bytes: u64,
    warning: Option<String>,
    /// Where the recordings are listed for viewers.
    status: VideoStatus,
}

/// A file that is being written.
#[derive(Debug)]
struct OpenFile {
    folder: PathBuf,
    file: File,
    begun: Instant,
    synced: Instant,
    /// The object that has completed the file's last key frame.
    key: Option<ObjectId>,
}

impl OpenFile {
    /// Fails unless the file is still as it was written. One that was deleted or replaced, or whose disk was unmounted lazily,
    /// still takes data.
    fn check(&self, entry: &Entry) -> io::Result<()> {
        let named = fs::metadata(entry.file()).map_err(|error| {
            io::Error::other(format!("the open file was moved or deleted, or its disk is away: {error}"))
        })?;
        if named.len() < entry.bytes || identity(&named).inode != identity(&self.file.metadata()?).inode {
            return Err(io::Error::other("another program has replaced or shortened the open file"));
        }
        Ok(())
    }
}

impl Archive {
    /// Whether the node with `data_dir` has ever recorded.
    pub fn exists(data_dir: &Path) -> bool {
        data_dir.join(LEDGER).exists()
    }

    /// Opens the archive, and completes the recordings that a crash has left open. A damaged ledger is replaced by an empty one,
    /// so its recordings are never deleted.
    pub fn open(folder: &Path, data_dir: &Path, quota_bytes: u64) -> io::Result<Self> {
        let was_missing = !folder.exists();
        make_private_dir(folder)?;
        let ledger = StateFile::new(data_dir.join(LEDGER), LEDGER_BYTES_MAX);
        let (entries, warning) = match ledger.read(|bytes| serde_json::from_slice(bytes)) {
            Ok(entries) => (entries, None),
            Err(loss @ Loss::Damaged { .. }) => {
                (None, Some(format!("the earlier recordings are no longer managed by this node, since {loss}")))
            }
            Err(loss) => return Err(io::Error::other(loss)),
        };
        let mut archive = Self {
            folder: std::path::absolute(folder)?,
            mount: mount_point(folder)?,
            ledger,
            quota_bytes,
            tracks: 1,
            length: Duration::ZERO,
            entries: entries.unwrap_or_default(),
            open: BTreeMap::new(),
            positions: Positions::open(data_dir),
            unfinished: BTreeMap::new(),
            futile_bytes: 0,
            warning,
            status: VideoStatus::default(),
        };
        archive.follow_moved();
        for entry in archive.entries.iter().filter(|entry| entry.modified.is_none() && entry.file().exists()) {
            let track = entry.source.as_ref().map_or(entry.stem(), |(track, _)| track.as_str());
            archive.unfinished.insert(track.to_owned(), entry.name());
        }
        archive.review();
        if was_missing && archive.entries.back().is_some_and(|last| last.folder.starts_with(&archive.folder)) {
            let folder = archive.folder.display();
            archive.warning = Some(format!(
                "{folder} was missing, so its recordings are no longer deleted by age or quota; if it has moved, name \
                 the new place with --record-dir"
            ));
        }
        // The disk may be gone for good, so this is no reason not to record.
        if let Some(Entry { folder, mount: Some(mount), is_absent: true, .. }) = archive.entries.back()
            && folder.starts_with(&archive.folder)
            && is_below(mount, &archive.mount)
        {
            let (mount, other) = (mount.display(), archive.mount.display());
            archive.warning = Some(format!("nothing is mounted on {mount}, so recordings go to the disk of {other}"));
        }
        archive.save();
        Ok(archive)
    }

    /// Sets the number of recorded tracks, and the greatest length of their files.
    pub(super) fn plan(&mut self, tracks: usize, length: Duration) {
        self.tracks = tracks.max(1) as u64;
        self.length = length;
    }

    /// Lists the recordings in `status` from now on. Those without a track are listed if they belong to one of `tracks`.
    pub(super) fn list_in(&mut self, status: VideoStatus, tracks: &[TrackName]) {
        self.status = status;
        legacy::assign_tracks(&mut self.entries, tracks);
        self.list();
    }

    /// The size at which a file that begins now is to end. The room is the quota, or what the disk leaves for recordings.
    pub(super) fn file_bytes_max(&self) -> u64 {
        let disk_bytes = free_bytes(&self.folder).unwrap_or(u64::MAX).saturating_add(self.used_bytes());
        // Tracks that are no longer recorded have a share too.
        let tracks = self.tracks.max(shares::count_tracks(&self.entries) as u64);
        self.quota_bytes.min(disk_bytes) / ROOM_PARTS / tracks
    }

    /// How far `track` is recorded.
    pub(super) fn checkpoint(&self, track: &TrackName) -> Option<Checkpoint> {
        self.positions.of(track)
    }

    /// What has gone wrong since the last call without failing an operation.
    pub(super) const fn take_warning(&mut self) -> Option<String> {
        self.warning.take()
    }

    /// Begins a recording of publication number `epoch` of `track` at the Unix time `now_s`, and returns its name. The name
    /// has the first free number from `number` on.
    pub(super) fn begin(
        &mut self,
        track: &TrackName,
        epoch: u64,
        now_s: u64,
        number: usize,
        title: Option<&str>,
    ) -> io::Result<String> {
        self.check_disk()?;
        self.follow_moved();
        legacy::assign_tracks(&mut self.entries, std::slice::from_ref(track));
        for entry in &mut self.entries {
            if entry.epoch_of(track).is_some_and(|recorded| recorded != epoch) {
                entry.spared_until = None;
            }
        }
        self.review();
        self.make_room(track, 0)?;
        let name = entry::name(track, now_s);
        let numbers = number..number + SAME_NAME_MAX;
        let names = numbers.map(|number| if number == 1 { name.clone() } else { format!("{name}-{number}") });
        let is_free = |folder: &PathBuf| {
            fs::symlink_metadata(folder).is_err() && self.entries.iter().all(|entry| entry.folder != *folder)
        };
        let folder = names.map(|name| self.folder.join(name)).find(is_free).ok_or(io::ErrorKind::AlreadyExists)?;
        let entry = Entry::new(folder.clone(), self.mount.clone(), track, epoch, title);
        let file = self.with_disk_space(track, |_| {
            make_private_dir(&folder)?;
            private().create_new(true).open(entry.file()).inspect_err(|_| drop(fs::remove_dir(&folder)))
        })?;
        let name = entry.name();
        self.entries.push_back(entry);
        let now = Instant::now();
        self.open.insert(track.clone(), OpenFile { folder, file, begun: now, synced: now, key: None });
        self.save();
        Ok(name)
    }

    /// Appends to the recording of `track`, after deleting what the quota or a full disk demands.
    pub(super) fn write(&mut self, track: &TrackName, bytes: &[u8]) -> io::Result<()> {
        self.make_room(track, bytes.len() as u64)?;
        if let Err(error) = self.with_disk_space(track, |archive| archive.append(track, bytes)) {
            // The file ends now. Deleting it would lose most of a recording to make room for its rest, so it stays as long as
            // it would have been open.
            let length = self.length;
            if let Some((open, entry)) = self.open_recording(track) {
                entry.spared_until = open.begun.checked_add(length);
            }
            return Err(error);
        }
        self.futile_bytes = 0;
        Ok(())
    }

    /// Notes in the open recording of `track` that `missing_s` seconds are missing in it or before it.
    pub(super) fn note_missing(&mut self, track: &TrackName, missing_s: u64) {
        if let Some((_, entry)) = self.open_recording(track) {
            entry.missing_s += missing_s;
        }
    }

    /// Notes that `object` has completed a key frame in the open recording of `track`.
    pub(super) fn note_key(&mut self, track: &TrackName, object: ObjectId) {
        // All before a file's first key frame is on the disk. Later ones count when the file is synced.
        if self.open.get_mut(track).is_some_and(|open| open.key.replace(object).is_none()) {
            self.positions.advance(track, object, false);
            self.positions.save(&mut self.warning);
        }
    }

    /// Notes that a publication of `track` has ended gracefully, before the object `next`.
    pub(super) fn note_graceful_end(&mut self, track: &TrackName, next: ObjectId) {
        self.positions.advance(track, next, true);
        self.positions.save(&mut self.warning);
    }

    /// Deletes the recording in `folder` at the user's wish. Returns `false` if that is not an untouched recording of this node.
    pub(super) fn remove(&mut self, folder: &Path) -> io::Result<bool> {
        let is_target = |entry: &Entry| {
            entry.folder.file_name() == folder.file_name() && canonical(&entry.folder).ok() == canonical(folder).ok()
        };
        let Some(at) = self.entries.iter().position(is_target) else { return Ok(false) };
        if !self.entries[at].is_intact() {
            return Ok(false);
        }
        self.entries[at].delete()?;
        self.entries.remove(at);
        self.save();
        Ok(true)
    }

    /// Deletes the untouched recordings that ended before `time`, and reports those that it cannot. The next call tries those
    /// again.
    pub(super) fn expire(&mut self, time: SystemTime) {
        let (has_moved, count) = (self.follow_moved(), self.entries.len());
        let mut overdue = BTreeMap::new();
        self.entries.retain(|entry| {
            let is_due = entry.modified.is_some_and(|modified| entry.written.unwrap_or(modified) < time);
            let (true, Some(folder)) = (is_due, entry.folder.parent()) else { return true };
            if !entry.is_intact() {
                // In a folder that is there, somebody has kept or deleted the recording on purpose.
                if let Err(error) = fs::metadata(folder) {
                    overdue.insert(folder.to_owned(), format!("that folder is away: {error}"));
                }
                return true;
            }
            if let Err(error) = entry.delete() {
                overdue.insert(folder.to_owned(), format!("cannot be deleted: {error}"));
                return true;
            }
            logging::info!(recording = %entry.name(), "deleted a recording that reached --record-age");
            false
        });
        self.status.set_overdue(overdue);
        if has_moved || self.entries.len() < count {
            self.save();
        }
    }

    /// Completes the recording of `track`, if one is open. After an error, a later [`Self::begin`] tries again.
    pub(super) fn end(&mut self, track: &TrackName) -> io::Result<()> {
        let Some(OpenFile { folder, key, .. }) = self.open.remove(track) else { return Ok(()) };
        let Some(at) = self.entries.iter().rposition(|entry| entry.folder == folder) else { return Ok(()) };
        let completed = if self.entries[at].close()? {
            if let Some(key) = key {
                self.positions.advance(track, key, false);
                self.positions.save(&mut self.warning);
            }
            // While the entry is out of the ledger, it cannot be deleted to make room for its own version file.
            let mut entry = self.entries.remove(at).expect("it has just been found");
            let written = self.with_disk_space(track, |_| entry.write_version_file());
            self.entries.push_back(entry);
            written
        } else {
            self.entries.remove(at);
            Ok(())
        };
        self.save();
        completed
    }

    fn open_recording(&mut self, track: &TrackName) -> Option<(&mut OpenFile, &mut Entry)> {
        let open = self.open.get_mut(track)?;
        let entry = self.entries.iter_mut().rfind(|entry| entry.folder == open.folder)?;
        Some((open, entry))
    }

    /// Writes behind the last write that succeeded, so it may be repeated after an error.
    fn append(&mut self, track: &TrackName, bytes: &[u8]) -> io::Result<()> {
        let (open, entry) = self.open_recording(track).ok_or(io::ErrorKind::NotFound)?;
        open.check(entry)?;
        open.file.seek(SeekFrom::Start(entry.bytes))?;
        open.file.write_all(bytes)?;
        let mut synced_key = None;
        if open.synced.elapsed() >= SYNC_INTERVAL {
            open.file.sync_data()?;
            open.synced = Instant::now();
            synced_key = open.key;
        }
        entry.bytes += bytes.len() as u64;
        if let Some(key) = synced_key
            && self.positions.of(track).is_none_or(|noted| (noted.epoch, noted.next_id) != (key.epoch, Some(key.id)))
        {
            self.positions.advance(track, key, false);
        }
        if self.positions.is_due() {
            self.positions.save(&mut self.warning);
        }
        Ok(())
    }

    /// Fails while the folder's disk is away. Files in its bare mount point would fill another disk, and vanish at the next
    /// mount.
    fn check_disk(&mut self) -> io::Result<()> {
        let away = |why: String| io::Error::other(format!("the folder {} is away: {why}", self.folder.display()));
        let mount = mount_point(&self.folder).map_err(|error| away(error.to_string()))?;
        if is_below(&self.mount, &mount) {
            return Err(away(format!("nothing is mounted on {}", self.mount.display())));
        }
        self.mount = mount;
        Ok(())
    }

    /// Updates the ledger for the recordings that were moved or copied into the folder. Returns whether there were any.
    fn follow_moved(&mut self) -> bool {
        let mut has_moved = false;
        for entry in &mut self.entries {
            has_moved |= entry.follow_into(&self.folder, &self.mount);
        }
        has_moved
    }

    /// Compares the ledger with the disk, and completes the recordings that a crash or a failing disk has left unfinished.
    fn review(&mut self) {
        self.entries.retain_mut(|entry| {
            if self.open.values().any(|open| open.folder == entry.folder) {
                return true;
            }
            if entry.modified.is_none() && matches!(entry.close(), Ok(false)) {
                return false;
            }
            entry.is_absent = !entry.is_intact();
            if !entry.is_absent && entry.lacks_version_file {
                // The next review tries again.
                let _ = entry.write_version_file();
            }
            true
        });
        let mut absent = self.entries.iter().filter(|entry| entry.is_absent).count();
        self.entries.retain(|entry| {
            let is_forgotten = entry.is_absent && absent > RECORDINGS_MAX;
            absent -= usize::from(is_forgotten);
            !is_forgotten
        });
    }

    fn present(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !entry.is_absent)
    }

    fn used_bytes(&self) -> u64 {
        self.present().map(|entry| entry.bytes).fold(0, u64::saturating_add)
    }

    /// Deletes closed recordings until `bytes` more of `track` fit into the quota.
    fn make_room(&mut self, track: &TrackName, bytes: u64) -> io::Result<()> {
        loop {
            let limit = if self.used_bytes().saturating_add(bytes) > self.quota_bytes {
                Limit::Bytes(self.quota_bytes)
            } else if self.present().count() > RECORDINGS_MAX {
                Limit::Recordings(RECORDINGS_MAX)
            } else {
                return Ok(());
            };
            let choice = shares::choose(&self.entries, track, limit, |_| true);
            self.delete(choice.ok_or_else(|| io::Error::other("the open files fill the quota"))?, QUOTA_FULL)?;
        }
    }

    /// Runs `work` for `track`. While it fails for a full disk, deletes a recording in the folder and runs it again.
    fn with_disk_space<T>(
        &mut self,
        track: &TrackName,
        mut work: impl FnMut(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let full = match work(self) {
                Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                    error
                }
                done => return done,
            };
            let choice = shares::choose(&self.entries, track, Limit::Bytes(self.quota_bytes), |entry| {
                let is_here = entry.folder.parent() == Some(self.folder.as_path());
                let is_spared = entry.spared_until.is_some_and(|until| Instant::now() < until);
                is_here && !is_spared
            });
            let Some(choice) = choice else { return Err(full) };
            if self.futile_bytes >= FUTILE_BYTES_MAX {
                return Err(full);
            }
            self.warning = Some(DISK_FULL.to_owned());
            self.futile_bytes += self.delete(choice, DISK_FULL)?;
        }
    }

    /// Stops counting the chosen recording, and deletes it if it is untouched. Returns the number of bytes deleted. A warning
    /// names the `cause`.
    fn delete(&mut self, Choice { at, is_last }: Choice, cause: &str) -> io::Result<u64> {
        let entry = &mut self.entries[at];
        if !entry.is_intact() {
            entry.is_absent = true;
            return Ok(0);
        }
        entry.delete()?;
        logging::info!(recording = %entry.name(), "the oldest recording is deleted to make room");
        if is_last {
            self.warning = Some(format!("{cause}, {LAST_DELETED}: {}", entry.name()));
        } else if entry.written.and_then(|written| written.elapsed().ok()).is_some_and(|age| age < self.length) {
            // With room enough, that recording might still have been a part of the open file.
            self.warning = Some(format!("{cause}, {RECENT_DELETED}"));
        }
        let deleted_bytes = entry.bytes;
        self.entries.remove(at);
        Ok(deleted_bytes)
    }

    /// Writes the ledger. Recording goes on without it, and the next file tries again.
    fn save(&mut self) {
        save_json(&self.ledger, &self.entries, &mut self.warning);
        self.list();
    }

    fn list(&self) {
        let mut by_track: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (track, recording) in self.present().filter_map(Entry::listing) {
            by_track.entry(track).or_default().push(recording);
        }
        self.status.set_recordings(by_track);
    }
}

/// Writes `value` into `file`, and returns whether that has worked. A failure becomes the `warning`.
fn save_json(file: &StateFile, value: &impl serde::Serialize, warning: &mut Option<String>) -> bool {
    let text = serde_json::to_vec(value).map_err(io::Error::from);
    let Err(error) = text.and_then(|text| file.write(&text)) else { return true };
    *warning = Some(format!("{} cannot be written: {error}", file.path().display()));
    false
}

fn is_below(path: &Path, above: &Path) -> bool {
    path != above && path.starts_with(above)
}

/// The topmost folder above `folder` on the same file system. It is the root on systems without device numbers.
fn mount_point(folder: &Path) -> io::Result<PathBuf> {
    let folder = canonical(folder)?;
    let device = identity(&fs::metadata(&folder)?).device;
    let is_same = |above: &&Path| fs::metadata(above).is_ok_and(|above| identity(&above).device == device);
    Ok(folder.ancestors().take_while(is_same).last().unwrap_or(&folder).to_owned())
}
