//! Meshes of [`banyan_topics::Topics`] in virtual time.

mod absent;
mod bounds;
mod catching_up;
mod check;
mod questions;
mod random;
mod values;
mod world;
