//! A [`Line`] that is shared through an [`Arc`].

use std::{sync::Arc, time::Instant};

use super::Line;
use crate::relay::{Start, Track, track::ReaderId};

/// The methods of [`Line`] for a type inside an [`Arc`]. The orphan rule forbids other crates to implement `Line` for `Arc<T>`.
pub trait SharedLine {
    fn epoch(&self) -> u64;
    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T;
    fn open(&self, now: Instant, start: Start) -> ReaderId;
    fn close(&self, now: Instant, reader: ReaderId);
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
