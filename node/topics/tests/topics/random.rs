//! Random writers, listeners, partitions, crashes and restarts.
//!
//! `BANYAN_SEEDS=0..10000 cargo test -p banyan-topics --test topics random::` runs other seeds than the first 150.

use std::time::Duration;

use banyan_testkit::seeds;
use banyan_topics::{Config, Item, Subscription};

use crate::world::{MS, S, World, draft, filters};

const TOPICS: [&str; 8] = ["a", "a/1", "a/2", "a/1/x", "b/1", "b/2", "c", "$d/1"];
const FILTERS: [&str; 9] = ["#", "#", "a/#", "a/+", "+/1", "a/1", "b/#", "c", "$d/#"];
const LOG_AGE: u64 = 120 * S;
/// A writer stores a value, and restarts before the reader has seen its advert.
const RESTART_BEFORE_ADVERT: u64 = 341_463_072;
/// A reader learns from another node's copies that an epoch has ended, before it has seen that epoch's advert.
const END_BEFORE_ADVERT: u64 = 664_867_644;
/// Copies of a later epoch reach a reader before their writer can tell it of one that it has missed.
const COPIES_BEFORE_WRITER: u64 = 487_827_716;
/// A removal replaces another, which still waits in a listener's queue.
const REMOVAL_AFTER_REMOVAL: u64 = 7_005_241;

/// A world after random activity and faults, with all partitions healed.
fn stir(seed: u64, noise: f64) -> World {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x5eed);
    let nodes = match rng.u8(..100) {
        0..2 => rng.usize(21..=50),
        2..12 => rng.usize(9..=20),
        _ => rng.usize(3..=8),
    };
    let mut bound = |small: usize| if rng.u8(..4) == 0 { rng.usize(small..4 * small) } else { 1 << 26 };
    let config = Config {
        log_age: Duration::from_micros(LOG_AGE),
        log_bytes: bound(2000),
        copies_bytes: bound(4000),
        index_bytes: bound(300),
        queue_bytes: bound(8000),
        ..Config::default()
    };
    let mut world = World::new(seed, nodes, config);
    world.noise = noise;
    let (writers, faults) = (rng.usize(1..=nodes.min(12)), rng.u8(0..14));
    (0..rng.usize(1..=nodes)).for_each(|_| listen(&mut world, rng.usize(..nodes), &mut rng));
    for step in 0..rng.usize(30..250) {
        let (node, listener) = (rng.usize(..nodes), rng.usize(..world.listeners.len()));
        let node = if rng.bool() { node % writers } else { node };
        match rng.u8(..100) {
            kind if kind < faults => fault(&mut world, node, &mut rng),
            _ if !world.is_up(node) => {
                if rng.u8(..3) == 0 {
                    world.start(node);
                }
            }
            20..26 => listen(&mut world, node, &mut rng),
            26..28 => world.unlisten(listener),
            28..32 => world.pause(listener, rng.bool()),
            32..42 => world.save(node),
            42..46 => world.isolate(node, 0),
            _ if node >= writers => {}
            _ => {
                for burst in 0..[1, 1, 1, 3, 12][rng.usize(..5)] {
                    let payload = if rng.u8(..10) == 0 { String::new() } else { format!("{step}.{burst}") };
                    world
                        .put(node, draft(TOPICS[rng.usize(..TOPICS.len())], &payload, rng.bool()))
                        .expect("it is written");
                }
            }
        }
        let longest = match rng.u16(..1000) {
            0..4 => 3 * LOG_AGE,
            4..80 => 8 * S,
            80..400 => 500 * MS,
            _ => 10 * MS,
        };
        world.run(rng.u64(100..longest));
    }
    for node in 0..nodes {
        world.isolate(node, 0);
        if !world.is_up(node) && rng.bool() {
            world.start(node);
        }
    }
    (0..world.listeners.len()).for_each(|listener| world.pause(listener, false));
    world.run(LOG_AGE * 3 / 2);
    world
}

fn listen(world: &mut World, node: usize, rng: &mut fastrand::Rng) {
    let chosen: Vec<&str> = (0..[1, 1, 2, 3][rng.usize(..4)]).map(|_| FILTERS[rng.usize(..FILTERS.len())]).collect();
    let since = Duration::from_secs([0, 0, 0, 5, 600][rng.usize(..5)]);
    world.listen(node, Subscription { since, ..filters(&chosen) });
}

fn fault(world: &mut World, node: usize, rng: &mut fastrand::Rng) {
    match rng.u8(..8) {
        0..2 => world.isolate(node, rng.usize(1..3)),
        2..4 => world.break_a_stream(),
        _ if !world.is_up(node) => world.start(node),
        4 => world.leave(node),
        kind => {
            world.kill(node);
            if kind == 5 {
                world.start(node);
            }
        }
    }
}

#[test]
fn every_listener_has_every_message_once_and_in_order_or_was_told_and_all_agree_on_last_values() {
    let (mut failed, mut totals) = (Vec::new(), [0; 4]);
    for seed in
        seeds((0..150).chain([RESTART_BEFORE_ADVERT, END_BEFORE_ADVERT, COPIES_BEFORE_WRITER, REMOVAL_AFTER_REMOVAL]))
    {
        let mut world = stir(seed, 0.0);
        // A newcomer must agree with those that were there all along.
        if let Some(node) = (0..world.nodes.len()).rfind(|node| world.is_up(*node)) {
            world.listen(node, filters(&["#", "$d/#"]));
        }
        world.run(10 * S);
        failed.extend(world.check().err().map(|why| format!("BANYAN_SEEDS={seed}: {why}")));
        for item in world.listeners.iter().flat_map(|listener| &listener.items) {
            match item {
                Item::Message(_) => totals[0] += 1,
                Item::Gap(gap) => totals[1 + usize::from(gap.count.is_none())] += 1,
                _ => {}
            }
        }
        totals[3] += world.nodes.iter().filter_map(|node| Some(node.topics.as_ref()?.stats().recovered)).sum::<u64>();
    }
    println!("messages, counted gaps, other gaps, messages from copies: {totals:?}");
    assert!(failed.is_empty(), "{} seeds fail:\n{}", failed.len(), failed[..failed.len().min(20)].join("\n"));
}

#[test]
fn changed_bytes_on_streams_cause_no_panic() {
    let stats = (0..40).flat_map(|seed| stir(seed, 0.05).nodes).filter_map(|node| Some(node.topics?.stats()));
    assert!(stats.map(|stats| stats.broken_streams).sum::<u64>() > 0);
}
