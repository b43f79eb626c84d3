//! A download asks whether the path from its server has a queue.

use std::time::Duration;

use banyan_gossip::PeerId;
use banyan_testkit::fresh_seeds;

use super::World;

/// Lets node 1 watch `servers` for a second, as a download does. Returns the last answer.
fn watch(world: &mut World, servers: &[PeerId]) -> Vec<PeerId> {
    let mut late = Vec::new();
    for _ in 0..4 {
        let now = world.now;
        late = world.mesh(1).watch_paths(now, servers);
        world.mesh(1).survey_sites(now);
        world.collect();
        world.run(Duration::from_millis(250));
    }
    late
}

#[test]
fn a_server_behind_a_queue_is_found_among_more_links_than_a_survey_asks() {
    for seed in fresh_seeds(4) {
        let mut world = World::seeded(seed, 30, |_| {});
        world.run(Duration::from_secs(5));
        let (fetcher, slow, quick) = (world.order[1], world.order[2], world.order[3]);
        for peer in world.order.clone().into_iter().filter(|peer| *peer != fetcher) {
            world.dial(fetcher, peer, None);
        }
        world.delays.insert(slow, Duration::from_millis(40));
        assert_eq!(watch(&mut world, &[slow, quick]), [slow], "seed {seed}");
        world.delays.clear();
        world.run(Duration::from_secs(5));
        let now = world.now;
        assert_eq!(world.mesh(1).watch_paths(now, &[slow, quick]), [], "seed {seed}: the finding has expired");
    }
}
