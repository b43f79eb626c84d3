//! A *recipient*: one target of a push, and its progress.

use std::time::Instant;

use banyan_gossip::PeerId;
use serde::{Deserialize, Serialize};

use super::audience::Availability;
use crate::{
    changes::{Change, Changes},
    wire::{Place, PushState},
};

/// The reason for which a node without a library refuses.
pub const NO_LIBRARY: &str = "it has no library";
/// The text by which a receiver's reason says that a later transfer has updated its folder.
pub const SUPERSEDED: &str = "has been updated by a newer sending";

/// A target of a push. Only its [`TargetTable`](super::target_table::TargetTable) changes its state.
#[derive(Debug)]
pub struct Recipient {
    pub(super) state: State,
    /// Whether the target has an offer of the present round.
    pub(super) is_attached: bool,
    /// Whether the target waits for a later wave of the present round.
    pub(super) is_queued: bool,
    /// Since when a round has had no stream to the target.
    pub(super) away_since: Option<Instant>,
    /// The target's label, for the time when it is not in the peer table.
    pub label: Option<String>,
    /// The bytes that the target had at the end of its round.
    pub bytes: u64,
    /// The path at which the target stored the package.
    pub place: Option<Place>,
    /// The target's remark on users' files that were renamed.
    pub remark: Option<String>,
    /// What a transfer has done at the target, if the target has told it.
    pub outcome: Option<Outcome>,
}

/// What a transfer has done at one receiver.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// The serial of the transfer.
    pub serial: u32,
    /// The counts.
    pub changes: Changes,
    /// The absolute path of the file or folder.
    pub path: String,
    /// The absolute path of the received folder's top.
    pub top: String,
    /// The node that had made the last transfer to this place.
    pub earlier_sender: Option<PeerId>,
    /// How the on-arrival program has failed, as long as it has yet to succeed.
    pub program_failure: Option<String>,
    /// Of a dry run: the first of the paths that would change.
    pub listed: Vec<(Change, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum State {
    Offered,
    Reported(PushState),
    Lost,
    Misbehaved(String),
}

impl Recipient {
    pub(super) fn new(availability: Availability, label: Option<String>) -> Self {
        let state = match availability {
            Availability::Able => State::Offered,
            Availability::NoLibrary => State::Reported(PushState::Refused(NO_LIBRARY.to_owned())),
            Availability::Gone => State::Lost,
        };
        Self {
            state,
            is_attached: false,
            is_queued: false,
            away_since: None,
            label,
            bytes: 0,
            place: None,
            remark: None,
            outcome: None,
        }
    }

    /// Whether the target has the package or is still expected to get it.
    pub const fn can_succeed(&self) -> bool {
        matches!(self.state, State::Offered | State::Reported(PushState::Fetching | PushState::Ready | PushState::Done))
    }

    /// Whether the target is still expected to get the package.
    pub const fn is_pending(&self) -> bool {
        self.can_succeed() && !self.is_done()
    }

    /// Whether the target could not be asked, or was lost on the way.
    pub fn is_absent(&self) -> bool {
        self.state == State::Lost || self.lacks_library()
    }

    /// Whether the target is offline, or was lost on the way.
    pub fn is_lost(&self) -> bool {
        self.state == State::Lost
    }

    /// Whether the target can take part in the present wave: it has the package, or is being offered it.
    pub const fn is_in_wave(&self) -> bool {
        self.can_succeed() && !self.is_queued
    }

    pub(super) fn lacks_library(&self) -> bool {
        matches!(&self.state, State::Reported(PushState::Refused(reason)) if reason == NO_LIBRARY)
    }

    /// Whether a later transfer has reached the target first.
    pub(super) fn is_superseded(&self) -> bool {
        matches!(&self.state, State::Reported(PushState::Failed(reason)) if reason.contains(SUPERSEDED))
    }

    /// Whether the target takes nothing from this node.
    pub const fn has_refused(&self) -> bool {
        matches!(self.state, State::Reported(PushState::Refused(_)))
    }

    /// Whether the package is in place there.
    pub const fn is_done(&self) -> bool {
        matches!(self.state, State::Reported(PushState::Done))
    }

    /// Whether a transfer is in place there, also if the on-arrival program has failed.
    pub fn has_files(&self) -> bool {
        self.is_done() || self.outcome.as_ref().is_some_and(|outcome| outcome.program_failure.is_some())
    }

    /// Whether the target has all pieces.
    pub const fn is_ready(&self) -> bool {
        matches!(self.state, State::Reported(PushState::Ready | PushState::Done))
    }

    /// The target's state as one word.
    pub fn state_word(&self) -> &'static str {
        match &self.state {
            State::Offered | State::Reported(PushState::Fetching | PushState::Ready) => "pending",
            State::Reported(PushState::Done) => "done",
            State::Reported(PushState::Refused(_)) => "refused",
            State::Reported(PushState::Failed(_)) | State::Misbehaved(_) => "failed",
            State::Lost => "gone",
        }
    }

    /// The reason of a refusal or a failure.
    pub fn reason(&self) -> Option<&String> {
        match &self.state {
            State::Reported(PushState::Refused(reason) | PushState::Failed(reason)) | State::Misbehaved(reason) => {
                Some(reason)
            }
            _ => None,
        }
    }

    /// The path at the target of what was sent, which lies at `inner` in its package.
    pub fn path(&self, inner: &str) -> Option<String> {
        if let Some(outcome) = &self.outcome {
            return Some(outcome.path.clone());
        }
        let place = match &self.place {
            Some(Place::Folder(folder)) if self.is_done() => folder,
            Some(Place::Inbox(file)) if self.is_done() => return Some(file.clone()),
            _ => return None,
        };
        let separator = if place.starts_with('/') { "/" } else { "\\" };
        Some(inner.split_terminator('/').fold(place.to_owned(), |path, name| path + separator + name))
    }

    /// The target's state, with its reason or its path.
    pub fn state_text(&self) -> String {
        match &self.state {
            State::Offered => "asked".to_owned(),
            State::Reported(PushState::Fetching) => "fetching".to_owned(),
            State::Reported(PushState::Ready) => "ready".to_owned(),
            State::Reported(PushState::Done) => match &self.place {
                None => "done".to_owned(),
                Some(Place::Inbox(file)) => format!("done, in its inbox: {file}"),
                Some(Place::Folder(folder)) => format!("done: {folder}"),
            },
            State::Reported(PushState::Refused(reason)) => format!("refused: {reason}"),
            State::Reported(PushState::Failed(reason)) => format!("failed: {reason}"),
            State::Lost => "lost".to_owned(),
            State::Misbehaved(reason) => format!("quarantined: {reason}"),
        }
    }
}
