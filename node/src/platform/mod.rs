//! What differs between systems. `unix/` and `windows/` have the same modules with the same functions; the rest of the
//! program does not ask which system it runs on.
//!
//! | module | what |
//! |---|---|
//! | `console` | standard input and output, colours |
//! | `files` | files that only their owner may read, how they are replaced, room on disks |
//! | `folders` | where settings and state are kept |
//! | `local` | the local API's listener and its client |
//! | `network` | options of sockets, the machine's names and interfaces |
//! | `process` | what a process costs and may have; child processes |
//! | `signals` | what asks the program to end |
//! | `supervisor` | who started the program and wants to hear of it |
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
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// Why the local API was not opened; nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SocketError {
    /// Another node answers there.
    #[error("a node already answers on {}", .0.display())]
    Live(PathBuf),
    /// There is a file that is no socket.
    #[error("{} exists and is not a socket", .0.display())]
    NotASocket(PathBuf),
    /// The path does not fit a socket address.
    #[error("the path of the socket has {} bytes, at most {} are possible: {}", .0.as_os_str().len(), local::PATH_BYTES_MAX, .0.display())]
    TooLong(PathBuf),
    /// The folder belongs to somebody else.
    #[error("the folder {} belongs to another user", .0.display())]
    ForeignFolder(PathBuf),
    /// The system refused.
    #[error("cannot open the socket {}: {source}", .path.display())]
    Io {
        /// The path at fault.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// Whether a socket can be at this path.
///
/// # Errors
/// [`SocketError::TooLong`].
pub fn check_length(path: &Path) -> Result<(), SocketError> {
    if path.as_os_str().len() > local::PATH_BYTES_MAX {
        return Err(SocketError::TooLong(path.to_owned()));
    }
    Ok(())
}

/// A signal to the program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    /// A request to end, from Ctrl-C or a supervisor.
    End,
    /// The terminal was closed. Without a terminal: a request to reload the settings.
    Hangup,
}

/// How an interface carries packets, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Medium {
    Wired,
    Wireless,
    /// A VPN or the like, over some other interface.
    Tunnel,
}
