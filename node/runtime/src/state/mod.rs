//! The files that a node keeps between runs: its data directory, its members, its list of publications and its uplinks.

pub(super) mod data_dir;
pub(super) mod members;
pub(super) mod publications;
pub(super) mod saver;
pub(super) mod uplinks;
