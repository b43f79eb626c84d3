//! Topics (pub/sub) and requests (scatter-gather, called questions in the API): small messages from any node to any node.
//! `docs/reference/topics.md` says what is guaranteed.
//!
//! Begin at [`Node::put`](crate::Node::put), [`Node::listen`](crate::Node::listen), [`Node::ask_peers`](crate::Node::ask_peers)
//! and [`Node::answer`](crate::Node::answer).
#![doc = concat!("\n# Example\n```no_run\n", include_str!("../examples/counter.rs"), "```")]

#[doc(inline)]
pub use banyan_runtime::topics::{
    Answers, AskOptions, ListenOptions, Listener, PutOptions, Receipts, Responder, Settings, Target,
};
pub use banyan_topics::{Answer, Gap, GapReason, Item, Message, MessageId, Outcome, Question, Topic, TopicError};
