//! The files that a node keeps between runs: its data directory, its list of publications and its uplinks.

pub(super) mod data_dir;
pub(super) mod publications;
pub(super) mod uplinks;
