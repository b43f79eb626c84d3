//! Delivery receipts: receivers keep a [`ledger`] of what their subscribers have consumed, and the origin collects the
//! receipts by repeated inquiries ([`canvass`]).

pub(crate) mod canvass;
pub(crate) mod ledger;

/// The milliseconds from `since` to `now`, as inquiries carry them.
pub(crate) fn age_ms(now: std::time::Instant, since: std::time::Instant) -> u64 {
    now.saturating_duration_since(since).as_millis().try_into().unwrap_or(u64::MAX)
}
