//! Meshes of tree machines in virtual time.

mod chains;
#[path = "../common/extended.rs"]
mod extended;
mod joining;
mod moving;
mod random_faults;
mod repair;
mod world;
