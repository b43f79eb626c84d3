//! Ctrl-C and Ctrl-Break, the closing of the console, and the system's shutdown.

use std::io;

use tokio::signal::windows::{
    CtrlBreak, CtrlC, CtrlClose, CtrlShutdown, ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown,
};

use crate::platform::Signal;

/// Signal handlers. While they exist, the signals do not end the process, except that Windows ends it 5 s after its
/// console closes.
#[derive(Debug)]
pub struct Signals {
    interrupt: CtrlC,
    r#break: CtrlBreak,
    close: CtrlClose,
    shutdown: CtrlShutdown,
}

impl Signals {
    /// Begins to catch the signals.
    pub fn listen() -> io::Result<Self> {
        Ok(Self { interrupt: ctrl_c()?, r#break: ctrl_break()?, close: ctrl_close()?, shutdown: ctrl_shutdown()? })
    }

    /// The same as [`Signals::listen`]: Windows has no SIGHUP.
    pub fn listen_for_end() -> io::Result<Self> {
        Self::listen()
    }

    /// Waits for the next signal. Cancel-safe.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.r#break.recv() => {}
            _ = self.close.recv() => {}
            _ = self.shutdown.recv() => {}
        }
        Signal::End
    }
}
