//! Platform-specific code. `unix/` and `windows/` have the same modules with the same functions, so the rest of the
//! program is independent of the operating system.
//!
//! | module | content |
//! |---|---|
//! | `console` | standard input and output, colours |
//! | `drain` | whether a local client has read what was written to it |
//! | `files` | owner-only files, atomic replacement, free disk space, reading at an offset |
//! | `folders` | where settings and state are kept |
//! | `local` | the local API's listener and its client |
//! | `network` | options of sockets, the machine's names and interfaces |
//! | `process` | resource use and limits; child processes |
//! | `signals` | the signals that stop the program |
//! | `supervisor` | notifications to a service manager such as systemd |
//! | `users` | the users of this machine |

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::{
    io,
    path::{Path, PathBuf},
};

#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;

/// Why the socket of the local API could not be opened. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SocketError {
    /// Another node is listening on the path.
    #[error("a node already answers on {}", .0.display())]
    Live(PathBuf),
    /// The path exists, but is not a socket.
    #[error("{} exists and is not a socket", .0.display())]
    NotASocket(PathBuf),
    /// The path is too long for a socket address.
    #[error("the path of the socket has {} bytes, at most {} are possible: {}", .0.as_os_str().len(), local::PATH_BYTES_MAX, .0.display())]
    TooLong(PathBuf),
    /// The socket's folder belongs to another user.
    #[error("the folder {} belongs to another user", .0.display())]
    ForeignFolder(PathBuf),
    /// The operating system reported an error.
    #[error("cannot open the socket {}: {source}", .path.display())]
    Io {
        /// The path at fault.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// Checks that `path` is short enough for a socket address.
///
/// # Errors
/// [`SocketError::TooLong`].
pub fn check_length(path: &Path) -> Result<(), SocketError> {
    if path.as_os_str().len() > local::PATH_BYTES_MAX {
        return Err(SocketError::TooLong(path.to_owned()));
    }
    Ok(())
}

/// Waits for the next connection to `socket`.
pub async fn accept(socket: &local::Socket) -> io::Result<local::Stream> {
    socket.accept().await
}

/// The parts of a file's metadata that not every system has. Each is 0 on the others.
#[derive(Debug, Clone, Copy, Default)]
pub struct Identity {
    /// The permission bits, with the sticky bit.
    pub mode: u32,
    /// The device that holds the file.
    pub device: u64,
    /// The file's number on its device.
    pub inode: u64,
    /// The number of names that the file has.
    pub names: u64,
    /// The last change of the content or the metadata, in nanoseconds since 1970.
    pub changed_ns: i64,
    /// The bytes by which the file takes less room than its size, as its holes do.
    pub hole_bytes: u64,
}

/// A signal to the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// A request to end, from Ctrl-C, or on Windows also from a supervisor.
    End,
    /// SIGTERM: a request to end from `kill` or a supervisor.
    Terminate,
    /// SIGHUP: either the terminal was closed, or the settings should be reloaded.
    Hangup,
}

/// The link type of a network interface, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Medium {
    /// A cable.
    Wired,
    /// Wi-Fi or the like.
    Wireless,
    /// A VPN or the like, over some other interface.
    Tunnel,
}
