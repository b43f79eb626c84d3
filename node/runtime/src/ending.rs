//! Decides when a subscription that a server forwards to a client has ended, and names the reason.

use std::{future::pending, time::Duration};

use tokio::time::{Instant, sleep_until};

use crate::{End, Subscriber};

/// How long a subscription waits for an interrupted live publisher to publish the track again.
const REPUBLISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The value of the trailer `banyan-end` for `end`.
pub const fn end_name(end: End) -> &'static str {
    match end {
        End::Complete => "complete",
        End::Interrupted => "origin-lost",
        End::TooSlow => "too-slow",
        End::Shutdown => "shutdown",
    }
}

/// The value of the trailer `banyan-end` when the wait for a new publisher has timed out.
pub fn end_without_publisher(subscriber: &Subscriber) -> &'static str {
    // A paused source has published all its objects, and they were all delivered.
    if subscriber.is_paused() { "complete" } else { "origin-lost" }
}

/// The deadline for a new publisher to appear. `lost` is when the last publisher was lost. There is no deadline if the
/// publisher's whole node is gone, since that node may restart or become reachable again.
pub fn republish_deadline(subscriber: &Subscriber, lost: Option<Instant>) -> Option<Instant> {
    lost.filter(|_| subscriber.is_interrupted()).map(|lost| lost + REPUBLISH_TIMEOUT)
}

/// Sleeps until `deadline`, or for ever.
pub async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
}
