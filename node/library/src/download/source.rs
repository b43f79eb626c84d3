//! The state of one source: its pieces, pending requests, rate and faults.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::backoff;

use super::{CORRUPT_MAX, Fault, PIPELINE_DEPTH, RequestId, SPAN_TIME, goodput::Goodput};
use crate::{bitfield::PieceSet, serve::connections::extra_depth_bytes};

/// Maximum number of unanswered pieces, including cancelled ones that the source has not acknowledged.
const SLOTS_MAX: usize = 8192;
/// Bytes to request from a source whose rate is not known yet.
const INITIAL_REQUEST_BYTES: u64 = 4 * 1024 * 1024;
/// The stall timeout is the time that this many bytes take at the source's rate, clamped to the bounds below.
const STALL_BYTES: u64 = 256 * 1024;
const STALL_TIMEOUT_BOUNDS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(5));
/// The stall timeout of a source that has sent nothing yet. It doubles with each consecutive stall, so that even a very
/// slow source eventually delivers in time.
const STALL_TIMEOUT_INITIAL: Duration = Duration::from_secs(1);
/// Minimum stall timeout of a source whose link may be full.
const STALL_TIMEOUT_CONGESTED: Duration = Duration::from_secs(2);
/// Initial and maximum backoff for a stalled or busy source. It doubles with each consecutive failure.
pub(super) const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));

/// A piece that was asked for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    pub(super) got: u32,
    /// Whether the piece was cancelled. Its data may still arrive.
    pub(super) given_up: bool,
}

/// The verification results of a source's pieces. Kept after a disconnect while any piece is corrupt or unverified.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Record {
    /// Bytes of pieces that were stored.
    pub(super) stored_bytes: u64,
    /// Number of pieces that wait to be verified and written.
    pub(super) unchecked: u32,
    /// Number of pieces that failed verification.
    pub(super) wrong: u32,
}

impl Record {
    pub(super) const fn is_clean(&self) -> bool {
        self.unchecked == 0 && self.wrong == 0
    }
}

#[derive(Debug)]
pub(super) struct Source {
    pub(super) have: PieceSet,
    /// The first request id since the source came up. Responses to lower ids belong to an earlier connection.
    pub(super) since: RequestId,
    /// The unanswered pieces by request and piece number, which is the order in which they arrive.
    pub(super) slots: BTreeMap<(RequestId, u32), Slot>,
    /// Requested bytes that have neither arrived nor been cancelled.
    pub(super) outstanding: u64,
    pub(super) goodput: Goodput,
    /// The number of parallel connections on which it sends.
    pub(super) connections: usize,
    /// Start of the stall timer: the time when bytes last arrived, or of the first request after an idle period.
    silent_since: Instant,
    /// The time since which the source has been sending its present piece.
    sending_since: Instant,
    /// The stall timeout, computed from the rate when bytes last arrived. A later drop of the rate does not extend it.
    stall_timeout: Duration,
    /// End of the current backoff.
    pub(super) backoff: Option<Instant>,
    /// The kind of the last failure since the source last sent a whole piece.
    pub(super) failing: Option<BackoffReason>,
    /// The number of consecutive stalls and busy responses.
    failures: u32,
    pub(super) record: Record,
    /// Why the source is excluded for the rest of the download, if it is.
    pub(super) fault: Option<Fault>,
    /// The number of the piece that follows the last requested piece.
    pub(super) next: u32,
}

/// The reason for a backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackoffReason {
    Busy,
    Stalled,
}

impl Source {
    pub(super) fn new(have: PieceSet, record: Record, since: RequestId, now: Instant) -> Self {
        Self {
            have,
            record,
            since,
            slots: BTreeMap::new(),
            outstanding: 0,
            goodput: Goodput::default(),
            connections: 1,
            silent_since: now,
            sending_since: now,
            stall_timeout: STALL_TIMEOUT_INITIAL,
            backoff: None,
            failing: None,
            failures: 0,
            fault: None,
            next: u32::MAX,
        }
    }

    /// Whether requests may be sent to the source.
    pub(super) fn is_ready(&self) -> bool {
        self.fault.is_none() && self.backoff.is_none() && self.room() > 0
    }

    /// Whether the source is not quarantined, and has had fewer than two consecutive stalls or busy responses.
    pub(super) const fn is_healthy(&self) -> bool {
        self.fault.is_none() && self.failures < 2
    }

    /// The number of further pieces that may be requested from this source. Until one of its pieces has been stored, the
    /// source's pending, unchecked and wrong pieces together are limited to [`CORRUPT_MAX`].
    pub(super) fn room(&self) -> usize {
        if self.record.stored_bytes > 0 {
            return SLOTS_MAX.saturating_sub(self.slots.len());
        }
        let doubtful = (self.record.unchecked + self.record.wrong) as usize + self.pending_pieces().count();
        (CORRUPT_MAX as usize).saturating_sub(doubtful).min(SLOTS_MAX.saturating_sub(self.slots.len()))
    }

    /// The target of outstanding bytes, before the targets of all sources are scaled to the window.
    pub(super) fn target(&self, window_bytes: u64) -> u64 {
        let bytes = match self.goodput.rate() {
            _ if self.failures > 0 => 0,
            None => INITIAL_REQUEST_BYTES,
            Some(rate) => {
                (rate * SPAN_TIME.as_secs_f64()) as u64 * u64::from(PIPELINE_DEPTH)
                    + extra_depth_bytes(self.connections)
            }
        };
        bytes.clamp(1, window_bytes)
    }

    /// Estimated time to receive the outstanding bytes and `bytes` more.
    pub(super) fn time(&self, bytes: u64) -> Option<Duration> {
        self.goodput.time(self.outstanding + bytes)
    }

    /// The time that the source has spent on its present piece.
    pub(super) fn sending_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.sending_since)
    }

    pub(super) fn on_requested(&mut self, now: Instant, request: RequestId, piece: u32, bytes: u32) {
        if self.outstanding == 0 {
            (self.silent_since, self.sending_since) = (now, now);
            self.goodput.settle(now, true);
        }
        self.slots.insert((request, piece), Slot { got: 0, given_up: false });
        self.outstanding += u64::from(bytes);
        self.next = piece + 1;
    }

    /// Subtracts `bytes` that have arrived or were cancelled from the outstanding bytes.
    pub(super) fn on_less_outstanding(&mut self, now: Instant, bytes: u32) {
        self.outstanding -= u64::from(bytes);
        if self.outstanding == 0 {
            self.goodput.settle(now, false);
        }
    }

    pub(super) fn on_bytes_received(&mut self, now: Instant, bytes: u32) {
        self.silent_since = now;
        self.goodput.add(bytes);
        if let Some(time) = self.goodput.time(STALL_BYTES) {
            self.stall_timeout = time.clamp(STALL_TIMEOUT_BOUNDS.0, STALL_TIMEOUT_BOUNDS.1);
        }
    }

    /// Resets the failure state after a whole piece has arrived.
    pub(super) fn on_piece(&mut self, now: Instant) {
        self.sending_since = now;
        self.failures = 0;
        if self.failing.take() == Some(BackoffReason::Stalled) {
            self.backoff = None;
        }
    }

    /// Starts an exponential backoff with jitter. `after` is the delay that the source has asked for.
    pub(super) fn back_off(&mut self, now: Instant, why: BackoffReason, after: Duration, rng: &mut fastrand::Rng) {
        let wait = backoff(BACKOFF, self.failures).max(after).min(BACKOFF.1);
        self.failures = self.failures.saturating_add(1);
        self.backoff = Some(now + wait.mul_f64(1.0 + rng.f64() / 4.0));
        self.failing = Some(why);
    }

    /// Extends the stall timer by `late`, the time for which this node itself was blocked and could not receive.
    pub(super) fn extend_stall_timer(&mut self, now: Instant, late: Duration) {
        self.silent_since = (self.silent_since + late).min(now);
    }

    /// The number of consecutive stalls and busy responses.
    pub(super) const fn stalls(&self) -> u32 {
        self.failures
    }

    /// Whether the source has outstanding bytes and its stall timeout has expired. A source whose link `may_be_full` gets
    /// more time: such a link loses packets, and a cancelled piece wastes its bandwidth.
    pub(super) fn is_stalled(&self, now: Instant, may_be_full: bool) -> bool {
        let least = if may_be_full { STALL_TIMEOUT_CONGESTED } else { Duration::ZERO };
        let stall_timeout = self.stall_timeout.max(least);
        let stall_timeout = backoff((stall_timeout, stall_timeout.saturating_mul(32)), self.failures);
        self.outstanding > 0 && now.saturating_duration_since(self.silent_since) >= stall_timeout
    }

    /// The pending pieces as (request, piece, bytes received), in the order in which they arrive.
    pub(super) fn pending_pieces(&self) -> impl DoubleEndedIterator<Item = (RequestId, u32, u32)> {
        let pending_pieces = self.slots.iter().filter(|(_, slot)| !slot.given_up);
        pending_pieces.map(|(&(request, piece), slot)| (request, piece, slot.got))
    }
}
