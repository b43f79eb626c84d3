//! Decoding and validation of the frames in a byte stream. Consecutive small objects can be returned together as one *run*, so
//! that a relay handles them at the cost of one.

use bytes::{Buf, Bytes, BytesMut};

use super::{
    CHUNK_BYTES_MAX, CHUNKS_MAX, CONTROL, Chunk, FIRST, Frame, HEADER, HEADER_BYTES, LAST, RUN_BYTES_MAX, SEAL_BYTES,
    read_header,
};
use crate::relay::{OBJECT_BYTES_MAX, marks::StartPoint, ring::Position, seal::Seal};

/// Largest payload of a control frame, in bytes.
const CONTROL_BYTES_MAX: usize = 96;

/// An invalid frame. The sender is at fault, and the stream must be closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The payload is longer than its kind allows.
    #[error("frame of {length} bytes is over the limit of {limit}")]
    TooLong {
        /// The announced payload length.
        length: usize,
        /// The maximum payload length.
        limit: usize,
    },
    /// The flags are not defined.
    #[error("unknown frame flags {0:#04x}")]
    UnknownFlags(u8),
    /// A control frame with the wrong payload length for its kind.
    #[error("control frame {flags:#04x} with {length} payload bytes")]
    BadControl {
        /// The flags.
        flags: u8,
        /// Payload bytes.
        length: usize,
    },
    /// A chunk that does not follow the one before it.
    #[error("chunk of object {id} is out of order")]
    OutOfOrder {
        /// The object.
        id: u64,
    },
    /// An object with more than [`CHUNKS_MAX`] chunks or [`OBJECT_BYTES_MAX`] bytes.
    #[error("object {id} is over the limit of 16 MiB")]
    ObjectTooLarge {
        /// The object.
        id: u64,
    },
}

/// Reads frames from the bytes of one stream and checks that chunks follow one another.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The incomplete object: its id, and the chunks and bytes received so far.
    open: Option<(u64, u32, usize)>,
    runs: bool,
}

impl Decoder {
    /// A decoder that returns consecutive small objects as one run. The default decoder returns each separately.
    #[must_use]
    pub const fn with_runs() -> Self {
        Self { open: None, runs: true }
    }

    /// The bytes that the incomplete frame in `buffer` lacks; 0 while its header is incomplete.
    #[must_use]
    pub fn lacking_bytes(buffer: &[u8]) -> usize {
        read_header(buffer).map_or(0, |(.., length)| (HEADER_BYTES + length).saturating_sub(buffer.len()))
    }

    /// Takes the next frame, or run, off the front of `buffer`; `None` means that more bytes are needed.
    ///
    /// # Errors
    /// [`FrameError`]: the buffer is left as it was; close the stream.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let Some((id, flags, length)) = read_header(buffer) else {
            return Ok(None);
        };
        let limit = match flags {
            HEADER => HEADER_BYTES + CHUNK_BYTES_MAX,
            _ if flags & CONTROL == 0 => CHUNK_BYTES_MAX,
            _ => CONTROL_BYTES_MAX,
        };
        if length > limit {
            return Err(FrameError::TooLong { length, limit });
        }
        if flags & CONTROL == 0 && flags & !(FIRST | LAST) != 0 {
            return Err(FrameError::UnknownFlags(flags));
        }
        if buffer.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        if flags & CONTROL != 0 {
            let frame =
                Frame::decode_control(id, flags, Bytes::copy_from_slice(&buffer[HEADER_BYTES..HEADER_BYTES + length]))?;
            // A `Gap`, `Start` or `End` frame may follow an incomplete object.
            match frame {
                Frame::Start { .. } | Frame::Gap { .. } | Frame::End(_) => self.open = None,
                // After a parent has taken back unverified data, the stream may resume within an object. Earlier chunks still
                // count towards its limits.
                Frame::Retract(place) => {
                    self.open =
                        (place.chunk > 0).then_some((place.id, place.chunk, place.chunk as usize * CHUNK_BYTES_MAX));
                }
                _ => {}
            }
            buffer.advance(HEADER_BYTES + length);
            return Ok(Some(frame));
        }
        let (first, last) = (flags & FIRST != 0, flags & LAST != 0);
        self.check_order(id, first, last, length)?;
        let (mut count, mut bytes) = (1, HEADER_BYTES + length);
        if self.runs && first && last {
            (count, bytes) = measure_run(buffer, id, bytes);
        }
        let wire = buffer.split_to(bytes).freeze();
        Ok(Some(Frame::Chunk(Chunk { id, count, first, last, wire })))
    }

    fn check_order(&mut self, id: u64, first: bool, last: bool, length: usize) -> Result<(), FrameError> {
        let (chunks, bytes) = match (first, self.open) {
            (true, None) => (1, length),
            (false, Some((open, chunks, bytes))) if open == id => (chunks + 1, bytes + length),
            _ => return Err(FrameError::OutOfOrder { id }),
        };
        if chunks > CHUNKS_MAX || bytes > OBJECT_BYTES_MAX {
            return Err(FrameError::ObjectTooLarge { id });
        }
        self.open = (!last).then_some((id, chunks, bytes));
        Ok(())
    }
}

/// Measures the run that begins with object `id`, whose frame ends at offset `end`. Returns the run's object count and end
/// offset. A run includes only frames that are valid on their own.
fn measure_run(buffer: &[u8], id: u64, mut end: usize) -> (u32, usize) {
    let mut count = 1;
    while let Some((next, flags, length)) = read_header(&buffer[end..]) {
        let next_end = end + HEADER_BYTES + length;
        // The id `u64::MAX` has no successor, so it is never part of a run.
        let follows = next != u64::MAX && id.checked_add(u64::from(count)) == Some(next);
        let whole = flags == FIRST | LAST && length <= CHUNK_BYTES_MAX && next_end <= buffer.len();
        if !follows || !whole || next_end > RUN_BYTES_MAX {
            break;
        }
        (count, end) = (count + 1, next_end);
    }
    (count, end)
}

impl Frame {
    fn decode_control(id: u64, flags: u8, mut payload: Bytes) -> Result<Self, FrameError> {
        let frame = match (flags, payload.len()) {
            (0x80, 25) => {
                let (newest, epoch, reliable) = (payload.get_u64(), payload.get_u64(), payload.get_u8() != 0);
                Self::Start { from: id, newest, reliable, epoch, late: payload.get_u64() }
            }
            (0x81, 8) => Self::Gap { from: id, to: payload.get_u64() },
            (0x82, 0) => Self::Stable(id),
            (0x83, 0) => Self::End(id),
            (0x84, 0) => Self::CutOff,
            (0x85, 0) => Self::Ack(id),
            (0x86, 0) => Self::Leave,
            (0x87, SEAL_BYTES) => {
                let from = Position { id, chunk: payload.get_u32() };
                let upto = Position { id: payload.get_u64(), chunk: payload.get_u32() };
                let (last, mut signature) = (payload.get_u8() != 0, [0; 64]);
                payload.copy_to_slice(&mut signature);
                Self::Seal(Seal { from, upto, last, signature })
            }
            (0x88, 4) => {
                let place = Position { id, chunk: payload.get_u32() };
                if place.chunk >= CHUNKS_MAX {
                    return Err(FrameError::ObjectTooLarge { id });
                }
                Self::Retract(place)
            }
            (HEADER, length) => {
                let (chunk, flags, bytes) = read_header(&payload).ok_or(FrameError::BadControl { flags, length })?;
                let whole =
                    HEADER_BYTES + bytes == length && flags & !(FIRST | LAST) == 0 && chunk == id && id < u64::MAX;
                if !whole {
                    return Err(FrameError::BadControl { flags: HEADER, length });
                }
                let (first, last) = (flags & FIRST != 0, flags & LAST != 0);
                Self::Header(Chunk { id, count: 1, first, last, wire: payload })
            }
            (0x8A, 16) => Self::Mark(StartPoint { id, header: (payload.get_u64(), payload.get_u64()) }),
            (0x8B, 0) => Self::Pause(id),
            (0x8C, 0) => Self::Moved(id),
            (0x80..=0x8C, length) => return Err(FrameError::BadControl { flags, length }),
            _ => return Err(FrameError::UnknownFlags(flags)),
        };
        Ok(frame)
    }
}
