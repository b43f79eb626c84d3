//! From a source to a track: reading it, cutting it into objects, and restarting it.

pub mod film;
pub mod flv;
pub mod input;
pub mod restart;
