//! Sends one peer the pieces that it has asked for, and the other responses between them.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_library::{
    compression::Adapter,
    download::RequestId,
    manifest::PackageId,
    piece::{Piece, Selection},
    serve::{BLOCK_BYTES, BLOCK_UNIT_BYTES, Entry, Refused, Serve},
    wire::{Block, Request, Response},
};
use banyan_proto::streams::Batch;
use tokio::{sync::mpsc, time::sleep};

use super::{
    SessionError,
    connections::{Connections, Writer},
    outgoing::Body,
    sessions::SessionId,
};
use crate::library::{
    exchange::{Exchange, cut_through::Forward},
    jobs::Traffic,
};

/// The number of blocks in a batch. A relay forwards only whole blocks, so each must take a small part of a batch's time.
const BATCH_BLOCKS: usize = 8;
/// Maximum length of the pipeline. A peer that is further behind in a ring gets its pieces from the cache or the disk.
const PIPELINE_MAX: usize = 32;
/// Parallel connections are given up after this time without a request.
const REST_AFTER: Duration = Duration::from_secs(10);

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
    /// The number of connections to the peer.
    connections: usize,
    /// The frames that go ahead of all others: refusals, and requests for connections.
    urgent: Vec<u8>,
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
            connections: 1,
            urgent: Vec::new(),
        }
    }

    /// Serves the peer's `requests` for pieces, and writes the other `answers` ahead of them, until a connection fails.
    pub(super) async fn run(
        mut self,
        (mut connections, mut joining): (Connections, mpsc::Receiver<Writer>),
        mut requests: mpsc::Receiver<Request>,
        mut answers: mpsc::Receiver<Vec<u8>>,
    ) -> Result<(), SessionError> {
        let mut rest = std::pin::pin!(sleep(REST_AFTER));
        loop {
            if let count @ 1.. = connections.poll_missing() {
                Response::Connect { session: self.session.0, count: count as u8 }.put(&mut self.urgent);
            }
            if !self.urgent.is_empty() && connections.has_idle() {
                connections.send(batch_of(std::mem::take(&mut self.urgent)), Instant::now(), false);
            }
            self.connections = connections.count();
            self.fill_pipeline();
            let (can_send, is_parallel) = (connections.has_idle(), self.connections > 1);
            tokio::select! {
                biased;
                written = connections.written() => self.note_progress(written?),
                Some(writer) = joining.recv() => connections.add(writer),
                Some(out) = answers.recv(), if can_send => connections.send(batch_of(out), Instant::now(), false),
                // A peer that does not read must not pile up refusals.
                Some(request) = requests.recv(), if self.urgent.is_empty() => {
                    rest.set(sleep(REST_AFTER));
                    if let Some(refusal) = self.handle(request)? {
                        refusal.put(&mut self.urgent);
                    }
                }
                () = self.ready(), if can_send => self.send_blocks(&mut connections).await,
                () = &mut rest, if is_parallel => {
                    rest.set(sleep(REST_AFTER));
                    connections.rest();
                    self.connections = connections.count();
                    self.note_progress(0);
                }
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
        self.exchange.sessions.note(self.session, served_bytes, queued_bytes, self.connections);
    }

    /// Moves requested pieces into the pipeline, so that they are read and compressed while earlier ones are written.
    fn fill_pipeline(&mut self) {
        let ahead = self.adapter.pieces_ahead() + 2 * (self.connections - 1);
        while self.pipeline.len() < PIPELINE_MAX
            && self.pieces().filter(|piece| piece.body.is_loaded()).count() < ahead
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
        let Some((request, piece)) = self.pipeline.front_mut() else { return std::future::pending().await };
        // The peer does not cancel a request that it was told is gone, so nothing may wait for the rest of it.
        if let Some(piece) = piece.as_mut().filter(|_| !self.gone.contains(request)) {
            while piece.body.read(piece.selection, piece.sent) == Forward::NotYet {
                piece.body.changed().await;
            }
        }
    }

    /// Encodes the next frames of the pipeline, up to about `batch_bytes` or the first byte that is not here yet.
    fn take_batch(&mut self, batch_bytes: usize) -> Batch {
        let block_bytes = (batch_bytes / BATCH_BLOCKS).clamp(BLOCK_UNIT_BYTES as usize, BLOCK_BYTES as usize);
        let mut batch = Batch::default();
        while batch.len() < batch_bytes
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
                        bytes.truncate(block_bytes);
                        let block = Block { id, piece: piece.selection.piece.0, offset: piece.sent as u32, format };
                        put(&mut batch, |out| block.put(out, bytes.len() as u32));
                        batch.push(&bytes);
                        piece.sent += bytes.len();
                        if piece.sent < format.bytes as usize {
                            continue;
                        }
                        if let Body::Loaded(_, Some(cost)) = piece.body {
                            self.adapter.on_sent(Instant::now(), cost);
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

    async fn send_blocks(&mut self, connections: &mut Connections) {
        // The rate limit of the first piece's transfer applies.
        let snapshot = self.pieces().next().and_then(|piece| self.exchange.packages.snapshot(piece.package));
        let was_waiting = self.pieces().next().is_some_and(|piece| piece.body.is_whole());
        let batch = self.take_batch(connections.batch_bytes());
        if batch.is_empty() {
            return self.note_progress(0);
        }
        self.fill_pipeline();
        let (begun, wire_bytes) = (Instant::now(), batch.len() as u64);
        self.exchange.cx.pace.wait(wire_bytes).await;
        if let Some(snapshot) = snapshot {
            snapshot.wait_for_rate(wire_bytes).await;
        }
        connections.send(batch, begun, was_waiting);
    }
}

fn batch_of(frames: Vec<u8>) -> Batch {
    let mut batch = Batch::default();
    batch.push(&frames.into());
    batch
}

/// Appends the frame, or the head of a frame, that `encode` writes.
fn put(batch: &mut Batch, encode: impl FnOnce(&mut Vec<u8>)) {
    let mut frame = Vec::new();
    encode(&mut frame);
    batch.encode(|out| out.extend_from_slice(&frame));
}
