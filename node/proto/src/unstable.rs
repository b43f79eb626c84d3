//! Items for the other crates of this workspace only. They may change in any release.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::relay::{Start, Track, epochs::Line, track::ReaderId};
pub use crate::{
    admission::{
        handshake::hinting_nonce,
        invite::{invite_id_text, parse_invite_id},
    },
    batch::COPY_BELOW_BYTES,
    lag::{
        Gauge,
        judge::judge_lag,
        meter::LagMeter,
        watch::{HoldupWatch, Reminders},
    },
    relay::{
        assembler::Rope,
        track::backlog::{LIVE_ACK_BYTES, LIVE_ACK_INTERVAL},
    },
};

/// The history of tracks, for the drivers.
pub mod history {
    pub use crate::relay::{
        history::{
            AbsentFollowers, Digest, DigestError, Fault, Fetch, Follow, Followed, FollowerReport, HistoryMessage,
            Holdings, Keep, Lending, Losses, NamedFollowers, Position, PositionError, Promise, REGISTERED_MAX, Reached,
            Register, Replay, Resume, Step, Taking,
        },
        memory::history_share,
    };
}

/// A duration as views show it: milliseconds with three decimals.
pub fn ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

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
pub use crate::relay::allowance::Allowance;

/// The whole milliseconds from `since` to `now`.
#[must_use]
pub fn age_ms(now: Instant, since: Instant) -> u64 {
    now.saturating_duration_since(since).as_millis().try_into().unwrap_or(u64::MAX)
}
