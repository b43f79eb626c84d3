//! What each fuzz target does with its input. None may panic, and what can be read must be written alike.

mod decoders;
mod library;
mod machines;
mod mdns;
mod media;
mod remux;
mod topics;

pub use decoders::{admission, control, data_frames, opening};
pub use library::{catalog, index, journal, manifest, titles, unpack, wire};
pub use machines::{mesh, serve, streams};
pub use mdns::mdns;
pub use media::media;
pub use remux::{remux, rtmp, rtsp, viewers};
pub use topics::{mqtt, topics};
