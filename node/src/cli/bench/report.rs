//! Formatting the results of a benchmark.

use banyan_proto::relay::Mode;

use super::{histogram::Histogram, tally::Tally};
use crate::{
    cli::render::{amount, milliseconds, style::Style, table::pairs},
    client::runs::mode_name,
    views::reports::{BenchReport, BenchResults, Delivery, Fanout, LatencyMs, Publish, Subscribe},
};

/// The delivery figures of `tally` over a period of `seconds`. The rates are multiplied by the factor `share`.
pub(super) fn delivery_of(tally: &Tally, seconds: f64, share: f64) -> Delivery {
    Delivery {
        received: tally.objects,
        lost: tally.lost,
        doubled: tally.doubled,
        seconds: rounded(seconds),
        objects_per_s: per_second(tally.objects as f64 * share, seconds),
        mb_per_s: per_second(tally.bytes as f64 / 1e6 * share, seconds),
        latency_ms: latency_of(&tally.latency),
    }
}

fn latency_of(nanoseconds: &Histogram) -> LatencyMs {
    let ms = |found: Option<u64>| found.map(|ns| rounded(ns as f64 / 1e6));
    LatencyMs { p50: ms(nanoseconds.percentile(50)), p99: ms(nanoseconds.percentile(99)), max: ms(nanoseconds.max()) }
}

fn latency_text(latency: LatencyMs) -> String {
    let ms = |found: Option<f64>| match found {
        Some(ms) if ms < 10.0 => format!("{ms:.2} ms"),
        Some(ms) => milliseconds(ms),
        None => "-".to_owned(),
    };
    format!("p50 {}, p99 {}, longest {}", ms(latency.p50), ms(latency.p99), ms(latency.max))
}

/// Rounds `value` to three decimal places.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

/// The rounded rate `amount / seconds`, or 0 if no time has passed.
pub(super) fn per_second(amount: f64, seconds: f64) -> f64 {
    if seconds > 0.0 { rounded(amount / seconds) } else { 0.0 }
}

/// Formats the report as human-readable text.
pub(super) fn text(report: &BenchReport, style: Style) -> String {
    let mut lines = match &report.results {
        BenchResults::Fanout(found) => fanout_lines(found),
        BenchResults::Publish(found) => publish_lines(found),
        BenchResults::Subscribe(found) => subscribe_lines(found),
    };
    if report.interrupted {
        lines.push(("note", "it was interrupted".to_owned()));
    }
    pairs(style, &lines)
}

/// The lines of a report, each as `(name, value)`.
type Lines = Vec<(&'static str, String)>;

fn fanout_lines(found: &Fanout) -> Lines {
    let receivers = found.nodes.saturating_sub(1);
    let rate = rate_text(found.delivery.objects_per_s, found.delivery.mb_per_s);
    let mut lines = vec![
        ("tree", format!("{receivers} receivers, deepest level {}, capacity {}", found.depth, found.capacity)),
        ("sent", sent_text(found.sent, found.size, found.delivery.seconds, found.mode, found.rate)),
        ("each", rate),
        ("all", format!("{:.1} MB/s", found.mb_per_s_all)),
        ("latency", latency_text(found.delivery.latency_ms)),
        ("received", delivery_text(&found.delivery)),
    ];
    let each = found.cpu_s_per_gib.map(|s| format!(", {s:.2} s per delivered GiB")).unwrap_or_default();
    lines.push(("cpu", format!("{:.2} s{each}", found.cpu_s)));
    lines.extend(found.memory_peak_bytes.map(|bytes| ("memory", format!("{} at most", amount(bytes)))));
    lines
}

fn publish_lines(found: &Publish) -> Lines {
    vec![
        ("track", found.track.clone()),
        ("sent", sent_text(found.sent, found.size, found.seconds, found.mode, found.rate)),
        ("rate", rate_text(found.objects_per_s, found.mb_per_s)),
    ]
}

fn subscribe_lines(found: &Subscribe) -> Lines {
    let mut lines = vec![
        ("track", found.track.clone()),
        (
            "received",
            format!("{}, {} in {:.1} s", delivery_text(&found.delivery), amount(found.bytes), found.delivery.seconds),
        ),
        ("rate", rate_text(found.delivery.objects_per_s, found.delivery.mb_per_s)),
        ("latency", latency_text(found.delivery.latency_ms)),
    ];
    if found.early > 0 {
        let text = format!(
            "{} objects arrived before they were sent: the clocks differ, so the latency is wrong",
            found.early
        );
        lines.push(("clocks", text));
    }
    lines
}

fn delivery_text(delivery: &Delivery) -> String {
    format!("{} objects, {} lost, {} doubled", delivery.received, delivery.lost, delivery.doubled)
}

fn sent_text(objects: u64, size: usize, seconds: f64, mode: Mode, rate: Option<u32>) -> String {
    let asked = rate.map(|rate| format!(", target {rate} per second")).unwrap_or_default();
    format!("{objects} objects of {} in {seconds:.1} s, {}{asked}", amount(size as u64), mode_name(mode))
}

fn rate_text(objects_per_s: f64, mb_per_s: f64) -> String {
    format!("{objects_per_s:.0} objects/s, {mb_per_s:.1} MB/s")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::View;

    fn delivery() -> Delivery {
        let mut latency = Histogram::default();
        [100_000, 200_000, 12_345_678].into_iter().for_each(|ns| latency.record(ns));
        let tally = Tally { objects: 3000, bytes: 3_072_000, lost: 2, doubled: 1, latency, ..Tally::default() };
        delivery_of(&tally, 2.0, 0.5)
    }

    fn fanout() -> BenchReport {
        let found = Fanout {
            nodes: 3,
            capacity: 2,
            depth: 1,
            mode: Mode::Reliable,
            size: 1024,
            rate: Some(750),
            sent: 1500,
            delivery: delivery(),
            mb_per_s_all: 1.536,
            cpu_s: 0.25,
            cpu_s_per_gib: Some(87.4),
            memory_peak_bytes: Some(32 << 20),
        };
        BenchReport { results: BenchResults::Fanout(found), interrupted: false }
    }

    fn keys(report: BenchReport) -> String {
        let json = serde_json::to_value(report.enveloped()).expect("it serialises");
        assert_eq!(json["schema"], "banyan.bench/v1");
        let mut keys: Vec<&str> = json["data"].as_object().expect("an object").keys().map(String::as_str).collect();
        keys.sort_unstable();
        keys.join(" ")
    }

    #[test]
    fn keys_of_the_json_are_those_that_are_promised() {
        assert_eq!(
            keys(fanout()),
            "bench capacity cpu_s cpu_s_per_gib depth doubled interrupted latency_ms lost mb_per_s mb_per_s_all \
             memory_peak_bytes mode nodes objects_per_s rate received seconds sent size"
        );
        assert_eq!(keys(publish()), "bench interrupted mb_per_s mode objects_per_s rate seconds sent size track");
        assert_eq!(
            keys(subscribe(0)),
            "bench bytes doubled early interrupted latency_ms lost mb_per_s objects_per_s received seconds track"
        );
    }

    fn publish() -> BenchReport {
        let found = Publish {
            track: "a".to_owned(),
            mode: Mode::Live,
            size: 100,
            rate: None,
            sent: 10,
            seconds: 0.5,
            objects_per_s: 20.0,
            mb_per_s: 0.002,
        };
        BenchReport { results: BenchResults::Publish(found), interrupted: true }
    }

    fn subscribe(early: u64) -> BenchReport {
        let found = Subscribe { track: "a".to_owned(), bytes: 3_072_000, early, delivery: delivery() };
        BenchReport { results: BenchResults::Subscribe(found), interrupted: false }
    }

    #[test]
    fn rates_count_their_share_and_need_time() {
        let delivery = delivery();
        assert_eq!((delivery.objects_per_s, delivery.mb_per_s), (750.0, 0.768));
        assert_eq!(delivery.latency_ms.max, Some(12.346));
        assert_eq!(per_second(5.0, 0.0), 0.0);
        assert_eq!(delivery_of(&Tally::default(), 0.0, 1.0).latency_ms, LatencyMs { p50: None, p99: None, max: None });
    }

    #[test]
    fn text_says_it_all() {
        let expected = "\
tree      2 receivers, deepest level 1, capacity 2
sent      1500 objects of 1.0 KiB in 2.0 s, reliable, target 750 per second
each      750 objects/s, 0.8 MB/s
all       1.5 MB/s
latency   p50 0.20 ms, p99 12 ms, longest 12 ms
received  3000 objects, 2 lost, 1 doubled
cpu       0.25 s, 87.40 s per delivered GiB
memory    32.0 MiB at most
";
        assert_eq!(text(&fanout(), Style::PLAIN), expected);
        let expected = "\
track  a
sent   10 objects of 100 bytes in 0.5 s, live
rate   20 objects/s, 0.0 MB/s
note   it was interrupted
";
        assert_eq!(text(&publish(), Style::PLAIN), expected);
        let expected = "\
track     a
received  3000 objects, 2 lost, 1 doubled, 2.9 MiB in 2.0 s
rate      750 objects/s, 0.8 MB/s
latency   p50 0.20 ms, p99 12 ms, longest 12 ms
clocks    7 objects arrived before they were sent: the clocks differ, so the latency is wrong
";
        assert_eq!(text(&subscribe(7), Style::PLAIN), expected);
    }
}
