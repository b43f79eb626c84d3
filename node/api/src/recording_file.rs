//! Serves a recording's file to the browser player: its index, and byte ranges.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    ops::Range,
    path::{Path, PathBuf},
};

use axum::{
    body::Body,
    http::{Uri, header},
    response::{IntoResponse, Response},
};
use banyan_system::{platform::files::open_plain, spawn_blocking};
use banyan_video::record::index::Index;
use futures::stream;
use tokio::sync::Semaphore;

use super::{error::ApiError, live::query_value};

/// The largest part of a file in one response, in bytes.
const PART_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// A part is read in chunks of this size, so a slow client holds little memory.
const CHUNK_BYTES: u64 = 128 * 1024;
/// Bounds the threads that viewers keep busy with the disk.
static READERS: Semaphore = Semaphore::const_new(8);

/// The part that the parameters `from` and `to` of `uri` ask for.
pub(super) fn range_of(uri: &Uri) -> Result<Range<u64>, ApiError> {
    let [Some(from), Some(to)] = ["from", "to"].map(|name| query_value(uri, name)?.parse::<u64>().ok()) else {
        return Err(ApiError::bad_argument("from or to is missing, or no number", "write ?from=0&to=1000"));
    };
    match to.checked_sub(from) {
        Some(..=PART_BYTES_MAX) => Ok(from..to),
        _ => Err(ApiError::bad_argument("a part has 0 to 4 MiB", "ask for several parts")),
    }
}

/// The index of the file at `path`, from the fragment at the offset `from` on.
pub(super) async fn index(path: PathBuf, from: u64) -> io::Result<Index> {
    on_disk(move || Index::read(&mut open(&path)?, from)).await
}

/// A response with the bytes in `range` of the file at `path`.
pub(super) async fn part(path: PathBuf, range: Range<u64>) -> io::Result<Response> {
    let length = range.end - range.start;
    let file = on_disk(move || {
        let mut file = open(&path)?;
        if file.metadata()?.len() < range.end {
            return Err(io::Error::other("the part lies beyond its end"));
        }
        file.seek(SeekFrom::Start(range.start))?;
        Ok(file)
    });
    let chunks = stream::try_unfold((file.await?, length), |(mut file, left)| {
        on_disk(move || {
            let mut chunk = vec![0; left.min(CHUNK_BYTES) as usize];
            file.read_exact(&mut chunk)?;
            Ok((left > 0).then(|| (chunk, (file, left.saturating_sub(CHUNK_BYTES)))))
        })
    });
    let kind = [(header::CONTENT_TYPE, "application/octet-stream"), (header::CACHE_CONTROL, "no-store")];
    Ok((kind, [(header::CONTENT_LENGTH, length)], Body::from_stream(chunks)).into_response())
}

/// Runs `work` on a thread that may block.
pub(super) async fn on_disk<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let permit = READERS.acquire().await.map_err(io::Error::other)?;
    let done = spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    done.await.map_err(io::Error::other)?
}

/// Opens a regular file, and follows no link that a package may hold.
pub(super) fn open(path: &Path) -> io::Result<File> {
    if !fs::symlink_metadata(path)?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    open_plain(path)
}
