//! The protocols of a Banyan node as state machines, without sockets, files or clocks.
//!
//! Programs depend on `banyan-node`, which re-exports these modules under the same names.

pub mod admission;
mod batch;
pub mod count;
mod lag;
#[doc(hidden)]
pub mod mdns;
pub mod mesh;
pub mod relay;
pub mod streams;
#[doc(hidden)]
pub mod unstable;
pub mod views;
