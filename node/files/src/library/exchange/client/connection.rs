//! Reads the frames of a peer's responses from one connection, and hands them on in the order in which they were sent.
//!
//! Each connection has a task of its own, which decrypts into pooled buffers. The task that has read the frame that is due
//! also passes on the frames that have waited for it, so no byte is copied and no further task is woken.

use std::{
    future::poll_fn,
    io,
    ops::Range,
    pin::{Pin, pin},
    sync::Arc,
};

use banyan_library::{
    reorder::Reorder,
    wire::{BLOCK_HEAD_BYTES, Block, HEAD_BYTES, Head, Kind, NO_MORE_FRAMES, WireError},
};
use banyan_system::activity::Activity;
use banyan_transport::host::lacking;
use futures::{AsyncRead, AsyncReadExt, FutureExt};
use tokio::sync::{Mutex, Notify};

use super::{
    StreamError,
    responses::{Frame, Responses},
};
use crate::library::{exchange::encoded::Codec, meters::Stage};

/// The state that the connections of one stream share.
pub(super) struct Incoming {
    state: Mutex<(Reorder<Frame>, Responses)>,
    /// Wakes the connections that wait for room in the reorder buffer.
    advanced: Notify,
    codec: Codec,
    activity: Arc<Activity>,
}

impl Incoming {
    pub(super) fn new(responses: Responses, codec: Codec, activity: Arc<Activity>) -> Self {
        Self { state: Mutex::new((Reorder::default(), responses)), advanced: Notify::new(), codec, activity }
    }

    /// Reads one connection, until it fails or the peer has no more use for it.
    pub(super) async fn read(&self, stream: impl AsyncRead + Unpin) -> Result<(), StreamError> {
        self.state.lock().await.1.connections += 1;
        self.codec.meters.time_task(Stage::Receive, self.read_frames(stream)).await?;
        self.state.lock().await.1.connections -= 1;
        Ok(())
    }

    async fn read_frames(&self, mut stream: impl AsyncRead + Unpin) -> Result<(), StreamError> {
        let mut offset = 0;
        while offset != NO_MORE_FRAMES {
            let Head { kind, bytes } = Head::decode(read_array(&mut stream).await?)?;
            self.activity.note();
            let frame = match kind {
                Kind::Offset => {
                    offset = u64::from_be_bytes(read_array(&mut stream).await?);
                    continue;
                }
                Kind::Block => {
                    let block = Block::decode(read_array(&mut stream).await?)?;
                    let mut buffer = self.codec.buffers.take(bytes as usize - BLOCK_HEAD_BYTES);
                    fill(&mut stream, &mut buffer).await?;
                    Frame::Block(block, buffer.freeze())
                }
                Kind::Control | Kind::Chunk => {
                    let mut body = vec![0; bytes as usize];
                    stream.read_exact(&mut body).await?;
                    if kind == Kind::Chunk { Frame::Chunk(body) } else { Frame::Control(body) }
                }
            };
            let start = offset;
            let ends_large_piece = frame.ends_large_piece();
            offset = offset.checked_add(HEAD_BYTES as u64 + u64::from(bytes)).ok_or(WireError::Length(bytes))?;
            let mut passing = pin!(self.pass_on(start..offset, frame));
            if let Some(passed) = passing.as_mut().now_or_never() {
                passed?;
            } else {
                // This stream drives its connection. An empty read announces a pause, so that other streams can continue.
                let _ = stream.read(&mut []).await;
                passing.await?;
            }
            if ends_large_piece {
                // A full socket would keep this task running for many pieces, which would leave the cache before they are hashed.
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn pass_on(&self, at: Range<u64>, frame: Frame) -> Result<(), WireError> {
        let mut state = loop {
            // Taken before the check, so that no wake-up is missed.
            let advanced = self.advanced.notified();
            let state = self.state.lock().await;
            if state.0.has_room(at.start) {
                break state;
            }
            drop(state);
            advanced.await;
        };
        let (reorder, responses) = &mut *state;
        reorder.insert(at, frame)?;
        while let Some(frame) = reorder.pop() {
            responses.handle(frame).await?;
            self.advanced.notify_waiters();
        }
        Ok(())
    }
}

/// As `read_exact`, but the task is not woken for each part.
async fn fill(stream: &mut (impl AsyncRead + Unpin), mut rest: &mut [u8]) -> io::Result<()> {
    while !rest.is_empty() {
        match poll_fn(|cx| lacking(rest.len(), || Pin::new(&mut *stream).poll_read(cx, rest))).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => rest = &mut rest[count..],
        }
    }
    Ok(())
}

async fn read_array<const N: usize>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).await.map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use banyan_library::{
        bitfield::{ExtentSet, PieceSet},
        compression::Encoding,
        download::RequestId,
        piece::{PIECE_BYTES, Piece, Selection},
        serve::BLOCK_UNIT_BYTES,
        wire::{Format, put_offset},
    };
    use tokio::{
        sync::{mpsc, watch},
        time::advance,
    };

    use super::*;
    use crate::library::exchange::{
        client::{Attachment, SourceEvent, table::Table},
        cut_through::{CutThrough, Forward},
        samples::{self, ONE},
    };

    const BLOCK: usize = 3 * BLOCK_UNIT_BYTES as usize;
    const FORMAT: Format = Format { encoding: Encoding::Zstd, bytes: 290_000 };

    /// A stream on which the first piece was requested, and is in transit.
    fn open() -> (Incoming, Arc<CutThrough>, mpsc::Receiver<(banyan_gossip::PeerId, SourceEvent)>) {
        let (manifest, whole) = (samples::manifest(&vec![0; 2 * PIECE_BYTES as usize]), Selection::whole(Piece(0)));
        let shared = Arc::new(CutThrough::new(ExtentSet::empty(3), PieceSet::empty(3), watch::Sender::new(())));
        shared.set_in_ring(true);
        shared.on_requested(ONE, &[whole]);
        let ((events, inbox), mut table, cut_through) =
            (mpsc::channel(16), Table::default(), Some(Arc::clone(&shared)));
        let attachment = Attachment { manifest, events, offer: None, partial: Arc::default(), cut_through };
        table.pieces(7, &attachment, RequestId(0), vec![whole], &mut Vec::new());
        let responses = Responses::new(ONE, Arc::new(table.into()), mpsc::channel(1).0, Arc::default());
        (Incoming::new(responses, Codec::default(), Arc::default()), shared, inbox)
    }

    /// All that a connection carries whose only frame is the block with this `number`.
    fn connection(number: usize, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_offset(&mut out, (number * (HEAD_BYTES + BLOCK_HEAD_BYTES + BLOCK)) as u64);
        Block { id: 1, piece: 0, offset: (number * BLOCK) as u32, format: FORMAT }.put(&mut out, bytes.len() as u32);
        out.extend_from_slice(bytes);
        put_offset(&mut out, NO_MORE_FRAMES);
        out
    }

    #[tokio::test(start_paused = true)]
    async fn blocks_of_any_connection_are_forwarded_in_order_and_reported_every_few_milliseconds() {
        let ((incoming, cut_through, mut inbox), content) = (open(), samples::content(FORMAT.bytes as usize));
        let follower = cut_through.subscribe(Piece(0)).expect("it passes");
        let (blocks, mut forwarded): (Vec<&[u8]>, _) = (content.chunks(BLOCK).collect(), Vec::new());
        // The last block waits for the hash.
        for (number, in_order) in [(0, 1), (2, 1), (1, 3), (3, 4), (5, 4), (4, 5)] {
            incoming.read(&connection(number, blocks[number])[..]).await.expect("it ends in order");
            while let Forward::Bytes(_, chunk) = follower.borrow().read(Selection::whole(Piece(0)), forwarded.len()) {
                forwarded.extend_from_slice(&chunk);
            }
            assert!(forwarded == content[..in_order * BLOCK], "{number}");
            advance(Duration::from_millis(2)).await;
        }
        let (mut reports, mut received) = (Vec::new(), None);
        while let Ok((_, SourceEvent::Block { traffic, whole, .. })) = inbox.try_recv() {
            reports.push((traffic.wire_bytes, traffic.plain_bytes));
            received = whole;
        }
        assert_eq!(reports, [(196_608, 710_891), (93_392, 337_685)]);
        assert!(received.expect("it is whole").encoded.segments.concat() == content);
    }

    #[tokio::test]
    async fn a_connection_that_is_cut_off_and_a_block_of_an_odd_size_are_errors() {
        let whole = connection(0, &[0; BLOCK]);
        let cut = open().0.read(&whole[..whole.len() - HEAD_BYTES - 8]).await;
        assert!(matches!(cut, Err(StreamError::Io(_))), "{cut:?}");
        let odd = open().0.read(&connection(0, &[0; BLOCK - 1])[..]).await;
        assert!(matches!(odd, Err(StreamError::Wire(_))), "{odd:?}");
    }
}
