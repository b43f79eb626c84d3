//! Topics and questions through the commands and the HTTP API of real processes, and through the Rust API.

use std::{
    fs,
    io::{BufRead, Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    process::Stdio,
    thread,
};

use banyan_node::{
    Node,
    topics::{AskOptions, Item, ListenOptions, Outcome, PutOptions, TopicError},
};
use banyan_testkit::{LIMIT, Process, Running, banyan, fresh_seeds, listen_address, next, until};
use serde_json::{Value, json};

use crate::contract::conforms;

/// Nodes that know each other.
pub(crate) fn mesh<const N: usize>(folder: &Path, nodes: [(&str, &[&str]); N]) -> [Process; N] {
    let nodes = nodes.map(|(name, more)| Process::start(folder, name, more));
    for node in &nodes[1..] {
        node.json(&["join", &nodes[0].address()]).expect("it joins");
    }
    until("all know each other", || {
        nodes.iter().all(|node| node.json(&["status"]).is_some_and(|status| status["peers"] == N - 1))
    });
    nodes
}

/// The exit code, standard output and standard error of a command.
pub(crate) fn said(node: &Process, words: &[&str]) -> (i32, String, String) {
    let output = node.run(words);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().expect("no signal ends it"), text(&output.stdout), text(&output.stderr))
}

#[test]
fn a_new_node_that_is_alone_lacks_messages_unless_it_is_its_own_bootstrap() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (own, other) = (listen_address(), listen_address());
    for (name, more, code) in
        [("seed", &["--listen", &own, "--bootstrap", &own][..], 0), ("lost", &["--bootstrap", &other], 9)]
    {
        let node = Process::start(folder.path(), name, more);
        let read = said(&node, &["listen", "orders/#", "--since", "5m", "--once"]);
        assert_eq!(read.0, code, "{read:?}");
    }
}

/// Answers the questions `disk/free` on `node` with a shell's `script`.
fn respond(node: &Process, script: &str) -> Running {
    let mut command = banyan(&["answer", "disk/free", "--socket"]);
    Running(command.arg(&node.socket).args(["--", "sh", "-c", script]).stderr(Stdio::null()).spawn().expect("it runs"))
}

/// The status and the body; `None` if the node has gone.
fn http(node: &Path, request: &str, body: &[u8]) -> Option<(u16, String)> {
    let (mut stream, mut answer) = (UnixStream::connect(node).ok()?, Vec::new());
    write!(stream, "{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len()).ok()?;
    // A node that refuses a body does not read all of it.
    let _ = (stream.write_all(body), stream.read_to_end(&mut answer));
    let (head, body) = str::from_utf8(&answer).ok()?.split_once("\r\n\r\n")?;
    Some((head.get(9..12)?.parse().ok()?, body.to_owned()))
}

#[test]
fn a_listener_gets_last_values_then_messages_and_the_writer_its_receipt() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [a, mut b] = mesh(folder.path(), [("a", &[]), ("b", &[])]);
    for (topic, value) in [("room/1/heat", "-2"), ("room/2/heat", "old"), ("room/1/light", "on")] {
        assert_eq!(said(&a, &["put", topic, value, "--retain"]), (0, String::new(), String::new()));
    }
    assert_eq!(said(&a, &["put", "room/2/heat", "--remove"]).0, 0);
    until("the value is known", || said(&b, &["listen", "room/+/heat", "--once"]).1 == "room/1/heat -2\n");

    let (listener, mut lines) = b.follow(&["listen", "room/+/heat", "new/#", "--format", "jsonl"]);
    let mut listener = Running(listener);
    let mut heard = || {
        let line = next(&mut lines, |_| true);
        conforms(&line.to_string(), "banyan.heard/v1");
        line["data"].clone()
    };
    assert_eq!(
        (&heard()["last_value"], heard()),
        (&json!(true), json!({ "kind": "synced", "unreached": [], "missing": [] }))
    );
    assert_eq!(said(&a, &["put", "new/ü ?%", "\u{1b}[2J", "--wait", "1"]), (0, "b has it\n".to_owned(), String::new()));
    let message = heard();
    assert_eq!((&message["topic"], &message["payload"]), (&json!("new/ü ?%"), &json!("\u{1b}[2J")));
    assert_eq!(http(&a.socket, "POST /v1/topics/new/bytes", b"\xff\0").expect("it answers").0, 200);
    assert_eq!(heard()["payload_base64"], "/wA=");
    assert_eq!(
        said(&b, &["listen", "new/#", "--since", "5m", "--once"]).1,
        "new/ü ?% \\u{1b}[2J\nnew/bytes \\xff\\u{0}\n"
    );

    let (code, _, error) = said(&a, &["put", "other", "x", "--wait", "1", "--timeout", "200ms"]);
    assert!(code == 9 && error.contains("only 0 of 1"), "{error}");
    assert_eq!(said(&b, &["listen", "silent", "--timeout", "200ms"]).0, 6);
    let metrics = http(&a.socket, "GET /metrics", b"").expect("it answers").1;
    assert!(metrics.contains("\nbanyan_topic_written_messages_total 7\n"), "{metrics}");
    b.run(&["leave"]);
    assert_eq!((heard(), b.ended()), (json!({ "kind": "shutdown" }), Some(0)));
    assert_eq!(listener.0.wait().expect("it ends").code(), Some(4));
}

#[test]
fn every_acknowledged_value_survives_a_kill_at_any_moment_and_a_damaged_file_is_kept() {
    for seed in fresh_seeds(1) {
        kill_while_writing_values(seed);
    }
}

fn kill_while_writing_values(seed: u64) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (mut acknowledged, mut number) = ([0_u64; 4], 0);
    let mut rng = fastrand::Rng::with_seed(seed);
    for _ in 0..4 {
        let node = Process::start(folder.path(), "a", &[]);
        let stored = said(&node, &["listen", "#", "--once", "--raw"]).1;
        let stored: Vec<u64> = stored.lines().map(|line| line.trim().parse().expect("a number")).collect();
        assert!(
            number == 0 || (stored.len() == 4 && stored.iter().zip(acknowledged).all(|(is, was)| *is >= was)),
            "seed {seed}"
        );
        let (killed_at, node) = (number + rng.u64(8..80), &node);
        thread::scope(|scope| {
            loop {
                number += 1;
                if number == killed_at {
                    scope.spawn(|| node.signal("KILL"));
                }
                // Large enough that the file is also rewritten.
                let (topic, value) = (number as usize % 4, format!("{number:60000}"));
                let Some((200, _)) = http(&node.socket, &format!("POST /v1/topics/{topic}?retain"), value.as_bytes())
                else {
                    break;
                };
                acknowledged[topic] = number;
            }
        });
    }
    let file = folder.path().join("a/values");
    let mut bytes = fs::read(&file).expect("it is there");
    bytes[100] ^= 1;
    fs::write(&file, &bytes).expect("it is written");
    let (code, values, _) = said(&Process::start(folder.path(), "a", &[]), &["listen", "#", "--once"]);
    assert!(code == 9 && values.lines().count() >= 3, "seed {seed}: {code}");
    assert_eq!(fs::read(file.with_extension("damaged")).ok(), Some(bytes));

    fs::write(&file, "banyan-values 3\n").expect("it is written");
    let (data, socket) = (folder.path().join("a"), folder.path().join("a.sock"));
    let output =
        banyan(&["run", "--no-mdns", "--data-dir"]).arg(data).arg("--socket").arg(socket).output().expect("it runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains("a newer version") && !output.status.success());
    assert_eq!(fs::read_to_string(&file).expect("it is there"), "banyan-values 3\n");
}

#[test]
fn listeners_are_told_of_a_file_of_values_that_is_cut_or_gone_until_their_value_is_new() {
    for fault in ["cut", "cut between records", "gone"] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let [mut a, b] = mesh(folder.path(), [("a", &[]), ("b", &[])]);
        let file = folder.path().join("a/values");
        let [old, new] = ["old", "new"].map(|value| {
            assert_eq!(said(&a, &["put", "mode", value, "--retain"]).0, 0);
            fs::read(&file).expect("it is there")
        });
        a.signal("TERM");
        assert_eq!(a.ended(), Some(0));
        let changed = match fault {
            "cut" => fs::write(&file, &new[..new.len() - 1]),
            "cut between records" => fs::write(&file, old),
            _ => fs::remove_file(&file),
        };
        changed.expect("it is changed");
        let a = Process::start(folder.path(), "a", &[]);
        let read = |node: &Process, topic| said(node, &["listen", topic, "--once", "--raw"]);
        assert_eq!(read(&a, "mode").0, 9, "{fault}");
        if fault != "gone" {
            let (code, value, _) = said(&a, &["listen", "mode", "--count", "1", "--raw"]);
            assert_eq!((code, &*value), (9, "old\n"), "{fault}");
        }
        // A value of the new epoch shows that the peer has the writer's present advert.
        assert_eq!(said(&a, &["put", "other", "x", "--retain"]).0, 0);
        until("the writer is back", || read(&b, "other") == (0, "x\n".to_owned(), String::new()));
        assert_eq!(read(&b, "mode").0, 9, "{fault}");
        assert_eq!(said(&a, &["put", "mode", "newer", "--retain"]).0, 0);
        for node in [&a, &b] {
            until("the new value is read", || read(node, "mode") == (0, "newer\n".to_owned(), String::new()));
        }
    }
}

#[test]
fn messages_outlive_orderly_restarts_unless_their_file_is_damaged_or_the_identity_is_new() {
    for fault in ["damage", "identity"] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let file = folder.path().join("a/topics-log");
        let history = |node: &Process| said(node, &["listen", "r/#", "--since", "5m", "--once", "--raw"]);
        for (before, next) in [("", "1"), ("1\n", "2"), ("1\n2\n", "3")] {
            let mut node = Process::start(folder.path(), "a", &[]);
            assert_eq!(history(&node), (0, before.to_owned(), String::new()));
            assert!(!file.exists());
            assert_eq!(said(&node, &["put", "r/x", next]).0, 0);
            node.signal("TERM");
            assert_eq!(node.ended(), Some(0));
        }
        if fault == "damage" {
            let mut bytes = fs::read(&file).expect("it is there");
            *bytes.last_mut().expect("it is not empty") ^= 1;
            fs::write(&file, &bytes).expect("it is written");
        } else {
            fs::remove_file(folder.path().join("a/identity")).expect("it is there");
        }
        // Under a new identity the node is another, and its former self is an absent writer.
        let (code, messages, error) = history(&Process::start(folder.path(), "a", &[]));
        assert_eq!((code, &*messages), (9, ""), "{fault}");
        assert!(error.contains("missing"), "{error}");
    }
}

#[test]
fn after_an_outage_of_all_nodes_a_listener_is_told_what_it_lacks() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [mut a, mut b, mut c] = mesh(folder.path(), [("a", &[]), ("b", &[]), ("c", &[])]);
    assert_eq!(said(&a, &["put", "log", "lost"]).0, 0);
    assert_eq!(said(&a, &["put", "mode", "old", "--retain"]).0, 0);
    a.signal("KILL");
    a.ended();
    assert_eq!(said(&b, &["put", "mode", "new", "--retain"]).0, 0);
    until("the new writer is known", || said(&c, &["listen", "mode", "--once"]).1 == "mode new\n");
    for node in [&mut b, &mut c] {
        node.signal("TERM");
        assert_eq!(node.ended(), Some(0));
    }
    // Only `c` knows that `b` has values, and only `a` will speak of its own messages.
    let [a, c] = mesh(folder.path(), [("a", &[]), ("c", &[])]);
    for (node, told) in [(&a, "are offline"), (&c, "may have lost theirs: b\n")] {
        let (code, values, error) = said(node, &["listen", "mode", "--once"]);
        assert!(code == 9 && values == "mode old\n" && error.contains(told), "{code} {values} {error}");
        assert_eq!(said(node, &["listen", "mode", "--once", "--strict"]).0, 9);
        let (code, _, error) = said(node, &["listen", "log", "--since", "10m", "--once"]);
        assert!(code == 9 && error.contains("missing from a"), "{code} {error}");
        assert_eq!(said(node, &["listen", "other", "--once", "--strict"]).0, 0);
    }
}

#[test]
fn a_read_that_ends_by_itself_fails_only_for_values_that_no_node_was_receiving() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [mut a, b] = mesh(folder.path(), [("a", &[]), ("b", &[])]);
    let (listener, mut lines) = b.follow(&["listen", "heard/#", "--format", "jsonl"]);
    let _listener = Running(listener);
    assert_eq!(said(&a, &["put", "cached", "old", "--retain"]).0, 0);
    until("the value is known", || said(&b, &["listen", "cached", "--once"]).1 == "cached old\n");
    for topic in ["cached", "unread", "heard/x"] {
        assert_eq!(said(&a, &["put", topic, "new", "--retain"]).0, 0);
    }
    next(&mut lines, |line| line["data"]["topic"] == "heard/x");
    until("all levels are known", || said(&b, &["listen", "heard/x", "--once"]).1 == "heard/x new\n");
    a.signal("KILL");
    a.ended();
    for (words, code, out) in [
        ("heard/# --once", 0, "new\n"),
        ("heard/x --count 1", 0, "new\n"),
        ("heard/# --once --strict", 9, "new\n"),
        ("unread --once", 9, ""),
        ("cached --once", 9, "old\n"),
        ("cached --count 1", 9, "old\n"),
        ("unread --once --since 1m", 9, ""),
        ("other --once", 0, ""),
    ] {
        let read = said(&b, &["listen", "--raw"].into_iter().chain(words.split(' ')).collect::<Vec<_>>());
        assert_eq!((read.0, &*read.1), (code, out), "{words}: {}", read.2);
    }
    for (filter, has_gap) in [("unread", true), ("heard/x", false)] {
        let lines = http(&b.socket, &format!("GET /v1/topics?filter={filter}&once"), b"").expect("it answers").1;
        assert_eq!(lines.contains(r#""reason":"unreachable","doubt":false"#), has_gap, "{lines}");
    }
}

#[test]
fn after_an_outage_of_all_nodes_a_question_misses_a_responder_until_its_label_is_taken() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let nodes = mesh(folder.path(), [("a", &[]), ("b", &["--tag", "role=db"]), ("c", &[])]);
    let responders = [&nodes[1], &nodes[2]].map(|node| respond(node, "echo up"));
    until("both respond", || said(&nodes[0], &["ask", "disk/free"]).0 == 0);
    until("their names are saved", || {
        let notes = fs::read(folder.path().join("a/topics-writers")).unwrap_or_default();
        notes.windows(4).any(|bytes| bytes == b"role")
    });
    for mut node in nodes {
        node.signal("KILL");
        node.ended();
    }
    drop(responders);
    let [a, c] = mesh(folder.path(), [("a", &[]), ("c", &[])]);
    let _responder = respond(&c, "echo up");
    let ask = |more: &[&str]| {
        let (code, out, _) = said(&a, &[&["ask", "disk/free"], more].concat());
        (code, out)
    };
    until("b is missed", || ask(&[]) == (9, "b [unreachable]\nc: up\n".to_owned()));
    assert_eq!(ask(&["--to", "tag:role=db"]), (9, "b [unreachable]\n".to_owned()));
    assert_eq!(said(&a, &["ask", "other"]).1, "c [no responder]\n");
    fs::remove_dir_all(folder.path().join("b")).expect("it is there");
    let b = Process::start(folder.path(), "b", &[]);
    b.json(&["join", &a.address()]).expect("it joins");
    let _responder = respond(&b, "echo up");
    until("the new b takes its place", || ask(&[]).0 == 0);
}

#[test]
fn a_question_misses_the_dead_one_of_two_responders_with_one_label() {
    let folders = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    let [a, b] = mesh(folders[0].path(), [("a", &[]), ("b", &[])]);
    let mut clone = Process::start(folders[1].path(), "b", &[]);
    clone.json(&["join", &a.address()]).expect("it joins");
    let _responders = [&b, &clone].map(|node| respond(node, "echo up"));
    until("both respond", || said(&a, &["ask", "disk/free"]).1 == "b: up\nb: up\n");
    // A later row of the clone shows that its advert as a responder has come.
    assert_eq!(said(&clone, &["put", "mode", "on", "--retain"]).0, 0);
    until("both are noted", || said(&a, &["listen", "mode", "--once"]).1 == "mode on\n");
    clone.signal("KILL");
    clone.ended();
    until("the clone is dead", || a.json(&["status"]).is_some_and(|status| status["peers"] == 1));
    let (code, answers, _) = said(&a, &["ask", "disk/free"]);
    assert!(code == 9 && answers.contains("b [unreachable]"), "{code} {answers}");
}

#[test]
fn with_a_save_interval_listeners_are_told_of_a_crash_and_not_of_a_stop() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let start = || Process::start(folder.path(), "a", &["--topics-save-interval", "1h"]);
    let mut node = start();
    for (value, signal, code) in [("saved", "TERM", 0), ("lost", "KILL", 9)] {
        assert_eq!(said(&node, &["put", "mode", value, "--retain"]).0, 0);
        node.signal(signal);
        node.ended();
        node = start();
        let read = said(&node, &["listen", "mode", "--once", "--raw", "--strict"]);
        assert_eq!((read.0, &*read.1), (code, "saved\n"));
        assert_eq!(said(&node, &["listen", "mode", "--once"]).0, 0);
    }
}

#[test]
fn a_node_that_has_lost_its_notes_on_writers_says_so_as_a_doubt() {
    for is_damaged in [true, false] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut node = Process::start(folder.path(), "a", &[]);
        assert_eq!(said(&node, &["put", "t/k", "kept", "--retain"]).0, 0);
        node.signal("TERM");
        assert_eq!(node.ended(), Some(0));
        let file = folder.path().join("a/topics-writers");
        if is_damaged { fs::write(file, "damaged") } else { fs::remove_file(file) }.expect("it is changed");
        let node = Process::start(folder.path(), "a", &[]);
        let (code, _, error) = said(&node, &["listen", "other/#", "--once"]);
        assert!(code == 0 && error.lines().count() == 1, "{code} {error}");
        assert_eq!(said(&node, &["listen", "other/#", "--once", "--strict"]).0, 9);
    }
}

#[test]
fn a_gap_gives_code_9_however_the_listener_ends() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut node = Process::start(folder.path(), "a", &[]);
    assert_eq!(said(&node, &["put", "t/x", "lost"]).0, 0);
    assert_eq!(said(&node, &["put", "t/k", "kept", "--retain"]).0, 0);
    until("the note is saved", || folder.path().join("a/topics-writers").exists());
    node.signal("KILL");
    node.ended();
    let node = Process::start(folder.path(), "a", &[]);
    for end in [&["--once"][..], &["--count", "1"], &["--timeout", "5s"]] {
        let (code, out, _) = said(&node, &[&["listen", "t/#", "--since", "10m", "--raw"], end].concat());
        assert_eq!((code, &*out), (9, "kept\n"), "{end:?}");
    }
}

#[test]
fn a_node_that_cannot_note_its_messages_says_so_at_its_stop() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    fs::create_dir_all(folder.path().join("a/topics-writers.tmp")).expect("it takes the place of a file");
    let mut node = Process::start(folder.path(), "a", &[]);
    assert_eq!(said(&node, &["put", "log", "x"]).0, 0);
    node.signal("TERM");
    assert_eq!(node.ended(), Some(9));
}

#[test]
fn a_node_that_restarts_while_its_only_peer_hangs_names_that_peer() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [mut a, b] = mesh(folder.path(), [("a", &[]), ("b", &[])]);
    assert_eq!(said(&b, &["put", "mode", "on", "--retain"]).0, 0);
    b.signal("STOP");
    a.signal("TERM");
    assert_eq!(a.ended(), Some(0));
    let a = Process::start(folder.path(), "a", &[]);
    assert_eq!(said(&a, &["listen", "mode", "--once", "--strict"]).0, 9);
    let (code, answers, _) = said(&a, &["ask", "uptime"]);
    assert!(code == 9 && answers.contains("[unreachable]"), "{code} {answers}");
}

#[test]
fn put_says_at_which_line_it_has_stopped() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    let input = folder.path().join("lines");
    fs::write(&input, format!("1\n\n{}\n4\n", "x".repeat((1 << 20) + 1))).expect("it is written");
    let mut put = banyan(&["put", "x", "--lines", "--socket"]);
    let output = put.arg(&node.socket).stdin(fs::File::open(input).expect("it is there")).output().expect("it runs");
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains("stopped at line 3"));
    assert_eq!(said(&node, &["listen", "x", "--since", "1m", "--once", "--raw"]).1, "1\n");
}

#[test]
fn a_timeout_ends_a_command_whose_node_hangs() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    node.signal("STOP");
    thread::scope(|scope| {
        for command in ["ask", "listen"] {
            let node = &node;
            scope.spawn(move || assert_eq!(said(node, &[command, "x", "--timeout", "100ms"]).0, 6, "{command}"));
        }
        assert_eq!(said(&node, &["put", "x", "y", "--wait", "1", "--timeout", "100ms"]).0, 6);
    });
}

#[test]
fn an_interrupted_listener_fails_if_it_was_to_count_or_is_strict_and_its_writer_is_lost() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [a, mut b, mut c] = mesh(folder.path(), [("a", &[]), ("b", &[]), ("c", &[])]);
    let cases = [
        (&["other", "--strict"][..], 0),
        (&["other", "--count", "2"], 9),
        (&["stopped", "--strict"], 0),
        (&["killed"], 0),
        (&["killed", "--strict"], 9),
    ];
    let listeners = cases.map(|(words, code)| {
        let (listener, mut lines) = a.follow(&[&["listen", "--format", "jsonl"], words].concat());
        next(&mut lines, |line| line["data"]["kind"] == "synced");
        (Running(listener), lines, code)
    });
    for (writer, topic, signal) in [(&mut b, "stopped", "TERM"), (&mut c, "killed", "KILL")] {
        assert_eq!(said(writer, &["put", topic, "x", "--wait", "1"]).0, 0);
        writer.signal(signal);
        writer.ended();
    }
    until("the writer is lost", || {
        http(&a.socket, "GET /v1/topics?filter=%23&lost", b"").is_some_and(|(_, line)| line.contains(r#""label":"c""#))
    });
    for (mut listener, _lines, code) in listeners {
        listener.signal("INT");
        assert_eq!(listener.0.wait().expect("it ends").code(), Some(code));
    }
}

#[test]
fn an_interrupted_listener_writes_whole_lines_or_fails() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &[]);
    // It is larger than a pipe holds.
    let message = vec![b'x'; 1 << 20];
    assert_eq!(http(&node.socket, "POST /v1/topics/x?retain", &message).map(|(status, _)| status), Some(200));
    for reads_on in [true, false] {
        let mut listen = banyan(&["listen", "x", "--raw", "--socket"]);
        let mut listener = Running(listen.arg(&node.socket).stdout(Stdio::piped()).spawn().expect("it runs"));
        let (mut output, mut rest) = (listener.0.stdout.take().expect("it is piped"), Vec::new());
        output.read_exact(&mut [0]).expect("the message begins");
        listener.signal("INT");
        if reads_on {
            output.read_to_end(&mut rest).expect("it ends");
        }
        let code = listener.0.wait().expect("it ends").code();
        assert_eq!((code, rest.len()), if reads_on { (Some(0), message.len()) } else { (Some(9), 0) });
    }
}

#[test]
fn a_question_names_every_node_that_is_meant() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let tag: &[&str] = &["--tag", "role=db"];
    let [a, b, c, d] = mesh(folder.path(), [("a", &[]), ("b", tag), ("c", tag), ("d", &[])]);
    let _responders = [respond(&b, "tr a-z A-Z"), respond(&c, "echo full >&2; exit 3")];
    let ask = |more: &[&str]| {
        let (code, out, _) = said(&a, &[&["ask", "disk/free", "var", "--timeout", "20s"], more].concat());
        let mut lines: Vec<String> = out.lines().map(str::to_owned).collect();
        lines.sort();
        (code, lines.join("|"))
    };
    until("both respond", || ask(&[]) == (9, "b: VAR|c [failed: exit status: 3; full]|d [no responder]".to_owned()));
    assert_eq!(ask(&["--to", "b", "--raw"]), (0, "VAR".to_owned()));
    assert_eq!(ask(&["--to", "tag:role=db"]).1.matches('|').count(), 1);
    assert_eq!(ask(&["--to", "b", "--to", "nobody"]).0, 3);
    conforms(&ask(&["--to", "b", "--format", "jsonl"]).1, "banyan.answer/v1");
    let large =
        http(&a.socket, "POST /v1/questions/disk/free?to=b&timeout=20", &vec![b'x'; 1 << 20]).expect("it answers").1;
    assert!(serde_json::from_str::<Value>(&large).expect("one line")["data"]["payload"] == "X".repeat(1 << 20));
    c.signal("KILL");
    d.run(&["leave"]);
    until("the dead node is named, and the one that has left is not", || {
        ask(&[]) == (9, "b: VAR|c [unreachable]".to_owned())
    });
}

#[test]
fn nonsense_and_forbidden_requests_are_refused_with_their_codes() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &["--rule", "locked/*: publish=none subscribe=none"]);
    for (request, bytes, status, code) in [
        ("POST /v1/topics/a/+", 0, 400, "invalid_name"),
        ("POST /v1/topics/a%0A", 0, 400, "invalid_name"),
        ("POST /v1/topics/%ff", 0, 400, "invalid_name"),
        ("POST /v1/topics/a?wait=many", 0, 400, "invalid_argument"),
        ("POST /v1/topics/a?qos=1", 0, 400, "invalid_argument"),
        ("POST /v1/topics/a", (1 << 20) + 1, 413, "object_too_large"),
        ("POST /v1/topics/locked/a", 0, 403, "forbidden"),
        ("GET /v1/topics/a", 0, 405, "method_not_allowed"),
        ("GET /v1/topics", 0, 400, "invalid_argument"),
        ("GET /v1/topics?filter=a/%23/b", 0, 400, "invalid_name"),
        ("GET /v1/topics?filter=locked/a", 0, 403, "forbidden"),
        ("GET /v1/questions/locked/a", 0, 403, "forbidden"),
        ("POST /v1/questions/a", 0, 404, "unknown_peer"),
        ("POST /v1/answers/1", 0, 404, "not_found"),
    ] {
        let (found, body) = http(&node.socket, request, &vec![0; bytes]).expect("it answers");
        assert!(found == status && body.contains(&format!("\"code\":\"{code}\"")), "{request}: {found} {body}");
    }
    assert_eq!([&["put", "a/#", "x"], &["put", "locked/a", "x"]].map(|words| said(&node, words).0), [2, 5]);
    let mut writer = banyan(&["put", "/a//", "--lines", "--socket"])
        .arg(&node.socket)
        .stdin(Stdio::piped())
        .spawn()
        .expect("it runs");
    writer.stdin.take().expect("it is piped").write_all(b"1\r\n\n2").expect("it reads");
    assert!(writer.wait().expect("it ends").success());
    let lines = http(&node.socket, "GET /v1/topics?filter=/+/+/+&since=1h&once", b"").expect("it answers").1;
    let payloads =
        lines.as_bytes().lines().map(|line| serde_json::from_str::<Value>(&line.expect("text")).expect("JSON"));
    assert_eq!(
        payloads.map(|line| line["data"]["payload"].clone()).collect::<Vec<_>>(),
        [json!("1"), json!("2"), Value::Null]
    );
    until("no listener is left", || node.json(&["topics"]).is_some_and(|topics| topics["listeners"] == 0));
}

#[tokio::test]
async fn rust_programs_answer_and_a_writer_that_leaves_at_once_loses_nothing() {
    let builder = || Node::builder().mdns(false).listen(listen_address());
    let (a, b) = (builder().start().await.expect("it starts"), builder().start().await.expect("it starts"));
    let (mut responder, mut listener) =
        (b.answer("q").expect("it may"), b.listen(&["a/#"], ListenOptions::default()).expect("it may"));
    let story = async {
        a.join(&b.addresses().await.expect("it runs")[0]).await.expect("it joins");
        a.wait(&banyan_node::Condition::Peers(1)).await.expect("it runs");
        for outcome in [Outcome::Answered("yes".into()), Outcome::Failed("no".into())] {
            let mut answers = a.ask_peers("q", "?", AskOptions::default().timeout(LIMIT)).await.expect("it may");
            let question = responder.next().await.expect("it comes");
            let is_failure = matches!(outcome, Outcome::Failed(_));
            if is_failure { responder.fail(&question, "no") } else { responder.reply(&question, "yes") }
                .expect("it is open");
            assert_eq!(answers.next().await.map(|answer| (answer.peer, answer.outcome)), Some((b.peer_id(), outcome)));
            assert_eq!(answers.next().await, None);
        }
        for number in 0..1000 {
            a.put("a/b", number.to_string(), PutOptions::default()).await.expect("it may");
        }
        a.shutdown().await;
        assert_eq!(a.put("a/b", "", PutOptions::default()).await, Err(TopicError::Shutdown));
        b.shutdown().await;
        let mut numbers = Vec::new();
        while let Some(item) = listener.next().await {
            numbers.extend(if let Item::Message(message) = item { Some(message.id().number) } else { None });
        }
        assert_eq!(numbers, (0..1000).collect::<Vec<_>>());
    };
    tokio::time::timeout(LIMIT, story).await.expect("it ends");
}
