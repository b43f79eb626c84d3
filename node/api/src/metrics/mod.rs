//! `GET /metrics`: the node's metrics as OpenMetrics text.
//!
//! Banyan's metrics are named `banyan_…` and use base units. Those of libp2p and of the process have the usual prefixes
//! `libp2p_…` and `process_…`. Label cardinality is low: at most 64 tracks get their own label value.

mod lag;
#[cfg(feature = "video")]
mod video;

use std::{sync::atomic::AtomicU64, time::SystemTime};

use axum::{
    extract::State,
    http::header,
    response::{IntoResponse, Response},
};
use banyan_files::library::Stage;
use banyan_proto::views::{TrackHere, problems::Problem};
use banyan_runtime::{
    Node,
    core::gauges::{Figures, TrackFigures},
    meters::Label,
};
use banyan_system::platform;
use prometheus_client::{
    encoding::text::encode_registry,
    metrics::{
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::{ConstGauge, Gauge},
        info::Info,
    },
    registry::{Registry, Unit},
};

use super::{Shared, error::ApiError, query::NoQuery};

/// The content type that scrapers expect.
pub(super) const MEDIA_TYPE: &str = "application/openmetrics-text";

pub(super) async fn metrics(State(shared): State<Shared>, _: NoQuery) -> Result<Response, ApiError> {
    let content_type = format!("{MEDIA_TYPE}; version=1.0.0; charset=utf-8");
    Ok(([(header::CONTENT_TYPE, content_type)], text(&shared.node).await?).into_response())
}

async fn text(node: &Node) -> Result<String, ApiError> {
    let meters = node.meters();
    let mut now = Registry::with_prefix("banyan");
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    now.register("build", "Version of Banyan", Info::new(version));
    let problems = node.problems().list();
    register_mesh(&mut now, &node.figures().await?, &problems);
    register_problems(&mut now, &problems);
    register_library(&mut now, node).await;
    register_topics(&mut now, node);
    #[cfg(feature = "video")]
    video::register(&mut now, node.video());
    let mut process = Registry::with_prefix("process");
    register_process(&mut process, meters.started);
    let own: String = [&now, &meters.registry, &process].into_iter().map(encoded).collect();
    // Omit the metrics of libp2p's identify protocol: untrusted peers could choose their label values.
    let host = encoded(&meters.host);
    let host = host.split_inclusive('\n').filter(|line| !line.contains("libp2p_identify_"));
    Ok(own + &host.collect::<String>() + "# EOF\n")
}

fn encoded(registry: &Registry) -> String {
    let mut text = String::new();
    encode_registry(&mut text, registry).expect("writing to memory does not fail");
    text
}

fn register_mesh(registry: &mut Registry, figures: &Figures, problems: &[Problem]) {
    let Figures { status, peers, tracks } = figures;
    let states = Family::<Label, Gauge>::default();
    for (state, count) in peers {
        states.get_or_create(&[("state", state)]).set(integer(*count));
    }
    registry.register("peers", "Other peers known, by state", states);
    register_gauge(registry, "links", "Peers linked directly", status.links);
    let (offered, used) = (status.capacity, status.capacity.saturating_sub(status.slots_free));
    register_gauge(registry, "slots_offered", "Slots for children offered over all tracks", offered);
    register_gauge(registry, "slots_used", "Slots used by children, or reserved for one", used);
    if let Some(carries) = status.uplink_bytes_per_s {
        let help = "Uplink bandwidth in bytes per second; absent until it is measured";
        register_gauge(registry, "uplink_bytes_per_second", help, carries);
    }
    register_gauge(registry, "tracks", "Tracks that this node publishes or subscribes to", tracks.len());

    let mut gauges = Tracks { registry, tracks };
    gauges.gauges(
        "attached",
        "Whether the track can deliver objects to this node: 1 or 0",
        None,
        |TrackFigures { track, .. }| {
            if track.here.as_ref()?.depth.is_some() {
                return Some(1.0);
            }
            // Operators alert on a zero. A node that waits for a publication has nothing to attach to.
            let is_due = track.state == "live" || problems.iter().any(|problem| problem.subject == track.track);
            is_due.then_some(0.0)
        },
    );
    gauges.gauge("depth", "Distance from the origin", None, |here| here.depth.map(f64::from));
    gauges.gauge("children", "Children that this node relays to", None, |here| Some(here.children.len() as f64));
    gauges.gauge("needs_bytes_per_second", "Bytes per second sent to each child", None, |here| {
        Some(here.needs_bytes_per_s as f64).filter(|needs| *needs > 0.0)
    });
    gauges.gauge(
        "children_fitting",
        "Maximum number of children that the uplink allows, if it is the limit",
        None,
        |here| here.children_max.map(f64::from),
    );
    gauges.gauge("subscribers", "Local subscribers", None, |here| Some(here.subscribers as f64));
    gauges.gauge("ring", "Bytes in the track's ring buffer, including headers", Some(Unit::Bytes), |here| {
        Some(here.ring_bytes as f64)
    });
    gauges.share("offload_intended", "Share of all children that are assigned to peers other than this origin", 0);
    gauges.share("offload_measured", "Share of all forwarded bytes that peers other than this origin forwarded", 1);
    gauges.lag();
    gauges.counter("received_objects", "Objects received or published", None, |here| here.objects);
    gauges.counter("received", "Payload bytes received or published", Some(Unit::Bytes), |here| here.bytes);
    gauges.counter("sent_objects", "Objects sent, each counted for every child", None, |here| here.sent_objects);
    gauges.counter("sent", "Payload bytes sent, counted for every child", Some(Unit::Bytes), |here| here.sent_bytes);
    gauges.counter("duplicate_objects", "Duplicate objects received", None, |here| here.duplicates);
    gauges.counter("missing_objects", "Objects that this node or one of its subscribers has missed", None, |here| {
        here.missing
    });
}

fn register_problems(registry: &mut Registry, problems: &[Problem]) {
    let family = Family::<[(&'static str, String); 3], Gauge>::default();
    for Problem { kind, subject, severity, .. } in problems {
        let labels = [("kind", kind.clone()), ("subject", subject.clone()), ("severity", severity.name().to_owned())];
        family.get_or_create(&labels).set(1);
    }
    registry.register("problem", "1 for each problem that the node lists", family);
}

/// A helper that registers per-track metrics.
struct Tracks<'a> {
    registry: &'a mut Registry,
    tracks: &'a [TrackFigures],
}

type TrackLabel = [(&'static str, String); 1];

impl Tracks<'_> {
    fn gauge(&mut self, name: &str, help: &str, unit: Option<Unit>, value: impl Fn(&TrackHere) -> Option<f64>) {
        self.gauges(name, help, unit, |figures| figures.track.here.as_ref().and_then(&value));
    }

    fn share(&mut self, name: &str, help: &str, which: usize) {
        self.gauges(name, help, Some(Unit::Other("ratio".to_owned())), |figures| figures.offload[which]);
    }

    fn gauges(&mut self, name: &str, help: &str, unit: Option<Unit>, value: impl Fn(&TrackFigures) -> Option<f64>) {
        let family = Family::<TrackLabel, Gauge<f64, AtomicU64>>::default();
        for figures in self.tracks {
            if let Some(value) = value(figures) {
                family.get_or_create(&label(figures)).set(value);
            }
        }
        self.register(name, help, unit, family);
    }

    fn counter(&mut self, name: &str, help: &str, unit: Option<Unit>, value: impl Fn(&TrackHere) -> u64) {
        let family = Family::<TrackLabel, Counter>::default();
        for figures in self.tracks {
            if let Some(here) = &figures.track.here {
                family.get_or_create(&label(figures)).inc_by(value(here));
            }
        }
        self.register(name, help, unit, family);
    }

    fn register(
        &mut self,
        name: &str,
        help: &str,
        unit: Option<Unit>,
        metric: impl prometheus_client::registry::Metric,
    ) {
        let name = format!("track_{name}");
        match unit {
            Some(unit) => self.registry.register_with_unit(name, help, unit, metric),
            None => self.registry.register(name, help, metric),
        }
    }
}

fn label(figures: &TrackFigures) -> TrackLabel {
    [("track", figures.track.track.clone())]
}

async fn register_library(registry: &mut Registry, node: &Node) {
    let Some(library) = node.library() else { return };
    let (Ok(view), Ok(jobs)) = (library.view().await, library.jobs().await) else { return };
    let packages: usize = view.roots.iter().map(|root| root.packages).sum();
    register_gauge(registry, "library_packages", "Complete packages in the shared folders", packages);
    let (states, rate) = (Family::<Label, Gauge>::default(), jobs.jobs.iter().map(|job| job.rate).sum::<f64>());
    for job in &jobs.jobs {
        let known = ["running", "waiting", "done", "failed", "cancelled"];
        let state = known.into_iter().find(|state| *state == job.state).unwrap_or("other");
        states.get_or_create(&[("state", state)]).inc();
    }
    registry.register("library_jobs", "Running and recently finished jobs, by state", states);
    let help = "Current throughput of jobs in bytes per second";
    registry.register("library_bytes_per_second", help, ConstGauge::new(rate));
    let meters = library.meters();
    let stages = Family::<Label, Counter<f64, AtomicU64>>::default();
    for (stage, name) in Stage::ALL {
        stages.get_or_create(&[("stage", name)]).inc_by(meters.stage_time(stage).as_secs_f64());
    }
    registry.register_with_unit("library_stage", "Processor time of file transfers, by stage", Unit::Seconds, stages);
    let help = "Time in which a disk was at work for file transfers";
    let busy = meters.disk_time().as_secs_f64();
    registry.register_with_unit("library_disk_busy", help, Unit::Seconds, ConstCounter::new(busy));
    let (sent, received) = meters.bytes();
    let bytes = Family::<Label, Counter>::default();
    for (direction, count) in [("out", sent), ("in", received)] {
        bytes.get_or_create(&[("direction", direction)]).inc_by(count);
    }
    registry.register_with_unit(
        "library_wire",
        "Bytes of file transfers after compression, by direction",
        Unit::Bytes,
        bytes,
    );
}

/// Registers the metrics of topics and requests. Topic names are not used as metric labels: there may be 100,000 topics.
fn register_topics(registry: &mut Registry, node: &Node) {
    let (stats, view) = (node.hub().with(|topics, _| topics.stats()), super::topics::view(node));
    for (name, help, count) in [
        ("topic_written_messages", "Messages written on this node", stats.written),
        ("topic_written_bytes", "Payload bytes of the messages written on this node", stats.written_bytes),
        ("topic_received_messages", "Messages received from other nodes", stats.received),
        ("topic_received_bytes", "Payload bytes of the messages received from other nodes", stats.received_bytes),
        ("topic_recovered_messages", "Messages received from a node other than their writer", stats.recovered),
        ("topic_sent_bytes", "Bytes of all frames of topics and requests sent to other nodes", stats.sent_bytes),
        ("topic_gaps", "Gaps reported to listeners", stats.gaps),
        ("topic_missed_messages", "Messages in the gaps with a known count", stats.missed),
        ("topic_refused_streams", "Streams refused because of too many readers", stats.refused_streams),
        ("topic_broken_streams", "Streams closed because the peer broke the protocol", stats.broken_streams),
        ("questions_asked", "Requests sent from this node", stats.asked),
        ("questions_answered", "Requests answered on this node", stats.answered),
    ] {
        registry.register(name, help, ConstCounter::new(count));
    }
    for (name, help, value) in [
        ("topic_listeners", "Listeners, including MQTT sessions", view.listeners),
        ("topic_readers", "Other nodes that subscribe here", view.readers),
        ("topic_writers", "Other nodes at which this one subscribes", view.writers),
        ("topic_queued_bytes", "Memory used by messages queued for listeners", view.queued_bytes),
        ("topic_log_bytes", "Memory used by the log of this node's own messages", view.log_bytes),
        ("topic_copies_bytes", "Memory of the copies of other writers' messages", view.copies_bytes),
        ("topic_stored_values", "Retained messages of topics written on this node", view.stored_values),
        ("topic_cached_values", "Retained messages of other topics", view.cached_values),
        ("question_responders", "Programs that reply to requests", view.responders),
        ("mqtt_clients", "Connected MQTT clients", view.mqtt_clients),
    ] {
        register_gauge(registry, name, help, value);
    }
}

/// Registers the standard process metrics, leaving out those that the system does not provide.
fn register_process(registry: &mut Registry, started: SystemTime) {
    let since = started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    registry.register(
        "start_time_seconds",
        "Start time of the process in seconds since the Unix epoch",
        ConstGauge::new(since),
    );
    let cpu = platform::process::cpu_seconds();
    registry.register_with_unit("cpu", "Processor time used", Unit::Seconds, ConstCounter::new(cpu));
    if let Some(bytes) = platform::process::memory_bytes().and_then(|bytes| i64::try_from(bytes).ok()) {
        registry.register("resident_memory_bytes", "Memory in use", ConstGauge::new(bytes));
    }
    if let Some(open) = platform::process::open_files() {
        register_gauge(registry, "open_fds", "Open files", open);
    }
    if let Some(limit) = platform::process::open_files_max() {
        register_gauge(registry, "max_fds", "Maximum number of open files", limit);
    }
}

fn register_gauge(registry: &mut Registry, name: &str, help: &str, count: impl TryInto<i64>) {
    registry.register(name, help, ConstGauge::new(integer(count)));
}

fn integer(count: impl TryInto<i64>) -> i64 {
    count.try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use banyan_system::problems::{Kind, Problems, Report};

    use super::*;

    #[test]
    fn any_subject_is_a_valid_label() {
        let (problems, mut registry) = (Problems::default(), Registry::with_prefix("banyan"));
        problems.raise(Kind::error("test_full"), Report::new("C:\\\"a\"\n", "", ""));
        register_problems(&mut registry, &problems.list());
        let text = encoded(&registry);
        assert!(text.contains(r#"banyan_problem{kind="test_full",subject="C:\\\"a\"?",severity="harm"} 1"#), "{text}");
    }
}
