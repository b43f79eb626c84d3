//! Gossip on links that have a queue.

use std::time::Duration;

use banyan_gossip::{
    Message, Row,
    op::{Op, SignedOp},
};
use banyan_testkit::fresh_seeds;

use super::{Control, Input, World};

#[test]
fn rows_do_not_pile_up_in_a_stalled_link_and_the_peer_catches_up() {
    const NODES: usize = 6;
    const CHANGES: usize = 20;
    for seed in fresh_seeds(3) {
        let mut world = World::seeded(seed, NODES, |config| {
            // Periodic comparisons must not do the catching up.
            config.gossip.sync_interval = (Duration::from_hours(1), Duration::from_secs(3_601));
        });
        world.run(Duration::from_secs(10));
        let stalled = world.order[NODES - 1];
        world.cut.insert(stalled);
        for change in 0..CHANGES {
            for index in 0..NODES - 1 {
                world.input(world.order[index], Input::Addresses(vec![format!("/ip4/10.0.1.{change}/tcp/1")]));
            }
            world.run(Duration::from_millis(100));
        }
        for peer in &world.order {
            let rows =
                world.held.iter().filter(|(from, to, _)| (*from, *to) == (*peer, stalled)).map(|held| match held {
                    (_, _, Control::Gossip(Message::Ops(ops))) => ops.len(),
                    _ => 0,
                });
            // Without backpressure each link would hold at least the sender's own changes.
            assert!(rows.sum::<usize>() < CHANGES, "seed {seed}");
        }
        world.heal();
        world.run(Duration::from_secs(5));
        for index in 0..NODES - 1 {
            let peer = world.order[index];
            let own = world.mesh(index).table().row(&peer).cloned();
            assert_eq!(world.mesh(NODES - 1).table().row(&peer).cloned(), own, "seed {seed}");
        }
    }
}

/// Two linked nodes. The link has stalled, and node 0 has sent enough rows for a late marker.
fn stalled_pair() -> World {
    let mut world = World::new(2, |config| {
        config.gossip.sync_interval = (Duration::from_hours(1), Duration::from_secs(3_601));
    });
    world.run(Duration::from_secs(10));
    world.cut.insert(world.order[1]);
    for change in 0..10 {
        world.input(world.order[0], Input::Addresses(vec![format!("/ip4/10.0.1.{change}/tcp/1")]));
        world.run(Duration::from_millis(100));
    }
    world
}

#[test]
fn a_lost_marker_does_not_hold_rows_back_for_ever() {
    let mut world = stalled_pair();
    world.held.clear();
    world.heal();
    // Each end pings at least every 30 s.
    world.run(Duration::from_secs(40));
    let sender = world.order[0];
    let own = world.mesh(0).table().row(&sender).cloned();
    assert_eq!(world.mesh(1).table().row(&sender).cloned(), own);
}

#[test]
fn the_first_row_of_an_incarnation_passes_a_stalled_link() {
    // Such a row refutes a suspicion, so it must not wait.
    let mut world = stalled_pair();
    let (now, [sender, receiver]) = (world.now, [0, 1].map(|index| world.order[index]));
    let row = world.mesh(0).table().row(&sender).cloned().expect("its own");
    for (version, passes) in [(1, true), (2, false)] {
        world.held.clear();
        let op = SignedOp::new(Op::Row(Row { version, ..row.clone() }), [0; 64]);
        world.mesh(0).send_ops(now, receiver, vec![op]);
        world.collect();
        world.run(Duration::from_millis(10));
        let is_sent = world.held.iter().any(|(.., message)| matches!(message, Control::Gossip(Message::Ops(_))));
        assert_eq!(is_sent, passes);
    }
}
