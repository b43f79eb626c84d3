//! How a command fails: printing the error with its hint, and the exit codes and hints for a node that cannot start.

use std::{
    io::{self, Write},
    process::ExitCode,
};

use banyan_api::{http::HttpError, logs, socket::SocketError};
use banyan_system::text::printable_json;

use super::render::one_line;
use crate::{
    BuildError, JoinError,
    client::{Exit, Failure},
    views::View,
};

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl Failure {
    /// Prints the failure on standard error, and returns its exit code. As text, the message and the hint get one line each.
    pub(crate) fn print(self, json: bool) -> Exit {
        let exit = self.exit;
        let text = if json {
            printable_json(&serde_json::to_string(&self.view.enveloped()).expect("an error view has text keys only"))
        } else {
            let hint = self.view.hint.map(|hint| format!("\nhint: {}", one_line(&hint))).unwrap_or_default();
            format!("error: {}{hint}", one_line(&self.view.message))
        };
        // Ignore write errors: there is nowhere else to report them.
        let _ = io::stderr().write_all(logs::error_text(&(text + "\n")).as_bytes());
        exit
    }
}

impl From<HttpError> for Failure {
    fn from(error: HttpError) -> Self {
        Self::new(io_exit(&error.source), error.to_string(), "choose another --http address")
    }
}

impl From<banyan_video::rtmp::RtmpListenError> for Failure {
    fn from(error: banyan_video::rtmp::RtmpListenError) -> Self {
        Self::new(io_exit(&error.source), error.to_string(), "choose another --rtmp address")
    }
}

#[cfg(feature = "mqtt")]
impl From<banyan_broker::MqttListenError> for Failure {
    fn from(error: banyan_broker::MqttListenError) -> Self {
        Self::new(io_exit(&error.source), error.to_string(), "is another broker running? choose another --mqtt address")
    }
}

impl From<SocketError> for Failure {
    fn from(error: SocketError) -> Self {
        let message = error.to_string();
        #[deny(clippy::wildcard_enum_match_arm)]
        match error {
            SocketError::Live(_) => Self::new(
                Exit::Conflict,
                message,
                "stop it first, or choose another --socket or --mesh; a running node takes an invitation by `banyan join`",
            ),
            SocketError::NotASocket(_) => Self::new(Exit::Conflict, message, "remove it, or choose another --socket"),
            SocketError::TooLong(_) => Self::usage(message, "choose a shorter --socket"),
            SocketError::ForeignFolder(_) => Self::new(Exit::Denied, message, "choose another --socket"),
            SocketError::Io { source, .. } => Self::new(io_exit(&source), message, "choose another --socket"),
            _ => Self::internal(message, "see the log"),
        }
    }
}

impl From<BuildError> for Failure {
    fn from(error: BuildError) -> Self {
        let message = error.to_string();
        #[deny(clippy::wildcard_enum_match_arm)]
        match error {
            BuildError::DataDirBusy(_) => {
                Self::new(Exit::Conflict, message, "stop that node first, or choose another --data-dir")
            }
            BuildError::DataDir { source, .. } => {
                #[expect(clippy::wildcard_enum_match_arm, reason = "the system has many kinds of error")]
                let hint = match source.kind() {
                    io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free some space on its disk",
                    io::ErrorKind::PermissionDenied => "the directory must be writable; choose another --data-dir",
                    _ => "choose another --data-dir",
                };
                Self::new(io_exit(&source), message, hint)
            }
            BuildError::KeyFile(error) => {
                let hint = if error.path.as_os_str().as_encoded_bytes().starts_with(b"bnyk") {
                    "that is a key, not a file name: set BANYAN_KEY to it, or write it to a file"
                } else if error.reason.contains("denied") || error.reason.contains("another user") {
                    "make the node's user its owner, or use root and that user's group with mode 640"
                } else {
                    "create one with `banyan key new FILE`, or copy the key file from another node"
                };
                Self::new(Exit::Denied, message, hint)
            }
            BuildError::NoKey(_) => Self::usage(
                message,
                "add --join INVITATION (from `banyan invite` on a member), or --key-file FILE (the same file on all \
                 machines, from `banyan key new FILE`), or --open for a mesh that anyone can join",
            ),
            BuildError::Private(_) => Self::new(
                Exit::Conflict,
                message,
                "leave --open out, or give the open node a --data-dir, a --socket, a --library and a --config of its own",
            ),
            BuildError::Invitation(error) => {
                let exit =
                    if matches!(error, JoinError::Unreachable { .. }) { Exit::Unreachable } else { Exit::Denied };
                Self::new(exit, message, error.hint())
            }
            BuildError::Identity { .. } => Self::new(
                Exit::Integrity,
                message,
                "restore it from a backup, or delete it to give the node a new identity",
            ),
            BuildError::Address { .. } => {
                Self::usage(message, "write /ip4/10.0.0.7/tcp/4001 or, to bootstrap, host:port")
            }
            BuildError::Site(_) => Self::usage(message, "write a name such as --site north"),
            BuildError::Tags(_) => Self::usage(message, "write --tag KEY=VALUE"),
            BuildError::Library { ref reason, .. } if reason.contains("has it open") => {
                Self::new(Exit::Conflict, message, "stop the node that shares it, or choose another folder")
            }
            BuildError::Library { .. } => Self::usage(message, "choose an existing folder that you can write to"),
            BuildError::Listen { ref reason, .. } => {
                let reason = reason.to_lowercase();
                if reason.contains("in use") {
                    Self::new(Exit::Conflict, message, "choose another port, or port 0 for any free one")
                } else if reason.contains("denied") {
                    Self::new(Exit::Denied, message, "choose a port above 1023")
                } else {
                    Self::usage(message, "listen on an address of this machine, for example /ip4/0.0.0.0/tcp/4001")
                }
            }
            _ => Self::internal(message, "see the log"),
        }
    }
}

fn io_exit(error: &io::Error) -> Exit {
    match error.kind() {
        io::ErrorKind::PermissionDenied => Exit::Denied,
        io::ErrorKind::AddrInUse => Exit::Conflict,
        _ => Exit::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_starts_have_their_exit_codes() {
        let listen = |reason: &str| BuildError::Listen { address: "a".to_owned(), reason: reason.to_owned() };
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        let full = io::Error::from(io::ErrorKind::StorageFull);
        let starts = [
            (BuildError::DataDirBusy("x".into()), 7),
            (BuildError::DataDir { path: "x".into(), source: denied }, 5),
            (BuildError::DataDir { path: "x".into(), source: full }, 1),
            (BuildError::Identity { path: "x".into(), reason: "y".to_owned() }, 8),
            (BuildError::Address { address: "x".to_owned(), reason: "y".to_owned() }, 2),
            (listen("Address already in use (os error 98)"), 7),
            (listen("Permission denied (os error 13)"), 5),
            (listen("Cannot assign requested address"), 2),
        ];
        for (error, exit) in starts {
            let failure = Failure::from(error);
            assert_eq!(failure.exit as u8, exit, "{}", failure.view.message);
            assert!(failure.view.hint.is_some_and(|hint| !hint.is_empty()));
        }
        assert_eq!(Failure::from(SocketError::Live("x".into())).exit as u8, 7);
        assert_eq!(Failure::from(SocketError::TooLong("x".into())).exit as u8, 2);
    }
}
