//! The files that a node keeps between runs: its data directory, its keys and its list of publications.

pub(super) mod data_dir;
pub(crate) mod keys;
pub(super) mod publications;
