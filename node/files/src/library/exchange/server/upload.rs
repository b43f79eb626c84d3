//! Sends one peer the pieces that it has asked for, and the other responses between them.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use banyan_library::{
    compression::Adapter,
    download::RequestId,
    manifest::PackageId,
    piece::{Piece, Selection},
    serve::{BLOCK_BYTES, Entry, Refused, Serve},
    wire::{Block, Request, Response},
};
use banyan_proto::streams::Batch;
use banyan_system::writing::{WriteError, write_batch};
use futures::AsyncWrite;
use tokio::{sync::mpsc, time::Instant};

use super::{SessionError, outgoing::Body, sessions::SessionId};
use crate::library::{
    exchange::{Exchange, cut_through::Forward},
    jobs::Traffic,
};

/// Maximum bytes written to a peer in one batch.
const BATCH_BYTES: u64 = 512 * 1024;
/// Initial and minimum size of a batch. A block is no larger than a batch, so a peer on a slow link sees steady progress.
const BATCH_BYTES_MIN: u64 = 16 * 1024;
/// Target time for writing a batch. The batch size shrinks if a write takes longer, and grows if a write takes less
/// than a quarter of this time. Batches are kept short because data in flight cannot be cancelled.
const BATCH_TIME: Duration = Duration::from_millis(100);
/// Maximum length of the pipeline. A peer that is further behind in a ring gets its pieces from the cache or the disk.
const PIPELINE_MAX: usize = 16;

/// The writing half of a session.
pub(crate) struct Upload {
    exchange: Arc<Exchange>,
    session: SessionId,
    /// The queue of the peer's requests.
    serve: Serve,
    /// The entries of that queue that are being prepared or sent. An end of a request has no piece.
    pipeline: VecDeque<(RequestId, Option<Outgoing>)>,
    /// The requests that were answered with `Gone`. Nothing more of them is sent.
    gone: BTreeSet<RequestId>,
    adapter: Adapter,
    batch_bytes: u64,
}

/// A piece in the pipeline.
struct Outgoing {
    package: PackageId,
    selection: Selection,
    plain_bytes: u64,
    body: Body,
    /// The number of its encoded bytes that were put into batches.
    sent: usize,
}

impl Upload {
    pub(crate) fn new(exchange: Arc<Exchange>, session: SessionId) -> Self {
        Self {
            adapter: Adapter::new(exchange.sessions.threads),
            exchange,
            session,
            serve: Serve::default(),
            pipeline: VecDeque::new(),
            gone: BTreeSet::new(),
            batch_bytes: BATCH_BYTES_MIN,
        }
    }

    /// Serves the peer's `requests` for pieces, and writes the other `answers` ahead of them, until the stream fails.
    pub(crate) async fn run(
        mut self,
        mut stream: impl AsyncWrite + Unpin + Send,
        mut requests: mpsc::Receiver<Request>,
        mut answers: mpsc::Receiver<Vec<u8>>,
    ) -> Result<(), SessionError> {
        loop {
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
                () = self.ready() => self.write_blocks(&mut stream).await?,
            }
        }
    }

    /// Queues or cancels pieces. Returns the answer to a request that is refused.
    fn handle(&mut self, request: Request) -> Result<Option<Response>, SessionError> {
        let refusal = match request {
            Request::Pieces { id, package, first, count, partial } => {
                let end = first.checked_add(count).ok_or(SessionError::Invalid)?;
                self.queue(RequestId(id), package, first..end, &partial)?
            }
            Request::Cancel { id, piece } => {
                let (id, piece) = (RequestId(id), Piece(piece));
                self.serve.handle_cancel(id, piece);
                self.pipeline
                    .retain(|(other, it)| *other != id || it.as_ref().is_none_or(|it| it.selection.piece != piece));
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
        partial: &[Selection],
    ) -> Result<Option<Response>, SessionError> {
        let content =
            self.exchange.content(package).filter(|content| self.exchange.promises(content, pieces.clone(), partial));
        let Some(content) = content else { return Ok(Some(Response::Gone { id: id.0 })) };
        let admitted = self.exchange.sessions.admit(self.session);
        match admitted.and_then(|()| self.serve.handle_request(id, content.manifest(), pieces, partial)) {
            Ok(()) => Ok(None),
            Err(Refused::Busy(after)) => Ok(Some(Response::Busy { id: id.0, after_ms: after.as_millis() as u32 })),
            Err(Refused::Invalid) => Err(SessionError::Invalid),
        }
    }

    fn pieces(&self) -> impl Iterator<Item = &Outgoing> {
        self.pipeline.iter().filter_map(|(_, piece)| piece.as_ref())
    }

    fn note_progress(&self, served_bytes: u64) {
        let queued_bytes = self.serve.queued_bytes() + self.pieces().map(|piece| piece.plain_bytes).sum::<u64>();
        self.exchange.sessions.note(self.session, served_bytes, queued_bytes);
    }

    /// Moves requested pieces into the pipeline, so that they are read and compressed while earlier ones are written.
    fn fill_pipeline(&mut self) {
        while self.pipeline.len() < PIPELINE_MAX
            && self.pieces().filter(|piece| piece.body.is_loaded()).count() < self.adapter.pieces_ahead()
            && let Some(Entry { request, piece }) = self.serve.pop()
        {
            let piece = piece.map(|(manifest, selection)| Outgoing {
                package: manifest.id(),
                selection,
                plain_bytes: selection.bytes(&manifest).into(),
                body: match self.gone.contains(&request) {
                    true => Body::Gone,
                    false => Body::locate(&self.exchange, (manifest.id(), selection), self.adapter.level()),
                },
                sent: 0,
            });
            self.pipeline.push_back((request, piece));
        }
    }

    /// Waits until the pipeline has something to send or to drop. Cancel-safe.
    async fn ready(&mut self) {
        self.fill_pipeline();
        let Some((request, piece)) = self.pipeline.front_mut() else { return std::future::pending().await };
        // The peer does not cancel a request that it was told is gone, so nothing may wait for the rest of it.
        if let Some(piece) = piece.as_mut().filter(|_| !self.gone.contains(request)) {
            while piece.body.read(piece.selection, piece.sent) == Forward::NotYet {
                piece.body.changed().await;
            }
        }
    }

    /// Encodes the next frames of the pipeline, up to the first byte that is not here yet.
    fn take_batch(&mut self) -> Batch {
        let mut batch = Batch::default();
        while let room @ 1.. = self.batch_bytes.saturating_sub(batch.len() as u64)
            && let Some((request, piece)) = self.pipeline.front_mut()
        {
            let (request, id) = (*request, request.0);
            match piece {
                None if self.gone.remove(&request) => {}
                None => put(&mut batch, |out| Response::End { id }.put(out)),
                Some(_) if self.gone.contains(&request) => {}
                Some(piece) => match piece.body.read(piece.selection, piece.sent) {
                    Forward::NotYet => break,
                    Forward::Bytes(format, mut bytes) => {
                        bytes.truncate(room.max(BATCH_BYTES_MIN).min(BLOCK_BYTES.into()) as usize);
                        let block = Block { id, piece: piece.selection.piece.0, offset: piece.sent as u32, format };
                        put(&mut batch, |out| block.put(out, bytes.len() as u32));
                        batch.push(&bytes);
                        piece.sent += bytes.len();
                        if piece.sent < format.bytes as usize {
                            continue;
                        }
                        if let Body::Loaded(_, Some(cost)) = piece.body {
                            self.adapter.on_sent(Instant::now().into_std(), cost);
                        }
                        if let Some(job) = self.exchange.push_of(piece.package) {
                            job.note_traffic(Traffic {
                                plain_bytes: piece.plain_bytes,
                                wire_bytes: format.bytes.into(),
                            });
                        }
                    }
                    // Until its first byte is sent, a piece may come from a later attempt, or from the disk.
                    Forward::Over if piece.sent == 0 && matches!(piece.body, Body::InTransit(_)) => {
                        piece.body =
                            Body::locate(&self.exchange, (piece.package, piece.selection), self.adapter.level());
                        break;
                    }
                    Forward::Over => {
                        put(&mut batch, |out| Response::Gone { id }.put(out));
                        self.gone.insert(request);
                    }
                },
            }
            self.pipeline.pop_front();
        }
        batch
    }

    async fn write_blocks(&mut self, stream: &mut (impl AsyncWrite + Unpin + Send)) -> Result<(), SessionError> {
        // The rate limit of the first piece's transfer applies.
        let snapshot = self.pieces().next().and_then(|piece| self.exchange.packages.snapshot(piece.package));
        let batch = self.take_batch();
        self.fill_pipeline();
        let (begun, wire_bytes) = (Instant::now(), batch.len() as u64);
        self.exchange.cx.pace.wait(wire_bytes).await;
        if let Some(snapshot) = snapshot {
            snapshot.wait_for_rate(wire_bytes).await;
        }
        self.write(stream, batch).await?;
        self.note_progress(wire_bytes);
        if begun.elapsed() > BATCH_TIME {
            self.batch_bytes = (self.batch_bytes / 2).max(BATCH_BYTES_MIN);
        } else if wire_bytes >= self.batch_bytes && begun.elapsed() < BATCH_TIME / 4 {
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

/// Appends the frame, or the head of a frame, that `encode` writes.
fn put(batch: &mut Batch, encode: impl FnOnce(&mut Vec<u8>)) {
    let mut frame = Vec::new();
    encode(&mut frame);
    batch.encode(|out| out.extend_from_slice(&frame));
}
