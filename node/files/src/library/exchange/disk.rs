//! The disk side of a download: decodes and verifies pieces, writes them, and syncs them.
//!
//! The download's task owns the state, and only hands out work. Pieces are verified in tasks of their own and written on
//! blocking threads, while another thread syncs. Verifying has a stage of its own so that a stalled disk does not hold up
//! the pieces that are [in transit](super::cut_through).

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use banyan_library::{
    PieceWrite, Synced, Verified, Written,
    download::Input,
    transaction::{self, TransactionError},
    write_mode::{WriteMode, WriteModes},
};
use banyan_system::{lock, spawn, spawn_blocking};
use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use super::{cut_through::Received, encoded::Codec, fetcher::Sink};
use crate::{
    fs_store::FsStore,
    library::{error::LibraryError, meters::Stage, packages::Partial},
    parallel,
};

/// A thread writes at most this many bytes, or this many extents, before the download hears of them.
const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
const BATCH_EXTENTS_MAX: usize = 256;
/// The number of threads that write directly. They mostly wait for the disk, so it does not depend on the cores.
const DIRECT_WRITERS: usize = 8;

/// A download on this machine's disk.
pub(crate) type DiskDownload = transaction::Download<FsStore>;

/// A verified piece, and its write.
type Queued = (Received, PieceWrite<FsStore, Bytes>);

/// The pieces on their way to the disk. The download's window bounds their size.
pub(crate) struct Disk {
    codec: Codec,
    download: DiskDownload,
    partial: Arc<Partial>,
    /// Whether peers are expected to read the pieces.
    is_read: bool,
    queue: VecDeque<Queued>,
    /// The size of the pieces in the queue and with the writers.
    unwritten_bytes: u64,
    modes: WriteModes,
    /// The threads that are writing, by a number of their own: the mode of each, and its files.
    writers: BTreeMap<u64, (WriteMode, Vec<usize>)>,
    is_syncing: bool,
    working: FuturesUnordered<BoxFuture<'static, Done>>,
    results: Vec<Input>,
}

/// Finished work.
enum Done {
    Verified(Received, Option<Verified<Bytes>>),
    /// The number of the writer, the bytes that it was given, and its pieces.
    Written(u64, u64, Vec<(Received, Result<Written, TransactionError>)>),
    Synced(Result<Synced<FsStore>, TransactionError>),
}

impl Sink for Disk {
    fn store(&mut self, mut received: Received) {
        let (manifest, codec) = (Arc::clone(self.download.manifest()), self.codec.clone());
        let verify = async move {
            let verified = received.verify(&manifest, &codec);
            Done::Verified(received, verified)
        };
        self.working.push(Box::pin(spawn(verify).then(joined)));
    }

    /// Fails if the disk is full or fails. Call [`Self::finish`] then, too.
    async fn results(&mut self) -> Result<Vec<Input>, LibraryError> {
        loop {
            while let Some(Some(done)) = self.working.next().now_or_never() {
                self.on_done(done)?;
            }
            self.start_writes();
            if !self.is_syncing && self.download.is_checkpoint_due(Instant::now().into_std()) {
                self.start_checkpoint()?;
            }
            if !self.results.is_empty() {
                return Ok(std::mem::take(&mut self.results));
            }
            let due = self.download.poll_timeout().filter(|_| !self.is_syncing);
            tokio::select! {
                Some(done) = self.working.next() => self.on_done(done)?,
                () = sleep_until(due.map_or_else(Instant::now, Instant::from)), if due.is_some() => {}
                else => std::future::pending().await,
            }
        }
    }
}

impl Disk {
    /// `is_read` says that peers are expected to fetch the pieces from this node.
    pub(super) fn new(codec: Codec, download: DiskDownload, partial: Arc<Partial>, is_read: bool) -> Self {
        Self {
            codec,
            download,
            partial,
            is_read,
            queue: VecDeque::new(),
            unwritten_bytes: 0,
            modes: WriteModes::default(),
            writers: BTreeMap::new(),
            is_syncing: false,
            working: FuturesUnordered::new(),
            results: Vec::new(),
        }
    }

    /// Waits until all queued pieces are written and synced, and returns the download. No thread works on it afterwards.
    pub(crate) async fn finish(mut self) -> Result<DiskDownload, LibraryError> {
        let drained = self.drain().await;
        // What was written before the disk filled up is worth keeping.
        let begun = self.start_checkpoint();
        drained.and(begun).and(self.drain().await).map(|()| self.download)
    }

    /// Waits for all work. Returns its first error.
    async fn drain(&mut self) -> Result<(), LibraryError> {
        let mut result = Ok(());
        loop {
            self.start_writes();
            let Some(done) = self.working.next().await else { return result };
            result = result.and(self.on_done(done));
        }
    }

    fn start_writes(&mut self) {
        let mode = self.modes.mode(self.unwritten_bytes);
        while self.writers.len() < if mode == WriteMode::Direct { DIRECT_WRITERS } else { parallel::threads() } {
            let (batch, bytes) = self.take_batch(mode);
            if batch.is_empty() {
                return;
            }
            let writer = self.writers.last_key_value().map_or(0, |(last, _)| last + 1);
            self.writers.insert(writer, (mode, batch.iter().map(|(_, write)| first_file(write)).collect()));
            let meters = Arc::clone(&self.codec.meters);
            let write = move || {
                let written = batch.into_iter().map(|(received, write)| (received, write.run(mode)));
                Done::Written(writer, bytes, meters.time(Stage::Write, || written.collect()))
            };
            self.working.push(Box::pin(spawn_blocking(write).then(joined)));
        }
    }

    /// Dequeues the oldest writes that can begin in `mode`. Returns them with their size.
    fn take_batch(&mut self, mode: WriteMode) -> (Vec<Queued>, u64) {
        // Through the cache, a second writer would only wait for the kernel's lock on the file. And the two modes must not
        // meet in one file, or the cache might keep stale pages.
        let excluding = self.writers.values().filter(|(other, _)| [mode, *other].contains(&WriteMode::Cached));
        let busy_files: Vec<usize> = excluding.flat_map(|(_, files)| files).copied().collect();
        let (mut batch, mut bytes, mut extents, mut index) = (Vec::new(), 0, 0, 0);
        while bytes < BATCH_BYTES_MAX
            && extents < BATCH_EXTENTS_MAX
            && let Some((_, write)) = self.queue.get(index)
        {
            if busy_files.contains(&first_file(write)) {
                index += 1;
            } else {
                bytes += bytes_of(write);
                extents += write.locations().len();
                batch.extend(self.queue.remove(index));
            }
        }
        (batch, bytes)
    }

    fn start_checkpoint(&mut self) -> Result<(), LibraryError> {
        let step = self.download.begin_checkpoint(self.is_read)?;
        self.is_syncing = true;
        let meters = Arc::clone(&self.codec.meters);
        let sync = move || Done::Synced(meters.time(Stage::Write, || step.run()));
        self.working.push(Box::pin(spawn_blocking(sync).then(joined)));
        Ok(())
    }

    fn on_done(&mut self, done: Done) -> Result<(), LibraryError> {
        match done {
            Done::Verified(Received { source, selection, .. }, None) => {
                self.results.push(Input::Corrupt { source, piece: selection.piece });
            }
            Done::Verified(received, Some(verified)) => {
                let write = self.download.begin_write(verified)?;
                self.unwritten_bytes += bytes_of(&write);
                self.queue.push_back((received, write));
            }
            Done::Written(writer, bytes, batch) => {
                if let Some((mode, _)) = self.writers.remove(&writer) {
                    self.unwritten_bytes -= bytes;
                    self.modes.on_written(Instant::now().into_std(), (mode, bytes), self.unwritten_bytes);
                }
                self.on_written(batch)?;
            }
            Done::Synced(result) => {
                self.is_syncing = false;
                self.download.end_checkpoint(result)?;
            }
        }
        Ok(())
    }

    fn on_written(
        &mut self,
        batch: Vec<(Received, Result<Written, TransactionError>)>,
    ) -> Result<(), TransactionError> {
        let (now, mut result) = (Instant::now().into_std(), Ok(()));
        for (received, written) in batch {
            match written {
                Ok(written) => {
                    self.download.end_write(now, written);
                    self.on_stored(received);
                }
                Err(error) => result = Err(error),
            }
        }
        result
    }

    fn on_stored(&mut self, received: Received) {
        let (source, piece) = (received.source, received.selection.piece);
        // In this order: peers must find the piece on the disk before it is dropped from memory.
        if !self.partial.deferred.contains(piece) {
            lock(&self.partial.have).insert(piece);
        }
        drop(received);
        self.results.push(Input::Stored { source, piece });
    }
}

/// The index of the first file that `write` goes to. A piece that has several files shares none of them with another piece.
fn first_file(write: &PieceWrite<FsStore, Bytes>) -> usize {
    write.locations().next().map_or(0, |at| at.file)
}

fn bytes_of(write: &PieceWrite<FsStore, Bytes>) -> u64 {
    write.locations().map(|at| u64::from(at.bytes)).sum()
}

/// The result of a task or thread. It has none only if the runtime is shutting down, which then drops the caller too.
async fn joined(result: Result<Done, tokio::task::JoinError>) -> Done {
    match result.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path, time::Duration};

    use banyan_library::{
        compression::Level,
        journal::CHECKPOINT_AFTER,
        piece::{PIECE_BYTES, Piece, Selection},
        version_file::Title,
    };
    use tokio::time::timeout;

    use super::*;
    use crate::library::{
        exchange::{
            encoded::Encoded,
            samples::{self, ONE, VERSION_FILE_TEXT},
        },
        packages::Root,
    };

    fn open(folder: &Path, content: &[u8]) -> Disk {
        let ((root, _), manifest) = (Root::open(folder).expect("opens"), samples::manifest(content));
        let download = root.library.download("p", Arc::clone(&manifest)).expect("begins");
        let partial = Partial {
            root,
            folder: "p".to_owned(),
            title: Title::new("p", "1").expect("valid"),
            deferred: manifest.pieces_with([]),
            have: manifest.whole_pieces(download.have()).into(),
            manifest,
            authors: Vec::new(),
            attributes: None,
            in_place: Default::default(),
        };
        Disk::new(Default::default(), download, Arc::new(partial), true)
    }

    fn received(piece: u32, bytes: &[u8]) -> Received {
        let Encoded { format, segments } = Encoded::new(Bytes::copy_from_slice(bytes), Level::FASTEST);
        let segments = segments.concat().chunks(128 * 1024).map(Bytes::copy_from_slice).collect();
        Received {
            source: ONE,
            selection: Selection::whole(Piece(piece)),
            encoded: Encoded { format, segments },
            attempt: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_piece_is_in_the_journal_two_seconds_after_its_write_and_not_before() {
        for (waited, durable) in
            [(CHECKPOINT_AFTER - Duration::from_millis(2), 0), (CHECKPOINT_AFTER + Duration::from_millis(2), 1)]
        {
            let (folder, content) =
                (tempfile::tempdir().expect("a folder"), samples::content(2 * PIECE_BYTES as usize));
            let mut disk = open(folder.path(), &content);
            disk.store(received(1, &content[PIECE_BYTES as usize..]));
            assert_eq!(disk.results().await, Ok(vec![Input::Stored { source: ONE, piece: Piece(1) }]));
            assert!(timeout(waited, disk.results()).await.is_err());
            drop(disk);
            assert_eq!(open(folder.path(), &content).download.have().count(), durable);
        }
    }

    #[tokio::test]
    async fn pieces_in_any_order_make_the_file_and_a_wrong_one_is_never_written() {
        let (folder, mut content) =
            (tempfile::tempdir().expect("a folder"), samples::content(9 * PIECE_BYTES as usize + 5));
        content[100_000..3_000_000].fill(0);
        let mut disk = open(folder.path(), &content);
        disk.store(received(1, &vec![1; PIECE_BYTES as usize]));
        assert_eq!(disk.results().await, Ok(vec![Input::Corrupt { source: ONE, piece: Piece(1) }]));
        let mut pieces: Vec<(&[u8], u32)> =
            content.chunks(PIECE_BYTES as usize).chain([VERSION_FILE_TEXT]).zip(0..).collect();
        fastrand::shuffle(&mut pieces);
        for (bytes, piece) in pieces {
            disk.store(received(piece, bytes));
        }
        disk.finish()
            .await
            .expect("is written")
            .commit("p", Vec::new(), None, &Default::default())
            .expect("is complete");
        assert!(fs::read(folder.path().join("p/file")).expect("is there") == content);
    }
}
