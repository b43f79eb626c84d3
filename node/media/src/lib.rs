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
    /// The bytes as they came.
    pub payload: Bytes,
    /// What they are to those who come later.
    pub mark: Mark,
}

/// Finds headers and starts in one kind of container.
trait Format: fmt::Debug + Send + Sync {
    /// Looks at the bytes that have no mark yet; there is at least one. The same bytes are shown again, with more behind
    /// them, until [`Step::Take`]; then those that follow what was taken.
    fn scan(&mut self, bytes: &[u8]) -> Step;

    /// How many bytes it is shown at most, which is what it can hold back.
    fn held_bytes_max(&self) -> usize {
        HEADER_BYTES_MAX
    }
}

/// What a [`Format`] makes of the bytes it is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// More bytes must come to decide. If no more can be shown, everything flows from here on.
    More,
    /// The next `0` bytes are of this kind. What of them has not come yet flows on as it comes.
    Take(u64, Kind),
    /// Nothing can be found any more: everything from here on is plain.
    Flow,
}

/// How bytes go into pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// They go on with the piece before them if there is room.
    Plain,
    /// They begin a piece that is a start.
    Start,
    /// They are a piece, and a start, whatever its size. They have all come.
    Whole,
    /// They go on with the header before them, or begin one.
    Header,
}

impl Step {
    /// That many bytes, all of which were shown.
    fn take(bytes: usize, kind: Kind) -> Self {
        Self::Take(bytes as u64, kind)
    }
}
