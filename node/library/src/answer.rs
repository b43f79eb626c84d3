//! The answer to a [`Query`] on the wire: a byte that says whether it is an *index*, and a zstd frame.
//!
//! A list with an entry for each file, such as a manifest, may have gigabytes, and many nodes need the same one. So a long
//! list is cut into *chunks* where its content says so (FastCDC), and the answer is only its index: a [`Manifest`] with a
//! file for each chunk. The list is then fetched like the package of that manifest. After an update, most chunks are those
//! of the list before.

use std::io::Read;

use bytes::Bytes;
use fastcdc::v2020::FastCDC;

use crate::{
    manifest::{FileEntry, MODE_FILE, Manifest},
    piece::{FileHashes, Hash, PIECE_BYTES},
    wire::{Query, WireError},
};

/// A longer list is answered with its index.
pub const INLINE_LIST_BYTES_MAX: usize = 256 * 1024;
/// Largest index. It takes about 50 bytes for each chunk.
const INDEX_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The least, the mean and the largest size of a chunk.
const CHUNK_BYTES: (usize, usize, usize) = (8 * 1024, 32 * 1024, 128 * 1024);

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// What was asked for.
    Inline(Vec<u8>),
    /// The index of the list that was asked for.
    Index(Manifest),
}

impl Answer {
    /// The blob that carries the answer `bytes`.
    #[must_use]
    pub fn encode_inline(bytes: &[u8]) -> Vec<u8> {
        encode(0, bytes)
    }

    /// The blob that carries `index`.
    #[must_use]
    pub fn encode_index(index: &Manifest) -> Vec<u8> {
        encode(1, &index.encode())
    }

    /// The size limit of the blob that answers `query`.
    #[must_use]
    pub fn blob_bytes_max(query: Query) -> usize {
        1 + zstd::compress_bound(frame_bytes_max(query))
    }

    /// Decodes the `blob` that answers `query`.
    ///
    /// # Errors
    /// It is malformed, or it or its list is larger than the answer may be.
    pub fn decode(blob: &[u8], query: Query) -> Result<Self, WireError> {
        let malformed = |error: &dyn std::error::Error| WireError::Malformed(error.to_string());
        let (kind, frame) = blob.split_first().ok_or(WireError::Length(0))?;
        let (mut bytes, bytes_max) = (Vec::new(), frame_bytes_max(query));
        zstd::Decoder::with_buffer(frame)
            .and_then(|decoder| decoder.take(bytes_max as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| malformed(&error))?;
        match kind {
            0 if bytes.len() <= bytes_max => return Ok(Self::Inline(bytes)),
            1 if bytes.len() <= bytes_max && query.is_list() => {
                let index = Manifest::decode(&bytes).map_err(|error| malformed(&error))?;
                let is_chunk = |file: &FileEntry| (1..=PIECE_BYTES.into()).contains(&file.size);
                if index.bytes() <= query.answer_bytes_max() as u64 && index.files().iter().all(is_chunk) {
                    return Ok(Self::Index(index));
                }
            }
            _ => {}
        }
        Err(WireError::Unasked("more than may come"))
    }
}

/// The size limit of what the frame in the answer to `query` decompresses to.
const fn frame_bytes_max(query: Query) -> usize {
    if query.is_list() { INDEX_BYTES_MAX } else { query.answer_bytes_max() }
}

fn encode(kind: u8, bytes: &[u8]) -> Vec<u8> {
    let frame = zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL).expect("it fails only without memory");
    [&[kind], &frame[..]].concat()
}

/// The chunks of `list`, each with its hash. They share its memory.
#[must_use]
pub fn chunks(list: Vec<u8>) -> Vec<(Hash, Bytes)> {
    let (list, (least, mean, most)) = (Bytes::from(list), CHUNK_BYTES);
    let chunks =
        FastCDC::new(&list, least, mean, most).map(|chunk| list.slice(chunk.offset..chunk.offset + chunk.length));
    chunks.map(|chunk| (blake3::hash(&chunk).into(), chunk)).collect()
}

/// The index of a list that has these `chunks`.
#[must_use]
pub fn index(chunks: &[(Hash, Bytes)]) -> Manifest {
    let file = |(number, (root, chunk)): (usize, &(Hash, Bytes))| {
        let hashes = FileHashes { size: chunk.len() as u64, root: *root, pieces: Box::default() };
        FileEntry::new(format!("{number:07}").parse().expect("digits are a path"), MODE_FILE, hashes)
    };
    Manifest::new(chunks.iter().enumerate().map(file).collect())
        .expect("a list has fewer chunks than a package has files")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::{catalog::CATALOG_BYTES_MAX, manifest::PackageId};

    const LIST: Query = Query::Manifest(PackageId([1; 32]));

    #[test]
    fn an_insertion_changes_few_chunks_of_a_list() {
        let mut list = vec![0; 2_000_000];
        fastrand::Rng::with_seed(1).fill(&mut list);
        let before: BTreeSet<Hash> = chunks(list.clone()).into_iter().map(|(hash, _)| hash).collect();
        list.splice(700_000..700_000, *b"another file");
        let after = chunks(list.clone());
        assert!(after.len() > 30 && after.iter().filter(|(hash, _)| !before.contains(hash)).count() <= 2);
        assert!(after.iter().map(|(_, chunk)| &chunk[..]).collect::<Vec<_>>().concat() == list);
        let index = index(&after);
        assert_eq!(Answer::decode(&Answer::encode_index(&index), LIST), Ok(Answer::Index(index.clone())));
        assert!(Answer::decode(&Answer::encode_index(&index), Query::Platform).is_err(), "that is no list");
    }

    #[test]
    fn an_answer_does_not_expand_beyond_its_limit() {
        let decode = |bytes| Answer::decode(&Answer::encode_inline(&vec![0; bytes]), Query::Catalog([0; 32]));
        assert!(decode(0) == Ok(Answer::Inline(Vec::new())));
        assert!(decode(CATALOG_BYTES_MAX).is_ok() && decode(CATALOG_BYTES_MAX + 1).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_an_answer_or_an_error(kind in 0..3_u8, bytes: Vec<u8>) {
            prop_assert_eq!(Answer::decode(&encode(kind, &bytes), LIST).is_ok(), kind == 0);
            let _ = Answer::decode(&bytes, LIST);
        }
    }
}
