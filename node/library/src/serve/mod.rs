//! The queue of the pieces that one peer has requested: a bounded FIFO.
//!
//! Each peer has its own queue and stream, so a peer that does not read does not hold up the others.

pub mod connections;

use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};

use super::{
    download::{RequestId, WINDOW_BYTES_MAX},
    manifest::Manifest,
    piece::{Piece, Selection},
};

/// The maximum size of a block, in bytes.
pub const BLOCK_BYTES: u32 = 128 * 1024;
/// The size of each block but the last of its piece is a multiple of this. Blocks are hashed and written as they have come,
/// which is slow with other sizes.
pub const BLOCK_UNIT_BYTES: u32 = 16 * 1024;

/// The limits of the request queues. They hold piece numbers, not data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Peers served at a time.
    pub peers: usize,
    /// Maximum queued pieces and ends of requests of one peer.
    pub peer_entries: usize,
    /// Maximum pieces in one request.
    pub request_pieces: u32,
    /// Maximum bytes queued for one peer.
    pub peer_bytes: u64,
    /// Maximum bytes queued for all peers.
    pub bytes: u64,
    /// Time after which a refused peer may ask again.
    pub retry_after: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            peers: 64,
            peer_entries: 16_384,
            request_pieces: 8192,
            peer_bytes: 2 * WINDOW_BYTES_MAX,
            bytes: 1024 * 1024 * 1024,
            retry_after: Duration::from_millis(500),
        }
    }
}

/// The reason why a request was refused. The queues are unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The queue is full. The peer may retry after this duration.
    #[error("this node is busy")]
    Busy(Duration),
    /// The request is invalid; the peer is at fault.
    #[error(
        "the request asks for no bytes, too many pieces, or some that the package does not have, or was made before"
    )]
    Invalid,
}

/// An entry of the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The request that it answers.
    pub request: RequestId,
    /// What to send of which package. `None` is the end of the response.
    pub piece: Option<(Arc<Manifest>, Selection)>,
}

/// The pieces that one peer has requested from this node.
#[derive(Debug, Default)]
pub struct Serve {
    config: Config,
    /// Sorted by [`Entry::key`].
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl Entry {
    fn key(&self) -> (RequestId, Piece) {
        (self.request, self.piece.as_ref().map_or(Piece(u32::MAX), |(_, selection)| selection.piece))
    }

    fn bytes(&self) -> u64 {
        self.piece.as_ref().map_or(0, |(manifest, selection)| selection.bytes(manifest).into())
    }
}

impl Serve {
    /// Creates an empty queue.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { config, ..Self::default() }
    }

    /// The bytes that are still to be sent.
    #[must_use]
    pub const fn queued_bytes(&self) -> u64 {
        self.bytes
    }

    /// Queues a request for `pieces`, of which those in `partial` are not wanted whole. The caller must check that this node
    /// has them, and the limits for all peers together.
    ///
    /// # Errors
    /// [`Refused`]: tell the peer.
    pub fn handle_request(
        &mut self,
        request: RequestId,
        manifest: &Arc<Manifest>,
        pieces: Range<u32>,
        partial: &[Selection],
    ) -> Result<(), Refused> {
        let count = pieces.end.saturating_sub(pieces.start);
        // Request ids must increase.
        let known = self.entries.back().is_some_and(|last| last.request >= request);
        if count == 0 || count > self.config.request_pieces || pieces.end > manifest.piece_count() || known {
            return Err(Refused::Invalid);
        }
        let mut partial = partial.iter().copied().peekable();
        let entry = |piece| {
            let selection = partial.next_if(|it| it.piece == piece).unwrap_or(Selection::whole(piece));
            Entry { request, piece: Some((Arc::clone(manifest), selection)) }
        };
        let entries: Vec<Entry> = pieces.map(Piece).map(entry).collect();
        if partial.next().is_some() || entries.iter().any(|entry| entry.bytes() == 0) {
            return Err(Refused::Invalid);
        }
        let bytes: u64 = entries.iter().map(Entry::bytes).sum();
        if self.entries.len() + entries.len() >= self.config.peer_entries || self.bytes + bytes > self.config.peer_bytes
        {
            return Err(Refused::Busy(self.config.retry_after));
        }
        self.entries.extend(entries.into_iter().chain([Entry { request, piece: None }]));
        self.bytes += bytes;
        Ok(())
    }

    /// Cancels a requested piece.
    pub fn handle_cancel(&mut self, request: RequestId, piece: Piece) {
        if let Ok(index) = self.entries.binary_search_by_key(&(request, piece), Entry::key)
            && self.entries[index].piece.is_some()
        {
            self.bytes -= self.entries.remove(index).map_or(0, |entry| entry.bytes());
        }
    }

    /// Takes the next entry to send.
    pub fn pop(&mut self) -> Option<Entry> {
        self.entries.pop_front().inspect(|entry| self.bytes -= entry.bytes())
    }
}

#[cfg(test)]
mod tests;
