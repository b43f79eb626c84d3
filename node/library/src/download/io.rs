//! The inputs and outputs of a download.

use std::{ops::Range, time::Duration};

use banyan_gossip::PeerId;

use crate::{bitfield::PieceSet, piece::Piece};

/// The id of a request within a download. Ids increase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// An event for a download to handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// A peer is available as a source. If the source is already known, its state is reset, unless it is quarantined.
    SourceUp {
        /// The peer.
        source: PeerId,
        /// The pieces that the peer has.
        have: PieceSet,
    },
    /// A source has more pieces than before.
    SourceHas {
        /// The peer.
        source: PeerId,
        /// The new pieces. Those already known or out of range are ignored.
        pieces: Range<u32>,
    },
    /// A source is gone; its outstanding requests are lost.
    SourceDown {
        /// The peer.
        source: PeerId,
    },
    /// Bytes of a piece have arrived. The caller buffers them until an output says to store, discard or cancel the piece.
    Received {
        /// The sender.
        source: PeerId,
        /// The request that the bytes answer.
        request: RequestId,
        /// The piece that the bytes belong to.
        piece: Piece,
        /// The number of new bytes.
        bytes: u32,
    },
    /// The response to a request has ended.
    Ended {
        /// The peer that responded.
        source: PeerId,
        /// The request.
        request: RequestId,
        /// The reason for the end.
        end: End,
    },
    /// The caller has detected a protocol violation by a source, which is then quarantined.
    Misbehaved {
        /// The peer.
        source: PeerId,
    },
    /// The result of [`Output::Store`]: the piece was verified and written.
    Stored {
        /// The peer that sent the piece.
        source: PeerId,
        /// The piece.
        piece: Piece,
    },
    /// The result of [`Output::Store`]: the piece does not match its hash and was dropped.
    Corrupt {
        /// The peer that sent the piece.
        source: PeerId,
        /// The piece.
        piece: Piece,
    },
    /// The result of [`Output::Store`]: the write failed and the piece was dropped.
    /// The download pauses until [`Input::Resume`].
    StoreFailed {
        /// The piece.
        piece: Piece,
    },
    /// Cancels all outstanding requests; no new ones are sent until [`Input::Resume`].
    Pause,
    /// Resumes a paused download.
    Resume,
}

/// Why a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The source has sent all requested pieces that it has, except the cancelled ones.
    Sent,
    /// The source is overloaded; retry after this duration.
    Busy(Duration),
}

/// An action for the caller to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Ask a source for pieces, which come in order.
    Request {
        /// The peer to send the request to.
        source: PeerId,
        /// The id of the request.
        request: RequestId,
        /// The requested pieces, at least one.
        pieces: Range<u32>,
    },
    /// Tell a source not to send a piece, or the rest of it.
    Cancel {
        /// The peer to notify.
        source: PeerId,
        /// The request that includes the piece.
        request: RequestId,
        /// The piece.
        piece: Piece,
    },
    /// Verify and write a fully received piece.
    Store {
        /// The peer that sent the piece.
        source: PeerId,
        /// The request that the piece answers.
        request: RequestId,
        /// The piece.
        piece: Piece,
    },
    /// Drop a fully received piece that is not needed.
    Discard {
        /// The peer that sent the piece.
        source: PeerId,
        /// The request that the piece answers.
        request: RequestId,
        /// The piece.
        piece: Piece,
    },
    /// Stop using a source for the rest of the download.
    Quarantine {
        /// The peer.
        source: PeerId,
        /// The reason.
        fault: Fault,
    },
    /// All pieces are stored.
    Complete,
}

/// The reason why a source is quarantined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The source sent [`CORRUPT_MAX`](super::CORRUPT_MAX) pieces that do not match their hash.
    #[error("it sent pieces that do not match their hash")]
    Corrupt,
    /// The source sent a piece that was not requested.
    #[error("it sent what was not asked for")]
    Unasked,
    /// The source sent more bytes than the piece has.
    #[error("it sent more bytes than a piece has")]
    Oversent,
    /// The source violated the protocol.
    #[error("it broke the protocol")]
    Protocol,
}
