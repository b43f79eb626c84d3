//! A tree becomes a chain in one step, whatever its shape and size.

use banyan_testkit::fresh_seeds;
use banyan_tree::{ChildLimit, Config, Event, Input, Load, MoveReason};

use crate::world::{Delays, World, ms, peer, s};

/// A tree of `count` followers with drawn capacities.
fn drawn_tree(seed: u64, count: u16) -> World {
    let mut world = World::new(seed, Delays::LAN);
    world.origin(4, Config::default());
    for number in 1..=count {
        let capacity = world.rng.u16(1..6);
        world.add(number, capacity, Config::default());
    }
    world.run(ms(200));
    for number in 1..=count {
        world.input(number, Input::Subscribe);
    }
    world.settle(s(10));
    world.run(ms(200));
    world
}

/// Runs until nodes have stopped moving up. A move beside the demand for a chain outdates a tail, and costs a search.
fn come_to_rest(world: &mut World) {
    for _ in 0..30 {
        world.events.clear();
        world.run(s(3));
        if !world.events.iter().any(|(_, _, event)| matches!(event, Event::Attached { .. })) {
            return;
        }
    }
    panic!("the tree does not come to rest");
}

fn demand_a_chain(world: &mut World) {
    world.events.clear();
    world.input(0, Input::Load(Load { child_limit: Some(ChildLimit::Everywhere(1)), ..Load::default() }));
}

#[test]
fn each_node_moves_at_most_once_and_asks_only_its_new_parent() {
    for (seed, count) in fresh_seeds(5).map(|seed| (seed, [2, 5, 17, 40, 140][seed as usize % 5])) {
        let mut world = drawn_tree(seed, count);
        come_to_rest(&mut world);
        world.never_starving = (1..=count).map(peer).collect();
        demand_a_chain(&mut world);
        assert!(world.run_until(s(1), |world| u16::from(world.greatest_depth()) == count), "seed {seed}");
        let mut moved = Vec::new();
        for (_, number, event) in &world.events {
            if let Event::Attached { reason: MoveReason::Shed, tries, .. } = event {
                assert!(*tries == 1 && !moved.contains(number), "seed {seed}: node {number}, {tries} tries");
                moved.push(*number);
            }
        }
    }
}
