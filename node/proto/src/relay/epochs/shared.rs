//! A [`Buffer`] that is shared through an [`Arc`]. It gives access to one epoch (one run of the publisher) of a track.

use std::{sync::Arc, time::Instant};

use super::Buffer;
use crate::relay::{Start, Track, track::ReaderId};

/// The methods of [`Buffer`] for a type inside an [`Arc`]. The orphan rule forbids other crates to implement `Buffer` for
/// `Arc<T>`.
pub trait SharedBuffer {
    /// See [`Buffer::epoch`].
    fn epoch(&self) -> u64;
    /// See [`Buffer::with`].
    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T;
    /// See [`Buffer::open`].
    fn open(&self, now: Instant, start: Start) -> ReaderId;
    /// See [`Buffer::close`].
    fn close(&self, now: Instant, reader: ReaderId);
    /// See [`Buffer::ack`].
    fn ack(&self, now: Instant, reader: ReaderId, id: u64);
}

impl<B: SharedBuffer> Buffer for Arc<B> {
    fn epoch(&self) -> u64 {
        B::epoch(self)
    }

    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T {
        B::with(self, act)
    }

    fn open(&self, now: Instant, start: Start) -> ReaderId {
        B::open(self, now, start)
    }

    fn close(&self, now: Instant, reader: ReaderId) {
        B::close(self, now, reader);
    }

    fn ack(&self, now: Instant, reader: ReaderId, id: u64) {
        B::ack(self, now, reader, id);
    }
}
