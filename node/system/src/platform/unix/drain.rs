//! Waiting until a local client has read what was written to it.
//!
//! Linux calls a unix socket writable while the unread writes take at most a quarter of its send buffer. With the
//! smallest buffer that is one short write. So the buffer is made small for the wait; reading the queue's length by
//! `ioctl` would need unsafe code.

use std::{
    io,
    task::{Context, Poll, ready},
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;
use tokio::io::Interest;

use super::local::Stream;

/// The wait of one connection.
#[derive(Debug, Default)]
pub struct Drain {
    /// The size of the send buffer before the wait that is under way.
    usual_bytes: Option<usize>,
}

impl Drain {
    /// Ready when the client has read all but one short write, or is gone. Always ready on other systems than Linux.
    pub fn poll(&mut self, stream: &Stream, cx: &mut Context<'_>) -> Poll<()> {
        if !cfg!(target_os = "linux") {
            return Poll::Ready(());
        }
        if self.usual_bytes.is_none() {
            let socket = SockRef::from(stream);
            let Ok(bytes) = socket.send_buffer_size() else { return Poll::Ready(()) };
            self.usual_bytes = Some(bytes);
            let _ = socket.set_send_buffer_size(0);
        }
        while ready!(stream.poll_write_ready(cx)).is_ok() {
            if stream.try_io(Interest::WRITABLE, || check_writable(stream)).is_ok() {
                break;
            }
        }
        self.end(stream);
        Poll::Ready(())
    }

    /// Ends a wait. Call it before each write, which a small buffer would slow down.
    pub fn end(&mut self, stream: &Stream) {
        if let Some(bytes) = self.usual_bytes.take() {
            // Linux reports twice the size that was set.
            let _ = SockRef::from(stream).set_send_buffer_size(bytes / 2);
        }
    }
}

/// Fails with `WouldBlock` unless the socket is writable or closed now. The runtime's cached readiness may be stale.
fn check_writable(stream: &Stream) -> io::Result<()> {
    match poll(&mut [PollFd::new(stream, PollFlags::OUT)], Some(&Timespec::default())) {
        Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}
