//! Absences, lost writers, history and receipts.

use std::{sync::Arc, time::Duration};

use banyan_topics::{Config, Draft, GapReason, Item, Subscription};
use banyan_tree::Rules;

use crate::world::{MS, S, World, draft, filters, peer};

/// Node 0 writes `count` messages on `a/x`, and as many on `a/other`.
fn write(world: &mut World, count: usize) {
    for number in 0..count {
        for topic in ["a/x", "a/other"] {
            world.put(0, draft(topic, &number.to_string(), false)).expect("it is written");
        }
        world.run(100 * MS);
    }
}

/// Node 1 listens to everything; node 2 listens to `a/x`, and is away while 100 of 110 messages are written.
fn absence(seed: u64, config: Config) -> (World, usize) {
    let mut world = World::new(seed, 4, config);
    world.listen(1, filters(&["#"]));
    let away = world.listen(2, filters(&["a/x"]));
    write(&mut world, 10);
    world.run(S);
    world.isolate(2, 1);
    write(&mut world, 100);
    world.run(S);
    (world, away)
}

#[test]
fn a_node_that_returns_gets_everything_from_the_writer_or_from_another_reader() {
    for seed in banyan_testkit::seeds(0..60) {
        let (mut world, away) = absence(seed, Config::default());
        let fate = seed % 5;
        match fate {
            0 => {}
            1 => world.leave(0),
            _ => world.kill(0),
        }
        if fate == 3 {
            world.unlisten(0);
        }
        if fate == 4 {
            world.start(0);
            write(&mut world, 5);
        }
        let pause = world.rng.u64(..20 * S);
        world.run(pause);
        world.isolate(2, 0);
        world.run(10 * S);
        let listener = &world.listeners[away];
        assert_eq!(listener.messages().len(), if fate == 4 { 115 } else { 110 }, "seed {seed}");
        assert_eq!(listener.gaps().iter().map(|gap| gap.count).collect::<Vec<_>>(), [None][..usize::from(fate == 4)]);
        world.run(700 * S);
        world.check().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        assert_eq!(
            world.listeners[away].gaps().len(),
            usize::from(fate >= 2),
            "only a crash leaves doubt; seed {seed}"
        );
    }
}

#[test]
fn a_holder_is_asked_only_if_it_may_write_what_the_writer_may_among_the_topics_of_the_subscription() {
    let [writer, holder] = [0, 1].map(peer);
    for (rule, is_asked) in [
        (format!("a/valve: publish={writer}"), false),
        (format!("a/valves/*: publish={writer}"), false),
        (format!("a/valves/*: publish={writer},{holder}"), true),
        (format!("a/valves/*: publish={}", peer(2)), true),
        (format!("b/*: publish={writer}"), true),
    ] {
        let mut world = World::new(1, 3, Config::default());
        let rules = Rules::new(vec![rule.parse().expect("a rule")]).expect("few");
        world.with(2, |topics, _| topics.set_rules(Arc::new(rules)));
        world.listen(1, filters(&["#"]));
        let away = world.listen(2, filters(&["a/#"]));
        write(&mut world, 10);
        world.run(S);
        world.isolate(2, 1);
        write(&mut world, 10);
        world.leave(0);
        world.run(10 * S);
        world.isolate(2, 0);
        world.run(700 * S);
        let listener = &world.listeners[away];
        assert_eq!(
            (listener.messages().len(), listener.gaps().len()),
            if is_asked { (40, 0) } else { (20, 1) },
            "{rule}"
        );
    }
}

#[test]
fn beyond_the_log_a_gap_counts_exactly_the_matching_messages() {
    for seed in banyan_testkit::seeds(0..20) {
        let small = Config { log_bytes: 20_000, copies_bytes: 20_000, ..Config::default() };
        let (mut world, away) = absence(seed, if seed % 4 < 2 { small } else { Config::default() });
        world.run(if seed % 4 < 2 { 0 } else { 700 * S });
        if seed % 2 == 0 {
            world.kill(0);
        }
        world.isolate(2, 0);
        world.run(10 * S);
        let (had, mut gaps) = (world.listeners[away].messages().len() as u64, world.listeners[away].gaps());
        if seed % 4 >= 2 {
            assert_eq!(gaps.remove(0).reason, GapReason::WriterLost, "it was told while the node was away");
        }
        if seed % 4 == 2 {
            assert_eq!(gaps.pop().map(|gap| gap.reason), Some(GapReason::WriterLost), "the copies may not be all");
        }
        assert!(had < 110 && gaps.iter().all(|gap| gap.reason == GapReason::Expired), "seed {seed}");
        assert_eq!(gaps.iter().map(|gap| gap.count).sum::<Option<u64>>(), Some(110 - had), "seed {seed}");
    }
}

#[test]
fn history_comes_before_synced_also_from_a_dead_writer_and_disturbs_no_other_listener() {
    for seed in banyan_testkit::seeds(0..20) {
        let mut world = World::new(seed, 3, Config::default());
        let old = world.listen(1, filters(&["a/#"]));
        write(&mut world, 10);
        world.run(60 * S);
        write(&mut world, 20);
        world.run(S);
        if seed % 2 == 0 {
            world.kill(0);
            world.run(6 * S);
        }
        let late =
            [1, 2].map(|node| world.listen(node, Subscription { since: Duration::from_secs(30), ..filters(&["a/x"]) }));
        world.run(5 * S);
        for listener in late.map(|listener| &world.listeners[listener]) {
            assert_eq!((listener.messages().len(), listener.items.len()), (20, 21), "seed {seed}");
            assert!(matches!(listener.items.last(), Some(Item::Synced { .. })), "seed {seed}");
        }
        assert_eq!(world.listeners[old].messages().len(), 60, "seed {seed}");
    }
}

#[test]
fn a_message_crosses_once_for_all_listeners_of_a_node_and_not_for_other_filters() {
    let mut world = World::new(1, 3, Config::default());
    let listeners = ["#", "a/#", "a/x", "+/x"].map(|filter| world.listen(1, filters(&[filter, "a/x"])));
    world.listen(2, filters(&["a/y"]));
    world.put(0, draft("a/x", &"x".repeat(100_000), true)).expect("it is written");
    world.run(2 * S);
    let (sent, adverts) = (world.nodes[0].sent, world.nodes[0].adverts);
    world.put(0, draft("a/x", &"y".repeat(100_000), true)).expect("it is written");
    world.put(0, draft("a/new", "", false)).expect("it is written");
    world.run(30 * S);
    assert!((100_000..100_300).contains(&(world.nodes[0].sent - sent)), "{}", world.nodes[0].sent - sent);
    assert_eq!(world.nodes[0].adverts, adverts, "a known first level changes no row");
    assert_eq!(listeners.map(|listener| world.listeners[listener].items.len()), [4, 4, 3, 3]);
    let sent = world.nodes[0].sent;
    world.run(100 * S);
    assert_eq!(world.nodes[0].sent, sent, "an idle writer sends nothing");
}

#[test]
fn receipts_name_the_other_nodes_that_have_the_message() {
    let mut world = World::new(2, 5, Config::default());
    for (node, filter) in [(0, "a"), (1, "a"), (2, "#"), (3, "b")] {
        world.listen(node, filters(&[filter]));
    }
    world.isolate(2, 1);
    let id = world.put(0, Draft { receipt: true, ..draft("a", "x", false) }).expect("it is written");
    let receipts = |world: &mut World| {
        world.run(10 * S);
        world.with(0, |topics, _| topics.receipts(id.number).expect("they are collected").1.to_vec())
    };
    assert_eq!(receipts(&mut world), [peer(1)]);
    world.isolate(2, 0);
    assert_eq!(receipts(&mut world), [peer(1), peer(2)]);
}

#[test]
fn a_leaving_node_sends_no_receipt_for_a_value_that_it_does_not_keep() {
    let mut world = World::new(2, 3, Config::default());
    let id = world.put(0, Draft { receipt: true, ..draft("a", "x", true) }).expect("it is written");
    world.run(10 * S);
    for node in [1, 2] {
        world.listen(node, filters(&["a"]));
    }
    world.with(1, banyan_topics::Topics::leave);
    world.run(10 * S);
    let receipts = world.with(0, |topics, _| topics.receipts(id.number).expect("they are collected").1.to_vec());
    assert_eq!(receipts, [peer(2)]);
}

#[test]
fn a_writer_that_leaves_at_once_hands_its_first_message_over() {
    for seed in banyan_testkit::seeds(0..20) {
        let mut world = World::new(seed, 3, Config::default());
        let listener = world.listen(1, filters(&["a"]));
        world.put(0, draft("a", "x", false)).expect("it is written");
        world.leave(0);
        world.run(700 * S);
        assert_eq!(
            (world.listeners[listener].messages().len(), world.listeners[listener].gaps()),
            (1, vec![]),
            "seed {seed}"
        );
    }
}

#[test]
fn a_copy_that_seems_younger_than_the_writers_own_log_causes_no_gap() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = World::new(seed, 2, Config::default());
        world.delay = 50 * MS;
        world.listen(1, filters(&["a/x"]));
        write(&mut world, 1);
        world.run(S);
        let written = world.now;
        world.put(0, draft("a/x", "before", false)).expect("it is written");
        world.run(S);
        let logs = world.with(0, |topics, now| {
            topics.leave(now);
            topics.pack_logs()
        });
        world.kill(0);
        world.start(0);
        world.with(0, |topics, now| topics.unpack_log(now, Duration::ZERO, &logs[0])).expect("it is whole");
        let after = world.put(0, draft("a/x", "after", false)).expect("it is written");
        // The subscription begins while the last message of the former epoch was in transit to node 1.
        let since = Duration::from_micros(world.now - written - 5 * MS);
        let listener = world.listen(0, Subscription { since, ..filters(&["a/x"]) });
        world.run(10 * S);
        assert_eq!((world.listeners[listener].messages(), world.listeners[listener].gaps()), (vec![after], vec![]));
    }
}

#[test]
fn the_history_of_a_writer_that_has_crashed_and_restarted_comes_whole_before_synced() {
    for (seed, node) in (0..12).zip([0, 1, 2].into_iter().cycle()) {
        let mut world = World::new(seed, 3, Config::default());
        world.listen(2, filters(&["a/x"]));
        write(&mut world, 5);
        world.run(S);
        world.kill(0);
        world.start(0);
        write(&mut world, 5);
        world.run(20 * S);
        let late = world.listen(node, Subscription { since: Duration::from_secs(60), ..filters(&["a/x"]) });
        world.run(10 * S);
        let listener = &world.listeners[late];
        let synced = Item::Synced { unreached: Vec::new(), missing: Vec::new() };
        assert_eq!((listener.messages().len(), listener.items.last()), (10, Some(&synced)), "seed {seed}");
    }
}

#[test]
fn a_node_that_has_just_started_gets_the_history_of_all_its_former_epochs() {
    for seed in banyan_testkit::seeds(0..20) {
        let mut world = World::new(seed, 3, Config::default());
        // Each of the others has copies of one epoch.
        for holder in [1, 2] {
            let listener = world.listen(holder, filters(&["a/x"]));
            write(&mut world, 2);
            world.run(S);
            world.leave(0);
            world.unlisten(listener);
            world.start(0);
        }
        world.put(0, draft("a/x", "new", false)).expect("it is written");
        world.with(0, |topics, _| topics.expect_peers(Vec::new()));
        let late = world.listen(0, Subscription { since: Duration::from_secs(60), ..filters(&["a/x"]) });
        world.run(10 * S);
        assert_eq!((world.listeners[late].messages().len(), world.listeners[late].gaps()), (5, vec![]), "seed {seed}");
    }
}

#[test]
fn a_writer_that_stops_soon_after_a_crash_waits_for_a_reader_that_is_still_looking_for_copies() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = World::new(seed, 3, Config::default());
        let listener = world.listen(1, filters(&["a/x"]));
        write(&mut world, 1);
        world.run(S);
        world.kill(0);
        world.start(0);
        write(&mut world, 3);
        world.run(S / 2);
        world.leave(0);
        world.run(10 * S);
        let listener = &world.listeners[listener];
        assert_eq!((listener.messages().len(), listener.gaps().len()), (4, 1), "seed {seed}");
    }
}

#[test]
fn a_writer_whose_first_row_with_the_level_says_that_it_has_left_causes_a_gap() {
    let mut world = World::new(1, 2, Config::default());
    let listener = world.listen(1, filters(&["a/x"]));
    world.put(0, draft("other", "", false)).expect("it is written");
    world.run(S);
    world.isolate(1, 1);
    write(&mut world, 5);
    world.leave(0);
    world.isolate(1, 0);
    world.run(10 * S);
    let reasons: Vec<_> = world.listeners[listener].gaps().iter().map(|gap| gap.reason).collect();
    assert_eq!(reasons, [GapReason::WriterLost]);
    let later = world.listen(1, filters(&["a/x"]));
    world.run(10 * S);
    assert_eq!(world.listeners[later].gaps(), []);
}

#[test]
fn a_writer_that_has_stopped_out_of_sight_still_delivers_its_saved_log_after_the_gap() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = World::new(seed, 3, Config::default());
        let listener = world.listen(1, filters(&["a/x"]));
        write(&mut world, 1);
        world.run(S);
        world.isolate(1, 1);
        write(&mut world, 1);
        let logs = world.with(0, |topics, _| topics.pack_logs());
        world.leave(0);
        world.isolate(1, 0);
        world.run(20 * S);
        assert_eq!(world.listeners[listener].gaps().len(), 1, "seed {seed}");
        world.start(0);
        world.with(0, |topics, now| topics.unpack_log(now, Duration::from_secs(25), &logs[0])).expect("it is whole");
        write(&mut world, 1);
        world.run(10 * S);
        assert_eq!(world.listeners[listener].messages().len(), 3, "seed {seed}");
    }
}

#[test]
fn a_last_value_does_not_overtake_the_past_messages_of_a_slow_holder() {
    let mut world = World::new(1, 3, Config::default());
    world.listen(2, filters(&["a"]));
    world.put(1, draft("a", "first", true)).expect("it is written");
    world.run(20 * S);
    for payload in ["1", "2"] {
        world.put(0, draft("a", payload, true)).expect("it is written");
    }
    world.run(S);
    world.leave(0);
    world.run(S);
    // Its answers take longer than a subscription waits for last values.
    world.nodes[2].uplink = 100;
    let listener = world.listen(1, Subscription { since: Duration::from_secs(10), ..filters(&["a"]) });
    world.run(20 * S);
    let items = &world.listeners[listener].items;
    std::assert_matches!(items[..], [Item::Message(_), Item::Message(_), Item::Synced { .. }]);
}

#[test]
fn the_first_message_below_a_level_comes_without_a_gap_however_long_the_listener_has_waited() {
    for index_bytes in [1 << 20, 0] {
        let mut world = World::new(1, 2, Config { index_bytes, ..Config::default() });
        world.put(0, draft("other", "before", false)).expect("it is written");
        world.run(S);
        let listener = world.listen(1, filters(&["door"]));
        world.run(S);
        world.put(0, draft("other", "after", false)).expect("it is written");
        world.run(700 * S);
        world.put(0, draft("door", "open", false)).expect("it is written");
        world.run(S);
        let listener = &world.listeners[listener];
        assert_eq!((listener.messages().len(), listener.gaps()), (1, vec![]), "{index_bytes}");
    }
}
