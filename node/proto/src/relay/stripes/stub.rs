//! The stub: a placeholder in a stream for a chunk that the child must borrow.

use bytes::{Buf, BufMut, Bytes};

use crate::relay::{
    frame::{CHUNK_BYTES_MAX, CHUNKS_MAX, Chunk, HEADER_BYTES},
    ring::Position,
};

/// Identifies a chunk, or a run of objects, by position and hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stub {
    pub(in crate::relay) position: Position,
    /// The number of objects in the [`Chunk`].
    pub(in crate::relay) count: u32,
    pub(in crate::relay) last: bool,
    /// Length of the frames, headers included.
    pub(in crate::relay) bytes: u32,
    hash: [u8; 32],
}

impl Stub {
    /// The payload length of a stub frame, in bytes.
    pub(in crate::relay) const BYTES: usize = 45;

    /// The stub of `chunk`, which has the given `index` within its object.
    #[cfg(test)]
    pub(in crate::relay) fn of(index: u32, chunk: &Chunk) -> Self {
        let (position, hash) = (Position { id: chunk.id, chunk: index }, blake3::hash(&chunk.wire).into());
        Self { position, count: chunk.count, last: chunk.last, bytes: chunk.wire.len() as u32, hash }
    }

    /// Builds the chunk from `wire`; `None` if the bytes do not match the stub.
    pub(super) fn verify_chunk(&self, wire: Bytes) -> Option<Chunk> {
        let is_same = wire.len() == self.bytes as usize && blake3::hash(&wire) == self.hash;
        let Position { id, chunk: index } = self.position;
        let chunk = Chunk { id, count: self.count, first: index == 0, last: self.last, wire };
        // The hash only shows that parent and lender agree, so check the frame format too.
        (is_same && chunk.is_well_formed()).then_some(chunk)
    }

    pub(in crate::relay) fn encode(&self, out: &mut impl BufMut) {
        out.put_u32(self.position.chunk);
        out.put_u32(self.count);
        out.put_u32(self.bytes);
        out.put_u8(self.last.into());
        out.put_slice(&self.hash);
    }

    /// Decodes a payload of [`Stub::BYTES`]; `None` if it describes no valid chunk.
    pub(in crate::relay) fn decode(id: u64, mut payload: Bytes) -> Option<Self> {
        let (chunk, count, bytes) = (payload.get_u32(), payload.get_u32(), payload.get_u32());
        let (last, mut hash) = (payload.get_u8() != 0, [0; 32]);
        payload.copy_to_slice(&mut hash);
        let headers = (count as usize).checked_mul(HEADER_BYTES)?;
        let fits = (headers..=HEADER_BYTES + CHUNK_BYTES_MAX).contains(&(bytes as usize)) && chunk < CHUNKS_MAX;
        let is_run = count > 1 && chunk == 0 && last;
        id.checked_add(count.into())?;
        (fits && (count == 1 || is_run)).then_some(Self { position: Position { id, chunk }, count, last, bytes, hash })
    }
}
