//! The output target of `banyan subscribe --output`: a file.

use std::{
    io,
    path::{Path, PathBuf},
};

use banyan_gossip::TrackName;
use banyan_proto::relay::history::Digest;
use banyan_runtime::logfile::{DiskFile, DiskFolder, OutputFile, Overlap};

use crate::{
    Position, Start,
    cli::{
        feed_problems::ProblemReporter,
        position::{after_damage, in_use},
        subscribe::Subscribe,
    },
    client::{
        Failure, Outcome, cannot_use,
        output::{Batch, Reports, Target, Writes},
    },
};

/// How an output file is opened.
#[derive(Debug, Clone, Copy)]
pub(in crate::cli) struct FileOptions {
    has_lines: bool,
    start: Start,
    /// `false` if the folder is known to have no rotated files of this output.
    pub(in crate::cli) may_be_rotated: bool,
}

impl FileOptions {
    pub(in crate::cli) fn of(args: &Subscribe) -> Self {
        Self { has_lines: args.may_write_lines(), start: args.start(), may_be_rotated: true }
    }
}

/// Appends to a file, and waits while its disk is full.
pub(in crate::cli) struct FileTarget {
    file: OutputFile<DiskFolder>,
    path: PathBuf,
    track: TrackName,
    problems: ProblemReporter,
    is_full: bool,
}

impl FileTarget {
    /// Opens the output at `path`. Its position lies beside it, hidden from the patterns of logrotate, unless it is named. Also
    /// returns the position to resume from; `None` if `--from` decides.
    pub(in crate::cli) fn open(
        path: &Path,
        position: Option<&Path>,
        track: &TrackName,
        options: FileOptions,
        problems: &ProblemReporter,
    ) -> Outcome<(Self, Option<Position>)> {
        let unusable = |error: io::Error| cannot_use(path, "an output", &error);
        if path.is_dir() {
            let hint =
                format!("name a file, or follow all tracks below a prefix: banyan subscribe {track}/ --output FOLDER");
            return Err(Failure::usage(format!("{} is a folder", path.display()), hint));
        }
        let (folder, name) = DiskFolder::of(path).map_err(unusable)?;
        let position = position.map_or_else(|| path.with_file_name(format!(".{name}.position")), Path::to_owned);
        let checkpoint = DiskFile::lock(&position).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => in_use(&position),
            _ => cannot_use(&position, "a position file", &error),
        })?;
        let opened = OutputFile::open(folder, &name, checkpoint, track, options.has_lines, options.may_be_rotated);
        let mut file = opened.map_err(|error| {
            cannot_use(path, &format!("an output with the position {}", position.display()), &error)
        })?;
        let mut start = file.position();
        if let Some(copy) = file.damaged_copy() {
            start = Some(after_damage(&position, Path::new(copy), track, problems));
        } else if options.start != Start::Oldest {
            file.expect_only_new().map_err(unusable)?;
        } else if file.lacks_checkpoint() {
            let (path, position) = (path.display(), position.display());
            let text = format!(
                "{path} already has lines, but there is no position in {position}; its last lines are not repeated, \
                 but others may be duplicated"
            );
            problems.warning(track, &text);
            start = Some(Position::FIRST);
        }
        let target =
            Self { file, path: path.to_owned(), track: track.clone(), problems: problems.clone(), is_full: false };
        Ok((target, start))
    }

    /// Returns whether `result` is a success. A full disk is not an error, and is reported when it begins and ends.
    fn has_room(&mut self, result: io::Result<()>) -> io::Result<bool> {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        match result {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge) => {
                self.is_full = true;
                let text = format!("cannot write {}: {error}; waiting for disk space", self.path.display());
                self.problems.stuck(
                    &self.track,
                    &text,
                    "free some space on that disk; the lines are retained in the feed meanwhile",
                );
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

    fn digest(&self) -> Option<Digest> {
        self.file.digest()
    }

    fn overlap(&mut self, count: u64) -> Option<Overlap> {
        // A file that cannot be read back gets the lines twice, of which the publisher has warned.
        self.file.overlap(count).ok()?
    }

    fn write(&mut self, batch: &Batch, reports: &Reports) -> io::Result<bool> {
        let appended = self.file.append(&batch.bytes, batch.position());
        if !self.has_room(appended)? {
            return Ok(false);
        }
        if batch.position().is_some() {
            self.file.set_digest(batch.digest);
        }
        if !batch.bytes.is_empty() && std::mem::take(&mut self.is_full) {
            self.problems.end(&self.track);
            eprintln!("{} has free space again", self.path.display());
        }
        if self.file.is_checkpoint_due() {
            self.commit()?;
        }
        reports.written.send_replace(batch.objects);
        Ok(true)
    }

    fn commits_after(&self, batch: &Batch) -> bool {
        self.file.is_checkpoint_due_after(batch.bytes.len())
    }

    fn has_uncommitted(&self) -> bool {
        self.file.is_checkpoint_outdated()
    }

    fn commit(&mut self) -> io::Result<()> {
        self.file.save_checkpoint()
    }

    fn reopen(&mut self) -> io::Result<()> {
        let reopened = self.file.reopen_if_moved();
        self.has_room(reopened).map(drop)
    }

    fn finish(&mut self, result: io::Result<()>) -> Outcome<bool> {
        result
            .and_then(|()| if self.file.is_checkpoint_outdated() { self.file.save_checkpoint() } else { Ok(()) })
            .map(|()| true)
            .map_err(|error| {
                let message = format!("cannot write {}: {error}", self.path.display());
                Failure::internal(message, "the next run resumes where the file ends")
            })
    }
}

/// A track's name as a part of a file's name. No track has a `+`, so two tracks never share it, and it names no folder.
pub(in crate::cli) fn file_stem(track: &str) -> String {
    track.replace('/', "+")
}
