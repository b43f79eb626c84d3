//! Frames of a data stream: `[object_id: u64 BE][flags: u8][length: u32 BE][payload]`.
//!
//! An object travels as one or more chunk frames of at most [`CHUNK_BYTES_MAX`] payload bytes, so that a large object is passed
//! on while it arrives. The origin cuts the chunks; relays forward the frame bytes as they came. Frames with the flag `CONTROL`
//! carry no object: the low bits give their kind; see the table in `docs/internals/protocol.md`.
//!
//! A receiver may handle consecutive small objects as one *run*: a single [`Chunk`] that holds their frames unchanged. A relay
//! then pays the per-object cost once for the whole run. Runs do not exist on the wire.

mod decoder;

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub use self::decoder::{Decoder, FrameError};
use super::{OBJECT_BYTES_MAX, marks::StartPoint, ring::Position, seal::Seal};

/// Bytes before the payload.
pub const HEADER_BYTES: usize = 13;
/// Largest payload of one frame, in bytes.
pub const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a run in bytes, headers included. A larger object is never part of a run.
pub const RUN_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of chunks in one object.
pub const CHUNKS_MAX: u32 = (OBJECT_BYTES_MAX / CHUNK_BYTES_MAX) as u32;

const FIRST: u8 = 0x01;
const LAST: u8 = 0x02;
const CONTROL: u8 = 0x80;
/// The only control frame that may be as long as a chunk.
const HEADER: u8 = CONTROL | 9;

/// Payload bytes of a seal: the origin's signature over a batch of frames.
const SEAL_BYTES: usize = 81;

/// One frame of a data stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A piece of one object, or a *run*: several consecutive whole objects.
    Chunk(Chunk),
    /// Parent to child, as the first frame: the stream carries the objects `from..`.
    Start {
        /// First object id that follows.
        from: u64,
        /// The id after the newest object that the parent has at least partly received.
        newest: u64,
        /// Whether the track is reliable.
        reliable: bool,
        /// The epoch: the number of the publication, which grows when the publisher restarts.
        epoch: u64,
        /// The first object for a reader that joins late: the newest start point (such as a key frame), or else `newest`.
        late: u64,
    },
    /// Parent to child: the objects `from..to` will not come.
    Gap {
        /// First missing id.
        from: u64,
        /// First id after the missing ones.
        to: u64,
    },
    /// Parent to child: every subscriber in the tree has consumed the objects below this id.
    Stable(u64),
    /// Parent to child: the track ends before this id.
    End(u64),
    /// Parent to child: the child is cut off, because it has stalled a reliable track for too long.
    CutOff,
    /// Child to parent: the child and its subtree have consumed the objects below this id.
    Ack(u64),
    /// Child to parent: an `Ack` from a child that has a new parent. It needs no more objects, but the publisher still waits
    /// for its acknowledgements.
    Moved(u64),
    /// Child to parent, as the last frame: the child needs no more objects, so nobody need wait for it.
    Leave,
    /// Parent to child: the origin's signature for the frames before it. Only on signed tracks.
    Seal(Seal),
    /// Parent to child: discard everything from this position on; it will be sent again. Only on signed tracks.
    Retract(Position),
    /// Parent to child: a chunk of the track's header, if the stream starts after the header.
    Header(Chunk),
    /// Parent to child: an object that was already sent is a start point.
    Mark(StartPoint),
    /// Parent to child: the end at this id is only a pause; the source may come back.
    Pause(u64),
}

/// A piece of an object, or a run of single-chunk objects, in wire format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The object; the first one of a run.
    pub id: u64,
    /// The number of consecutive objects in the chunk. More than one only if each is whole.
    pub count: u32,
    /// Whether it is the object's first chunk.
    pub first: bool,
    /// Whether it is the object's last chunk.
    pub last: bool,
    /// The encoded frames: header and payload of each object.
    pub wire: Bytes,
}

impl Chunk {
    /// The id after the chunk's last object, saturating at `u64::MAX`.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.id.saturating_add(self.count as u64)
    }

    /// The total payload bytes of the chunk's objects.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.wire.len() - self.count as usize * HEADER_BYTES
    }

    /// The number of objects that begin in this chunk.
    #[must_use]
    pub const fn begun(&self) -> u32 {
        if self.first { self.count } else { 0 }
    }

    /// The number of objects that end in this chunk.
    #[must_use]
    pub const fn completed(&self) -> u32 {
        if self.last { self.count } else { 0 }
    }

    /// The id and payload of each object in the chunk; for a piece of an object, that piece's payload.
    pub fn payloads(&self) -> impl Iterator<Item = (u64, Bytes)> + '_ {
        let mut offset = 0;
        (0..self.count).map(move |index| {
            let end = self.frame_end(offset);
            let payload = self.wire.slice(offset + HEADER_BYTES..end);
            offset = end;
            (self.id + u64::from(index), payload)
        })
    }

    /// The chunk's objects, each as a chunk of its own.
    pub fn singles(&self) -> impl Iterator<Item = Self> + '_ {
        let mut offset = 0;
        (0..self.count).map(move |_| {
            let single = self.single_at(offset);
            offset += single.wire.len();
            single
        })
    }

    /// The object whose frame begins at this offset.
    pub(super) fn single_at(&self, offset: usize) -> Self {
        if self.count == 1 {
            return self.clone();
        }
        let wire = self.wire.slice(offset..self.frame_end(offset));
        Self { id: self.id_at(offset), count: 1, first: self.first, last: self.last, wire }
    }

    /// The offset of object `id` in a run, searched from the frame at `offset` on.
    pub(super) fn offset_of(&self, id: u64, offset: usize) -> usize {
        if self.count == 1 {
            return if self.id < id { self.wire.len() } else { offset };
        }
        offset_of(&self.wire, id, offset)
    }

    /// The rest of a run from object `id` on. Returns the whole chunk if it is not a run, or if it begins with `id`.
    pub(super) fn starting_with(&self, id: u64) -> Self {
        if id <= self.id || id >= self.end() {
            return self.clone();
        }
        let wire = self.wire.slice(self.offset_of(id, 0)..);
        let before = u32::try_from(id - self.id).expect("it is less than the count");
        Self { id, count: self.count - before, wire, ..*self }
    }

    /// The part of a run before object `id`. Returns the whole chunk unless `id` lies inside a run.
    pub(super) fn ending_before(&self, id: u64) -> Self {
        if id <= self.id || id >= self.end() {
            return self.clone();
        }
        let count = u32::try_from(id - self.id).expect("it is less than the count");
        Self { count, wire: self.wire.slice(..self.offset_of(id, 0)), ..*self }
    }

    /// Splits off leading objects of up to `bytes_max` in total. Always takes at least one and leaves at least one.
    pub(super) fn split_front(&mut self, bytes_max: usize) -> Self {
        let (mut count, mut offset) = (1, self.frame_end(0));
        while count + 1 < self.count {
            let end = self.frame_end(offset);
            if end > bytes_max {
                break;
            }
            (count, offset) = (count + 1, end);
        }
        let front = Self { count, wire: self.wire.split_to(offset), ..*self };
        (self.id, self.count) = (self.id + u64::from(count), self.count - count);
        front
    }

    /// The id of the object whose frame begins at `offset`.
    fn id_at(&self, offset: usize) -> u64 {
        read_header(&self.wire[offset..]).expect("whole frames").0
    }

    /// The end of the frame that begins at `offset`.
    fn frame_end(&self, offset: usize) -> usize {
        if self.count == 1 {
            return self.wire.len();
        }
        offset + HEADER_BYTES + read_header(&self.wire[offset..]).expect("whole frames").2
    }
}

impl Frame {
    /// Appends the frame's bytes.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Chunk(chunk) => out.extend_from_slice(&chunk.wire),
            Self::Start { from, newest, reliable, epoch, late } => {
                write_header(out, *from, CONTROL, 25);
                out.put_u64(*newest);
                out.put_u64(*epoch);
                out.put_u8(u8::from(*reliable));
                out.put_u64(*late);
            }
            Self::Gap { from, to } => {
                write_header(out, *from, CONTROL | 1, 8);
                out.put_u64(*to);
            }
            Self::Stable(id) => write_header(out, *id, CONTROL | 2, 0),
            Self::End(id) => write_header(out, *id, CONTROL | 3, 0),
            Self::CutOff => write_header(out, 0, CONTROL | 4, 0),
            Self::Ack(id) => write_header(out, *id, CONTROL | 5, 0),
            Self::Leave => write_header(out, 0, CONTROL | 6, 0),
            Self::Seal(seal) => {
                write_header(out, seal.from.id, CONTROL | 7, SEAL_BYTES as u32);
                out.put_u32(seal.from.chunk);
                out.put_u64(seal.upto.id);
                out.put_u32(seal.upto.chunk);
                out.put_u8(u8::from(seal.last));
                out.put_slice(&seal.signature);
            }
            Self::Retract(place) => {
                write_header(out, place.id, CONTROL | 8, 4);
                out.put_u32(place.chunk);
            }
            Self::Header(chunk) => {
                write_header(
                    out,
                    chunk.id,
                    HEADER,
                    u32::try_from(chunk.wire.len()).expect("a chunk is at most 64 KiB"),
                );
                out.put_slice(&chunk.wire);
            }
            Self::Mark(start) => {
                write_header(out, start.id, CONTROL | 10, 16);
                out.put_u64(start.header.0);
                out.put_u64(start.header.1);
            }
            Self::Pause(id) => write_header(out, *id, CONTROL | 11, 0),
            Self::Moved(id) => write_header(out, *id, CONTROL | 12, 0),
        }
    }

    /// The number of bytes that [`Frame::encode`] appends.
    #[must_use]
    pub fn wire_bytes(&self) -> usize {
        match self {
            Self::Chunk(chunk) => chunk.wire.len(),
            Self::Start { .. } => HEADER_BYTES + 25,
            Self::Gap { .. } => HEADER_BYTES + 8,
            Self::Seal(_) => HEADER_BYTES + SEAL_BYTES,
            Self::Retract(_) => HEADER_BYTES + 4,
            Self::Header(chunk) => HEADER_BYTES + chunk.wire.len(),
            Self::Mark(_) => HEADER_BYTES + 16,
            Self::Stable(_)
            | Self::End(_)
            | Self::CutOff
            | Self::Ack(_)
            | Self::Moved(_)
            | Self::Leave
            | Self::Pause(_) => HEADER_BYTES,
        }
    }
}

fn write_header(out: &mut impl BufMut, id: u64, flags: u8, length: u32) {
    out.put_u64(id);
    out.put_u8(flags);
    out.put_u32(length);
}

/// Parses a frame header into id, flags and payload length; `None` if the header is incomplete.
fn read_header(bytes: &[u8]) -> Option<(u64, u8, usize)> {
    let mut header = bytes.get(..HEADER_BYTES)?;
    Some((header.get_u64(), header.get_u8(), header.get_u32() as usize))
}

/// The offset of object `id` in consecutive whole `frames`, searched from the frame at `offset` on.
pub(super) fn offset_of(frames: &[u8], id: u64, mut offset: usize) -> usize {
    while let Some((_, _, length)) = read_header(&frames[offset..]).filter(|(at, ..)| *at < id) {
        offset += HEADER_BYTES + length;
    }
    offset
}

/// Appends the frame of an object that is a single chunk.
pub(super) fn encode_whole(out: &mut Vec<u8>, id: u64, payload: &[u8]) {
    write_header(out, id, FIRST | LAST, u32::try_from(payload.len()).expect("a chunk is at most 64 KiB"));
    out.extend_from_slice(payload);
}

/// Cuts an object into full chunks, encoding each once. An empty object is one empty chunk.
pub fn chunks(id: u64, payload: &[u8]) -> impl Iterator<Item = Chunk> + '_ {
    chunks_of(id, payload, CHUNK_BYTES_MAX)
}

/// As [`chunks`], with payloads of `bytes`, or larger ones if there would be more than [`CHUNKS_MAX`].
pub(super) fn chunks_of(id: u64, payload: &[u8], bytes: usize) -> impl Iterator<Item = Chunk> + '_ {
    let bytes = bytes.max(payload.len().div_ceil(CHUNKS_MAX as usize)).min(CHUNK_BYTES_MAX);
    let count = payload.len().div_ceil(bytes).max(1);
    (0..count).map(move |index| {
        let start = index * bytes;
        let piece = &payload[start..payload.len().min(start + bytes)];
        let (first, last) = (index == 0, index + 1 == count);
        let mut wire = BytesMut::with_capacity(HEADER_BYTES + piece.len());
        let flags = if first { FIRST } else { 0 } | if last { LAST } else { 0 };
        write_header(&mut wire, id, flags, u32::try_from(piece.len()).expect("a chunk is at most 64 KiB"));
        wire.extend_from_slice(piece);
        Chunk { id, count: 1, first, last, wire: wire.freeze() }
    })
}
