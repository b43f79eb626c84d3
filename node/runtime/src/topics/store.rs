//! The on-disk store of last values (retained messages): an append-only log with compaction; [`journal`] has its format.
//!
//! The file also has the write-ahead log. Changes are written at once. If an acknowledgement waits for them, the file is synced
//! at once too, and what arrives meanwhile forms the next batch (group commit). Otherwise it is synced within a second, and
//! writing goes on meanwhile. With a save interval nobody waits, and the file is written and synced once in each interval.
//! When most of the file is outdated, a new one replaces it atomically.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use banyan_system::{logging, platform::files::private, spawn_blocking, state_file::StateFile};
use banyan_topics::{
    TopicError,
    journal::{self, Loaded, Record},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::Hub;
use crate::types::BuildError;

const NAME: &str = "values";
/// The file is rewritten when its size exceeds twice the size after the last rewrite, plus this many bytes.
const SLACK_BYTES: u64 = 1 << 20;
/// Maximum size of the file, in bytes. A valid file stays below 7 GiB even with the greatest limits reached.
const FILE_BYTES_MAX: u64 = 8 << 30;
/// Maximum delay before a written value is synced; also the delay before a retry after a failure.
const SYNC_DELAY: Duration = Duration::from_secs(1);

/// The outcome of the last save.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Saved {
    /// The number of changes that are synced, or need not be waited for; see [`banyan_topics::Topics::value_mark`].
    pub mark: u64,
    pub error: Option<String>,
}

/// The state of the file at startup. Until the file is intact, the save interval does not apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    Whole,
    Missing,
    /// It ends within a record, as after a power cut.
    Cut,
    /// With corrupt bytes.
    Damaged,
}

/// Whether a file lacks values that were acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lack {
    Certain,
    Possible,
}

#[derive(Debug)]
pub(super) struct Store {
    pub(super) path: PathBuf,
    found: Found,
    /// The open file. `None` until the first rewrite. Also `None` after a failure, since the file may then end within a
    /// record.
    file: Option<File>,
    bytes: u64,
    rewrite_at: u64,
}

impl Store {
    pub(super) fn open(data_dir: &Path) -> Result<(Self, Loaded), BuildError> {
        let path = data_dir.join(NAME);
        let (loaded, found) = Self::read(&path).map_err(|source| BuildError::DataDir { path: path.clone(), source })?;
        Ok((Self { path, found, file: None, bytes: 0, rewrite_at: 0 }, loaded))
    }

    fn read(path: &Path) -> io::Result<(Loaded, Found)> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((Loaded::default(), Found::Missing)),
            file => file?,
        };
        let metadata = file.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is not a file"));
        }
        let state_file = StateFile::new(path.to_owned(), FILE_BYTES_MAX);
        if metadata.len() > FILE_BYTES_MAX {
            drop(file);
            state_file.set_aside(&"it is larger than 8 GiB");
            return Ok((Loaded::default(), Found::Damaged));
        }
        // A worn card may fail in the middle. What was read until then is used.
        let mut bytes = Vec::new();
        let is_whole = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).is_ok();
        let loaded = journal::load(&bytes).map_err(io::Error::other)?;
        if loaded.damaged || !is_whole {
            state_file
                .set_copy_aside(&format!("only {} retained messages can be read, and are used", loaded.values.len()));
        } else if loaded.truncated {
            return Ok((loaded, Found::Cut));
        } else {
            return Ok((loaded, Found::Whole));
        }
        Ok((loaded, Found::Damaged))
    }

    /// Whether the file lacks acknowledged values. `noted_bytes` is its length in the [notes](super::writers) of the last run, if
    /// there are any: 0 unless that run saved everything and stopped gracefully.
    pub(super) fn lack(&mut self, noted_bytes: Option<u64>, interval: Option<Duration>) -> Option<Lack> {
        // A file that is cut between two records looks whole.
        if fs::metadata(&self.path).is_ok_and(|file| Some(file.len()) < noted_bytes) {
            self.found = Found::Damaged;
        }
        match self.found {
            Found::Damaged => Some(Lack::Certain),
            // Only the notes can tell whether there should be a file.
            Found::Missing => noted_bytes.map(|_| Lack::Certain),
            Found::Cut => Some(Lack::Possible),
            Found::Whole => (interval.is_some() && noted_bytes == Some(0)).then_some(Lack::Possible),
        }
    }

    /// Appends `records`, or replaces the file if they are the complete set. A new file is always synced, and an old one if
    /// `is_awaited` is set.
    fn save(&mut self, records: &[Record], is_all: bool, is_awaited: bool) -> io::Result<()> {
        let mut bytes = if is_all { journal::HEADER.to_vec() } else { Vec::new() };
        for record in records {
            record.append(&mut bytes);
        }
        // Windows cannot replace an open file, so the file is closed before a rewrite.
        if let Some(mut file) = self.file.take().filter(|_| !is_all) {
            // A part of a record would look like damage at the next start.
            file.write_all(&bytes).inspect_err(|_| drop(file.set_len(self.bytes)))?;
            if is_awaited {
                file.sync_data()?;
            }
            (self.file, self.bytes) = (Some(file), self.bytes + bytes.len() as u64);
            return Ok(());
        }
        StateFile::new(self.path.clone(), FILE_BYTES_MAX).write(&bytes)?;
        self.found = Found::Whole;
        self.file = Some(private().append(true).open(&self.path)?);
        (self.bytes, self.rewrite_at) = (bytes.len() as u64, 2 * bytes.len() as u64 + SLACK_BYTES);
        Ok(())
    }

    /// Begins to sync the file, on a thread of its own.
    fn sync(&self, syncs: &mut JoinSet<io::Result<()>>) {
        if let Some(file) = self.file.as_ref().map(File::try_clone) {
            syncs.spawn_blocking(move || file?.sync_data());
        }
    }

    /// Saves changed values until the node has left: at once, or at most once in each `interval`.
    pub(super) async fn run(mut self, hub: Arc<Hub>, saved: watch::Sender<Saved>, interval: Option<Duration>) {
        let (mut syncs, mut sync_at, mut save_at) = (JoinSet::new(), None, None);
        let at = |time: Option<Instant>| sleep_until(time.unwrap_or_else(Instant::now));
        loop {
            let has_failed = saved.borrow().error.is_some();
            let mut result = Ok(());
            tokio::select! {
                () = hub.unsaved.notified(), if save_at.is_none() => if let (Some(interval), Found::Whole) = (interval, self.found) {
                    save_at = Some(Instant::now() + interval);
                    continue;
                },
                () = at(save_at), if save_at.is_some() => {}
                () = at(sync_at), if sync_at.is_some() && syncs.is_empty() => {
                    sync_at = None;
                    self.sync(&mut syncs);
                    continue;
                }
                Some(synced) = syncs.join_next() => match synced {
                    Ok(Err(error)) => (self.file, result) = (None, Err(error)),
                    _ => continue,
                },
                () = hub.stopped.cancelled() => {}
            }
            let is_last = hub.stopped.is_cancelled();
            let rewrites = self.file.is_none() || self.bytes > self.rewrite_at;
            let is_awaited = hub.awaited.load(Ordering::Relaxed) > saved.borrow().mark && interval.is_none();
            let (batch, mark) = hub.with(|topics, _| {
                let is_due = result.is_ok() && (has_failed || is_awaited || topics.has_unsaved());
                (is_due.then(|| topics.take_unsaved(rewrites)), topics.value_mark())
            });
            let mut is_synced = is_last;
            if let Some((records, is_all)) = batch {
                let work = spawn_blocking(move || (self.save(&records, is_all, is_awaited), self));
                let Ok(done) = work.await else { return };
                (result, self) = done;
                if is_all || is_awaited {
                    is_synced = true;
                    sync_at = None;
                } else {
                    sync_at
                        .get_or_insert(Instant::now() + if interval.is_some() { Duration::ZERO } else { SYNC_DELAY });
                }
            }
            if is_last {
                sync_at.iter().for_each(|_| self.sync(&mut syncs));
                result = std::mem::take(&mut syncs).join_all().await.into_iter().fold(result, Result::and);
            }
            let error = result.err().map(|error| format!("{}: {error}", self.path.display()));
            match &error {
                Some(error) if is_last => {
                    drop(hub.lost_at_stop.set(format!("retained messages are not stored: {error}")))
                }
                Some(error) if !has_failed => {
                    logging::warn!(
                        error,
                        "cannot store retained or queued messages; keeping them in memory and retrying"
                    );
                }
                _ => {}
            }
            save_at = error.is_some().then(|| Instant::now() + SYNC_DELAY);
            let mark = match (&error, interval) {
                (None, None) if is_synced => mark,
                (None, Some(_)) => u64::MAX,
                (_, None) => saved.borrow().mark,
                (Some(_), Some(_)) => 0,
            };
            saved.send_replace(Saved { mark, error });
            if is_last {
                return;
            }
        }
    }
}

impl Hub {
    /// The outcomes of saves; `None` without a data directory.
    pub fn saves(&self) -> Option<watch::Receiver<Saved>> {
        self.saved.clone()
    }

    /// The length of the file once the node has stopped and saved for the last time; 0 if that has failed.
    pub(super) async fn final_values_bytes(&self) -> u64 {
        let (Some(mut saves), Some(data_dir)) = (self.saves(), &self.data_dir) else { return 0 };
        while saves.changed().await.is_ok() {}
        match fs::metadata(data_dir.join(NAME)) {
            Ok(file) if saves.borrow().error.is_none() => file.len(),
            _ => 0,
        }
    }

    /// Asks for the changes up to `mark` to be synced at once.
    pub fn request_sync(&self, mark: u64) {
        if self.awaited.load(Ordering::Relaxed) < mark {
            self.awaited.fetch_max(mark, Ordering::Relaxed);
            self.unsaved.notify_one();
        }
    }

    /// Waits until the changes up to `mark` are synced. Returns at once without a data directory.
    pub(crate) async fn saved(&self, mark: u64) -> Result<(), TopicError> {
        let Some(mut saved) = self.saves() else { return Ok(()) };
        self.request_sync(mark);
        let saved = saved.wait_for(|saved| saved.mark >= mark || saved.error.is_some()).await;
        saved.map_err(|_| TopicError::Shutdown)?.error.clone().map_or(Ok(()), |error| Err(TopicError::NotSaved(error)))
    }
}
