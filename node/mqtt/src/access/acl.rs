//! The ACL file of mosquitto.
//!
//! `topic ACCESS FILTER` applies to the user of the last `user NAME` line, or before the first to clients without a user.
//! `pattern ACCESS FILTER` applies to all clients, with `%c` for the client id and `%u` for the user.

use std::{collections::BTreeMap, sync::Arc};

use banyan_topics::{Filter, Scope, Topic};

use super::{LineError, lines};

/// The rights of all users.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Acl {
    users: BTreeMap<Option<String>, Vec<(Grant, Filter)>>,
    patterns: Vec<(Grant, Filter)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Grant {
    Read,
    Write,
    ReadWrite,
    Deny,
}

/// The rights of one client.
#[derive(Debug, Clone)]
pub(crate) enum Rights {
    All,
    Limited { read: Arc<Scope>, write: Scope },
}

impl Acl {
    /// Reads the text of an ACL file.
    ///
    /// # Errors
    /// [`LineError`].
    pub fn parse(text: &str) -> Result<Self, LineError> {
        let (mut acl, mut user) = (Self::default(), None);
        for (line, error) in lines(text) {
            match first_word(line) {
                ("user" | "topic" | "pattern", "") => return Err(error("a name or a topic is missing")),
                ("user", name) => user = Some(name.to_owned()),
                ("topic", rest) => acl.users.entry(user.clone()).or_default().push(entry(rest).map_err(error)?),
                ("pattern", rest) => acl.patterns.push(entry(rest).map_err(error)?),
                _ => return Err(error("a line begins with user, topic or pattern")),
            }
        }
        Ok(acl)
    }

    pub(super) fn rights(&self, client: &str, user: Option<&str>) -> Rights {
        let mut entries = self.users.get(&user.map(str::to_owned)).cloned().unwrap_or_default();
        // As in mosquitto, a wildcard in either name forfeits all patterns, also those without that name.
        let has_wildcard = client.contains(['+', '#']) || user.is_some_and(|user| user.contains(['+', '#']));
        for (grant, pattern) in &self.patterns {
            if (has_wildcard && *grant != Grant::Deny) || (user.is_none() && pattern.as_str().contains("%u")) {
                continue;
            }
            // A name with a slash would grant the topics of others, but a denial may reach further.
            let barred: &[char] = if *grant == Grant::Deny { &['+', '#'] } else { &['+', '#', '/'] };
            match fill(pattern.as_str(), client, user.unwrap_or_default(), barred) {
                Some(filter) => entries.push((*grant, filter)),
                // A name that cannot be filled in must not be a way around a denial.
                None if *grant == Grant::Deny => return Rights::none(),
                None => {}
            }
        }
        Rights::of(entries)
    }
}

impl Rights {
    pub(crate) fn none() -> Self {
        Self::of(Vec::new())
    }

    fn of(entries: Vec<(Grant, Filter)>) -> Self {
        let mut read = Scope::default();
        let mut write = Scope::default();
        for (grant, filter) in entries {
            match grant {
                Grant::Read => read.allowed.push(filter),
                Grant::Write => write.allowed.push(filter),
                Grant::ReadWrite => {
                    read.allowed.push(filter.clone());
                    write.allowed.push(filter);
                }
                Grant::Deny => {
                    read.denied.push(filter.clone());
                    write.denied.push(filter);
                }
            }
        }
        Self::Limited { read: Arc::new(read), write }
    }

    /// The topics that the client may read; `None` stands for all.
    pub(crate) fn read_scope(&self) -> Option<Arc<Scope>> {
        match self {
            Self::All => None,
            Self::Limited { read, .. } => Some(Arc::clone(read)),
        }
    }

    pub(crate) fn may_read(&self, topic: &Topic) -> bool {
        match self {
            _ if topic.is_record() => false,
            Self::All => true,
            Self::Limited { read, .. } => read.contains(topic),
        }
    }

    /// Whether some topic of `filter` may be readable. A denial is not considered.
    pub(crate) fn may_read_some(&self, filter: &str) -> bool {
        let Self::Limited { read, .. } = self else { return true };
        read.allowed.iter().any(|own| {
            let levels = own.as_str().split('/').zip(filter.split('/'));
            levels.take_while(|(a, b)| *a != "#" && *b != "#").all(|(a, b)| a == b || a == "+" || b == "+")
        })
    }

    /// Whether the client may write `topic`. Below `$SYS` only bridges write, to say whether they are connected.
    pub(crate) fn may_write(&self, topic: &Topic) -> bool {
        let is_status =
            topic.as_str().strip_prefix("$SYS/").is_some_and(|rest| !rest.starts_with("broker/connection/"));
        match self {
            _ if is_status || topic.is_record() => false,
            Self::All => true,
            Self::Limited { write, .. } => write.contains(topic),
        }
    }
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

fn entry(text: &str) -> Result<(Grant, Filter), &'static str> {
    let (grant, filter) = match first_word(text) {
        (filter, "") => (Grant::ReadWrite, filter),
        ("read", filter) => (Grant::Read, filter),
        ("write", filter) => (Grant::Write, filter),
        ("readwrite", filter) => (Grant::ReadWrite, filter),
        ("deny", filter) => (Grant::Deny, filter),
        _ => return Err("the access is read, write, readwrite or deny"),
    };
    Ok((grant, Filter::new(filter).map_err(|_| "the topic is not a valid filter")?))
}

/// Fills in a pattern. Returns `None` if a name that it needs has a `barred` character.
fn fill(pattern: &str, client: &str, user: &str, barred: &[char]) -> Option<Filter> {
    let is_unfit = |mark, name: &str| pattern.contains(mark) && name.contains(barred);
    if is_unfit("%c", client) || is_unfit("%u", user) {
        return None;
    }
    let parts: Vec<String> = pattern.split("%c").map(|part| part.replace("%u", user)).collect();
    Filter::new(&parts.join(client)).ok()
}
