//! SIGINT, SIGTERM and SIGHUP.

use std::io;

use tokio::signal::unix::{self, SignalKind, signal};

use crate::platform::Signal;

/// Signal handlers. While they exist, the signals do not end the process.
#[derive(Debug)]
pub struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: Option<unix::Signal>,
}

impl Signals {
    /// Begins to catch the signals.
    pub fn listen() -> io::Result<Self> {
        Ok(Self { hangup: Some(signal(SignalKind::hangup())?), ..Self::listen_for_end()? })
    }

    /// As [`Signals::listen`], but SIGHUP keeps its effect: it ends the process, except under `nohup`.
    pub fn listen_for_end() -> io::Result<Self> {
        // With a handler, a write beyond `ulimit -f` fails as on a full disk. Tokio keeps the handler until the process ends.
        drop(signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?);
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: None,
        })
    }

    /// Waits for the next signal. Cancel-safe.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::End,
            _ = self.terminate.recv() => Signal::Terminate,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => Signal::Hangup,
        }
    }
}
