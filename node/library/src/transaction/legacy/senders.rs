//! Recognises the packages that are transfers. Version 0.1.1 wrote the Unix time as their version. Such a transfer is
//! recognised by its version file, and its sender is its author.

use crate::{
    author::Author,
    manifest::Manifest,
    transfer::{Sender, title::version_file_of},
    version_file::{Title, VERSION_FILE},
};

/// Number of digits of a Unix time, from 2001 to 2286.
const TIME_DIGITS: usize = 10;

impl Sender {
    /// The sender of a package, also of one that version 0.1.1 has sent. `None` if the package is no transfer.
    #[must_use]
    pub fn of_package(title: &Title, manifest: &Manifest, authors: &[Author]) -> Option<Self> {
        if !is_time(&title.version) {
            return Self::of_version(&title.version);
        }
        let found = manifest.files().iter().find(|file| file.path.as_str() == VERSION_FILE)?;
        if blake3::hash(version_file_of(title).as_bytes()) != found.root {
            return None;
        }
        Some(authors.first().map_or(Self(String::new()), |author| Self::of_peer(author.peer)))
    }
}

/// Whether `text` is the version file of a transfer.
pub(crate) fn is_version_file(text: &[u8]) -> bool {
    let Ok(title) = Title::read(text, VERSION_FILE) else { return false };
    Sender::of_version(&title.version).is_some()
        || (is_time(&title.version) && version_file_of(&title).as_bytes() == text)
}

fn is_time(version: &str) -> bool {
    version.len() == TIME_DIGITS && version.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use banyan_gossip::PeerId;

    use super::*;
    use crate::{
        manifest::{FileEntry, MODE_FILE},
        piece::FileHasher,
        transaction::LibraryId,
        transfer::TransferName,
    };

    #[test]
    fn transfers_of_both_forms_name_their_sender_and_packages_have_none() {
        let (peer, other) = (PeerId::from_key_bytes([1; 32]), PeerId::from_key_bytes([2; 32]));
        for (text, sender) in [
            (
                TransferName { name: "game".to_owned(), sender: Sender::of_peer(other), is_dry_run: false }
                    .version_file(),
                Some(other),
            ),
            ("name=\"game\"\nversion=1798639274\nunpack=none\n".to_owned(), Some(peer)),
            ("name=game\nversion=1798639274\n".to_owned(), None),
            ("name=\"game\"\nversion=3\nunpack=none\n".to_owned(), None),
        ] {
            let mut hasher = FileHasher::new();
            hasher.update(text.as_bytes());
            let file = FileEntry::new(VERSION_FILE.parse().expect("valid"), MODE_FILE, hasher.finish());
            let title = Title::read(text.as_bytes(), "folder").expect("valid");
            let manifest = Manifest::new(vec![file]).expect("valid");
            let found = Sender::of_package(&title, &manifest, &[Author::new(peer, LibraryId([0; 16]))]);
            assert_eq!(
                (found, is_version_file(text.as_bytes())),
                (sender.map(Sender::of_peer), sender.is_some()),
                "{text}"
            );
        }
    }
}
