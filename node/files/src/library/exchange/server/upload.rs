//! Sends one peer the pieces that it has asked for, and the other responses between them.
//!
//! A piece comes from the disk, or from memory if it is *in transit*: still arriving here, and forwarded at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use banyan_library::{
    download::RequestId,
    manifest::PackageId,
    piece::Piece,
    serve::{Output, Refused, Serve},
    wire::{Block, Request, Response},
};
use banyan_proto::streams::Batch;
use banyan_system::writing::{WriteError, write_batch};
use futures::AsyncWrite;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use super::{
    SessionError,
    blocks::{self, Part},
    sessions::SessionId,
};
use crate::library::{
    exchange::{
        Exchange,
        cut_through::{Forward, Prefix},
    },
    packages::{Held, Snapshot},
};

/// Maximum bytes read from disk and written to a peer in one batch. Serving one peer takes twice this much memory.
const BATCH_BYTES: u64 = 512 * 1024;
/// Initial and minimum size of a batch. A block is no larger than a batch, so a peer on a slow link sees steady progress.
const BATCH_BYTES_MIN: u64 = 16 * 1024;
/// Target time for writing a batch. The batch size shrinks if a write takes longer, and grows if a write takes less
/// than a quarter of this time. Batches are kept short because data in flight cannot be cancelled.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// Maximum number of blocks in a batch. Each may cost the opening of a file.
const BATCH_PARTS_MAX: usize = 1024;

/// The writing half of a session.
pub(crate) struct Upload {
    exchange: Arc<Exchange>,
    session: SessionId,
    /// The queue of the peer's requests.
    serve: Serve,
    /// What was taken from that queue, and has to wait until its bytes have arrived here.
    waiting: Option<Output>,
    /// The in-transit pieces among those that the peer has asked for.
    cut_through: BTreeMap<(RequestId, Piece), watch::Receiver<Prefix>>,
    /// The requests that were answered with `Gone`; their `End` is not sent. A batch that is being read has them.
    gone: BTreeSet<u64>,
    /// The next batch, while it is read from the disk.
    reading: Option<oneshot::Receiver<(Blocks, BTreeSet<u64>)>>,
    /// The next batch, once it is complete.
    ready: Option<Blocks>,
    batch_bytes: u64,
}

/// A batch of blocks.
struct Blocks {
    batch: Batch,
    /// The size of the blocks, with the zeros that are not sent.
    bytes: u64,
    /// The snapshot of this node that the first block belongs to, whose rate limit applies.
    snapshot: Option<Arc<Snapshot>>,
}

impl Upload {
    pub(crate) fn new(exchange: Arc<Exchange>, session: SessionId) -> Self {
        Self {
            exchange,
            session,
            serve: Serve::default(),
            waiting: None,
            cut_through: BTreeMap::new(),
            gone: BTreeSet::new(),
            reading: None,
            ready: None,
            batch_bytes: BATCH_BYTES_MIN,
        }
    }

    /// Serves the peer's `asks` for pieces, and writes the other `answers` ahead of them, until the stream fails.
    pub(crate) async fn run(
        mut self,
        mut stream: impl AsyncWrite + Unpin + Send,
        mut requests: mpsc::Receiver<Request>,
        mut answers: mpsc::Receiver<Vec<u8>>,
    ) -> Result<(), SessionError> {
        loop {
            if requests.is_empty() {
                self.prepare_batch();
            }
            tokio::select! {
                biased;
                Some(out) = answers.recv() => self.write_answer(&mut stream, out).await?,
                Some(request) = requests.recv() => {
                    if let Some(refusal) = self.handle(request)? {
                        let mut out = Vec::new();
                        refusal.put(&mut out);
                        self.write_answer(&mut stream, out).await?;
                    }
                }
                blocks = self.next_blocks() => {
                    if let Some(blocks) = blocks {
                        // The disk reads the next batch while this one is written.
                        self.prepare_batch();
                        self.write_blocks(&mut stream, blocks).await?;
                    }
                }
            }
        }
    }

    /// Queues or cancels pieces. Returns the answer to a request that is refused.
    fn handle(&mut self, request: Request) -> Result<Option<Response>, SessionError> {
        let refusal = match request {
            Request::Pieces { id, package, first, count } => {
                let end = first.checked_add(count).ok_or(SessionError::Invalid)?;
                self.queue(RequestId(id), package, first..end)?
            }
            Request::Cancel { id, piece } => {
                let cancelled = (RequestId(id), Piece(piece));
                self.serve.handle_cancel(cancelled.0, cancelled.1);
                self.cut_through.remove(&cancelled);
                self.waiting.take_if(
                    |it| matches!(it, Output::Block { request, piece, .. } if (*request, *piece) == cancelled),
                );
                None
            }
            _ => None,
        };
        self.note_progress(0);
        Ok(refusal)
    }

    fn queue(
        &mut self,
        id: RequestId,
        package: PackageId,
        pieces: Range<u32>,
    ) -> Result<Option<Response>, SessionError> {
        let held = self.exchange.packages.held(package).filter(|held| self.exchange.promises(held, pieces.clone()));
        let Some(held) = held else { return Ok(Some(Response::Gone { id: id.0 })) };
        let admitted = self.exchange.sessions.admit(self.session);
        match admitted.and_then(|()| self.serve.handle_request(id, held.manifest(), pieces.clone())) {
            Ok(()) => self.subscribe(id, package, pieces),
            Err(Refused::Busy(after)) => {
                return Ok(Some(Response::Busy { id: id.0, after_ms: after.as_millis() as u32 }));
            }
            Err(Refused::Invalid) => return Err(SessionError::Invalid),
        }
        Ok(None)
    }

    fn subscribe(&mut self, id: RequestId, package: PackageId, pieces: Range<u32>) {
        let cut_through =
            self.exchange.cut_through(package).map(|cut_through| cut_through.subscribe(pieces)).unwrap_or_default();
        self.cut_through.extend(cut_through.into_iter().map(|(piece, prefix)| ((id, piece), prefix)));
    }

    fn note_progress(&self, served_bytes: u64) {
        self.exchange.sessions.note(self.session, served_bytes, self.serve.queued_bytes());
    }

    /// Waits for the next batch. `None` if there may be one to prepare by now. Cancel-safe.
    async fn next_blocks(&mut self) -> Option<Blocks> {
        if let Some(reading) = &mut self.reading {
            let read = reading.await;
            self.reading = None;
            let (blocks, gone) = read.ok()?;
            self.gone = gone;
            return Some(blocks);
        }
        if self.ready.is_some() {
            return self.ready.take();
        }
        let Some(Output::Block { request, piece, .. }) = &self.waiting else { return std::future::pending().await };
        // A piece is abandoned or complete before its channel is dropped, so an error ends the wait too.
        let _ = self.cut_through.get_mut(&(*request, *piece))?.changed().await;
        None
    }

    /// Begins the next batch, unless there is one already or nothing can be sent.
    fn prepare_batch(&mut self) {
        if self.reading.is_some() || self.ready.is_some() {
            return;
        }
        let (parts, bytes) = self.take_parts();
        let first_read = parts.iter().find_map(|part| match part {
            Part::OnDisk(block, held, _) => Some((held.manifest().id(), Piece(block.piece))),
            _ => None,
        });
        let Some((package, piece)) = first_read else {
            if !parts.is_empty() {
                let batch = blocks::encode(parts, &mut self.gone, &self.exchange.buffers);
                self.ready = Some(Blocks { batch, bytes, snapshot: None });
            }
            return;
        };
        let (exchange, mut gone) = (Arc::clone(&self.exchange), std::mem::take(&mut self.gone));
        let (done, reading) = oneshot::channel();
        self.reading = Some(reading);
        self.exchange.cx.spawn(async move {
            exchange.packages.wait_while_moving(package, piece).await;
            let (snapshot, buffers) = (exchange.packages.snapshot(package), exchange.buffers.clone());
            let _turn = exchange.sessions.reads.acquire().await;
            let read = move || {
                let batch = blocks::encode(parts, &mut gone, &buffers);
                // The session may have ended.
                let _ = done.send((Blocks { batch, bytes, snapshot }, gone));
            };
            // A panic shows in the log, and the peer gives up the blocks that it lacks.
            let _ = exchange.cx.spawn_blocking(read).await;
        });
    }

    /// Dequeues the parts of a batch, up to the first byte that has not arrived here. Returns them with their size.
    fn take_parts(&mut self) -> (Vec<Part>, u64) {
        let (mut parts, mut total, mut held) = (Vec::new(), 0, None::<Held>);
        while total < self.batch_bytes
            && parts.len() < BATCH_PARTS_MAX
            && let Some(output) = self.waiting.take().or_else(|| self.serve.poll_output(self.batch_bytes))
        {
            let (request, manifest, piece, offset, bytes) = match output {
                Output::Block { request, manifest, piece, offset, bytes } => (request, manifest, piece, offset, bytes),
                Output::End { request } => {
                    parts.push(Part::End(request.0));
                    continue;
                }
            };
            if held.as_ref().is_none_or(|held| held.manifest().id() != manifest.id()) {
                held = self.exchange.packages.held(manifest.id());
            }
            let part = self.locate(Block { id: request.0, piece: piece.0, offset }, bytes, held.as_ref());
            let taken = match &part {
                Some(Part::InMemory(_, chunk)) => chunk.len() as u32,
                Some(_) => bytes,
                None => 0,
            };
            if taken < bytes {
                self.waiting =
                    Some(Output::Block { request, manifest, piece, offset: offset + taken, bytes: bytes - taken });
            } else if manifest.locate(piece).is_none_or(|at| offset + bytes == at.bytes) {
                self.cut_through.remove(&(request, piece));
            }
            let Some(part) = part else { break };
            total += u64::from(taken);
            parts.push(part);
        }
        (parts, total)
    }

    /// Where up to `bytes` bytes of `block` come from. `None` if they have yet to arrive.
    fn locate(&mut self, block: Block, bytes: u32, held: Option<&Held>) -> Option<Part> {
        let (key, pieces) = ((RequestId(block.id), Piece(block.piece)), block.piece..block.piece + 1);
        // The peer does not cancel a request that it was told is gone, so nothing may wait for the rest of it.
        let Some(held) = held.filter(|_| !self.gone.contains(&block.id)) else { return Some(Part::Gone(block.id)) };
        let mut found = self.read_cut_through(block, bytes);
        // Until its first byte is sent, a piece may come from a later attempt, or from the disk.
        if block.offset == 0 && matches!(found, Forward::Abandoned | Forward::FromDisk) {
            self.cut_through.remove(&key);
            if !held.has(pieces.clone()) {
                self.subscribe(key.0, held.manifest().id(), pieces.clone());
            }
            found = self.read_cut_through(block, bytes);
        }
        match found {
            Forward::Chunk(chunk) => Some(Part::InMemory(block, chunk)),
            Forward::NotYet => None,
            Forward::FromDisk if held.has(pieces) => Some(Part::OnDisk(block, held.clone(), bytes)),
            Forward::FromDisk | Forward::Abandoned => Some(Part::Gone(block.id)),
        }
    }

    fn read_cut_through(&mut self, Block { id, piece, offset }: Block, bytes: u32) -> Forward {
        match self.cut_through.get_mut(&(RequestId(id), Piece(piece))) {
            Some(prefix) => prefix.borrow_and_update().read(offset as usize, bytes as usize),
            None => Forward::FromDisk,
        }
    }

    async fn write_blocks(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin + Send),
        Blocks { batch, bytes, snapshot }: Blocks,
    ) -> Result<(), SessionError> {
        let (begun, wire_bytes) = (Instant::now(), batch.len() as u64);
        self.exchange.cx.pace.wait(bytes).await;
        if let Some(snapshot) = snapshot {
            snapshot.wait_for_rate(wire_bytes).await;
        }
        self.write(stream, batch).await?;
        self.note_progress(wire_bytes);
        if begun.elapsed() > BATCH_TIME {
            self.batch_bytes = (self.batch_bytes / 2).max(BATCH_BYTES_MIN);
        } else if bytes >= self.batch_bytes && begun.elapsed() < BATCH_TIME / 4 {
            self.batch_bytes = (self.batch_bytes * 2).min(BATCH_BYTES);
        }
        Ok(())
    }

    async fn write_answer(
        &self,
        stream: &mut (impl AsyncWrite + Unpin + Send),
        out: Vec<u8>,
    ) -> Result<(), SessionError> {
        let mut batch = Batch::default();
        batch.push(&out.into());
        self.write(stream, batch).await
    }

    async fn write(&self, stream: &mut (impl AsyncWrite + Unpin + Send), mut batch: Batch) -> Result<(), SessionError> {
        #[cfg(feature = "fault-injection")]
        if let Some(tamper) = self.exchange.cx.hooks.tamper.get() {
            let frames = tamper.rewrite(batch.take().concat(), stream).await?;
            batch.push(&frames.into());
        }
        write_batch(stream, &mut batch).await.map_err(|error| match error {
            WriteError::Io(error) => error.into(),
            WriteError::TimedOut => SessionError::Stuck,
            WriteError::Closed => io::Error::from(io::ErrorKind::WriteZero).into(),
        })
    }
}
