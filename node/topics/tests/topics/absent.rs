//! The notices that a listener gets of writers that are off, or have crashed.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;
use banyan_testkit::seeds;
use banyan_topics::{Config, Item, PeerRow, Presence, Subscription, Tags, Topic, Topics};

use crate::world::{S, World, draft, filters, peer};

const TOPICS: [&str; 4] = ["a/1", "a/2", "b/1", "c"];
const FILTERS: [&str; 5] = ["#", "a/#", "a/1", "b/+", "c"];
const HOUR: u64 = 3600 * S;

/// Listens until `Synced`. Returns the listener, and the writers that it was told of, also by gaps.
fn once(world: &mut World, node: usize, asked: Subscription) -> (usize, Vec<PeerId>) {
    let listener = world.listen(node, asked);
    world.run(10 * S);
    world.unlisten(listener);
    let mut told = Vec::new();
    for item in &world.listeners[listener].items {
        match item {
            Item::Gap(gap) => told.push(gap.writer),
            Item::Synced { unreached, .. } => {
                told.extend(unreached);
                told.dedup();
                return (listener, told);
            }
            _ => {}
        }
    }
    panic!("it is not synced");
}

fn told(world: &mut World, node: usize, filter: &str) -> Vec<PeerId> {
    once(world, node, filters(&[filter])).1
}

/// Whether a listener that ends at `Synced` succeeds with these `items`.
fn is_complete(items: &[Item]) -> bool {
    items.iter().all(|item| match item {
        Item::Gap(gap) => !gap.is_certain,
        Item::Synced { missing, .. } => missing.is_empty(),
        _ => true,
    })
}

fn reads_all(world: &mut World, node: usize, filter: &str) -> bool {
    let (listener, _) = once(world, node, filters(&[filter]));
    is_complete(&world.listeners[listener].items)
}

fn retain(world: &mut World, node: usize, topic: &str, payload: &str) {
    world.put(node, draft(topic, payload, true)).expect("it is written");
    world.run(S);
    world.save(node);
}

/// Node 0 never writes, and is never off while another runs. All others write, listen, stop, crash, start and lose stored
/// values at random.
fn stir(seed: u64) -> World {
    let mut rng = fastrand::Rng::with_seed(seed);
    let nodes = rng.usize(3..6);
    let mut world = World::new(seed, nodes, Config::default());
    for step in 0..rng.usize(5..40) {
        let node = rng.usize(1..nodes);
        match rng.u8(..20) {
            0 => {
                for node in (1..nodes).chain([0]) {
                    match world.is_up(node) {
                        true if rng.bool() => world.leave(node),
                        true => world.kill(node),
                        false => {}
                    }
                }
                (1..nodes).for_each(|node| world.forget(node));
                world.start(0);
            }
            1..8 if !world.is_up(node) => world.start(node),
            12..16 if !world.is_up(node) => {
                world.damage(node);
                world.start(node);
            }
            _ if !world.is_up(node) => world.forget(node),
            1..4 => world.leave(node),
            4..6 => world.kill(node),
            6..9 => drop(world.listen(node, filters(&[FILTERS[rng.usize(..FILTERS.len())]]))),
            11 if !world.listeners.is_empty() => world.unlisten(rng.usize(..world.listeners.len())),
            9..11 => drop(told(&mut world, node, FILTERS[rng.usize(..FILTERS.len())])),
            _ => {
                let topic = TOPICS[rng.usize(..TOPICS.len())];
                world.put(node, draft(topic, &step.to_string(), rng.bool())).expect("it is written");
                world.save(node);
            }
        }
        world.run(rng.u64(S..8 * S));
    }
    world
}

#[test]
fn a_listener_that_misses_no_writer_has_the_current_values() {
    let mut untold = 0;
    for seed in seeds(0..150) {
        let mut world = stir(seed);
        for (node, filter) in (0..world.nodes.len()).flat_map(|node| FILTERS.map(|filter| (node, filter))) {
            if !world.is_up(node) {
                continue;
            }
            let (listener, told) = once(&mut world, node, filters(&[filter]));
            let listener = &world.listeners[listener];
            let drafts = world.written.iter().map(|written| &written.draft);
            let values = drafts.filter(|draft| draft.retain && listener.asked.filters[0].matches(&draft.topic));
            let current: BTreeMap<String, String> =
                values.map(|draft| (draft.topic.to_string(), String::from_utf8_lossy(&draft.payload).into())).collect();
            if told.is_empty() || is_complete(&listener.items) {
                assert_eq!(listener.dashboard(), current, "seed {seed}, node {node}, {filter}");
                untold += current.len();
            }
        }
    }
    // A few seeds, as when one is repeated, may have nothing to compare.
    assert!(untold > 0 || seeds(0..150).count() < 50);
}

#[test]
fn a_listener_that_is_told_of_no_writer_has_all_past_messages() {
    let mut untold = 0;
    for seed in seeds(0..150) {
        let mut world = stir(seed);
        let mut rng = fastrand::Rng::with_seed(seed);
        for (node, filter) in (0..world.nodes.len()).flat_map(|node| FILTERS.map(|filter| (node, filter))) {
            if !world.is_up(node) {
                continue;
            }
            let ago = rng.u64(S..world.now);
            let start = world.now - ago;
            let asked = Subscription { since: Duration::from_micros(ago), ..filters(&[filter]) };
            let (listener, told) = once(&mut world, node, asked);
            let listener = &world.listeners[listener];
            for written in &world.written {
                let is_due = written.at > start && listener.asked.filters[0].matches(&written.draft.topic);
                if is_due && !told.contains(&written.id.writer) {
                    assert!(listener.messages().contains(&written.id), "seed {seed}, node {node}: {}", written.id);
                    untold += 1;
                }
            }
        }
    }
    // A few seeds, as when one is repeated, may have nothing to compare.
    assert!(untold > 0 || seeds(0..150).count() < 50);
}

#[test]
fn a_node_with_damaged_values_is_named_for_a_day_below_its_first_levels_only() {
    let mut world = World::new(1, 2, Config::default());
    retain(&mut world, 0, "a/1", "x");
    retain(&mut world, 1, "b/1", "x");
    world.leave(0);
    world.run(30 * HOUR);
    world.damage(0);
    world.start(0);
    world.run(20 * HOUR);
    world.kill(0);
    world.start(0);
    world.with(0, |topics, now| topics.become_broker(now, false));
    world.run(10 * S);
    for node in 0..2 {
        let told = ["a/1", "#", "b/#"].map(|filter| told(&mut world, node, filter));
        assert_eq!(told, [vec![peer(0)], vec![peer(0)], vec![]]);
    }
    retain(&mut world, 0, "a/1", "y");
    assert_eq!([told(&mut world, 1, "a/1"), told(&mut world, 1, "a/#")], [vec![], vec![peer(0)]]);
    world.run(5 * HOUR);
    assert_eq!(told(&mut world, 1, "#"), []);
}

#[test]
fn an_absent_writer_is_named_for_a_day_or_until_its_value_is_replaced() {
    let mut world = World::new(1, 2, Config::default());
    retain(&mut world, 0, "a/1", "x");
    retain(&mut world, 0, "a/2", "x");
    world.kill(0);
    world.run(10 * S);
    world.forget(0);
    world.run(20 * HOUR);
    retain(&mut world, 1, "a/2", "y");
    world.leave(1);
    world.run(3 * HOUR);
    world.start(1);
    assert_eq!(["a/1", "a/2", "b"].map(|filter| told(&mut world, 1, filter)), [vec![peer(0)], vec![], vec![]]);
    world.run(HOUR + 100 * S);
    assert_eq!(told(&mut world, 1, "a/1"), []);
}

#[test]
fn a_listener_stands_in_for_a_stopped_writer_only_with_its_own_filters() {
    for has_restarted in [false, true] {
        let mut world = World::new(1, 3, Config::default());
        world.listen(1, filters(&["a/1/#"]));
        retain(&mut world, 0, "a/1/x", "x");
        retain(&mut world, 0, "a/2", "x");
        if has_restarted {
            world.leave(0);
            world.start(0);
            world.run(10 * S);
        }
        world.leave(0);
        world.run(S);
        let told = ["a/1/x", "a/1/+", "a/#"].map(|filter| told(&mut world, 2, filter));
        assert_eq!(told, [vec![], vec![], vec![peer(0)]], "{has_restarted}");
    }
}

#[test]
fn a_crashed_writer_is_missing_only_for_the_values_that_no_node_was_receiving() {
    let mut world = World::new(1, 3, Config::default());
    world.listen(1, filters(&["heard/1"]));
    retain(&mut world, 1, "kept/own", "x");
    for topic in ["heard/1", "heard/2", "kept/1", "cached"] {
        retain(&mut world, 0, topic, "x");
    }
    assert!(reads_all(&mut world, 2, "cached"));
    retain(&mut world, 0, "cached", "newer");
    world.kill(0);
    world.run(S);
    for node in [1, 2] {
        let read = ["heard/1", "kept/#", "other", "heard/#", "cached"].map(|it| reads_all(&mut world, node, it));
        assert_eq!(read, [true, true, true, false, false], "node {node}");
    }
}

#[test]
fn a_stopped_writer_is_not_named_for_a_time_in_which_a_listener_has_got_nothing() {
    let mut world = World::new(1, 3, Config::default());
    world.listen(1, filters(&["a"]));
    world.put(0, draft("a", "x", false)).expect("it is written");
    world.run(100 * S);
    world.leave(0);
    world.run(S);
    for (seconds, messages) in [(50, 0), (200, 1)] {
        let (listener, told) =
            once(&mut world, 2, Subscription { since: Duration::from_secs(seconds), ..filters(&["a"]) });
        assert_eq!((world.listeners[listener].messages().len(), told), (messages, vec![]));
    }
}

#[test]
fn copies_that_end_early_do_not_hide_a_stopped_writer_from_a_new_node() {
    let mut world = World::new(1, 3, Config::default());
    world.leave(2);
    let holder = world.listen(1, filters(&["a"]));
    for _ in 0..2 {
        world.put(0, draft("a", "x", false)).expect("it is written");
        world.run(S);
        world.unlisten(holder);
    }
    world.leave(0);
    world.start(2);
    world.run(S);
    let (listener, told) = once(&mut world, 2, Subscription { since: Duration::from_secs(60), ..filters(&["a"]) });
    assert_eq!((world.listeners[listener].messages().len(), told), (1, vec![peer(0)]));
}

#[test]
fn the_first_listener_after_a_night_gets_no_gap_of_the_day_before() {
    let mut world = World::new(1, 2, Config::default());
    world.put(0, draft("a", "x", false)).expect("it is written");
    world.run(S);
    [1, 0].into_iter().for_each(|node| world.leave(node));
    world.run(10 * HOUR);
    [0, 1].into_iter().for_each(|node| world.start(node));
    world.with(1, |topics, _| topics.expect_peers(vec![peer(0)]));
    assert_eq!(once(&mut world, 1, Subscription { since: Duration::from_secs(60), ..filters(&["a"]) }).1, []);
}

#[test]
fn a_node_with_values_below_the_same_level_stands_in_for_all_filters() {
    let mut world = World::new(1, 3, Config::default());
    retain(&mut world, 0, "a/1", "x");
    retain(&mut world, 1, "a/2", "x");
    world.put(0, draft("log", "x", false)).expect("it is written");
    world.leave(0);
    world.run(S);
    assert_eq!(told(&mut world, 2, "#"), []);
}

#[test]
fn an_old_row_that_shows_a_stopped_writer_alive_does_not_clear_it() {
    for has_advert in [false, true] {
        let mut world = World::new(1, 2, Config::default());
        retain(&mut world, 0, "other", "x");
        let advert = world.nodes[0].advert.clone().filter(|_| has_advert);
        retain(&mut world, 0, "a", "x");
        [0, 1].into_iter().for_each(|node| world.leave(node));
        world.forget(0);
        world.start(1);
        let tags = Tags::new();
        let row = PeerRow { peer: peer(0), presence: Presence::Live, tags: &tags, advert: advert.as_deref() };
        world.with(1, |topics, now| topics.set_peers(now, &tags, [row].into_iter()));
        assert_eq!(told(&mut world, 1, "a"), [peer(0)], "{has_advert}");
    }
}

#[test]
fn a_running_listener_gets_a_gap_for_a_crashed_epoch_only_if_it_was_there_before_its_last_message() {
    for (seed, writes_again) in (0..10).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = World::new(seed, 2, Config::default());
        world.isolate(1, 1);
        let mut listeners = Vec::new();
        for _ in 0..2 {
            listeners.push(world.listen(1, filters(&["a"])));
            world.run(5 * S);
            world.put(0, draft("a", "lost", false)).expect("it is written");
        }
        world.kill(0);
        world.run(10 * S);
        listeners.push(world.listen(1, filters(&["a"])));
        world.run(S);
        world.start(0);
        if writes_again {
            world.put(0, draft("a", "new", false)).expect("it is written");
        }
        world.isolate(1, 0);
        world.run(10 * S);
        for (listener, gaps) in listeners.into_iter().zip([1, 1, 0]) {
            let listener = &world.listeners[listener];
            assert_eq!((listener.gaps().len(), listener.messages().len()), (gaps, writes_again.into()), "seed {seed}");
            assert!(!writes_again || matches!(listener.items.last(), Some(Item::Message(_))), "the gap comes first");
        }
        world.run(60 * S);
        assert_eq!(
            world.with(0, |topics, _| topics.stats().readers),
            usize::from(writes_again),
            "it is asked only once"
        );
    }
}

#[test]
fn the_history_of_many_crashes_takes_no_longer_than_that_of_one() {
    let mut world = World::new(1, 3, Config::default());
    for _ in 0..10 {
        world.put(0, draft("a", "x", false)).expect("it is written");
        world.kill(0);
        world.start(0);
    }
    world.run(S);
    let (_, told) = once(&mut world, 1, Subscription { since: Duration::from_secs(60), ..filters(&["a"]) });
    assert!(told.contains(&peer(0)));
}

#[test]
fn a_new_node_names_itself_until_it_has_reached_a_bootstrap_node() {
    let mut world = World::new(1, 2, Config::default());
    world.kill(1);
    retain(&mut world, 0, "a", "x");
    world.isolate(1, 1);
    world.start(1);
    world.with(1, |topics, _| topics.expect_peers(Vec::new()));
    assert_eq!(told(&mut world, 1, "a"), [peer(1)]);
    world.isolate(1, 0);
    world.run(S);
    assert_eq!(told(&mut world, 1, "a"), []);
}

#[test]
fn a_writer_that_dies_before_its_new_advert_has_spread_is_named_despite_its_earlier_orderly_stop() {
    let mut world = World::new(1, 2, Config::default());
    world.listen(1, filters(&["a"]));
    retain(&mut world, 0, "a", "old");
    world.leave(0);
    world.run(S);
    assert_eq!(told(&mut world, 1, "a"), []);
    world.start(0);
    world.put(0, draft("a", "new", true)).expect("it is written");
    world.kill(0);
    world.run(10 * S);
    assert_eq!(told(&mut world, 1, "a"), [peer(0)]);
}

#[test]
fn a_broker_that_is_leaving_does_not_stand_in() {
    let mut world = World::new(1, 2, Config::default());
    world.with(1, |topics, now| topics.become_broker(now, false));
    retain(&mut world, 0, "a", "old");
    world.with(1, |topics, now| topics.leave(now));
    retain(&mut world, 0, "a", "new");
    [0, 1].into_iter().for_each(|node| world.leave(node));
    world.start(1);
    assert_eq!(told(&mut world, 1, "a"), [peer(0)]);
}

#[test]
fn a_broker_stands_in_also_after_its_restart_unless_it_was_off_first() {
    for was_off in [false, true] {
        let mut world = World::new(1, 3, Config::default());
        world.with(1, |topics, now| topics.become_broker(now, false));
        retain(&mut world, 0, "a/1", "x");
        for node in if was_off { [1, 0] } else { [0, 1] } {
            world.leave(node);
            world.run(S);
        }
        world.start(1);
        world.with(1, |topics, now| topics.become_broker(now, true));
        world.run(S);
        assert_eq!(told(&mut world, 2, "#").contains(&peer(0)), was_off);
    }
}

#[test]
fn few_nodes_of_a_large_mesh_advertise_an_absent_writer() {
    let mut world = World::new(1, 40, Config::default());
    retain(&mut world, 39, "a/1", "x");
    world.kill(38);
    world.kill(39);
    world.run(10 * S);
    assert_eq!(world.nodes[..38].iter().filter(|node| node.adverts > 0).count(), 16);
}

#[test]
fn a_responder_is_remembered_across_a_restart_for_a_day_unless_it_has_left() {
    let name = Topic::new("uptime").expect("a name");
    let mut world = World::new(1, 4, Config::default());
    for node in 1..4 {
        world.with(node, |topics, now| topics.add_responder(now, name.clone())).expect("there is room");
    }
    world.run(S);
    world.leave(1);
    world.kill(3);
    world.start(3);
    let other = Topic::new("other").expect("a name");
    world.with(3, |topics, now| topics.add_responder(now, other)).expect("there is room");
    world.run(S);
    [2, 3].into_iter().for_each(|node| world.kill(node));
    world.start(2);
    world.leave(2);
    world.run(10 * S);
    world.kill(0);
    (1..4).for_each(|node| world.forget(node));
    world.start(0);
    for (wait, responders) in [(23 * HOUR, vec![peer(3)]), (2 * HOUR, vec![])] {
        world.run(wait);
        assert_eq!(world.with(0, |topics, now| topics.forgotten_responders(now, &name)), responders);
    }
}

#[test]
fn a_writer_saves_its_note_rarely_and_the_saved_one_covers_its_last_message() {
    for seed in banyan_testkit::seeds(0..40) {
        let mut world = World::new(seed, 1, Config::default());
        let interval = [0, 1800 * S][seed as usize % 2];
        world.with(0, |topics, _| topics.set_epoch_save_interval(Duration::from_micros(interval)));
        let mut saves = Vec::new();
        for _ in 0..world.rng.usize(1..2000) {
            let pause = world.rng.u64(..4 * S);
            world.run(pause);
            world.put(0, draft("a", "x", false)).expect("it is written");
            if world.with(0, |topics, _| topics.has_unsaved_epoch()) {
                saves.push((world.with(0, Topics::pack_writers), world.now));
            }
        }
        assert!(saves.len() as u64 <= 12 + world.now / interval.max(30 * S), "seed {seed}: {}", saves.len());
        world.kill(0);
        world.nodes[0].writers = saves.pop().expect("the first message is saved");
        world.run(10 * S);
        world.start(0);
        let asked = Subscription { since: Duration::from_millis(10_001), ..filters(&["a"]) };
        assert_eq!(once(&mut world, 0, asked).1, [peer(0)], "seed {seed}");
    }
}

#[test]
fn beyond_the_limit_of_notes_the_writer_that_is_absent_longest_is_forgotten() {
    let mut world = World::new(1, 2, Config::default());
    retain(&mut world, 1, "a", "x");
    world.kill(1);
    world.run(10 * S);
    let (tags, advert) = (Tags::new(), world.nodes[1].advert.clone());
    for (others, is_noted) in [(4095, true), (4096, false)] {
        let row = |node| PeerRow { peer: peer(node), presence: Presence::Dead, tags: &tags, advert: advert.as_deref() };
        world.with(0, |topics, now| topics.set_peers(now, &tags, (2..2 + others).map(row)));
        assert_eq!(world.with(0, |topics, _| topics.has_noted(peer(1))), is_noted);
    }
}

#[test]
fn a_restarted_writer_that_is_silent_keeps_no_reader() {
    for seed in banyan_testkit::seeds(0..40) {
        let mut world = World::new(seed, 2, Config::default());
        world.listen(1, filters(&["a"]));
        world.put(0, draft("a", "x", false)).expect("it is written");
        world.run(5 * S);
        world.kill(0);
        world.start(0);
        world.run(60 * S);
        assert_eq!(world.with(0, |topics, _| topics.stats().readers), 0, "seed {seed}");
    }
}

#[test]
fn a_listener_on_a_node_that_has_just_woken_waits_for_the_rows_of_new_writers() {
    for seed in banyan_testkit::seeds(0..10) {
        let mut world = World::new(seed, 2, Config::default());
        world.isolate(1, 1);
        retain(&mut world, 0, "a", "x");
        world.isolate(1, 0);
        world.with(1, Topics::note_stall);
        let listener = world.listen(1, filters(&["a"]));
        world.run(10 * S);
        assert!(matches!(world.listeners[listener].items[..], [Item::Value(_), Item::Synced { .. }]), "seed {seed}");
    }
}

#[test]
fn a_dead_node_that_has_written_only_records_is_not_missed() {
    let mut world = World::new(1, 2, Config::default());
    (0..2).for_each(|node| _ = world.with(node, |topics, now| topics.become_broker(now, false)));
    retain(&mut world, 0, "a", "x");
    world.kill(1);
    world.run(20 * S);
    assert_eq!(["a", "#", "+/b"].map(|filter| told(&mut world, 0, filter)), [[]; 3]);
    assert_eq!(world.with(0, |topics, _| topics.dead_writers()), []);
}

#[test]
fn a_dead_node_that_has_answered_only_for_its_viewers_is_not_missed() {
    let mut world = World::new(1, 3, Config::default());
    for (node, name) in [(1, "banyan/turnout"), (1, "banyan/lesson/a"), (2, "banyan/seats"), (2, "uptime")] {
        let name = Topic::new(name).expect("a name");
        world.with(node, |topics, now| topics.add_responder(now, name)).expect("there is room");
    }
    world.run(S);
    world.kill(1);
    world.kill(2);
    world.run(20 * S);
    assert_eq!(world.with(0, |topics, _| topics.dead_writers()), [peer(2)]);
}

#[test]
fn a_forgotten_writer_is_not_missed_until_it_is_lost_again() {
    for crashes in [true, false] {
        let mut world = World::new(1, 4, Config::default());
        let missed = |world: &mut World| (world.with(0, |topics, _| topics.dead_writers()), told(world, 0, "a"));
        retain(&mut world, 2, "a", "x");
        retain(&mut world, 3, "b", "x");
        world.leave(3);
        for _ in 0..2 {
            if crashes {
                world.kill(2)
            } else {
                world.isolate(2, 1)
            }
            world.run(10 * S);
            assert_eq!(missed(&mut world), (vec![peer(2)], vec![peer(2)]));
            set_forgotten(&mut world, &[peer(2)]);
            assert_eq!(missed(&mut world), (vec![], vec![]));
            world.leave(0);
            world.start(0);
            set_forgotten(&mut world, &[peer(2)]);
            world.run(10 * S);
            assert_eq!(missed(&mut world), (vec![], vec![]));
            set_forgotten(&mut world, &[]);
            if crashes {
                world.start(2)
            } else {
                world.isolate(2, 0)
            }
            world.run(10 * S);
        }
    }
}

/// Tells node 0 which members the mesh has forgotten.
fn set_forgotten(world: &mut World, peers: &[PeerId]) {
    world.with(0, |topics, now| topics.set_forgotten(now, peers.iter().copied().collect()));
}

/// Restarts node 0, which has known only node 1, and does not find it.
fn restart_alone(world: &mut World) {
    world.leave(0);
    world.forget(1);
    world.start(0);
    world.with(0, |topics, _| topics.expect_peers(vec![peer(1)]));
}

#[test]
fn whoever_a_listener_has_missed_can_be_forgotten_for_good() {
    for seed in seeds(0..40) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = World::new(seed, 2, Config::default());
        retain(&mut world, 1, "a", "x");
        if rng.bool() {
            world.kill(1);
        } else {
            world.leave(1);
        }
        world.run(10 * S);
        if rng.bool() {
            restart_alone(&mut world);
        }
        assert_eq!(told(&mut world, 0, "a"), [peer(1)], "seed {seed}");
        assert_eq!(world.with(0, Topics::absent_writers), [peer(1)], "seed {seed}");
        set_forgotten(&mut world, &[peer(1)]);
        assert_eq!(told(&mut world, 0, "a"), [], "seed {seed}");
        restart_alone(&mut world);
        set_forgotten(&mut world, &[peer(1)]);
        assert_eq!(told(&mut world, 0, "a"), [], "seed {seed}");
        assert_eq!(world.with(0, Topics::absent_writers), [], "seed {seed}");
    }
}

#[test]
fn a_writer_that_is_forgotten_before_its_death_is_known_is_missed_only_if_it_was_taken_back() {
    for (later, expected) in [(vec![peer(1)], vec![]), (vec![], vec![peer(1)])] {
        let mut world = World::new(1, 2, Config::default());
        retain(&mut world, 1, "a", "x");
        set_forgotten(&mut world, &[peer(1)]);
        world.run(S);
        set_forgotten(&mut world, &later);
        world.kill(1);
        world.run(10 * S);
        assert_eq!(told(&mut world, 0, "a"), expected);
    }
}

#[test]
fn a_gap_after_a_crash_is_certain_exactly_if_the_listener_lacks_a_message() {
    for seed in seeds(0..60) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = World::new(seed, 3, Config::default());
        let listener = world.listen(1, filters(&["a"]));
        if rng.bool() {
            world.listen(2, filters(&["a"]));
        }
        for is_cut in [false, rng.bool()] {
            world.isolate(1, is_cut.into());
            world.run(rng.u64(70 * S..200 * S));
            if !is_cut || rng.bool() {
                world.put(0, draft("a", "x", false)).expect("it is written");
            }
            world.run(rng.u64(S..100 * S));
        }
        world.kill(0);
        world.isolate(1, 0);
        world.run([0, 20 * S, HOUR][rng.usize(..3)]);
        world.start(0);
        world.run(60 * S);
        let listener = &world.listeners[listener];
        let is_certain = listener.gaps().iter().any(|gap| gap.is_certain);
        assert_eq!(is_certain, listener.messages().len() < world.written.len(), "seed {seed}");
        let has_gap = !listener.gaps().is_empty();
        let losses = world.with(1, |topics, _| topics.take_losses());
        assert_eq!(losses.iter().any(|gap| gap.is_certain), is_certain, "seed {seed}");
        assert!(has_gap || losses.is_empty(), "seed {seed}");
    }
}

#[test]
fn a_crash_is_a_loss_of_the_node_only_for_a_running_listener_of_more_than_records() {
    let mut world = World::new(1, 3, Config::default());
    let losses = |world: &mut World| -> Vec<PeerId> {
        world.with(0, |topics, _| topics.take_losses()).iter().map(|gap| gap.writer).collect()
    };
    (0..2).for_each(|node| _ = world.with(node, |topics, now| topics.become_broker(now, false)));
    world.listen(0, filters(&["#"]));
    retain(&mut world, 2, "a", "x");
    for node in [1, 2] {
        world.kill(node);
        world.start(node);
    }
    world.run(20 * S);
    assert_eq!(losses(&mut world), [peer(2)]);
    let asked = Subscription { since: Duration::from_secs(300), ..filters(&["a"]) };
    let (listener, _) = once(&mut world, 0, asked);
    assert!(world.listeners[listener].gaps().iter().any(|gap| gap.writer == peer(2)));
    assert_eq!(losses(&mut world), []);
}

#[test]
fn a_crashed_writer_names_itself_to_a_wildcard_below_any_first_level() {
    // The second has the same hash as the first level of records.
    for topic in ["a", "room234"] {
        let mut world = World::new(1, 2, Config::default());
        world.isolate(1, 1);
        world.put(0, draft(topic, "lost", false)).expect("it is written");
        world.kill(0);
        world.start(0);
        world.isolate(1, 0);
        world.run(10 * S);
        let asked = Subscription { since: Duration::from_secs(300), ..filters(&["#"]) };
        assert_eq!(once(&mut world, 1, asked).1, [peer(0)], "{topic}");
    }
}

#[test]
fn a_node_that_may_have_lost_values_is_a_doubt_and_one_that_has_is_a_gap() {
    for is_certain in [true, false] {
        let mut world = World::new(1, 2, Config::default());
        retain(&mut world, 0, "a", "x");
        world.kill(0);
        world.start(0);
        world.with(0, |topics, now| topics.note_damaged_values(now, is_certain));
        world.leave(0);
        world.start(0);
        world.run(10 * S);
        for node in 0..2 {
            let (listener, told) = once(&mut world, node, filters(&["a"]));
            assert_eq!((told, world.listeners[listener].gaps().len()), (vec![peer(0)], is_certain.into()));
        }
        world.with(0, |topics, _| topics.dismiss_lost_values());
        assert_eq!(told(&mut world, 1, "a").is_empty(), is_certain);
    }
}

#[test]
fn a_running_listener_hears_from_others_of_a_writer_that_came_and_went_behind_a_cut() {
    for seed in seeds(0..20) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = World::new(seed, 3, Config::default());
        world.leave(0);
        world.forget(0);
        let listener = world.listen(2, filters(&["a"]));
        world.run(5 * S);
        world.isolate(2, 1);
        world.run(10 * S);
        world.start(0);
        world.put(0, draft("a", "x", false)).expect("it is written");
        world.run(5 * S);
        if rng.bool() {
            world.kill(0)
        } else {
            world.leave(0)
        }
        world.run(10 * S);
        world.forget(0);
        if rng.bool() {
            world.leave(1);
            world.start(1);
        }
        world.isolate(2, 0);
        world.run(10 * S);
        let lost = world.with(2, |topics, now| topics.lost_writers(now, &filters(&["a"]).filters, Duration::ZERO));
        assert_eq!(lost, [peer(0)], "seed {seed}");
        world.run(HOUR / 4);
        assert_eq!(world.listeners[listener].gaps().len(), 1, "seed {seed}");
    }
}

#[test]
fn a_writer_that_has_stopped_in_order_is_not_lost() {
    let mut world = World::new(1, 2, Config::default());
    retain(&mut world, 0, "a", "x");
    world.leave(0);
    world.run(10 * S);
    let listener = world.listen(1, filters(&["a"]));
    world.run(HOUR);
    let lost = world.with(1, |topics, now| topics.lost_writers(now, &filters(&["a"]).filters, Duration::from_hours(1)));
    assert_eq!((lost, world.listeners[listener].gaps()), (vec![], vec![]));
    assert_eq!(world.with(1, |topics, _| topics.dead_writers()), []);
}

#[test]
fn any_number_of_restarts_hides_no_lost_message() {
    for restarts in [1, 15, 16, 17, 40] {
        let mut world = World::new(1, 2, Config::default());
        world.put(0, draft("a", "x", false)).expect("it is written");
        for _ in 0..restarts {
            world.kill(0);
            world.start(0);
            world.put(0, draft("b", "x", false)).expect("it is written");
            world.run(S);
        }
        let asked = Subscription { since: Duration::from_secs(300), ..filters(&["a"]) };
        assert_eq!(once(&mut world, 1, asked).1, [peer(0)], "{restarts}");
    }
}

#[test]
fn a_peer_that_returns_causes_no_gap_for_a_writer_that_has_gone_meanwhile() {
    let mut world = World::new(1, 3, Config::default());
    world.put(0, draft("a", "x", false)).expect("it is written");
    world.run(5 * S);
    for node in [1, 0] {
        world.leave(node);
        world.run(10 * S);
        world.forget(node);
    }
    world.run(30 * HOUR);
    let listener = world.listen(2, filters(&["a"]));
    world.run(10 * S);
    world.start(1);
    world.run(HOUR);
    assert_eq!(world.listeners[listener].gaps(), []);
}

#[test]
fn a_writer_is_lost_to_a_listener_from_its_crash_until_the_gap() {
    let mut world = World::new(1, 3, Config::default());
    let listener = world.listen(1, filters(&["a"]));
    let lost = |world: &mut World| {
        let time = Duration::from_micros(world.now - world.listeners[listener].created);
        let lost = world.with(1, |topics, now| topics.lost_writers(now, &filters(&["a"]).filters, time));
        (lost, world.listeners[listener].gaps().len())
    };
    for writer in [0, 2] {
        world.put(writer, draft("a", "x", false)).expect("it is written");
    }
    world.leave(2);
    assert_eq!(lost(&mut world), (vec![], 0));
    world.kill(0);
    world.run(10 * S);
    assert_eq!(lost(&mut world), (vec![peer(0)], 0));
    world.start(0);
    for _ in 0..50 {
        world.run(S / 10);
        let (lost, gaps) = lost(&mut world);
        assert_eq!(lost.len() + gaps, 1);
    }
    assert_eq!(lost(&mut world), (vec![], 1));
}

#[test]
fn a_running_listener_gets_a_gap_and_then_the_log_of_an_epoch_that_began_and_ended_behind_a_cut() {
    for (seed, is_forgotten) in (0..10).flat_map(|seed| [(seed, false), (seed, true)]) {
        let mut world = World::new(seed, 2, Config::default());
        let listener = world.listen(1, filters(&["a"]));
        world.put(0, draft("a", "old", false)).expect("it is written");
        world.leave(0);
        world.run(10 * S);
        world.isolate(1, 1);
        if is_forgotten {
            world.forget(0);
        }
        world.start(0);
        world.put(0, draft("a", "new", false)).expect("it is written");
        let logs = world.with(0, |topics, _| topics.pack_logs());
        world.leave(0);
        world.isolate(1, 0);
        let counts =
            |world: &World| (world.listeners[listener].gaps().len(), world.listeners[listener].messages().len());
        world.run(10 * S);
        assert_eq!(counts(&world), (1, 1), "seed {seed}");
        world.start(0);
        world.with(0, |topics, now| topics.unpack_log(now, Duration::from_secs(10), &logs[0])).expect("it is whole");
        world.run(10 * S);
        assert_eq!(counts(&world), (1, 2), "seed {seed}");
    }
}
