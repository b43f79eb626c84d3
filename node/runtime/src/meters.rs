//! The counters behind a node's metrics. All other metrics are computed when they are read.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use banyan_proto::views::Event;
use prometheus_client::{
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};

/// The values of the `cause` label of repairs.
const CAUSES: [&str; 4] = ["parent_lost", "parent_silent", "parent_gone", "other"];

/// A metric's label set with a single name and value.
pub type Label = [(&'static str, &'static str); 1];
type Message = [(&'static str, &'static str); 2];

/// The counters of one node. All label values are constants of this program.
#[derive(Debug)]
pub struct Meters {
    /// When the node started.
    pub started: SystemTime,
    /// The registry of the counters below.
    pub registry: Registry,
    /// The metrics of libp2p, named `libp2p_…`.
    pub host: Arc<Registry>,
    turns: Histogram,
    gaps: Histogram,
    attaches: Histogram,
    repairs: Family<Label, Counter>,
    events: Family<Label, Counter>,
    messages: Family<Message, Counter>,
    bytes: Family<Message, Counter>,
    queue: Gauge,
    /// The bytes sent to other sites: `track_egress` for tracks, `package_egress` for packages.
    pub(crate) track_egress: Counter,
    pub(crate) package_egress: Counter,
    /// The missing objects of all tracks. A track's own counter comes and goes with the track, which may hide an increase.
    pub missing: Counter,
}

impl Meters {
    pub(crate) fn new(host: Arc<Registry>) -> Self {
        let mut registry = Registry::with_prefix("banyan");
        // Bucket ranges: 10 µs to 2.6 s for `turns`, and 5 ms to 10 s for `gaps` and `attaches`.
        let turns = Histogram::new(exponential_buckets(1e-5, 4.0, 10));
        let [gaps, attaches] = [(); 2].map(|()| Histogram::new(exponential_buckets(0.005, 2.0, 12)));
        let (repairs, events) = (Family::<Label, Counter>::default(), Family::default());
        // Create the counters at zero, so that the first repair shows as an increase.
        CAUSES.iter().for_each(|cause| drop(repairs.get_or_create(&[("cause", *cause)])));
        let (messages, bytes, queue) = (Family::default(), Family::default(), Gauge::default());
        let seconds = || Unit::Seconds;
        registry.register_with_unit(
            "loop_turn",
            "Duration of one iteration of the main loop",
            seconds(),
            turns.clone(),
        );
        let help = "Time from the last object before a parent was lost to the first after it";
        registry.register_with_unit("repair_gap", help, seconds(), gaps.clone());
        let help = "Time from detecting a lost parent until the stream from the new parent is open";
        registry.register_with_unit("repair_attach", help, seconds(), attaches.clone());
        registry.register("repairs", "Repairs after a parent was lost, by cause", repairs.clone());
        registry.register("events", "Events on this node, by kind", events.clone());
        let help = "Control messages, by direction and kind";
        registry.register("control_messages", help, messages.clone());
        let help = "Bytes of control messages, by direction and kind";
        registry.register_with_unit("control", help, Unit::Bytes, bytes.clone());
        let help = "Bytes of control messages queued for sending";
        registry.register_with_unit("control_queue", help, Unit::Bytes, queue.clone());
        let away = Family::<Label, Counter>::default();
        let [track_egress, package_egress] =
            ["tracks", "packages"].map(|kind| away.get_or_create(&[("kind", kind)]).clone());
        registry.register_with_unit("site_egress", "Bytes sent to nodes in other sites, by kind", Unit::Bytes, away);
        let missing = Counter::default();
        registry.register("missing_objects", "Objects missed across all tracks", missing.clone());
        let started = SystemTime::now();
        Self {
            started,
            registry,
            host,
            turns,
            gaps,
            attaches,
            repairs,
            events,
            messages,
            bytes,
            queue,
            missing,
            track_egress,
            package_egress,
        }
    }

    /// Records the duration of one iteration of the main loop.
    pub(crate) fn on_turn(&self, took: Duration) {
        self.turns.observe(took.as_secs_f64());
    }

    pub(crate) fn on_event(&self, event: &Event) {
        self.events.get_or_create(&[("event", event.kind())]).inc();
        if let Event::Repaired { reason, gap_ms, attach_ms, .. } = event {
            let cause = CAUSES.into_iter().find(|cause| cause == reason).unwrap_or("other");
            self.repairs.get_or_create(&[("cause", cause)]).inc();
            self.gaps.observe(gap_ms / 1e3);
            self.attaches.observe(attach_ms / 1e3);
        }
    }

    /// Counts a control message. `direction` is `in` or `out`.
    pub(crate) fn on_message(&self, direction: &'static str, kind: &'static str, bytes: usize) {
        let labels = [("direction", direction), ("kind", kind)];
        self.messages.get_or_create(&labels).inc();
        self.bytes.get_or_create(&labels).inc_by(bytes as u64);
    }

    /// Counts `bytes` as queued, until the result is dropped.
    pub fn queued(&self, bytes: usize) -> Queued {
        let bytes = i64::try_from(bytes).expect("a message is far below 4 GiB");
        self.queue.inc_by(bytes);
        Queued { bytes, queue: self.queue.clone() }
    }
}

/// A guard that counts bytes in the control queue's gauge until it is dropped.
#[derive(Debug)]
pub struct Queued {
    bytes: i64,
    queue: Gauge,
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.queue.dec_by(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(meters: &Meters) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &meters.registry).expect("writing to memory");
        text
    }

    #[test]
    fn bytes_wait_until_they_are_dropped() {
        let meters = Meters::new(Arc::default());
        let (a, b) = (meters.queued(5), meters.queued(7));
        assert!(text(&meters).contains("\nbanyan_control_queue_bytes 12\n"), "{}", text(&meters));
        drop((a, b));
        assert!(text(&meters).contains("\nbanyan_control_queue_bytes 0\n"), "{}", text(&meters));
    }

    #[test]
    fn repairs_are_counted_by_cause_and_unknown_causes_together() {
        let meters = Meters::new(Arc::default());
        for reason in ["parent_lost", "moon phase", "parent_lost"] {
            let (track, reason) = ("t".to_owned(), reason.to_owned());
            meters.on_event(&Event::Repaired { track, reason, gap_ms: 80.0, attach_ms: 7.0 });
        }
        let text = text(&meters);
        for line in [
            "banyan_repairs_total{cause=\"parent_lost\"} 2",
            "banyan_repairs_total{cause=\"other\"} 1",
            "banyan_repair_gap_seconds_count 3",
            "banyan_repair_gap_seconds_bucket{le=\"0.08\"} 3",
            "banyan_events_total{event=\"repaired\"} 3",
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
    }
}
