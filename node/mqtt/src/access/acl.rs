//! The ACL file of mosquitto.
//!
//! `topic ACCESS FILTER` applies to the user of the last `user NAME` line, or before the first to clients without a user.
//! `pattern ACCESS FILTER` applies to all clients, with `%c` for the client id and `%u` for the user.

use std::collections::BTreeMap;

use banyan_topics::{Filter, Topic};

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

/// The rights of one client; `None` stands for all.
#[derive(Debug, Clone)]
pub(crate) struct Rights(Option<Vec<(Grant, Filter)>>);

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
        let patterns = self.patterns.iter().filter(|(_, pattern)| user.is_some() || !pattern.as_str().contains("%u"));
        for (grant, pattern) in patterns {
            match fill(pattern.as_str(), client, user.unwrap_or_default()) {
                Some(filter) => entries.push((*grant, filter)),
                // A name that cannot be filled in must not be a way around a denial.
                None if *grant == Grant::Deny => return Rights(Some(Vec::new())),
                None => {}
            }
        }
        Rights(Some(entries))
    }
}

impl Rights {
    pub(crate) const ALL: Self = Self(None);

    pub(crate) fn may_read(&self, topic: &Topic) -> bool {
        self.allows(Grant::Read, topic)
    }

    /// Whether some topic of `filter` may be readable. A denial is not considered.
    pub(crate) fn may_read_some(&self, filter: &str) -> bool {
        let overlaps = |own: &Filter| {
            let levels = own.as_str().split('/').zip(filter.split('/'));
            levels.take_while(|(a, b)| *a != "#" && *b != "#").all(|(a, b)| a == b || a == "+" || b == "+")
        };
        let reads = |(grant, own): &(Grant, Filter)| matches!(grant, Grant::Read | Grant::ReadWrite) && overlaps(own);
        self.0.as_ref().is_none_or(|entries| entries.iter().any(reads))
    }

    pub(crate) fn may_write(&self, topic: &Topic) -> bool {
        self.allows(Grant::Write, topic)
    }

    fn allows(&self, wanted: Grant, topic: &Topic) -> bool {
        let Some(entries) = &self.0 else { return !topic.is_record() };
        let grants = || entries.iter().filter(|(_, filter)| filter.matches(topic)).map(|(grant, _)| *grant);
        !topic.is_record()
            && grants().any(|grant| grant == wanted || grant == Grant::ReadWrite)
            && grants().all(|grant| grant != Grant::Deny)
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
    Ok((grant, Filter::new(filter).map_err(|_| "the topic is no valid filter")?))
}

/// Fills in a pattern. Returns `None` if a name would add levels or wildcards, and so reach the topics of others.
fn fill(pattern: &str, client: &str, user: &str) -> Option<Filter> {
    let is_unfit = |mark, name: &str| pattern.contains(mark) && name.contains(['+', '#', '/']);
    if is_unfit("%c", client) || is_unfit("%u", user) {
        return None;
    }
    let parts: Vec<String> = pattern.split("%c").map(|part| part.replace("%u", user)).collect();
    Filter::new(&parts.join(client)).ok()
}
