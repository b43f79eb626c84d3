//! A node's account of the mesh for its user: views, diagnoses, the repair log and the relays' totals.

pub mod inspect;
pub mod offload;
pub mod repairs;
pub mod select;
pub mod why;
