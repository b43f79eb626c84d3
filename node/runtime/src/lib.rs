//! Everything that touches sockets, files and clocks.

mod activity;
mod circuit;
pub(crate) mod control;
pub(crate) mod core;
mod crypto;
mod data;
pub(crate) mod delivery;
pub(crate) mod event_log;
pub(crate) mod follower;
pub mod fs_store;
#[cfg(feature = "net")]
pub(crate) mod guessing;
pub(crate) mod handle;
pub mod host;
pub mod library;
pub(crate) mod meters;
pub(crate) mod pace;
pub mod publisher;
pub(crate) mod repeats;
pub(crate) mod resumable;
mod seeds;
mod side_by_side;
pub(crate) mod state;
pub mod streams;
pub mod subscriber;
pub(crate) mod system;
#[cfg(any(feature = "mqtt", feature = "video"))]
pub(crate) mod tls;
pub(crate) mod topics;
pub mod types;
mod verified;
#[cfg(feature = "video")]
pub(crate) mod video;
mod writing;

pub use handle::{admission, builder, join, node, wait};
