//! The speed of a node's link, and where that figure comes from.

use super::bit_rate;
use crate::views::{LinkSpeed, UplinkSource};

/// Describes an uplink of `rate` bytes per second.
pub(super) fn uplink(rate: Option<u64>, link: &LinkSpeed) -> String {
    let Some((rate, source)) = rate.zip(link.uplink_source) else {
        return match link.uplink_at_least_bytes_per_s {
            Some(rate) => format!("at least {} (its limit has not been reached)", bit_rate(rate)),
            None if link.probes => "not measured (that needs an idle link, and nodes on other machines)".to_owned(),
            None => "not measured (probes are off)".to_owned(),
        };
    };
    let origin = match source {
        UplinkSource::Remembered => "measured before the last restart",
        UplinkSource::Configured => "set by --uplink",
        UplinkSource::Traffic => "reached by traffic",
        UplinkSource::Congestion => "seen when it was full",
        UplinkSource::Measured => "measured while idle",
    };
    match link.congested_bytes_per_s.filter(|limit| *limit < rate) {
        Some(limit) => {
            format!("{} ({origin}; congested, so limited to {} for a minute)", bit_rate(rate), bit_rate(limit))
        }
        None => format!("{} ({origin})", bit_rate(rate)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_names_its_source_and_a_missing_one_its_reason() {
        let mut link = LinkSpeed::default();
        assert_eq!(uplink(None, &link), "not measured (probes are off)");
        link.uplink_at_least_bytes_per_s = Some(12_500_000);
        assert_eq!(uplink(None, &link), "at least 100 Mbit/s (its limit has not been reached)");
        link.uplink_source = Some(UplinkSource::Measured);
        assert_eq!(uplink(Some(12_500_000), &link), "100 Mbit/s (measured while idle)");
        link.congested_bytes_per_s = Some(2_500_000);
        assert!(uplink(Some(12_500_000), &link).ends_with("limited to 20 Mbit/s for a minute)"));
    }
}
