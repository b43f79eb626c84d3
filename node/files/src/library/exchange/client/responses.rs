//! Handles a peer's responses in order. The blocks of a piece become its *segments*, which are forwarded and decoded as they are.

use std::{
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_library::{
    compression::Encoding,
    download::RequestId,
    piece::{Piece, Selection},
    serve::{BLOCK_BYTES, BLOCK_UNIT_BYTES},
    wire::{Block, CHUNK_HEAD_BYTES, Format, Response, WireError},
};
use banyan_system::{lock, logging};
use bytes::Bytes;
use tokio::{sync::mpsc, time::Instant};

use super::{Attachment, SourceEvent, table::Table};
use crate::library::{
    exchange::{
        cut_through::{Attempt, Received},
        encoded::Encoded,
    },
    jobs::Traffic,
    meters::Meters,
};

/// The least time between two reports on an incomplete piece. Each wakes the job's task, which on a fast link would cost more
/// than the block. It is far below the planner's timeouts.
const REPORT_INTERVAL: Duration = Duration::from_millis(5);
/// A peer gets parallel connections only if it has sent this share of all that has arrived. One of three or more peers would
/// gain at the cost of the others, and take that for a success.
const PARALLEL_SHARE_MIN: f64 = 0.4;
/// The pause after which a peer's share is measured anew.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// A frame of a response.
#[derive(Debug)]
pub(super) enum Frame {
    Control(Vec<u8>),
    Chunk(Vec<u8>),
    Block(Block, Bytes),
}

/// A peer's request for `count` more connections for its `session`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Connect {
    pub(super) session: u64,
    pub(super) count: u8,
    /// The peer's recent rate, in bytes a second.
    pub(super) rate: f64,
}

/// The receiving side of the stream to a peer.
pub(super) struct Responses {
    peer: PeerId,
    table: Arc<Mutex<Table>>,
    connect: mpsc::Sender<Connect>,
    /// The number of connections that are being read.
    pub(super) connections: usize,
    meters: Arc<Meters>,
    /// The bytes that the peer has sent since it last paused or asked for connections; that time, and the node's total then.
    received: (u64, Instant, u64),
    /// Pieces arrive in order, so only one is incomplete at a time.
    current: Option<Assembly>,
    reported_at: Instant,
}

/// A piece that is being received, block by block.
struct Assembly {
    /// The header that the next block must have.
    next: Block,
    request: RequestId,
    attached: Attachment,
    selection: Selection,
    plain_size: u64,
    /// The number of bytes that the job has been told of.
    reported: u32,
    segments: Vec<Bytes>,
    attempt: Option<Attempt>,
}

impl Frame {
    pub(super) const fn ends_large_piece(&self) -> bool {
        let Self::Block(Block { offset, format: Format { bytes: size, .. }, .. }, bytes) = self else { return false };
        *size > BLOCK_BYTES && offset.saturating_add(bytes.len() as u32) == *size
    }
}

impl Responses {
    pub(super) fn new(
        peer: PeerId,
        table: Arc<Mutex<Table>>,
        connect: mpsc::Sender<Connect>,
        meters: Arc<Meters>,
    ) -> Self {
        let received = (0, Instant::now(), meters.received_bytes.load(Relaxed));
        Self { peer, table, connect, connections: 0, meters, received, current: None, reported_at: Instant::now() }
    }

    /// Handles the next frame. Waits while its job has too many events.
    pub(super) async fn handle(&mut self, frame: Frame) -> Result<(), WireError> {
        let event = match frame {
            Frame::Block(block, bytes) => return self.on_block(block, bytes).await,
            Frame::Chunk(body) => {
                let (id, bytes) = body.split_first_chunk::<CHUNK_HEAD_BYTES>().ok_or(WireError::Length(0))?;
                lock(&self.table).on_chunk(u64::from_be_bytes(*id), bytes)?
            }
            Frame::Control(body) => match Response::decode(&body)? {
                Response::Connect { session, count } => {
                    self.on_connect(session, count);
                    None
                }
                response => lock(&self.table).on_answer(response)?,
            },
        };
        // The frame may end the request.
        self.report().await;
        if let Some((attached, event)) = event {
            // A failure means that the job has ended.
            let _ = attached.events.send((self.peer, event)).await;
        }
        Ok(())
    }

    fn on_connect(&mut self, session: u64, count: u8) {
        let total = self.meters.received_bytes.load(Relaxed);
        let (own, since, before) = std::mem::replace(&mut self.received, (0, Instant::now(), total));
        if own as f64 >= PARALLEL_SHARE_MIN * (total - before) as f64 {
            // A peer that asks faster than this node can answer goes without.
            let _ = self.connect.try_send(Connect { session, count, rate: own as f64 / since.elapsed().as_secs_f64() });
        } else {
            logging::debug!(peer = %self.peer, "no parallel connections: most pieces come from other peers");
        }
    }

    async fn on_block(&mut self, block: Block, bytes: Bytes) -> Result<(), WireError> {
        if block.offset == 0 {
            if self.reported_at.elapsed() > PAUSE_MIN {
                self.received = (0, Instant::now(), self.meters.received_bytes.load(Relaxed));
            }
            self.report().await;
            self.current = Some(self.begin(block)?);
        }
        let current = self.current.as_mut().filter(|it| it.next == block);
        let current = current.ok_or(WireError::Unasked("bytes of a piece out of order"))?;
        let (length, end) = (bytes.len() as u32, block.offset + bytes.len() as u32);
        let is_whole = end == block.format.bytes;
        if end > block.format.bytes {
            return Err(WireError::Unasked("more bytes than a piece has"));
        }
        if !is_whole && !length.is_multiple_of(BLOCK_UNIT_BYTES) {
            return Err(WireError::Length(length));
        }
        match &mut current.attempt {
            Some(attempt) if is_whole => attempt.on_received(),
            Some(attempt) => attempt.forward(bytes.clone()),
            None => {}
        }
        current.next.offset = end;
        current.segments.push(bytes);
        self.received.0 += u64::from(length);
        self.meters.received_bytes.fetch_add(length.into(), Relaxed);
        if is_whole || self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.report().await;
        }
        Ok(())
    }

    fn begin(&self, first @ Block { id, piece, format, .. }: Block) -> Result<Assembly, WireError> {
        let (request, attached, selection) = {
            let table = lock(&self.table);
            let (_, request, attached, asked) =
                table.requests.get(&id).ok_or(WireError::Unasked("bytes that were not asked for"))?;
            // The planner notices a piece that is not in the request.
            let selection = asked.get(piece.wrapping_sub(asked[0].piece.0) as usize).copied();
            (*request, attached.clone(), selection.unwrap_or(Selection::whole(Piece(piece))))
        };
        let plain_size = selection.bytes(&attached.manifest);
        if plain_size == 0 {
            return Err(WireError::Unasked("a piece that does not exist"));
        }
        if format.bytes > plain_size || (format.encoding == Encoding::Plain && format.bytes < plain_size) {
            return Err(WireError::Unasked("a piece of another size"));
        }
        Ok(Assembly {
            next: first,
            request,
            attempt: attached.cut_through.as_ref().and_then(|it| it.begin(self.peer, selection, format)),
            attached,
            selection,
            plain_size: plain_size.into(),
            reported: 0,
            segments: Vec::new(),
        })
    }

    /// Tells the job what has arrived of the current piece since the last report, and hands it over if it is whole.
    async fn report(&mut self) {
        let Some(current) = self.current.as_mut().filter(|it| it.next.offset > it.reported) else { return };
        let Block { offset: filled, format, .. } = current.next;
        let before = std::mem::replace(&mut current.reported, filled);
        // The planner counts plain bytes, so it is told the same share of those.
        let plain = |bytes: u32| u64::from(bytes) * current.plain_size / u64::from(format.bytes);
        let traffic = Traffic { plain_bytes: plain(filled) - plain(before), wire_bytes: (filled - before).into() };
        let (request, piece, events) = (current.request, current.selection.piece, current.attached.events.clone());
        let whole = self.current.take_if(|_| filled == format.bytes).map(|it| {
            let encoded = Encoded { format, segments: it.segments };
            Box::new(Received { source: self.peer, selection: it.selection, encoded, attempt: it.attempt })
        });
        self.reported_at = Instant::now();
        // A failure means that the job has ended.
        let _ = events
            .send((self.peer, SourceEvent::Block { request, piece, traffic, whole, connections: self.connections }))
            .await;
    }
}
