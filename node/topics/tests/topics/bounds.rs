//! What happens at each bound.

use banyan_topics::{Config, GapReason, Item, LARGE_PAYLOAD_BYTES_MAX, TopicError};

use crate::world::{MS, S, World, draft, filters, peer};

#[test]
fn payloads_filters_and_last_values_are_refused_beyond_their_bounds() {
    let mut world = World::new(1, 1, Config { values: 2, values_bytes: 3000, filters: 2, ..Config::default() });
    let mut put = |topic, bytes, retain| world.put(0, draft(topic, &"x".repeat(bytes), retain)).map(drop);
    assert_eq!(put("a", LARGE_PAYLOAD_BYTES_MAX, false), Ok(()));
    assert_eq!(put("a", LARGE_PAYLOAD_BYTES_MAX + 1, false), Err(TopicError::TooLarge));
    let full = Err(TopicError::Full("last values"));
    assert_eq!([put("a", 1, true), put("b", 3000, true), put("b", 1, true)], [Ok(()), full.clone(), Ok(())]);
    assert_eq!(
        [put("c", 1, true), put("a", 9, true), put("a", 0, true), put("c", 1, true)],
        [full, Ok(()), Ok(()), Ok(())]
    );
    let first = world.listen(0, filters(&["a", "b"]));
    let subscribe = |world: &mut World| {
        world.with(0, |topics, now| {
            let listener = topics.add_listener();
            topics.subscribe(now, listener, filters(&["c"])).map(drop)
        })
    };
    assert_eq!(subscribe(&mut world), Err(TopicError::Full("filters")));
    world.unlisten(first);
    assert_eq!(subscribe(&mut world), Ok(()));
}

#[test]
fn values_beyond_the_cache_are_told_as_a_gap() {
    let mut world = World::new(1, 2, Config { cached_values: 3, ..Config::default() });
    (0..5).for_each(|number| drop(world.put(0, draft(&format!("a/{number}"), "x", true))));
    world.run(S);
    let listener = world.listen(1, filters(&["#"]));
    world.run(S);
    let gaps: Vec<_> = world.listeners[listener].gaps().iter().map(|gap| (gap.reason, gap.count)).collect();
    assert_eq!((world.listeners[listener].dashboard().len(), gaps), (3, vec![(GapReason::Full, Some(2))]));
}

#[test]
fn a_filter_that_matches_few_of_many_values_gets_them_all() {
    let mut world = World::new(1, 2, Config::default());
    (0..20_000).for_each(|number| drop(world.put(0, draft(&format!("a/{number}/{}", number % 9000), "x", true))));
    world.run(S);
    let listener = world.listen(1, filters(&["+/+/7"]));
    world.run(900 * MS);
    assert_eq!((world.listeners[listener].dashboard().len(), world.listeners[listener].items.len()), (3, 4));
}

#[test]
fn a_stalled_listener_costs_bounded_memory_and_the_others_nothing() {
    let mut world = World::new(1, 2, Config { queue_bytes: 100_000, ..Config::default() });
    let [stalled, other] = [(); 2].map(|()| world.listen(1, filters(&["#"])));
    world.pause(stalled, true);
    for number in 0..2000 {
        world.put(0, draft(&format!("a/{}", number / 100), &format!("{number:0100}"), true)).expect("it is written");
        world.run(10 * MS);
        assert!(world.with(1, |topics, _| topics.stats().queued_bytes) <= 100_000);
    }
    world.pause(stalled, false);
    world.run(S);
    assert_eq!((world.listeners[other].messages().len(), world.listeners[other].gaps()), (2000, vec![]));
    assert_eq!(world.listeners[stalled].gaps().iter().map(|gap| gap.reason).collect::<Vec<_>>(), [GapReason::Slow]);
    assert_eq!(world.check(), Ok(()));
    assert_eq!(world.with(1, |topics, _| topics.stats().queued_bytes), 0);
}

/// 200 readers of 10 messages of 1,000 bytes a second need 2 MB/s.
#[test]
fn two_hundred_readers_cost_one_copy_each_and_an_uplink_that_is_too_narrow_causes_counted_gaps() {
    for (uplink, fits) in [(2_500_000, true), (250_000, false)] {
        let mut world = World::new(1, 201, Config { log_bytes: 50_000, ..Config::default() });
        world.nodes[0].uplink = uplink;
        (1..=200).for_each(|node| _ = world.listen(node, filters(&["a"])));
        for _ in 0..150 {
            world.put(0, draft("a", &"x".repeat(1000), false)).expect("it is written");
            world.run(100 * MS);
            assert!(world.with(0, |topics, _| topics.stats().log_bytes) <= 50_000);
        }
        world.run(if fits { S } else { 100 * S });
        assert_eq!(world.check(), Ok(()));
        assert!(world.listeners.iter().all(|listener| listener.gaps().is_empty() == fits));
        let delivered: usize = world.listeners.iter().map(|listener| listener.messages().len()).sum();
        println!("uplink {uplink} B/s: {delivered} of 30000 delivered with {} bytes", world.nodes[0].sent);
        assert!(world.nodes[0].sent < delivered as u64 * 1100);
    }
}

#[test]
fn too_many_readers_or_writers_are_refused_with_a_word_on_tracks() {
    let mut world = World::new(1, 5, Config { peers: 2, ..Config::default() });
    world.put(0, draft("a", "x", false)).expect("it is written");
    let listeners = [1, 2, 3].map(|node| {
        world.run(S);
        world.listen(node, filters(&["a"]))
    });
    world.run(S);
    world.put(0, draft("a", "y", false)).expect("it is written");
    world.run(10 * S);
    assert_eq!(
        world.listeners[listeners[2]].items,
        [Item::Refused(peer(0)), Item::Synced { unreached: vec![peer(0)], missing: vec![] }]
    );
    world.kill(1);
    world.run(10 * S);
    assert_eq!(world.listeners[listeners[2]].messages().len(), 1, "it catches up when there is room");
    (2..4).for_each(|node| drop(world.put(node, draft("a", "x", false))));
    world.run(S);
    let refusal = world.with(4, |topics, now| {
        let listener = topics.add_listener();
        topics.subscribe(now, listener, filters(&["#"])).expect_err("there are three writers")
    });
    assert!(refusal.to_string().contains("use a track"), "{refusal}");
}

#[test]
fn records_are_bounded_apart_from_values_and_removed_ones_make_room() {
    let mut world = World::new(1, 1, Config { values: 1, ..Config::default() });
    let put = |world: &mut World, topic: &str, payload| world.put(0, draft(topic, payload, true)).is_ok();
    assert!((0..65_536).all(|number| put(&mut world, &format!("$banyan/{number}"), "x")));
    assert!(!put(&mut world, "$banyan/more", "x") && put(&mut world, "value", "x"));
    world.run(2 * S);
    assert!(put(&mut world, "$banyan/0", "") && put(&mut world, "$banyan/more", "x"));
}
