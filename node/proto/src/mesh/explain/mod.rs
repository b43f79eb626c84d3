//! What a node tells its user about the mesh: views, diagnoses, the repair log and the relays' totals.

pub mod inspect;
pub mod offload;
pub mod repairs;
pub mod select;
pub mod why;
