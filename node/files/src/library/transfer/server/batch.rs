//! The buffer for one write to a peer.

use banyan_library::piece::PIECE_BYTES;

use crate::library::transfer::buffers::Buffers;

/// The bytes of one write to a peer. The buffer is reused without being cleared, so only `filled` bytes are valid.
pub(crate) struct Batch {
    pub(crate) bytes: Vec<u8>,
    pub(crate) filled: usize,
    head: Vec<u8>,
}

impl From<Vec<u8>> for Batch {
    fn from(bytes: Vec<u8>) -> Self {
        Self { filled: bytes.len(), bytes, head: Vec::new() }
    }
}

impl Batch {
    pub(crate) fn new(buffers: &Buffers) -> Self {
        Self { bytes: buffers.take(PIECE_BYTES as usize), filled: 0, head: Vec::new() }
    }

    /// Extends the batch by `bytes` bytes, and returns them for the caller to fill.
    pub(crate) fn room(&mut self, bytes: usize) -> &mut [u8] {
        let start = self.filled;
        self.filled += bytes;
        if self.bytes.len() < self.filled {
            self.bytes.resize(self.filled, 0);
        }
        &mut self.bytes[start..self.filled]
    }

    /// Appends the message, or the message header, that `put` encodes.
    pub(crate) fn put(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        let mut head = std::mem::take(&mut self.head);
        put(&mut head);
        self.room(head.len()).copy_from_slice(&head);
        head.clear();
        self.head = head;
    }
}
