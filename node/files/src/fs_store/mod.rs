//! The [`Store`](banyan_library::store::Store) on a real disk.
//!
//! Each path is resolved component by component from the open root, and symbolic links are refused. So someone who can
//! write into the library cannot redirect an operation out of it.

#[cfg(unix)]
mod disk_sync;
#[cfg(target_os = "linux")]
mod large_writes;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(test)]
mod tests;

use std::{
    fs::File,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, UNIX_EPOCH},
};

use banyan_library::store::{Kind, StoreError};
use banyan_system::logging;

#[cfg(unix)]
pub use unix::{FsFile, FsStore};
#[cfg(unix)]
pub(crate) use unix::{keeps_inodes, name_of, text_of};
#[cfg(windows)]
pub use windows::{FsFile, FsStore};
#[cfg(windows)]
pub(crate) use windows::{keeps_inodes, name_of, text_of};

use crate::parallel::on_threads;

/// The alignment in memory that direct I/O needs on all common disks.
pub(crate) const DIRECT_ALIGNMENT: usize = 4096;
/// Maximum number of files that are synced concurrently.
const SYNC_THREADS: usize = 16;

/// Sets the modification time of a file, in nanoseconds since 1970. On failure, the file keeps the time of its last write.
fn set_modified(file: &File, modified_ns: i64) {
    let distance = Duration::from_nanos(modified_ns.unsigned_abs());
    let time = if modified_ns < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) };
    if let Some(Err(error)) = time.map(|time| file.set_modified(time)) {
        logging::debug!(%error, "cannot set the date of a file");
    }
}

/// Syncs `paths` on several threads, so that the file system commits its journal once for many of them.
fn sync_together(
    paths: &[(String, Kind)],
    sync: impl Fn(&str, Kind) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some((path, kind)) = paths.get(next.fetch_add(1, Ordering::Relaxed)) {
            sync(path, *kind)?;
        }
        Ok(())
    };
    on_threads(SYNC_THREADS.min(paths.len() / 4), work).into_iter().collect()
}
