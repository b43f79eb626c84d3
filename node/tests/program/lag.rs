//! Lag in a chain of real nodes: what the publisher's operator is told of a subscriber that stops reading.

use std::{
    fs,
    io::{self, Read, Write},
    process::{Child, Stdio},
    thread,
    time::Duration,
};

use banyan_testkit::{Process, banyan, eventually, has_browser};
use serde_json::Value;

use crate::kit::webdriver::Browser;

/// A command that is ended when the test is.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start(node: &Process, words: &[&str], stdout: Stdio, stderr: Stdio) -> Running {
    let mut command = banyan(words);
    command.arg("--socket").arg(&node.socket).stdin(Stdio::piped()).stdout(stdout).stderr(stderr);
    Running(command.spawn().expect("it runs"))
}

fn text(node: &Process, words: &[&str]) -> String {
    String::from_utf8(node.run(words).stdout).expect("it is text")
}

fn members(node: &Process) -> Vec<Value> {
    node.json(&["tree", "feed", "--lag"]).and_then(|lag| lag["members"].as_array().cloned()).unwrap_or_default()
}

fn metrics(page: &str) -> String {
    let address = page.trim_start_matches("http://").trim_end_matches('/');
    let mut stream = std::net::TcpStream::connect(address).expect("it listens");
    write!(stream, "GET /metrics HTTP/1.0\r\nhost: {address}\r\n\r\n").expect("it is taken");
    io::read_to_string(stream).expect("it is text")
}

#[test]
fn a_stuck_subscriber_below_a_relay_is_named_at_the_publisher() {
    const NAMED: &str = "leaf holds up feed: 1 of 2 subscribers has stopped reading; ";
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = |name: &str| fs::File::create(folder.path().join(name)).expect("it is writable");
    let read = |name: &str| fs::read_to_string(folder.path().join(name)).expect("it is text");
    let source = Process::spawn(folder.path(), "source", |command| {
        command.args(["--capacity", "1", "--http", "127.0.0.1:0"]).stdout(file("banner")).stderr(file("log"));
    });
    let relay = Process::start(folder.path(), "relay", &["--bootstrap", &source.address()]);
    let leaf = Process::start(folder.path(), "leaf", &["--bootstrap", &source.address(), "--capacity", "0"]);
    let page = eventually("the banner", || {
        Some(read("banner").lines().find_map(|it| it.strip_prefix("page       "))?.to_owned())
    });

    let words = ["publish", "feed", "--framing", "lines", "--mode", "reliable"];
    let mut publisher = start(&source, &words, Stdio::null(), file("told").into());
    let _readers = [&relay, &leaf].map(|node| start(node, &["subscribe", "feed"], Stdio::null(), Stdio::null()));
    let mut stuck = start(&leaf, &["subscribe", "feed"], Stdio::piped(), Stdio::null());
    eventually("an idle chain on which nobody is behind", || {
        let tree = text(&source, &["tree", "feed"]);
        let subscribers: u64 = members(&source).iter().filter_map(|member| member["subscribers"].as_u64()).sum();
        (tree.contains("leaf · depth 2 · 0/0 · up to date") && subscribers == 3).then_some(())
    });
    assert!(!text(&source, &["doctor"]).contains("feed"));

    let mut input = publisher.0.stdin.take().expect("it is piped");
    let writer = thread::spawn(move || {
        let line = "x".repeat(30_000) + "\n";
        (0..500).for_each(|_| input.write_all(line.as_bytes()).expect("it is taken"));
        input
    });
    eventually("a warning that nobody has asked for", || {
        read("told").contains("warning: leaf holds up feed").then_some(())
    });
    eventually("the same in the log", || {
        read("log").lines().any(|line| line.contains("WARN") && line.contains("leaf holds up feed")).then_some(())
    });
    eventually("the reason", || text(&source, &["tree", "feed"]).contains(NAMED).then_some(()));
    for words in [&["why", "feed"][..], &["why", "leaf"], &["doctor"]] {
        let said = text(&source, words);
        assert!(said.contains(NAMED) && !said.contains("relay holds"), "{words:?}: {said}");
    }
    let holders: Vec<Value> = members(&relay).into_iter().filter(|member| member["holds_up"] == true).collect();
    assert!(holders.len() == 1 && holders[0]["behind_objects"].as_u64() > Some(100), "{holders:?}");
    assert!(metrics(&page).contains(r#"banyan_track_held_up_by{track="feed",peer="leaf"} 1"#), "{}", metrics(&page));

    let mut output = stuck.0.stdout.take().expect("it is piped");
    thread::spawn(move || io::copy(&mut output, &mut io::sink()));
    let _input = writer.join().expect("the track flows again");
    eventually("all have caught up", || {
        let is_level = members(&source).iter().filter(|member| member["behind_objects"] == 0).count() == 3;
        (is_level && metrics(&page).contains(r#"banyan_track_holdups{track="feed"} 0"#)).then_some(())
    });
    assert_eq!(read("told").matches("holds up").count(), 1);
}

#[test]
fn a_viewer_that_loses_objects_is_named_at_the_publisher() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let source = Process::start(folder.path(), "source", &[]);
    let pupil = Process::start(folder.path(), "pupil", &["--bootstrap", &source.address()]);
    let mut viewer = start(&pupil, &["subscribe", "feed"], Stdio::piped(), Stdio::null());
    let words = ["publish", "feed", "--framing", "lines", "--mode", "live"];
    let mut publisher = start(&source, &words, Stdio::null(), Stdio::null());
    let mut input = publisher.0.stdin.take().expect("it is piped");
    let mut output = viewer.0.stdout.take().expect("it is piped");
    thread::spawn(move || {
        let line = "x".repeat(60_000) + "\n";
        while input.write_all(line.as_bytes()).is_ok() {
            thread::park_timeout(Duration::from_millis(10));
        }
    });
    // The viewer takes a small part of what is published.
    thread::spawn(move || {
        while output.read(&mut [0; 6_000]).is_ok_and(|length| length > 0) {
            thread::park_timeout(Duration::from_millis(20));
        }
    });
    eventually("the loss at the viewer", || {
        text(&pupil, &["status"]).contains("feed is skipping on this node").then_some(())
    });
    let doctor = source.run(&["doctor"]);
    let said = String::from_utf8_lossy(&doctor.stdout);
    assert!(doctor.status.code() == Some(10) && said.contains("pupil on feed"), "{said}");
    assert!(text(&source, &["status"]).contains("member_loses"));
    assert!(members(&source).iter().any(|member| member["state"] == "losing"));
}

#[test]
fn what_a_viewer_has_slept_through_is_no_problem() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let source = Process::start(folder.path(), "source", &[]);
    let laptop = Process::start(folder.path(), "laptop", &["--bootstrap", &source.address()]);
    let _viewer = start(&laptop, &["subscribe", "feed"], Stdio::null(), Stdio::null());
    let mut publisher =
        start(&source, &["publish", "feed", "--framing", "lines", "--mode", "live"], Stdio::null(), Stdio::null());
    let mut input = publisher.0.stdin.take().expect("it is piped");
    let mut write = |lines: usize| {
        let line = "x".repeat(60_000) + "\n";
        for _ in 0..lines {
            input.write_all(line.as_bytes()).expect("it is taken");
        }
    };
    let here = |field: &str| laptop.json(&["tracks"])?["tracks"][0]["here"][field].as_u64().filter(|count| *count > 0);
    eventually("the first object", || {
        write(1);
        here("ring_next")
    });
    laptop.signal("STOP");
    let frozen = std::time::Instant::now();
    eventually("the laptop is given up", || (source.json(&["status"])?["peers_lost"] == 1).then_some(()));
    // More than a ring holds.
    write(500);
    eventually("the stall counts as a sleep", || (frozen.elapsed() > Duration::from_secs(6)).then_some(()));
    laptop.signal("CONT");
    eventually("the gap", || {
        write(1);
        here("missing")
    });
    assert!(!text(&laptop, &["status"]).contains("skipping"));
    assert!(members(&source).iter().all(|member| member["state"] != "losing"));
}

#[test]
fn page_marks_the_member_that_holds_up_a_track() {
    if !has_browser() {
        return;
    }
    let fleet = crate::kit::fleet::Fleet::quiet(4);
    let mut browser = Browser::open(1280, 1000);
    let subscribe = |at, out: Stdio| Running(fleet.command(at, "subscribe feed").stdout(out).spawn().expect("it runs"));
    let _readers = [subscribe(1, Stdio::null()), subscribe(2, Stdio::null()), subscribe(3, Stdio::piped())];
    let mut publisher =
        Running(fleet.command(0, "publish feed --mode reliable").stdin(Stdio::piped()).spawn().expect("it runs"));
    browser.go(&fleet.page());
    let mut shows = |words: &str| {
        eventually(words, || {
            browser.run("return document.getElementById('lag').textContent").as_str()?.contains(words).then_some(())
        });
    };
    eventually("all are attached", || (fleet.attached("feed") == 4).then_some(()));
    shows("All members are up to date");
    let mut input = publisher.0.stdin.take().expect("it is piped");
    thread::spawn(move || io::copy(&mut io::repeat(b'x'), &mut input));
    shows("n3 holds up the track: a subscriber has stopped reading; ");
    assert_eq!(
        browser.run("return [...document.querySelectorAll('.node.holds text')].map((it) => it.textContent).join()"),
        "n3"
    );
    eventually("the problem at the top", || {
        let first = browser.run("return document.querySelector('#problems li.harm')?.textContent ?? ''");
        first.as_str()?.starts_with("n3 holds up feed").then_some(())
    });
    browser.shoot("page-lag");
    assert_eq!(browser.errors(), Vec::<String>::new());
}
