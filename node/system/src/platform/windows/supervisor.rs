//! A stub: Windows services are not supported, so there is no supervisor to notify.

use std::time::Duration;

/// A supervisor that does nothing.
#[derive(Debug)]
pub(crate) struct Supervisor;

impl Supervisor {
    pub(crate) const fn from_environment() -> Self {
        Self
    }

    pub(crate) const fn tell(&self, _state: &str) {}

    pub(crate) const fn watchdog(&self) -> Option<Duration> {
        None
    }
}

/// Whether standard error is the systemd journal. Always `false` on Windows.
pub(crate) const fn is_journal() -> bool {
    false
}
