//! Files that the topics can do without. Each has a first line with its kind, the BLAKE3 hash of its body, and the body.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use banyan_system::platform::files::private;

/// One kind of file in the data directory.
#[derive(Debug)]
pub(super) struct Sealed {
    pub(super) name: &'static str,
    pub(super) header: &'static [u8],
    /// No more of the file is read.
    pub(super) bytes_max: u64,
}

impl Sealed {
    pub(super) fn path(&self, data_dir: &Path) -> PathBuf {
        data_dir.join(self.name)
    }

    /// The body; `None` if there is no such file.
    pub(super) fn read(&self, data_dir: &Path) -> io::Result<Option<Vec<u8>>> {
        let Some(mut contents) = self.read_own(data_dir, self.bytes_max)? else { return Ok(None) };
        let sealed = contents.strip_prefix(self.header).and_then(<[u8]>::split_first_chunk::<{ blake3::OUT_LEN }>);
        match sealed {
            Some((hash, body)) if blake3::hash(body) == *hash => {
                contents.drain(..self.header.len() + blake3::OUT_LEN);
                Ok(Some(contents))
            }
            _ => Err(io::Error::other("the file is damaged")),
        }
    }

    /// Replaces the file, and syncs it.
    pub(super) fn save(&self, data_dir: &Path, body: &[u8]) -> io::Result<()> {
        self.replace(data_dir, body)?.sync_all()
    }

    /// Replaces the file, so that it outlives a crash of the process. Returns the file, which is not synced yet.
    pub(super) fn replace(&self, data_dir: &Path, body: &[u8]) -> io::Result<File> {
        self.read_own(data_dir, self.header.len() as u64)?;
        let path = self.path(data_dir);
        let temporary = path.with_extension("tmp");
        let write = || {
            let mut file = private().create(true).truncate(true).open(&temporary)?;
            for part in [self.header, blake3::hash(body).as_bytes(), body] {
                file.write_all(part)?;
            }
            fs::rename(&temporary, &path)?;
            Ok(file)
        };
        write().inspect_err(|_| drop(fs::remove_file(&temporary)))
    }

    /// The first `bytes_max` of the file. Fails for a file of that name that may be the user's.
    fn read_own(&self, data_dir: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        let mut contents = Vec::new();
        match File::open(self.path(data_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?.take(bytes_max).read_to_end(&mut contents)?,
        };
        // A power cut may leave the file short, or with zeros.
        if contents.iter().zip(self.header).all(|(byte, own)| byte == own || *byte == 0) {
            Ok(Some(contents))
        } else {
            Err(io::Error::other(format!("another file has the name {}", self.name)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: Sealed = Sealed { name: "kind", header: b"banyan-kind 1\n", bytes_max: 1024 };

    #[test]
    fn a_damaged_file_is_replaced_and_a_foreign_one_is_kept() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (folder, path) = (folder.path(), KIND.path(folder.path()));
        assert_eq!(KIND.read(folder).ok(), Some(None));
        for damaged in [&b""[..], &[0; 100], b"banyan-k", b"banyan-kind 1\nwithout its hash, which has 32 bytes"] {
            fs::write(&path, damaged).expect("it is written");
            assert!(KIND.read(folder).is_err());
            KIND.save(folder, b"body").expect("it is replaced");
            assert_eq!(KIND.read(folder).ok(), Some(Some(b"body".to_vec())));
        }
        fs::write(&path, "my notes").expect("it is written");
        assert!(KIND.read(folder).is_err() && KIND.save(folder, b"body").is_err());
        assert_eq!(fs::read(&path).expect("it is there"), b"my notes");
    }
}
