//! Nodes with tracks share two cores, which other programs keep busy for 20 s. Computing costs time.
//!
//! The seed decides who publishes, which tracks are reliable, how many programs compete, and which nodes also stand still.

use banyan_proto::relay::Mode;

use super::{
    Params, Scenario,
    costly::{self, Cost, Lines},
};
use crate::{
    measure::Report,
    queue::{MS, SECOND},
    world::World,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "overload",
    claim: "20 s without processor time lose nothing reliable and leave nobody dead; 10 s later the cost is as before",
    nodes: 50,
    run,
};

const TRACKS: usize = 4;
const LINES_PER_SECOND: u64 = 2;
const OVERLOAD_S: u64 = 20;
/// Bound for the cost after the overload, as a multiple of the cost before it.
const COST_FACTOR_MAX: f64 = 1.5;

fn run(world: &mut World, params: &Params, report: &mut Report) {
    let (count, hosts) = (params.tracks.unwrap_or(TRACKS), params.nodes as u32);
    costly::mesh(world, params, count, Some(2), None);
    let mut tracks = Vec::new();
    for index in 0..count {
        let mode = if index == 0 || world.rng.bool() { Mode::Reliable } else { Mode::Live };
        let origin = world.rng.u32(..hosts);
        tracks.push(Lines::awaited(world, index, origin, mode));
    }
    world.run(2 * SECOND);
    tracks.iter().for_each(|lines| lines.publish(world));
    let mut flow = |world: &mut World, seconds| {
        Cost::of(world, |world| costly::write(world, &mut tracks, LINES_PER_SECOND, seconds))
    };
    flow(world, 15);
    let before = flow(world, 10);

    let spinners = world.rng.usize(16..=128);
    world.spin(spinners, OVERLOAD_S * SECOND);
    let during = Cost::of(world, |world| {
        for left in (1..=OVERLOAD_S).rev() {
            let (host, time) = (world.rng.u32(..hosts), world.rng.u64(100 * MS..=left.min(3) * SECOND));
            world.stall(host, time);
            flow(world, 1);
        }
    });
    flow(world, 10);
    let after = flow(world, 10);
    costly::drain(world, &mut tracks);

    for (name, cost) in [("before", before), ("during", during), ("after", after)] {
        cost.report_rates(report, name);
    }
    report.set("during_probe_kb", during.probe_kb);
    report.set("spinners_per_core", spinners as f64);
    report.set("bytes_factor", after.kb / before.kb);
    report.set("cpu_factor", after.cpu_ms / before.cpu_ms);
    let reliable = tracks.iter().filter(|lines| lines.mode == Mode::Reliable);
    report.set("reliable_lines_lost", reliable.map(|lines| lines.lacking(world)).sum::<u64>() as f64);
    report.set("false_deaths", world.false_deaths() as f64);
    let thought_dead = world.running().map(|(_, mesh)| mesh.table().len() - mesh.table().live_len());
    report.set("still_dead", thought_dead.sum::<usize>() as f64);
    let goals = [("bytes_factor", COST_FACTOR_MAX), ("cpu_factor", COST_FACTOR_MAX)];
    costly::judge(world, params, report, &["reliable_lines_lost", "still_dead"], &goals);
}
