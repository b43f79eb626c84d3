//! Waiting until a local client has read what was written to it. A named pipe does not tell.

use std::task::{Context, Poll};

use super::local::Stream;

/// The wait of one connection.
#[derive(Debug, Default)]
pub struct Drain {}

impl Drain {
    /// Always ready.
    pub const fn poll(&mut self, _: &Stream, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Ends a wait.
    pub const fn end(&mut self, _: &Stream) {}
}
