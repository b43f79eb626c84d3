//! The protocols of a Banyan node as sans-IO state machines, without sockets, files or clocks.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any
//! release.

pub mod admission;
mod batch;
pub mod count;
pub mod lag;
pub mod mdns;
pub mod mesh;
pub mod relay;
pub mod streams;
mod time;
pub mod views;

pub use batch::COPY_BELOW_BYTES;
pub use time::{age_ms, ms};
