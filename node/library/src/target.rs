//! Selects nodes by label, tag or id, for transfers and for requests.

use std::{collections::BTreeMap, fmt, str::FromStr};

use banyan_gossip::PeerId;

use crate::push::is_like;

/// The nodes to which a transfer or a request goes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// Every node.
    All,
    /// The nodes whose labels match; `*` stands for any text, `?` for any character.
    Label(String),
    /// The nodes that have this tag, with this value or any.
    Tag(String, Option<String>),
    /// One node.
    Peer(PeerId),
}

impl Target {
    /// Whether the node `peer`, which has `label` and `tags`, is one of these.
    pub fn matches(&self, peer: &PeerId, label: Option<&str>, tags: &BTreeMap<String, String>) -> bool {
        match self {
            Self::All => true,
            Self::Label(pattern) => label.is_some_and(|label| is_like(pattern, label)),
            Self::Tag(key, value) => tags.get(key).is_some_and(|has| value.as_ref().is_none_or(|value| value == has)),
            Self::Peer(id) => id == peer,
        }
    }
}

/// `all`, `label=GLOB`, `tag:KEY`, `tag:KEY=VALUE` or a peer id; any other text is a label.
impl FromStr for Target {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match (text, text.strip_prefix("tag:").map(|tag| (tag, tag.split_once('=')))) {
            ("all", _) => Self::All,
            (_, Some((_, Some((key, value))))) => Self::Tag(key.to_owned(), Some(value.to_owned())),
            (_, Some((key, None))) => Self::Tag(key.to_owned(), None),
            _ => text
                .parse()
                .map_or_else(|_| Self::Label(text.strip_prefix("label=").unwrap_or(text).to_owned()), Self::Peer),
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::Label(pattern) => write!(f, "label={pattern}"),
            Self::Tag(key, None) => write!(f, "tag:{key}"),
            Self::Tag(key, Some(value)) => write!(f, "tag:{key}={value}"),
            Self::Peer(peer) => peer.fmt(f),
        }
    }
}
