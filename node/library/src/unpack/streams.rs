//! Decompression of the streams that follow each other in one file, as parallel compressors write them.
//!
//! Each stream is checked against its own checksum. Zeros after the last stream are ignored: bsdtar pads what it writes
//! to a pipe.

use std::io::{self, BufRead, Cursor, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use ruzstd::decoding::{FrameDecoder, StreamingDecoder};

/// Largest accepted window of a zstd frame, the size that `zstd --long` uses. Unpacking takes about this much memory.
const ZSTD_WINDOW_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// The magic number of a skippable zstd frame. Parallel and seekable compressors write such frames.
const ZSTD_SKIPPED: std::ops::RangeInclusive<u32> = 0x184d_2a50..=0x184d_2a5f;

/// The decoder of one compressed stream, which reads no further than the stream's end.
pub(super) trait Stream<R>: Read + Sized {
    /// Begins to decode the stream that comes next in `packed`.
    fn begin(packed: R) -> io::Result<Self>;
    /// Returns the input after the stream was read to its end. Fails if the stream was damaged.
    fn finish(self) -> io::Result<R>;
}

/// A reader that decompresses consecutive streams of the kind `S`.
pub(super) enum Streams<R, S> {
    /// Before a stream, or at the end.
    Between(R),
    Within(S),
    Failed,
}

impl<R: BufRead, S: Stream<R>> Read for Streams<R, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        loop {
            let is_over = match self {
                Self::Between(packed) => is_at_end(packed)?,
                Self::Within(stream) => match stream.read(buffer)? {
                    0 => false,
                    read => return Ok(read),
                },
                Self::Failed => false,
            };
            if is_over {
                return Ok(0);
            }
            *self = match std::mem::replace(self, Self::Failed) {
                Self::Between(packed) => Self::Within(S::begin(packed)?),
                Self::Within(stream) => Self::Between(stream.finish()?),
                Self::Failed => return Err(io::Error::other("an earlier error")),
            };
        }
    }
}

/// Whether nothing but zeros is left of `packed`, which are then consumed. No stream begins with a zero.
fn is_at_end(packed: &mut impl BufRead) -> io::Result<bool> {
    if packed.fill_buf()?.first().is_some_and(|byte| *byte != 0) {
        return Ok(false);
    }
    loop {
        match packed.fill_buf()? {
            [] => return Ok(true),
            rest if rest.iter().any(|byte| *byte != 0) => return Err(damaged("it has zeros in place of its data")),
            rest => {
                let bytes = rest.len();
                packed.consume(bytes);
            }
        }
    }
}

fn damaged(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

impl<R: BufRead> Stream<R> for GzDecoder<R> {
    fn begin(packed: R) -> io::Result<Self> {
        Ok(Self::new(packed))
    }

    fn finish(self) -> io::Result<R> {
        Ok(self.into_inner())
    }
}

impl<R: BufRead> Stream<R> for BzDecoder<R> {
    fn begin(packed: R) -> io::Result<Self> {
        Ok(Self::new(packed))
    }

    fn finish(self) -> io::Result<R> {
        Ok(self.into_inner())
    }
}

/// The decoder of one zstd frame.
pub(super) enum ZstdFrame<R: Read> {
    Skipped(R),
    Data(Box<StreamingDecoder<FromMagic<R>, FrameDecoder>>),
}

/// The input of a frame. Its first four bytes were already read, so they are put back before the rest.
type FromMagic<R> = io::Chain<Cursor<[u8; 4]>, R>;

impl<R: Read> Read for ZstdFrame<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Skipped(_) => Ok(0),
            Self::Data(frame) => frame.read(buffer),
        }
    }
}

impl<R: BufRead> Stream<R> for ZstdFrame<R> {
    fn begin(mut packed: R) -> io::Result<Self> {
        let mut number = || {
            let mut number = [0; 4];
            packed.read_exact(&mut number).map(|()| number)
        };
        let magic = number()?;
        if ZSTD_SKIPPED.contains(&u32::from_le_bytes(magic)) {
            let bytes = u64::from(u32::from_le_bytes(number()?));
            if io::copy(&mut packed.by_ref().take(bytes), &mut io::sink())? < bytes {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            return Ok(Self::Skipped(packed));
        }
        let frame = StreamingDecoder::new_with_max_window_size(Cursor::new(magic).chain(packed), ZSTD_WINDOW_BYTES_MAX);
        Ok(Self::Data(Box::new(frame.map_err(io::Error::other)?)))
    }

    fn finish(self) -> io::Result<R> {
        let (packed, frame) = match self {
            Self::Skipped(packed) => return Ok(packed),
            Self::Data(frame) => frame.into_parts(),
        };
        // The decoder computes the checksum, but leaves the comparison to its caller. A frame need not have one.
        if frame.get_checksum_from_data().is_some_and(|stored| Some(stored) != frame.get_calculated_checksum()) {
            return Err(damaged("its checksum is wrong"));
        }
        Ok(packed.into_inner().1)
    }
}
