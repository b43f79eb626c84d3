//! Every node publishes a line a second and follows all others, on two shared cores. Computing costs time.
//!
//! Odd seeds publish live tracks, even seeds reliable ones.

use banyan_proto::relay::Mode;

use super::{
    Params, Scenario,
    costly::{self, Cost, Lines},
};
use crate::{
    measure::{Report, percentile},
    queue::{MS, SECOND},
    world::World,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "many-publishers",
    claim: "where all publish and follow all, every line arrives within a second, at a cost that follows the lines",
    nodes: 32,
    run: |world, params, report| {
        let tracks = params.tracks.unwrap_or(params.nodes);
        run(world, params, report, tracks, None);
        let goals = if params.nodes.max(tracks) <= COST_SIZE_MAX { &COST_MAX[..] } else { &[] };
        costly::judge(world, params, report, &["lines_lost"], goals);
    },
};

pub(super) const FEW_SLOTS: Scenario = Scenario {
    name: "few-slots",
    claim: "with four slots a node and two tracks from each, every line arrives",
    nodes: 12,
    run: |world, params, report| {
        run(world, params, report, params.tracks.unwrap_or(2 * params.nodes), Some(4));
        costly::judge(world, params, report, &["lines_lost"], &[]);
    },
};

/// Most hosts, and most tracks, for which [`COST_MAX`] is claimed.
const COST_SIZE_MAX: usize = 32;
/// The steady figures are twice those of a cluster of 32 NATS servers: 190 kbit/s a node, 0.35 cores in all.
const COST_MAX: [(&str, f64); 4] =
    [("line_p99_ms", 1_000.0), ("start_kb", 1_000.0), ("steady_kbit_per_s", 380.0), ("steady_core_percent", 2.2)];

fn run(world: &mut World, params: &Params, report: &mut Report, count: usize, capacity: Option<u16>) {
    costly::mesh(world, params, count, Some(2), capacity);
    world.run(2 * SECOND);
    let mode = if params.seed % 2 == 1 { Mode::Live } else { Mode::Reliable };
    let mut tracks = Vec::new();
    let start = Cost::of(world, |world| {
        tracks.extend((0..count).map(|index| Lines::awaited(world, index, (index % params.nodes) as u32, mode)));
        world.run(3 * SECOND);
        tracks.iter().for_each(|lines| lines.publish(world));
        costly::write(world, &mut tracks, 1, 10);
    });
    start.report(report, "start");
    Cost::of(world, |world| costly::write(world, &mut tracks, 1, 10)).report_rates(report, "steady");
    costly::drain(world, &mut tracks);

    let latencies = world.measure.latencies();
    report.set_some("line_p50_ms", percentile(&latencies, 0.5, MS));
    report.set_some("line_p99_ms", percentile(&latencies, 0.99, MS));
    report.set("lines_lost", tracks.iter().map(|lines| lines.lacking(world)).sum::<u64>() as f64);
    let got_nothing = |lines: &Lines| {
        let has_none = |host: &u32| world.ledger().first_of(*host, &lines.track, lines.epoch(world)).is_none();
        lines.followers(world).into_iter().filter(has_none).count()
    };
    report.set("got_nothing", tracks.iter().map(got_nothing).sum::<usize>() as f64);
}
