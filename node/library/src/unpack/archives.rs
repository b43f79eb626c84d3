//! The unpackers that ship with Banyan.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use ruzstd::decoding::{FrameDecoder, StreamingDecoder};

use super::{Sink, Source, UnpackError, Unpacker, tar, zip};

/// Largest window of a zstd frame: what `zstd --long` makes. Unpacking takes about as much memory.
const ZSTD_WINDOW_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// How a zstd frame begins that is to be skipped. Tools that pack in parallel, or so that one can seek, write some.
const ZSTD_SKIPPED: std::ops::RangeInclusive<u32> = 0x184d_2a50..=0x184d_2a5f;

/// Unpacks the archives of a package, each at the place where it lies, and copies all other files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Archives {
    /// Files that end with `.zip`.
    pub zip: bool,
    /// Files that end with `.tar.zst`.
    pub tar_zst: bool,
}

impl Archives {
    /// Copies all files as they are.
    pub const COPY: Self = Self { zip: false, tar_zst: false };
    /// Unpacks every kind that is known.
    pub const ALL: Self = Self { zip: true, tar_zst: true };
}

impl Unpacker for Archives {
    fn unpack(&self, package: &dyn Source, into: &mut Sink<'_>) -> Result<(), UnpackError> {
        for folder in package.empty_folders() {
            into.dir(folder)?;
        }
        for file in package.files() {
            let path = file.path.as_str();
            let ends_with = |end: &str| {
                path.len()
                    .checked_sub(end.len())
                    .is_some_and(|at| path.as_bytes()[at..].eq_ignore_ascii_case(end.as_bytes()))
            };
            if self.zip && ends_with(".zip") {
                zip::unpack(path, &mut package.open(file)?, into)?;
            } else if self.tar_zst && ends_with(".tar.zst") {
                let packed = BufReader::with_capacity(256 * 1024, package.open(file)?);
                let plain = Capped { inner: Frames { packed: Some(packed), frame: None }, room: into.decoded_max() };
                tar::unpack(path, &mut BufReader::with_capacity(256 * 1024, plain), into)?;
            } else if let Some(folder) = file.path.folder().filter(|_| file.size == 0) {
                // As a node has fetched it that did not know of empty folders.
                into.dir(folder)?;
            } else {
                into.file(path, file.executable, path, &mut package.open(file)?)?;
            }
        }
        Ok(())
    }
}

/// Ends with an error instead of giving more than there is room for.
struct Capped<R> {
    inner: R,
    room: u64,
}

impl<R: Read> Read for Capped<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.room = self.room.checked_sub(read as u64).ok_or_else(|| io::Error::other("it unpacks to too much"))?;
        Ok(read)
    }
}

/// What zstd frames, one after the other, hold.
struct Frames<R: BufRead> {
    /// Between two frames.
    packed: Option<R>,
    frame: Option<Frame<R>>,
}

/// Reads a frame whose first bytes were taken off the input.
type Frame<R> = StreamingDecoder<io::Chain<Cursor<[u8; 4]>, R>, FrameDecoder>;

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        loop {
            if let Some(frame) = &mut self.frame {
                let read = frame.read(buffer)?;
                if read > 0 {
                    return Ok(read);
                }
                self.packed = self.frame.take().map(|frame| frame.into_inner().into_inner().1);
            }
            let Some(packed) = &mut self.packed else { return Err(io::Error::other("an earlier error")) };
            if packed.fill_buf()?.is_empty() {
                return Ok(0);
            }
            let mut number = || {
                let mut number = [0; 4];
                packed.read_exact(&mut number).map(|()| number)
            };
            let begin = number()?;
            if ZSTD_SKIPPED.contains(&u32::from_le_bytes(begin)) {
                let bytes = u64::from(u32::from_le_bytes(number()?));
                if io::copy(&mut packed.take(bytes), &mut io::sink())? < bytes {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                continue;
            }
            let packed = self.packed.take().expect("it was there just now");
            let frame =
                StreamingDecoder::new_with_max_window_size(Cursor::new(begin).chain(packed), ZSTD_WINDOW_BYTES_MAX);
            self.frame = Some(frame.map_err(io::Error::other)?);
        }
    }
}
