//! The user's side of a node: its builder, and the [`Node`](node::Node) handle with its requests to the core task.

pub mod admission;
pub mod builder;
mod change;
mod checkup;
mod feeds;
mod first_key;
pub mod forget;
pub mod join;
mod lag;
pub mod node;
mod path;
mod recordings;
pub mod wait;
