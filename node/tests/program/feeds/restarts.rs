//! Feeds through stops and deaths of nodes, which lose no line.

use banyan_testkit::{Process, fresh_seeds};

use super::*;

#[test]
fn a_feed_outlives_the_stop_or_death_of_every_node() {
    for seed in fresh_seeds(1) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let folder = tempfile::tempdir().expect("a folder");
        let mut nodes = three_nodes(folder.path());
        let mut followers: Vec<Running> = nodes.iter().map(|node| Running::subscribe(node, "--follow")).collect();
        let flags =
            ["--mode live", "--mode reliable", "--mode live --keep 10m", "--mode reliable --keep 10MB"][rng.usize(..4)];
        let mut publisher = Running::start(&nodes[0], &format!("publish feed --reconnect {flags}"), Stdio::null());
        let mut input = publisher.input();
        let mut written = 0;
        let mut write = || {
            input.write_all(lines(written..written + 300).as_bytes()).expect("it is taken");
            written += 300;
            written
        };
        let mut order = [0, 1, 2];
        rng.shuffle(&mut order);
        let mut end = 0;
        for at in order {
            got_up_to(&nodes[at], write());
            write();
            nodes[at].signal(if rng.bool() { "TERM" } else { "KILL" });
            write();
            nodes[at].ended();
            end = write();
            start_again(folder.path(), &mut nodes, at);
        }
        drop(input);
        assert_eq!(publisher.exit_code(), Some(0), "{}", publisher.said());
        for (node, follower) in nodes.iter().zip(&mut followers) {
            assert!(got_up_to(node, end).into_iter().eq(0..end), "{flags}: {}", follower.said());
            assert_eq!(follower.stop(), Some(0), "{}", follower.said());
        }
    }
}

#[test]
fn a_position_file_goes_on_through_the_publications_that_its_subscriber_was_away_for() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    publish(&source, "--keep 10m", 0..10);
    got_up_to(&sink, 10);
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    for first in [10, 20, 30] {
        publish(&source, "--keep 10m", first..first + 10);
    }
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    publish(&source, "--keep 10m", 40..50);
    assert!(got_up_to(&sink, 50).into_iter().eq(0..50), "{}", follower.said());
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
}

#[test]
fn a_follower_on_a_frozen_node_gets_every_publication_since_it_came() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    let mut follower = Running::subscribe(&sink, "--follow");
    sink.signal("STOP");
    for first in [0, 10] {
        publish(&source, "--keep 10m", first..first + 10);
    }
    sink.signal("CONT");
    assert!(got_up_to(&sink, 20).into_iter().eq(0..20), "{}", follower.said());
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
}
