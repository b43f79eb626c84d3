//! A stub: Windows services are not supported, so there is no supervisor to notify.

use std::time::Duration;

/// A supervisor that does nothing.
#[derive(Debug)]
pub struct Supervisor;

impl Supervisor {
    /// The supervisor, which is never there.
    pub const fn from_environment() -> Self {
        Self
    }

    /// Does nothing.
    pub const fn tell(&self, _state: &str) {}

    /// Always `None`.
    pub const fn watchdog(&self) -> Option<Duration> {
        None
    }
}

/// Whether standard error is the systemd journal. Always `false` on Windows.
pub const fn is_journal() -> bool {
    false
}
