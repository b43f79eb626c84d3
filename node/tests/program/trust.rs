//! `doctor`, `status`, `wait` and `peers` fail or say so when something is gone, and do not warn in a healthy mesh.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
    path::Path,
    process::{Child, Stdio},
    time::{Instant, SystemTime},
};

use banyan_testkit::{LIMIT, Process, banyan, eventually, listen_address, next, until};
use serde_json::Value;

const DEGRADED: Option<i32> = Some(10);
const TIMEOUT: Option<i32> = Some(6);

/// A node that joins by `first`.
fn joined(folder: &Path, name: &str, first: &Process) -> Process {
    let node = Process::start(folder, name, &["--bootstrap", &first.address(), "--tag", "rack=7"]);
    assert_eq!(code(&node, "wait peers=1 --timeout 30"), Some(0));
    node
}

fn code(node: &Process, line: &str) -> Option<i32> {
    node.run(&line.split(' ').collect::<Vec<_>>()).status.code()
}

fn text(node: &Process, line: &str) -> String {
    String::from_utf8_lossy(&node.run(&line.split(' ').collect::<Vec<_>>()).stdout).into_owned()
}

/// The checks of `doctor` that warn or fail, each as `LEVEL CHECK`. The disk of the test's machine is left out.
fn complaints(node: &Process) -> Vec<String> {
    let checkup: Value = serde_json::from_str(&text(node, "doctor --format json")).expect("it is JSON");
    let mut complaints = Vec::new();
    for finding in checkup["data"]["findings"].as_array().expect("a list") {
        let [level, check] = ["level", "check"].map(|key| finding[key].as_str().expect("it is text"));
        if matches!(level, "warn" | "fail") && check != "disk" {
            complaints.push(format!("{level} {check}"));
        }
    }
    complaints
}

fn complains(node: &Process, complaint: &str) -> bool {
    complaints(node).iter().any(|found| found == complaint)
}

/// Succeeds if the node has `problem`, which is `LEVEL KIND`.
fn lists(node: &Process, problem: &str) -> Option<()> {
    let status = node.json(&["status"])?;
    let (level, kind) = problem.split_once(' ')?;
    status["problem_list"].as_array()?.iter().any(|it| it["severity"] == level && it["kind"] == kind).then_some(())
}

/// Publishes a line on `track`, which stays open until the publisher's input is dropped.
fn publish(node: &Process, track: &str) -> Child {
    let mut command = banyan(&["publish", track, "--framing", "lines", "--socket"]);
    let mut publisher = command.arg(&node.socket).stdin(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it runs");
    writeln!(publisher.stdin.as_mut().expect("it is piped"), "a line").expect("it is taken");
    publisher
}

#[test]
fn a_frozen_or_crashed_node_passes_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut node = Process::start(folder.path(), "a", &[]);
    node.signal("STOP");
    let waited = node.run(&["wait", "ready", "--timeout", "1"]);
    assert_eq!(waited.status.code(), TIMEOUT);
    assert!(String::from_utf8_lossy(&waited.stderr).contains("did not answer within 3 s"), "it kept its own deadline");
    assert_eq!([code(&node, "status"), code(&node, "doctor")], [TIMEOUT, DEGRADED]);
    node.signal("KILL");
    node.ended();
    assert_eq!(code(&node, "doctor"), DEGRADED);
}

#[test]
fn a_node_with_the_wrong_key_fails_until_it_has_the_right_one() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [right, wrong] = ["right.key", "wrong.key"].map(|name| folder.path().join(name).display().to_string());
    for key in [&right, &wrong] {
        assert!(banyan(&["key", "new", key]).output().expect("it runs").status.success());
    }
    let a = Process::start(folder.path(), "a", &["--key-file", &right]);
    let b = Process::start(folder.path(), "b", &["--key-file", &wrong, "--bootstrap", &a.address()]);
    until("the refusal fails", || complains(&b, "fail mesh"));
    assert_eq!(code(&b, "doctor"), DEGRADED);
    assert!(text(&b, "status").contains("the node has no mesh"));
    until("the other end warns", || complains(&a, "warn mesh"));
    drop(b);
    let _b = Process::start(folder.path(), "b", &["--key-file", &right, "--bootstrap", &a.address()]);
    until("the refusal is forgotten", || complaints(&a).is_empty());
}

#[test]
fn lost_peers_are_counted_and_named() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let log = folder.path().join("log");
    // The node's own address is its bootstrap address, as when all machines have one command line.
    let listen = listen_address();
    let a = Process::spawn(folder.path(), "a", |command| {
        command.args(["--listen", &listen, "--bootstrap", &listen]).stderr(File::create(&log).expect("it is writable"));
    });
    let [b, c, _d] = ["b", "c", "d"].map(|name| joined(folder.path(), name, &a));
    assert_eq!(code(&a, "wait peers=3 --timeout 30"), Some(0));
    let address_of_b = b.address();
    drop(b);
    assert_eq!(code(&c, "leave"), Some(0));
    until("b is lost and c has left", || {
        a.json(&["status"]).is_some_and(|status| status["peers"] == 1 && status["peers_lost"] == 1)
    });
    assert_eq!(code(&a, "wait peers=2 --timeout 0.1"), TIMEOUT);
    until("the rest is healthy", || complaints(&a).is_empty());
    assert!(text(&a, "doctor").contains("1 lost: b"));
    let lost = a.json(&["peers", "--state", "dead", "--tag", "rack=7"]).expect("it answers")["peers"].take();
    assert!(lost[0]["label"] == "b" && lost[0]["since_s"].is_u64() && lost[1].is_null(), "{lost}");
    let live = a.json(&["peers", "--label", "d"]).expect("it answers")["peers"].take();
    assert_eq!(live[0]["version"], env!("CARGO_PKG_VERSION"));
    let logged = fs::read_to_string(&log).expect("it is there");
    let loss = logged.lines().find(|line| line.contains("peer lost")).expect("the loss is logged");
    assert!(loss.contains("label=\"b\"") && loss.contains(&address_of_b), "{loss}");
    assert!(!logged.contains("WARN"), "{logged}");
}

#[test]
fn losing_one_last_peer_is_doubt_and_losing_several_at_once_is_harm() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [desk, hub] = ["desk", "hub"].map(|name| Process::start(folder.path(), name, &[]));
    // The first machine in the morning: it was stopped in order, and then its bootstrap node.
    let server = Process::start(folder.path(), "server", &[]);
    // Without the id they would join the node of any other test that gets the server's port.
    let status = server.json(&["status"]).expect("it answers");
    let address = format!("{}/p2p/{}", server.address(), status["peer_id"].as_str().expect("it is text"));
    let early = joined(folder.path(), "early", &server);
    for mut node in [early, server] {
        node.signal("TERM");
        assert_eq!(node.ended(), Some(0));
    }
    let [early, new] = ["early", "new"].map(|name| Process::start(folder.path(), name, &["--bootstrap", &address]));
    let doomed = [("laptop", &desk), ("b", &hub), ("c", &hub)].map(|(name, first)| joined(folder.path(), name, first));
    assert_eq!([code(&desk, "wait peers=1 --timeout 30"), code(&hub, "wait peers=2 --timeout 30")], [Some(0); 2]);
    drop(doomed);
    eventually("the doubt", || lists(&desk, "doubt cut_off"));
    assert_eq!([code(&desk, "doctor"), code(&desk, "doctor --strict")], [Some(0), DEGRADED]);
    eventually("the harm", || lists(&hub, "harm cut_off"));
    assert!(complains(&hub, "fail peers") && text(&hub, "status").contains("2 were lost at once"));
    eventually("the doubt of a former member", || lists(&early, "doubt cut_off"));
    eventually("the harm of a node that has never joined", || lists(&new, "harm cut_off"));
}

#[test]
fn a_track_that_has_ended_or_lost_its_publisher_is_not_there() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let a = Process::start(folder.path(), "a", &[]);
    let source = joined(folder.path(), "source", &a);
    let mut publishers = ["short", "long"].map(|track| publish(&source, track));
    let (mut subscriber, _lines) = a.follow(&["subscribe", "long", "--from", "oldest"]);
    assert_eq!(code(&a, "wait track=short --timeout 30"), Some(0));
    assert!(text(&a, "tracks").contains(" source "), "the origin is shown by its label");
    assert!(publishers[0].wait().expect("it ends with its input").success());
    assert_eq!(code(&source, "wait track=short --timeout 0.1"), TIMEOUT);
    until("the end is known", || code(&a, "wait track=short --timeout 0.1") == TIMEOUT);

    until("the track comes in", || {
        a.json(&["tracks"]).is_some_and(|tracks| tracks["tracks"][0]["here"]["mode"].is_string())
    });
    until("all is well", || complaints(&a).is_empty());
    drop(source);
    until("the loss is told", || text(&a, "status").contains("long: its publisher is gone"));
    assert!(complains(&a, "fail tracks"));
    assert_eq!(code(&a, "wait track=long --timeout 0.1"), TIMEOUT);
    for child in [&mut publishers[1], &mut subscriber] {
        let _ = child.kill();
        child.wait().expect("it ends");
    }
}

#[test]
#[cfg(feature = "mqtt")]
fn a_file_of_settings_that_cannot_be_used_is_harm_until_it_is_mended() {
    use std::os::unix::fs::PermissionsExt;

    let folder = tempfile::tempdir().expect("a temporary folder");
    let files = [
        ("config", "capacity = 5\n", "http-password = hunter2\n"),
        ("http-token-file", "0123456789abcdef\n", "hunter2 readonly\n"),
        ("mqtt-acl-file", "topic read a\n", "topc read hunter2\n"),
    ];
    let node = Process::spawn(folder.path(), "a", |command| {
        command.args(["--http", "127.0.0.1:0", "--mqtt", "127.0.0.1:0"]);
        for (setting, good, _) in files {
            let path = folder.path().join(setting);
            fs::write(&path, good).expect("it is written");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("it is ours");
            command.arg(format!("--{setting}")).arg(path);
        }
    });
    for is_broken in [true, false] {
        for (setting, good, bad) in files {
            fs::write(folder.path().join(setting), if is_broken { bad } else { good }).expect("it is written");
        }
        node.signal("HUP");
        let expected = if is_broken { files.len() } else { 0 };
        until("the list follows the files", || text(&node, "status").matches("not_in_force").count() == expected);
        assert_eq!(complains(&node, "fail not_in_force"), is_broken);
        assert!(!text(&node, "status").contains("hunter2"));
    }
}

/// Listens to `w` by server-sent events until the message `payload`. Returns the position then, and whether each gap was a doubt.
fn listen_until(node: &Process, position: &str, payload: &str) -> (String, Vec<bool>) {
    let mut stream = UnixStream::connect(&node.socket).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is not zero");
    let request = format!("GET /v1/topics?filter=w&position={position} HTTP/1.0\r\nhost: banyan\r\n");
    write!(stream, "{request}accept: text/event-stream\r\n\r\n").expect("it is taken");
    let (started, mut position, mut gaps, mut has_message) = (Instant::now(), String::new(), Vec::new(), false);
    for line in BufReader::new(stream).lines() {
        let line = line.expect("it is text");
        if let Some(id) = line.strip_prefix("id:") {
            id.trim().clone_into(&mut position);
        } else if let Some(data) = line.strip_prefix("data:") {
            let heard = serde_json::from_str::<Value>(data).expect("it is JSON")["data"].take();
            has_message |= heard["payload"] == payload;
            if heard["kind"] == "gap" {
                gaps.push(heard["doubt"] == true);
            }
        } else if line.is_empty() && has_message {
            break;
        }
        assert!(started.elapsed() < LIMIT, "never: {payload}");
    }
    (position, gaps)
}

#[test]
fn a_listener_with_a_position_is_told_of_a_crash_once_and_as_a_doubt() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut position = SystemTime::UNIX_EPOCH.elapsed().expect("it is later").as_millis().to_string();
    let mut node = Process::start(folder.path(), "a", &[]);
    for (number, expected) in [vec![], vec![true], vec![], vec![]].into_iter().enumerate() {
        if number % 2 == 1 {
            node.signal(if number == 1 { "KILL" } else { "TERM" });
            node.ended();
            node = Process::start(folder.path(), "a", &[]);
        }
        assert_eq!(code(&node, &format!("put w {number}")), Some(0));
        let (reached, gaps) = listen_until(&node, &position, &number.to_string());
        assert_eq!(gaps, expected, "message {number}");
        position = reached;
    }
}

#[test]
fn a_gap_of_a_running_listener_is_a_problem_of_its_node() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let reader = Process::start(folder.path(), "reader", &[]);
    let writer = joined(folder.path(), "writer", &reader);
    let (mut listener, mut lines) = reader.follow(&["listen", "w", "--format", "jsonl"]);
    next(&mut lines, |line| line["data"]["kind"] == "synced");
    assert_eq!(code(&writer, "put w 1 --wait 1"), Some(0));
    drop(writer);
    let _writer = joined(folder.path(), "writer", &reader);
    eventually("the doubt", || lists(&reader, "doubt messages_missing"));
    assert_eq!(code(&reader, "dismiss messages_missing writer"), Some(0));
    let _ = listener.kill();
    listener.wait().expect("it ends");
}

#[test]
fn a_writer_can_be_dismissed_as_soon_as_a_listener_warns_of_it() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let reader = Process::start(folder.path(), "reader", &[]);
    let mut writer = joined(folder.path(), "writer", &reader);
    assert_eq!(code(&writer, "put w 1 --retain"), Some(0));
    until("the value is there", || text(&reader, "listen w --once") == "w 1\n");
    writer.signal("KILL");
    writer.ended();
    until("the doubt", || code(&reader, "listen w --once --strict") == Some(9));
    assert_eq!(code(&reader, "dismiss writer_absent writer"), Some(0));
    assert_eq!(code(&reader, "listen w --once --strict"), Some(0));
}
