//! Meshes of real nodes in one process, through the API for Rust programs.

mod circuits;
mod delivery;
mod feeds;
mod firewall;
mod identity;
mod kit;
mod library;
mod many_tracks;
mod mesh;
mod rules;
mod streams;
