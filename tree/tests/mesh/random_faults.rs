//! Several hundred small meshes under random faults; then they are healed and have to be one tree.
//!
//! A failure prints one line; `BANYAN_SEEDS=<seed> cargo test -p banyan-tree --test mesh random_faults`
//! replays it (with `TREE_TRACE=1` step by step).

use std::panic::{AssertUnwindSafe, catch_unwind};

use banyan_testkit::seeds;
use banyan_tree::{Config, Input};

use crate::world::{Delays, World, ms, peer, s};

const MESHES: u64 = 500;

/// The nodes of a mesh, the origin not counted: 1, 2, …
fn others(world: &World) -> Vec<u16> {
    world.nodes.keys().map(|peer| crate::world::number(*peer)).filter(|number| *number > 0).collect()
}

fn fault(world: &mut World, count: u16) {
    let number = world.rng.u16(1..=count);
    let other = world.rng.u16(0..=count);
    let alive = world.nodes.contains_key(&peer(number));
    match world.rng.u8(..16) {
        0 | 1 if others(world).len() > 2 => world.kill(number),
        2 if others(world).len() > 2 => world.kill_silently(number),
        3..=5 if alive => {
            world.restart(number);
            world.input(number, Input::Subscribe);
        }
        3..=5 => revive(world, number),
        6 | 7 => world.drop_link(peer(number), peer(other), ms(5)),
        8 => world.break_stream(peer(number)),
        9 if alive => {
            let capacity = world.rng.u16(0..6);
            world.set_capacity(number, capacity);
        }
        10 if number != other => world.cut(&[number], &[other]),
        11 => world.heal(),
        12 if alive => {
            if let Some(parent) = world.parent(number).map(peer) {
                world.input(number, Input::Silent { peer: parent });
                match world.rng.u8(..3) {
                    0 => world.input_later(ms(60), peer(number), Input::Heard { peer: parent }),
                    1 => {
                        world.input_later(ms(150), peer(number), Input::Lost { peer: parent });
                        world.input_later(ms(900), peer(number), Input::Heard { peer: parent });
                    }
                    _ => {}
                }
            }
        }
        13 if alive => world.input(number, Input::Unsubscribe),
        14 if alive => world.input(number, Input::Subscribe),
        15 if world.rng.u8(..4) == 0 => {
            world.restart(0);
            let epoch = 1 + u64::try_from((world.now - world.start).as_millis()).expect("a short test");
            world.input(0, Input::Publish { epoch });
        }
        _ => {}
    }
}

fn revive(world: &mut World, number: u16) {
    world.restart(number);
    world.input(number, Input::Subscribe);
}

fn run_mesh(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let delays = [Delays::INSTANT, Delays::LAN, Delays::LAN, Delays::SLOW][rng.usize(..4)].clone();
    let mut world = World::new(rng.u64(..), delays);
    let count = rng.u16(2..12);
    let config = Config { max_depth: rng.u8(4..17), ..Config::default() };
    world.origin(rng.u16(1..5), config.clone());
    for number in 1..=count {
        world.add(number, rng.u16(1..5), config.clone());
        if rng.bool() {
            world.input(number, Input::Subscribe);
        }
    }
    for _ in 0..rng.u32(5..40) {
        world.run(ms(rng.u64(0..700)));
        fault(&mut world, count);
    }
    // Heal: everyone is back, reaches everyone, wants the track, and there is room for all.
    world.heal();
    for number in 1..=count {
        if !world.nodes.contains_key(&peer(number)) || world.has_left(number) {
            revive(&mut world, number);
        } else {
            world.input(number, Input::Subscribe);
        }
        world.set_capacity(number, 4);
    }
    world.set_capacity(0, 8);
    world.settle(s(12));
}

#[test]
fn small_meshes_under_random_faults_heal_into_one_tree() {
    let mut failed = Vec::new();
    for seed in seeds(0..MESHES) {
        if catch_unwind(AssertUnwindSafe(|| run_mesh(seed))).is_err() {
            eprintln!("FAILED: BANYAN_SEEDS={seed} cargo test -p banyan-tree --test mesh random_faults");
            failed.push(seed);
        }
        assert!(failed.len() < 10, "too many failures: seeds {failed:?}");
    }
    assert!(failed.is_empty(), "seeds {failed:?}");
}
