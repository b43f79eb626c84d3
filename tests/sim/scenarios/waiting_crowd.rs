//! All nodes wait for one reliable track of two short lines a second; later a tenth of them is killed, unless `kill` is 0.
//! Computing costs time.

use banyan_proto::relay::Mode;

use super::{
    Params, Scenario,
    costly::{self, Cost, Lines},
};
use crate::{
    measure::{Report, percentile},
    queue::{MS, Nanos, SECOND},
    world::World,
};

pub(super) const SLOW_ORIGIN: Scenario = Scenario {
    name: "waiting-crowd",
    claim: "a publication reaches a waiting crowd soon and cheaply, although its origin is ten times slower than the others",
    nodes: 100,
    run: |world, params, report| {
        costly::mesh(world, params, 1, None, None);
        let origin = world.rng.u32(..params.nodes as u32);
        world.set_slowness(origin, 10);
        run(world, params, report, origin, if params.nodes <= 1_000 { 2_000.0 } else { 5_000.0 });
    },
};

pub(super) const TWO_CORES: Scenario = Scenario {
    name: "crowd-on-two-cores",
    claim: "a publication reaches a waiting crowd soon and cheaply, although all share two cores, as in `e2e crowd`",
    nodes: 100,
    run: |world, params, report| {
        costly::mesh(world, params, 1, Some(2), None);
        run(world, params, report, 0, 20.0 * params.nodes.max(100) as f64);
    },
};

/// How long the crowd waits before the track is published.
const WAIT: Nanos = 2 * SECOND;
const LINES_PER_SECOND: u64 = 2;
/// Bounds for the cost of the publication to a node: kilobytes and milliseconds. Half as much again above 100 nodes.
const COST_MAX: (f64, f64) = (60.0, 30.0);
/// Largest mesh for which [`COST_MAX`] is claimed.
const COST_NODES_MAX: usize = 200;

fn run(world: &mut World, params: &Params, report: &mut Report, origin: u32, attach_ms_max: f64) {
    world.run(8 * SECOND);
    let rest = Cost::of(world, |world| world.run(10 * SECOND));
    rest.report_rates(report, "rest");

    let (subscribed, before) = (world.now(), world.hosts[origin as usize].traffic);
    let mut tracks = Vec::new();
    let publication = Cost::of(world, |world| {
        tracks.push(Lines::awaited(world, 0, origin, Mode::Reliable));
        world.run(WAIT);
        tracks[0].publish(world);
        costly::write(world, &mut tracks, LINES_PER_SECOND, 8);
    });
    publication.beyond(rest).report(report, "publication");
    let after = world.hosts[origin as usize].traffic;
    report.set("origin_connections", (after.accepted + after.dials - before.accepted - before.dials) as f64);
    report.set("origin_kb", (after.wire_bytes - before.wire_bytes) as f64 / 1e3);
    report.set("origin_cpu_ms", (after.processor_ns - before.processor_ns) as f64 / 1e6);
    report_first_lines(world, report, &tracks[0], world.now() - subscribed);

    let mut victims = tracks[0].followers(world);
    world.rng.shuffle(&mut victims);
    let killed = if params.kill == 0 { 0 } else { params.nodes / 10 };
    victims.into_iter().take(killed).for_each(|host| world.crash(host));
    Cost::of(world, |world| costly::write(world, &mut tracks, LINES_PER_SECOND, 8)).report(report, "kills");
    costly::drain(world, &mut tracks);
    report.set("lines_lost", tracks[0].lacking(world) as f64);

    let mut bounds = vec![("attach_p99_ms", attach_ms_max)];
    // The dead are replaced as neighbours and visited; probes for further dead would treble that.
    bounds.push(("kills_dials", 3.0));
    if params.nodes <= COST_NODES_MAX {
        let factor = if params.nodes <= 100 { 1.0 } else { 1.5 };
        bounds.extend([("publication_kb", factor * COST_MAX.0), ("publication_cpu_ms", factor * COST_MAX.1)]);
    }
    costly::judge(world, params, report, &["unattached", "lines_lost"], &bounds);
}

/// Notes the time from the publication to the first line. A follower that has none counts with the time until now.
fn report_first_lines(world: &World, report: &mut Report, lines: &Lines, subscribed_for: Nanos) {
    let epoch = lines.epoch(world);
    let first = |host| world.ledger().first_of(host, &lines.track, epoch).map(|(waited, _)| waited);
    let waited: Vec<Option<Nanos>> = lines.followers(world).into_iter().map(first).collect();
    report.set("unattached", waited.iter().filter(|waited| waited.is_none()).count() as f64);
    let took: Vec<Nanos> = waited.into_iter().map(|waited| waited.unwrap_or(subscribed_for) - WAIT).collect();
    for (name, share) in [("attach_p50_ms", 0.5), ("attach_p99_ms", 0.99), ("attach_max_ms", 1.0)] {
        report.set_some(name, percentile(&took, share, MS));
    }
    let depths = world.running().filter_map(|(_, mesh)| mesh.tree(&lines.track)?.depth());
    report.set_some("depth_max", depths.max().map(f64::from));
}
