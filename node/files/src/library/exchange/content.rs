//! The content that the server reads pieces from: a package, or a list that is being sent [in chunks](super::lists).

use std::{ops::Range, sync::Arc};

use banyan_gossip::PeerId;
use banyan_library::{
    bitfield::PieceSet,
    manifest::{Manifest, PackageId},
    piece::{Piece, Selection},
};
use banyan_system::lock;
use bytes::Bytes;

use super::{Exchange, buffers::Buffers, lists::List};
use crate::library::packages::{Held, Opened};

/// Something that peers can fetch pieces of.
#[derive(Debug, Clone)]
pub(super) enum Content {
    Package(Held),
    List(Arc<List>),
}

impl Content {
    pub(super) fn manifest(&self) -> &Arc<Manifest> {
        match self {
            Self::Package(held) => held.manifest(),
            Self::List(list) => &list.index,
        }
    }

    /// Whether all of `pieces` can be read. The range is not validated.
    pub(super) fn has(&self, mut pieces: Range<u32>) -> bool {
        match self {
            Self::Package(held) => held.has(pieces),
            Self::List(list) => pieces.all(|piece| lock(&list.have).contains(Piece(piece))),
        }
    }

    /// The plain bytes of `selection`. `None` if a file cannot be read. Blocks.
    pub(super) fn read(&self, selection: Selection, buffers: &Buffers) -> Option<Bytes> {
        let manifest = self.manifest();
        let (mut buffer, mut filled) = (buffers.take(selection.bytes(manifest) as usize), 0);
        for extent in selection.extents(manifest) {
            let at = manifest.locate(extent)?;
            let opened = match self {
                Self::Package(held) => held.open(at.file)?,
                Self::List(list) => Opened::InMemory(list.chunk(at.file)?),
            };
            opened.read(at.offset, &mut buffer[filled..][..at.bytes as usize])?;
            filled += at.bytes as usize;
        }
        Some(buffer.freeze())
    }
}

impl Exchange {
    /// The package or the list `id`, if peers may fetch it.
    pub(super) fn content(&self, id: PackageId) -> Option<Content> {
        self.packages.held(id).map(Content::Package).or_else(|| self.lists.get(id).map(Content::List))
    }

    /// The pieces of `content` to advertise to `peer`: normally all. The target of a push sees only the pieces offered to it.
    pub(super) fn advertised_pieces(&self, peer: &PeerId, content: &Content, partial: &[Selection]) -> PieceSet {
        let offers = lock(&self.running).pushes.get(&content.manifest().id()).map(|(offers, _)| offers.clone());
        let offered = offers.and_then(|offers| offers.borrow().known(peer).cloned());
        offered.unwrap_or_else(|| self.promised_pieces(content, partial))
    }

    /// The pieces that a peer may ask for: those that can be read, whole or as far as `partial` selects them, and those that
    /// are [in transit](super::cut_through).
    fn promised_pieces(&self, content: &Content, partial: &[Selection]) -> PieceSet {
        // In this order: a piece is stored before it is dropped from memory.
        let in_transit = self.cut_through(content.manifest().id()).map(|cut_through| cut_through.pieces());
        let mut pieces = match content {
            Content::Package(held) => held.pieces(),
            Content::List(list) => lock(&list.have).clone(),
        };
        for piece in in_transit.unwrap_or_default() {
            pieces.insert(piece);
        }
        for selection in partial {
            if !pieces.contains(selection.piece) && self.can_read(content, *selection) {
                pieces.insert(selection.piece);
            }
        }
        pieces
    }

    /// Whether all extents of `selection` are stored here.
    pub(super) fn can_read(&self, content: &Content, selection: Selection) -> bool {
        let (manifest, Piece(piece)) = (content.manifest(), selection.piece);
        content.has(piece..piece.saturating_add(1))
            || self.cut_through(manifest.id()).is_some_and(|download| download.had_at_start(manifest, selection))
    }

    /// Whether all of `pieces` are among the [promised](Self::promised_pieces) ones.
    pub(super) fn promises(&self, content: &Content, mut pieces: Range<u32>, partial: &[Selection]) -> bool {
        if content.has(pieces.clone()) {
            return true;
        }
        let promised = self.promised_pieces(content, partial);
        pieces.end <= promised.len() && pieces.all(|piece| promised.contains(Piece(piece)))
    }
}
