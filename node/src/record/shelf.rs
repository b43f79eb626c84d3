//! The recordings on the disk, and their quota. Every call blocks.
//!
//! A recording is a package: a folder with one MP4 file, and a `version.ini` that is written when the file is complete. The folder
//! may hold anything else too, so nothing is deleted for its name or place. A *ledger* in the data directory lists what this node
//! has written, and a recording leaves the ledger as soon as somebody has moved or changed it.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use banyan_gossip::TrackName;
use serde::{Deserialize, Serialize};

use crate::platform::files::write_private;

/// Maximum number of recordings. Beyond it the oldest is deleted, as beyond the quota. A library lists at most 16,384 packages.
const RECORDINGS_MAX: usize = 10_000;
/// Maximum length of the track's part of a recording's name, in bytes.
const TRACK_BYTES_MAX: usize = 36;
/// Maximum number of recordings with the same name and second.
const NAMESAKES_MAX: usize = 100;
/// The interval at which an open file is flushed to the disk, against power cuts.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);
const SENTINEL: &str = "version.ini";

/// The recordings of a node.
#[derive(Debug)]
pub(crate) struct Shelf {
    folder: PathBuf,
    ledger: PathBuf,
    quota_bytes: u64,
    /// The oldest first.
    entries: VecDeque<Entry>,
    /// The files being written, each with its folder and the time of its last flush.
    open: BTreeMap<TrackName, (PathBuf, File, Instant)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    folder: PathBuf,
    bytes: u64,
    /// The time of the file's last change. `None` until the recording is complete.
    modified: Option<SystemTime>,
}

impl Shelf {
    /// Opens the shelf, and completes the recordings that a crash has left open. A ledger that cannot be read is begun anew, so
    /// its recordings stay for good.
    pub(crate) fn open(folder: &Path, data_dir: &Path, quota_bytes: u64) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let ledger = data_dir.join("recordings.json");
        let entries = match fs::read(&ledger) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(VecDeque::new()),
            read => serde_json::from_slice(&read?),
        };
        let entries = entries
            .inspect_err(|error| tracing::warn!(%error, "the earlier recordings no longer count as this node's"));
        let (folder, entries) = (std::path::absolute(folder)?, entries.unwrap_or_default());
        let mut shelf = Self { folder, ledger, quota_bytes, entries, open: BTreeMap::new() };
        shelf.entries.retain_mut(|entry| entry.modified.is_some() || entry.complete().unwrap_or(false));
        shelf.save()?;
        Ok(shelf)
    }

    pub(super) const fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// Begins a recording of `track`, named after the Unix time `now_s`.
    pub(super) fn begin(&mut self, track: &TrackName, now_s: u64) -> io::Result<()> {
        self.entries.retain(|entry| entry.modified.is_none() || entry.is_untouched());
        self.make_room(0)?;
        let plain = track.as_str().chars().map(|letter| if letter.is_ascii_alphanumeric() { letter } else { '-' });
        let name = format!("{}_{}", plain.take(TRACK_BYTES_MAX).collect::<String>(), utc(now_s));
        let names = (1..=NAMESAKES_MAX).map(|count| if count == 1 { name.clone() } else { format!("{name}-{count}") });
        let folder = names.map(|name| self.folder.join(name)).find(|folder| fs::symlink_metadata(folder).is_err());
        let folder = folder.ok_or(io::ErrorKind::AlreadyExists)?;
        fs::create_dir(&folder)?;
        let entry = Entry { folder: folder.clone(), bytes: 0, modified: None };
        let file = File::create_new(entry.file()).inspect_err(|_| drop(fs::remove_dir(&folder)))?;
        self.entries.push_back(entry);
        self.open.insert(track.clone(), (folder, file, Instant::now()));
        self.save()
    }

    /// Appends to the recording of `track`, after deleting what the quota demands.
    pub(super) fn write(&mut self, track: &TrackName, bytes: &[u8]) -> io::Result<()> {
        self.make_room(bytes.len() as u64)?;
        let (folder, file, synced) = self.open.get_mut(track).ok_or(io::ErrorKind::NotFound)?;
        file.write_all(bytes)?;
        if let Some(entry) = self.entries.iter_mut().rfind(|entry| entry.folder == *folder) {
            entry.bytes += bytes.len() as u64;
        }
        if synced.elapsed() >= SYNC_INTERVAL {
            *synced = Instant::now();
            file.sync_data()?;
        }
        Ok(())
    }

    /// Completes the recording of `track`, if one is open.
    pub(super) fn end(&mut self, track: &TrackName) -> io::Result<()> {
        let Some((folder, ..)) = self.open.remove(track) else { return Ok(()) };
        let Some(at) = self.entries.iter().rposition(|entry| entry.folder == folder) else { return Ok(()) };
        match self.entries[at].complete() {
            Ok(true) => {}
            // On a full disk the recording stays open in the ledger, and the next start completes it.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => drop(self.entries.remove(at)),
        }
        self.save()
    }

    /// Deletes the oldest complete recordings until `bytes` more fit.
    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        let mut used: u64 = self.entries.iter().map(|entry| entry.bytes).fold(bytes, u64::saturating_add);
        while used > self.quota_bytes || self.entries.len() > RECORDINGS_MAX {
            let oldest = self.entries.iter().position(|entry| entry.modified.is_some());
            let oldest = oldest.ok_or_else(|| io::Error::other("the open files fill the quota"))?;
            if self.entries[oldest].is_untouched() {
                self.entries[oldest].delete()?;
            }
            used -= self.entries.remove(oldest).map_or(0, |entry| entry.bytes);
        }
        Ok(())
    }

    fn save(&self) -> io::Result<()> {
        write_private(&self.ledger, &serde_json::to_vec(&self.entries)?)
    }
}

impl Entry {
    fn name(&self) -> String {
        self.folder.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    fn file(&self) -> PathBuf {
        self.folder.join(format!("{}.mp4", self.name()))
    }

    fn sentinel(&self) -> String {
        format!("name={}\nversion=1\n", self.name())
    }

    /// Cuts the file after its last whole fragment, and makes the folder a package. Without a fragment, deletes the recording and
    /// returns `false`.
    fn complete(&mut self) -> io::Result<bool> {
        let mut file = File::options().read(true).write(true).open(self.file())?;
        self.bytes = whole_bytes(&mut file)?;
        if self.bytes == 0 {
            drop(file);
            return self.delete().map(|()| false);
        }
        file.set_len(self.bytes)?;
        file.sync_all()?;
        drop(file);
        fs::write(self.folder.join(SENTINEL), self.sentinel())?;
        self.modified = Some(fs::metadata(self.file())?.modified()?);
        Ok(true)
    }

    /// Whether both files are where and as this node has left them.
    fn is_untouched(&self) -> bool {
        let is_same =
            |file: fs::Metadata| file.is_file() && file.len() == self.bytes && file.modified().ok() == self.modified;
        let (path, text) = (self.folder.join(SENTINEL), self.sentinel());
        fs::symlink_metadata(&self.folder).is_ok_and(|folder| folder.is_dir())
            && fs::symlink_metadata(self.file()).is_ok_and(is_same)
            && fs::metadata(&path).is_ok_and(|sentinel| sentinel.len() == text.len() as u64)
            && fs::read(&path).is_ok_and(|sentinel| sentinel == text.as_bytes())
    }

    /// Deletes the two files, and the folder unless it holds others.
    fn delete(&self) -> io::Result<()> {
        fs::remove_file(self.file())?;
        let _ = fs::remove_file(self.folder.join(SENTINEL));
        let _ = fs::remove_dir(&self.folder);
        Ok(())
    }
}

/// The length of an MP4 file up to the end of its last whole `mdat` box. A file without fragments is not this node's.
fn whole_bytes(file: &mut File) -> io::Result<u64> {
    let (length, mut at, mut whole, mut head) = (file.metadata()?.len(), 0, 0, [0; 8]);
    let mut is_fragmented = false;
    while at + 8 <= length {
        file.seek(SeekFrom::Start(at))?;
        file.read_exact(&mut head)?;
        is_fragmented |= head.ends_with(b"moof");
        if head.ends_with(b"mdat") && !is_fragmented {
            return Err(io::Error::new(io::ErrorKind::NotFound, "another file has replaced the recording"));
        }
        let size = u64::from(u32::from_be_bytes([head[0], head[1], head[2], head[3]]));
        at += size;
        if size < 8 || at > length {
            break;
        }
        if head.ends_with(b"mdat") {
            whole = at;
        }
    }
    Ok(whole)
}

/// A Unix time as `2026-03-01_08-15-00Z`.
fn utc(seconds: u64) -> String {
    let is_leap = |year: u64| year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let (mut year, mut month, mut day) = (1970, 1, seconds / 86_400);
    loop {
        let days = match month {
            2 => 28 + u64::from(is_leap(year)),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < days {
            let [hour, minute, second] = [seconds / 3600 % 24, seconds / 60 % 60, seconds % 60];
            return format!("{year}-{month:02}-{:02}_{hour:02}-{minute:02}-{second:02}Z", day + 1);
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - days);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fragment of 100 bytes.
    fn fragment() -> Vec<u8> {
        [&b"\0\0\0\x08moof\0\0\0\x5cmdat"[..], &[7; 84]].concat()
    }

    fn track() -> TrackName {
        TrackName::new("cam/1").expect("a name")
    }

    fn record(shelf: &mut Shelf, second: u64) -> PathBuf {
        shelf.begin(&track(), second).expect("it begins");
        shelf.write(&track(), &fragment()).and_then(|()| shelf.end(&track())).expect("it is written");
        shelf.entries.back().expect("it is listed").file()
    }

    #[test]
    fn names_have_the_time_in_utc() {
        assert_eq!([951_868_799, 1_798_761_600].map(utc), ["2000-02-29_23-59-59Z", "2027-01-01_00-00-00Z"]);
    }

    #[test]
    fn quota_deletes_only_what_this_node_wrote_and_nobody_touched() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (library, open) =
            (folder.path().join("library"), |library| Shelf::open(library, folder.path(), 500).expect("it opens"));
        let foreign = library.join("cam-1_1970-01-01_00-00-00Z/cam-1_1970-01-01_00-00-00Z.mp4");
        fs::create_dir_all(foreign.parent().expect("it has one"))
            .and_then(|()| fs::write(&foreign, fragment()))
            .expect("it is made");
        let mut shelf = open(&library);
        let [plain, edited, renamed, annotated, retitled] = [0, 1, 2, 3, 4].map(|second| record(&mut shelf, second));
        fs::write(&edited, "cut").expect("it is written");
        fs::rename(renamed.parent().expect("it has one"), library.join("keep")).expect("it is renamed");
        fs::write(annotated.with_file_name("notes"), "mine").expect("it is written");
        fs::write(retitled.with_file_name(SENTINEL), "name=lesson\nversion=1\n").expect("it is written");
        let mut shelf = open(&library);
        let mut later: Vec<PathBuf> = (10..13).map(|second| record(&mut shelf, second)).collect();
        assert!(plain.exists(), "what has left the ledger takes no room");
        later.extend((13..16).map(|second| record(&mut shelf, second)));
        assert!(!plain.parent().expect("it has one").exists() && !annotated.exists() && !later[0].exists());
        let kept = [foreign, edited, library.join("keep/version.ini"), annotated.with_file_name("notes"), retitled];
        assert!(kept.iter().chain(&later[1..]).all(|path| path.exists()));
    }

    #[test]
    fn file_that_a_user_has_repaired_after_a_crash_is_left_alone() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut shelf = Shelf::open(folder.path(), folder.path(), 500).expect("it opens");
        shelf.begin(&track(), 0).and_then(|()| shelf.write(&track(), &fragment())).expect("it is written");
        let (file, repaired) = (shelf.entries[0].file(), b"\0\0\0\x09mdat7\0\0\0\x08moov");
        drop(shelf);
        fs::write(&file, repaired).expect("it is written");
        assert!(Shelf::open(folder.path(), folder.path(), 500).expect("it opens").entries.is_empty());
        assert_eq!(fs::read(&file).expect("it is there"), repaired);
    }

    #[test]
    fn file_that_a_crash_cut_anywhere_is_completed_at_a_whole_fragment() {
        for (length, whole) in
            [(0, None), (99, None), (100, Some(100)), (104, Some(100)), (199, Some(100)), (200, Some(200))]
        {
            let folder = tempfile::tempdir().expect("a temporary folder");
            let mut shelf = Shelf::open(folder.path(), folder.path(), 500).expect("it opens");
            shelf
                .begin(&track(), 0)
                .and_then(|()| shelf.write(&track(), &fragment().repeat(2)[..length]))
                .expect("it is written");
            let file = shelf.entries[0].file();
            drop(shelf);
            Shelf::open(folder.path(), folder.path(), 500).expect("it opens");
            assert_eq!(fs::metadata(&file).ok().map(|file| file.len()), whole);
            assert_eq!(file.with_file_name(SENTINEL).exists(), whole.is_some());
        }
    }
}
