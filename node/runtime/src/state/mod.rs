//! The files that a node keeps between runs: its data directory, its keys, its list of publications and its uplinks.

pub(super) mod data_dir;
pub(crate) mod keys;
pub(super) mod publications;
pub(super) mod uplinks;
