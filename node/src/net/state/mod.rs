//! The files that a node keeps between runs: its data directory and its keys.

pub(super) mod data_dir;
pub(crate) mod keys;
