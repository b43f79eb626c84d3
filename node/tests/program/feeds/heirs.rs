//! Kept objects outlive the nodes that hold them.

use banyan_testkit::{Process, fresh_seeds, until};

use super::*;

#[test]
fn the_history_outlives_a_rolling_restart_of_its_followers_without_any_origin() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut nodes = vec![Process::start(folder.path(), "a", &[])];
    nodes.push(join(folder.path(), "b", &nodes[0]));
    let source = join(folder.path(), "source", &nodes[0]);
    let _followers: Vec<Running> = nodes.iter().map(|node| Running::subscribe(node, "--follow")).collect();
    publish(&source, "--mode reliable --keep 10m", 0..10);
    drop(source);
    for (at, name) in ["a", "b"].into_iter().enumerate() {
        nodes[at].signal("TERM");
        nodes[at].ended();
        nodes[at] = join(folder.path(), name, &nodes[1 - at]);
        until("the node has a copy again", || here(&nodes[at], "ring_bytes") > 0);
    }
    let late = join(folder.path(), "late", &nodes[0]);
    let _late = Running::subscribe(&late, "--follow --from oldest");
    assert!(got_up_to(&late, 10).into_iter().eq(0..10));
}

#[test]
fn ended_publications_outlive_orderly_restarts_without_a_pause_or_any_subscriber() {
    for seed in fresh_seeds(1) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let folder = tempfile::tempdir().expect("a folder");
        let mut nodes = three_nodes(folder.path());
        let flags = ["--mode live --keep 10m", "--mode reliable --keep 10MB --reconnect"][rng.usize(..2)];
        for first in [0, 100, 200] {
            publish(&nodes[0], flags, first..first + 100);
        }
        for _ in 0..2 {
            let mut order = [0, 1, 2];
            rng.shuffle(&mut order);
            for at in order {
                nodes[at].signal("TERM");
                assert_eq!(nodes[at].ended(), Some(0));
                start_again(folder.path(), &mut nodes, at);
            }
        }
        let sink = &nodes[rng.usize(..nodes.len())];
        let mut follower = Running::subscribe(sink, "--follow --from oldest");
        assert!(got_up_to(sink, 300).into_iter().eq(0..300), "{}", follower.said());
        assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    }
}

#[test]
fn a_node_whose_heir_is_silent_stops_with_a_failure() {
    let folder = tempfile::tempdir().expect("a folder");
    let frozen = Process::start(folder.path(), "frozen", &[]);
    let mut source = join(folder.path(), "source", &frozen);
    publish(&source, "--keep 10m", 0..10);
    frozen.signal("STOP");
    source.signal("TERM");
    assert_eq!(source.ended(), Some(9));
}

#[test]
fn the_last_holder_stays_a_member_when_its_subscriber_goes() {
    let folder = tempfile::tempdir().expect("a folder");
    let sink = Process::start(folder.path(), "sink", &[]);
    let source = join(folder.path(), "source", &sink);
    let mut follower = Running::subscribe(&sink, "--follow");
    publish(&source, "--mode reliable --keep 10m", 0..10);
    got_up_to(&sink, 10);
    drop(source);
    until("the origin is gone", || sink.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["state"] == "waiting"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    until("the node has no subscriber", || here(&sink, "subscribers") == 0);
    let late = join(folder.path(), "late", &sink);
    let _late = Running::subscribe(&late, "--follow --from oldest");
    assert!(got_up_to(&late, 10).into_iter().eq(0..10));
}

#[test]
fn a_follower_waits_for_a_frozen_node_that_alone_holds_a_publication() {
    let folder = tempfile::tempdir().expect("a folder");
    let witness = Process::start(folder.path(), "witness", &[]);
    let source = join(folder.path(), "source", &witness);
    let holder = join(folder.path(), "holder", &witness);
    let _holding = Running::subscribe(&holder, "--follow");
    let mut follower = Running::subscribe(&source, "--position feed.position");
    publish(&source, "--mode reliable --keep 10m", 0..10);
    position_of(&source, |text| text.ends_with(":end\n"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    publish(&source, "--mode reliable --keep 10m", 10..20);
    got_up_to(&holder, 20);
    drop(source);
    holder.signal("STOP");

    let source = join(folder.path(), "source", &witness);
    let mut follower = Running::subscribe(&source, "--position feed.position");
    let mut publisher = Running::start(&source, "publish feed --keep 10m", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(20..30).as_bytes()).expect("it is taken");
    until("the holder counts as dead, and the node knows its mesh", || {
        let is_dead = String::from_utf8_lossy(&source.run(&["peers"]).stdout).contains("dead");
        is_dead && source.json(&["status"]).is_some_and(|status| status["uptime_s"].as_u64() > Some(4))
    });
    holder.signal("CONT");
    assert!(got_up_to(&source, 30).into_iter().eq(0..30), "{}", follower.said());
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
}

#[test]
fn a_follower_on_a_restarted_node_waits_for_the_former_peers() {
    let folder = tempfile::tempdir().expect("a folder");
    let other = Process::start(folder.path(), "other", &[]);
    let mut node = join(folder.path(), "node", &other);
    let mut follower = Running::subscribe(&node, "--position feed.position");
    publish(&node, "--keep 10m", 0..10);
    position_of(&node, |text| text.ends_with(":end\n"));
    node.signal("TERM");
    node.ended();
    publish(&other, "--keep 10m", 10..20);
    other.signal("STOP");
    let new = Process::start(folder.path(), "new", &[]);
    let node = join(folder.path(), "node", &new);
    publish(&node, "--keep 10m", 20..30);
    until("the node has had time to find its mesh", || {
        node.json(&["status"]).is_some_and(|status| status["uptime_s"].as_u64() > Some(4))
    });
    let checkup = String::from_utf8_lossy(&node.run(&["doctor"]).stdout).into_owned();
    assert!(checkup.contains("which are on an unreachable node"), "{checkup}");
    let lag = node.json(&["tree", "feed", "--lag"]).expect("it answers");
    assert_eq!(lag["members"][0]["behind_objects"], 10, "{lag}");
    other.signal("CONT");
    assert!(got_up_to(&node, 30).into_iter().eq(0..30), "{}", follower.said());
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
}
