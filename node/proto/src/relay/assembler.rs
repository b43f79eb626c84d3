//! Reassembly of objects from their chunks.

use bytes::{Bytes, BytesMut};

use super::frame::{self, Chunk};

/// Reassembles objects from chunks.
#[derive(Debug, Default)]
pub struct Assembler {
    parts: BytesMut,
}

impl Assembler {
    /// Adds a local reader's next chunk. Returns the objects that it completes, with their ids.
    pub fn take<'a>(&mut self, chunk: &'a Chunk) -> impl Iterator<Item = (u64, Bytes)> + use<'a> {
        let is_whole = chunk.first && chunk.last;
        let assembled = if is_whole { None } else { self.append_part(chunk) };
        let whole = is_whole.then(|| chunk.payloads());
        whole.into_iter().flatten().chain(assembled.map(|object| (chunk.id, object)))
    }

    fn append_part(&mut self, chunk: &Chunk) -> Option<Bytes> {
        if chunk.first {
            self.parts.clear();
        }
        self.parts.extend_from_slice(&chunk.wire[frame::HEADER_BYTES..]);
        chunk.last.then(|| self.parts.split().freeze())
    }
}
