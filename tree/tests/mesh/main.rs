//! Meshes of tree machines in virtual time.

mod chains;
mod joining;
mod moving;
mod random_faults;
mod repair;
mod world;
