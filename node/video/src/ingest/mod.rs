//! Video ingest: reading a source, splitting it into objects, and restarting it.

pub mod film;
pub mod flv;
pub mod input;
pub mod live_track;
pub mod permanent;
pub mod restart;
