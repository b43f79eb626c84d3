//! Reassembly of objects from their chunks, the pieces of at most 64 KiB in which they travel.

use bytes::Bytes;

use super::frame::{self, Chunk};

/// An object's payload as the pieces in which the track's ring buffer holds it. All readers of the object share that memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rope {
    /// Most objects have one piece, which then needs no allocation.
    first: Bytes,
    rest: Vec<Bytes>,
}

impl Rope {
    /// The size of the payload.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.pieces().map(<[u8]>::len).sum()
    }

    /// The pieces, in order.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.first).chain(&self.rest).map(|piece| &piece[..])
    }

    /// The pieces, in order. Each is released as soon as its receiver drops it.
    pub fn into_pieces(self) -> impl Iterator<Item = Bytes> + Send {
        std::iter::once(self.first).chain(self.rest)
    }

    /// The payload in one piece, which is a copy if it had several.
    #[must_use]
    pub fn join(self) -> Bytes {
        if self.rest.is_empty() { self.first } else { self.pieces().collect::<Vec<_>>().concat().into() }
    }
}

impl FromIterator<Bytes> for Rope {
    fn from_iter<I: IntoIterator<Item = Bytes>>(pieces: I) -> Self {
        let mut pieces = pieces.into_iter();
        Self { first: pieces.next().unwrap_or_default(), rest: pieces.collect() }
    }
}

/// Reassembles objects from chunks.
#[derive(Debug, Default)]
pub struct Assembler {
    pieces: Vec<Bytes>,
}

impl Assembler {
    /// Adds a local reader's next chunk. Returns the objects that it completes, with their ids.
    pub fn take<'a>(&mut self, chunk: &'a Chunk) -> impl Iterator<Item = (u64, Bytes)> + use<'a> {
        self.take_ropes(chunk).map(|(id, rope)| (id, rope.join()))
    }

    /// As [`Assembler::take`], without a copy.
    pub fn take_ropes<'a>(&mut self, chunk: &'a Chunk) -> impl Iterator<Item = (u64, Rope)> + use<'a> {
        let is_whole = chunk.first && chunk.last;
        let assembled = if is_whole { None } else { self.append_piece(chunk) };
        let whole = is_whole.then(|| chunk.payloads().map(|(id, first)| (id, Rope { first, rest: Vec::new() })));
        whole.into_iter().flatten().chain(assembled.map(|object| (chunk.id, object)))
    }

    fn append_piece(&mut self, chunk: &Chunk) -> Option<Rope> {
        if chunk.first {
            self.pieces.clear();
        }
        self.pieces.push(chunk.wire.slice(frame::HEADER_BYTES..));
        chunk.last.then(|| self.pieces.drain(..).collect())
    }
}
