//! WAV. The header is everything before the samples.
//!
//! A reader must begin at a frame: one sample of each channel, or one block of a compressed format. Pieces hold whole
//! frames, so each piece is a start point.

use super::{Format, HEADER_BYTES_MAX, Kind, Step, fields::next_magic_offset};

const MAGICS: [[u8; 4]; 2] = [*b"RIFF", *b"RF64"];
const CHUNK_HEAD_BYTES: usize = 8;
/// A declared length of at least this many bytes means that the real length is unknown.
const UNKNOWN_LENGTH_MIN: u32 = 0x7FFF_0000;

/// Cuts samples into whole frames.
#[derive(Debug)]
pub(super) struct Wav {
    piece_bytes_max: usize,
    /// The number of header bytes scanned so far.
    scanned: usize,
    frame_bytes: usize,
    /// The remaining bytes of sample data.
    left_bytes: u64,
}

impl Wav {
    pub(super) fn new(piece_bytes_max: usize) -> Self {
        Self { piece_bytes_max, scanned: 0, frame_bytes: 1, left_bytes: 0 }
    }

    /// Scans the header up to the samples.
    fn header(&mut self, bytes: &[u8]) -> Step {
        self.scanned = self.scanned.max(12);
        while let Some(chunk) = bytes.get(self.scanned..)
            && let Some(head) = chunk.first_chunk::<CHUNK_HEAD_BYTES>()
        {
            let length = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
            if head.starts_with(b"data") {
                self.left_bytes = if (1..UNKNOWN_LENGTH_MIN).contains(&length) { u64::from(length) } else { u64::MAX };
                return Step::take(std::mem::take(&mut self.scanned) + CHUNK_HEAD_BYTES, Kind::Header);
            }
            if length as usize > HEADER_BYTES_MAX {
                return Step::PassThrough;
            }
            if head.starts_with(b"fmt ") {
                let Some(frame_bytes) = chunk.get(20..22) else { return Step::More };
                self.frame_bytes = usize::from(u16::from_le_bytes([frame_bytes[0], frame_bytes[1]])).max(1);
            }
            // Chunks are padded to an even length.
            self.scanned += CHUNK_HEAD_BYTES + (length as usize).next_multiple_of(2);
        }
        Step::More
    }
}

impl Format for Wav {
    fn scan(&mut self, bytes: &[u8]) -> Step {
        if self.left_bytes == 0 {
            let magic = &bytes[..bytes.len().min(4)];
            return match MAGICS.iter().any(|known| known.starts_with(magic)) {
                true => self.header(bytes),
                // Chunks after the sample data.
                false => Step::take(next_magic_offset(bytes, &MAGICS), Kind::Plain),
            };
        }
        let there = usize::try_from(self.left_bytes).map_or(bytes.len(), |left| left.min(bytes.len()));
        let frames = there.min(self.piece_bytes_max.max(self.frame_bytes)) / self.frame_bytes;
        let (taken, kind) = match frames * self.frame_bytes {
            0 if there as u64 == self.left_bytes => (there, Kind::Plain),
            0 => return Step::More,
            taken => (taken, Kind::Whole),
        };
        self.left_bytes -= taken as u64;
        Step::take(taken, kind)
    }
}
