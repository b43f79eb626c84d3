//! Lag detection for one child: whether it is behind, and not catching up.

use std::time::{Duration, Instant};

use super::{Flow, gauge::LagContext, recent::Recent};
use crate::relay::SendBufferLimit;

/// A child that is this far behind is late. A key frame or a retransmission causes less delay than this.
pub(super) const LATE: Duration = Duration::from_millis(200);
/// A process that shows no activity for this long counts as frozen.
pub(super) const PAUSED_AFTER: Duration = Duration::from_millis(400);
/// A child is starved once its connection has been blocked for this long, at less than the track's rate. A key frame blocks a
/// connection too, but then at more than that rate.
pub(super) const STARVED_AFTER: Duration = Duration::from_millis(400);
/// A late child counts as catching up if its lag shrank by this much in the last 500 ms (3 %).
const CATCH_UP_MIN: Duration = Duration::from_millis(15);
/// The period over which a late child must catch up too. Between key frames the lag of video shrinks even on a full link.
const TREND: Duration = Duration::from_secs(4);
/// A child whose lag reaches this fraction of the ring buffer's time span is about to lose objects.
const RING_END: f64 = 0.9;
/// Bytes that a new connection absorbs in its socket buffer and one batch. They are not counted as uplink traffic.
const BUFFER_BYTES: u64 = 2 * SendBufferLimit::LEAST_BYTES as u64;

/// The [`Flow::behind`] of a child whose oldest unsent object has this `age`, if its connection was `blocked` for so long in a
/// sample of `period`. Objects that wait for the processor, and not for the connection, say nothing about a link.
#[must_use]
pub fn behind_if_blocked(age: Duration, blocked: Duration, period: Duration) -> Duration {
    if 4 * blocked >= period { age } else { Duration::ZERO }
}

/// The recent history of one child on one track.
#[derive(Debug, Default)]
pub(super) struct Lag {
    behind: Recent<Duration, 500>,
    trend: Trend,
    sent: Recent<u64, 1_000>,
    /// The time since which the child has been late without catching up.
    pub(super) since: Option<Instant>,
    pub(super) lag_context: LagContext,
    /// The time since which objects wait for the connection, and the bytes that it has taken since.
    blocked: Option<(Instant, u64)>,
    /// Whether the child is [starved](STARVED_AFTER).
    pub(super) is_starved: bool,
    /// When the connection last took bytes.
    took_bytes_at: Option<Instant>,
    /// Bytes attributed to the connection's buffers so far, up to `BUFFER_BYTES`.
    buffered: u64,
}

/// The course of a late child's lag, from one period of [`TREND`] to the next.
#[derive(Debug, Default)]
struct Trend {
    /// The beginning of the present period, and the lag then.
    period: Option<(Instant, Duration)>,
    /// Whether the child has not caught up in the period before.
    is_losing: bool,
}

impl Trend {
    fn note(&mut self, now: Instant, behind: Duration) {
        match self.period {
            _ if behind < LATE => *self = Self::default(),
            None => self.period = Some((now, behind)),
            Some((since, before)) if now >= since + TREND => {
                *self = Self { period: Some((now, behind)), is_losing: behind + CATCH_UP_MIN > before };
            }
            Some(_) => {}
        }
    }
}

impl Lag {
    /// Records a sample; `need` is the track's bytes a second, 0 if unknown, and `heard` the child's last sign of life. Returns
    /// the bytes that have left the machine.
    pub(super) fn note(&mut self, now: Instant, flow: &Flow, need: u64, heard: Instant) -> u64 {
        if flow.bytes > 0 {
            self.took_bytes_at = Some(now);
        }
        let took_bytes_at = *self.took_bytes_at.get_or_insert(now);
        // A running child that gets nothing pings its parent. This one has not, so its process is frozen, and no link is the
        // limit.
        if now > took_bytes_at.max(heard) + PAUSED_AFTER {
            self.behind = Recent::default();
            self.restart();
            return 0;
        }
        self.note_starving(now, flow, need);
        let buffered = flow.bytes.min(BUFFER_BYTES - self.buffered);
        self.buffered += buffered;
        let bytes = flow.bytes - buffered;
        self.sent.push(now, now, bytes);
        self.behind.push(now, now, flow.behind);
        self.trend.note(now, flow.behind);
        let before = self.behind.iter().next().map_or(Duration::ZERO, |(_, behind)| behind);
        // At the oldest end of a live ring buffer the lag stops growing, because the child loses objects instead.
        let is_at_end = flow.reach.is_some_and(|reach| flow.behind >= reach.mul_f64(RING_END));
        let is_stuck = is_at_end && (need == 0 || self.rate() <= need);
        let is_losing = is_stuck || self.trend.is_losing || flow.behind + CATCH_UP_MIN > before;
        self.since = match self.blocked {
            _ if flow.behind < LATE => None,
            // A blocked connection takes its bytes in bursts, and after each the child seems to catch up.
            Some((blocked_at, _)) if self.is_starved => Some(self.since.unwrap_or(now).min(blocked_at)),
            _ if is_losing => Some(self.since.unwrap_or(now)),
            _ => None,
        };
        bytes
    }

    fn note_starving(&mut self, now: Instant, flow: &Flow, need: u64) {
        self.is_starved = false;
        if flow.behind.is_zero() {
            self.blocked = None;
            return;
        }
        let Some((since, bytes)) = &mut self.blocked else {
            self.blocked = Some((now, 0));
            return;
        };
        *bytes += flow.bytes;
        let lasted = now.saturating_duration_since(*since);
        if *bytes as f64 >= need as f64 * lasted.as_secs_f64() {
            self.blocked = Some((now, 0));
        } else {
            // A connection that takes no bytes at all may lead to a frozen process.
            self.is_starved = *bytes > 0 && lasted >= STARVED_AFTER;
        }
    }

    /// Forgets for how long the child has lagged.
    pub(super) fn restart(&mut self) {
        self.blocked = None;
        self.is_starved = false;
        self.since = None;
        self.trend = Trend::default();
    }

    /// How far behind the child was at the last sample.
    pub(super) fn behind(&self) -> Duration {
        self.behind.iter().next_back().map_or(Duration::ZERO, |(_, behind)| behind)
    }

    /// Whether the child has lagged for `time`.
    pub(super) fn has_lasted(&self, now: Instant, time: Duration) -> bool {
        self.since.is_some_and(|since| now >= since + time)
    }

    /// Bytes that the child was sent in the last second.
    pub(super) fn rate(&self) -> u64 {
        self.sent.sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{SAMPLE_EVERY, tests::peer},
        *,
    };

    /// Whether a child lags for a second at a stretch. Its lag begins with `first_ms`, jumps by 300 ms at each key frame, and
    /// shrinks by `shrinks_ms` in each of the 20 samples up to the next.
    fn lags(first_ms: u64, shrinks_ms: u64) -> bool {
        let mut lag = Lag::default();
        let mut now = Instant::now();
        let mut behind_ms = first_ms;
        for sample in 1..200 {
            now += SAMPLE_EVERY;
            behind_ms = behind_ms.saturating_sub(shrinks_ms) + if sample % 20 == 0 { 300 } else { 0 };
            let flow = Flow { child: peer(1), bytes: 1, behind: Duration::from_millis(behind_ms), reach: None };
            lag.note(now, &flow, 0, now);
            if lag.has_lasted(now, Duration::from_secs(1)) {
                return true;
            }
        }
        false
    }

    #[test]
    fn video_that_falls_behind_from_key_frame_to_key_frame_lags() {
        assert!(lags(0, 10));
        assert!(!lags(0, 20), "each key frame is through before the next");
        assert!(!lags(3_000, 30), "the child catches up");
    }
}
