//! The packages that this node holds in any library folder: complete ones and running downloads.
//!
//! The server reads pieces through these types, wherever the files lie. A *root* is an open shared folder.

use std::{
    fs::File,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_library::{
    FoundFiles,
    attributes::Attributes,
    author::Author,
    bitfield::PieceSet,
    manifest::{Manifest, PackageId},
    piece::{Extent, Piece},
    scan,
    store::{Access, Store, path_of},
    transaction::modified_ns,
    version_file::Title,
};
use banyan_system::lock;
use bytes::Bytes;

use super::{
    Packages,
    root::{Content, Local, Root},
    snapshot::Snapshot,
};
use crate::fs_store::FsFile;

/// How a read polls for a commit to put a download's files in place: (interval, number of checks).
const MOVE_CHECKS: (Duration, u32) = (Duration::from_millis(10), 100);

/// A download that is under way.
#[derive(Debug)]
pub(crate) struct Partial {
    pub(crate) root: Arc<Root>,
    pub(crate) folder: String,
    pub(crate) title: Title,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) authors: Vec<Author>,
    pub(crate) attributes: Option<Attributes>,
    /// The files that lie in a received folder already.
    pub(crate) in_place: FoundFiles,
    /// The pieces of which a later instalment of the transfer brings all or a part.
    pub(crate) deferred: PieceSet,
    /// Pieces that were checked and written.
    pub(crate) have: Mutex<PieceSet>,
}

/// A package that this node holds, completely or in part.
#[derive(Debug, Clone)]
pub(crate) enum Held {
    Complete {
        root: Arc<Root>,
        folder: String,
        manifest: Arc<Manifest>,
        local: Local,
    },
    Partial(Arc<Partial>),
    /// Something that this node is sending, and that lies in no library folder.
    Sent(Arc<Snapshot>),
}

/// An open file of a package that this node holds.
#[derive(Debug)]
pub(crate) enum Opened {
    Stored(Arc<Root>, FsFile),
    /// The index of a file in the snapshot's listing, and the file if the node could open it.
    Sent(Arc<Snapshot>, usize, Option<File>),
    /// The generated version file or link list of a transfer, or the copy of a file that is being rewritten.
    InMemory(Bytes),
}

impl Opened {
    /// Fills `buffer` from `offset`. `None` if that fails. Blocks.
    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> Option<()> {
        match self {
            Self::Stored(root, file) => {
                let mut filled = 0;
                while filled < buffer.len() {
                    let read = root.library.store().read_at(file, offset + filled as u64, &mut buffer[filled..]);
                    filled += read.ok().filter(|read| *read > 0)?;
                }
                Some(())
            }
            Self::Sent(snapshot, index, file) => snapshot.read((*index, file.as_ref()), offset, buffer),
            Self::InMemory(bytes) => {
                buffer.copy_from_slice(bytes.get(usize::try_from(offset).ok()?..)?.get(..buffer.len())?);
                Some(())
            }
        }
    }
}

impl Held {
    pub(crate) fn manifest(&self) -> &Arc<Manifest> {
        match self {
            Self::Complete { manifest, .. } => manifest,
            Self::Partial(partial) => &partial.manifest,
            Self::Sent(snapshot) => &snapshot.manifest,
        }
    }

    /// Whether any node may need the package: it was sent to all, is a standing transfer, or the user shares it.
    pub(crate) fn is_for_all(&self) -> bool {
        let attributes = match self {
            Self::Complete { local: Local { content: Content::Authored(..), .. }, .. } => return true,
            Self::Complete { local: Local { content: Content::Received(received, _), .. }, .. }
                if !received.options.record.is_empty() =>
            {
                return true;
            }
            Self::Complete { local, .. } => local.receipt().and_then(|receipt| receipt.attributes.as_ref()),
            Self::Partial(partial) => partial.attributes.as_ref(),
            Self::Sent(snapshot) => Some(&snapshot.attributes),
        };
        attributes.is_some_and(|it| it.for_all || it.options.as_ref().is_some_and(|options| !options.record.is_empty()))
    }

    pub(crate) fn pieces(&self) -> PieceSet {
        match self {
            Self::Complete { .. } | Self::Sent(_) => PieceSet::full(self.manifest().piece_count()),
            Self::Partial(partial) => lock(&partial.have).clone(),
        }
    }

    /// The pieces that a pushing peer need not offer: those that are here, and the deferred ones. That peer offers more
    /// only once those on offer are fetched, so it must not wait for deferred pieces. It still serves them on request.
    pub(crate) fn unwanted_pieces(&self) -> PieceSet {
        let mut pieces = self.pieces();
        if let Self::Partial(partial) = self {
            for piece in partial.deferred.iter() {
                pieces.insert(piece);
            }
        }
        pieces
    }

    /// Whether this node has all of `pieces`. For a complete package the range is not validated here.
    pub(crate) fn has(&self, pieces: Range<u32>) -> bool {
        match self {
            Self::Complete { .. } | Self::Sent(_) => true,
            Self::Partial(partial) => {
                let have = lock(&partial.have);
                pieces.end <= have.len() && pieces.into_iter().all(|piece| have.contains(Piece(piece)))
            }
        }
    }

    /// Opens the package's file with the index `file` for reading. Blocks.
    pub(crate) fn open(&self, file: usize) -> Option<Opened> {
        let root = match self {
            Self::Complete { root, .. } => root,
            Self::Partial(partial) => &partial.root,
            Self::Sent(snapshot) => return snapshot.open(file),
        };
        let (entry, store) = (self.manifest().files().get(file)?, root.library.store());
        let opened = match self {
            // The user may have modified the file since the last scan.
            Self::Complete { folder, local: Local { content: Content::Fetched(_, audit), .. }, .. } => {
                let path = path_of(folder, entry.path.as_str());
                let (opened, found) = (store.open(&path, Access::Read).ok()?, store.metadata(&path).ok()??);
                (found.size == entry.size && audit.modified_ns.get(file) == Some(&modified_ns(&found)))
                    .then_some(opened)
            }
            Self::Complete { local: Local { content: Content::Received(received, _), .. }, .. } => {
                if let Some(bytes) = received.made(entry) {
                    return Some(Opened::InMemory(Bytes::copy_from_slice(bytes)));
                }
                let path = received.place_of(file)?;
                let (opened, found) = (store.open(&path, Access::Read).ok()?, store.metadata(&path).ok()??);
                received.is_unchanged(file, &found).then_some(opened)
            }
            Self::Complete { root, folder, local, .. } => {
                if let Content::Authored(_, _, rewritten) = &local.content
                    && let Some(bytes) = rewritten.read(file)
                {
                    return Some(Opened::InMemory(bytes.into()));
                }
                let dir = root.library.place(folder).ok()??;
                store.open(&path_of(&dir, entry.path.as_str()), Access::Read).ok().or_else(|| {
                    // The file is behind a symbolic link, or its name is spelt differently on disk.
                    let place = scan::place(store, &dir, &entry.path).ok()?;
                    store.open(&place, Access::Read).ok()
                })
            }
            Self::Partial(partial) => {
                let staged = || partial.root.library.staged(&partial.folder, entry);
                store.open(&partial.in_place.place(file, entry).unwrap_or_else(staged), Access::Read).ok()
            }
            Self::Sent(_) => None,
        };
        opened.map(|opened| Opened::Stored(Arc::clone(root), opened))
    }
}

impl Packages {
    /// Waits briefly while a commit moves the file of `piece`. A failed read would waste what the peer has of that piece.
    pub(crate) async fn wait_while_moving(&self, package: PackageId, piece: Piece) {
        let is_finished = |held: &Held| matches!(held, Held::Partial(partial) if lock(&partial.have).is_full());
        for _ in 0..MOVE_CHECKS.1 {
            let Some(held) = self.held(package).filter(is_finished) else { return };
            let first = held.manifest().locate(Extent(held.manifest().extents_in(piece).start));
            let is_missing = move || first.is_some_and(|at| held.open(at.file).is_none());
            if !self.cx.spawn_blocking(is_missing).await.unwrap_or(false) {
                return;
            }
            tokio::time::sleep(MOVE_CHECKS.0).await;
        }
    }
}
