//! Local times of day.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};

/// Formats moments in the time zone of this machine.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    zone: TimeZone,
    now: Timestamp,
    /// The node's uptime at `now`, in milliseconds.
    uptime_ms: f64,
}

impl Clock {
    /// The current time, in the zone that `TZ` or the system sets. UTC if that is unknown.
    pub(crate) fn local() -> Self {
        Self { zone: TimeZone::system(), now: Timestamp::now(), uptime_ms: 0.0 }
    }

    /// The same for a node with this uptime.
    pub(crate) fn of_node(uptime_s: u64) -> Self {
        // The node rounds its uptime down, so the middle of that second is the best estimate.
        Self { uptime_ms: uptime_s as f64 * 1000.0 + 500.0, ..Self::local() }
    }

    /// 2026-11-22 10:00:00 in the zone UTC+2, for a node that has been up for an hour.
    #[cfg(test)]
    pub(crate) fn sample() -> Self {
        let now = "2026-11-22T08:00:00Z".parse().expect("it is a time");
        Self { zone: TimeZone::fixed(jiff::tz::offset(2)), now, uptime_ms: 3_600_000.0 }
    }

    /// The time of day `ms` milliseconds ago.
    pub(crate) fn ago(&self, ms: f64) -> String {
        self.format(self.now.checked_sub(SignedDuration::from_millis(ms as i64)).ok())
    }

    /// The time of day `ms` milliseconds after the node started.
    pub(crate) fn after_start(&self, ms: u64) -> String {
        self.ago(self.uptime_ms - ms as f64)
    }

    /// The time of day `ms` milliseconds after the beginning of 1970 in UTC.
    pub(crate) fn unix(&self, ms: u64) -> String {
        self.format(i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()))
    }

    /// `HH:MM:SS`, after the date if that is not today. A dash for a time that is out of range.
    fn format(&self, moment: Option<Timestamp>) -> String {
        let Some(local) = moment.map(|moment| self.zone.to_datetime(moment)) else { return "-".to_owned() };
        let time = format!("{:02}:{:02}:{:02}", local.hour(), local.minute(), local.second());
        if local.date() == self.zone.to_datetime(self.now).date() { time } else { format!("{} {time}", local.date()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_local_and_have_a_date_unless_they_are_of_today() {
        let clock = Clock::sample();
        assert_eq!([clock.ago(61_000.0), clock.after_start(12_345)], ["09:58:59", "09:00:12"]);
        assert_eq!(clock.after_start(3_605_000), "10:00:05");
        assert_eq!([clock.ago(36_000_000.0), clock.ago(36_001_000.0)], ["00:00:00", "2026-11-21 23:59:59"]);
        assert_eq!(clock.unix(0), "1970-01-01 02:00:00");
        assert_eq!([clock.unix(u64::MAX), clock.after_start(u64::MAX), clock.ago(f64::INFINITY)], ["-"; 3]);
    }
}
