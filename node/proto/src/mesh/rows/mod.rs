//! The tracks in the gossiped rows of the peer table: which of them this node's row lists, and how the node learns those that
//! other rows omit.

pub(super) mod budget;
pub(super) mod entry_queries;
pub(super) mod listing;
pub(super) mod search;
