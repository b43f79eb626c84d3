//! Scheduling the pieces that this node serves: which peer is next, and when to answer "busy".
//!
//! Peers share the uplink by deficit round robin, so a peer that does not read does not hold up the others. The queues
//! are bounded for each peer and in total.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_proto::streams::drr::{Drr, QUANTUM_BYTES};

use super::{download::RequestId, manifest::Manifest, piece::Piece};

/// The round-robin quantum and the maximum size of a block, in bytes.
pub const BLOCK_BYTES: u32 = 128 * 1024;
/// Each peer's round-robin weight, which allows [`BLOCK_BYTES`] per turn.
const WEIGHT: u8 = (BLOCK_BYTES as usize / QUANTUM_BYTES) as u8;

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
        /// The recipient.
        peer: PeerId,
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
        /// The recipient.
        peer: PeerId,
        /// The request.
        request: RequestId,
    },
}

/// The queues of all pieces that peers have requested from this node.
#[derive(Debug, Default)]
pub struct Serve {
    config: Config,
    peers: BTreeMap<PeerId, Queue>,
    ring: Drr<PeerId>,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Queue {
    requests: VecDeque<Request>,
    bytes: u64,
    /// Whether the connection to the peer accepts no more data for now.
    blocked: bool,
    in_ring: bool,
    /// The size of the peer's blocks, if it is less than [`BLOCK_BYTES`].
    block_bytes: Option<u32>,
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

impl Queue {
    /// The size of the next output in bytes; `None` if the queue is blocked or empty.
    fn next_bytes(&mut self) -> Option<u32> {
        if self.blocked {
            return None;
        }
        let (most, request) = (self.block_bytes.unwrap_or(BLOCK_BYTES), self.requests.front_mut()?);
        Some(request.front().map_or(0, |(_, size)| (size - request.offset).min(most)))
    }
}

impl Serve {
    /// Creates empty queues.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { config, ..Self::default() }
    }

    /// The bytes queued for `peer`, and those queued for all peers.
    #[must_use]
    pub fn queued_bytes(&self, peer: &PeerId) -> (u64, u64) {
        (self.peers.get(peer).map_or(0, |queue| queue.bytes), self.bytes)
    }

    /// Queues a peer's request for pieces. The caller must check that this node has them.
    ///
    /// # Errors
    /// [`Refused`]: tell the peer.
    pub fn handle_request(
        &mut self,
        peer: PeerId,
        id: RequestId,
        manifest: &Arc<Manifest>,
        pieces: Range<u32>,
    ) -> Result<(), Refused> {
        let count = pieces.end.saturating_sub(pieces.start);
        let queue = self.peers.get(&peer);
        // Request ids must increase.
        let known = queue.and_then(|queue| queue.requests.back()).is_some_and(|last| last.id >= id);
        if count == 0 || count > self.config.request_pieces || pieces.end > manifest.piece_count() || known {
            return Err(Refused::Invalid);
        }
        let bytes: u64 = pieces.clone().map(|piece| u64::from(size(manifest, piece))).sum();
        let fits = match queue {
            None => self.peers.len() < self.config.peers && bytes <= self.config.peer_bytes,
            Some(queue) => {
                queue.requests.len() < self.config.peer_requests && queue.bytes + bytes <= self.config.peer_bytes
            }
        };
        if !fits || self.bytes + bytes > self.config.bytes {
            return Err(Refused::Busy(self.config.retry_after));
        }
        let queue = self.peers.entry(peer).or_default();
        let (manifest, cancelled) = (manifest.clone(), BTreeSet::new());
        queue.requests.push_back(Request { id, manifest, pieces, offset: 0, cancelled });
        queue.bytes += bytes;
        self.bytes += bytes;
        self.wake(peer);
        Ok(())
    }

    /// Cancels a requested piece, or the part of it that was not sent yet.
    pub fn handle_cancel(&mut self, peer: PeerId, id: RequestId, piece: Piece) {
        let Some(queue) = self.peers.get_mut(&peer) else { return };
        let Ok(index) = queue.requests.binary_search_by_key(&id, |request| request.id) else { return };
        let request = &mut queue.requests[index];
        if !request.pieces.contains(&piece.0) || !request.cancelled.insert(piece.0) {
            return;
        }
        let sent = if piece.0 == request.pieces.start { std::mem::take(&mut request.offset) } else { 0 };
        let bytes = u64::from(size(&request.manifest, piece.0) - sent);
        queue.bytes -= bytes;
        self.bytes -= bytes;
    }

    /// Sets whether the connection to `peer` accepts more data. The flag is dropped while the peer's queue is empty, so
    /// one output may still come for a peer that is not ready.
    pub fn handle_ready(&mut self, peer: PeerId, ready: bool) {
        if let Some(queue) = self.peers.get_mut(&peer).filter(|queue| !queue.requests.is_empty()) {
            queue.blocked = !ready;
            self.wake(peer);
        }
    }

    /// Limits the blocks for `peer` to `bytes`. The limit is dropped when the peer's queue is empty.
    pub fn limit_blocks(&mut self, peer: PeerId, bytes: u64) {
        if let Some(queue) = self.peers.get_mut(&peer) {
            queue.block_bytes = u32::try_from(bytes).ok().filter(|bytes| (1..BLOCK_BYTES).contains(bytes));
        }
    }

    /// Drops the queued requests of a peer that has disconnected.
    pub fn handle_down(&mut self, peer: PeerId) {
        if let Some(queue) = self.peers.get_mut(&peer) {
            self.bytes -= queue.bytes;
            // Keep the peer in the round-robin queue until its turn; otherwise a reconnect could add it a second time.
            *queue = Queue { in_ring: queue.in_ring, ..Queue::default() };
            if !queue.in_ring {
                self.peers.remove(&peer);
            }
        }
    }

    /// Takes the next message to send.
    pub fn poll_output(&mut self) -> Option<Output> {
        let Self { peers, ring, .. } = self;
        let peer = ring.next(|peer| {
            let queue = peers.get_mut(&peer)?;
            let bytes = queue.next_bytes();
            queue.in_ring = bytes.is_some();
            if queue.requests.is_empty() {
                peers.remove(&peer);
            }
            bytes.map(|bytes| bytes as usize)
        })?;
        let queue = self.peers.get_mut(&peer)?;
        let request = queue.requests.front_mut()?;
        let id = request.id;
        let Some((piece, size)) = request.front() else {
            queue.requests.pop_front();
            return Some(Output::End { peer, request: id });
        };
        let offset = request.offset;
        let bytes = (size - offset).min(queue.block_bytes.unwrap_or(BLOCK_BYTES));
        request.offset += bytes;
        if request.offset == size {
            request.offset = 0;
            request.pieces.start += 1;
        }
        queue.bytes -= u64::from(bytes);
        self.bytes -= u64::from(bytes);
        let manifest = request.manifest.clone();
        Some(Output::Block { peer, request: id, manifest, piece: Piece(piece), offset, bytes })
    }

    fn wake(&mut self, peer: PeerId) {
        if let Some(queue) = self.peers.get_mut(&peer)
            && !queue.blocked
            && !queue.requests.is_empty()
            && !std::mem::replace(&mut queue.in_ring, true)
        {
            self.ring.push(peer, WEIGHT);
        }
    }
}

#[cfg(test)]
mod tests;
