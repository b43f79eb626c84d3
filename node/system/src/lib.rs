//! What all parts of a node need of their machine: the platform, random bytes, the time of day, locks, tasks, the log, and the list of problems.
//!
//! This crate is a part of `banyan-node`, which programs depend on. What that crate does not re-export may change in any release.

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are read with their private items")]

pub mod activity;
pub mod guessing;
pub mod logging;
pub mod pace;
pub mod platform;
pub mod ports;
pub mod problems;
pub mod repeats;
pub mod state_file;
mod task;
pub mod text;
pub mod writing;

use std::{
    io,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{SystemTime, UNIX_EPOCH},
};

pub use task::{BlockingHandle, spawn, spawn_blocking};

/// 256 random bits.
pub fn random() -> io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

/// Milliseconds since 1970.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Locks a mutex, ignoring poisoning: the guarded data is valid between any two statements.
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
