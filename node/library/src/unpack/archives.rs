//! The unpackers that ship with Banyan.

use std::io::{self, BufRead, BufReader, Read};

use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use lzma_rust2::XzReader;

use super::{Sink, Source, SourceFile, UnpackError, Unpacker, sink::FileAttributes, streams::Streams, tar, zip};
use crate::attributes::{folders_of, is_private};

const BUFFER_BYTES: usize = 256 * 1024;
/// Memory limit of an xz decoder, in KiB. `xz -9` needs 65 MiB, and the highest level of 7-Zip needs 257 MiB.
const XZ_MEMORY_KIB_MAX: u32 = 320 * 1024;

/// Unpacks a package's `.zip` and `.tar.zst` archives, including those in subfolders, into the top folder. Copies all
/// other files.
#[derive(Debug)]
pub struct Archives;

impl Unpacker for Archives {
    fn unpack(&self, package: &dyn Source, into: &mut Sink<'_>) -> Result<(), UnpackError> {
        copy_folders(package, into)?;
        for file in package.files() {
            match Format::of(file.path.as_str()) {
                Some(format @ (Format::Zip | Format::TarZstd)) => format.unpack(package, file, into)?,
                _ => copy(package, file, into)?,
            }
        }
        Ok(())
    }
}

/// A kind of archive that can be unpacked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Zip,
    /// A tar archive with the extension `.tar.zst`.
    TarZstd,
    /// A tar archive with any other extension.
    OtherTar(Option<Compression>),
}

/// A compression of tar archives and of files in zip archives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Bzip2,
    Xz,
    Zstd,
}

impl Format {
    /// The format according to a file's extension.
    pub(super) fn of(path: &str) -> Option<Self> {
        use Compression::{Bzip2, Gzip, Xz, Zstd};
        let formats: [(&[&str], Self); 7] = [
            (&[".zip"], Self::Zip),
            (&[".tar.zst"], Self::TarZstd),
            (&[".tar"], Self::OtherTar(None)),
            (&[".tar.gz", ".tgz"], Self::OtherTar(Some(Gzip))),
            (&[".tar.bz2", ".tbz2", ".tbz"], Self::OtherTar(Some(Bzip2))),
            (&[".tar.xz", ".txz"], Self::OtherTar(Some(Xz))),
            (&[".tzst"], Self::OtherTar(Some(Zstd))),
        ];
        formats.into_iter().find(|(endings, _)| endings.iter().any(|it| ends_with(path, it))).map(|(_, format)| format)
    }

    pub(super) fn unpack(
        self,
        package: &dyn Source,
        file: &SourceFile,
        into: &mut Sink<'_>,
    ) -> Result<(), UnpackError> {
        let path = file.path.as_str();
        let compression = match self {
            Self::Zip => return zip::unpack(path, &mut package.open(file)?, into),
            Self::TarZstd => Some(Compression::Zstd),
            Self::OtherTar(compression) => compression,
        };
        let mut packed = BufReader::with_capacity(BUFFER_BYTES, package.open(file)?);
        let start = packed.fill_buf().map_err(|error| UnpackError::reading(path, error))?;
        // A plain archive without entries is all zeros. A compressed one is so only if its data was lost.
        if start.is_empty() || (compression.is_some() && start.iter().all(|byte| *byte == 0)) {
            return Err(UnpackError::Archive { path: path.to_owned(), reason: "it is empty".to_owned() });
        }
        let inner: Box<dyn Read> = match Compression::of_tar(start, compression) {
            Some(compression) => compression.decoder(packed),
            None => Box::new(packed),
        };
        let mut plain = BufReader::with_capacity(BUFFER_BYTES, Capped { inner, room: into.decoded_max() });
        tar::unpack(path, &mut plain, into)?;
        // The checksum comes after the end of the archive.
        io::copy(&mut plain, &mut io::sink()).map_err(|error| UnpackError::reading(path, error))?;
        Ok(())
    }
}

impl Compression {
    /// The compression of a tar archive that begins with `start`. As for `tar`, the content counts, and not the file's
    /// extension, which says `named`: a browser may have decompressed a download.
    fn of_tar(start: &[u8], named: Option<Self>) -> Option<Self> {
        match start {
            _ if tar::is_header(start) => None,
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => Some(Self::Bzip2),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Some(Self::Zstd),
            _ => named,
        }
    }

    /// Decompresses all streams that follow each other in `packed`, as parallel compressors write them.
    pub(super) fn decoder<'a>(self, packed: impl BufRead + 'a) -> Box<dyn Read + 'a> {
        match self {
            Self::Gzip => Box::new(Streams::<_, GzDecoder<_>>::Between(packed)),
            Self::Bzip2 => Box::new(Streams::<_, BzDecoder<_>>::Between(packed)),
            Self::Xz => Box::new(XzReader::new_mem_limit(packed, true, XZ_MEMORY_KIB_MAX)),
            Self::Zstd => Box::new(Streams::<_, zstd::Decoder<_>>::Between(packed)),
        }
    }
}

/// Whether `path` ends with `ending`, ignoring ASCII case.
pub(super) fn ends_with(path: &str, ending: &str) -> bool {
    path.len().checked_sub(ending.len()).is_some_and(|at| path.as_bytes()[at..].eq_ignore_ascii_case(ending.as_bytes()))
}

/// Creates the package's empty folders and its private folders. Call this before writing any file into them.
pub(super) fn copy_folders(package: &dyn Source, into: &mut Sink<'_>) -> Result<(), UnpackError> {
    let empty = package.empty_folders().iter().map(String::as_str);
    let mut folders = folders_of(package.files().iter().map(|file| file.path.as_str()).chain(empty.clone()));
    folders.extend(empty.clone());
    for folder in folders {
        if let Some(mode) = package.folder_mode(folder).filter(|mode| is_private(*mode)) {
            into.dir(folder, Some(mode))?;
        }
    }
    empty.into_iter().try_for_each(|folder| into.dir(folder, None))
}

/// Copies a file of the package as it is.
pub(super) fn copy(package: &dyn Source, file: &SourceFile, into: &mut Sink<'_>) -> Result<(), UnpackError> {
    let path = file.path.as_str();
    // A stored package may have the placeholder of an empty folder as a file.
    if let Some(folder) = file.path.folder().filter(|_| file.size == 0) {
        return into.dir(folder, None);
    }
    let (mode, modified_ns) = package.attributes(file);
    let attributes = FileAttributes { executable: file.executable, mode, modified_ns };
    into.file(path, attributes, path, &mut package.open(file)?).map(drop)
}

/// A reader that fails once its output exceeds a limit.
struct Capped<R> {
    inner: R,
    room: u64,
}

impl<R: Read> Read for Capped<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.room = self
            .room
            .checked_sub(read as u64)
            .ok_or_else(|| io::Error::other("its unpacked size is over the limit"))?;
        Ok(read)
    }
}
