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
    manifest::{Manifest, PackageId},
    question::{Place, Question},
    sending::{Heading, Sender, Subject},
    sentinel::{SENTINEL, Title},
    wire::Ask,
};

/// The beginning of a sending's version. The sender follows.
const VERSION_PREFIX: &str = "sent-by-";
/// The ending of the version of a dry run, which so gets a title and an id of its own.
const DRY_RUN: &str = "-dry-run";
/// Number of digits of a Unix time, from 2001 to 2286.
const TIME_DIGITS: usize = 10;

const KNOWS_QUESTIONS: [u8; 32] = *b"banyan: are questions plain?  1.";
const KNOWS_LINKS: [u8; 32] = *b"banyan: are link lists known? 1.";
const KNOWS_MIRRORS: [u8; 32] = *b"banyan: are mirrors in place? 1.";
// The masks in requests for catalogs.
const PLACE: u8 = 0xff;
const REMARK: u8 = 0x55;
const ANCHORS: u8 = 0x33;
// The masks in requests for manifests.
const ATTRIBUTES: u8 = 0xff;
const EXACT_ATTRIBUTES: u8 = 0x0f;
const WISHES: u8 = 0x3c;
const OUTCOME: u8 = 0x66;
/// The first character of a [`Place::Inbox`].
const IN_INBOX: char = '\0';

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

impl Question {
    /// The request with the number `id` that asks this. `None` if no release knows the question.
    pub(crate) fn disguised(self, id: u64) -> Option<Ask> {
        Some(match self {
            Self::Sendings
            | Self::KnowsExact
            | Self::KnowsRecords
            | Self::RecordDigests
            | Self::Records(_)
            | Self::TakeRecords(_)
            | Self::Reports(_)
            | Self::Description(_) => return None,
            Self::KnowsQuestions => Ask::Catalog(id, KNOWS_QUESTIONS),
            Self::Catalog(digest) => Ask::Catalog(id, digest),
            Self::KnowsLinks => Ask::Catalog(id, KNOWS_LINKS),
            Self::KnowsMirrors => Ask::Catalog(id, KNOWS_MIRRORS),
            Self::Authors(package) => Ask::Catalog(id, package.0),
            Self::Place(package) => Ask::Catalog(id, masked(package, PLACE).0),
            Self::Remark(package) => Ask::Catalog(id, masked(package, REMARK).0),
            Self::Anchors(package) => Ask::Catalog(id, masked(package, ANCHORS).0),
            Self::Manifest(package) => Ask::Manifest(id, package),
            Self::Attributes(package) => Ask::Manifest(id, masked(package, ATTRIBUTES)),
            Self::ExactAttributes(package) => Ask::Manifest(id, masked(package, EXACT_ATTRIBUTES)),
            Self::Wishes(package) => Ask::Manifest(id, masked(package, WISHES)),
            Self::Outcome(package) => Ask::Manifest(id, masked(package, OUTCOME)),
        })
    }

    /// The questions that `ask` may be. Only a node that knows the package can tell which it is: the others name a package
    /// that does not exist.
    pub(crate) fn readings(ask: &Ask) -> Vec<Self> {
        match *ask {
            Ask::Catalog(_, KNOWS_QUESTIONS) => vec![Self::KnowsQuestions],
            Ask::Catalog(_, KNOWS_LINKS) => vec![Self::KnowsLinks],
            Ask::Catalog(_, KNOWS_MIRRORS) => vec![Self::KnowsMirrors],
            Ask::Catalog(_, digest) => vec![
                Self::Catalog(digest),
                Self::Authors(PackageId(digest)),
                Self::Place(masked(PackageId(digest), PLACE)),
                Self::Remark(masked(PackageId(digest), REMARK)),
                Self::Anchors(masked(PackageId(digest), ANCHORS)),
            ],
            Ask::Manifest(_, package) => vec![
                Self::Manifest(package),
                Self::Attributes(masked(package, ATTRIBUTES)),
                Self::ExactAttributes(masked(package, EXACT_ATTRIBUTES)),
                Self::Wishes(masked(package, WISHES)),
                Self::Outcome(masked(package, OUTCOME)),
            ],
            _ => Vec::new(),
        }
    }
}

fn masked(package: PackageId, mask: u8) -> PackageId {
    PackageId(package.0.map(|byte| byte ^ mask))
}

impl Place {
    /// The text of the answer.
    #[must_use]
    pub fn encode(self) -> String {
        match self {
            Self::Folder(path) => path,
            Self::Inbox(path) => format!("{IN_INBOX}{path}"),
        }
    }

    /// Reads the text of an answer.
    #[must_use]
    pub fn decode(text: &str) -> Self {
        match text.strip_prefix(IN_INBOX) {
            Some(path) => Self::Inbox(path.to_owned()),
            None => Self::Folder(text.to_owned()),
        }
    }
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
    fn questions_have_the_released_forms_and_are_among_their_own_readings() {
        let package = PackageId([0x80; 32]);
        for (question, ask) in [
            (Question::Catalog([1; 32]), Ask::Catalog(7, [1; 32])),
            (Question::KnowsLinks, Ask::Catalog(7, *b"banyan: are link lists known? 1.")),
            (Question::KnowsMirrors, Ask::Catalog(7, *b"banyan: are mirrors in place? 1.")),
            (Question::Authors(package), Ask::Catalog(7, [0x80; 32])),
            (Question::Place(package), Ask::Catalog(7, [0x7f; 32])),
            (Question::Remark(package), Ask::Catalog(7, [0xd5; 32])),
            (Question::Anchors(package), Ask::Catalog(7, [0xb3; 32])),
            (Question::Manifest(package), Ask::Manifest(7, package)),
            (Question::Attributes(package), Ask::Manifest(7, PackageId([0x7f; 32]))),
            (Question::ExactAttributes(package), Ask::Manifest(7, PackageId([0x8f; 32]))),
            (Question::Wishes(package), Ask::Manifest(7, PackageId([0xbc; 32]))),
            (Question::Outcome(package), Ask::Manifest(7, PackageId([0xe6; 32]))),
        ] {
            assert!(
                question.disguised(7).as_ref() == Some(&ask) && Question::readings(&ask).contains(&question),
                "{question:?}"
            );
        }
    }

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
