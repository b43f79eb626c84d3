//! Feeds through restarts: `publish --keep` and `--reconnect`, `subscribe --follow` and `--position`, and gaps that are told.

use std::{
    fs::{self, File, OpenOptions},
    io::{BufRead, BufReader, Write},
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, Stdio},
};

use crate::kit::process::{Process, banyan, until};

/// A command that is killed when the test ends. Its standard error goes to a file.
struct Running {
    child: Child,
    said: PathBuf,
}

impl Running {
    fn start(node: &Process, words: &str, stdout: Stdio) -> Self {
        let words: Vec<&str> = words.split_whitespace().collect();
        let said = node.socket.with_extension(format!("{}.said", words[0]));
        let mut command = banyan(&words[..1]);
        command.args(["--framing", "lines", "--socket"]).arg(&node.socket).args(&words[1..]);
        command.current_dir(node.socket.parent().expect("it is in a folder"));
        command.stdin(Stdio::piped()).stdout(stdout).stderr(File::create(&said).expect("it is writable"));
        Self { child: command.spawn().expect("it runs"), said }
    }

    /// A subscriber that appends to the node's file of lines. Returns once the node has the subscriber.
    fn subscribe(node: &Process, flags: &str) -> Self {
        let output = OpenOptions::new().create(true).append(true).open(output_of(node)).expect("it is writable");
        let running = Self::start(node, &format!("subscribe feed {flags}"), output.into());
        until("the node has the subscriber", || here(node, "subscribers") == 1);
        running
    }

    fn input(&mut self) -> ChildStdin {
        self.child.stdin.take().expect("it is piped")
    }

    fn said(&self) -> String {
        fs::read_to_string(&self.said).expect("it is text")
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("the command ends", || self.child.try_wait().expect("it is ours").is_some());
        self.child.wait().expect("it has ended").code()
    }

    fn stop(&mut self) -> Option<i32> {
        assert!(Command::new("kill").arg(self.child.id().to_string()).status().expect("it runs").success());
        self.exit_code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A number in the node's own part of the track `feed`.
fn here(node: &Process, field: &str) -> u64 {
    node.json(&["tracks"]).and_then(|tracks| tracks["tracks"][0]["here"][field].as_u64()).unwrap_or_default()
}

fn output_of(node: &Process) -> PathBuf {
    node.socket.with_extension("got")
}

/// Numbered lines of 100 bytes.
fn lines(numbers: Range<u64>) -> String {
    numbers.map(|number| format!("{number:0100}\n")).collect()
}

/// The numbers of the node's whole lines, once the line before `end` has come.
fn got_up_to(node: &Process, end: u64) -> Vec<u64> {
    let read = || fs::read_to_string(output_of(node)).expect("it is text");
    until(&format!("{} has line {}", node.socket.display(), end - 1), || read().ends_with(&lines(end - 1..end)));
    read().lines().map(|line| line.parse().expect("a number")).collect()
}

fn publish(node: &Process, flags: &str, numbers: Range<u64>) {
    let mut publisher = Running::start(node, &format!("publish feed {flags}"), Stdio::null());
    publisher.input().write_all(lines(numbers).as_bytes()).expect("it is taken");
    assert_eq!(publisher.exit_code(), Some(0), "{}", publisher.said());
}

fn join(folder: &Path, name: &str, known: &Process) -> Process {
    let node = Process::start(folder, name, &["--bootstrap", &known.address()]);
    assert!(node.run(&["wait", "peers=1", "--timeout", "30"]).status.success());
    node
}

#[test]
fn a_feed_outlives_the_stop_or_death_of_every_node() {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let folder = tempfile::tempdir().expect("a folder");
    let mut nodes = vec![Process::start(folder.path(), NAMES[0], &[])];
    for name in &NAMES[1..] {
        nodes.push(join(folder.path(), name, &nodes[0]));
    }
    let mut followers: Vec<Running> = nodes.iter().map(|node| Running::subscribe(node, "--follow")).collect();
    let flags = ["--mode live", "--mode reliable", "--keep 10m", "--mode reliable --keep 10MB"][rng.usize(..4)];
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
        nodes[at] = join(folder.path(), NAMES[at], &nodes[(at + 1) % NAMES.len()]);
    }
    drop(input);
    assert_eq!(publisher.exit_code(), Some(0), "{}", publisher.said());
    for (node, follower) in nodes.iter().zip(&mut followers) {
        assert!(got_up_to(node, end).into_iter().eq(0..end), "{flags}: {}", follower.said());
        assert_eq!(follower.stop(), Some(0), "{}", follower.said());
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
fn a_subscriber_that_was_away_for_more_than_is_kept_is_told_one_exact_gap() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    let mut publisher = Running::start(&source, "publish feed --mode reliable --keep 100kB", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&sink, 10);
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    until("the node has left the track", || {
        sink.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["here"].is_null())
    });
    input.write_all(lines(10..5_000).as_bytes()).expect("it is taken");
    until("the oldest lines are gone", || here(&source, "ring_next") == 5_000 && here(&source, "ring_bytes") < 200_000);

    let mut follower = Running::subscribe(&sink, "--position feed.position");
    let got = got_up_to(&sink, 5_000);
    let resumed = got[10];
    assert!(resumed <= 4_000 && got.into_iter().eq((0..10).chain(resumed..5_000)));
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
    let mut publisher = Running::start(&node, "publish feed", Stdio::null());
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

/// The position in the file of the node's follower, once `is_reached` holds for it.
fn position_of(node: &Process, is_reached: impl Fn(&str) -> bool) -> String {
    let read = || fs::read_to_string(node.socket.with_file_name("feed.position")).expect("it is text");
    until("the follower has noted its position", || is_reached(&read()));
    read()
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
    assert_eq!(follower.stop(), Some(9));

    fs::write(folder.path().join("feed.position"), "feed 7:end\n").expect("it is writable");
    let follower = Running::subscribe(&sink, "--position feed.position");
    until("the follower warns", || follower.said().contains("no node knows this position"));
}

#[test]
fn a_publisher_that_moves_to_an_older_node_is_followed_although_its_first_node_is_gone() {
    let folder = tempfile::tempdir().expect("a folder");
    let old = Process::start(folder.path(), "old", &[]);
    let young = join(folder.path(), "young", &old);
    let mut follower = Running::subscribe(&young, "--position feed.position");
    publish(&young, "--keep 10m", 0..10);
    position_of(&young, |text| text.ends_with(":end\n"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    let first_epoch = young.json(&["tracks"]).expect("it answers")["tracks"][0]["epoch"].as_u64().expect("a number");
    drop(young);
    let young = join(folder.path(), "young", &old);
    until("the publication is forgotten, and its epoch is in the past", || {
        let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is set");
        let is_forgotten = old.json(&["tracks"]).is_some_and(|all| all["tracks"][0].is_null());
        is_forgotten && now.as_micros() > u128::from(first_epoch) + 100_000
    });
    for first in [10, 20] {
        publish(&old, "--keep 10m", first..first + 10);
    }
    let _follower = Running::subscribe(&young, "--position feed.position");
    assert!(got_up_to(&young, 30).into_iter().eq(0..30));
}

#[test]
fn an_origin_keeps_its_publication_when_another_node_takes_over() {
    let folder = tempfile::tempdir().expect("a folder");
    let first = Process::start(folder.path(), "first", &[]);
    let second = join(folder.path(), "second", &first);
    publish(&first, "--keep 10m", 0..10);
    until("the other node knows of the end", || {
        second.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["state"] == "ended")
    });
    // A node copies earlier publications only if its own is kept.
    let mut publisher = Running::start(&second, "publish feed", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(10..20).as_bytes()).expect("it is taken");
    until("the former origin is a member", || {
        first.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["here"]["state"] == "attached")
    });
    let follower = Running::subscribe(&second, "--follow --from oldest");
    assert!(got_up_to(&second, 20).into_iter().eq(0..20), "{}", follower.said());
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
    assert!(follower.said().contains("was out of reach"), "{}", follower.said());
    assert_eq!(follower.stop(), Some(9));
}

#[test]
fn a_publisher_that_returns_after_a_standby_has_published_ends_and_no_line_comes_twice() {
    returns_after_a_standby(false);
}

#[test]
fn a_publisher_that_thaws_after_a_standby_has_published_ends_and_no_line_comes_twice() {
    returns_after_a_standby(true);
}

fn returns_after_a_standby(is_frozen: bool) {
    let folder = tempfile::tempdir().expect("a folder");
    let standby = Process::start(folder.path(), "standby", &[]);
    let mut source = join(folder.path(), "source", &standby);
    let mut follower = Running::subscribe(&standby, "--position feed.position");
    let mut publisher = Running::start(&source, "publish feed --keep 10m --reconnect", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&standby, 10);
    source.signal(if is_frozen { "STOP" } else { "KILL" });
    until("the standby may publish", || {
        standby.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["state"] != "live")
    });
    publish(&standby, "--keep 10m", 10..20);
    got_up_to(&standby, 20);
    if is_frozen {
        source.signal("CONT");
    } else {
        source.ended();
        source = join(folder.path(), "source", &standby);
        until("the publisher has resumed", || publisher.said().contains("the node is back"));
    }
    until("the publisher's node has given way", || {
        source.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["here"]["state"] != "origin")
    });
    input.write_all(lines(99..100).as_bytes()).expect("it is taken");
    assert_eq!(publisher.exit_code(), Some(7), "{}", publisher.said());

    until("the standby may publish", || {
        standby.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["state"] != "live")
    });
    publish(&standby, "--keep 10m", 20..30);
    got_up_to(&standby, 30);
    follower.stop();
    let _follower = Running::subscribe(&standby, "--position feed.position");
    publish(&standby, "--keep 10m", 30..40);
    assert!(got_up_to(&standby, 40).into_iter().eq(0..40));
}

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
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let folder = tempfile::tempdir().expect("a folder");
    let mut nodes = vec![Process::start(folder.path(), NAMES[0], &[])];
    for name in &NAMES[1..] {
        nodes.push(join(folder.path(), name, &nodes[0]));
    }
    let flags = ["--keep 10m", "--mode reliable --keep 10MB --reconnect"][rng.usize(..2)];
    for first in [0, 100, 200] {
        publish(&nodes[0], flags, first..first + 100);
    }
    for _ in 0..2 {
        let mut order = [0, 1, 2];
        rng.shuffle(&mut order);
        for at in order {
            nodes[at].signal("TERM");
            assert_eq!(nodes[at].ended(), Some(0));
            nodes[at] = join(folder.path(), NAMES[at], &nodes[(at + 1) % NAMES.len()]);
        }
    }
    let sink = &nodes[rng.usize(..NAMES.len())];
    let mut follower = Running::subscribe(sink, "--follow --from oldest");
    assert!(got_up_to(sink, 300).into_iter().eq(0..300), "{}", follower.said());
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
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
    let status = String::from_utf8_lossy(&node.run(&["status"]).stdout).into_owned();
    assert!(status.contains("whose holder is out of reach"), "{status}");
    let lag = node.json(&["tree", "feed", "--lag"]).expect("it answers");
    assert_eq!(lag["members"][0]["behind_objects"], 10, "{lag}");
    other.signal("CONT");
    assert!(got_up_to(&node, 30).into_iter().eq(0..30), "{}", follower.said());
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
}

#[test]
fn a_program_that_fails_at_once_is_no_success_and_its_half_line_is_no_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    fs::write(folder.path().join("part"), lines(0..2)).expect("it is writable");
    fs::write(folder.path().join("rest"), lines(2..3)).expect("it is writable");
    let script = "[ -e failed ] && exec cat rest; : >failed; cat part; printf 12; exit 1";
    fs::write(folder.path().join("program"), script).expect("it is writable");
    let _follower = Running::subscribe(&node, "--follow");
    let mut publisher = Running::start(&node, "publish feed --keep 10m --reconnect -- sh program", Stdio::null());
    assert!(got_up_to(&node, 3).into_iter().eq(0..3), "{}", publisher.said());
    assert_eq!(publisher.exit_code(), Some(0), "{}", publisher.said());

    // The program is over before the command has read its output, at least in some runs.
    fs::write(folder.path().join("program"), "echo 3; exit 1").expect("it is writable");
    for _ in 0..10 {
        let mut publisher = Running::start(&node, "publish feed --receivers 1 -- sh program", Stdio::null());
        assert_eq!(publisher.exit_code(), Some(9), "{}", publisher.said());
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_follower_that_cannot_write_ends_at_once_and_confirms_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let full = OpenOptions::new().write(true).open("/dev/full").expect("it is there");
    let mut follower = Running::start(&node, "subscribe feed --follow", full.into());
    let mut publisher = Running::start(&node, "publish feed --keep 10m --receivers 1", Stdio::null());
    publisher.input().write_all(lines(0..3).as_bytes()).expect("it is taken");
    assert_eq!(publisher.exit_code(), Some(9), "{}", publisher.said());
    assert_eq!(follower.exit_code(), Some(1), "{}", follower.said());

    let _follower = Running::subscribe(&node, "--follow");
    publish(&node, "--keep 10m --receivers 1", 3..6);
}

#[test]
fn a_follower_of_the_oldest_objects_is_owed_what_is_published_after_its_first_run() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = Running::subscribe(&node, "--position feed.position --from oldest");
    position_of(&node, |text| text.ends_with('\n'));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    publish(&node, "--keep 10m", 0..5);
    drop(node);
    let node = Process::start(folder.path(), "node", &[]);
    publish(&node, "--keep 10m", 5..10);
    let mut follower = Running::subscribe(&node, "--position feed.position --from oldest");
    assert!(got_up_to(&node, 10).into_iter().eq(5..10));
    assert_eq!(follower.stop(), Some(9));
    assert!(follower.said().contains("5 objects of feed are missing"), "{}", follower.said());
}

#[test]
fn the_lag_of_a_stalled_follower_counts_every_publication_that_it_has_not_read() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let _follower = Running::start(&node, "subscribe feed --follow", Stdio::piped());
    until("the node has the subscriber", || here(&node, "subscribers") == 1);
    // The first publication is more than the pipe takes, so the follower never confirms it.
    for numbers in [0..1_000, 1_000..1_020, 1_020..1_023] {
        publish(&node, "--keep 10m", numbers);
    }
    until("the lag has the two later publications", || {
        let lag = node.json(&["tree", "feed", "--lag"]);
        lag.is_some_and(|lag| lag["members"][0]["behind_objects"].as_u64() >= Some(23))
    });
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
fn a_follower_that_came_after_a_publication_does_not_get_it_when_it_comes_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    publish(&source, "--keep 10m", 0..10);
    let mut follower = Running::subscribe(&sink, "--position feed.position");
    position_of(&sink, |text| text.ends_with(":end\n"));
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    let _follower = Running::subscribe(&sink, "--position feed.position");
    publish(&source, "--keep 10m", 10..20);
    assert!(got_up_to(&sink, 20).into_iter().eq(10..20));
}

#[test]
fn a_publisher_resumes_on_a_node_with_a_new_identity() {
    let folder = tempfile::tempdir().expect("a folder");
    let sink = Process::start(folder.path(), "sink", &[]);
    let source = join(folder.path(), "source", &sink);
    let _follower = Running::subscribe(&sink, "--follow");
    let mut publisher = Running::start(&source, "publish feed --mode reliable --keep 10m --reconnect", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&sink, 10);
    drop(source);
    fs::remove_file(folder.path().join("source/identity")).expect("it is there");
    input.write_all(lines(10..20).as_bytes()).expect("it is taken");
    let _source = join(folder.path(), "source", &sink);
    assert!(got_up_to(&sink, 20).into_iter().eq(0..20), "{}", publisher.said());
    drop(input);
    assert_eq!(publisher.exit_code(), Some(0), "{}", publisher.said());
}

#[test]
fn the_lines_of_a_program_that_fails_while_the_node_is_away_are_delivered() {
    let folder = tempfile::tempdir().expect("a folder");
    let sink = Process::start(folder.path(), "sink", &[]);
    let source = join(folder.path(), "source", &sink);
    let _follower = Running::subscribe(&sink, "--follow");
    for first in [0, 10, 20] {
        fs::write(folder.path().join(format!("part{first}")), lines(first..first + 10)).expect("it is writable");
    }
    let script = "[ -e failed ] && exec cat part20; cat part0; until [ -e away ]; do sleep 0.05; done; cat part10; : >failed; exit 1";
    fs::write(folder.path().join("program"), script).expect("it is writable");
    let mut publisher = Running::start(&source, "publish feed --keep 10m --reconnect -- sh program", Stdio::null());
    got_up_to(&sink, 10);
    drop(source);
    fs::write(folder.path().join("away"), "").expect("it is writable");
    until("the program has failed", || folder.path().join("failed").exists());
    let _source = join(folder.path(), "source", &sink);
    assert!(got_up_to(&sink, 30).into_iter().eq(0..30), "{}", publisher.said());
    assert_eq!(publisher.exit_code(), Some(0), "{}", publisher.said());
}

#[test]
fn a_follower_whose_publication_has_vanished_with_every_node_says_that_the_publisher_is_gone() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = Running::subscribe(&node, "--position feed.position");
    let mut publisher = Running::start(&node, "publish feed --keep 10m", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&node, 10);
    drop(node);
    let node = Process::start(folder.path(), "node", &[]);
    until("the follower says so", || follower.said().contains("the publisher of feed is gone"));
    assert_eq!(node.run(&["doctor"]).status.code(), Some(10));
    assert_eq!(follower.stop(), Some(9), "{}", follower.said());
}

#[test]
fn a_plain_subscriber_says_that_it_waits_for_a_publisher_whose_node_has_died() {
    let folder = tempfile::tempdir().expect("a folder");
    let origin = Process::start(folder.path(), "origin", &[]);
    let sink = Process::start(folder.path(), "sink", &["--bootstrap", &origin.address()]);
    let subscriber = Running::subscribe(&sink, "--from oldest");
    let mut publisher = Running::start(&origin, "publish feed --keep 10m", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&sink, 10);
    assert!(!subscriber.said().contains("is gone"), "{}", subscriber.said());
    drop(origin);
    until("the subscriber says so", || subscriber.said().contains("the publisher of feed is gone"));
}

#[test]
fn a_follower_that_is_stopped_while_its_node_is_away_says_that_lines_may_be_missing() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = Running::subscribe(&node, "--follow");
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
    let mut follower = Running::start(&node, "subscribe feed --position feed.position", Stdio::piped());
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
        assert!(String::from_utf8_lossy(&said).contains("is gone before the end"), "{command}");
    }
}
