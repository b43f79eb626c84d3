//! The packages that this node holds in any library folder: complete ones and running downloads.

use std::{
    ops::Range,
    sync::{Arc, Mutex},
};

use super::{
    lock,
    root::{Content, Local, Root},
};
use crate::{
    library::{
        attributes::Attributes,
        author::Author,
        bitfield::PieceSet,
        manifest::Manifest,
        piece::Piece,
        scan,
        sentinel::Title,
        store::{Access, Store, path_of},
        transaction::modified_ns,
    },
    net::fs_store::FsFile,
};

/// A download that is under way.
#[derive(Debug)]
pub(super) struct Partial {
    pub(super) root: Arc<Root>,
    pub(super) folder: String,
    pub(super) title: Title,
    pub(super) manifest: Arc<Manifest>,
    pub(super) authors: Vec<Author>,
    pub(super) attributes: Option<Attributes>,
    /// Pieces that were checked and written.
    pub(super) have: Mutex<PieceSet>,
}

/// A package that this node holds, completely or in part.
#[derive(Debug, Clone)]
pub(super) enum Held {
    Complete { root: Arc<Root>, folder: String, manifest: Arc<Manifest>, local: Local },
    Partial(Arc<Partial>),
}

impl Held {
    pub(super) fn manifest(&self) -> &Arc<Manifest> {
        match self {
            Self::Complete { manifest, .. } => manifest,
            Self::Partial(partial) => &partial.manifest,
        }
    }

    pub(super) fn root(&self) -> &Arc<Root> {
        match self {
            Self::Complete { root, .. } => root,
            Self::Partial(partial) => &partial.root,
        }
    }

    pub(super) fn pieces(&self) -> PieceSet {
        match self {
            Self::Complete { manifest, .. } => PieceSet::full(manifest.piece_count()),
            Self::Partial(partial) => lock(&partial.have).clone(),
        }
    }

    /// Whether this node has all of `pieces`. For a complete package the range is not validated here.
    pub(super) fn has(&self, pieces: Range<u32>) -> bool {
        match self {
            Self::Complete { .. } => true,
            Self::Partial(partial) => {
                let have = lock(&partial.have);
                pieces.end <= have.len() && pieces.into_iter().all(|piece| have.contains(Piece(piece)))
            }
        }
    }

    /// Opens the package's file with the index `file` for reading. Blocks.
    pub(super) fn open(&self, file: usize) -> Option<FsFile> {
        let entry = self.manifest().files().get(file)?;
        let store = self.root().library.store();
        match self {
            // The user may have modified the file since the last scan.
            Self::Complete { folder, local: Local { content: Content::Copy(_, audit), .. }, .. } => {
                let path = path_of(folder, entry.path.as_str());
                let (opened, found) = (store.open(&path, Access::Read).ok()?, store.metadata(&path).ok()??);
                (found.size == entry.size && audit.modified_ns.get(file) == Some(&modified_ns(&found)))
                    .then_some(opened)
            }
            Self::Complete { root, folder, .. } => {
                let dir = root.library.place(folder).ok()??;
                store.open(&path_of(&dir, entry.path.as_str()), Access::Read).ok().or_else(|| {
                    // The file is behind a symbolic link, or its name is spelt differently on disk.
                    let place = scan::place(store, &dir, &entry.path).ok()?;
                    store.open(&place, Access::Read).ok()
                })
            }
            Self::Partial(partial) => {
                store.open(&partial.root.library.staged(&partial.folder, entry), Access::Read).ok()
            }
        }
    }
}
