//! Signals that ask the program to end.

use banyan_system::platform::{self, Signal};

use super::{Failure, Outcome};

/// Ctrl-C and similar signals. While this value exists, they no longer end the process.
#[derive(Debug)]
pub(crate) struct Signals(platform::signals::Signals);

impl Signals {
    pub(crate) fn listen() -> Outcome<Self> {
        Self::new(platform::signals::Signals::listen())
    }

    /// For a command that runs for days: `nohup` protects it from the closing of its terminal.
    pub(crate) fn listen_for_end() -> Outcome<Self> {
        Self::new(platform::signals::Signals::listen_for_end())
    }

    fn new(listening: std::io::Result<platform::signals::Signals>) -> Outcome<Self> {
        listening.map(Self).map_err(|error| Failure::bug(format!("cannot listen for signals: {error}")))
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) {
        self.next_kind().await;
    }

    /// Waits for the next signal, and returns its kind. Cancel-safe.
    pub(crate) async fn next_kind(&mut self) -> Signal {
        self.0.next().await
    }
}
