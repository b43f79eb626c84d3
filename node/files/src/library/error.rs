//! The errors of the library.

use banyan_library::{store::StoreError, transaction::TransactionError};
use banyan_proto::views::ErrorView;

/// A request about the library was refused, or a job failed. [`code`](Self::code) is stable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LibraryError {
    /// No node offers such a package, or there is no such job.
    #[error("{0}")]
    NotFound(String),
    /// The selector matches several packages.
    #[error("{selector:?} matches several packages: {}", .choices.join(", "))]
    Ambiguous {
        /// The name that was asked for.
        selector: String,
        /// The packages that match.
        choices: Vec<String>,
    },
    /// Another operation on the package is running, or too many operations are.
    #[error("{0}")]
    Busy(String),
    /// No holder of the package can be reached.
    #[error("no peer that has {0} can be reached")]
    NoSource(String),
    /// The peers that had the package have replaced it with another. The fetched pieces are kept.
    #[error("{0}")]
    Changed(String),
    /// The disk is full. The fetched pieces are kept.
    #[error("{0}")]
    DiskFull(String),
    /// The package is not installed.
    #[error("{0} is not installed")]
    NotInstalled(String),
    /// The package is not valid, or cannot be unpacked.
    #[error("{0}")]
    BadPackage(String),
    /// Files of a local package, or of its installation, are missing or changed.
    #[error("{0}")]
    Damaged(String),
    /// The folder was not created by this library, so the library does not modify it.
    #[error("{0}")]
    NotOwned(String),
    /// The folder cannot be shared.
    #[error("{0}")]
    BadRoot(String),
    /// A disk operation failed.
    #[error("{0}")]
    Io(String),
    /// The job was cancelled.
    #[error("cancelled")]
    Cancelled,
    /// A pushed package was waiting for the other targets, and the pushing peer has gone. The fetched pieces are kept.
    #[error("{0} is complete here, but the node that pushed it is gone")]
    PusherGone(String),
    /// Too few targets of a push have received the package.
    #[error("{0}")]
    PushFailed(String),
    /// Something that was pushed or sent is in place, and the on-arrival program has failed.
    #[error("{0}")]
    ProgramFailed(String),
    /// The source of a transfer cannot be read, or cannot be a package.
    #[error("{0}")]
    BadSource(String),
    /// A transfer's selectors match no node.
    #[error("{0}")]
    NoTarget(String),
    /// A target of a transfer cannot store its links.
    #[error("a receiver cannot hold links or such names: it runs on Windows")]
    NoLinks,
    /// A transfer has not ended within its time.
    #[error("{0}")]
    TimedOut(String),
    /// A transfer is to delete files, and its source has none.
    #[error("{0} has no files, and an empty source may delete nothing")]
    EmptySource(String),
    /// A transfer has left out paths that could not be read.
    #[error("{0}")]
    LeftOut(String),
    /// A transfer may have missed machines, because the list of earlier receivers is lost.
    #[error("{0}")]
    ReceiversForgotten(String),
    /// No standing transfer has this name.
    #[error("there is no standing transfer called {0}")]
    NoTransfer(String),
    /// A transfer has arrived, but no node can pass it on to those that come later.
    #[error("{0}")]
    NotStanding(String),
    /// The source of a transfer is this node's copy of the standing transfer that it would replace.
    #[error("{0} is kept by a standing transfer, which undoes changes to its files")]
    KeptByTransfer(String),
    /// The node has stopped.
    #[error("the node has stopped")]
    Unavailable,
}

impl LibraryError {
    /// A stable, machine-readable code for the error.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotFound(_) | Self::NoTarget(_) | Self::NoTransfer(_) => "not_found",
            Self::BadSource(_) | Self::EmptySource(_) | Self::KeptByTransfer(_) => "invalid_argument",
            Self::NoLinks => "conflict",
            Self::TimedOut(_) => "timeout",
            Self::Ambiguous { .. } => "ambiguous",
            Self::Busy(_) => "busy",
            Self::NoSource(_) => "no_source",
            Self::Changed(_) | Self::LeftOut(_) => "changed",
            Self::DiskFull(_) => "disk_full",
            Self::NotInstalled(_) => "not_installed",
            Self::BadPackage(_) | Self::Damaged(_) => "bad_package",
            Self::NotOwned(_) => "not_owned",
            Self::BadRoot(_) => "bad_root",
            Self::Io(_) | Self::ReceiversForgotten(_) => "io",
            Self::Cancelled => "cancelled",
            Self::PusherGone(_) => "pusher_gone",
            Self::PushFailed(_) | Self::ProgramFailed(_) | Self::NotStanding(_) => "push_failed",
            Self::Unavailable => "unavailable",
        }
    }

    /// A hint on the remedy.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::NotFound(_) => "list the packages with `banyan library list`",
            Self::Ambiguous { .. } => "give NAME@VERSION, or the package's id",
            Self::Busy(_) => "wait for it, or cancel it: banyan library jobs",
            Self::NoSource(_) => "start a node that has an unchanged copy, or have it sent again",
            Self::Changed(_) => "get it again; unchanged files are not downloaded twice",
            Self::DiskFull(_) => "free some disk space and get the package again; the download resumes",
            Self::NotOwned(_) => "move it away and try again",
            Self::NotInstalled(_) => "install it first: banyan library install",
            Self::BadPackage(_) => "the package's author has to fix it",
            Self::Damaged(_) => "repair it with `banyan library get`, or have it sent again; your files are kept",
            Self::BadRoot(_) => "choose an existing folder that you can write to",
            Self::Io(_) => "check the disk and the node's log",
            Self::Cancelled => "try again",
            Self::PusherGone(_) => "banyan library install puts it in place without waiting",
            Self::PushFailed(_) => "`banyan library jobs ID` shows each node's result",
            Self::ProgramFailed(_) => "fix the program; it runs again at each repeat and each start of the node",
            Self::BadSource(_) => "fix that, and send it again",
            Self::NoTarget(_) => "`banyan peers` lists the nodes; --keep-offering waits for others",
            Self::NoLinks => "send it with --copy-links",
            Self::EmptySource(_) => "check that it is mounted; `banyan library remove` on a receiver deletes its copy",
            Self::TimedOut(_) => "send it again; the transfer resumes from what has arrived",
            Self::LeftOut(_) => "the rest is sent; --exclude leaves such paths out without an error",
            Self::ReceiversForgotten(_) => {
                "check that no machine is missing above; `banyan doctor` says what to do with the file"
            }
            Self::NoTransfer(_) => "`banyan transfers` lists them, and `banyan send --standing` makes one",
            Self::NotStanding(_) => "send it again when another node that matches is online",
            Self::KeptByTransfer(_) => "prepare the new revision in another folder, and send that",
            Self::Unavailable => "start the node again with `banyan run`",
        }
    }

    /// The error as the API returns it.
    #[must_use]
    pub fn view(&self) -> ErrorView {
        let (hint, details) = (Some(self.hint().into()), Default::default());
        ErrorView { code: self.code().into(), message: self.to_string(), hint, details }
    }
}

impl From<StoreError> for LibraryError {
    fn from(error: StoreError) -> Self {
        let text = error.to_string();
        match error {
            StoreError::Full(_) => Self::DiskFull(text),
            StoreError::Name(_) => Self::BadPackage(text),
            _ => Self::Io(text),
        }
    }
}

impl From<TransactionError> for LibraryError {
    fn from(error: TransactionError) -> Self {
        use TransactionError as E;
        let text = error.to_string();
        match error {
            E::Busy { .. } | E::OtherDownload { .. } => Self::Busy(text),
            E::NoPackage(_) => Self::NotFound(text),
            E::NotInstalled(name) => Self::NotInstalled(name),
            E::NotOwned(_) | E::Unreadable(_) => Self::NotOwned(text),
            E::ReadOnly(_) => Self::BadRoot(text),
            E::Cancelled => Self::Cancelled,
            E::Store(error) => error.into(),
            E::Broken => Self::Io(text),
            _ => Self::BadPackage(text),
        }
    }
}
