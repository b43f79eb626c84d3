//! Who may connect, and what each client may read and write.

mod acl;
mod passwords;

use std::{net::SocketAddr, sync::Arc};

use banyan_topics::{Packer, Unpacker};
use mqtt_proto::v5::ConnectReasonCode as Code;

pub(crate) use self::acl::Rights;
pub use self::{acl::Acl, passwords::Passwords};

/// Where a connection comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// The client's address.
    pub address: SocketAddr,
    /// The name of the transport, for people.
    pub transport: &'static str,
    /// Whether the client is a program of the node's user or of root, on loopback. Without a password only those are admitted.
    pub is_owner: bool,
    /// What the port does not check.
    pub exemptions: Exemptions,
}

/// What one port does not check, although the others do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exemptions {
    /// It admits clients without a user name.
    pub anonymous: bool,
    /// It admits every client, as one without a user name.
    pub no_password: bool,
    /// Its clients may read and write all topics.
    pub no_acl: bool,
}

impl Exemptions {
    /// Those of a port that checks everything.
    pub const NONE: Self = Self { anonymous: false, no_password: false, no_acl: false };

    /// Whether the port admits clients without a user name.
    #[must_use]
    pub const fn admits_nameless(self) -> bool {
        self.anonymous || self.no_password
    }
}

/// The error for a line of a password file or ACL file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct LineError {
    /// The number of the line, from 1.
    pub line: usize,
    /// What is wrong with it.
    pub reason: &'static str,
}

/// The settings of access. By default only the node's owner is admitted, and may do everything.
#[derive(Debug, Clone, Default)]
pub struct Access {
    /// The hash of a password that is valid with any user name that `users` does not have.
    pub password: Option<blake3::Hash>,
    /// Users with passwords of their own.
    pub users: Option<Passwords>,
    /// Whether to admit clients that give no user name and no password.
    pub anonymous: bool,
    /// Whether some port admits them although `anonymous` is not set; see [`Exemptions`].
    pub has_anonymous_port: bool,
    /// The rights of clients. Without it they may do all that the node may.
    pub acl: Option<Acl>,
}

/// What a client has given as its identity.
#[derive(Debug, Clone, Default)]
pub(crate) struct Login {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) password: Option<bytes::Bytes>,
}

/// The user whose rights a client has. A session keeps it, so that the rights follow the files while the client is away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum User {
    /// The session has no user yet, or was stored without one; see [`legacy`](crate::legacy).
    Unknown,
    /// The client has proved no name.
    Nameless,
    Named(Arc<str>),
    /// The client has come by a port for which the ACL does not hold.
    Unrestricted,
}

impl User {
    pub(crate) fn pack(&self, out: &mut Packer) {
        match self {
            Self::Nameless => out.number(0_u8),
            Self::Named(name) => out.number(1_u8).bytes(&**name),
            Self::Unknown => out.number(2_u8),
            Self::Unrestricted => out.number(3_u8),
        };
    }

    /// Reads what [`User::pack`] has written.
    pub(crate) fn unpack(input: &mut Unpacker<'_>) -> Option<Self> {
        match input.number::<u8>()? {
            0 => Some(Self::Nameless),
            1 => Some(Self::Named(input.text()?.into())),
            3 => Some(Self::Unrestricted),
            _ => Some(Self::Unknown),
        }
    }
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

    /// Returns the user of a client, or the code and the reason of its refusal.
    pub(crate) fn admit(&self, login: &Login, origin: Origin) -> Result<User, (Code, &'static str)> {
        let user = if origin.exemptions.no_password { User::Nameless } else { self.identify(login, origin)? };
        Ok(if origin.exemptions.no_acl { User::Unrestricted } else { user })
    }

    fn identify(&self, login: &Login, origin: Origin) -> Result<User, (Code, &'static str)> {
        let anonymous = self.anonymous || origin.exemptions.anonymous;
        let (name, given) = (login.user.as_deref(), login.password.as_deref());
        let own = self.users.as_ref().zip(name).and_then(|(users, name)| users.verify(name, given));
        let user = match own {
            Some(true) => name,
            Some(false) => return Err((Code::BadUserNameOrPassword, "its password is wrong or missing")),
            None if !self.has_passwords() && (origin.is_owner || anonymous) => name,
            None if !self.has_passwords() => {
                let why = "it is not the node's own user on loopback, and no password, password file or anonymous access is set";
                return Err((Code::NotAuthorized, why));
            }
            None if anonymous && name.is_none_or(str::is_empty) && given.is_none_or(<[u8]>::is_empty) => None,
            // Hashes are compared in constant time. Beside a list of users, the common password proves no name.
            None if given.map(blake3::hash).is_some_and(|given| Some(given) == self.password) => {
                if self.users.is_none() { name } else { None }
            }
            None if self.password.is_some() => {
                return Err((Code::BadUserNameOrPassword, "its password is wrong or missing"));
            }
            None if name.is_none() => return Err((Code::NotAuthorized, "it gives no user name")),
            None => return Err((Code::BadUserNameOrPassword, "its user is not in the password file")),
        };
        Ok(user.map_or(User::Nameless, |name| User::Named(name.into())))
    }

    /// The present rights of `client` as `user`. A user that could not connect any more has none.
    pub(crate) fn rights(&self, client: &str, user: &User) -> Rights {
        let name = match (user, &self.users) {
            // An unknown user's messages are all kept. The queue is checked when the client is back.
            (User::Unknown | User::Unrestricted, _) => return Rights::All,
            (User::Named(name), Some(users)) if !users.contains(name) => return Rights::none(),
            (User::Nameless, Some(_)) if !self.anonymous && !self.has_anonymous_port && self.password.is_none() => {
                return Rights::none();
            }
            (User::Named(name), _) => Some(&**name),
            (User::Nameless, _) => None,
        };
        self.acl.as_ref().map_or(Rights::All, |acl| acl.rights(client, name))
    }
}

/// The lines of a file that are neither blank nor comments, trimmed, each with a constructor of its error.
fn lines(text: &str) -> impl Iterator<Item = (&str, impl Fn(&'static str) -> LineError)> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
    lines
        .filter(|(text, _)| !text.is_empty() && !text.starts_with('#'))
        .map(|(text, line)| (text, move |reason| LineError { line, reason }))
}
