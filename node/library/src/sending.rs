//! *Sendings*: the packages that `banyan send` makes of a file or folder.
//!
//! A sending travels like any package, but its name belongs to its sender. It replaces only an earlier sending of the
//! same name from the same sender, and never a package that an author shares. Its version names the sender, so an offer
//! or a catalog entry tells it from other packages. Version 0.1.1 wrote the Unix time there; such a sending is
//! recognised by its sentinel, and its sender is its author.

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::{
    author::Author,
    manifest::Manifest,
    sentinel::{SENTINEL, Title},
};

/// The beginning of a sending's version. The sender follows.
const VERSION_PREFIX: &str = "sent-by-";
/// The ending of the version of a dry run, which so gets a title and an id of its own.
const DRY_RUN: &str = "-dry-run";
/// Number of characters at the end of a peer id that name a sender, as in the tables of the command line.
const SENDER_CHARS: usize = 8;
/// Number of digits of a Unix time, from 2001 to 2286.
const TIME_DIGITS: usize = 10;

/// The node that has sent something, by the end of its id. This guards against accidents, not against malicious peers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sender(String);

impl Sender {
    /// The sender that is the node `peer`.
    #[must_use]
    pub fn of_peer(peer: PeerId) -> Self {
        let id = peer.to_string();
        Self(id.chars().skip(id.len().saturating_sub(SENDER_CHARS)).collect())
    }

    /// The sender that a package's `version` names. `None` for other packages, and for sendings of version 0.1.1.
    #[must_use]
    pub fn of_version(version: &str) -> Option<Self> {
        version.strip_prefix(VERSION_PREFIX).map(|sender| Self(sender.to_owned()))
    }

    /// The sender of a package. `None` if the package is no sending.
    #[must_use]
    pub fn of_package(title: &Title, manifest: &Manifest, authors: &[Author]) -> Option<Self> {
        let has_sentinel = |text: String| {
            let sentinel = manifest.files().iter().find(|file| file.path.as_str() == SENTINEL);
            sentinel.is_some_and(|file| blake3::hash(text.as_bytes()) == file.root)
        };
        let author = || authors.first().map_or(Self(String::new()), |author| Self::of_peer(author.peer));
        Self::of_version(&title.version).or_else(|| dated_sentinel(title).is_some_and(has_sentinel).then(author))
    }

    /// The sender under which this one makes a dry run.
    #[must_use]
    pub fn for_dry_run(&self) -> Self {
        Self(format!("{}{DRY_RUN}", self.0))
    }

    /// The real sender, if this is that of a dry run.
    #[must_use]
    pub fn of_dry_run(&self) -> Option<Self> {
        self.0.strip_suffix(DRY_RUN).map(|sender| Self(sender.to_owned()))
    }

    /// The version that names this sender.
    #[must_use]
    pub fn version(&self) -> String {
        format!("{VERSION_PREFIX}{}", self.0)
    }

    /// The text of the sentinel with which this node sends something called `name`.
    #[must_use]
    pub fn sentinel(&self, name: &str) -> String {
        sentinel(name, &self.version())
    }
}

/// Whether `text` is the sentinel of a sending.
pub(crate) fn is_sentinel(text: &[u8]) -> bool {
    Title::read(text, SENTINEL).is_ok_and(|title| {
        Sender::of_version(&title.version).is_some() || dated_sentinel(&title).is_some_and(|it| it.as_bytes() == text)
    })
}

fn sentinel(name: &str, version: &str) -> String {
    format!("name=\"{name}\"\nversion={version}\nunpack=none\n")
}

/// The sentinel that version 0.1.1 wrote for a sending with this title. `None` if the version is no Unix time.
fn dated_sentinel(Title { name, version }: &Title) -> Option<String> {
    (version.len() == TIME_DIGITS && version.bytes().all(|byte| byte.is_ascii_digit())).then(|| sentinel(name, version))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        manifest::{FileEntry, MODE_FILE},
        piece::FileHasher,
        transaction::LibraryId,
    };

    #[test]
    fn sendings_of_both_forms_name_their_sender_and_packages_have_none() {
        let (peer, other) = (PeerId::from_key_bytes([1; 32]), PeerId::from_key_bytes([2; 32]));
        for (text, sender) in [
            (Sender::of_peer(other).sentinel("game"), Some(other)),
            ("name=\"game\"\nversion=1798639274\nunpack=none\n".to_owned(), Some(peer)),
            ("name=game\nversion=1798639274\n".to_owned(), None),
            ("name=\"game\"\nversion=3\nunpack=none\n".to_owned(), None),
        ] {
            let mut hasher = FileHasher::new();
            hasher.update(text.as_bytes());
            let file = FileEntry::new(SENTINEL.parse().expect("valid"), MODE_FILE, hasher.finish());
            let title = Title::read(text.as_bytes(), "folder").expect("valid");
            let manifest = Manifest::new(vec![file]).expect("valid");
            let found = Sender::of_package(&title, &manifest, &[Author::new(peer, LibraryId([0; 16]))]);
            assert_eq!(
                (found, is_sentinel(text.as_bytes())),
                (sender.map(Sender::of_peer), sender.is_some()),
                "{text}"
            );
        }
    }
}
