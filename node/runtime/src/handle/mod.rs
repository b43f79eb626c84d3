//! The user's side of a node: its builder, and the [`Node`](node::Node) handle with its calls to the core task.

pub(crate) mod admission;
pub(crate) mod builder;
mod change;
mod checkup;
mod feeds;
mod first_key;
pub(crate) mod forget;
pub(crate) mod join;
mod lag;
pub(crate) mod node;
mod path;
mod recordings;
pub(crate) mod wait;
