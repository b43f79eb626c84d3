//! The file of `banyan subscribe --position`: one line with the track and the position that the output has reached.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::{self, Read, Seek, Write},
    path::{Path, PathBuf},
};

use banyan_gossip::TrackName;
use banyan_system::platform::files::identity;

use super::exit::{Exit, Failure, Outcome};
use crate::Position;

/// A longer file is no position file.
const BYTES_MAX: u64 = 1024;

/// An open position file, locked against other subscribers.
#[derive(Debug)]
pub(super) struct PositionFile {
    file: File,
    path: PathBuf,
    track: TrackName,
    length: usize,
}

impl PositionFile {
    /// Opens or creates the file. Returns it with its position; `None` if it is new or empty.
    pub(super) fn open(path: &Path, track: &TrackName) -> Outcome<(Self, Option<Position>)> {
        let name = path.display();
        let cannot = |error: io::Error| {
            let exit = match error.kind() {
                io::ErrorKind::NotFound => Exit::NotFound,
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Exit::Denied,
                _ => Exit::Usage,
            };
            Failure::new(
                exit,
                format!("cannot use {name} as a position file: {error}"),
                "name a file that you may write",
            )
        };
        let mut file = open_or_create(path).map_err(cannot)?;
        // A file system without locks is no reason to refuse.
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            let hint = "give each subscriber a position file of its own";
            return Err(Failure::new(Exit::Conflict, format!("another subscriber is using {name}"), hint));
        }
        let mut bytes = Vec::new();
        (&mut file).take(BYTES_MAX).read_to_end(&mut bytes).map_err(cannot)?;
        let text = String::from_utf8_lossy(&bytes);
        let mut position = None;
        if !text.trim().is_empty() {
            let hint = "name another file, or remove this one to begin anew";
            let Some((of, found)) = parse(&text) else {
                return Err(Failure::usage(format!("{name} is no position file; it is left as it is"), hint));
            };
            if of != *track {
                return Err(Failure::usage(format!("{name} has the position of track {of}, not of {track}"), hint));
            }
            position = Some(found);
        }
        Ok((Self { file, path: path.to_owned(), track: track.clone(), length: bytes.len() }, position))
    }

    /// Overwrites the position with one write, so that a killed process leaves the old one or the new one.
    pub(super) fn save(&mut self, position: Position) -> io::Result<()> {
        let line = format!("{} {position}\n", self.track);
        let mut write = || {
            self.follow_path()?;
            self.file.rewind()?;
            self.file.write_all(line.as_bytes())?;
            if std::mem::replace(&mut self.length, line.len()) > line.len() {
                self.file.set_len(line.len() as u64)?;
            }
            Ok(())
        };
        write().map_err(|error: io::Error| io::Error::other(format!("{}: {error}", self.path.display())))
    }

    /// Opens the file anew if an editor or a backup tool has put another one in its place, or has removed it.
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

fn open_or_create(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)
}

/// Reads the first line. The end of a longer line may follow it, if the process was killed before it cut the file.
fn parse(text: &str) -> Option<(TrackName, Position)> {
    let line = text.trim_start_matches('\u{feff}').trim_start().lines().next()?;
    let (track, position) = line.trim().split_once(' ')?;
    Some((track.parse().ok()?, position.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_back_and_a_foreign_file_is_left_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("position");
        let track = TrackName::new("logs/app").expect("valid");
        let open = |track: &TrackName| PositionFile::open(&path, track).map_err(|failure| failure.exit);
        let (mut file, found) = open(&track).expect("it is new");
        assert_eq!(found, None);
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
            assert_eq!(open(&track).expect("is read").1, Some(position));
        }
        std::fs::write(&path, "my notes\n").expect("is written");
        assert_eq!(open(&track).err(), Some(Exit::Usage));
        assert_eq!(std::fs::read_to_string(&path).expect("is there"), "my notes\n");
    }
}
