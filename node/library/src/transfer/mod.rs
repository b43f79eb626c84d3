//! The sans-IO state machines of a *transfer*, which `banyan send` makes of a file or folder, and the subjects of jobs
//! and offers.
//!
//! A subject is a transfer or an author's package. Both travel in the same pieces. [`title`] says how a transfer is named
//! where a package's title is expected.
//!
//! The sender chooses its [`audience`], and serves it in [`rounds`]; its [`target_table`] has the state of each [`recipient`].
//! [`receiver_state`] is the receiver's state machine, and a [`summary`] tells other nodes what a receiver holds.

pub(crate) mod audience;
pub(crate) mod limit;
pub(crate) mod receiver_state;
pub(crate) mod recipient;
pub(crate) mod rounds;
pub(crate) mod summary;
pub(crate) mod target_table;
#[cfg(test)]
mod tests;
pub(crate) mod title;

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use crate::version_file::Title;

/// Number of characters at the end of a peer id that name a sender, as in the tables of the command line.
const SENDER_CHARS: usize = 8;

/// What a job or an offer is about, whatever its content is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A version of an author's package.
    Package(Title),
    /// A file or folder that a node sends.
    Transfer(TransferName),
}

/// The name and the sender that identify a transfer. It has no versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferName {
    /// The name of the file or folder.
    pub name: String,
    /// The node that sends it.
    pub sender: Sender,
    /// Whether the receivers only report what would change.
    pub is_dry_run: bool,
}

/// The node that has sent something, by the end of its id. This guards against accidents, not against malicious peers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sender(pub(crate) String);

impl Subject {
    /// The name and the sender, if this is a transfer.
    #[must_use]
    pub const fn transfer(&self) -> Option<&TransferName> {
        match self {
            Self::Package(_) => None,
            Self::Transfer(transfer) => Some(transfer),
        }
    }

    /// Whether `other` is this, or another version of this package.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Package(one), Self::Package(other)) => one.name == other.name,
            _ => self == other,
        }
    }
}

impl Sender {
    /// The sender that is the node `peer`.
    #[must_use]
    pub fn of_peer(peer: PeerId) -> Self {
        let id = peer.to_string();
        Self(id.chars().skip(id.len().saturating_sub(SENDER_CHARS)).collect())
    }
}
