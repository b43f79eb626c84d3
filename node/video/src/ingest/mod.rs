//! Video ingest: reading a source, splitting it into objects, and restarting it.

pub mod cutting;
pub mod film;
pub mod flv;
pub mod input;
pub mod permanent;
pub mod restart;
