//! Voluntary moves: better places, lowered and raised capacities.

use banyan_tree::{ChildLimit, Config, Event, Input, Load, MoveReason};

use crate::world::{Delays, World, chain, ms, peer, s};

fn moves_up(world: &World) -> usize {
    let is_move = |event: &Event| matches!(event, Event::Attached { reason: MoveReason::MovedUp, .. });
    world.events.iter().filter(|(.., event)| is_move(event)).count()
}

fn detached(world: &World) -> usize {
    world.events.iter().filter(|(.., event)| matches!(event, Event::Detached { .. })).count()
}

#[test]
fn node_moves_up_two_levels_without_an_interruption() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = chain(seed, 4);
        world.never_starving.extend((1..=4).map(peer));
        // A place at depth 1: a gain of 2 levels for node 3, of 3 for node 4.
        world.set_capacity(0, 2);
        world.run(s(8));
        assert_eq!(moves_up(&world), 1);
        assert_eq!(detached(&world), 0);
        world.settle(s(1));
        assert!(world.greatest_depth() <= 3);
    }
}

/// A chain in which everybody has heard that uplinks carry so many children.
fn fitted_chain(length: u16, children: u16) -> World {
    let mut world = chain(7, length);
    world.input(0, Input::Load(Load { rate: 1_000, ..Load::default() }));
    world.input(0, Input::Fit { children_max: children, uplink: Some(1_500 * u64::from(children)) });
    world.run(s(2));
    world
}

#[test]
fn where_uplinks_carry_few_children_only_a_node_that_is_far_down_moves_up() {
    for (children, length, moves) in [(3, 4, 0), (3, 8, 1), (30, 4, 1)] {
        let mut world = fitted_chain(length, children);
        world.set_capacity(0, 2);
        world.run(s(15));
        assert_eq!(moves_up(&world), moves, "{children} children fit, a chain of {length}");
    }
}

#[test]
fn where_uplinks_carry_few_children_nobody_moves_to_a_place_that_is_still_far_down() {
    for (parent, moves) in [(6, 0), (5, 1)] {
        let mut world = fitted_chain(12, 3);
        world.set_capacity(parent, 2);
        world.run(s(15));
        assert_eq!(moves_up(&world), moves, "a place below {parent}");
    }
}

#[test]
fn a_node_whose_uplink_carries_nobody_does_not_move_up() {
    for (children_max, moves) in [(0, 0), (1, 1)] {
        let mut world = fitted_chain(7, 3);
        world.input(7, Input::Fit { children_max, uplink: Some(500 + 1_000 * u64::from(children_max)) });
        world.set_capacity(0, 2);
        world.run(s(15));
        assert_eq!(moves_up(&world), moves, "{children_max} children fit");
    }
}

#[test]
fn gain_of_one_level_has_to_last() {
    let mut world = chain(20, 2);
    world.set_capacity(0, 2);
    world.run(s(28));
    assert_eq!((world.depth(2), moves_up(&world)), (Some(2), 0));
    // Gone in between: patience begins anew.
    world.set_capacity(0, 1);
    world.run(s(3));
    world.set_capacity(0, 2);
    world.run(s(28));
    assert_eq!((world.depth(2), moves_up(&world)), (Some(2), 0));
    world.run(s(22));
    assert_eq!((world.depth(2), moves_up(&world)), (Some(1), 1));
    assert_eq!(detached(&world), 0);
}

#[test]
fn moves_end() {
    // A deep tree gets many slots at once: it becomes flat, and then stays as it is.
    let mut world = chain(30, 10);
    world.never_starving.extend((1..=10).map(peer));
    for number in 0..=10 {
        world.set_capacity(number, 4);
    }
    world.run(s(300));
    let moves = moves_up(&world);
    assert!(world.greatest_depth() <= 3, "depth {}", world.greatest_depth());
    assert!(moves <= 30, "{moves} moves");
    world.run(s(600));
    assert_eq!(moves_up(&world), moves, "nobody flaps");
    assert_eq!(detached(&world), 0);
}

#[test]
fn nobody_moves_more_often_than_every_ten_seconds() {
    let mut world = chain(40, 12);
    for number in 0..=12 {
        world.set_capacity(number, 2);
    }
    world.run(s(200));
    for number in 1..=12 {
        let is_move = |event: &Event| matches!(event, Event::Attached { reason: MoveReason::MovedUp, .. });
        let moves: Vec<_> = world.events.iter().filter(|(_, node, event)| *node == number && is_move(event)).collect();
        assert!(moves.windows(2).all(|two| two[1].0 - two[0].0 >= s(10)), "{moves:?}");
    }
}

#[test]
fn lowered_capacity_sheds_gently_and_raised_opens_slots() {
    for seed in banyan_testkit::seeds(50..55) {
        let mut world = World::new(seed, Delays::LAN);
        world.origin(6, Config::default());
        for number in 1..=8 {
            world.add(number, 6, Config::default());
        }
        world.run(s(1));
        for number in 1..=8 {
            world.input(number, Input::Subscribe);
        }
        world.settle(s(5));
        assert!(world.tree(0).children().count() >= 5);
        world.never_starving.extend((1..=8).map(peer));
        world.set_capacity(0, 2);
        world.run(s(9));
        assert_eq!(world.tree(0).children().count(), 2, "shed before they are forced to go");
        assert_eq!(detached(&world), 0);
        world.settle(s(1));

        assert_eq!(world.tree(0).entry().expect("it publishes").free, 0);
        world.set_capacity(0, 6);
        assert_eq!(world.tree(0).entry().expect("it publishes").free, 3, "and one is kept for repairs");
    }
}

#[test]
fn child_that_finds_no_other_parent_is_dropped_after_its_time() {
    let mut world = World::new(60, Delays::LAN);
    world.origin(2, Config::default());
    for number in 1..=2 {
        world.add(number, 0, Config::default());
    }
    world.run(ms(200));
    for number in 1..=2 {
        world.input(number, Input::Subscribe);
    }
    world.settle(s(3));
    world.set_capacity(0, 1);
    world.run(s(9));
    assert_eq!(world.tree(0).children().count(), 2, "it may look for 10 s");
    world.run(s(2));
    assert_eq!(world.tree(0).children().count(), 1);
    assert_eq!(world.nodes[&peer(0)].slots.used(), 1);
    world.set_capacity(0, 2);
    world.settle(s(1));
}

#[test]
fn capacity_raised_in_time_keeps_the_shed_child() {
    let mut world = World::new(61, Delays::LAN);
    world.origin(2, Config::default());
    for number in 1..=2 {
        world.add(number, 0, Config::default());
    }
    world.run(ms(200));
    for number in 1..=2 {
        world.input(number, Input::Subscribe);
    }
    world.settle(s(3));
    world.set_capacity(0, 1);
    world.run(s(5));
    world.set_capacity(0, 2);
    world.run(s(20));
    assert_eq!(detached(&world), 0);
    world.settle(s(1));
}

/// A star of so many children, each of which offers many slots.
fn star(seed: u64, children: u16) -> World {
    let config = Config { max_depth: 32, ..Config::default() };
    let mut world = World::new(seed, Delays::LAN);
    world.origin(32, config.clone());
    for number in 1..=children {
        world.add(number, 32, config.clone());
    }
    world.run(ms(500));
    for number in 1..=children {
        world.input(number, Input::Subscribe);
    }
    world.settle(s(5));
    assert_eq!(world.greatest_depth(), 1);
    world.never_starving.extend((1..=children).map(peer));
    world.events.clear();
    world
}

fn moves(world: &World) -> usize {
    world.events.iter().filter(|(.., event)| matches!(event, Event::Attached { .. })).count()
}

#[test]
fn a_star_becomes_a_chain_when_the_track_takes_all_there_is() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = star(seed, 20);
        world.input(0, Input::Load(Load { child_limit: Some(ChildLimit::Everywhere(1)), ..Load::default() }));
        world.run(s(2));
        assert_eq!(world.greatest_depth(), 20, "seed {seed}");
        assert!(moves(&world) <= 2 * 20, "seed {seed}: {} moves", moves(&world));
    }
}

#[test]
fn children_that_the_uplink_does_not_carry_go_to_those_that_stay() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = star(seed, 12);
        world.input(0, Input::Fit { children_max: 3, uplink: Some(12_500_000) });
        world.run(s(2));
        assert_eq!(world.greatest_depth(), 2, "seed {seed}");
        let fed: Vec<_> = (1..=12).filter(|number| world.depth(*number) == Some(1)).collect();
        assert_eq!((fed.len(), moves(&world)), (3, 9), "seed {seed}");
    }
}

#[test]
fn an_orphan_of_a_chain_takes_no_gap_while_a_full_node_holds_its_next_object() {
    for seed in banyan_testkit::seeds(0..20) {
        let mut world = star(seed, 6);
        world.never_starving.clear();
        // The track is unpaced, or takes more than half of each uplink.
        if seed % 2 == 0 {
            world.input(0, Input::Load(Load { child_limit: Some(ChildLimit::Everywhere(1)), ..Load::default() }));
        } else {
            world.input(0, Input::Load(Load { rate: 600_000, ..Load::default() }));
            world.run(s(1));
            (0..=6)
                .rev()
                .for_each(|number| world.input(number, Input::Fit { children_max: 1, uplink: Some(1_000_000) }));
        }
        world.make_reliable();
        world.run(s(3));
        let at_depth = |depth| (1..=6).find(|number| world.depth(*number) == Some(depth)).expect("a chain");
        let [late, relay, orphan] = [3, 4, 5].map(at_depth);
        (0..=6).for_each(|number| world.input(number, Input::Ring { oldest: 0, next: 100 }));
        // The only free place will be below a node that has joined late.
        world.input(late, Input::Ring { oldest: 50, next: 100 });
        world.input(orphan, Input::Ring { oldest: 0, next: 20 });
        let since = world.elapsed();
        world.kill(relay);
        world.run(ms(100));
        assert!(world.run_until(s(3), |world| world.depth(orphan).is_some()), "seed {seed}");
        world.run(s(1));
        let took_gap = |event: &&Event| matches!(event, Event::Attached { parent, .. } if *parent == peer(late));
        assert!(!world.events_of(orphan, since).iter().any(took_gap), "seed {seed}");

        // Once the orphan has caught up, the tree is a chain again.
        world.input(orphan, Input::Ring { oldest: 0, next: 100 });
        world.run(s(3));
        assert_eq!(world.greatest_depth(), 5, "seed {seed}");
    }
}
