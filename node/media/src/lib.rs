//! Finds the points at which a player can join an audio or video stream.
//!
//! A viewer who joins a live stream late needs two things: the container's *header* (tables, codec settings), and a
//! *start point*, usually a key frame. [`Cutter`] splits the stream into pieces without changing any byte, and gives
//! each piece a [`Mark`]. The header followed by everything from any start point on is a playable stream.
//!
//! | container | header | start point |
//! |---|---|---|
//! | MPEG-TS | PAT to PMT, the first time and after each change | the packet in which a key frame begins |
//! | fragmented MP4 | `ftyp` to `moov` | the boxes before a fragment that begins with a sync sample |
//! | WebM, Matroska | everything before the first cluster | a cluster whose video begins with a key frame |
//! | Ogg | the pages with codec headers | a page that begins with a packet (for Theora, with a key frame) |
//! | FLV | the file header, script data, codec settings | a key frame |
//! | WAV | everything before the samples | each piece, since pieces hold whole sample frames |
//! | H.264, H.265 | the first parameter sets, and changed ones | an access unit with a key frame |
//! | Motion JPEG | none | each picture, which is one piece |
//!
//! An audio-only stream has a start point at each fragment, cluster or page. In MPEG-TS and FLV, whose packets are
//! short, it has one every 100 ms.
//!
//! MPEG-TS that begins mid-packet, or has packets of 192 or 204 bytes, is detected after its first 2 KiB.
//!
//! Unknown formats, and streams too damaged to resynchronise, are passed through unmarked. Marks depend only on the
//! stream's content, never on the sizes of the reads. Each container has a module that implements `Format`. A `Format` scans
//! the bytes that have no mark yet. The cutter buffers those bytes and limits their number.
//!
//! Programs depend on `banyan-node`, which re-exports this crate in `media` and `rtmp`.

mod annexb;
mod buffer;
mod container;
mod cutter;
mod ebml;
mod fields;
mod flv;
mod jpeg;
mod matroska;
mod mp4;
mod nal;
mod ogg;
mod packets;
mod psi;
pub mod remux;
pub mod rtmp;
pub mod rtsp;
mod segments;
mod service;
mod ts;
mod wav;

#[cfg(test)]
mod tests;

use std::fmt;

use banyan_proto::relay::{Mark, marks::HEADER_BYTES_MAX};
use bytes::Bytes;

pub use container::{Container, is_media};
pub use cutter::Cutter;
pub use remux::{
    convert::Converter,
    flv_to_ts::FlvToTs,
    inspector::{Inspector, PlaybackWarning},
    muxer::{is_share, share_title},
    playback::{Playback, PlaybackError},
    segmenter::{FileAction, FileSegmenter},
    track_demuxer::{TrackDemuxer, Unplayable},
};
pub use segments::Segments;
pub use service::{Service, ServiceError};

/// A piece of a stream, to be published as one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The bytes, unchanged.
    pub payload: Bytes,
    /// The role of the bytes for a late viewer.
    pub mark: Mark,
}

/// Finds headers and start points in one kind of container.
trait Format: fmt::Debug + Send + Sync {
    /// Scans the unmarked bytes, of which there is at least one. The same bytes are passed again, with more appended,
    /// until the result is [`Step::Take`].
    fn scan(&mut self, bytes: &[u8]) -> Step;

    /// The maximum number of bytes that this format may hold back.
    fn held_bytes_max(&self) -> usize {
        HEADER_BYTES_MAX
    }
}

/// The result of a [`Format`]'s scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// More bytes are needed. If the limit is reached, the rest of the stream is passed through unmarked.
    More,
    /// `Take(length, kind)`: the next `length` bytes are of `kind`. Bytes not yet received are passed on as they arrive.
    Take(u64, Kind),
    /// Scanning stops: the rest of the stream is plain data.
    PassThrough,
}

/// The class of a run of bytes. It decides the boundaries and marks of pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Plain data, appended to the previous piece if there is room.
    Plain,
    /// The beginning of a start point.
    Start,
    /// A complete start point that forms one piece, whatever its size.
    Whole,
    /// Header bytes, which continue the previous header or begin a new one.
    Header,
}

impl Step {
    /// A step that takes `bytes` bytes, all of which have arrived.
    fn take(bytes: usize, kind: Kind) -> Self {
        Self::Take(bytes as u64, kind)
    }
}
