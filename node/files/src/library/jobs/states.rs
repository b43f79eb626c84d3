//! The kinds, states and phases of jobs, with their names in the API.

/// The operation that a job performs on a package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Fetches a package.
    Get,
    /// Installs a package.
    Install,
    /// Updates a package.
    Update,
    /// Undoes an installation.
    Uninstall,
    /// Removes a package from this node.
    Remove,
    /// Checks a package's files against their hashes.
    Verify,
    /// Brings a package to other nodes.
    Push,
}

impl Kind {
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Install => "install",
            Self::Update => "update",
            Self::Uninstall => "uninstall",
            Self::Remove => "remove",
            Self::Verify => "verify",
            Self::Push => "push",
        }
    }

    /// The verb that precedes the package's title in a job's note.
    pub(crate) const fn past_tense(self) -> &'static str {
        match self {
            Self::Get => "fetched",
            Self::Install => "installed",
            Self::Update => "updated to",
            Self::Uninstall => "uninstalled",
            Self::Remove => "removed",
            Self::Verify => "verified",
            Self::Push => "pushed",
        }
    }
}

/// How far a job has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Running,
    /// It can do nothing until a peer appears or acts.
    Waiting,
    Done,
    Failed,
    Cancelled,
}

/// What a job is doing, or did last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Manifest,
    Checking,
    Fetching,
    /// A pushed package is fully fetched, and waits for the other targets of the push.
    Holding,
    Unpacking,
    Committing,
    /// The on-arrival program runs.
    Program,
    Removing,
    Pushing,
}

impl State {
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

impl Phase {
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Manifest => "manifest",
            Self::Checking => "checking",
            Self::Fetching => "fetching",
            Self::Holding => "holding",
            Self::Unpacking => "unpacking",
            Self::Committing => "committing",
            Self::Program => "running its --library-on-arrival program",
            Self::Removing => "removing",
            Self::Pushing => "pushing",
        }
    }
}
