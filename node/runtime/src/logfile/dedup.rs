//! Deduplication for an output file that has lost its checkpoint. The feed restarts at its oldest line, and the lines that the
//! output already ends with are skipped.
//!
//! A *feed* is a track that outlives restarts, such as the lines of a log.

use std::io;

use super::{File, Folder, hash, rotated};

/// How far back the files are read, in bytes: twice the usual history, whose oldest line must be among them.
const REACH_BYTES: usize = 64 * 1024 * 1024;

/// The last lines of an output and its rotated files, which the feed is expected to deliver again.
#[derive(Debug)]
pub(super) struct TailDedup {
    /// The hashes of the lines. A collector may have lost the positions of hundreds of tracks at once.
    lines: Vec<u64>,
    /// The index of the line that the feed delivers next; `None` before its first.
    next: Option<usize>,
}

impl TailDedup {
    /// Reads the end of the output `name`; `None` if it has no lines.
    pub(super) fn read(folder: &impl Folder, name: &str) -> io::Result<Option<Self>> {
        let rotated = rotated::list(folder, name)?;
        let earlier = rotated.iter().rev().filter(|file| file.is_usual).map(|file| file.name.as_str());
        let (mut lines, mut room) = (Vec::new(), REACH_BYTES);
        for name in std::iter::once(name).chain(earlier) {
            let Ok(Some(mut file)) = folder.open(name) else { break };
            let is_gzip = name.ends_with(".gz");
            let start = if is_gzip { 0 } else { file.about()?.length.saturating_sub(room as u64) };
            let bytes = file.read_at(start, room)?;
            // The end of such a file was not reached.
            if is_gzip && bytes.len() == room {
                break;
            }
            let whole = bytes.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
            lines.extend(whole.rev().map(hash));
            room -= bytes.len();
            if room == 0 {
                break;
            }
        }
        lines.reverse();
        Ok(if lines.is_empty() { None } else { Some(Self { lines, next: None }) })
    }

    /// The hashes of the lines, the oldest first.
    pub(super) fn into_lines(self) -> Vec<u64> {
        self.lines
    }

    /// Compares the feed's next `bytes`. Returns how many of them the files have, and the index of the line after those.
    pub(super) fn compare(&self, bytes: &[u8]) -> (usize, usize) {
        let mut new = bytes.split_inclusive(|byte| *byte == b'\n').map(|line| (line.len(), hash(line))).peekable();
        let first = new.peek().map(|(_, hash)| *hash);
        // Use the last equal line: in a repetitive feed, an earlier match would make new lines look like duplicates.
        let found = self.next.or_else(|| self.lines.iter().rposition(|line| Some(*line) == first));
        let (mut known, mut next) = (0, found.unwrap_or(self.lines.len()));
        for (length, hash) in new {
            if self.lines.get(next) != Some(&hash) {
                break;
            }
            known += length;
            next += 1;
        }
        (known, next)
    }

    /// Continues at the line `next`; `None` if that is beyond the last.
    pub(super) fn advance(self, next: usize) -> Option<Self> {
        if next < self.lines.len() { Some(Self { next: Some(next), ..self }) } else { None }
    }
}
