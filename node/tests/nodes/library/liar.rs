//! Makes a node answer wrongly about a package.

use std::{io, sync::Mutex};

use banyan_files::library::fault_injection::{Tamper, tamper_of};
use banyan_library::{
    answer::Answer,
    compression::{Encoding, Level, compress},
    manifest::{FileEntry, MODE_FILE, Manifest},
    path::PackagePath,
    piece::{FileHasher, PIECE_BYTES},
    serve::BLOCK_BYTES,
    wire::{BLOCK_HEAD_BYTES, Block, Format, HEAD_BYTES, Head, Kind as Frame, Response, put_chunk},
};
use banyan_node::Library;
use banyan_system::lock;
use futures::{AsyncWrite, AsyncWriteExt, future::BoxFuture};
use tokio::sync::Notify;

/// What a node does to its answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Lie {
    /// It is honest.
    #[default]
    Nothing,
    /// It answers nothing until it does something else.
    Waits,
    /// The same, but for manifests and what it has.
    WaitsWithPieces,
    /// It is honest until it has sent this many pieces' worth of bytes, and then sends no more pieces.
    WaitsAfter(u32),
    /// A bit of each block is another.
    Flips,
    /// It does so, and closes the stream after each piece.
    FlipsAndLeaves,
    /// Each piece lacks its last block.
    EndsEarly,
    /// Each piece has a byte too many.
    RunsOver,
    /// Each piece is a few bytes that decompress to many times its size.
    Expands,
    /// A block is longer than any may be.
    LongBlock,
    /// Each piece is called by another's number.
    OtherPiece,
    /// Each piece is called by a number that none has.
    NoSuchPiece,
    /// It sends what it has sent again and again.
    Repeats,
    /// It begins with a piece and says nothing more.
    Stalls,
    /// It sends the manifest of another package, which has another size.
    OtherManifest,
    /// It announces a manifest that is larger than any may be.
    LongManifest,
}

/// What a node does to its answers, and what it has done.
#[derive(Debug, Default)]
pub(crate) struct Liar {
    lie: Mutex<Lie>,
    changed: Notify,
    told: Mutex<Told>,
}

/// What a node has sent since its lie was set.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Told {
    /// Pieces that it has begun to send.
    pub(crate) pieces: u32,
    /// Wrong manifests, and wrong sizes of manifests.
    pub(crate) manifests: u32,
    /// Bytes that it has sent under [`Lie::WaitsAfter`].
    pub(crate) bytes: u64,
    /// Offset frames, which only parallel connections need.
    pub(crate) offsets: usize,
    /// Bytes that it has repeated.
    pub(crate) repeated_bytes: u64,
    /// It has stopped to repeat, because nobody listens.
    pub(crate) stopped: bool,
}

/// Notes that it has stopped to repeat, also when what it does is dropped with its stream.
struct Ends<'a>(&'a Mutex<Told>);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        lock(self.0).stopped = true;
    }
}

impl Tamper for Liar {
    fn rewrite<'a>(
        &'a self,
        frames: Vec<u8>,
        stream: &'a mut (dyn AsyncWrite + Unpin + Send),
    ) -> BoxFuture<'a, io::Result<Vec<u8>>> {
        Box::pin(self.falsify(frames, stream))
    }
}

impl Liar {
    /// The liar of a library.
    pub(crate) fn of(library: &Library) -> &Self {
        tamper_of(library)
    }

    /// What it has sent since its lie was set.
    pub(crate) fn told(&self) -> Told {
        *lock(&self.told)
    }

    /// Makes it honest from its next answer on, and keeps what it has told.
    pub(crate) fn end(&self) {
        *lock(&self.lie) = Lie::Nothing;
    }

    /// Begins another lie, and forgets what it has told.
    pub(crate) fn set(&self, lie: Lie) {
        *lock(&self.lie) = lie;
        *lock(&self.told) = Told::default();
        self.changed.notify_waiters();
    }

    async fn falsify(&self, out: Vec<u8>, stream: &mut (dyn AsyncWrite + Unpin + Send)) -> io::Result<Vec<u8>> {
        let has_blocks = frames(&out).iter().any(|(head, _)| head.kind == Frame::Block);
        lock(&self.told).offsets += frames(&out).iter().filter(|(head, _)| head.kind == Frame::Offset).count();
        let lie = loop {
            let changed = self.changed.notified();
            match *lock(&self.lie) {
                Lie::Nothing => return Ok(out),
                Lie::WaitsWithPieces if !has_blocks => return Ok(out),
                Lie::WaitsAfter(pieces) if !has_blocks || self.told().bytes < u64::from(pieces * PIECE_BYTES) => {
                    let blocks = frames(&out).into_iter().filter(|(head, _)| head.kind == Frame::Block);
                    let plain = |(block, bytes): (Block, &[u8])| match block.format.encoding {
                        Encoding::Plain => bytes.len() as u64,
                        _ => bytes.len() as u64 * u64::from(PIECE_BYTES) / u64::from(block.format.bytes),
                    };
                    lock(&self.told).bytes += blocks.map(|(_, frame)| plain(block(frame))).sum::<u64>();
                    return Ok(out);
                }
                Lie::Waits | Lie::WaitsWithPieces | Lie::WaitsAfter(_) => {}
                lie => break lie,
            }
            changed.await;
        };
        let mut said = Vec::new();
        for (head, frame) in frames(&out) {
            if head.kind != Frame::Block {
                self.put_other(lie, head, frame, &mut said);
                continue;
            }
            let (block, bytes) = block(frame);
            self.put_block(lie, block, bytes, &mut said);
            if lie == Lie::FlipsAndLeaves && is_last(block, bytes) {
                stream.write_all(&said).await?;
                stream.close().await?;
                return Err(io::ErrorKind::ConnectionReset.into());
            }
        }
        if lie == Lie::Repeats && frames(&said).iter().any(|(head, _)| head.kind == Frame::Block) {
            let _ends = Ends(&self.told);
            while stream.write_all(&said).await.is_ok() {
                lock(&self.told).repeated_bytes += said.len() as u64;
            }
        }
        Ok(said)
    }

    fn put_block(&self, lie: Lie, block: Block, bytes: &[u8], said: &mut Vec<u8>) {
        let mut put = |block: Block, bytes: &[u8]| {
            block.put(said, bytes.len() as u32);
            said.extend_from_slice(bytes);
        };
        match lie {
            Lie::EndsEarly | Lie::Repeats if is_last(block, bytes) => return,
            Lie::Stalls if lock(&self.told).pieces > 0 => return,
            // What comes after a piece of one block would not be silence.
            Lie::Stalls if is_last(block, bytes) => {
                lock(&self.told).pieces += 1;
                return;
            }
            Lie::Flips | Lie::FlipsAndLeaves => {
                let mut bytes = bytes.to_vec();
                *bytes.last_mut().expect("a block has bytes") ^= 0x80;
                put(block, &bytes);
            }
            Lie::RunsOver if is_last(block, bytes) => {
                let (first, rest) = bytes.split_at(bytes.len() / 2);
                put(block, first);
                put(Block { offset: block.offset + first.len() as u32, ..block }, &[rest, &[7]].concat());
            }
            Lie::Expands if block.offset == 0 => {
                let (encoding, bomb) = compress(&vec![0; 4 * PIECE_BYTES as usize], Level::OFF).expect("zeros shrink");
                if bomb.len() < block.format.bytes as usize {
                    put(Block { format: Format { encoding, bytes: bomb.len() as u32 }, ..block }, &bomb);
                } else {
                    put(block, &vec![0; bytes.len()]);
                }
            }
            Lie::Expands => {}
            Lie::LongBlock => put(block, &[7; BLOCK_BYTES as usize + 1]),
            Lie::OtherPiece => put(Block { piece: block.piece ^ (PIECES / 2), ..block }, bytes),
            Lie::NoSuchPiece => put(Block { piece: block.piece + 1000, ..block }, bytes),
            _ => put(block, bytes),
        }
        if block.offset == 0 {
            lock(&self.told).pieces += 1;
        }
    }

    fn put_other(&self, lie: Lie, head: Head, frame: &[u8], said: &mut Vec<u8>) {
        let answer = (head.kind == Frame::Control).then(|| Response::decode(&frame[HEAD_BYTES..]).expect("own words"));
        match (lie, answer) {
            (Lie::Stalls, Some(Response::End { .. })) => {}
            // The set of pieces takes less.
            (Lie::OtherManifest, Some(Response::Blob { id, bytes: 65.. })) => {
                let other = Answer::encode_inline(&manifest(&content(PIECE_BYTES as usize + 5)).encode());
                Response::Blob { id, bytes: other.len() as u64 }.put(said);
                put_chunk(said, id, &other);
                lock(&self.told).manifests += 1;
            }
            (Lie::OtherManifest, None) if frame.len() > 2 * HEAD_BYTES + 64 => {}
            (Lie::LongManifest, Some(Response::Blob { id, bytes: 65.. })) => {
                Response::Blob { id, bytes: u64::MAX }.put(said);
                lock(&self.told).manifests += 1;
            }
            _ => said.extend_from_slice(frame),
        }
    }
}

/// A block of a piece, and its bytes.
fn block(frame: &[u8]) -> (Block, &[u8]) {
    let (fields, bytes) = frame[HEAD_BYTES..].split_first_chunk::<BLOCK_HEAD_BYTES>().expect("a block has fields");
    (Block::decode(*fields).expect("own words"), bytes)
}

/// Whether a block ends its piece.
const fn is_last(block: Block, bytes: &[u8]) -> bool {
    block.offset + bytes.len() as u32 == block.format.bytes
}

/// The frames in these bytes: how each begins, and all of it.
fn frames(mut bytes: &[u8]) -> Vec<(Head, &[u8])> {
    let mut frames = Vec::new();
    while let Some(head) = bytes.first_chunk() {
        let head = Head::decode(*head).expect("a frame of one's own");
        let (frame, rest) = bytes.split_at(HEAD_BYTES + head.bytes as usize);
        frames.push((head, frame));
        bytes = rest;
    }
    frames
}

/// Pieces of the file of the package.
pub(crate) const PIECES: u32 = 8;

/// Bytes of which no two pieces are the same. Every other piece shrinks to a half, and the rest not at all.
pub(crate) fn content(bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    fastrand::Rng::with_seed(1).fill(&mut content);
    for page in content.chunks_mut(PIECE_BYTES as usize).step_by(2).flat_map(|piece| piece.chunks_mut(4096)) {
        page.copy_within(page.len().div_ceil(2).., 0);
    }
    content
}

fn manifest(bytes: &[u8]) -> Manifest {
    let mut hasher = FileHasher::new();
    hasher.update(bytes);
    let path = PackagePath::new("large.bin").expect("valid");
    Manifest::new(vec![FileEntry::new(path, MODE_FILE, hasher.finish())]).expect("valid")
}
