//! Converts the times of day of another clock, in microseconds, to those of this node. Shared subscriptions assign messages by
//! timestamp, so they must allow for clock skew.

use std::{ops::RangeInclusive, time::Duration};

use banyan_topics::{Message, Now, SKEW_US_MAX, Topics};

/// Longest time that a message is taken to have spent in sockets, as while this node hangs.
const TRANSIT_MAX: Duration = Duration::from_secs(600);

/// Another clock: the `stamp` that it has given an event, and the `time` of that event here.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    stamp: u64,
    pub(crate) time: u64,
}

impl Clock {
    /// The event's age is within `ages`. Its stamp is the same on all nodes, but useless for a will or if clocks disagree.
    pub(crate) fn new(now: Now, stamp: u64, ages: RangeInclusive<Duration>) -> Self {
        let time = |age: &Duration| now.unix_us.saturating_sub(u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
        let earliest = time(ages.end());
        let latest = time(ages.start());
        let is_believed = stamp.clamp(earliest, latest).abs_diff(stamp) <= SKEW_US_MAX;
        Self { stamp, time: if is_believed { stamp } else { earliest } }
    }

    /// This node's clock as it ran at the time `then`; `None` unless it has been set since.
    pub(crate) fn before_step(now: Now, then: Now) -> Option<Self> {
        let age = now.at.saturating_duration_since(then.at);
        let clock = Self::new(now, then.unix_us, age..=age);
        if clock.time == clock.stamp { None } else { Some(clock) }
    }

    /// The clock of the writer of `message`.
    pub(crate) fn of(topics: &Topics, now: Now, message: &Message) -> Self {
        let age = topics.age(message);
        if topics.clock_agrees(message.id().writer) && !message.is_will() {
            let delayed = Self::new(now, message.unix_us(), age..=age + TRANSIT_MAX);
            if delayed.time == delayed.stamp {
                return delayed;
            }
        }
        Self::new(now, message.unix_us(), age..=age)
    }

    /// The time here at which the other clock shows `stamp`. The greatest number stands for never.
    pub(crate) const fn local(self, stamp: u64) -> u64 {
        if stamp == u64::MAX { stamp } else { stamp.saturating_add(self.time).saturating_sub(self.stamp) }
    }
}
