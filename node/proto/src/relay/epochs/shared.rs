//! A [`Line`] that is shared through an [`Arc`]. It gives access to one epoch (one run of the publisher) of a track.

use std::{sync::Arc, time::Instant};

use super::Line;
use crate::relay::{Start, Track, track::ReaderId};

/// The methods of [`Line`] for a type inside an [`Arc`]. The orphan rule forbids other crates to implement `Line` for `Arc<T>`.
pub trait SharedLine {
    /// See [`Line::epoch`].
    fn epoch(&self) -> u64;
    /// See [`Line::with`].
    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T;
    /// See [`Line::open`].
    fn open(&self, now: Instant, start: Start) -> ReaderId;
    /// See [`Line::close`].
    fn close(&self, now: Instant, reader: ReaderId);
    /// See [`Line::ack`].
    fn ack(&self, now: Instant, reader: ReaderId, id: u64);
}

impl<L: SharedLine> Line for Arc<L> {
    fn epoch(&self) -> u64 {
        L::epoch(self)
    }

    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T {
        L::with(self, act)
    }

    fn open(&self, now: Instant, start: Start) -> ReaderId {
        L::open(self, now, start)
    }

    fn close(&self, now: Instant, reader: ReaderId) {
        L::close(self, now, reader);
    }

    fn ack(&self, now: Instant, reader: ReaderId, id: u64) {
        L::ack(self, now, reader, id);
    }
}
