//! How fast many sources, slow sources and swarms are.

use std::time::Duration;

use super::sim::*;
use crate::download::{Bottleneck, WINDOW_BYTES};

/// A receiver on 4 Gbit/s and sources with these uplinks; all is connected and runs.
fn world(pieces: u32, uplinks: &[f64], seed: u64) -> (Sim, usize) {
    let mut sim = Sim::new(large_file(pieces), seed);
    let receiver = sim.add_empty(4.0 * GBIT, 4.0 * GBIT);
    sim.download(receiver, WINDOW_BYTES);
    for uplink in uplinks {
        let source = sim.add_full(*uplink, 4.0 * GBIT);
        sim.connect(receiver, source);
    }
    (sim, receiver)
}

fn rate(sim: &Sim) -> f64 {
    sim.manifest.bytes() as f64 / sim.since_start().as_secs_f64()
}

fn duplicate_bytes(sim: &Sim, node: usize) -> u64 {
    sim.nodes[node].download.as_ref().expect("it downloads").progress().duplicate_bytes
}

#[test]
fn unequal_sources_add_up() {
    for seed in 0..2 {
        let (mut sim, receiver) = world(2048, &[GBIT, GBIT, GBIT, GBIT / 10.0], seed);
        sim.finish(Duration::from_secs(60));
        println!("{:.2} Gbit/s of 3.1, {} duplicate bytes", rate(&sim) / GBIT, duplicate_bytes(&sim, receiver));
        assert!(rate(&sim) >= 2.9 * GBIT, "{:.2} Gbit/s", rate(&sim) / GBIT);
        assert!(duplicate_bytes(&sim, receiver) <= sim.manifest.bytes() / 100);
    }
}

#[test]
fn many_slow_sources_add_up_after_the_start() {
    let uplink = GBIT / 200.0;
    let (mut sim, _) = world(200, &[uplink; 12], 1);
    sim.finish(Duration::from_secs(60));
    assert!(rate(&sim) >= 10.0 * uplink, "the rate of {:.1} sources", rate(&sim) / uplink);
}

#[test]
fn one_source_is_never_left_waiting() {
    let (mut sim, _) = world(512, &[GBIT], 1);
    sim.finish(Duration::from_secs(60));
    assert!(rate(&sim) >= 0.97 * GBIT, "{:.2} Gbit/s", rate(&sim) / GBIT);
}

#[test]
fn small_files_cost_no_round_trip_each() {
    let mut sim = Sim::new(small_files(10_000, 16 * 1024), 1);
    let receiver = sim.add_empty(GBIT, 4.0 * GBIT);
    sim.download(receiver, WINDOW_BYTES);
    for _ in 0..2 {
        let source = sim.add_full(GBIT, GBIT);
        sim.connect(receiver, source);
    }
    sim.finish(Duration::from_secs(60));
    println!("{:.2} Gbit/s of 2", rate(&sim) / GBIT);
    assert!(rate(&sim) >= 1.7 * GBIT, "{:.2} Gbit/s", rate(&sim) / GBIT);
}

#[test]
fn a_source_that_is_killed_makes_no_pause() {
    for (silent, seed) in [(false, 1), (true, 2)] {
        let (mut sim, receiver) = world(1024, &[GBIT, GBIT], seed);
        sim.run_to(receiver, 0.5);
        sim.nodes[1].alive = false;
        if !silent {
            sim.disconnect(receiver, 1);
        }
        sim.finish(Duration::from_secs(60));
        let pause = sim.nodes[receiver].longest_pause;
        println!("longest pause {pause:?}, done after {:?}", sim.since_start());
        assert!(pause <= Duration::from_millis(500), "{pause:?}");
        // Half at 2 Gbit/s, half at 1 Gbit/s: 2.15 s and 4.29 s.
        assert!(sim.since_start() <= Duration::from_secs(7), "{:?}", sim.since_start());
    }
}

#[test]
fn a_source_that_becomes_slow_does_not_hold_up_the_end() {
    for (share, seed) in [(0.5, 1), (0.97, 2), (0.985, 3), (0.995, 4)] {
        let (mut sim, receiver) = world(2048, &[GBIT, GBIT, GBIT, GBIT], seed);
        sim.run_to(receiver, share);
        sim.nodes[1].up = 50e3;
        sim.finish(Duration::from_secs(60));
        let end = sim.now - sim.nodes[receiver].nearly.expect("it is done");
        println!(
            "at {share}: last 1 % {end:?} of {:?}, {} duplicate bytes",
            sim.since_start(),
            duplicate_bytes(&sim, receiver)
        );
        assert!(end <= sim.since_start() / 50 + Duration::from_secs(1), "{end:?} of {:?}", sim.since_start());
        assert!(duplicate_bytes(&sim, receiver) <= sim.manifest.bytes() / 100);
    }
}

#[test]
fn seven_that_fetch_together_take_little_more_than_the_time_of_one_copy() {
    let link = GBIT / 10.0;
    let mut sim = Sim::new(large_file(500), 1);
    sim.add_full(link, link);
    for node in 1..=7 {
        sim.add_empty(link, link);
        sim.download(node, WINDOW_BYTES);
    }
    for node in 1..=7 {
        (0..=7).filter(|other| *other != node).for_each(|other| sim.connect(node, other));
    }
    sim.finish(Duration::from_secs(120));
    println!("{:.2} × one copy", link / rate(&sim));
    assert!(link / rate(&sim) <= 1.2, "{:.2} × one copy", link / rate(&sim));
}

#[test]
fn a_slow_disk_holds_up_the_wire_and_is_named() {
    let (mut sim, receiver) = world(256, &[GBIT, GBIT], 1);
    sim.nodes[receiver].disk = GBIT / 4.0;
    sim.run_to(receiver, 0.5);
    let download = sim.nodes[receiver].download.as_ref().expect("it downloads");
    assert_eq!(download.explain(), Bottleneck::Disk);
    sim.finish(Duration::from_secs(60));
    assert!(rate(&sim) >= 0.24 * GBIT, "{:.2} Gbit/s", rate(&sim) / GBIT);
}
