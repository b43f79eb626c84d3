//! Converts the times of day of another node, in microseconds, to those of this node.

use std::time::Duration;

use banyan_topics::{Message, Now, Topics};

/// A stamp that is further from this node's clock than this is not believed.
pub(crate) const SKEW_US_MAX: u64 = 1_000_000;

/// The clock of another node: the `stamp` that it has given an event, and the `time` of that event here.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    stamp: u64,
    pub(crate) time: u64,
}

impl Clock {
    /// The event is about `age` old. Its stamp is the same on all nodes, but useless if clocks disagree, or if it is that of a will.
    pub(crate) fn new(now: Now, stamp: u64, age: Duration) -> Self {
        let estimate = now.unix_us.saturating_sub(u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
        Self { stamp, time: if estimate.abs_diff(stamp) <= SKEW_US_MAX { stamp } else { estimate } }
    }

    /// The clock of the writer of `message`.
    pub(crate) fn of(topics: &Topics, now: Now, message: &Message) -> Self {
        Self::new(now, message.unix_us(), topics.age(message))
    }

    /// The time here at which the other clock shows `stamp`. The greatest number stands for never.
    pub(crate) const fn local(self, stamp: u64) -> u64 {
        if stamp == u64::MAX { stamp } else { stamp.saturating_add(self.time).saturating_sub(self.stamp) }
    }
}
