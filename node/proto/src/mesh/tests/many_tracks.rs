//! Nodes with more tracks than their rows list.

use std::time::Duration;

use banyan_gossip::{RelayPolicy, TrackName};
use banyan_testkit::fresh_seeds;

use super::{LIVE, World};
use crate::mesh::{Control, Input, Output, RequestError, TRACKS_MAX, explain::inspect};

pub(super) fn name(index: usize) -> TrackName {
    TrackName::new(&format!("cam/{index:03}")).expect("valid")
}

pub(super) fn publish(world: &mut World, node: usize, tracks: std::ops::Range<usize>) {
    let now = world.now;
    for index in tracks {
        world.mesh(node).publish(now, &name(index), LIVE).expect("publishes");
    }
    world.collect();
}

pub(super) fn subscribe(world: &mut World, node: usize, tracks: std::ops::Range<usize>) {
    let now = world.now;
    for index in tracks {
        world.mesh(node).subscribe(now, &name(index)).expect("subscribes");
    }
    world.collect();
}

/// How many of these tracks a node is fed.
pub(super) fn fed(world: &mut World, node: usize, tracks: std::ops::Range<usize>) -> usize {
    let mesh = world.mesh(node);
    tracks.filter(|index| mesh.tree(&name(*index)).is_some_and(|tree| tree.depth().is_some())).count()
}

#[test]
fn five_hundred_tracks_of_one_node_are_followed_by_another_over_one_link() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 1, 0..500);
    subscribe(&mut world, 2, 0..500);
    world.run(Duration::from_secs(2));
    assert_eq!(fed(&mut world, 2, 0..500), 500);
    assert_eq!(world.mesh(1).slots().used(), 1, "one peer is fed");
    assert_eq!(inspect::tracks(world.mesh(2)).tracks.len(), 500);
}

#[test]
fn a_change_of_the_table_concerns_only_the_tracks_that_it_is_about() {
    let mut world = World::new(4, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 1, 0..100);
    publish(&mut world, 2, 100..200);
    subscribe(&mut world, 3, 0..200);
    world.run(Duration::from_secs(20));
    world.mesh(3).take_concerned();

    publish(&mut world, 1, 200..201);
    subscribe(&mut world, 3, 200..201);
    world.run(Duration::from_secs(5));
    assert_eq!(fed(&mut world, 3, 0..201), 201);
    let concerned = world.mesh(3).take_concerned();
    assert!(concerned.contains(&name(200)) && concerned.len() <= 2, "{concerned:?}");

    let now = world.now;
    world.mesh(2).set_tags(now, [("rack".to_owned(), "7".to_owned())].into());
    world.run(Duration::from_secs(5));
    assert_eq!(world.mesh(3).take_concerned(), (100..200).map(name).collect());
}

#[test]
fn thousands_of_tracks_of_one_node_are_followed() {
    let mut world = World::new(2, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 0, 0..2500);
    subscribe(&mut world, 1, 0..2500);
    world.run(Duration::from_secs(2));
    assert_eq!(fed(&mut world, 1, 0..2500), 2500);
}

#[test]
fn an_heir_joins_a_track_only_if_it_relays_and_keeps_room_for_its_own_users() {
    let mut world = World::new(2, |_| {});
    let stopping = world.mesh(1).me();
    let foreign = name(TRACKS_MAX);
    subscribe(&mut world, 0, 0..TRACKS_MAX / 2 - 1);
    assert!(world.mesh(0).may_inherit(&foreign, &stopping));
    subscribe(&mut world, 0, TRACKS_MAX / 2 - 1..TRACKS_MAX / 2);
    assert!(!world.mesh(0).may_inherit(&foreign, &stopping));
    assert!(world.mesh(0).may_inherit(&name(0), &stopping), "a track of its own takes no room");

    let mut world = World::new(2, |config| config.relay = RelayPolicy::Never);
    let stopping = world.mesh(1).me();
    assert!(!world.mesh(0).may_inherit(&name(0), &stopping));
    subscribe(&mut world, 0, 0..1);
    assert!(world.mesh(0).may_inherit(&name(0), &stopping));
}

#[test]
fn a_subscriber_that_waits_finds_a_track_that_comes_unlisted() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(2));
    subscribe(&mut world, 2, 60..100);
    publish(&mut world, 1, 0..50);
    world.run(Duration::from_secs(60));
    assert_eq!(fed(&mut world, 2, 60..100), 0);
    publish(&mut world, 1, 60..100);
    world.run(Duration::from_millis(500));
    assert_eq!(fed(&mut world, 2, 60..100), 40, "within the time for which everything is kept");
}

/// The mesh has room whenever two slots a node are open to joins: a ring through all nodes takes one.
#[test]
fn everyone_follows_all_tracks_with_few_slots() {
    let (mut runs, mut slow) = (0_usize, Vec::new());
    for seed in fresh_seeds(6) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (nodes, each, capacity) = (rng.usize(6..=14), rng.usize(1..=5), rng.u16(3..=7));
        let mut world = World::seeded(seed, nodes, |config| config.capacity = Some(capacity));
        world.run(Duration::from_secs(2));
        let (tracks, publishes_first) = (nodes * each, rng.bool());
        for publishes in [publishes_first, !publishes_first] {
            for node in 0..nodes {
                if publishes {
                    publish(&mut world, node, node * each..(node + 1) * each);
                } else {
                    // A node that follows a track already can publish it.
                    subscribe(&mut world, node, 0..tracks);
                }
                world.run(Duration::from_millis(rng.u64(0..40)));
            }
        }
        world.run(Duration::from_secs(20));
        runs += 1;
        if (0..nodes).any(|node| fed(&mut world, node, 0..tracks) < tracks) {
            // At worst, the ring grows by one node with each round of retries.
            slow.push(seed);
            world.run(Duration::from_secs(5 * nodes as u64));
        }
        for node in 0..nodes {
            assert_eq!(
                fed(&mut world, node, 0..tracks),
                tracks,
                "seed {seed}: node {node} of {nodes}, {capacity} slots"
            );
        }
    }
    assert!(slow.len() <= runs.div_ceil(6), "these seeds took more than 20 s: {slow:?}");
}

#[test]
fn a_name_that_a_peer_publishes_unlisted_is_refused_once_the_peer_has_answered() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 1, 0..50);
    world.run(Duration::from_secs(2));
    let (now, first) = (world.now, world.order[1]);
    assert!(world.mesh(2).checks_rivals(now, &name(49)));
    world.run(Duration::from_millis(200));
    let now = world.now;
    assert!(!world.mesh(2).checks_rivals(now, &name(49)));
    assert_eq!(world.mesh(2).publish(now, &name(49), LIVE), Err(RequestError::PublishedBy(first)));
}

#[test]
fn a_relay_of_unlisted_tracks_that_dies_is_replaced_at_once() {
    let mut world = World::new(6, |config| config.capacity = Some(2));
    world.run(Duration::from_secs(2));
    publish(&mut world, 0, 0..40);
    for node in 1..6 {
        subscribe(&mut world, node, 0..40);
    }
    world.run(Duration::from_secs(10));
    assert!((1..6).all(|node| fed(&mut world, node, 0..40) == 40));
    let relays = |world: &mut World, node: usize| {
        world.mesh(node).trees().filter(|(_, tree)| tree.children().next().is_some()).count()
    };
    let busiest = (1..6).max_by_key(|node| relays(&mut world, *node)).expect("somebody");
    assert!(relays(&mut world, busiest) > 0);
    world.crash(busiest);
    world.run(Duration::from_millis(200));
    for node in (1..6).filter(|node| *node != busiest) {
        assert_eq!(fed(&mut world, node, 0..40), 40, "{node}");
    }
}

#[test]
fn unlisted_tracks_keep_their_publisher_while_it_refutes_a_suspicion() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 0, 0..100);
    subscribe(&mut world, 1, 0..100);
    world.run(Duration::from_secs(5));
    let (publisher, accuser) = (world.order[0], world.order[2]);
    let incarnation = |world: &mut World| world.mesh(1).table().row(&publisher).expect("it is known").incarnation;
    let before = incarnation(&mut world);
    world.unlink(publisher, accuser);
    world.run(Duration::from_millis(2));
    world.input(accuser, Input::DialFailed { peer: publisher, unreachable: true });
    for _ in 0..2000 {
        world.run(Duration::from_millis(1));
        assert!((0..100).all(|index| inspect::has_origin(world.mesh(1), &name(index))));
    }
    assert!(incarnation(&mut world) > before);
}

#[test]
fn of_two_origins_of_an_unlisted_track_the_lesser_learns_of_the_other() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 1, 0..40);
    publish(&mut world, 2, 30..70);
    world.run(Duration::from_secs(10));
    let overtaken = |world: &mut World, node| (30..40).filter(|i| world.mesh(node).is_overtaken(&name(*i))).count();
    assert_eq!((overtaken(&mut world, 1) + overtaken(&mut world, 2)), 10);
}

#[test]
fn a_track_that_somebody_asks_about_is_found_without_taking_part() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 1, 0..50);
    world.run(Duration::from_secs(2));
    let known = |world: &mut World| inspect::has_origin(world.mesh(2), &name(49));
    assert!(!known(&mut world));
    let now = world.now;
    world.mesh(2).look_for(now, name(49));
    world.run(Duration::from_millis(500));
    assert!(known(&mut world));
    assert_eq!(world.mesh(2).trees().count(), 0);
}

#[test]
fn what_has_ended_makes_room_for_what_begins() {
    let mut world = World::new(1, |_| {});
    let now = world.now;
    for index in 0..TRACKS_MAX + 10 {
        world.mesh(0).publish(now, &name(index), LIVE).expect("publishes");
        world.mesh(0).end_publish(now, &name(index));
    }
    publish(&mut world, 0, 3 * TRACKS_MAX..4 * TRACKS_MAX);
    assert_eq!(world.mesh(0).publish(now, &name(2 * TRACKS_MAX), LIVE), Err(RequestError::TooManyTracks));
}

#[test]
fn only_what_was_asked_is_taken() {
    let mut world = World::new(2, |_| {});
    world.run(Duration::from_secs(2));
    publish(&mut world, 1, 0..1);
    let entry = world.mesh(1).tree(&name(0)).and_then(banyan_tree::Tree::entry);
    let (from, now) = (world.order[1], world.now);
    world.mesh(0).handle_input(now, Input::Message { from, message: Control::Entries(vec![(name(7), entry)]) });
    assert!(!inspect::has_origin(world.mesh(0), &name(7)));
}

#[test]
fn queries_about_tracks_are_bounded() {
    let mut world = World::new(2, |_| {});
    world.run(Duration::from_secs(2));
    let (from, now) = (world.order[1], world.now);
    let mut answered = 0;
    for message in 0..TRACKS_MAX / 512 + 4 {
        // One track too many in each message, and four messages too many.
        let more = (message * 1000..message * 1000 + 513).map(name).collect();
        let mesh = world.mesh(0);
        mesh.handle_input(now, Input::Message { from, message: Control::Ask { more, less: Vec::new() } });
        while let Some(output) = mesh.poll_output() {
            if let Output::Send { message: Control::Entries(parts), .. } = output {
                answered += parts.len();
            }
        }
    }
    assert_eq!(answered, TRACKS_MAX);
}
