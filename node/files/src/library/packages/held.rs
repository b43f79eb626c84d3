//! The packages that this node holds in any library folder: complete ones and running downloads.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_library::{
    attributes::Attributes,
    author::Author,
    bitfield::PieceSet,
    manifest::{Manifest, PackageId},
    piece::Piece,
    scan,
    sentinel::Title,
    store::{Access, Store, path_of},
    transaction::modified_ns,
};

use super::{
    Shared, lock,
    root::{Content, Local, Root},
    send::{Parcel, ParcelFile},
};
use crate::fs_store::FsFile;

/// (interval, number) of the checks whether a commit has put a download's files in place.
const MOVE_CHECKS: (Duration, u32) = (Duration::from_millis(10), 100);

/// A download that is under way.
#[derive(Debug)]
pub(super) struct Partial {
    pub(super) root: Arc<Root>,
    pub(super) folder: String,
    pub(super) title: Title,
    pub(super) manifest: Arc<Manifest>,
    pub(super) authors: Vec<Author>,
    pub(super) attributes: Option<Attributes>,
    /// The files that lie in a mirror already, by index, with their paths in the store.
    pub(super) in_place: BTreeMap<usize, String>,
    /// The pieces that a later instalment of the sending brings.
    pub(super) deferred: Vec<Piece>,
    /// Pieces that were checked and written.
    pub(super) have: Mutex<PieceSet>,
}

/// A package that this node holds, completely or in part.
#[derive(Debug, Clone)]
pub(super) enum Held {
    Complete {
        root: Arc<Root>,
        folder: String,
        manifest: Arc<Manifest>,
        local: Local,
    },
    Partial(Arc<Partial>),
    /// Something that this node is sending, and that lies in no library folder.
    Sent(Arc<Parcel>),
}

/// An open file of a package that this node holds.
#[derive(Debug)]
pub(super) enum Opened {
    Stored(Arc<Root>, FsFile),
    Sent(Arc<Parcel>, ParcelFile),
    /// The sentinel or the link list in the record of a mirror, or the copy of a file that is being rewritten.
    Made(Vec<u8>),
}

impl Opened {
    /// Fills `buffer` from `offset`. `None` if that fails. Blocks.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> Option<()> {
        match self {
            Self::Stored(root, file) => {
                let mut filled = 0;
                while filled < buffer.len() {
                    let read = root.library.store().read_at(file, offset + filled as u64, &mut buffer[filled..]);
                    filled += read.ok().filter(|read| *read > 0)?;
                }
                Some(())
            }
            Self::Sent(parcel, file) => parcel.read(file, offset, buffer),
            Self::Made(bytes) => {
                buffer.copy_from_slice(bytes.get(usize::try_from(offset).ok()?..)?.get(..buffer.len())?);
                Some(())
            }
        }
    }
}

impl Held {
    pub(super) fn manifest(&self) -> &Arc<Manifest> {
        match self {
            Self::Complete { manifest, .. } => manifest,
            Self::Partial(partial) => &partial.manifest,
            Self::Sent(parcel) => &parcel.manifest,
        }
    }

    /// Whether the package was sent to all nodes, or the user shares it.
    pub(super) fn is_for_all(&self) -> bool {
        let attributes = match self {
            Self::Complete { local: Local { content: Content::Made(..), .. }, .. } => return true,
            Self::Complete { local, .. } => local.receipt().and_then(|receipt| receipt.attributes.as_ref()),
            Self::Partial(partial) => partial.attributes.as_ref(),
            Self::Sent(parcel) => Some(&parcel.attributes),
        };
        attributes.is_some_and(Attributes::is_for_all)
    }

    pub(super) fn pieces(&self) -> PieceSet {
        match self {
            Self::Complete { .. } | Self::Sent(_) => PieceSet::full(self.manifest().piece_count()),
            Self::Partial(partial) => lock(&partial.have).clone(),
        }
    }

    /// The pieces that a pushing peer need not offer. It offers more only once those on offer are fetched, so it must not
    /// wait for the deferred ones. What it takes for fetched it still serves.
    pub(super) fn unwanted_pieces(&self) -> PieceSet {
        let mut pieces = self.pieces();
        if let Self::Partial(partial) = self {
            for piece in &partial.deferred {
                pieces.insert(*piece);
            }
        }
        pieces
    }

    /// Whether this node has all of `pieces`. For a complete package the range is not validated here.
    pub(super) fn has(&self, pieces: Range<u32>) -> bool {
        match self {
            Self::Complete { .. } | Self::Sent(_) => true,
            Self::Partial(partial) => {
                let have = lock(&partial.have);
                pieces.end <= have.len() && pieces.into_iter().all(|piece| have.contains(Piece(piece)))
            }
        }
    }

    /// Opens the package's file with the index `file` for reading. Blocks.
    pub(super) fn open(&self, file: usize) -> Option<Opened> {
        let root = match self {
            Self::Complete { root, .. } => root,
            Self::Partial(partial) => &partial.root,
            Self::Sent(parcel) => return Some(Opened::Sent(Arc::clone(parcel), parcel.open(file)?)),
        };
        let (entry, store) = (self.manifest().files().get(file)?, root.library.store());
        let opened = match self {
            // The user may have modified the file since the last scan.
            Self::Complete { folder, local: Local { content: Content::Copy(_, audit), .. }, .. } => {
                let path = path_of(folder, entry.path.as_str());
                let (opened, found) = (store.open(&path, Access::Read).ok()?, store.metadata(&path).ok()??);
                (found.size == entry.size && audit.modified_ns.get(file) == Some(&modified_ns(&found)))
                    .then_some(opened)
            }
            Self::Complete { local: Local { content: Content::Sent(mirror, _), .. }, .. } => {
                if let Some(bytes) = mirror.made(entry) {
                    return Some(Opened::Made(bytes.to_vec()));
                }
                let path = mirror.place_of(file)?;
                let (opened, found) = (store.open(&path, Access::Read).ok()?, store.metadata(&path).ok()??);
                mirror.is_unchanged(file, &found).then_some(opened)
            }
            Self::Complete { root, folder, local, .. } => {
                if let Content::Made(_, _, rewritten) = &local.content
                    && let Some(bytes) = rewritten.read(file)
                {
                    return Some(Opened::Made(bytes));
                }
                let dir = root.library.place(folder).ok()??;
                store.open(&path_of(&dir, entry.path.as_str()), Access::Read).ok().or_else(|| {
                    // The file is behind a symbolic link, or its name is spelt differently on disk.
                    let place = scan::place(store, &dir, &entry.path).ok()?;
                    store.open(&place, Access::Read).ok()
                })
            }
            Self::Partial(partial) => {
                let staged = partial.root.library.staged(&partial.folder, entry);
                store.open(partial.in_place.get(&file).unwrap_or(&staged), Access::Read).ok()
            }
            Self::Sent(_) => None,
        };
        opened.map(|opened| Opened::Stored(Arc::clone(root), opened))
    }
}

impl Shared {
    /// The pieces that peers may ask for: those of `held`, and those that are [passing](super::passing).
    pub(super) fn promised_pieces(&self, held: &Held) -> PieceSet {
        // In this order: a piece is on the disk before it ceases to pass.
        let passing = self.serving.passing(held.manifest().id()).map(|passing| passing.pieces());
        let mut pieces = held.pieces();
        for piece in passing.unwrap_or_default() {
            pieces.insert(piece);
        }
        pieces
    }

    /// Whether all of `pieces` are among the [promised](Self::promised_pieces) ones.
    pub(super) fn promises(&self, held: &Held, mut pieces: Range<u32>) -> bool {
        if held.has(pieces.clone()) {
            return true;
        }
        let promised = self.promised_pieces(held);
        pieces.end <= promised.len() && pieces.all(|piece| promised.contains(Piece(piece)))
    }

    /// Waits briefly while a commit moves the file of `piece`. A failed read would waste what the peer has of that piece.
    pub(super) async fn wait_while_moving(&self, package: PackageId, piece: Piece) {
        let is_finished = |held: &Held| matches!(held, Held::Partial(partial) if lock(&partial.have).is_full());
        for _ in 0..MOVE_CHECKS.1 {
            let Some(held) = self.held(package).filter(is_finished) else { return };
            let is_missing = move || held.manifest().locate(piece).is_some_and(|at| held.open(at.file).is_none());
            if !self.spawn_blocking(is_missing).await.unwrap_or(false) {
                return;
            }
            tokio::time::sleep(MOVE_CHECKS.0).await;
        }
    }
}
