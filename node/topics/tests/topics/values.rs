//! Last values and rules.

use std::{collections::BTreeMap, sync::Arc};

use banyan_gossip::PeerId;
use banyan_testkit::seeds;
use banyan_topics::{Config, Item, PeerRow, Presence, Tags, TopicError};
use banyan_tree::Rules;

use crate::world::{S, World, draft, filters, peer};

/// What a new listener on a node shows.
fn fresh(world: &mut World, node: usize) -> BTreeMap<String, String> {
    let listener = world.listen(node, filters(&["#"]));
    world.run(5 * S);
    world.unlisten(listener);
    world.listeners[listener].dashboard()
}

fn retain(world: &mut World, node: usize, topic: &str, payload: &str) {
    world.put(node, draft(topic, payload, true)).expect("it is written");
    world.run(2 * S);
    (0..world.nodes.len())
        .filter(|node| world.is_up(*node))
        .collect::<Vec<_>>()
        .into_iter()
        .for_each(|node| world.save(node));
}

#[test]
fn a_replaced_or_removed_value_stays_so_when_its_last_writer_is_gone_and_the_first_restarts() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = World::new(seed, 3, Config::default());
        for (node, topic, payload) in [(0, "a/1", "old"), (0, "a/2", "old"), (1, "a/1", "new"), (1, "a/2", "")] {
            retain(&mut world, node, topic, payload);
        }
        [0, 1].into_iter().for_each(|node| world.kill(node));
        world.start(0);
        world.run(6 * S);
        assert_eq!(fresh(&mut world, 2), [("a/1".to_owned(), "new".to_owned())].into(), "seed {seed}");
    }
}

#[test]
fn a_reader_serves_the_values_of_a_dead_writer_which_is_named() {
    let mut world = World::new(1, 3, Config::default());
    world.listen(1, filters(&["a/#"]));
    retain(&mut world, 0, "a/1", "x");
    world.kill(0);
    world.run(3600 * S);
    assert_eq!(fresh(&mut world, 2).len(), 1);
    assert_eq!(world.listeners[1].items.last(), Some(&lacking(vec![peer(0)])));
}

/// The end of a backlog that lacks the values of `writers`.
fn lacking(writers: Vec<PeerId>) -> Item {
    Item::Synced { unreached: writers.clone(), missing: writers }
}

/// Removals are old after 100 s.
fn forgetful() -> Config {
    Config { removal_age: std::time::Duration::from_secs(100), ..Config::default() }
}

#[test]
fn a_removal_holds_against_a_node_that_was_away_for_any_time() {
    for seed in seeds(0..40) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = World::new(seed, 3, forgetful());
        let are_brokers = rng.bool();
        let join = |world: &mut World, node| {
            if are_brokers {
                world.with(node, |topics, now| topics.become_broker(now, true));
            }
        };
        (0..2).for_each(|node| join(&mut world, node));
        for topic in ["cmnd/heater", "cmnd/lamp"] {
            retain(&mut world, if are_brokers { rng.usize(..2) } else { 0 }, topic, "on");
        }
        world.save(0);
        match rng.u8(..3) {
            0 => world.leave(0),
            1 => world.kill(0),
            _ => world.isolate(0, 1),
        }
        retain(&mut world, 1, "cmnd/heater", "");
        for _ in 0..rng.u8(1..4) {
            world.run(rng.u64(200 * S..2000 * S));
            world.leave(1);
            world.run(rng.u64(..2000 * S));
            world.start(1);
            join(&mut world, 1);
        }
        world.run(200 * S);
        if !world.is_up(0) {
            world.start(0);
            join(&mut world, 0);
        }
        world.isolate(0, 0);
        world.run(10 * S);
        for node in 0..3 {
            assert_eq!(fresh(&mut world, node), [("cmnd/lamp".to_owned(), "on".to_owned())].into(), "seed {seed}");
        }
    }
}

#[test]
fn old_removals_take_bounded_room_and_the_oldest_go_first() {
    let mut world = World::new(1, 1, forgetful());
    let name = |number: usize| format!("a/{number:01000}");
    for number in 0..14_000 {
        world.put(0, draft(&name(number), "", true)).expect("it is written");
        world.run(1);
    }
    world.put(0, draft("$banyan/record", "", true)).expect("it is written");
    let known = |world: &mut World| {
        [name(0), name(13_999), "$banyan/record".to_owned()]
            .map(|topic| world.with(0, |topics, _| topics.value(&topic.parse().expect("a topic")).is_some()))
    };
    world.run(70 * S);
    assert_eq!(known(&mut world), [true; 3]);
    world.run(100 * S);
    assert_eq!(known(&mut world), [false, true, false]);
}

#[test]
fn rules_hold_against_a_node_that_has_none() {
    let mut world = World::new(3, 4, Config::default());
    let lines = [format!("a/secret: subscribe={}", peer(1)), format!("a/*: publish={}", peer(0))];
    let rules = Arc::new(Rules::new(lines.iter().map(|line| line.parse().expect("a rule")).collect()).expect("few"));
    (0..3).for_each(|node| world.with(node, |topics, _| topics.set_rules(Arc::clone(&rules))));
    let listeners = [1, 2, 3].map(|node| world.listen(node, filters(&["a/#"])));
    assert!(matches!(world.put(1, draft("a/x", "x", true)), Err(TopicError::Forbidden { .. })));
    for (node, topic) in [(0, "a/open"), (0, "a/secret"), (3, "a/forged")] {
        retain(&mut world, node, topic, "x");
    }
    world.kill(0);
    world.run(10 * S);
    let topics = |shown: BTreeMap<String, String>| shown.into_keys().collect::<Vec<_>>().join(" ");
    let shown = listeners.map(|listener| topics(world.listeners[listener].dashboard()));
    assert_eq!(shown, ["a/open a/secret", "a/open", "a/forged a/open"]);
    assert_eq!(topics(fresh(&mut world, 3)), "a/forged a/open");
}

#[test]
fn a_node_that_starts_after_a_writer_has_died_judges_its_values_by_its_tags() {
    let mut world = World::new(3, 3, Config::default());
    world.tags.insert("role".to_owned(), "control".to_owned());
    let rules = Arc::new(Rules::new(vec!["a/*: publish=tag:role=control".parse().expect("a rule")]).expect("few"));
    world.kill(2);
    world.listen(1, filters(&["a/#"]));
    world.run(2 * S);
    retain(&mut world, 0, "a/valve", "open");
    world.kill(0);
    world.run(10 * S);
    world.start(2);
    world.with(2, |topics, _| topics.set_rules(rules));
    world.run(5 * S);
    assert_eq!(fresh(&mut world, 2).into_keys().collect::<Vec<_>>(), ["a/valve"]);
}

#[test]
fn the_first_listener_of_a_restarted_node_gets_no_stale_value_if_the_peers_are_late() {
    for late in [0, 2 * S, 10 * S] {
        let mut world = World::new(1, 2, Config::default());
        world.put(1, draft("mode", "stale", true)).expect("it is written");
        world.run(S);
        world.leave(1);
        world.put(0, draft("mode", "current", true)).expect("it is written");
        world.run(5 * S);
        world.isolate(1, 1);
        world.start(1);
        world.with(1, |topics, _| topics.expect_peers(vec![peer(0)]));
        let listener = world.listen(1, filters(&["mode"]));
        world.run(late);
        world.isolate(1, 0);
        world.run(5 * S);
        let [Item::Value(first), Item::Synced { .. }, ..] = &world.listeners[listener].items[..] else {
            panic!("{late}: {:?}", world.listeners[listener].items);
        };
        assert_eq!(first.payload(), if late < 3 * S { "current" } else { "stale" }, "{late}");
    }
}

#[test]
fn a_restarted_node_names_the_peers_that_it_has_not_met_if_they_may_have_replaced_a_value() {
    for is_alone in [true, false] {
        let mut world = World::new(1, 3, Config::default());
        world.put(1, draft("cfg/mode", "stale", true)).expect("it is written");
        world.run(S);
        world.leave(1);
        world.put(0, draft("cfg/mode", "current", true)).expect("it is written");
        world.run(S);
        world.kill(0);
        if is_alone {
            world.leave(2);
        }
        world.start(1);
        world.with(1, |topics, _| topics.expect_peers(vec![peer(0)]));
        world.run(if is_alone { 0 } else { 6 * S });
        world.put(1, draft("cfg/new", "current", true)).expect("it is written");
        let listeners = ["cfg/mode", "cfg/new"].map(|filter| world.listen(1, filters(&[filter])));
        world.run(5 * S);
        let last = listeners.map(|listener| world.listeners[listener].items.last().cloned());
        // A dead writer may be writing behind a cut.
        let of_new = if is_alone { vec![] } else { vec![peer(0)] };
        let of_new = Item::Synced { unreached: of_new, missing: vec![] };
        // A node that is alone does not know whether its former peer has ever written.
        let of_mode = Item::Synced { unreached: vec![peer(0)], missing: if is_alone { vec![] } else { vec![peer(0)] } };
        assert_eq!(last, [Some(of_mode), Some(of_new)], "{is_alone}");
    }
}

#[test]
fn a_value_that_an_ended_listener_has_left_is_doubtful_once_its_writer_stops() {
    for has_holder in [false, true] {
        let mut world = World::new(1, 3, Config::default());
        if has_holder {
            world.listen(2, filters(&["mode"]));
        }
        world.put(0, draft("mode", "stale", true)).expect("it is written");
        assert_eq!(fresh(&mut world, 1)["mode"], "stale");
        world.run(S);
        world.put(0, draft("mode", "current", true)).expect("it is written");
        world.run(S);
        world.leave(0);
        world.run(2 * S);
        for is_back in [false, true] {
            let listener = world.listen(1, filters(&["mode"]));
            world.run(5 * S);
            let is_known = has_holder || is_back;
            let own = &world.listeners[listener];
            assert_eq!(own.dashboard()["mode"], if is_known { "current" } else { "stale" });
            assert_eq!(own.items.last(), Some(&lacking(if is_known { vec![] } else { vec![peer(0)] })));
            world.unlisten(listener);
            if !is_back {
                world.start(0);
                world.run(2 * S);
            }
        }
    }
}

#[test]
fn a_writer_that_has_left_is_named_unless_another_node_has_its_values() {
    for has_holder in [false, true] {
        let mut world = World::new(1, 3, Config::default());
        if has_holder {
            world.listen(2, filters(&["mode"]));
        }
        world.put(0, draft("mode", "on", true)).expect("it is written");
        world.run(S);
        world.leave(0);
        world.run(2 * S);
        let listeners = ["mode", "other"].map(|filter| world.listen(1, filters(&[filter])));
        world.run(5 * S);
        let last = listeners.map(|listener| world.listeners[listener].items.last().cloned());
        let missed = if has_holder { vec![] } else { vec![peer(0)] };
        assert_eq!(last, [missed, vec![]].map(|writers| Some(lacking(writers))), "{has_holder}");
    }
}

#[test]
fn a_node_that_was_off_does_not_stand_in_for_a_writer_that_has_left() {
    for was_off in [false, true] {
        let mut world = World::new(1, 3, Config::default());
        world.put(1, draft("mode", "first", true)).expect("it is written");
        world.run(S);
        world.put(0, draft("mode", "second", true)).expect("it is written");
        world.run(S);
        if was_off {
            world.leave(0);
        }
        world.put(if was_off { 1 } else { 0 }, draft("mode", "third", true)).expect("it is written");
        world.run(S);
        world.leave(1);
        world.run(S);
        if was_off {
            world.start(0);
        }
        world.run(S);
        for node in [0, 2] {
            let listener = world.listen(node, filters(&["mode"]));
            world.run(5 * S);
            let unreached = if was_off { vec![peer(1)] } else { vec![] };
            assert_eq!(world.listeners[listener].items.last(), Some(&lacking(unreached)), "{was_off} {node}");
        }
    }
}

#[test]
fn a_new_node_names_a_dead_writer_whose_last_row_it_gets() {
    let mut world = World::new(1, 2, Config::default());
    world.put(0, draft("mode", "on", true)).expect("it is written");
    let advert = world.nodes[0].advert.clone();
    world.kill(1);
    world.kill(0);
    world.run(10 * S);
    world.start(1);
    world.run(10 * S);
    let tags = Tags::new();
    let row = PeerRow { peer: peer(0), presence: Presence::Dead, tags: &tags, advert: advert.as_deref() };
    world.with(1, |topics, now| topics.set_peers(now, &tags, [row].into_iter()));
    let listener = world.listen(1, filters(&["mode"]));
    world.run(5 * S);
    assert_eq!(world.listeners[listener].items, [lacking(vec![peer(0)])]);
}

#[test]
fn the_first_listener_waits_for_a_former_peer_whose_row_comes_after_the_others() {
    let mut world = World::new(1, 3, Config::default());
    world.put(0, draft("mode", "on", true)).expect("it is written");
    world.put(2, draft("other", "on", true)).expect("it is written");
    world.run(S);
    world.leave(1);
    world.isolate(0, 1);
    world.start(1);
    world.with(1, |topics, _| topics.expect_peers(vec![peer(0), peer(2)]));
    let listener = world.listen(1, filters(&["mode"]));
    world.run(9 * S / 10);
    world.isolate(0, 0);
    world.run(5 * S);
    let items = &world.listeners[listener].items;
    std::assert_matches!(items[..], [Item::Value(_), Item::Synced { .. }]);
}
