//! A node's video: cameras and players by RTSP, encoders by RTMP, viewers, screens from browsers, and recordings.
//! [`banyan_media`] reads and writes the formats.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any release.

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are read with their private items")]

mod accept;
pub mod ingest;
mod legacy;
pub mod live;
pub mod record;
pub mod rtmp;
pub mod rtsp;
pub mod share;
pub mod source;
