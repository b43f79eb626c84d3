//! The file of `banyan subscribe --output` as a target.

use std::{
    io,
    path::{Path, PathBuf},
};

use banyan_api::framing::Framing;
use banyan_gossip::TrackName;
use banyan_runtime::logfile::{DiskFile, DiskFolder, OutputFile};

use super::{Batch, Reports, Target, Writes};
use crate::{
    Position,
    cli::{
        exit::{Failure, Outcome},
        position::{cannot_use, in_use},
    },
};

/// Appends to a file, and waits while its disk is full.
pub(in crate::cli) struct FileTarget {
    file: OutputFile<DiskFolder>,
    path: PathBuf,
    is_full: bool,
}

impl FileTarget {
    /// Opens the output at `path`. Its position lies beside it, hidden from the patterns of logrotate, unless it is named.
    pub(in crate::cli) fn open(
        path: &Path,
        position: Option<&Path>,
        track: &TrackName,
        framing: Framing,
    ) -> Outcome<Self> {
        let unusable = |error: io::Error| cannot_use(path, "an output", &error);
        if path.is_dir() {
            let hint =
                format!("name a file, or follow all tracks below a prefix: banyan subscribe {track}/ --output FOLDER");
            return Err(Failure::usage(format!("{} is a folder", path.display()), hint));
        }
        let (folder, name) = DiskFolder::of(path).map_err(unusable)?;
        let position = position.map_or_else(|| path.with_file_name(format!(".{name}.position")), Path::to_owned);
        let notes = DiskFile::lock(&position).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => in_use(&position),
            _ => cannot_use(&position, "a position file", &error),
        })?;
        let file = OutputFile::open(folder, &name, notes, track, framing == Framing::Lines).map_err(|error| {
            cannot_use(path, &format!("an output with the position {}", position.display()), &error)
        })?;
        if file.is_adrift() {
            let position = position.display();
            eprintln!(
                "warning: {position} is damaged; {track} is followed from its oldest line, so lines may come twice"
            );
        }
        Ok(Self { file, path: path.to_owned(), is_full: false })
    }

    pub(in crate::cli) const fn position(&self) -> Option<Position> {
        self.file.position()
    }

    /// Returns whether `result` is a success. A full disk is no error, and is told when it begins and ends.
    fn has_room(&mut self, result: io::Result<()>) -> io::Result<bool> {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        match result {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge) => {
                if !std::mem::replace(&mut self.is_full, true) {
                    eprintln!("warning: cannot write {}: {error}; waiting for room", self.path.display());
                }
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }
}

impl Target for FileTarget {
    fn writes(&self) -> Writes {
        Writes::Whole
    }

    fn write(&mut self, batch: &Batch, reports: &Reports) -> io::Result<bool> {
        let appended = self.file.append(&batch.bytes, batch.position());
        if !self.has_room(appended)? {
            return Ok(false);
        }
        if !batch.bytes.is_empty() && std::mem::take(&mut self.is_full) {
            eprintln!("{} has room again", self.path.display());
        }
        if self.file.is_note_due() {
            self.settle()?;
        }
        reports.written.send_replace(batch.objects);
        Ok(true)
    }

    fn is_unsettled(&self) -> bool {
        self.file.is_unnoted()
    }

    fn settle(&mut self) -> io::Result<()> {
        self.file.note()
    }

    fn reopen(&mut self) -> io::Result<()> {
        let reopened = self.file.reopen_if_moved();
        self.has_room(reopened).map(drop)
    }

    fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
        result.and_then(|()| self.file.note()).map(|()| true).map_err(|error| {
            let message = format!("cannot write {}: {error}", self.path.display());
            Failure::internal(message, "the next run goes on where the file ends")
        })
    }
}

/// A track's name as a part of a file's name. No track has a `+`, so two tracks never share it, and it names no folder.
pub(in crate::cli) fn file_stem(track: &str) -> String {
    track.replace('/', "+")
}
