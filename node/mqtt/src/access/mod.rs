//! Who may connect, and what each client may read and write.

mod acl;
mod passwords;

use std::sync::Arc;

use mqtt_proto::v5::ConnectReasonCode as Code;

pub(crate) use self::acl::Rights;
pub use self::{acl::Acl, passwords::Passwords};

/// The error for a line of a password file or ACL file. The file is not used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct LineError {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong with it.
    pub reason: &'static str,
}

/// The settings of access. By default only clients on this machine are admitted, and may do everything.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// The hash of a password that is valid with any user name that `users` does not have.
    pub password: Option<blake3::Hash>,
    /// Users with passwords of their own.
    pub users: Option<Passwords>,
    /// Whether to admit clients that give no user name and no password.
    pub anonymous: bool,
    /// The rights of clients. Without it they may do all that the node may.
    pub acl: Option<Acl>,
}

/// What a client has given as its identity.
#[derive(Debug, Clone, Default)]
pub(crate) struct Login {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) password: Option<bytes::Bytes>,
}

impl Access {
    /// The settings with one `password` for all clients. An empty one counts as none.
    #[must_use]
    pub fn with_password(password: Option<&str>) -> Self {
        let password = password.filter(|password| !password.is_empty());
        Self { password: password.map(|password| blake3::hash(password.as_bytes())), ..Self::default() }
    }

    /// Whether a client needs a password, unless it is admitted as anonymous.
    #[must_use]
    pub const fn has_passwords(&self) -> bool {
        self.password.is_some() || self.users.is_some()
    }

    /// Returns the rights of a client, or the code and the reason of its refusal.
    pub(crate) fn admit(&self, client: &str, login: &Login, is_local: bool) -> Result<Rights, (Code, &'static str)> {
        let (name, given) = (login.user.as_deref(), login.password.as_deref());
        let own = self.users.as_ref().zip(name).and_then(|(users, name)| users.verify(name, given));
        let user = match own {
            Some(true) => name,
            Some(false) => return Err((Code::BadUserNameOrPassword, "its password is wrong or missing")),
            None if !self.has_passwords() && (is_local || self.anonymous) => name,
            None if !self.has_passwords() => {
                let why = "it is on another machine or in a browser, and no password, password file or anonymous access is set";
                return Err((Code::NotAuthorized, why));
            }
            None if self.anonymous && name.is_none_or(str::is_empty) && given.is_none_or(<[u8]>::is_empty) => None,
            // Hashes are compared in constant time. Beside a list of users, the common password proves no name.
            None if given.map(blake3::hash).is_some_and(|given| Some(given) == self.password) => {
                name.filter(|_| self.users.is_none())
            }
            None if self.password.is_some() => {
                return Err((Code::BadUserNameOrPassword, "its password is wrong or missing"));
            }
            None if name.is_none() => return Err((Code::NotAuthorized, "it gives no user name")),
            None => return Err((Code::BadUserNameOrPassword, "its user is not in the password file")),
        };
        Ok(self.acl.as_ref().map_or(Rights::ALL, |acl| acl.rights(client, user)))
    }
}

/// The lines of a file that are neither blank nor comments, trimmed, each with a constructor of its error.
fn lines(text: &str) -> impl Iterator<Item = (&str, impl Fn(&'static str) -> LineError)> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    lines
        .filter(|(text, _)| !text.is_empty() && !text.starts_with('#'))
        .map(|(text, line)| (text, move |reason| LineError { line, reason }))
}
