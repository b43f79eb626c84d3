//! Detects lasting backpressure at the publisher of a reliable track, and decides when to ask the mesh which node causes it (an
//! *inquiry*), and when to warn. A *holder* is a node that holds up the publisher.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use super::REPORT_AFTER;
use crate::{
    relay::{Mode, Track},
    views::lag::{Lag, MemberLag},
};

/// The publisher *keeps waiting* while it is blocked for at least half of each such period.
const PERIOD: Duration = Duration::from_secs(1);
/// The shortest pause between two inquiries, and the pause per live peer: an inquiry costs two messages for each link.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_PER_PEER: Duration = Duration::from_millis(20);
/// The pause doubles up to this factor while objects flow and no member is the cause, as with any file at full speed.
const PAUSE_FACTOR_MAX: u32 = 4;
/// Maximum number of members that are reported at once as holding up one track.
const HOLDERS_MAX: usize = 8;
/// The warning about a member is repeated after this time.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of members that are warned about within [`REMINDER_INTERVAL`].
const REMINDERS_MAX: usize = 64;

/// The state of a publication at the start of a period.
#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    blocked: Duration,
    stable: u64,
    /// Whether the publication had ended, and readers had not consumed it yet.
    was_undelivered: bool,
}

/// Watches one publication at its origin.
#[derive(Debug, Default)]
pub struct HoldupWatch {
    last: Option<Sample>,
    /// The start of the periods in which the publisher has kept waiting.
    waits_since: Option<Instant>,
    /// Whether an inquiry is queued or under way.
    is_asking: bool,
    /// When the last inquiry ended.
    answered_at: Option<Instant>,
    /// The multiple of the shortest pause that follows the last inquiry.
    pause_factor: u32,
    holders: Vec<MemberLag>,
}

impl HoldupWatch {
    /// Takes a sample; `blocked` is the total time for which the publisher has been blocked. Call it several times a second
    /// while some subscriber has not consumed everything.
    pub fn sample(&mut self, now: Instant, track: &Track, blocked: Duration) {
        if !track.is_origin() || track.mode() == Mode::Live {
            return;
        }
        let is_undelivered = track.end().is_some_and(|end| track.stable() < end);
        if let Some(last) = self.last {
            let period = now.saturating_duration_since(last.at);
            if period < PERIOD {
                return;
            }
            if blocked.saturating_sub(last.blocked) >= period / 2 || is_undelivered && last.was_undelivered {
                self.waits_since.get_or_insert(last.at);
            } else {
                self.waits_since = None;
                self.holders.clear();
            }
            if self.waits_since.is_none() || last.stable == track.stable() {
                self.pause_factor = 1;
            }
        }
        self.last = Some(Sample { at: now, blocked, stable: track.stable(), was_undelivered: is_undelivered });
    }

    /// Whether the publisher keeps waiting for readers: to publish more, or to see the end delivered.
    #[must_use]
    pub const fn publisher_waits(&self) -> bool {
        self.waits_since.is_some()
    }

    /// Whether to start an inquiry now, in a mesh of `peers` nodes. If so, [`HoldupWatch::handle_result`] must follow.
    pub fn poll_inquiry(&mut self, now: Instant, peers: usize) -> bool {
        let has_lasted = self.waits_since.is_some_and(|since| now.saturating_duration_since(since) >= REPORT_AFTER);
        let shortest = PAUSE_MIN.max(PAUSE_PER_PEER.saturating_mul(u32::try_from(peers).unwrap_or(u32::MAX)));
        let pause = shortest.saturating_mul(self.pause_factor);
        let is_pausing = self.answered_at.is_some_and(|at| now.saturating_duration_since(at) < pause);
        if self.is_asking || is_pausing || !has_lasted {
            return false;
        }
        self.is_asking = true;
        true
    }

    /// Takes the result of an inquiry about this publication, whoever has asked for it.
    pub fn handle_result(&mut self, now: Instant, lag: &Lag) {
        self.is_asking = false;
        self.answered_at = Some(now);
        self.holders.clear();
        if self.publisher_waits() {
            self.holders.extend(lag.holders().take(HOLDERS_MAX).cloned());
        }
        self.pause_factor =
            if self.holders.is_empty() { (2 * self.pause_factor).clamp(1, PAUSE_FACTOR_MAX) } else { 1 };
    }

    /// The members that hold up the publisher, as of the last inquiry.
    #[must_use]
    pub fn holders(&self) -> &[MemberLag] {
        &self.holders
    }
}

/// Limits the warnings about members that block a track to one a minute for each member.
#[derive(Debug, Default)]
pub struct Reminders {
    /// The time of the last warning about each member, by its id.
    named_at: BTreeMap<String, Instant>,
}

impl Reminders {
    /// Whether a warning about `member` is due. If so, that is recorded.
    pub fn is_due(&mut self, now: Instant, member: &MemberLag) -> bool {
        self.named_at.retain(|_, at| now.saturating_duration_since(*at) < REMINDER_INTERVAL);
        if self.named_at.len() >= REMINDERS_MAX || self.named_at.contains_key(&member.peer_id) {
            return false;
        }
        self.named_at.insert(member.peer_id.clone(), now);
        true
    }
}
