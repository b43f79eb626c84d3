//! A room whose hosts have very different links is switched on, and stays idle.

use super::{Params, Scenario};
use crate::{
    measure::Report,
    queue::{MS, SECOND},
    world::World,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "idle-probes",
    claim: "hosts of 1 to 100 Mbit/s that start together know their links within a quarter after 20 s, and then probe seldom",
    nodes: 30,
    run,
};

fn run(world: &mut World, params: &Params, report: &mut Report) {
    world.sends_pieces = true;
    let mut rates = Vec::new();
    for _ in 0..params.nodes {
        let host = world.add_host();
        let rate = (125_000.0 * 100_f64.powf(world.rng.f64())) as u64;
        world.set_rate(host, rate, rate);
        world.start(host, if host == 0 { &[] } else { &[0] }, |_| {});
        world.run(10 * MS);
        rates.push(rate);
    }
    // For each host the greater error of its two directions; 1 if it lacks a figure.
    let errors = |world: &World| -> Vec<f64> {
        let error = |(host, mesh): (u32, &banyan_proto::mesh::Mesh)| {
            let error = |found: Option<u64>| (1.0 - found.unwrap_or(0) as f64 / rates[host as usize] as f64).abs();
            error(mesh.uplink()).max(error(mesh.link_speed().downlink_bytes_per_s))
        };
        world.running().map(error).collect()
    };
    let began = world.now();
    while world.now() < began + 60 * SECOND && errors(world).iter().any(|error| *error >= 0.25) {
        world.run(SECOND / 2);
        if params.timeline {
            let mbit = |rate: Option<u64>| rate.unwrap_or(0) as f64 / 125_000.0;
            eprint!("{:4.1} s, link=up/down:", (world.now() - began) as f64 / 1e9);
            for ((host, mesh), _) in world.running().zip(errors(world)).filter(|(_, error)| *error >= 0.25) {
                let [link, up, down] =
                    [Some(rates[host as usize]), mesh.uplink(), mesh.link_speed().downlink_bytes_per_s].map(mbit);
                eprint!(" {link:.1}={up:.1}/{down:.1}");
            }
            eprintln!();
        }
    }
    report.set("measured_s", (world.now() - began) as f64 / 1e9);
    report.set("error_max", errors(world).into_iter().fold(0.0, f64::max));
    world.run((began + 60 * SECOND).saturating_sub(world.now()));
    let megabytes = |world: &World| world.traffic().probe_bytes as f64 / params.nodes as f64 / 1e6;
    let first_minute = megabytes(world);
    report.set("first_minute_mb", first_minute);
    world.run(240 * SECOND);
    report.set("next_four_minutes_mb", megabytes(world) - first_minute);
    report.set("later_error_max", errors(world).into_iter().fold(0.0, f64::max));
    super::demand(world, report, "measured_s", 20.0);
    super::demand(world, report, "later_error_max", 0.25);
}
