//! How the files of a manifest make up its [pieces and extents](crate::piece). It follows from the files' sizes alone.

use std::ops::Range;

use super::{FileEntry, Manifest};
use crate::{
    bitfield::{ExtentSet, PieceSet},
    piece::{Extent, Location, PIECE_BYTES, PIECE_FILES_MAX, Piece},
};

/// The numbering of a manifest's extents and pieces.
#[derive(Clone)]
pub(super) struct Layout {
    /// The first extent of each file, followed by the number of extents.
    files: Vec<u32>,
    /// The first extent of each piece, followed by the number of extents.
    pieces: Vec<u32>,
    piece_sizes: Vec<u32>,
}

impl Layout {
    pub(super) fn of(files: &[FileEntry]) -> Self {
        let mut layout =
            Self { files: Vec::with_capacity(files.len() + 1), pieces: Vec::new(), piece_sizes: Vec::new() };
        // The counter does not overflow: each extent takes 32 bytes of the manifest.
        let (mut extents, mut is_last_shared) = (0, false);
        for file in files {
            layout.files.push(extents);
            let is_small = file.size <= PIECE_BYTES.into();
            for offset in (0..file.size).step_by(PIECE_BYTES as usize) {
                let bytes = (file.size - offset).min(PIECE_BYTES.into()) as u32;
                let open =
                    layout.pieces.last().zip(layout.piece_sizes.last_mut()).filter(|_| is_small && is_last_shared);
                match open {
                    Some((first, size)) if extents - first < PIECE_FILES_MAX && *size + bytes <= PIECE_BYTES => {
                        *size += bytes;
                    }
                    _ => {
                        layout.pieces.push(extents);
                        layout.piece_sizes.push(bytes);
                    }
                }
                (extents, is_last_shared) = (extents + 1, is_small);
            }
        }
        layout.files.push(extents);
        layout.pieces.push(extents);
        layout
    }
}

/// The extents of the item `index`, given the `firsts` of all items. None if there is no such item.
fn extents(firsts: &[u32], index: usize) -> Range<u32> {
    match firsts.get(index..index + 2) {
        Some(&[first, end]) => first..end,
        _ => 0..0,
    }
}

/// The last item that begins at or before `extent`. This skips empty files, which begin where the next file does.
fn owner(firsts: &[u32], extent: u32) -> usize {
    firsts.partition_point(|first| *first <= extent) - 1
}

impl Manifest {
    /// The number of extents in the package; they are numbered from 0.
    #[must_use]
    pub fn extent_count(&self) -> u32 {
        *self.layout.files.last().expect("it ends with the number of extents")
    }

    /// The location of an extent.
    #[must_use]
    pub fn locate(&self, Extent(extent): Extent) -> Option<Location> {
        let file = owner(&self.layout.files, extent);
        let offset = u64::from(extent - self.layout.files[file]) * u64::from(PIECE_BYTES);
        let bytes = (self.files().get(file)?.size - offset).min(PIECE_BYTES.into()) as u32;
        Some(Location { file, offset, bytes })
    }

    /// The extents of a file, given by its index; none if there is no such file.
    #[must_use]
    pub fn extents_of(&self, file: usize) -> Range<u32> {
        extents(&self.layout.files, file)
    }

    /// The extents in `piece`; none if there is no such piece.
    #[must_use]
    pub fn extents_in(&self, piece: Piece) -> Range<u32> {
        extents(&self.layout.pieces, piece.0 as usize)
    }

    /// The number of pieces in the package; they are numbered from 0.
    #[must_use]
    pub const fn piece_count(&self) -> u32 {
        self.layout.piece_sizes.len() as u32
    }

    /// The size of `piece` in bytes; 0 if there is no such piece.
    #[must_use]
    pub fn piece_size(&self, piece: Piece) -> u32 {
        self.layout.piece_sizes.get(piece.0 as usize).copied().unwrap_or(0)
    }

    /// The size of each piece in bytes, in order.
    pub fn piece_sizes(&self) -> impl Iterator<Item = u32> {
        self.layout.piece_sizes.iter().copied()
    }

    /// The pieces of which `have` has every extent.
    #[must_use]
    pub fn whole_pieces(&self, have: &ExtentSet) -> PieceSet {
        let mut pieces = PieceSet::full(self.piece_count());
        for Extent(extent) in have.missing() {
            pieces.remove(Piece(owner(&self.layout.pieces, extent) as u32));
        }
        pieces
    }

    /// The pieces that hold any of `files`, which are given by their indices.
    #[must_use]
    pub fn pieces_with(&self, files: impl IntoIterator<Item = usize>) -> PieceSet {
        let mut pieces = PieceSet::empty(self.piece_count());
        for extent in files.into_iter().flat_map(|file| self.extents_of(file)) {
            pieces.insert(Piece(owner(&self.layout.pieces, extent) as u32));
        }
        pieces
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        manifest::MODE_FILE,
        piece::{self, Selection, hashes_of_pieces},
    };

    fn manifest(sizes: &[u64]) -> Manifest {
        let entry = |(number, size): (usize, &u64)| {
            let hashes = hashes_of_pieces(*size, vec![[7; 32]; piece::count(*size) as usize]);
            FileEntry::new(format!("{number:05}").parse().expect("valid"), MODE_FILE, hashes)
        };
        Manifest::new(sizes.iter().enumerate().map(entry).collect()).expect("valid")
    }

    #[test]
    fn small_files_share_a_piece_and_large_ones_do_not() {
        const MIB: u32 = PIECE_BYTES;
        let sizes = |files: &[u32]| {
            manifest(&files.iter().map(|size| u64::from(*size)).collect::<Vec<_>>()).piece_sizes().collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[1, 0, 2, MIB + 4, 8, MIB - 8, 16]), [3, MIB, 4, MIB, 16]);
        assert_eq!(sizes(&[1; 600]), [256, 256, 88]);
    }

    proptest! {
        #[test]
        fn selections_hold_each_missing_extent_once(
            sizes in prop::collection::vec(prop_oneof![40 => 0..3_u64, 9 => 0..99_000_u64, 1 => 0..3_000_000_u64], 0..900),
            seed: u64,
        ) {
            let (manifest, mut rng) = (manifest(&sizes), fastrand::Rng::with_seed(seed));
            let (mut have, share) = (ExtentSet::empty(manifest.extent_count()), rng.f64().sqrt());
            for extent in (0..have.len()).filter(|_| rng.f64() < share) {
                have.insert(Extent(extent));
            }
            let (whole, mut selected) = (manifest.whole_pieces(&have), Vec::new());
            for piece in (0..manifest.piece_count()).map(Piece) {
                let selection = Selection::missing(&manifest, piece, &have);
                let bytes: u32 = selection.extents(&manifest).map(|it| manifest.locate(it).expect("there").bytes).sum();
                prop_assert_eq!(selection.bytes(&manifest), bytes);
                prop_assert!(bytes <= PIECE_BYTES && whole.contains(piece) == (bytes == 0));
                selected.extend(selection.extents(&manifest));
            }
            prop_assert_eq!(selected, have.missing().collect::<Vec<_>>());
            prop_assert_eq!(manifest.piece_sizes().map(u64::from).sum::<u64>(), manifest.bytes());
            prop_assert_eq!(manifest.locate(Extent(have.len())), None);
        }
    }
}
