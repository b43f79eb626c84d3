//! The checkpoint (*journal*) of a log's publisher: a read offset for each file, and the mapping from line ids to file ranges.

use std::io;

use banyan_gossip::{TrackName, sort};
use serde::{Deserialize, Serialize};

use super::{
    File, FileId, Fingerprint,
    checkpoint_file::{CheckpointFile, Found},
    lines::{self, Next},
};
use crate::legacy;

/// Maximum number of stretches (runs of consecutive lines), of about 100 bytes each. Beyond it, old ones are merged, and then
/// forgotten.
const STRETCHES_MAX: usize = 4096;
/// This many of the newest files and stretches are written with every position. The others seldom change.
const RECENT: usize = 8;

/// The publication in which a log's lines are numbered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The publication's epoch.
    pub epoch: u64,
    /// When it began, as Unix time in milliseconds.
    pub began_ms: u64,
}

/// The content of the position file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Journal {
    pub(crate) publication: Option<Publication>,
    /// The epoch of the publication that was given up, and the id in it of this one's first line.
    pub(crate) repeats: Option<(u64, u64)>,
    /// The id of the next line.
    pub(crate) next: u64,
    /// Whether lines were lost unread, and no id has been [skipped](Journal::skip_id) for them yet.
    #[serde(default)]
    pub(crate) has_gap: bool,
    /// The file that last had the log's own name.
    pub(crate) current: Option<FileId>,
    /// Set until the folder is first scanned: files that were last written by this time precede the publication.
    pub(crate) earlier_until_ns: Option<u64>,
    /// The date of the newest rotated file that preceded the publication. No warning is needed if such a file cannot be read.
    pub(crate) earlier_ns: u64,
    /// The date of the newest rotated file at the last scan.
    pub(crate) rotated_ns: u64,
    /// The paths beside which the log's files have been found, apart from its own: a link's target, or logrotate's `olddir`.
    pub(crate) places: Vec<String>,
    /// The [shapes](super::names::shape) of the names under which they have been found.
    pub(crate) shapes: Vec<String>,
    /// The number of files that were ever added.
    pub(crate) entered: u64,
    /// The files that exist, the oldest first.
    pub(crate) files: Vec<FileEntry>,
    /// The lines that can be read again, the oldest first. The last one has the id before `next`.
    pub(crate) stretches: Vec<Stretch>,
}

/// A file of the log. It stays the same entry when it is renamed, copied away or compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEntry {
    pub(crate) key: u64,
    pub(crate) role: Role,
    /// The file that last had this content.
    pub(crate) id: FileId,
    /// The fingerprint after the first line.
    pub(crate) head: Fingerprint,
    /// A fingerprint of the file's content when it was added, which distinguishes unread files with equal headers.
    pub(crate) sample: Fingerprint,
    /// The offset up to which the file is read.
    pub(crate) end: Fingerprint,
    /// The file's modification time while only its first line is known. It tells files with equal content apart.
    #[serde(default)]
    pub(crate) modified_ns: u64,
    /// Whether the file has been read to its end since it lost the log's name.
    pub(crate) is_done: bool,
    /// Whether the log was truncated after this content, so that its last line may continue in the next file.
    pub(crate) is_cut: bool,
    /// Whether the user was warned that its last line is incomplete.
    pub(crate) is_torn: bool,
}

impl FileEntry {
    /// Whether `file` has all that is known of this content. A compressed file is only read forwards.
    pub(super) fn is_in(&self, file: &mut impl File) -> bool {
        let mut fingerprints = [self.head, self.sample, self.end];
        sort::by_key(&mut fingerprints, |fingerprint| fingerprint.end());
        fingerprints.into_iter().all(|fingerprint| fingerprint.is_in(file))
    }

    /// The length of the content that is known.
    pub(super) fn length(&self) -> u64 {
        self.sample.end().max(self.end.end())
    }

    /// Whether only the first line is known, which may be a header that all files have.
    pub(super) fn is_header_only(&self) -> bool {
        self.length() <= self.head.end()
    }

    /// Whether no line has been read.
    pub(super) const fn is_unread(&self) -> bool {
        self.end.end() < self.head.end()
    }
}

/// A file's role in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// It is read for as long as it grows.
    Part,
    /// It was there before the publication, and is not read.
    Earlier,
    /// It is a copy of a part, made by hand or by a rotation that has not truncated the log yet.
    Copy,
}

/// A run of consecutive published lines in one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stretch {
    /// The [`FileEntry::key`] of the file; 0 if no file has the lines.
    pub(crate) file: u64,
    pub(crate) lines: u64,
    pub(crate) start: u64,
    pub(crate) end: Fingerprint,
    /// Whether the first line began in the stretch before: a truncation has come in the middle of it.
    pub(crate) joins: bool,
}

impl Stretch {
    pub(super) const fn bytes(&self) -> u64 {
        self.end.end().saturating_sub(self.start)
    }
}

impl Journal {
    /// Makes the entry for a file that was not known. The caller puts it into `files`.
    pub(crate) const fn new_entry(
        &mut self,
        role: Role,
        id: FileId,
        [head, sample, end]: [Fingerprint; 3],
    ) -> FileEntry {
        self.entered += 1;
        let key = self.entered;
        FileEntry { key, role, id, head, sample, end, modified_ns: 0, is_done: false, is_cut: false, is_torn: false }
    }

    /// Numbers the lines of `stretch`. They extend the last stretch while that is shorter than `bytes_max`.
    pub(super) fn push(&mut self, stretch: Stretch, bytes_max: u64) {
        self.next += stretch.lines;
        append(&mut self.stretches, stretch, bytes_max);
        if self.stretches.len() > STRETCHES_MAX {
            let recent = self.stretches.split_off(STRETCHES_MAX / 2);
            for old in std::mem::take(&mut self.stretches) {
                append(&mut self.stretches, old, u64::MAX);
            }
            self.stretches.drain(..self.stretches.len().saturating_sub(STRETCHES_MAX / 4));
            self.stretches.extend(recent);
        }
    }

    /// Skips one id, so that every subscriber sees a gap there. The gap stands for an unknown number of lost lines.
    pub(super) fn skip_id(&mut self) {
        self.push(Stretch { file: 0, lines: 1, start: 0, end: Fingerprint::new(0, &[]), joins: false }, u64::MAX);
        self.has_gap = false;
    }

    /// Records that the entry `key` continues in `file`, which ends at `length`. The lines beyond that get a stretch without a
    /// file.
    pub(super) fn shorten(&mut self, key: u64, file: &mut impl File, length: u64) -> io::Result<()> {
        for index in (0..self.stretches.len()).rev() {
            let stretch = self.stretches[index];
            if stretch.file != key || stretch.end.end() <= length {
                continue;
            }
            let (mut kept, mut end) = (0, Fingerprint::of(file, stretch.start.min(length))?);
            while let Next::Lines(lines) = lines::read_after(file, end, length, &mut 0)? {
                (kept, end) = (kept + lines.count, lines.end);
            }
            self.stretches[index] =
                Stretch { file: 0, lines: stretch.lines.saturating_sub(kept), joins: false, ..stretch };
            if kept > 0 {
                self.stretches.insert(index, Stretch { lines: kept, end, ..stretch });
            }
        }
        Ok(())
    }

    /// Forgets the oldest stretches whose files are gone.
    pub(super) fn prune(&mut self) {
        let gone = self.stretches.iter().take_while(|it| self.files.iter().all(|file| file.key != it.file)).count();
        self.stretches.drain(..gone);
    }
}

fn append(stretches: &mut Vec<Stretch>, next: Stretch, bytes_max: u64) {
    match stretches.last_mut() {
        Some(last) if last.file == next.file && last.end.end() == next.start && last.bytes() < bytes_max => {
            last.lines += next.lines;
            last.end = next.end;
        }
        _ => stretches.push(next),
    }
}

/// The line of a position file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Checkpoint {
    /// What changes with every line. The rest of the [`Journal`] is the checkpoint's attachment.
    Recent {
        next: u64,
        files: Vec<FileEntry>,
        stretches: Vec<Stretch>,
    },
    Legacy(legacy::Position),
}

/// An open position file of a publisher.
#[derive(Debug)]
pub(super) struct JournalFile<F>(CheckpointFile<F>);

impl<F: File> JournalFile<F> {
    /// Reads the file.
    pub(super) fn open(file: F, track: &TrackName) -> io::Result<(Self, Found<Journal>)> {
        let (checkpoints, found) = CheckpointFile::open(file, track)?;
        let found = match found {
            Found::Checkpoint(Checkpoint::Legacy(position)) => Found::Checkpoint(position.into()),
            Found::Checkpoint(Checkpoint::Recent { next, files, stretches }) => {
                let mut journal: Journal = serde_json::from_slice(checkpoints.attachment())?;
                journal.next = next;
                journal.files.extend(files);
                journal.stretches.extend(stretches);
                Found::Checkpoint(journal)
            }
            Found::Nothing => Found::Nothing,
            Found::Plain(position) => Found::Plain(position),
            Found::Damage(copy) => Found::Damage(copy),
        };
        Ok((Self(checkpoints), found))
    }

    /// Writes `journal`, and waits until it is on the disk.
    pub(super) fn save(&mut self, journal: &Journal) -> io::Result<()> {
        let mut older = Journal { next: 0, ..journal.clone() };
        let files = older.files.split_off(older.files.len().saturating_sub(RECENT));
        let stretches = older.stretches.split_off(older.stretches.len().saturating_sub(RECENT));
        self.0.save_with(&Checkpoint::Recent { next: journal.next, files, stretches }, serde_json::to_vec(&older)?)
    }
}
