//! A package and peers for tests.

use std::sync::Arc;

use banyan_gossip::PeerId;
use banyan_library::{
    manifest::{FileEntry, MODE_FILE, Manifest},
    path::PackagePath,
    piece::FileHasher,
    version_file::VERSION_FILE,
};

pub(super) const ONE: PeerId = PeerId::from_key_bytes([1; 32]);
pub(super) const OTHER: PeerId = PeerId::from_key_bytes([2; 32]);
pub(super) const VERSION_FILE_TEXT: &[u8] = b"version=1";

/// Random bytes.
pub(crate) fn content(bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    fastrand::fill(&mut content);
    content
}

/// A package whose first pieces are those of `file`, with `content`. The version file is the last piece.
pub(crate) fn manifest(content: &[u8]) -> Arc<Manifest> {
    let files = [("file", content), (VERSION_FILE, VERSION_FILE_TEXT)].map(|(path, bytes)| {
        let mut hasher = FileHasher::new();
        hasher.update(bytes);
        FileEntry::new(PackagePath::new(path).expect("valid"), MODE_FILE, hasher.finish())
    });
    Arc::new(Manifest::new(files.into()).expect("valid"))
}
