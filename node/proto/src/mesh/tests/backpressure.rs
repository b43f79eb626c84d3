//! Gossip on links that have a queue.

use std::time::Duration;

use banyan_gossip::Message;

use super::{Control, Input, World, drawn_seeds};

#[test]
fn rows_do_not_pile_up_in_a_stalled_link_and_the_peer_catches_up() {
    const NODES: usize = 6;
    const CHANGES: usize = 20;
    for seed in drawn_seeds(3) {
        let mut world = World::seeded(seed, NODES, |config| {
            // Periodic comparisons must not do the catching up.
            config.gossip.sync_interval = (Duration::from_secs(3_600), Duration::from_secs(3_601));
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
