//! The queue of the pieces that one peer has requested: a bounded FIFO, which is sent in blocks.
//!
//! Each peer has its own queue and stream, so a peer that does not read does not hold up the others.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use super::{download::RequestId, manifest::Manifest, piece::Piece};

/// The maximum size of a block, in bytes.
pub const BLOCK_BYTES: u32 = 128 * 1024;

/// The limits of the request queues. They hold piece numbers, not data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Peers served at a time.
    pub peers: usize,
    /// Maximum queued requests of one peer.
    pub peer_requests: usize,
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
            peer_requests: 1024,
            request_pieces: 8192,
            peer_bytes: 128 * 1024 * 1024,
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
    #[error("the request asks for no pieces, too many, or some that the package does not have, or was made before")]
    Invalid,
}

/// The next message to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Bytes of a piece.
    Block {
        /// The id of the request.
        request: RequestId,
        /// The package's manifest.
        manifest: Arc<Manifest>,
        /// The piece.
        piece: Piece,
        /// The block's offset in the piece.
        offset: u32,
        /// The block's size, at most [`BLOCK_BYTES`].
        bytes: u32,
    },
    /// The end of the response to a request.
    End {
        /// The request.
        request: RequestId,
    },
}

/// The pieces that one peer has requested from this node.
#[derive(Debug, Default)]
pub struct Serve {
    config: Config,
    requests: VecDeque<Request>,
    bytes: u64,
}

#[derive(Debug)]
struct Request {
    id: RequestId,
    manifest: Arc<Manifest>,
    pieces: Range<u32>,
    /// The number of bytes of the first piece that were already sent.
    offset: u32,
    cancelled: BTreeSet<u32>,
}

impl Request {
    /// The piece that is being sent, as (number, size); `None` if no piece is left.
    fn front(&mut self) -> Option<(u32, u32)> {
        while self.cancelled.remove(&self.pieces.start) {
            self.pieces.start += 1;
        }
        let piece = self.pieces.clone().next()?;
        Some((piece, size(&self.manifest, piece)))
    }
}

fn size(manifest: &Manifest, piece: u32) -> u32 {
    manifest.locate(Piece(piece)).map_or(0, |at| at.bytes)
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

    /// Queues a request for pieces. The caller must check that this node has them, and the limits for all peers together.
    ///
    /// # Errors
    /// [`Refused`]: tell the peer.
    pub fn handle_request(
        &mut self,
        id: RequestId,
        manifest: &Arc<Manifest>,
        pieces: Range<u32>,
    ) -> Result<(), Refused> {
        let count = pieces.end.saturating_sub(pieces.start);
        // Request ids must increase.
        let known = self.requests.back().is_some_and(|last| last.id >= id);
        if count == 0 || count > self.config.request_pieces || pieces.end > manifest.piece_count() || known {
            return Err(Refused::Invalid);
        }
        let bytes: u64 = pieces.clone().map(|piece| u64::from(size(manifest, piece))).sum();
        if self.requests.len() >= self.config.peer_requests || self.bytes + bytes > self.config.peer_bytes {
            return Err(Refused::Busy(self.config.retry_after));
        }
        let (manifest, cancelled) = (manifest.clone(), BTreeSet::new());
        self.requests.push_back(Request { id, manifest, pieces, offset: 0, cancelled });
        self.bytes += bytes;
        Ok(())
    }

    /// Cancels a requested piece, or the part of it that was not sent yet.
    pub fn handle_cancel(&mut self, id: RequestId, piece: Piece) {
        let Ok(index) = self.requests.binary_search_by_key(&id, |request| request.id) else { return };
        let request = &mut self.requests[index];
        if !request.pieces.contains(&piece.0) || !request.cancelled.insert(piece.0) {
            return;
        }
        let sent = if piece.0 == request.pieces.start { std::mem::take(&mut request.offset) } else { 0 };
        self.bytes -= u64::from(size(&request.manifest, piece.0) - sent);
    }

    /// Takes the next message to send. A block has at most `bytes_max` bytes.
    pub fn poll_output(&mut self, bytes_max: u64) -> Option<Output> {
        let request = self.requests.front_mut()?;
        let id = request.id;
        let Some((piece, size)) = request.front() else {
            self.requests.pop_front();
            return Some(Output::End { request: id });
        };
        let offset = request.offset;
        let bytes = (size - offset).min(bytes_max.clamp(1, BLOCK_BYTES.into()) as u32);
        request.offset += bytes;
        if request.offset == size {
            request.offset = 0;
            request.pieces.start += 1;
        }
        self.bytes -= u64::from(bytes);
        let manifest = request.manifest.clone();
        Some(Output::Block { request: id, manifest, piece: Piece(piece), offset, bytes })
    }
}

#[cfg(test)]
mod tests;
