//! The doors: the parts of a node that have streams of their own to peers.

pub(super) mod library;
pub(super) mod streams;
pub(super) mod topics;
