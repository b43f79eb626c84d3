//! Watches for the tracks below a prefix.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use banyan_gossip::TrackName;
use banyan_testkit::fresh_seeds;

use super::{
    LIVE, World, address,
    many_tracks::{name, publish},
};
use crate::mesh::Input;

fn watch(world: &mut World, node: usize) {
    let now = world.now;
    world.mesh(node).watch_prefix(now, TrackName::new("cam").expect("valid")).expect("there is room");
    world.collect();
}

/// The tracks that were found since the last call. None may come twice.
fn found(world: &mut World, node: usize) -> BTreeSet<TrackName> {
    let mut found = BTreeSet::new();
    while let Some((_, track)) = world.mesh(node).poll_found() {
        assert!(found.insert(track));
    }
    found
}

fn names(tracks: Range<usize>) -> BTreeSet<TrackName> {
    tracks.map(name).collect()
}

#[test]
fn a_watch_finds_the_tracks_of_linked_and_other_peers_at_once_and_then_rests() {
    for seed in fresh_seeds(3) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = World::seeded(seed, 20, |_| {});
        world.run(Duration::from_secs(5));
        publish(&mut world, 1, 0..700);
        let now = world.now;
        for other in ["cam", "camera/1", "other/cam/1"] {
            world.mesh(1).publish(now, &TrackName::new(other).expect("valid"), LIVE).expect("publishes");
        }
        world.run(Duration::from_secs(1));
        watch(&mut world, 19);
        world.run(Duration::from_millis(500));
        assert_eq!(found(&mut world, 19), names(0..700), "seed {seed}");
        let mut next = 700;
        for _ in 0..20 {
            let tracks = next..next + rng.usize(1..40);
            next = tracks.end;
            publish(&mut world, rng.usize(..20), tracks.clone());
            world.run(Duration::from_millis(500));
            assert_eq!(found(&mut world, 19), names(tracks), "seed {seed}");
        }
        world.run(Duration::from_secs(2));
        assert_eq!(world.mesh(19).prefixes.at, None, "seed {seed}");
    }
}

#[test]
fn a_watch_finds_the_tracks_of_a_publisher_that_has_restarted() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(2));
    watch(&mut world, 2);
    publish(&mut world, 1, 0..60);
    world.run(Duration::from_secs(1));
    assert_eq!(found(&mut world, 2), names(0..60));
    world.crash(1);
    world.start(1, 100, |_| {});
    publish(&mut world, 1, 60..100);
    world.run(Duration::from_secs(5));
    assert_eq!(found(&mut world, 2), names(60..100));
}

#[test]
fn a_census_finds_the_tracks_of_a_publisher_that_is_out_of_reach() {
    let mut world = World::new(3, |_| {});
    let (publisher, now) = (world.order[1], world.now);
    for node in 1..3 {
        world.mesh(node).handle_input(now, Input::Addresses(vec![address(99)]));
    }
    world.run(Duration::from_secs(2));
    publish(&mut world, 1, 0..60);
    watch(&mut world, 2);
    world.run(Duration::from_secs(20));
    assert!(world.mesh(2).links().link(&publisher).is_none());
    assert_eq!(found(&mut world, 2), names(0..60));
}

#[test]
fn watches_are_bounded_and_make_room_when_they_end() {
    let mut world = World::new(1, |_| {});
    let now = world.now;
    let mesh = world.mesh(0);
    let watches: Vec<_> = std::iter::from_fn(|| mesh.watch_prefix(now, name(0))).take(1000).collect();
    assert_eq!(watches.len(), 256);
    mesh.unwatch_prefix(watches[7]);
    assert!(mesh.watch_prefix(now, name(0)).is_some());
}
