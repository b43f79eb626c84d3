//! Checksummed state files whose loss the topics can tolerate. Each has a first line with its kind, the BLAKE3 hash of its body,
//! and the body.

use std::{fs::File, io, path::Path};

use banyan_system::state_file::{Loss, StateFile};

/// One kind of file in the data directory.
#[derive(Debug)]
pub(super) struct ChecksummedFile {
    pub(super) name: &'static str,
    pub(super) header: &'static [u8],
    pub(super) bytes_max: u64,
}

impl ChecksummedFile {
    pub(super) fn file(&self, data_dir: &Path) -> StateFile {
        StateFile::new(data_dir.join(self.name), self.bytes_max)
    }

    /// The body; `None` if there is no such file.
    pub(super) fn read(&self, data_dir: &Path) -> Result<Option<Vec<u8>>, Loss> {
        self.file(data_dir).read(|contents| {
            match contents.strip_prefix(self.header).and_then(<[u8]>::split_first_chunk::<{ blake3::OUT_LEN }>) {
                Some((hash, body)) if blake3::hash(body) == *hash => Ok(body.to_vec()),
                _ => Err("its first line or its hash is wrong"),
            }
        })
    }

    /// Replaces the file, and syncs it.
    pub(super) fn save(&self, data_dir: &Path, body: &[u8]) -> io::Result<()> {
        self.file(data_dir).write(&self.with_checksum(body))
    }

    /// Replaces the file, so that it outlives a crash of the process. Returns the file, which is not synced yet.
    pub(super) fn replace(&self, data_dir: &Path, body: &[u8]) -> io::Result<File> {
        self.file(data_dir).write_unsynced(&self.with_checksum(body))
    }

    fn with_checksum(&self, body: &[u8]) -> Vec<u8> {
        [self.header, blake3::hash(body).as_bytes(), body].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const KIND: ChecksummedFile = ChecksummedFile { name: "kind", header: b"banyan-kind 1\n", bytes_max: 1024 };

    #[test]
    fn a_file_without_its_seal_is_set_aside() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (folder, path) = (folder.path(), folder.path().join(KIND.name));
        assert_eq!(KIND.read(folder).ok(), Some(None));
        for damaged in [&b""[..], &[0; 100], b"my notes", b"banyan-kind 1\nwithout its hash, which has 32 bytes"] {
            fs::write(&path, damaged).expect("it is written");
            let Err(Loss::Damaged { copy }) = KIND.read(folder) else { panic!("it is read") };
            assert_eq!(fs::read(copy).expect("it is kept"), damaged);
            KIND.save(folder, b"body").expect("it is replaced");
            assert_eq!(KIND.read(folder).ok(), Some(Some(b"body".to_vec())));
        }
    }
}
