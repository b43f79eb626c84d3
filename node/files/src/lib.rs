//! The IO of a node's library: packages on real disks and links. [`banyan_library`] makes its decisions.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any release.

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are read with their private items")]

pub mod fs_store;
pub mod library;
mod parallel;
