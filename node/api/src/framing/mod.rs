//! Framing: splitting a byte stream into objects, and writing objects to a byte stream.
//!
//! | framing | publishing | subscribing |
//! |---|---|---|
//! | `bytes` | each read is published at once, without waiting for a full object | payloads, one after the other |
//! | `lines` | one object per line, without the newline; the last line may lack one | payload and newline |
//! | `length` | `[length: u32 BE][payload]` | `[object id: u64 BE][length: u32 BE][payload]` |
//!
//! When a client publishes with `length` framing, the two highest bits of the length mark the object: [`START_BIT`],
//! [`HEADER_BIT`]. Streams of video and sound in `bytes` framing are cut by [`banyan_media`] instead.
//!
//! A subscriber that names no framing gets the objects as the publication's source had them; see [`Delimiter::of_source`].
//!
//! `lines` and `length` give the same objects however the stream is cut into chunks.

pub use banyan_proto::relay::{Framing, UnknownFraming};
use banyan_proto::relay::{Mark, OBJECT_BYTES_MAX};
use banyan_runtime::logfile::{CUT_LINE_BYTES, CUT_MARK};
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The default maximum size of an object in `bytes` framing.
pub const OBJECT_BYTES_DEFAULT: usize = 64 * 1024;
/// The size of an object's header in `length` framing when subscribing, in bytes.
pub const HEAD_BYTES: usize = 12;
/// The size of an object's header in `length` framing when publishing, in bytes.
const LENGTH_BYTES: usize = 4;

/// The bit in the length field that marks an object as a start point.
pub const START_BIT: u32 = 1 << 31;
/// The bit in the length field that marks an object as part of the header that late readers get first.
pub const HEADER_BIT: u32 = 1 << 30;

/// The stream cannot be cut into objects. The objects before the error remain valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FramingError {
    /// An object is larger than [`OBJECT_BYTES_MAX`].
    #[error("an object of more than 16 MiB")]
    TooLarge,
    /// The stream ends within an object.
    #[error("the stream ends within an object: {missing} bytes are missing")]
    Truncated {
        /// The number of missing bytes.
        missing: usize,
    },
}

/// Cuts a stream into objects. Holds at most one incomplete object and one chunk.
///
/// Give it a chunk with [`Cutter::push`], take objects with [`Cutter::next_object`] until there are none, and
/// at the end of the stream call [`Cutter::finish`].
#[derive(Debug)]
pub struct Cutter {
    framing: Framing,
    object_bytes: usize,
    /// The start of an object whose end has not been seen.
    held: BytesMut,
    chunk: Bytes,
    /// The mark of the last object returned.
    mark: Mark,
    /// How to handle a line that is too long for an object.
    overlong: Overlong,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overlong {
    Fails,
    IsCut,
    /// `held` has the truncated start of such a line, whose end has not arrived yet.
    IsBeingCut,
}

impl Cutter {
    /// A cutter; `object_bytes` (at least 1) bounds the objects of `bytes` framing.
    #[must_use]
    pub fn new(framing: Framing, object_bytes: usize) -> Self {
        let object_bytes = object_bytes.clamp(1, OBJECT_BYTES_MAX);
        Self {
            framing,
            object_bytes,
            held: BytesMut::new(),
            chunk: Bytes::new(),
            mark: Mark::Plain,
            overlong: Overlong::Fails,
        }
    }

    /// Truncates and marks a line that is too long for an object, instead of ending the stream.
    pub(crate) const fn cut_overlong_lines(&mut self) {
        self.overlong = Overlong::IsCut;
    }

    /// The mark of the last object returned: start point, header or plain.
    #[must_use]
    pub const fn mark(&self) -> Mark {
        self.mark
    }

    /// Adds the next chunk of the stream. All objects of the previous chunk must have been taken.
    pub fn push(&mut self, chunk: Bytes) {
        debug_assert!(self.chunk.is_empty(), "objects are taken before the next chunk is given");
        self.chunk = chunk;
    }

    /// The next object that is complete.
    ///
    /// # Errors
    /// [`FramingError::TooLarge`]: nothing that follows can be cut.
    pub fn next_object(&mut self) -> Result<Option<Bytes>, FramingError> {
        match self.framing {
            Framing::Bytes => Ok(self.next_bytes()),
            Framing::Lines => self.next_line(),
            Framing::Length => self.next_length(),
        }
    }

    /// Ends the stream, and returns the last line if that line has no newline.
    ///
    /// # Errors
    /// [`FramingError::Truncated`] if the stream ends within an object of `length` framing.
    pub fn finish(mut self) -> Result<Option<Bytes>, FramingError> {
        if self.held.is_empty() {
            return Ok(None);
        }
        match self.framing {
            Framing::Bytes | Framing::Lines => Ok(Some(self.held.split().freeze())),
            Framing::Length => {
                let wanted = self.held_length().map_or(LENGTH_BYTES, |(length, _)| LENGTH_BYTES + length);
                Err(FramingError::Truncated { missing: wanted.saturating_sub(self.held.len()) })
            }
        }
    }

    /// Drops the beginning of a line or of an object whose end will not come.
    pub(crate) fn drop_unfinished(&mut self) {
        self.held.clear();
    }

    fn next_bytes(&mut self) -> Option<Bytes> {
        let length = self.chunk.len().min(self.object_bytes);
        (length > 0).then(|| self.chunk.split_to(length))
    }

    fn next_line(&mut self) -> Result<Option<Bytes>, FramingError> {
        let end = self.chunk.iter().position(|byte| *byte == b'\n');
        let length = end.unwrap_or(self.chunk.len());
        let is_too_long = self.held.len() + length > OBJECT_BYTES_MAX;
        if is_too_long && self.overlong == Overlong::Fails {
            return Err(FramingError::TooLarge);
        }
        let mut part = self.chunk.split_to(length);
        if is_too_long && self.overlong == Overlong::IsCut {
            let beginning = self.held.iter().chain(&part).take(CUT_LINE_BYTES);
            self.held = beginning.chain(CUT_MARK).collect();
            self.overlong = Overlong::IsBeingCut;
        }
        if self.overlong == Overlong::IsBeingCut {
            part.clear();
            if end.is_some() {
                self.overlong = Overlong::IsCut;
            }
        }
        if end.is_none() {
            self.held.extend_from_slice(&part);
            return Ok(None);
        }
        self.chunk.advance(1);
        if self.held.is_empty() {
            return Ok(Some(part));
        }
        self.held.extend_from_slice(&part);
        Ok(Some(self.held.split().freeze()))
    }

    fn next_length(&mut self) -> Result<Option<Bytes>, FramingError> {
        self.hold_up_to(LENGTH_BYTES);
        let Some((length, mark)) = self.held_length() else { return Ok(None) };
        self.mark = mark;
        if length > OBJECT_BYTES_MAX {
            return Err(FramingError::TooLarge);
        }
        if self.held.len() == LENGTH_BYTES && self.chunk.len() >= length {
            self.held.clear();
            return Ok(Some(self.chunk.split_to(length)));
        }
        self.hold_up_to(LENGTH_BYTES + length);
        if self.held.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        let mut object = self.held.split().freeze();
        object.advance(LENGTH_BYTES);
        Ok(Some(object))
    }

    /// Moves bytes from `chunk` to `held` until `held` has `length` bytes or `chunk` is empty.
    fn hold_up_to(&mut self, length: usize) {
        let part = length.saturating_sub(self.held.len()).min(self.chunk.len());
        let part = self.chunk.split_to(part);
        self.held.extend_from_slice(&part);
    }

    /// Parses the length prefix at the start of `held`. Returns `(length, mark)`, or `None` if the prefix is incomplete.
    fn held_length(&self) -> Option<(usize, Mark)> {
        let head = u32::from_be_bytes(*self.held.first_chunk::<LENGTH_BYTES>()?);
        let length = (head & !(START_BIT | HEADER_BIT)) as usize;
        let mark = match head & (START_BIT | HEADER_BIT) {
            0 => Mark::Plain,
            START_BIT => Mark::Start,
            HEADER_BIT => Mark::Header,
            // Setting both bits is invalid: return a length that is rejected as too large.
            _ => return Some((usize::MAX - LENGTH_BYTES, Mark::Plain)),
        };
        Some((length, mark))
    }
}

/// What a subscriber's output has around each payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delimiter {
    /// Nothing.
    None,
    /// A newline after it.
    Newline,
    /// Its length before it.
    Length,
    /// The object's id and its length before it.
    IdAndLength,
}

impl Delimiter {
    /// The delimiter for a subscriber that asks for `framing`.
    #[must_use]
    pub const fn of(framing: Framing) -> Self {
        match framing {
            Framing::Bytes => Self::None,
            Framing::Lines => Self::Newline,
            Framing::Length => Self::IdAndLength,
        }
    }

    /// The delimiter that restores a source which was split by `framing`.
    #[must_use]
    pub const fn of_source(framing: Option<Framing>) -> Self {
        match framing {
            None | Some(Framing::Bytes) => Self::None,
            Some(Framing::Lines) => Self::Newline,
            Some(Framing::Length) => Self::Length,
        }
    }

    /// Appends what precedes a payload of `length` bytes.
    pub fn put_before(self, out: &mut BytesMut, id: u64, length: usize) {
        match self {
            Self::None | Self::Newline => {}
            Self::Length => out.put_u32(marked_length(length, Mark::Plain)),
            Self::IdAndLength => out.put_slice(&head(id, length)),
        }
    }

    /// What follows a payload.
    #[must_use]
    pub const fn after(self) -> &'static [u8] {
        match self {
            Self::Newline => b"\n",
            Self::None | Self::Length | Self::IdAndLength => b"",
        }
    }
}

/// The header of an object in a subscription with `length` framing.
#[must_use]
pub fn head(object_id: u64, length: usize) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..8].copy_from_slice(&object_id.to_be_bytes());
    let length = u32::try_from(length).expect("objects are at most 16 MiB");
    head[8..].copy_from_slice(&length.to_be_bytes());
    head
}

/// The length field of an object that is published in `length` framing.
pub fn marked_length(length: usize, mark: Mark) -> u32 {
    let length = u32::try_from(length).expect("objects are at most 16 MiB");
    match mark {
        Mark::Plain => length,
        Mark::Start => length | START_BIT,
        Mark::Header => length | HEADER_BIT,
    }
}

#[cfg(test)]
mod tests;
