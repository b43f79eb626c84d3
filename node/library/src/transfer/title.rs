//! The title of a transfer. Offers, catalogs and stored receipts name it as a package whose version is `sent-by-` and its sender.

use super::{Sender, Subject, TransferName};
use crate::version_file::Title;

/// The beginning of a transfer's version. The sender follows.
const VERSION_PREFIX: &str = "sent-by-";
/// The ending of the version of a dry run, which so gets a title and an id of its own.
const DRY_RUN: &str = "-dry-run";

impl Subject {
    /// What the title of an offer, a catalog entry or a record stands for.
    #[must_use]
    pub fn of_title(name: &str, version: &str) -> Self {
        let name = name.to_owned();
        match Sender::of_version(version) {
            Some(sender) => Self::Transfer(TransferName { name, sender, is_dry_run: version.ends_with(DRY_RUN) }),
            None => Self::Package(Title { name, version: version.to_owned() }),
        }
    }

    /// The title that stands for this.
    #[must_use]
    pub fn title(&self) -> Title {
        match self {
            Self::Package(title) => title.clone(),
            Self::Transfer(transfer) => transfer.title(),
        }
    }
}

impl TransferName {
    /// The title that stands for this transfer.
    #[must_use]
    pub fn title(&self) -> Title {
        let ending = if self.is_dry_run { DRY_RUN } else { "" };
        Title { name: self.name.clone(), version: self.sender.version() + ending }
    }

    /// The text of the version file that makes a package of this transfer.
    #[must_use]
    pub fn version_file(&self) -> String {
        version_file_of(&self.title())
    }
}

impl Sender {
    /// The sender that a package's `version` names. `None` for other packages.
    #[must_use]
    pub fn of_version(version: &str) -> Option<Self> {
        let sender = version.strip_prefix(VERSION_PREFIX)?;
        Some(Self(sender.strip_suffix(DRY_RUN).unwrap_or(sender).to_owned()))
    }

    /// The version that names this sender.
    #[must_use]
    pub fn version(&self) -> String {
        format!("{VERSION_PREFIX}{}", self.0)
    }
}

/// The text of the version file of a transfer with this title.
pub(crate) fn version_file_of(Title { name, version }: &Title) -> String {
    format!("name=\"{name}\"\nversion={version}\nunpack=none\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn titles_tell_packages_transfers_and_dry_runs_apart() {
        for (version, is_dry_run) in
            [("1-dry-run", None), ("sent-by-a", Some(false)), ("sent-by-a-dry-run", Some(true))]
        {
            let subject = Subject::of_title("game", version);
            assert_eq!(subject.transfer().map(|transfer| transfer.is_dry_run), is_dry_run);
            assert_eq!(subject.title().version, version);
        }
    }
}
