//! The file of last values in the data directory; [`journal`] has its format.
//!
//! A value is written to the file before its `put` returns, so it survives a crash of the process. The file is synced
//! within a second, to survive power cuts. When most of the file is outdated, a new one replaces it atomically.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use banyan_topics::{Message, TopicError, journal};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

use super::Hub;
use crate::{
    net::types::BuildError,
    platform::files::{private, write_private},
};

/// The file is rewritten when its size exceeds twice the size after the last rewrite, plus this many bytes.
const SLACK_BYTES: u64 = 1 << 20;
/// Maximum size of the file, in bytes. A valid file stays below 200 MiB even with every limit reached.
const FILE_BYTES_MAX: u64 = 512 << 20;
/// Maximum delay before a written value is synced; also the delay before a retry after a failure.
const SYNC_DELAY: Duration = Duration::from_secs(1);

/// The outcome of the last save.
#[derive(Debug, Clone, Default)]
pub(super) struct Saved {
    /// The number of changes of last values that the save covers; see [`banyan_topics::Topics::value_mark`].
    mark: u64,
    error: Option<String>,
}

#[derive(Debug)]
pub(super) struct Store {
    path: PathBuf,
    /// The open file. `None` until the first rewrite. Also `None` after a failure, since the file may then end within a
    /// record.
    file: Option<File>,
    bytes: u64,
    rewrite_at: u64,
}

impl Store {
    pub(super) fn open(data_dir: &Path) -> Result<(Self, Vec<Arc<Message>>), BuildError> {
        let path = data_dir.join("values");
        let values = Self::read(&path).map_err(|source| BuildError::DataDir { path: path.clone(), source })?;
        Ok((Self { path, file: None, bytes: 0, rewrite_at: 0 }, values))
    }

    fn read(path: &Path) -> io::Result<Vec<Arc<Message>>> {
        let mut bytes = Vec::new();
        match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => file?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?,
        };
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::other("it has more than 512 MiB, so it is no file of last values"));
        }
        let loaded = journal::load(&bytes).map_err(io::Error::other)?;
        if loaded.damaged {
            let copy = path.with_extension("damaged");
            fs::copy(path, &copy)?;
            let values = loaded.values.len();
            tracing::warn!(copy = %copy.display(), values, "the file of last values is damaged; its readable values are used");
        }
        Ok(loaded.values)
    }

    fn save(&mut self, values: &[Arc<Message>], is_all: bool) -> io::Result<()> {
        let mut bytes = if is_all { journal::HEADER.to_vec() } else { Vec::new() };
        values.iter().for_each(|value| journal::append(value, &mut bytes));
        // Windows cannot replace an open file, so the file is closed before a rewrite.
        if let Some(mut file) = self.file.take().filter(|_| !is_all) {
            file.write_all(&bytes)?;
            (self.file, self.bytes) = (Some(file), self.bytes + bytes.len() as u64);
            return Ok(());
        }
        write_private(&self.path, &bytes)?;
        self.file = Some(private().append(true).open(&self.path)?);
        (self.bytes, self.rewrite_at) = (bytes.len() as u64, 2 * bytes.len() as u64 + SLACK_BYTES);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file = self.file.take().map(|file| file.sync_data().map(|()| file)).transpose()?;
        Ok(())
    }

    /// Saves changed values until the node has left.
    pub(super) async fn run(mut self, hub: Arc<Hub>, saved: watch::Sender<Saved>) {
        let mut sync_at: Option<Instant> = None;
        loop {
            let has_failed = saved.borrow().error.is_some();
            tokio::select! {
                () = hub.unsaved.notified(), if !has_failed => {}
                () = sleep_until(sync_at.unwrap_or_else(Instant::now)), if sync_at.is_some() => {}
                () = hub.stopped.cancelled() => {}
            }
            let is_last = hub.stopped.is_cancelled();
            let syncs = sync_at.take_if(|at| is_last || *at <= Instant::now()).is_some() || is_last;
            let rewrites = self.file.is_none() || self.bytes > self.rewrite_at;
            let (batch, mark) = hub.with(|topics, _| {
                ((has_failed || topics.has_unsaved()).then(|| topics.take_unsaved(rewrites)), topics.value_mark())
            });
            let writes = batch.is_some();
            let work = spawn_blocking(move || {
                let written = batch.map_or(Ok(()), |(values, is_all)| self.save(&values, is_all));
                let result = written.and_then(|()| if syncs { self.sync() } else { Ok(()) });
                (self, result)
            });
            let Ok((store, result)) = work.await else { return };
            self = store;
            let error = result.err().map(|error| format!("{}: {error}", self.path.display()));
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                tracing::warn!(error, "cannot store last values; they are kept in memory, and it is tried again");
            }
            if (writes && !syncs) || error.is_some() {
                sync_at.get_or_insert(Instant::now() + SYNC_DELAY);
            }
            saved.send_replace(Saved { mark, error });
            if is_last {
                return;
            }
        }
    }
}

impl Hub {
    /// Waits until the last values up to `mark` are in the file. Returns at once without a data directory.
    pub(crate) async fn saved(&self, mark: u64) -> Result<(), TopicError> {
        let Some(mut saved) = self.saved.clone() else { return Ok(()) };
        self.unsaved.notify_one();
        let saved = saved.wait_for(|saved| saved.mark >= mark || saved.error.is_some()).await;
        saved.map_err(|_| TopicError::Shutdown)?.error.clone().map_or(Ok(()), |error| Err(TopicError::NotSaved(error)))
    }
}
