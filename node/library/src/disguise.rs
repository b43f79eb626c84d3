//! The forms in which sendings and questions travel and are stored. They are made and read only here.
//!
//! The first release knows only packages, catalogs and manifests, and closes a stream on any other message. So:
//! - A sending is a package whose version names its sender. Version 0.1.1 wrote the Unix time there; such a sending is
//!   recognised by its sentinel, and its sender is its author.
//! - A question to a node of version 0.3.0 or older is a request for a catalog or a manifest that cannot exist:
//!   a sentence in place of the digest, or a package's id with each byte XORed with a mask.
//!   A node that does not know the question answers `Gone`.

use crate::{
    author::Author,
    manifest::Manifest,
    sending::{Heading, Sender, Subject},
    sentinel::{SENTINEL, Title},
};

/// The beginning of a sending's version. The sender follows.
const VERSION_PREFIX: &str = "sent-by-";
/// The ending of the version of a dry run, which so gets a title and an id of its own.
const DRY_RUN: &str = "-dry-run";
/// Number of digits of a Unix time, from 2001 to 2286.
const TIME_DIGITS: usize = 10;

impl Subject {
    /// What the title of an offer, a catalog entry or a record stands for.
    #[must_use]
    pub fn of_title(name: &str, version: &str) -> Self {
        let name = name.to_owned();
        match Sender::of_version(version) {
            Some(sender) => Self::Sending(Heading { name, sender, is_dry_run: version.ends_with(DRY_RUN) }),
            None => Self::Package(Title { name, version: version.to_owned() }),
        }
    }

    /// The title that stands for this.
    #[must_use]
    pub fn title(&self) -> Title {
        match self {
            Self::Package(title) => title.clone(),
            Self::Sending(heading) => heading.title(),
        }
    }
}

impl Heading {
    /// The title that stands for this sending.
    #[must_use]
    pub fn title(&self) -> Title {
        let ending = if self.is_dry_run { DRY_RUN } else { "" };
        Title { name: self.name.clone(), version: self.sender.version() + ending }
    }

    /// The text of the sentinel that makes a package of this sending.
    #[must_use]
    pub fn sentinel(&self) -> String {
        sentinel(&self.title())
    }
}

impl Sender {
    /// The sender that a package's `version` names. `None` for other packages, and for sendings of version 0.1.1.
    #[must_use]
    pub fn of_version(version: &str) -> Option<Self> {
        let sender = version.strip_prefix(VERSION_PREFIX)?;
        Some(Self(sender.strip_suffix(DRY_RUN).unwrap_or(sender).to_owned()))
    }

    /// The sender of a package, also of one that version 0.1.1 has sent. `None` if the package is no sending.
    #[must_use]
    pub fn of_package(title: &Title, manifest: &Manifest, authors: &[Author]) -> Option<Self> {
        if !is_time(&title.version) {
            return Self::of_version(&title.version);
        }
        let found = manifest.files().iter().find(|file| file.path.as_str() == SENTINEL)?;
        if blake3::hash(sentinel(title).as_bytes()) != found.root {
            return None;
        }
        Some(authors.first().map_or(Self(String::new()), |author| Self::of_peer(author.peer)))
    }

    /// The version that names this sender.
    #[must_use]
    pub fn version(&self) -> String {
        format!("{VERSION_PREFIX}{}", self.0)
    }
}

/// Whether `text` is the sentinel of a sending.
pub(crate) fn is_sentinel(text: &[u8]) -> bool {
    let Ok(title) = Title::read(text, SENTINEL) else { return false };
    Sender::of_version(&title.version).is_some() || (is_time(&title.version) && sentinel(&title).as_bytes() == text)
}

fn sentinel(Title { name, version }: &Title) -> String {
    format!("name=\"{name}\"\nversion={version}\nunpack=none\n")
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
    };

    #[test]
    fn titles_tell_packages_sendings_and_dry_runs_apart() {
        for (version, is_dry_run) in
            [("1-dry-run", None), ("sent-by-a", Some(false)), ("sent-by-a-dry-run", Some(true))]
        {
            let subject = Subject::of_title("game", version);
            assert_eq!(subject.sending().map(|heading| heading.is_dry_run), is_dry_run);
            assert_eq!(subject.title().version, version);
        }
    }

    #[test]
    fn sendings_of_both_forms_name_their_sender_and_packages_have_none() {
        let (peer, other) = (PeerId::from_key_bytes([1; 32]), PeerId::from_key_bytes([2; 32]));
        for (text, sender) in [
            (
                Heading { name: "game".to_owned(), sender: Sender::of_peer(other), is_dry_run: false }.sentinel(),
                Some(other),
            ),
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
