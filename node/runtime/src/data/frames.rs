//! Reading frames from a data stream into shared memory blocks.
//!
//! The *ring* is the ring buffer that holds a track's recent objects.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_proto::relay::{Decoder, Frame, FrameError};
use banyan_system::{activity::Activity, writing::BATCH_BYTES};
use banyan_transport::host::lacking;
use bytes::BytesMut;
use futures::AsyncRead;
use tokio::time::timeout;

use super::DataError;

/// The smallest and the largest size of a memory block for a parent's frames. Measured with 16 receivers at full rate,
/// against blocks of 256 KiB: 1 MiB costs 6 % less processor time, and 64 KiB costs 8 % more.
const BLOCK_BYTES_MIN: usize = 4 * 1024;
const BLOCK_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of one read, in bytes: a parent's batch. Children and subscribers are woken after each read.
const READ_BYTES_MAX: usize = BATCH_BYTES;
/// The block size doubles if a block fills faster than this.
const BLOCK_TIME_FAST: Duration = Duration::from_millis(100);
/// The block size halves if a block takes longer than this to fill.
const BLOCK_TIME_SLOW: Duration = Duration::from_secs(1);
/// The reader is woken at least this often while a block fills.
const WAKES_PER_BLOCK_MIN: usize = 8;
/// Maximum number of full blocks of the largest size that are kept for reuse: a little more than a ring holds with
/// the largest window.
const SPARE_BLOCKS_MAX: usize = 20;
/// The blocks kept for reuse are freed after this time without data.
const IDLE_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 2_000 });

/// A reader of the frames that a parent sends.
///
/// Frames are split off large memory blocks. Each block is filled completely, so a ring holds little more memory than its
/// frames need. Data is read into a small buffer that stays in the CPU cache, and then copied into the block. Reading
/// directly into a block would require zeroing it first, which costs more.
pub(crate) struct Frames<S> {
    stream: S,
    activity: Arc<Activity>,
    decoder: Decoder,
    read: Box<[u8]>,
    /// The undecoded bytes in the current block, usually an incomplete frame. The spare capacity is the rest of the block.
    buffer: BytesMut,
    /// The size of the next block, in bytes.
    block: usize,
    /// When the current block was started.
    begun: Instant,
    /// Whether the block is of the largest size.
    is_largest: bool,
    full: FullBlocks,
}

impl<S: AsyncRead + Unpin> Frames<S> {
    pub(crate) fn new(stream: S, activity: Arc<Activity>, decoder: Decoder) -> Self {
        let (read, buffer) = (vec![0; BLOCK_BYTES_MIN].into(), BytesMut::new());
        let (block, begun) = (BLOCK_BYTES_MIN, Instant::now());
        Self { stream, activity, decoder, read, buffer, block, begun, is_largest: false, full: FullBlocks::default() }
    }

    pub(crate) async fn next(&mut self) -> Result<Frame, DataError> {
        loop {
            if let Some(frame) = self.ready()? {
                return Ok(frame);
            }
            self.read_some().await?;
        }
    }

    /// The next frame, if it is completely buffered.
    pub(crate) fn ready(&mut self) -> Result<Option<Frame>, FrameError> {
        self.decoder.decode(&mut self.buffer)
    }

    async fn read_some(&mut self) -> Result<(), DataError> {
        // On a slow stream, the parent would seem silent for the time of a whole frame.
        let wanted = Decoder::lacking_bytes(&self.buffer).min(self.block / WAKES_PER_BLOCK_MIN);
        let read = poll_fn(|cx| lacking(wanted, || Pin::new(&mut self.stream).poll_read(cx, &mut self.read)));
        let length = if self.full.is_empty() {
            read.await?
        } else if let Ok(length) = timeout(IDLE_TIMEOUT, read).await {
            length?
        } else {
            self.full.clear();
            return Ok(());
        };
        if length == 0 {
            return Err(DataError::Closed);
        }
        self.activity.note();
        // The track has slowed down, so the next block will be smaller, and the kept blocks are of no use.
        if !self.full.is_empty() && self.begun.elapsed() > BLOCK_TIME_SLOW {
            self.full.clear();
        }
        let room = self.buffer.capacity() - self.buffer.len();
        let (fits, rest) = self.read[..length].split_at(length.min(room));
        self.buffer.extend_from_slice(fits);
        if !rest.is_empty() {
            let was_largest = std::mem::replace(&mut self.is_largest, self.block == BLOCK_BYTES_MAX);
            let mut next = if self.is_largest {
                self.full.reuse()
            } else {
                BytesMut::with_capacity(self.buffer.len() + self.block.max(rest.len()))
            };
            next.extend_from_slice(&self.buffer);
            next.extend_from_slice(rest);
            let full = std::mem::replace(&mut self.buffer, next);
            if was_largest {
                self.full.keep(full);
            }
            self.adapt_block_size();
        }
        Ok(())
    }

    /// Adapts the size of the next block to the track's rate. Called when a block is started.
    fn adapt_block_size(&mut self) {
        let took = std::mem::replace(&mut self.begun, Instant::now()).elapsed();
        if took < BLOCK_TIME_FAST {
            self.block = (2 * self.block).min(BLOCK_BYTES_MAX);
        } else if took > BLOCK_TIME_SLOW {
            self.block = (self.block / 2).max(BLOCK_BYTES_MIN);
        }
        let read = self.block.min(READ_BYTES_MAX);
        if self.read.len() != read {
            self.read = vec![0; read].into();
        }
    }
}

/// Full blocks, oldest first, for reuse once no frame refers to them. Fresh memory is slower, since the kernel clears
/// its pages.
#[derive(Debug, Default)]
struct FullBlocks(VecDeque<BytesMut>);

impl FullBlocks {
    /// An empty block of the largest size.
    fn reuse(&mut self) -> BytesMut {
        // Rings release their oldest frames first, so only the oldest block needs checking.
        let is_free = self.0.front_mut().is_some_and(|oldest| oldest.try_reclaim(BLOCK_BYTES_MAX));
        let free = if is_free { self.0.pop_front() } else { None };
        free.unwrap_or_else(|| BytesMut::with_capacity(BLOCK_BYTES_MAX))
    }

    /// Stores a full block for reuse. The caller must first copy the incomplete frame at its end.
    fn keep(&mut self, mut block: BytesMut) {
        block.clear();
        if self.0.len() == SPARE_BLOCKS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(block);
    }

    fn clear(&mut self) {
        self.0.clear();
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use banyan_proto::relay::frame;
    use bytes::Bytes;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
    use tokio_util::compat::TokioAsyncReadCompatExt;

    use super::*;

    fn fill(mut block: BytesMut) -> (BytesMut, Bytes) {
        block.resize(BLOCK_BYTES_MAX, 7);
        let frames = block.split().freeze();
        (block, frames)
    }

    #[test]
    fn a_block_is_filled_again_when_nobody_holds_its_frames_and_not_before() {
        let mut full = FullBlocks::default();
        let (rest, frames) = fill(full.reuse());
        let start = frames.as_ptr();
        full.keep(rest);
        let (_, others) = fill(full.reuse());
        assert_ne!(others.as_ptr(), start);
        let held = frames.slice(BLOCK_BYTES_MAX - 1..);
        drop(frames);
        assert_ne!(full.reuse().as_ptr(), start);
        assert!(held.iter().all(|byte| *byte == 7) && !full.is_empty());
        drop(held);
        let again = full.reuse();
        assert_eq!((again.as_ptr(), again.len()), (start, 0));
        assert!(again.capacity() >= BLOCK_BYTES_MAX && full.is_empty());
    }

    #[test]
    fn no_more_blocks_are_kept_than_a_ring_needs() {
        let (mut full, mut held) = (FullBlocks::default(), Vec::new());
        for _ in 0..2 * SPARE_BLOCKS_MAX {
            let (rest, frames) = fill(full.reuse());
            full.keep(rest);
            held.push(frames);
        }
        assert_eq!(full.0.len(), SPARE_BLOCKS_MAX);
    }

    /// A stream that is in its third block of the largest size; nobody holds any of its frames.
    async fn fast() -> (Frames<impl AsyncRead + Unpin>, DuplexStream) {
        let (mut parent, child) = duplex(256 * 1024);
        let mut frames = Frames::new(child.compat(), Arc::default(), Decoder::default());
        let (payload, mut id, mut largest) = (vec![7; 48 * 1024], 0, 0);
        let mut block = frames.buffer.capacity();
        while largest < 3 {
            let mut bytes = BytesMut::new();
            let chunk = frame::chunks(id, &payload).next().expect("one");
            Frame::Chunk(chunk).encode(&mut bytes);
            parent.write_all(&bytes).await.expect("there is room");
            let Frame::Chunk(chunk) = frames.next().await.expect("a frame") else { panic!("a chunk was sent") };
            assert_eq!((chunk.id, chunk.payload_bytes()), (id, payload.len()));
            id += 1;
            // What is left of a block only becomes less.
            let room = frames.buffer.capacity();
            largest += u32::from(frames.is_largest && room > block);
            block = room;
        }
        (frames, parent)
    }

    #[tokio::test]
    async fn a_fast_stream_needs_no_more_blocks_than_are_held() {
        let (frames, _parent) = fast().await;
        assert_eq!(frames.full.0.len(), 1, "each is filled again when the next one is full");
    }

    #[tokio::test]
    async fn a_stream_that_stops_gives_its_blocks_back() {
        let (mut frames, _parent) = fast().await;
        assert!(!frames.full.is_empty());
        let stops = async {
            while !frames.full.is_empty() {
                frames.read_some().await.expect("the stream is there");
            }
        };
        timeout(Duration::from_secs(60), stops).await.expect("it need not wait for more bytes");
    }

    #[tokio::test]
    async fn a_stream_that_becomes_slow_gives_its_blocks_back() {
        let (mut frames, mut parent) = fast().await;
        frames.begun -= 2 * BLOCK_TIME_SLOW;
        parent.write_all(&[0]).await.expect("there is room");
        frames.read_some().await.expect("a byte");
        assert!(frames.full.is_empty());
    }
}
