//! Diagnostics for the node's user: views of the mesh, explanations, the repair log and the relays' totals.

pub mod inspect;
pub mod offload;
pub mod repairs;
pub mod select;
pub mod why;
