//! The messages that a command prints while it waits for its node, or for its track.

use super::render::one_line;
use crate::client::Failure;

/// Tells the user, once each, that the node is away and that it is back.
#[derive(Debug, Default)]
pub(super) struct Absence {
    is_away: bool,
    is_silent: bool,
}

impl Absence {
    /// An absence that other code reports.
    pub(super) const fn silent() -> Self {
        Self { is_away: false, is_silent: true }
    }

    pub(super) fn begin(&mut self, failure: &Failure) {
        if !std::mem::replace(&mut self.is_away, true) && !self.is_silent {
            eprintln!("{}; waiting for the node", one_line(&failure.view.message));
        }
    }

    pub(super) const fn is_away(&self) -> bool {
        self.is_away
    }

    pub(super) fn end(&mut self) {
        if std::mem::take(&mut self.is_away) && !self.is_silent {
            eprintln!("the node is back");
        }
    }
}

/// Tells the user, once each, that a standby (a second publisher of a track) waits and that it takes over.
#[derive(Debug, Default)]
pub(super) struct Standby {
    is_waiting: bool,
}

impl Standby {
    pub(super) fn begin(&mut self, failure: &Failure) {
        if !std::mem::replace(&mut self.is_waiting, true) {
            eprintln!("{}; waiting as a standby", one_line(&failure.view.message));
        }
    }

    pub(super) fn end(&mut self) {
        if std::mem::take(&mut self.is_waiting) {
            eprintln!("the standby takes over");
        }
    }
}
