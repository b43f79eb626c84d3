//! The transport of a node: connections, streams, discovery, and who is admitted. No other crate knows libp2p.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any release.

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are read with their private items")]

mod crypto;
pub mod host;
pub mod keys;
mod legacy;
pub mod link;
pub mod tls;
