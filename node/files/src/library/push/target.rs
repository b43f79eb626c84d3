//! One target of a push, and how far it has come.

use std::time::Instant;

use banyan_library::{
    unstable::{Place, REFUSAL_PREFIX},
    wire::PushState,
};
use tokio::sync::mpsc;

use crate::library::{
    pushed::NO_LIBRARY,
    receiving::Outcome,
    source::Command,
    targets::{Absence, Absent},
};

#[derive(Debug)]
pub(super) struct Target {
    /// `None` unless the target takes part in the present round.
    pub(super) commands: Option<mpsc::Sender<Command>>,
    pub(super) state: State,
    /// Since when there has been no stream to the target; `None` while it is connected.
    pub(super) away_since: Option<Instant>,
    /// The target's label, for the time when it is not in the peer table.
    pub(super) label: Option<String>,
    /// The bytes that the target had at the end of its round.
    pub(super) bytes: u64,
    /// The path at which the target stored the package.
    pub(super) place: Option<Place>,
    /// The target's remark on files that had to make way.
    pub(super) remark: Option<String>,
    /// What a sending has done at the target, if the target has told it.
    pub(super) outcome: Option<Outcome>,
    /// Set if the target of a sending cannot guard its files: what the user has to know of that.
    pub(super) caveat: Option<&'static str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum State {
    Offered,
    Reported(PushState),
    Lost,
    Misbehaved(String),
}

impl State {
    pub(super) fn no_library() -> Self {
        Self::Reported(PushState::Refused(NO_LIBRARY.to_owned()))
    }
}

impl Target {
    pub(super) fn new(state: State, label: Option<String>) -> Self {
        Self {
            commands: None,
            state,
            away_since: Some(Instant::now()),
            label,
            bytes: 0,
            place: None,
            remark: None,
            outcome: None,
            caveat: None,
        }
    }

    pub(super) fn absent(Absent { label, why, .. }: Absent) -> Self {
        Self::new(if why == Absence::NoLibrary { State::no_library() } else { State::Lost }, label)
    }

    /// Whether the target has the package or is still expected to get it.
    pub(super) const fn can_succeed(&self) -> bool {
        matches!(self.state, State::Offered | State::Reported(PushState::Fetching | PushState::Ready | PushState::Done))
    }

    /// Whether the target is still expected to get the package.
    pub(super) const fn is_pending(&self) -> bool {
        self.can_succeed() && !self.is_done()
    }

    /// Whether the target could not be asked, or was lost on the way.
    pub(super) fn is_absent(&self) -> bool {
        self.state == State::Lost || self.state == State::no_library()
    }

    pub(super) const fn has_refused(&self) -> bool {
        matches!(self.state, State::Reported(PushState::Refused(_)))
    }

    /// Whether a sending was refused because of what it would remove. That travels as a failure: the target takes other
    /// things, and older senders would advise `--library-accept`.
    pub(super) fn needs_delete(&self) -> bool {
        matches!(&self.state, State::Reported(PushState::Failed(reason)) if reason.starts_with(REFUSAL_PREFIX))
    }

    pub(super) const fn is_done(&self) -> bool {
        matches!(self.state, State::Reported(PushState::Done))
    }

    pub(super) const fn is_ready(&self) -> bool {
        matches!(self.state, State::Reported(PushState::Ready | PushState::Done))
    }

    /// The target's state as one word.
    pub(super) fn state_word(&self) -> &'static str {
        match &self.state {
            State::Offered | State::Reported(PushState::Fetching | PushState::Ready) => "pending",
            State::Reported(PushState::Done) => "done",
            State::Reported(PushState::Refused(_)) => "refused",
            State::Reported(PushState::Failed(_)) if self.needs_delete() => "refused",
            State::Reported(PushState::Failed(_)) | State::Misbehaved(_) => "failed",
            State::Lost => "gone",
        }
    }

    /// The reason of a refusal or a failure.
    pub(super) fn reason(&self) -> Option<&String> {
        match &self.state {
            State::Reported(PushState::Refused(reason) | PushState::Failed(reason)) | State::Misbehaved(reason) => {
                Some(reason)
            }
            _ => None,
        }
    }

    /// The path at the target of what was sent, which lies at `inner` in its package.
    pub(super) fn path(&self, inner: &str) -> Option<String> {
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

    pub(super) fn state_text(&self) -> String {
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
            State::Reported(PushState::Failed(reason)) if self.needs_delete() => format!("refused: {reason}"),
            State::Reported(PushState::Failed(reason)) => format!("failed: {reason}"),
            State::Lost => "lost".to_owned(),
            State::Misbehaved(reason) => format!("quarantined: {reason}"),
        }
    }

    pub(super) fn send_command(&self, command: Command) {
        if let Some(commands) = &self.commands {
            // A failed send means that the target is unreachable.
            let _ = commands.try_send(command);
        }
    }
}
