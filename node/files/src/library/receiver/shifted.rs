//! Fills a download with pieces that have moved within their file since the version in place. Asks a source for the
//! pieces' anchors, which are rolling checksums of their first bytes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_library::{
    Query, Versions,
    piece::{Extent, PIECE_BYTES},
    search,
    store::{Access, Metadata, Store},
    transaction::TransactionError,
};
use tokio::time::timeout;

use super::{
    Receiver,
    reuse::{Places, write_extent},
};
use crate::library::{
    error::LibraryError,
    exchange::DiskDownload,
    jobs::Job,
    packages::{Opened, Root, anchored},
};

/// Timeout for a source to send the anchors.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of sources that are asked, one after the other.
const ATTEMPTS_MAX: usize = 3;

impl Receiver {
    /// Copies into `download` the missing pieces that lie elsewhere in the same file of the version at `old`. `peers`
    /// are asked for the anchors only if there is such a file.
    pub(super) async fn reuse_shifted(
        self: &Arc<Self>,
        job: &Arc<Job>,
        (root, old): (&Arc<Root>, Places),
        mut download: DiskDownload,
        peers: Vec<PeerId>,
    ) -> Result<DiskDownload, LibraryError> {
        let manifest = Arc::clone(download.manifest());
        let lacks_several = |file: &usize| {
            manifest.extents_of(*file).filter(|piece| !download.have().contains(Extent(*piece))).count() > 1
        };
        let files = (0..manifest.files().len()).filter(lacks_several);
        let mut files: Vec<(usize, String)> =
            files.filter_map(|file| Some((file, old.of(&manifest.files()[file])?))).collect();
        let at = Arc::clone(root);
        let keep_large = move || {
            let is_large = |found: Metadata| found.size > PIECE_BYTES.into();
            files.retain(|(_, path)| at.library.store().metadata(path).is_ok_and(|found| found.is_some_and(is_large)));
            Ok(files)
        };
        let files = self.cx.blocking(keep_large).await?;
        if files.is_empty() {
            return Ok(download);
        }
        let ask = async {
            for peer in peers.into_iter().take(ATTEMPTS_MAX) {
                if let Ok(Some(Ok(bytes))) =
                    timeout(TIMEOUT, self.exchange.query(peer, Query::Anchors(job.package))).await
                {
                    return Some(bytes);
                }
            }
            None
        };
        let asked = self.cx.stop.run_until_cancelled(job.cancelled.run_until_cancelled(ask)).await;
        let Some(bytes) = asked.flatten().flatten() else { return Ok(download) };
        let (root, job) = (Arc::clone(root), Arc::clone(job));
        self.cx
            .blocking(move || {
                let sums = bytes.as_chunks().0.iter().map(|bytes| u64::from_be_bytes(*bytes));
                let anchors: BTreeMap<u32, u64> = anchored(&manifest).map(|piece| piece.0).zip(sums).collect();
                for (file, path) in files {
                    let store = root.library.store();
                    let (Ok(old), Ok(Some(found))) = (store.open(&path, Access::Read), store.metadata(&path)) else {
                        continue;
                    };
                    let (pieces, first) = (manifest.extents_of(file), manifest.extents_of(file).start);
                    let missing = pieces.clone().filter(|piece| !download.have().contains(Extent(*piece)));
                    let missing = missing.map(|piece| (piece - first, anchors.get(&piece).copied())).collect();
                    let old = Opened::Stored(Arc::clone(&root), old);
                    let mut versions = OnDisk { old, download: &mut download, first, buffer: Vec::new(), job: &job };
                    search(&mut versions, found.size, pieces.end - first, &missing)?;
                }
                Ok(download)
            })
            .await
    }
}

/// A file of the version in place, and the download of its successor.
struct OnDisk<'a> {
    old: Opened,
    download: &'a mut DiskDownload,
    /// The number of the file's first piece in the package.
    first: u32,
    buffer: Vec<u8>,
    job: &'a Job,
}

impl Versions for OnDisk<'_> {
    type Error = TransactionError;

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> bool {
        self.job.keep_going() && self.old.read(offset, buffer).is_some()
    }

    fn take(&mut self, piece: u32, offset: u64) -> Result<bool, TransactionError> {
        let piece = Extent(self.first + piece);
        let Some(at) = self.download.manifest().locate(piece).filter(|_| self.job.keep_going()) else {
            return Ok(false);
        };
        self.buffer.resize(at.bytes as usize, 0);
        if self.old.read(offset, &mut self.buffer).is_none() {
            return Ok(false);
        }
        write_extent(self.download, piece, &self.buffer)
    }
}
