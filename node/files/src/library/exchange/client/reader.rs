//! Reads a peer's responses. The bytes of a piece go into pooled segments, from which they are forwarded and decoded.

use std::{future::poll_fn, io, pin::Pin, sync::Mutex, time::Duration};

use banyan_gossip::PeerId;
use banyan_library::{
    compression::Encoding,
    download::RequestId,
    piece::{Piece, Selection},
    wire::{BLOCK_HEAD_BYTES, Block, CHUNK_HEAD_BYTES, Format, HEAD_BYTES, Head, Kind as Frame, Response, WireError},
};
use banyan_system::{activity::Activity, lock};
use bytes::Bytes;
use futures::{AsyncRead, AsyncReadExt};
use tokio::{sync::mpsc, time::Instant};

use super::{Attachment, SourceEvent, StreamError, table::Table};
use crate::library::{
    exchange::{
        buffers::{Buffer, Buffers, SEGMENT_BYTES},
        cut_through::{Attempt, Received},
        encoded::Encoded,
    },
    jobs::Traffic,
};

/// The least time between two reports on an incomplete piece. Each wakes the job's task, which on a fast link would cost more
/// than the block. It is far below the planner's timeouts.
const REPORT_INTERVAL: Duration = Duration::from_millis(5);

/// The reading half of the stream to a peer.
pub(crate) struct Reader<'a, S> {
    peer: PeerId,
    stream: S,
    table: &'a Mutex<Table>,
    buffers: Buffers,
    /// Pieces arrive in order, so only one is incomplete at a time.
    current: Option<Assembly>,
    reported_at: Instant,
}

/// A piece that is being received, block by block.
struct Assembly {
    /// The request's id on the stream.
    id: u64,
    request: RequestId,
    attached: Attachment,
    selection: Selection,
    format: Format,
    plain_size: u64,
    /// The size of the encoded piece, and how much of it has arrived.
    size: usize,
    filled: usize,
    /// The number of bytes that the job has been told of.
    reported: usize,
    /// The full segments.
    segments: Vec<Bytes>,
    /// The segment that is filling. Empty until its first byte is due.
    open: Buffer,
    attempt: Option<Attempt>,
}

impl<'a, S: AsyncRead + Unpin> Reader<'a, S> {
    pub(crate) fn new(peer: PeerId, stream: S, table: &'a Mutex<Table>, buffers: Buffers) -> Self {
        Self { peer, stream, table, buffers, current: None, reported_at: Instant::now() }
    }

    /// Reads until the stream fails.
    pub(crate) async fn run(mut self, activity: &Activity) -> Result<(), StreamError> {
        let mut frame = Vec::new();
        loop {
            let head = Head::decode(self.read_array::<HEAD_BYTES>().await?)?;
            activity.note();
            if head.kind == Frame::Block {
                self.read_block(head.bytes as usize - BLOCK_HEAD_BYTES).await?;
                continue;
            }
            // The frame may end the request.
            self.report().await;
            frame.resize(head.bytes as usize, 0);
            self.read_exact(&mut frame).await?;
            let event = match (head.kind, frame.split_first_chunk::<CHUNK_HEAD_BYTES>()) {
                (Frame::Chunk, Some((id, bytes))) => lock(self.table).on_chunk(u64::from_be_bytes(*id), bytes)?,
                _ => lock(self.table).on_answer(Response::decode(&frame)?)?,
            };
            if let Some((attached, event)) = event {
                self.tell(&attached.events, event).await;
            }
        }
    }

    async fn read_block(&mut self, bytes: usize) -> Result<(), StreamError> {
        let block = Block::decode(self.read_array().await?)?;
        if block.offset == 0 {
            self.report().await;
            self.current = Some(self.begin(block)?);
        }
        let current = self.current.as_mut().filter(|it| it.next_block() == block);
        let current = current.ok_or(WireError::Unasked("bytes of a piece out of order"))?;
        let end = current.filled + bytes;
        if end > current.size {
            return Err(WireError::Unasked("more bytes than a piece has").into());
        }
        while current.filled < end {
            let read = poll_fn(|cx| {
                let read = Pin::new(&mut self.stream).poll_read(cx, current.room(end, &self.buffers));
                if read.is_pending() {
                    current.forward_open();
                }
                read
            });
            let count = not_at_end(read.await)?;
            current.advance(count);
        }
        let (is_whole, is_large) = (current.filled == current.size, current.size > SEGMENT_BYTES);
        if is_whole || self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.report().await;
        }
        if is_whole && is_large {
            // A full socket would keep this task running for many pieces, which would leave the cache before they are hashed.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn begin(&self, Block { id, piece, format, .. }: Block) -> Result<Assembly, WireError> {
        let (request, attached, selection) = {
            let table = lock(self.table);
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
            id,
            request,
            attempt: attached.cut_through.as_ref().and_then(|it| it.begin(self.peer, selection, format)),
            attached,
            selection,
            format,
            plain_size: plain_size.into(),
            size: format.bytes as usize,
            filled: 0,
            reported: 0,
            segments: Vec::new(),
            open: Buffer::default(),
        })
    }

    /// Tells the job what has arrived of the current piece since the last report, and hands it over if it is whole.
    async fn report(&mut self) {
        let Some(current) = self.current.as_mut().filter(|it| it.filled > it.reported) else { return };
        // The planner counts plain bytes, so it is told the same share of those.
        let plain = |bytes: usize| bytes as u64 * current.plain_size / current.size as u64;
        let (filled, before) = (current.filled, current.reported);
        let traffic = Traffic { plain_bytes: plain(filled) - plain(before), wire_bytes: (filled - before) as u64 };
        current.reported = filled;
        let (request, piece, events) = (current.request, current.selection.piece, current.attached.events.clone());
        let whole = self.current.take_if(|it| it.filled == it.size).map(|it| {
            let encoded = Encoded { format: it.format, segments: it.segments };
            Box::new(Received { source: self.peer, selection: it.selection, encoded, attempt: it.attempt })
        });
        self.reported_at = Instant::now();
        self.tell(&events, SourceEvent::Block { request, piece, traffic, whole }).await;
    }

    async fn tell(&mut self, events: &mpsc::Sender<(PeerId, SourceEvent)>, event: SourceEvent) {
        // Any other failure means that the job has ended.
        if let Err(mpsc::error::TrySendError::Full(event)) = events.try_send((self.peer, event)) {
            // This stream drives its connection. An empty read announces a pause, so that other streams can continue.
            let _ = self.stream.read(&mut []).await;
            let _ = events.send(event).await;
        }
    }

    async fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes).await.map(|()| bytes)
    }

    async fn read_exact(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let mut filled = 0;
        while filled < buffer.len() {
            let read = poll_fn(|cx| {
                let read = Pin::new(&mut self.stream).poll_read(cx, &mut buffer[filled..]);
                if read.is_pending()
                    && let Some(current) = &mut self.current
                {
                    current.forward_open();
                }
                read
            });
            filled += not_at_end(read.await)?;
        }
        Ok(())
    }
}

fn not_at_end(read: io::Result<usize>) -> io::Result<usize> {
    match read? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        count => Ok(count),
    }
}

impl Assembly {
    /// The header that the next block must have.
    const fn next_block(&self) -> Block {
        Block { id: self.id, piece: self.selection.piece.0, offset: self.filled as u32, format: self.format }
    }

    /// The offset of the open segment in the piece.
    const fn open_at(&self) -> usize {
        self.segments.len() * SEGMENT_BYTES
    }

    /// The part of the open segment that is to be filled next, up to the offset `end` in the piece.
    fn room(&mut self, end: usize, buffers: &Buffers) -> &mut [u8] {
        let start = self.open_at();
        if self.open.is_empty() {
            self.open = buffers.take(SEGMENT_BYTES.min(self.size - start));
        }
        let end = self.open.len().min(end - start);
        &mut self.open[self.filled - start..end]
    }

    /// Notes that `count` bytes of the segment's [unfilled part](Self::room) were filled.
    fn advance(&mut self, count: usize) {
        let start = self.open_at();
        self.filled += count;
        if self.filled < start + self.open.len() {
            return;
        }
        let segment = std::mem::take(&mut self.open).freeze();
        match &mut self.attempt {
            Some(attempt) if self.filled == self.size => attempt.on_received(),
            Some(attempt) => attempt.forward(segment.slice(attempt.bytes() - start..)),
            None => {}
        }
        self.segments.push(segment);
    }

    /// Forwards a copy of what is new in the open segment, because the stream has no more for now. On a slow link each
    /// target in the chain of a push would otherwise add the time of a whole segment.
    fn forward_open(&mut self) {
        let start = self.open_at();
        if let Some(attempt) = self.attempt.as_mut().filter(|it| it.bytes() < self.filled && it.is_awaited()) {
            attempt.forward(Bytes::copy_from_slice(&self.open[attempt.bytes() - start..self.filled - start]));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use banyan_library::{
        bitfield::{ExtentSet, PieceSet},
        piece::PIECE_BYTES,
    };
    use futures::TryStreamExt;
    use tokio::{sync::watch, time::timeout};

    use super::*;
    use crate::library::exchange::{
        cut_through::{CutThrough, Forward},
        samples::{self, ONE},
    };

    #[tokio::test(start_paused = true)]
    async fn bytes_are_forwarded_at_each_pause_and_reported_every_few_milliseconds() {
        let (content, manifest) = (samples::content(300_000), samples::manifest(&vec![0; 2 * PIECE_BYTES as usize]));
        let (whole, format) = (Selection::whole(Piece(0)), Format { encoding: Encoding::Zstd, bytes: 300_000 });
        let cut_through = Arc::new(CutThrough::new(ExtentSet::empty(3), PieceSet::empty(3), watch::Sender::new(())));
        cut_through.set_in_ring(true);
        cut_through.on_requested(ONE, &[whole]);
        let follower = cut_through.subscribe(Piece(0)).expect("it passes");
        let ((events, mut inbox), mut table) = (mpsc::channel(16), Table::default());
        let attachment =
            Attachment { manifest, events, offer: None, partial: Arc::default(), cut_through: Some(cut_through) };
        table.pieces(7, &attachment, RequestId(0), vec![whole], &mut Vec::new());
        let (wire, stream) = futures::channel::mpsc::unbounded::<io::Result<Vec<u8>>>();
        let (table, activity) = (Mutex::new(table), Activity::default());
        let mut reading =
            Box::pin(Reader::new(ONE, stream.into_async_read(), &table, Buffers::default()).run(&activity));

        let (mut forwarded, mut reports, mut received) = (Vec::new(), Vec::new(), None);
        for (block, offset) in content.chunks(50_000).zip((0..).step_by(50_000)) {
            let mut frame = Vec::new();
            Block { id: 1, piece: 0, offset, format }.put(&mut frame, 50_000);
            wire.unbounded_send(Ok([&frame, block].concat())).expect("it is open");
            assert!(timeout(Duration::from_millis(2), &mut reading).await.is_err(), "it goes on");
            while let Forward::Bytes(_, chunk) = follower.borrow().read(whole, forwarded.len()) {
                forwarded.extend_from_slice(&chunk);
            }
            // The last segment waits for the hash.
            assert!(forwarded == content[..(offset as usize + 50_000).min(2 * SEGMENT_BYTES)], "{offset}");
            if let Ok((_, SourceEvent::Block { traffic, whole, .. })) = inbox.try_recv() {
                reports.push((traffic.wire_bytes, traffic.plain_bytes));
                received = whole;
            }
        }
        assert_eq!(reports, [(200_000, 699_050), (100_000, 349_526)]);
        assert!(received.expect("it is whole").encoded.segments.concat() == content);
    }
}
