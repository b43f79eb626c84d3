//! The protocols of a Banyan node as sans-IO state machines, without sockets, files or clocks.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any
//! release.

pub mod admission;
mod batch;
pub mod count;
mod lag;
pub mod mdns;
pub mod mesh;
pub mod relay;
pub mod streams;
mod time;
pub mod views;

pub use admission::{
    handshake::hinting_nonce,
    invite::{invite_id_text, parse_invite_id},
};
pub use batch::COPY_BELOW_BYTES;
pub use lag::{
    Gauge,
    judge::judge_lag,
    meter::LagMeter,
    watch::{HoldupWatch, Reminders},
};
pub use relay::{
    assembler::Rope,
    epochs::SharedBuffer,
    history,
    send_buffer::SendBufferLimit,
    track::backlog::{LIVE_ACK_BYTES, LIVE_ACK_INTERVAL},
};
pub use time::{age_ms, ms};
