//! Lag metrics. Each node shows its own figures, so a scrape sends nothing to the mesh.
//!
//! A *member* is a node that subscribes to a track or relays it. *Below* means in this node's subtree of the relay tree.

use std::sync::atomic::AtomicU64;

use banyan_runtime::core::gauges::LagFigures;
use prometheus_client::{
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Unit,
};

use super::{TrackLabel, Tracks, label};

impl Tracks<'_> {
    pub(super) fn lag(&mut self) {
        self.lag_gauge("next_object", "Id of the first object that has not arrived or been published", None, |lag| {
            Some(lag.gauge.received as f64)
        });
        self.lag_gauge("silence", "Time since anything arrived or was published", Some(Unit::Seconds), |lag| {
            Some(lag.gauge.silence.as_secs_f64())
        });
        self.lag_gauge(
            "behind_objects",
            "Objects here that the slowest local subscriber has not consumed",
            None,
            |lag| Some(lag.gauge.unconsumed() as f64),
        );
        self.lag_gauge(
            "behind",
            "Time for which the oldest unconsumed object has waited",
            Some(Unit::Seconds),
            |lag| Some(lag.gauge.backlog_age.as_secs_f64()),
        );
        self.lag_gauge(
            "subtree_behind_objects",
            "Objects that a subscriber here or below has not consumed",
            None,
            |lag| lag.unacknowledged.map(|(objects, _)| objects as f64),
        );
        self.lag_gauge(
            "subtree_behind",
            "Age of the oldest object unconsumed here or below",
            Some(Unit::Seconds),
            |lag| lag.unacknowledged.map(|(_, age)| age.as_secs_f64()),
        );
        self.holdups();
    }

    fn lag_gauge(&mut self, name: &str, help: &str, unit: Option<Unit>, value: impl Fn(&LagFigures) -> Option<f64>) {
        self.gauges(name, help, unit, |figures| figures.lag.as_ref().and_then(&value));
    }

    fn holdups(&mut self) {
        let blocked = Family::<TrackLabel, Counter<f64, AtomicU64>>::default();
        let counts = Family::<TrackLabel, Gauge>::default();
        let names = Family::<[(&'static str, String); 2], Gauge>::default();
        for figures in self.tracks {
            let Some(lag) = &figures.lag else { continue };
            blocked.get_or_create(&label(figures)).inc_by(lag.blocked.as_secs_f64());
            counts.get_or_create(&label(figures)).set(super::integer(lag.holders.len()));
            for holder in &lag.holders {
                names.get_or_create(&[("track", figures.track.track.clone()), ("peer", holder.clone())]).set(1);
            }
        }
        self.register("publisher_blocked", "Time for which the publisher has waited", Some(Unit::Seconds), blocked);
        self.register("holdups", "Members that hold up this node's publisher", None, counts);
        self.register("held_up_by", "1 for each member that holds up this node's publisher", None, names);
    }
}
