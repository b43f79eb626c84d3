//! The disk side of a download: one thread that verifies pieces, writes them and syncs them.

use std::{
    sync::{Arc, mpsc as blocking},
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    download::Input,
    piece::Piece,
    transaction::{self, TransactionError},
};
use banyan_system::{BlockingHandle, lock, logging};
use tokio::sync::mpsc;

use super::Transfers;
use crate::{
    fs_store::FsStore,
    library::{error::LibraryError, packages::Partial},
};

/// Capacity of the queue of write results for the job. The disk thread blocks when the queue is full.
const WRITTEN_MAX: usize = 256;

/// A download on this machine's disk.
pub(crate) type DiskDownload = transaction::Download<FsStore>;

/// A piece to write, as (source, piece, bytes). The download's window bounds the number of queued writes.
type Write = (PeerId, Piece, Vec<u8>);

/// The result of writing a piece.
#[derive(Debug)]
pub(crate) enum Written {
    Input(Input),
    /// A fatal error: the disk thread has stopped.
    Failed(LibraryError),
}

/// A handle to the disk thread.
#[derive(Debug)]
pub(crate) struct Disk {
    writes: blocking::Sender<Write>,
    thread: BlockingHandle<Result<DiskDownload, LibraryError>>,
}

impl Disk {
    /// Starts the thread. `is_alone` says that no peer is expected to fetch the pieces from this node.
    pub(crate) fn start(
        transfers: &Arc<Transfers>,
        download: DiskDownload,
        partial: Arc<Partial>,
        is_alone: bool,
    ) -> (Self, mpsc::Receiver<Written>) {
        let (writes, queue) = blocking::channel();
        let (written, done) = mpsc::channel(WRITTEN_MAX);
        let running = Arc::clone(transfers);
        let thread =
            transfers.cx.spawn_blocking(move || run(&running, download, (&partial, is_alone), &queue, &written));
        (Self { writes, thread }, done)
    }

    /// Queues a piece to be verified and written.
    pub(crate) fn write(&self, source: PeerId, piece: Piece, bytes: Vec<u8>) {
        // If the thread has ended, it has already reported its error.
        let _ = self.writes.send((source, piece, bytes));
    }

    /// Waits until all queued pieces are written and synced, and returns the download.
    pub(crate) async fn finish(self) -> Result<DiskDownload, LibraryError> {
        drop(self.writes);
        self.thread.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}

fn run(
    transfers: &Transfers,
    mut download: DiskDownload,
    (partial, is_alone): (&Partial, bool),
    queue: &blocking::Receiver<Write>,
    written: &mpsc::Sender<Written>,
) -> Result<DiskDownload, LibraryError> {
    loop {
        let due = download.poll_timeout().map(|at| at.saturating_duration_since(Instant::now()));
        let write = match queue.recv_timeout(due.unwrap_or(Duration::from_secs(3600))) {
            Ok(write) => Some(write),
            Err(blocking::RecvTimeoutError::Timeout) => None,
            Err(blocking::RecvTimeoutError::Disconnected) => {
                download.checkpoint()?;
                return Ok(download);
            }
        };
        if let Some((source, piece, bytes)) = write {
            let input = match download.write_piece(Instant::now(), piece, &bytes) {
                Ok(_) => {
                    lock(&partial.have).insert(piece);
                    Input::Stored { source, piece }
                }
                Err(TransactionError::Piece(error)) => {
                    logging::warn!(%source, %error, "a source sent a wrong piece");
                    Input::Corrupt { source, piece }
                }
                Err(error) => return fail(error.into(), written),
            };
            transfers.buffers.give(bytes);
            let _ = written.blocking_send(Written::Input(input));
        }
        if download.is_checkpoint_due(Instant::now()) {
            if let Err(error) = download.checkpoint() {
                return fail(error.into(), written);
            }
            if is_alone {
                download.uncache();
            }
        }
    }
}

fn fail<T>(error: LibraryError, written: &mpsc::Sender<Written>) -> Result<T, LibraryError> {
    let _ = written.blocking_send(Written::Failed(error.clone()));
    Err(error)
}
