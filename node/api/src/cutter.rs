//! Cuts a publisher's byte stream into objects: by its framing, or at the start points of video and sound.

use bytes::Bytes;

use super::framing::{self, Framing, FramingError, OBJECT_BYTES_DEFAULT};
use crate::{media, relay::Mark};

/// A stream that is being cut. Give it a chunk, take objects until there are none, and so on.
pub(crate) enum Cutter {
    Framed(framing::Cutter),
    /// A cutter for unframed bytes that may be video or audio.
    Media(media::Cutter),
    /// The stream has ended, and all its objects have been returned.
    Ended,
}

impl Cutter {
    pub(crate) fn new(framing: Framing, object_bytes: Option<usize>) -> Self {
        match (framing, object_bytes) {
            (Framing::Bytes, None) => Self::Media(media::Cutter::new(OBJECT_BYTES_DEFAULT)),
            (framing, bytes) => Self::Framed(framing::Cutter::new(framing, bytes.unwrap_or(OBJECT_BYTES_DEFAULT))),
        }
    }

    /// Whether the stream is video or audio in a known container.
    pub(crate) fn is_media(&self) -> bool {
        matches!(self, Self::Media(cutter) if cutter.container().is_some())
    }

    pub(crate) fn push(&mut self, chunk: Bytes) {
        match self {
            Self::Framed(cutter) => cutter.push(chunk),
            Self::Media(cutter) => cutter.push(chunk),
            Self::Ended => {}
        }
    }

    pub(crate) fn next_object(&mut self) -> Result<Option<(Bytes, Mark)>, FramingError> {
        Ok(match self {
            Self::Framed(cutter) => cutter.next_object()?.map(|object| (object, cutter.mark())),
            Self::Media(cutter) => cutter.next_piece().map(|piece| (piece.payload, piece.mark)),
            Self::Ended => None,
        })
    }

    /// Notes that the source has failed or was interrupted. Half a line must not pass for a whole one.
    pub(crate) fn break_off(&mut self) {
        if let Self::Framed(cutter) = self {
            cutter.drop_unfinished();
        }
    }

    /// Returns the next remaining object after the stream has ended. Call it until it returns `None`.
    pub(crate) fn finish(&mut self) -> Result<Option<(Bytes, Mark)>, FramingError> {
        if let Self::Media(cutter) = self {
            return Ok(cutter.finish().map(|piece| (piece.payload, piece.mark)));
        }
        let Self::Framed(cutter) = std::mem::replace(self, Self::Ended) else { return Ok(None) };
        Ok(cutter.finish()?.map(|object| (object, Mark::Plain)))
    }
}
