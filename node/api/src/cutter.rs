//! Splits a publisher's byte stream into objects: by its framing, or at the start points of video and sound.

use banyan_proto::relay::Mark;
use bytes::Bytes;

use super::framing::{self, Framing, FramingError, OBJECT_BYTES_DEFAULT};

/// A stream that is being cut. Give it a chunk, take objects until there are none, and so on.
#[derive(Debug)]
pub enum Cutter {
    /// A cutter that follows a framing, or cuts at a size.
    Framed(framing::Cutter),
    /// A cutter for unframed bytes that may be video or audio.
    Media(banyan_media::Cutter),
    /// The stream has ended, and all its objects have been returned.
    Ended,
}

impl Cutter {
    /// Unframed bytes without a size of objects may be video or audio.
    pub fn new(framing: Framing, object_bytes: Option<usize>) -> Self {
        match (framing, object_bytes) {
            (Framing::Bytes, None) => Self::Media(banyan_media::Cutter::new(OBJECT_BYTES_DEFAULT)),
            (framing, bytes) => Self::Framed(framing::Cutter::new(framing, bytes.unwrap_or(OBJECT_BYTES_DEFAULT))),
        }
    }

    /// The same cutter for a long-running source such as a log, which must survive any input: overlong lines are truncated.
    #[must_use]
    pub fn for_feed(mut self) -> Self {
        if let Self::Framed(cutter) = &mut self {
            cutter.cut_overlong_lines();
        }
        self
    }

    /// Whether the stream is video or audio in a known container.
    pub(crate) fn is_media(&self) -> bool {
        matches!(self, Self::Media(cutter) if cutter.container().is_some())
    }

    /// Takes the next chunk of the stream.
    pub fn push(&mut self, chunk: Bytes) {
        match self {
            Self::Framed(cutter) => cutter.push(chunk),
            Self::Media(cutter) => cutter.push(chunk),
            Self::Ended => {}
        }
    }

    /// The next whole object, if there is one.
    pub fn next_object(&mut self) -> Result<Option<(Bytes, Mark)>, FramingError> {
        Ok(match self {
            Self::Framed(cutter) => cutter.next_object()?.map(|object| (object, cutter.mark())),
            Self::Media(cutter) => cutter.next_piece().map(|piece| (piece.payload, piece.mark)),
            Self::Ended => None,
        })
    }

    /// Notes that the source has failed or was interrupted. Half a line must not be mistaken for a whole one.
    pub fn break_off(&mut self) {
        if let Self::Framed(cutter) = self {
            cutter.drop_unfinished();
        }
    }

    /// Returns the next remaining object after the stream has ended. Call it until it returns `None`.
    pub fn finish(&mut self) -> Result<Option<(Bytes, Mark)>, FramingError> {
        if let Self::Media(cutter) = self {
            return Ok(cutter.finish().map(|piece| (piece.payload, piece.mark)));
        }
        let Self::Framed(cutter) = std::mem::replace(self, Self::Ended) else { return Ok(None) };
        Ok(cutter.finish()?.map(|object| (object, Mark::Plain)))
    }
}
