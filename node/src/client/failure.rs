//! The error type of requests and commands, and their exit codes.

use std::{io, path::Path};

use banyan_proto::relay::history::Fault;

use crate::views::ErrorView;

/// The class of a failure. Its number is the process's exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    Ok = 0,
    Internal = 1,
    Usage = 2,
    NotFound = 3,
    Unreachable = 4,
    Denied = 5,
    Timeout = 6,
    Conflict = 7,
    Integrity = 8,
    Partial = 9,
    Degraded = 10,
}

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) view: ErrorView,
}

/// The result of a command.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>, hint: impl Into<String>) -> Self {
        let code = match exit {
            Exit::Ok => "ok",
            Exit::Internal => "internal",
            Exit::Usage => "usage",
            Exit::NotFound => "not_found",
            Exit::Unreachable => "unreachable",
            Exit::Denied => "denied",
            Exit::Timeout => "timeout",
            Exit::Conflict => "conflict",
            Exit::Integrity => "integrity",
            Exit::Partial => "partial",
            Exit::Degraded => "degraded",
        };
        let view = ErrorView {
            code: code.to_owned(),
            message: message.into(),
            hint: Some(hint.into()),
            details: Default::default(),
        };
        Self { exit, view }
    }

    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message, hint)
    }

    pub(crate) fn internal(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(Exit::Internal, message, hint)
    }

    /// A failure that should be impossible.
    pub(crate) fn bug(message: impl Into<String>) -> Self {
        Self::internal(message, "this is a bug; please report it")
    }

    /// A response that this version of the program cannot understand.
    pub(crate) fn incompatible(message: impl Into<String>) -> Self {
        Self::internal(message, "use the same version of banyan for both")
    }

    /// The same failure with another hint.
    pub(crate) fn with_hint(mut self, hint: &str) -> Self {
        self.view.hint = Some(hint.to_owned());
        self
    }

    /// The same failure, with `context` and a colon before its message.
    pub(crate) fn context(mut self, context: &str) -> Self {
        self.view.message = format!("{context}: {}", self.view.message);
        self
    }

    /// What the failure means to a publisher that may try again.
    pub(crate) fn fault(&self) -> Fault {
        Fault::of_code(&self.view.code)
    }
}

/// Maps the node's error response to an exit code.
impl From<ErrorView> for Failure {
    fn from(view: ErrorView) -> Self {
        let exit = match view.code.as_str() {
            "invalid_name" | "invalid_argument" | "object_too_large" | "ambiguous" | "bad_root" | "unplayable" => {
                Exit::Usage
            }
            "unknown_track" | "unknown_peer" | "not_found" | "no_source" | "changed" | "no_library" => Exit::NotFound,
            "shutting_down" | "too_many_connections" | "unavailable" | "not_joined" => Exit::Unreachable,
            "already_published" | "conflict" | "taken_over" | "too_many_tracks" | "too_many_events" | "busy"
            | "not_installed" | "not_owned" | "not_configurable" => Exit::Conflict,
            "denied" | "forbidden" => Exit::Denied,
            "timeout" => Exit::Timeout,
            "truncated" | "bad_package" => Exit::Integrity,
            "partial" | "disk_full" | "cancelled" | "push_failed" | "pusher_gone" => Exit::Partial,
            _ => Exit::Internal,
        };
        Self { exit, view }
    }
}

/// The failure of a write to standard output.
pub(crate) fn cannot_print(error: &io::Error) -> Failure {
    Failure::internal(format!("cannot write to standard output: {error}"), "what was written is incomplete")
}

/// The failure for a path that cannot be used as `what`.
pub(crate) fn cannot_use(path: &Path, what: &str, error: &io::Error) -> Failure {
    let exit = match error.kind() {
        io::ErrorKind::NotFound => Exit::NotFound,
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Exit::Denied,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Exit::Internal,
        _ => Exit::Usage,
    };
    Failure::new(
        exit,
        format!("cannot use {} as {what}: {error}", path.display()),
        "check the path, its permissions and the disk",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(code: &str) -> u8 {
        let view = ErrorView { code: code.to_owned(), message: String::new(), hint: None, details: Default::default() };
        Failure::from(view).exit as u8
    }

    #[test]
    fn answers_of_the_node_have_their_exit_codes() {
        let codes = [
            ("invalid_name", 2),
            ("unknown_track", 3),
            ("shutting_down", 4),
            ("already_published", 7),
            ("truncated", 8),
            ("not_found", 3),
            ("not_installed", 7),
            ("bad_package", 8),
            ("disk_full", 9),
            ("from the future", 1),
        ];
        for (code, exit) in codes {
            assert_eq!(answered(code), exit, "{code}");
        }
    }
}
