//! Reassembling RTMP messages from interleaved chunks.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::RtmpError;
use crate::remux::SAMPLE_BYTES_MAX;

/// Maximum number of chunk streams. Encoders use about four.
const STREAMS_MAX: usize = 32;
/// Maximum total size of incomplete messages, in bytes.
const HELD_BYTES_MAX: usize = 2 * SAMPLE_BYTES_MAX;
/// If the 24-bit timestamp field has this value, an extended timestamp follows.
const EXTENDED: u32 = 0xFF_FFFF;

/// A whole message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) kind: u8,
    pub(super) time_ms: u32,
    pub(super) body: Bytes,
}

/// A reassembler of messages.
#[derive(Debug)]
pub(super) struct Chunks {
    /// Largest chunk, in bytes.
    size: usize,
    streams: BTreeMap<u32, ChunkStream>,
    held_bytes: usize,
    /// Whether the encoder has omitted the extended timestamp from a type 3 chunk. Some encoders repeat it, others do not.
    omits_extended: bool,
}

#[derive(Debug, Clone, Default)]
struct ChunkStream {
    time_ms: u32,
    /// The timestamp field of the last header: absolute, or a delta.
    time_field: u32,
    /// The extended time of the last header, if it had one.
    extended: u32,
    length: usize,
    kind: u8,
    body: BytesMut,
}

impl Default for Chunks {
    fn default() -> Self {
        Self { size: 128, streams: BTreeMap::new(), held_bytes: 0, omits_extended: false }
    }
}

impl Chunks {
    pub(super) fn set_chunk_size(&mut self, size: u32) {
        self.size = (size as usize).clamp(1, SAMPLE_BYTES_MAX);
    }

    /// Drops the incomplete message of chunk stream `id`.
    pub(super) fn abort(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id) {
            self.held_bytes -= std::mem::take(&mut stream.body).len();
        }
    }

    /// Parses one chunk and removes it from `input`. Returns `None` if more bytes are needed.
    /// Returns `Some(None)` if the chunk was parsed but its message is still incomplete.
    pub(super) fn parse_chunk(&mut self, input: &mut BytesMut) -> Result<Option<Option<Message>>, RtmpError> {
        let mut rest: &[u8] = input;
        let Some((id, format)) = read_basic_header(&mut rest) else { return Ok(None) };
        let known = self.streams.get(&id);
        // Some encoders begin a chunk stream with a type 1 header, which lacks only the message stream id.
        if known.is_none() && format > 1 {
            return Err(RtmpError::NoBeginning);
        }
        if known.is_none() && self.streams.len() >= STREAMS_MAX {
            return Err(RtmpError::TooLarge);
        }
        let begun = known.map_or(0, |stream| stream.body.len());
        let (mut time_ms, mut time_field, mut length, mut kind) =
            known.map_or((0, 0, 0, 0), |stream| (stream.time_ms, stream.time_field, stream.length, stream.kind));
        let fields = [11, 7, 3, 0][usize::from(format)];
        let Some((header, behind)) = rest.split_at_checked(fields) else { return Ok(None) };
        rest = behind;
        if fields >= 3 {
            time_field = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        }
        if fields >= 7 {
            length = u32::from_be_bytes([0, header[3], header[4], header[5]]) as usize;
            kind = header[6];
        }
        let mut step = time_field;
        if time_field == EXTENDED {
            step = known.map_or(0, |stream| stream.extended);
            let is_repeated = step.to_be_bytes().starts_with(&rest[..rest.len().min(4)]);
            if format < 3 || is_repeated || begun == 0 && !self.omits_extended {
                let Some((time, behind)) = rest.split_first_chunk() else { return Ok(None) };
                (step, rest) = (u32::from_be_bytes(*time), behind);
            } else {
                self.omits_extended = true;
            }
        }
        if length > SAMPLE_BYTES_MAX || begun > length {
            return Err(RtmpError::TooLarge);
        }
        let Some(data) = rest.get(..self.size.min(length - begun)) else { return Ok(None) };
        if format == 0 {
            time_ms = step;
        } else if begun == 0 {
            time_ms = time_ms.wrapping_add(step);
        }
        self.held_bytes += data.len();
        if self.held_bytes > HELD_BYTES_MAX {
            return Err(RtmpError::TooLarge);
        }
        let stream = self.streams.entry(id).or_default();
        (stream.time_ms, stream.time_field, stream.length, stream.kind) = (time_ms, time_field, length, kind);
        stream.extended = step;
        stream.body.extend_from_slice(data);
        let message = (stream.body.len() == length).then(|| {
            self.held_bytes -= length;
            Message { kind, time_ms, body: std::mem::take(&mut stream.body).freeze() }
        });
        let taken = input.len() - rest.len() + data.len();
        let _ = input.split_to(taken);
        Ok(Some(message))
    }
}

/// Parses a chunk's basic header. Returns the chunk stream id and the type of the message header, 0 to 3.
fn read_basic_header(rest: &mut &[u8]) -> Option<(u32, u8)> {
    let first = *rest.first()?;
    let (id, length) = match first & 0x3F {
        0 => (64 + u32::from(*rest.get(1)?), 2),
        1 => (64 + u32::from(*rest.get(1)?) + 256 * u32::from(*rest.get(2)?), 3),
        id => (id.into(), 1),
    };
    *rest = &rest[length..];
    Some((id, first >> 6))
}

/// Writes a message as one chunk. This server's messages are short enough for that.
pub(super) fn put(out: &mut Vec<u8>, chunk_stream: u8, kind: u8, stream: u32, body: &[u8]) {
    out.put_u8(chunk_stream);
    out.put_slice(&[0; 3]);
    out.put_slice(&(body.len() as u32).to_be_bytes()[1..]);
    out.put_u8(kind);
    out.put_u32_le(stream);
    out.put_slice(body);
}
