//! One recording: its name, its two files, and its entry in the ledger (the list of what this node has recorded). Every
//! call blocks.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use banyan_gossip::TrackName;
use banyan_runtime::video::Recording;
use serde::{Deserialize, Serialize};

use super::index::Index;

/// Maximum length of the track's part of a recording's name, in bytes.
const TRACK_BYTES_MAX: usize = 36;
/// Maximum length of a title, in bytes. A package's name has at most 256.
const TITLE_BYTES_MAX: usize = 160;
/// A version file that is this much newer than its recording's end has been copied.
const COPY_DELAY: Duration = Duration::from_secs(1);
/// The name of the file that makes a recording's folder a package.
pub const VERSION_FILE: &str = "version.ini";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(super) folder: PathBuf,
    /// The mount point of its disk. `None` only in [old ledgers](crate::legacy).
    pub(super) mount: Option<PathBuf>,
    /// The track, and the epoch (number) of its publication. `None` only in [old ledgers](crate::legacy).
    pub(crate) source: Option<(String, u64)>,
    /// The lesson's title, as the version file has it.
    title: Option<String>,
    pub(super) bytes: u64,
    /// The time of the last write, which for a crash lies before `modified`.
    pub(super) written: Option<SystemTime>,
    /// The time of the file's last change. `None` until the file is closed.
    pub(super) modified: Option<SystemTime>,
    /// `None` until the file is closed, and in [old ledgers](crate::legacy).
    length_s: Option<u64>,
    #[serde(default)]
    pub(super) missing_s: u64,
    /// Whether the file is closed, but the version file could not be written yet.
    #[serde(default)]
    #[serde(rename = "lacks_sentinel")]
    pub(super) lacks_version_file: bool,
    /// Whether the recording was not [intact](Self::is_intact) at the last check.
    #[serde(skip)]
    pub(super) is_absent: bool,
    /// Until when a full disk does not delete the recording.
    #[serde(skip)]
    pub(super) spared_until: Option<Instant>,
}

impl Entry {
    pub(super) fn new(folder: PathBuf, mount: PathBuf, track: &TrackName, epoch: u64, title: Option<&str>) -> Self {
        let title = title.map(plain_title).filter(|title| !title.is_empty());
        Self { folder, mount: Some(mount), source: Some((track.to_string(), epoch)), title, ..Self::default() }
    }

    /// The publication that was recorded, if it is one of `track`.
    pub(super) fn epoch_of(&self, track: &TrackName) -> Option<u64> {
        match &self.source {
            Some((name, epoch)) if name == track.as_str() => Some(*epoch),
            _ => None,
        }
    }

    /// The recording's track, and what its viewers may learn of it. `None` if the track is unknown.
    pub(super) fn listing(&self) -> Option<(String, Recording)> {
        let (track, epoch) = self.source.clone()?;
        let (name, file, title) = (self.name(), self.file(), self.title.clone());
        Some((track, Recording { name, file, title, epoch, length_s: self.length_s, is_open: self.modified.is_none() }))
    }

    pub(super) fn name(&self) -> String {
        self.folder.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The track's part of the name.
    pub(crate) fn stem(&self) -> &str {
        let name = self.folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.split('_').next().unwrap_or_default()
    }

    pub(super) fn file(&self) -> PathBuf {
        self.folder.join(format!("{}.mp4", self.name()))
    }

    fn version_file(&self) -> String {
        // The title is a part of the package's name, because other nodes know no more of a package that they have not fetched.
        let mut text = match &self.title {
            Some(title) => format!("name=\"{} {title}\"\nversion=1\n", self.name()),
            None => format!("name={}\nversion=1\n", self.name()),
        };
        if let Some(length_s) = self.length_s {
            text += &format!("length_s={length_s}\nmissing_s={}\n", self.missing_s);
        }
        text
    }

    /// Cuts the file after its last whole fragment. Returns `false` if the recording is to leave the ledger: it has no fragment
    /// and is deleted, or another file has replaced it.
    pub(super) fn close(&mut self) -> io::Result<bool> {
        let mut file = File::options().read(true).write(true).open(self.file())?;
        let index = match Index::read(&mut file, 0) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Ok(false),
            index => index?,
        };
        if index.bytes == 0 {
            drop(file);
            return self.delete().map(|()| false);
        }
        self.written = Some(file.metadata()?.modified()?);
        file.set_len(index.bytes)?;
        file.sync_all()?;
        drop(file);
        self.modified = Some(fs::metadata(self.file())?.modified()?);
        self.bytes = index.bytes;
        self.length_s = Some(index.length_s.round() as u64);
        self.lacks_version_file = true;
        Ok(true)
    }

    /// Makes the folder of a closed file a package.
    pub(super) fn write_version_file(&mut self) -> io::Result<()> {
        let path = self.folder.join(VERSION_FILE);
        fs::write(&path, self.version_file()).inspect_err(|_| drop(fs::remove_file(&path)))?;
        self.lacks_version_file = false;
        Ok(())
    }

    /// Whether the recording is closed, and as this node has left it. If not, somebody has changed, moved or deleted it, or its
    /// disk is away or failing.
    pub(super) fn is_intact(&self) -> bool {
        self.compare().unwrap_or(false)
    }

    fn compare(&self) -> io::Result<bool> {
        let (Some(closed), file) = (self.modified, fs::symlink_metadata(self.file())?) else { return Ok(false) };
        if !file.is_file() || file.len() != self.bytes || !fs::symlink_metadata(&self.folder)?.is_dir() {
            return Ok(false);
        }
        // An archive tool may round modification times down, and a copy updates those of both files. Only an edit updates that of
        // the video alone.
        let has_own_time = file.modified()? <= closed;
        let path = self.folder.join(VERSION_FILE);
        let text = self.version_file();
        match fs::metadata(&path) {
            Ok(version_file) => {
                let is_copy = version_file.modified()?.duration_since(closed).is_ok_and(|later| later > COPY_DELAY);
                let has_own_text = version_file.len() == text.len() as u64 && fs::read(&path)? == text.as_bytes();
                Ok(has_own_text && (has_own_time || is_copy))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(self.lacks_version_file),
            Err(error) => Err(error),
        }
    }

    /// Updates the entry to point into `archive`, whose disk is at `mount`, if the recording was moved or copied there. Returns
    /// whether it was.
    pub(super) fn follow_into(&mut self, archive: &Path, mount: &Path) -> bool {
        if self.folder.parent() == Some(archive) {
            return false;
        }
        let moved = archive.join(self.name());
        let before = std::mem::replace(&mut self.folder, moved);
        let is_there = if self.modified.is_some() { self.is_intact() } else { self.file().is_file() };
        if is_there {
            self.mount = Some(mount.to_owned());
            self.is_absent = false;
        } else {
            self.folder = before;
        }
        is_there
    }

    /// Deletes the two files, and the folder unless it holds others.
    pub(super) fn delete(&self) -> io::Result<()> {
        fs::remove_file(self.file())?;
        let _ = fs::remove_file(self.folder.join(VERSION_FILE));
        let _ = fs::remove_dir(&self.folder);
        Ok(())
    }
}

/// A title from the track as one line that can stand between the quotes of a version file.
fn plain_title(title: &str) -> String {
    let mut title = title.replace(char::is_control, " ").replace('"', "”");
    title.truncate(title.floor_char_boundary(TITLE_BYTES_MAX));
    title.trim().to_owned()
}

/// The name of a recording of `track` that begins at the Unix time `now_s`.
pub(super) fn name(track: &TrackName, now_s: u64) -> String {
    format!("{}_{}", stem(track), utc(now_s))
}

/// The part of a recording's name that stands for `track`. Of a long track name both ends stay, and a hash stands for the middle.
pub(crate) fn stem(track: &TrackName) -> String {
    let mut plain = track.as_str().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    if plain.len() > TRACK_BYTES_MAX {
        let hash = format!("-{}-", &blake3::hash(plain.as_bytes()).to_hex()[..4]);
        let head = TRACK_BYTES_MAX / 3;
        plain.replace_range(head..plain.len() - (TRACK_BYTES_MAX - head - hash.len()), &hash);
    }
    plain
}

/// A Unix time as `2026-03-01_08-15-00Z`.
pub(super) fn utc(seconds: u64) -> String {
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

    #[test]
    fn names_have_the_time_in_utc() {
        assert_eq!([951_868_799, 1_798_761_600].map(utc), ["2000-02-29_23-59-59Z", "2027-01-01_00-00-00Z"]);
    }

    #[test]
    fn long_tracks_that_differ_anywhere_get_different_names() {
        let names = ["a/room-12/mathematics/miller", "a/room-12/mathematics/meyer", "b/room-12/mathematics/meyer"]
            .map(|rest| name(&TrackName::new(&format!("school/north/building-{rest}")).expect("a name"), 0));
        assert!(names[0].ends_with("miller_1970-01-01_00-00-00Z") && names[0] != names[1] && names[1] != names[2]);
        assert!(names.iter().all(|name| name.find('_') == Some(TRACK_BYTES_MAX)));
    }
}
