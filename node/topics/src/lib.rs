//! Pub/sub topics and request-reply without IO: small messages from any node to any node. A request is called a *question* here.
//!
//! Each node logs the messages written on it. A node with listeners opens one stream to each peer whose entry in the gossiped
//! peer table advertises a matching first topic level (`a` in `a/b`), and sends its filters and log positions. [`Topics`] is the
//! state machine of one node; `docs/reference/topics.md` describes the behaviour, and `docs/internals/protocol.md` the frames.
//!
//! This crate is an inner part of `banyan-node`, which re-exports what programs need. Its other items may change.

mod advert;
mod block_map;
mod config;
mod error;
mod inbox;
pub mod journal;
mod legacy;
mod log;
mod machine;
mod message;
mod name;
mod scope;
mod trie;
mod values;
mod will;
mod wire;

pub use config::*;
pub use error::TopicError;
pub use inbox::{Gap, GapReason, Item};
pub use machine::{
    Answer, Handle, Now, Outcome, Output, Packer, PeerRow, Positions, Presence, Question, SharedMessages, Stats,
    StreamId, Subscription, Tags, Topics, Unpacker,
};
pub use message::{Draft, Message, MessageId, SKEW_US_MAX};
pub use name::{Filter, Topic, is_plain_text};
pub use scope::Scope;
pub use values::SESSION_REPLICAS;
pub use will::{RecordState, Will, WillKind, claim_of};

/// Microseconds on the monotonic clock of one node, since its start. Earlier times are negative.
type Micros = i64;

fn micros(duration: std::time::Duration) -> Micros {
    Micros::try_from(duration.as_micros()).unwrap_or(Micros::MAX).min(TIME_MAX)
}

/// Upper limit of all times and ages, about 1,100 years, so that adding a few of them cannot overflow.
const TIME_MAX: Micros = 1 << 55;
const MILLISECOND: Micros = 1_000;
const SECOND: Micros = 1_000_000;
