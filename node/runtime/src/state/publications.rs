//! The file `publications` of the data directory, which holds the node's [`Register`].

use std::{
    io::{self, Write},
    path::PathBuf,
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::unstable::history::{REGISTERED_MAX, Register};
use banyan_system::{
    logging, now_ms,
    platform::files::{private, write_private},
};

use super::data_dir::{DataDir, read_dispensable};
use crate::data::line::{Line, SharedTrack};

/// A file with this many lines is written anew, without the lines that later ones have replaced.
const LINES_MAX: usize = 2 * REGISTERED_MAX;
/// Read limit, in bytes. The largest valid file has less than 3 MiB.
const BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The register of a node, and its file. Lines are appended without a sync, so a power cut may cost the newest ones.
#[derive(Debug, Default)]
pub(crate) struct Publications {
    register: Register,
    /// `None` for a node without a data directory.
    path: Option<PathBuf>,
    /// The number of lines in the file; `None` if its last line may be cut off, so that none can be appended.
    lines: Option<usize>,
    has_failed: bool,
}

impl Publications {
    /// Reads the register of `dir`. A missing or unreadable file gives an empty one.
    pub(crate) fn load(dir: Option<&DataDir>) -> Self {
        let Some(dir) = dir else { return Self::default() };
        let path = dir.path().join("publications");
        let text = read_dispensable(&path, BYTES_MAX, "the list of earlier publications");
        let lines = if text.is_empty() || text.ends_with('\n') { Some(text.lines().count()) } else { None };
        Self { register: Register::parse(&text), path: Some(path), lines, has_failed: false }
    }

    pub(crate) const fn register(&self) -> &Register {
        &self.register
    }

    /// Enters a publication that began `age` ago, and tells its track of the earlier ones.
    pub(crate) fn begin(&mut self, now: Instant, track: &TrackName, shared: &SharedTrack, epoch: u64, age: Duration) {
        self.register.recall(now, now_ms(), track, epoch, &mut shared.lock().epochs);
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let text = self.register.note_beginning(track, epoch, now_ms().saturating_sub(age_ms));
        self.store(&text);
    }

    /// Enters the end of a publication, if it has ended.
    pub(crate) fn end(&mut self, track: &TrackName, line: &Line) {
        let text = self.register.note_end(track, line.epoch, &line.lock());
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
        let Some(path) = &self.path else { return Ok(()) };
        match self.lines.take() {
            Some(lines) if lines < LINES_MAX => {
                private().create(true).append(true).open(path)?.write_all(text.as_bytes())?;
                self.lines = Some(lines + 1);
            }
            _ => {
                let whole = self.register.to_string();
                write_private(path, whole.as_bytes())?;
                self.lines = Some(whole.lines().count());
            }
        }
        Ok(())
    }
}
