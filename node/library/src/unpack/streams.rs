//! Decompression of the streams that follow each other in one file, as parallel compressors write them.
//!
//! Each stream is checked against its own checksum. Zeros after the last stream are ignored: bsdtar pads what it writes
//! to a pipe.

use std::io::{self, BufRead, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use zstd::Decoder as ZstdDecoder;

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

impl<R: BufRead> Stream<R> for ZstdDecoder<'static, R> {
    fn begin(packed: R) -> io::Result<Self> {
        // The library accepts windows up to 128 MiB, the size that `zstd --long` uses.
        Ok(Self::with_buffer(packed)?.single_frame())
    }

    fn finish(self) -> io::Result<R> {
        Ok(self.finish())
    }
}
