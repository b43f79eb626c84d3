//! Where a reader can begin in a stream of audio or video.
//!
//! Whoever comes late to a live stream needs two things: the *header* of its container (tables, codec settings), and to
//! begin at a *start point*, mostly a key frame. [`Cutter`] takes the stream as it is read and gives pieces of it that
//! together are the same bytes, each with a [`Mark`]: header and everything from any start on is a stream that a player
//! can begin with.
//!
//! | container | header | a start |
//! |---|---|---|
//! | MPEG-TS | PAT to PMT, when they first come or changed | the packet in which a key frame begins |
//! | fragmented MP4 | `ftyp` to `moov` | the boxes before a fragment that begins with a sync sample |
//! | WebM, Matroska | everything before the first cluster | a cluster whose video begins with a key frame |
//! | Ogg | the pages with the headers of codecs | a page that begins with a packet, of Theora a key frame |
//! | FLV | the file's, script data, codec settings | a key frame |
//! | WAV | everything before the samples | each piece: they hold whole sample frames |
//! | H.264, H.265 | the first parameter sets, and changed ones | an access unit with a key frame |
//! | Motion JPEG | none | each picture, which is one piece |
//!
//! Where there is only sound, one can begin nearly anywhere: with each fragment, cluster or page, and in MPEG-TS and FLV,
//! whose parts are short, every 100 ms.
//!
//! MPEG-TS is also known if it does not begin with a packet, or has 192 or 204 bytes a packet: then after its first 2 KiB.
//!
//! What is unknown, or broken beyond finding back, flows as it was read. Marks depend on the stream alone, never on how
//! it was cut when it was read. Each container is one file here, a `Format` that is shown the bytes that have no mark
//! yet; the cutter keeps them, and sees that nobody holds more than a bound.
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
mod rtsp;
mod segments;
mod service;
mod ts;
mod wav;

#[cfg(test)]
mod tests;

use std::fmt;

use banyan_proto::relay::{Mark, marks::HEADER_BYTES_MAX};
use bytes::Bytes;

pub use container::Container;
pub use cutter::Cutter;

/// Items for the other crates of this workspace only. They may change in any release.
#[doc(hidden)]
pub mod unstable {
    pub use crate::{
        remux::{
            convert::Converter,
            follower::{Follower, Unplayable},
            playback::{Playback, PlaybackError},
            push::Pushed,
            survey::{Shortfall, Survey},
        },
        segments::Segments,
        service::{Service, ServiceError},
    };

    /// RTSP without IO.
    pub mod rtsp {
        pub use crate::rtsp::*;
    }
}

/// A piece of a stream: a future object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The bytes, unchanged.
    pub payload: Bytes,
    /// The role of the bytes for a late viewer.
    pub mark: Mark,
}

/// Finds headers and starts in one kind of container.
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
    /// The given number of bytes has this kind. Bytes that have not arrived yet are passed on as they come.
    Take(u64, Kind),
    /// Scanning stops: the rest of the stream is plain data.
    Flow,
}

/// How bytes go into pieces.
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
