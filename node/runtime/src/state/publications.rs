//! The file `publications` of the data directory: an append-only log, with compaction, that holds the node's [`Register`].
//!
//! The register lists the node's publications by *epoch*, the number of one run of a track's publisher.

use std::{
    io::{self, Write},
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::relay::history::{REGISTERED_MAX, Register};
use banyan_system::{
    logging, now_ms,
    platform::files::private,
    state_file::{Loss, StateFile},
};

use super::data_dir::DataDir;
use crate::data::buffer::{SharedTrack, TrackBuffer};

/// A file with this many lines is compacted: rewritten without the lines that later ones have replaced.
const LINES_MAX: usize = 2 * REGISTERED_MAX;
/// Maximum size of the file, in bytes. The largest valid file has less than 3 MiB.
const BYTES_MAX: u64 = 4 * 1024 * 1024;
/// No line is longer, in bytes.
const LINE_BYTES_MAX: usize = 1024;

/// The register of a node, and its file. Lines are appended without a sync, so a power cut may cost the newest ones.
#[derive(Debug, Default)]
pub(crate) struct Publications {
    register: Register,
    /// `None` for a node without a data directory.
    file: Option<StateFile>,
    /// The number of lines in the file; `None` if its last line may be cut off, so that none can be appended.
    lines: Option<usize>,
    has_failed: bool,
}

impl Publications {
    /// Reads the register of `dir`. A damaged file is replaced by its readable lines.
    pub(crate) fn load(dir: Option<&DataDir>) -> Self {
        let Some(dir) = dir else { return Self::default() };
        let file = StateFile::new(dir.path().join("publications"), BYTES_MAX);
        let mut register = Register::default();
        let read = file.read(|bytes| {
            let text = String::from_utf8_lossy(bytes);
            register = Register::parse(&text);
            count_lines(&text)
        });
        let lines = match read {
            Ok(Some(lines)) => lines,
            Ok(None) => Some(0),
            Err(_) => None,
        };
        let mut publications = Self { register, file: Some(file), lines, has_failed: false };
        if matches!(read, Err(Loss::Damaged { .. })) {
            publications.store("");
        }
        publications
    }

    pub(crate) const fn register(&self) -> &Register {
        &self.register
    }

    /// Records a publication that began `age` ago, and tells its track of the earlier ones.
    pub(crate) fn begin(&mut self, now: Instant, track: &TrackName, shared: &SharedTrack, epoch: u64, age: Duration) {
        self.register.recall(now, now_ms(), track, epoch, &mut shared.lock().epochs);
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let text = self.register.note_beginning(track, epoch, now_ms().saturating_sub(age_ms));
        self.store(&text);
    }

    /// Records the end of a publication, if it has ended.
    pub(crate) fn end(&mut self, track: &TrackName, buffer: &TrackBuffer) {
        let text = self.register.note_end(track, buffer.epoch, &buffer.lock());
        if let Some(text) = text {
            self.store(&text);
        }
    }

    fn store(&mut self, text: &str) {
        match self.write(text) {
            Err(error) if !self.has_failed => {
                self.has_failed = true;
                logging::warn!(%error, "cannot store the list of publications; is the disk full?");
            }
            Err(_) => {}
            Ok(()) => self.has_failed = false,
        }
    }

    fn write(&mut self, text: &str) -> io::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        match self.lines.take() {
            Some(lines) if lines < LINES_MAX => {
                private().create(true).append(true).open(file.path())?.write_all(text.as_bytes())?;
                self.lines = Some(lines + 1);
            }
            _ => {
                let whole = self.register.to_string();
                file.write(whole.as_bytes())?;
                self.lines = Some(whole.lines().count());
            }
        }
        Ok(())
    }
}

/// The number of lines; `None` if the last is cut off. That is no damage: a power cut may leave a part of it, or zeros.
fn count_lines(text: &str) -> Result<Option<usize>, &'static str> {
    let mut count = 0;
    for line in text.split_inclusive('\n') {
        if !line.ends_with('\n') && line.trim_end_matches('\0').len() <= LINE_BYTES_MAX {
            return Ok(None);
        }
        if Register::parse(line).to_string().is_empty() {
            return Err("a line is malformed");
        }
        count += 1;
    }
    Ok(Some(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_line_is_damage_and_a_cut_one_is_not() {
        assert_eq!(count_lines(""), Ok(Some(0)));
        assert_eq!(count_lines("a 1 2\na 1 2 complete 3\n"), Ok(Some(2)));
        assert_eq!(count_lines("a 1 2\na 1\0\0"), Ok(None));
        assert!(count_lines("a 1\na 1 2\n").is_err());
    }
}
