//! The checkpoint file of `banyan subscribe --position`: one line with the track and the position that the output has reached.
//!
//! It is rewritten after every write to the output, without waiting for the disk. `--output` has a crash-safe format of its own.

use std::{
    fs::{File, TryLockError},
    io::{self, Read, Seek, Write},
    path::{Path, PathBuf},
};

use banyan_gossip::TrackName;
use banyan_runtime::logfile::{keep_damaged, parse_plain_position};
use banyan_system::platform::files::{identity, private};

use super::feed_problems::ProblemReporter;
use crate::{
    Position,
    client::{Exit, Failure, Outcome, cannot_use},
};

/// A longer file is not a position file.
const BYTES_MAX: u64 = 1024;

/// An open position file, locked against other subscribers.
#[derive(Debug)]
pub(super) struct PositionFile {
    file: File,
    path: PathBuf,
    track: TrackName,
    length: usize,
}

/// What a position file held when it was opened.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    At(Position),
    /// Holds the path of the copy that has the file's content.
    Damage(PathBuf),
}

impl PositionFile {
    /// Opens the file, if there is a path. Also returns the position to resume from; `None` if `--from` decides.
    pub(super) fn open_if_named(
        path: Option<&Path>,
        track: &TrackName,
        problems: &ProblemReporter,
    ) -> Outcome<(Option<Self>, Option<Position>)> {
        let Some(path) = path else { return Ok((None, None)) };
        let (file, found) = Self::open(path, track)?;
        let position = match found {
            Found::Nothing => None,
            Found::At(position) => Some(position),
            Found::Damage(copy) => Some(after_damage(path, &copy, track, problems)),
        };
        Ok((Some(file), position))
    }

    /// Opens or creates the file. The content of a damaged one is kept beside it.
    fn open(path: &Path, track: &TrackName) -> Outcome<(Self, Found)> {
        let name = path.display();
        let cannot = |error: io::Error| cannot_use(path, "a position file", &error);
        let mut file = open_or_create(path).map_err(cannot)?;
        // A file system without locks is no reason to refuse.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Err(in_use(path));
        }
        let mut bytes = Vec::new();
        (&mut file).take(BYTES_MAX).read_to_end(&mut bytes).map_err(cannot)?;
        let hint = "choose another file, or delete this one to start over";
        let found = match parse_plain_position(&bytes) {
            Some((of, position)) if of == *track => Found::At(position),
            Some((of, _)) => {
                return Err(Failure::usage(format!("{name} has the position of track {of}, not of {track}"), hint));
            }
            None if bytes.len() as u64 == BYTES_MAX => {
                return Err(Failure::usage(format!("{name} is not a position file; it was left unchanged"), hint));
            }
            None if bytes.trim_ascii().is_empty() => Found::Nothing,
            None => Found::Damage(keep_damaged(path, &bytes).map_err(cannot)?),
        };
        Ok((Self { file, path: path.to_owned(), track: track.clone(), length: bytes.len() }, found))
    }

    /// Overwrites the position with one write, so that a killed process leaves the old one or the new one.
    pub(super) fn save(&mut self, position: Position) -> io::Result<()> {
        let line = format!("{} {position}\n", self.track);
        let mut write = || {
            self.follow_path()?;
            self.file.rewind()?;
            self.file.write_all(line.as_bytes())?;
            if self.length == 0 {
                // After a power failure, an empty file would be mistaken for a new one, and `--from` would skip what was missed.
                self.file.sync_data()?;
            }
            if std::mem::replace(&mut self.length, line.len()) > line.len() {
                self.file.set_len(line.len() as u64)?;
            }
            Ok(())
        };
        write().map_err(|error: io::Error| io::Error::other(format!("{}: {error}", self.path.display())))
    }

    /// Reopens the file if an editor or a backup tool has put another one in its place, or has removed it.
    fn follow_path(&mut self) -> io::Result<()> {
        let own = identity(&self.file.metadata()?);
        if self.path.metadata().is_ok_and(|there| identity(&there).inode == own.inode) {
            return Ok(());
        }
        let file = open_or_create(&self.path)?;
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            return Err(io::Error::other("another subscriber is using it now"));
        }
        self.length = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
        self.file = file;
        Ok(())
    }
}

/// Reports a damaged position file. Returns the position to resume from: the very beginning, since a duplicate is better than a
/// loss.
pub(super) fn after_damage(path: &Path, copy: &Path, track: &TrackName, problems: &ProblemReporter) -> Position {
    let (path, copy) = (path.display(), copy.display());
    let text = format!(
        "{path} is damaged and was saved as {copy}; the subscriber begins at the oldest object, so objects may be \
         duplicated"
    );
    problems.warning(track, &text);
    Position::FIRST
}

/// The failure for a position file that is locked.
pub(super) fn in_use(path: &Path) -> Failure {
    let hint = "give each subscriber its own files";
    Failure::new(Exit::Conflict, format!("another subscriber is using {}", path.display()), hint)
}

fn open_or_create(path: &Path) -> io::Result<File> {
    private().read(true).create(true).truncate(false).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_back_and_nothing_of_a_foreign_file_is_lost() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("position");
        let track = TrackName::new("logs/app").expect("valid");
        let open = |track: &TrackName| PositionFile::open(&path, track).map_err(|failure| failure.exit);
        let (mut file, found) = open(&track).expect("it is new");
        assert_eq!(found, Found::Nothing);
        assert_eq!(open(&track).err(), Some(Exit::Conflict));
        file.save(Position::new(17, 1_000_000)).expect("is written");
        if cfg!(unix) {
            let copy = folder.path().join("copy");
            std::fs::copy(&path, &copy).expect("is copied");
            std::fs::rename(&copy, &path).expect("takes its place");
        }
        file.save(Position::after(17)).expect("is written");
        drop(file);
        assert_eq!(std::fs::read_to_string(&path).expect("is there"), "logs/app 17:end\n");
        assert_eq!(open(&TrackName::new("other").expect("valid")).err(), Some(Exit::Usage));
        for (text, position) in
            [("logs/app 17:end\n00\n", Position::after(17)), ("\u{feff}logs/app 3:4\r\n", Position::new(3, 4))]
        {
            std::fs::write(&path, text).expect("is written");
            assert_eq!(open(&track).expect("is read").1, Found::At(position));
        }
        std::fs::write(&path, "my notes\n").expect("is written");
        assert_eq!(open(&track).expect("it goes on").1, Found::Damage(path.with_extension("damaged")));
        assert_eq!(std::fs::read_to_string(path.with_extension("damaged")).expect("is there"), "my notes\n");
        let long = "my notes\n".repeat(200);
        std::fs::write(&path, &long).expect("is written");
        assert_eq!(open(&track).err(), Some(Exit::Usage));
        assert_eq!(std::fs::read_to_string(&path).expect("is there"), long);
    }
}
