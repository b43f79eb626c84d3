//! Reads and writes files that are too large to be held in memory as a whole.

use std::io::{self, BufReader, BufWriter, Read, Write};

use super::{Access, Store, StoreError, parent, remove_tree};

const BUFFER_BYTES: usize = 256 * 1024;

/// An open file as a stream. It keeps the store's error, which a decoder would report as malformed input.
struct Stream<'a, S: Store> {
    store: &'a S,
    file: S::File,
    offset: u64,
    error: Option<StoreError>,
}

/// Reads a file by `decode`; `None` if the file does not exist.
///
/// # Errors
/// The path is not a regular file, or the disk fails.
pub(crate) fn read_with<S: Store, T>(
    store: &S,
    path: &str,
    decode: impl FnOnce(&mut dyn Read) -> T,
) -> Result<Option<T>, StoreError> {
    let file = match store.open(path, Access::Read) {
        Err(error) if error.is_not_found() => return Ok(None),
        file => file?,
    };
    let mut input = BufReader::with_capacity(BUFFER_BYTES, Stream { store, file, offset: 0, error: None });
    let decoded = decode(&mut input);
    input.into_inner().error.map_or(Ok(Some(decoded)), Err)
}

/// As [`replace_file`](super::replace_file), with the content that `encode` writes.
///
/// # Errors
/// As there.
pub(crate) fn replace_with<S: Store>(
    store: &S,
    path: &str,
    encode: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), StoreError> {
    let temporary = format!("{path}.tmp");
    remove_tree(store, &temporary)?;
    let file = store.open(&temporary, Access::Create)?;
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, Stream { store, file, offset: 0, error: None });
    let written = encode(&mut out).and_then(|()| out.flush());
    let (Stream { file, error, .. }, _) = out.into_parts();
    written.map_err(|other| error.unwrap_or_else(|| StoreError::from_io(&temporary, other)))?;
    store.sync(&file)?;
    drop(file);
    store.rename(&temporary, path)?;
    store.sync_dir(parent(path))
}

impl<S: Store> Stream<'_, S> {
    fn advance(&mut self, result: Result<usize, StoreError>) -> io::Result<usize> {
        match result {
            Ok(bytes) => {
                self.offset += bytes as u64;
                Ok(bytes)
            }
            Err(error) => {
                self.error = Some(error);
                Err(io::ErrorKind::Other.into())
            }
        }
    }
}

impl<S: Store> Read for Stream<'_, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.advance(self.store.read_at(&self.file, self.offset, buffer))
    }
}

impl<S: Store> Write for Stream<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.advance(self.store.write_at(&self.file, self.offset, bytes).map(|()| bytes.len()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
