//! Gaps: a follower is told what it has lost, or may have lost.

use banyan_testkit::{Process, until};

use super::*;

#[test]
fn a_subscriber_that_was_away_for_more_than_is_kept_is_told_one_exact_gap() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    let mut publisher = Running::start(&source, "publish feed --mode reliable --keep 9MB", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&sink, 10);
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    until("the node has left the track", || {
        sink.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["here"].is_null())
    });
    input.write_all(lines(10..120_000).as_bytes()).expect("it is taken");
    until("the oldest lines are gone", || {
        here(&source, "ring_next") == 120_000 && here(&source, "ring_bytes") < 12_000_000
    });

    let mut follower = Running::subscribe(&sink, "--position feed.position");
    let got = got_up_to(&sink, 120_000);
    let resumed = got[10];
    assert!(resumed <= 30_000 && got.into_iter().eq((0..10).chain(resumed..120_000)));
    let warning = format!("warning: {} objects of feed are missing (ids 10 to {})\n", resumed - 10, resumed - 1);
    assert_eq!(follower.said(), warning);
    assert_eq!(here(&sink, "missing"), resumed - 10);
    assert_eq!(follower.stop(), Some(9));
}

#[test]
fn what_a_stalled_reader_loses_is_counted_at_once_and_told_exactly() {
    const LINES: u64 = 1_000;
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut subscriber = Running::start(&node, "subscribe feed", Stdio::piped());
    until("the node has the subscriber", || here(&node, "subscribers") == 1);
    let mut publisher = Running::start(&node, "publish feed --mode live", Stdio::null());
    let mut input = publisher.input();
    for number in 0..LINES {
        input.write_all(format!("{}{number}\n", "0".repeat(30_000)).as_bytes()).expect("it is taken");
    }
    until("the node counts the loss while the reader still stalls", || here(&node, "missing") > 0);

    let output = BufReader::new(subscriber.child.stdout.take().expect("it is piped"));
    let numbers = output.lines().map(|line| line.expect("it is text").parse::<u64>().expect("a number"));
    let lost = LINES - 1 - numbers.take_while(|number| *number < LINES - 1).count() as u64;
    let told = || subscriber.said().lines().filter_map(|line| line.split(' ').nth(1)?.parse::<u64>().ok()).sum::<u64>();
    until("the command tells the loss while the track goes on", || told() == lost);
    assert_eq!(here(&node, "missing"), lost);
    until("the log has the loss", || {
        let events = node.run(&["events", "--since", "all", "--no-follow", "--format", "jsonl"]);
        String::from_utf8_lossy(&events.stdout).contains(r#""gap""#)
    });
}

#[test]
fn a_publication_that_has_vanished_with_every_node_is_an_exact_gap() {
    for has_seen_one in [false, true] {
        let folder = tempfile::tempdir().expect("a folder");
        let node = Process::start(folder.path(), "node", &[]);
        publish(&node, "--keep 10m", 100..105);
        drop(node);
        let mut node = Process::start(folder.path(), "node", &[]);
        let mut follower = Running::subscribe(&node, "--position feed.position");
        let first = if has_seen_one { 0 } else { 10 };
        if has_seen_one {
            publish(&node, "--keep 10m", 0..10);
        }
        position_of(&node, |text| text.ends_with(if has_seen_one { ":end\n" } else { "\n" }));
        assert_eq!(follower.stop(), Some(0), "the publication before the follower came is none of its business");
        publish(&node, "--keep 10m", 10..20);
        node.signal("TERM");
        node.ended();

        let node = Process::start(folder.path(), "node", &[]);
        publish(&node, "--keep 10m", 20..30);
        let mut follower = Running::subscribe(&node, "--position feed.position");
        assert!(got_up_to(&node, 30).into_iter().eq((first..10).chain(20..30)));
        let said = follower.said();
        let warnings: Vec<&str> = said.lines().filter(|line| line.starts_with("warning")).collect();
        assert_eq!(warnings, ["warning: 10 objects of feed are missing (ids 0 to 9)"]);
        assert_eq!(follower.stop(), Some(9));
    }
}

#[test]
fn a_restarted_node_names_its_vanished_publication_when_another_node_publishes() {
    let folder = tempfile::tempdir().expect("a folder");
    let other = Process::start(folder.path(), "other", &[]);
    let mut follower = Running::subscribe(&other, "--position feed.position");
    position_of(&other, |text| text.ends_with('\n'));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    let alone = Process::start(folder.path(), "source", &[]);
    publish(&alone, "--keep 10m", 0..10);
    drop(alone);
    let _source = join(folder.path(), "source", &other);
    assert!(other.run(&["wait", "peers=1", "--timeout", "30"]).status.success());
    publish(&other, "--keep 10m", 10..20);
    let follower = Running::subscribe(&other, "--position feed.position");
    assert!(got_up_to(&other, 20).into_iter().eq(10..20));
    assert!(follower.said().contains("10 objects of feed are missing"), "{}", follower.said());
}

#[test]
fn a_position_that_no_node_knows_is_told_and_costs_no_later_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    let mut publisher = Running::start(&source, "publish feed --keep 10m", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    let position = position_of(&sink, |text| text.ends_with(":10\n"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());

    fs::write(folder.path().join("feed.position"), position.replace(":10\n", ":9000\n")).expect("it is writable");
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    until("the follower warns", || follower.said().contains("no node knows this position"));
    input.write_all(lines(10..20).as_bytes()).expect("it is taken");
    assert!(got_up_to(&sink, 20).into_iter().eq(0..20));
    assert_eq!(follower.stop(), Some(0), "doubt changes no exit code");

    fs::write(folder.path().join("feed.position"), "feed 7:end\n").expect("it is writable");
    let follower = Running::subscribe(&sink, "--position feed.position");
    until("the follower warns", || follower.said().contains("no node knows this position"));
}

#[test]
fn a_follower_is_told_of_a_publication_that_was_out_of_reach() {
    let folder = tempfile::tempdir().expect("a folder");
    let first = Process::start(folder.path(), "first", &[]);
    let second = join(folder.path(), "second", &first);
    let mut follower = Running::subscribe(&first, "--position feed.position");
    publish(&first, "", 0..10);
    position_of(&first, |text| text.ends_with(":end\n"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    until("the other node knows of the end", || {
        second.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["state"] == "ended")
    });
    let mut publisher = Running::start(&second, "publish feed", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(10..20).as_bytes()).expect("it is taken");
    until("the first node has heard of the second publication", || {
        first
            .json(&["tracks"])
            .is_some_and(|all| all["tracks"][0]["state"] == "live" && all["tracks"][0]["here"].is_null())
    });
    drop(second);
    until("the first node has heard of its death", || {
        first.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["state"] != "live")
    });

    publish(&first, "", 20..30);
    let mut follower = Running::subscribe(&first, "--position feed.position");
    assert!(got_up_to(&first, 30).into_iter().eq((0..10).chain(20..30)));
    assert!(follower.said().contains("was unreachable"), "{}", follower.said());
    assert_eq!(follower.stop(), Some(9));
}

#[test]
fn a_last_publication_that_has_vanished_is_told_without_a_next_one() {
    let folder = tempfile::tempdir().expect("a folder");
    let sink = Process::start(folder.path(), "sink", &[]);
    let source = join(folder.path(), "source", &sink);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    publish(&source, "--keep 10m", 0..10);
    position_of(&sink, |text| text.ends_with(":end\n"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    drop(sink);
    publish(&source, "--keep 10m", 10..17);
    drop(source);

    let sink = Process::start(folder.path(), "sink", &[]);
    let _source = join(folder.path(), "source", &sink);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    until("the follower is told", || follower.said().contains("7 objects of feed are missing"));
    assert_eq!(follower.stop(), Some(9));
}

#[test]
fn a_follower_whose_publication_has_vanished_with_every_node_says_that_the_publisher_is_gone() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = Running::subscribe(&node, "--position feed.position --strict");
    let mut publisher = Running::start(&node, "publish feed --keep 10m", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&node, 10);
    drop(node);
    let node = Process::start(folder.path(), "node", &[]);
    until("the follower says so", || follower.said().contains("the publisher of feed is gone"));
    until("doctor says so", || {
        String::from_utf8_lossy(&node.run(&["doctor"]).stdout).contains("its publisher is gone")
    });
    assert_eq!(follower.stop(), Some(9), "{}", follower.said());
}

#[test]
fn a_plain_subscriber_says_that_it_waits_for_a_publisher_whose_node_has_died_and_that_it_is_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let origin = Process::start(folder.path(), "origin", &[]);
    let sink = Process::start(folder.path(), "sink", &["--bootstrap", &origin.address()]);
    let subscriber = Running::subscribe(&sink, "--from oldest");
    let mut publisher = Running::start(&origin, "publish feed --keep 10m --reconnect", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&sink, 10);
    assert!(!subscriber.said().contains("is gone"), "{}", subscriber.said());
    drop(origin);
    until("the subscriber says so", || subscriber.said().contains("the publisher of feed is gone"));
    let _origin = join(folder.path(), "origin", &sink);
    input.write_all(lines(10..20).as_bytes()).expect("it is taken");
    assert!(got_up_to(&sink, 20).into_iter().eq(0..20));
    until("the subscriber says so", || subscriber.said().contains("feed has a publisher again"));
}

#[test]
fn a_follower_that_is_stopped_while_its_node_is_away_says_that_lines_may_be_missing() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = Running::subscribe(&node, "--follow --strict");
    let mut publisher = Running::start(&node, "publish feed", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&node, 10);
    drop(node);
    until("the follower waits for its node", || follower.said().contains("waiting for the node"));
    assert_eq!(follower.stop(), Some(9), "{}", follower.said());
}

#[test]
fn a_follower_that_is_stopped_within_an_object_says_so() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = Running::start(&node, "subscribe feed --follow", Stdio::piped());
    until("the node has the subscriber", || here(&node, "subscribers") == 1);
    let mut publisher = Running::start(&node, "publish feed", Stdio::null());
    let mut input = publisher.input();
    input.write_all(format!("{}\n", "0".repeat(4 << 20)).as_bytes()).expect("it is taken");
    let mut output = BufReader::new(follower.child.stdout.take().expect("it is piped"));
    assert!(!output.fill_buf().expect("it is open").is_empty());
    assert_eq!(follower.stop(), Some(9));
    assert!(follower.said().contains("may end within an object"), "{}", follower.said());
}

#[test]
fn doctor_fails_when_the_publisher_of_a_followed_track_is_killed() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let _follower = Running::subscribe(&node, "--follow");
    let mut publisher = Running::start(&node, "publish feed", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&node, 10);
    drop(publisher);
    until("doctor names the loss", || {
        let doctor = node.run(&["doctor"]);
        doctor.status.code() == Some(10) && String::from_utf8_lossy(&doctor.stdout).contains("its publisher is gone")
    });
    for command in ["why", "tree"] {
        let said = node.run(&[command, "feed"]).stdout;
        assert!(String::from_utf8_lossy(&said).contains("was lost before the end"), "{command}");
    }
}
