//! Forgetting members, and what a node reports about the mesh around it. `tests/netns/partitions.sh` has real partitions.

use std::{fs, path::Path, process::Stdio};

use banyan_testkit::{Process, Running, banyan, listen_address, until};
use serde_json::Value;

/// A node that has joined by `first`.
fn joined(folder: &Path, name: &str, first: &Process, more: &[&str]) -> Process {
    let node = Process::start(folder, name, &[&["--bootstrap", &with_id(first)], more].concat());
    until("it has joined", || state(first, name) == "alive" && status(&node)["links"] != 0);
    node
}

/// The address of `node` with its id, so that the node of another test that gets its port is not joined.
fn with_id(node: &Process) -> String {
    format!("{}/p2p/{}", node.address(), status(node)["peer_id"].as_str().expect("it is text"))
}

fn status(node: &Process) -> Value {
    node.json(&["status"]).expect("it answers")
}

fn code(node: &Process, line: &str) -> Option<i32> {
    node.run(&line.split(' ').collect::<Vec<_>>()).status.code()
}

/// The state of the first peer with `label`; empty if there is none.
fn state(node: &Process, label: &str) -> String {
    let peers = node.json(&["peers", "--label", label]).unwrap_or_default();
    peers["peers"][0]["state"].as_str().unwrap_or_default().to_owned()
}

/// The node's problems, each as `LEVEL KIND SUBJECT`. The disk of the test's machine is left out.
fn problems(node: &Process) -> Vec<String> {
    let status = status(node);
    let list = status["problem_list"].as_array().expect("a list").iter().filter(|it| it["kind"] != "disk_full");
    let words = |it: &Value| ["severity", "kind", "subject"].map(|key| it[key].as_str().unwrap_or_default()).join(" ");
    list.map(|it| words(it).trim_end().to_owned()).collect()
}

fn lists(node: &Process, problem: &str) -> bool {
    problems(node).iter().any(|listed| listed == problem)
}

fn spawn(node: &Process, line: &str) -> Running {
    let mut command = banyan(&[]);
    command.env("BANYAN_SOCKET", &node.socket).args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
    Running(command.spawn().expect("it runs"))
}

fn stop(mut node: Process) {
    node.signal("TERM");
    assert_eq!(node.ended(), Some(0));
}

/// A node that takes transfers and answers requests.
fn worker(folder: &Path, name: &str, first: &Process) -> (Process, Running) {
    let library = folder.join(format!("{name}.library"));
    fs::create_dir_all(&library).expect("it is made");
    let library = library.to_str().expect("it is text");
    let node = joined(folder, name, first, &["--library", library, "--library-accept", "all"]);
    let responder = spawn(&node, "answer system -- true");
    until("it answers", || code(first, &format!("ask system --to {name}")) == Some(0));
    (node, responder)
}

#[test]
fn one_command_retires_a_machine_for_all_nodes_also_one_that_was_off_until_it_returns() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (folder, notes) = (folder.path(), folder.path().join("notes"));
    fs::write(&notes, "text").expect("it is written");
    let hub = Process::start(folder, "hub", &[]);
    let _responder = spawn(&hub, "answer system -- true");
    let desk = joined(folder, "desk", &hub, &[]);
    let (_stays, gone) = (worker(folder, "stays", &hub), worker(folder, "gone", &hub));
    assert_eq!(code(&gone.0, "put mode eco --retain"), Some(0));
    let send = format!("send {} --to stays,gone*", notes.display());
    let codes = |desk: &Process| ["ask system", "listen mode --once --strict"].map(|line| code(desk, line));
    until("all works", || {
        state(&desk, "gone") == "alive" && codes(&desk) == [Some(0); 2] && code(&desk, &send) == Some(0)
    });
    assert_eq!(
        ["forget gone", "forget hub", "forget nobody"].map(|line| code(&hub, line)),
        [Some(7), Some(7), Some(3)]
    );

    drop(gone);
    until("it is dead", || state(&desk, "gone") == "dead");
    let send = format!("send {}", notes.display());
    assert_eq!((codes(&desk), code(&desk, &send)), ([Some(9); 2], Some(9)));
    stop(desk);
    assert_eq!((code(&hub, "forget gone"), code(&hub, "forget gone")), (Some(0), Some(0)));
    let desk = joined(folder, "desk", &hub, &[]);
    until("nothing waits for it", || codes(&desk) == [Some(0); 2] && code(&desk, &send) == Some(0));
    for node in [&hub, &desk] {
        assert_eq!((state(node, "gone"), status(node)["peers_lost"].as_u64()), ("left".to_owned(), Some(0)));
    }

    let back = worker(folder, "gone", &hub);
    until("it is taken back", || {
        fs::read_to_string(folder.join("desk/forgotten")).is_ok_and(|it| it.contains("\"r\":true"))
    });
    until("it is asked", || code(&desk, "ask system --to gone") == Some(0));
    drop(back);
    until("it is missed again", || state(&desk, "gone") == "dead" && code(&desk, "ask system") == Some(9));
}

#[test]
fn a_dismissed_writer_is_forgotten_by_all_nodes() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let hub = Process::start(folder.path(), "hub", &[]);
    let [desk, laptop] = ["desk", "laptop"].map(|name| joined(folder.path(), name, &hub, &[]));
    assert_eq!(code(&laptop, "put mode eco --retain"), Some(0));
    let listen = |node| code(node, "listen mode --once --strict");
    for node in [&hub, &desk] {
        until("the value is there", || node.run(&["listen", "mode", "--once"]).stdout == b"mode eco\n");
    }
    drop(laptop);
    until("both miss it", || [listen(&hub), listen(&desk)] == [Some(9); 2]);
    assert_eq!(code(&hub, "dismiss writer_absent laptop"), Some(0));
    until("the other node has forgotten it", || listen(&desk) == Some(0) && state(&desk, "laptop") == "left");
}

#[test]
fn a_forgotten_collector_is_not_waited_for() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (log, output) = (folder.path().join("log"), folder.path().join("output"));
    fs::write(&log, "one\n").expect("it is written");
    let web = Process::start(folder.path(), "web", &[]);
    let [desk, collector] = ["desk", "collector"].map(|name| joined(folder.path(), name, &web, &[]));
    let _publisher = spawn(&web, &format!("publish logs/app --follow {}", log.display()));
    let subscriber = spawn(&collector, &format!("subscribe logs/app --output {}", output.display()));
    let is_known = || fs::read_to_string(folder.path().join("web/followers")).is_ok_and(|it| it.contains("collector"));
    until("the publisher's node knows the collector", || is_known() && state(&desk, "collector") == "alive");
    drop((collector, subscriber));
    // The mesh has not noticed yet.
    assert_eq!(code(&desk, "forget collector"), Some(0));
    until("it is dropped", || !is_known());
}

#[test]
fn a_setting_forgets_dead_members() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let hub = Process::start(folder.path(), "hub", &["--forget-after", "1s"]);
    let [desk, gone] = ["desk", "gone"].map(|name| joined(folder.path(), name, &hub, &[]));
    until("they have met", || state(&desk, "gone") == "alive");
    drop(gone);
    until("it is forgotten", || state(&desk, "gone") == "left");
    assert_eq!(state(&hub, "desk"), "alive");
}

#[test]
fn the_setting_of_a_node_that_has_missed_a_graceful_shutdown_is_overruled() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let hub = Process::start(folder, "hub", &[]);
    let [desk, serviced] = ["desk", "serviced"].map(|name| joined(folder, name, &hub, &[]));
    until("they have met", || state(&desk, "serviced") == "alive");
    stop(desk);
    stop(serviced);
    until("the hub has seen it leave", || state(&hub, "serviced") == "left");
    let verdict = |node: &str| {
        let stored = fs::read(folder.join(node).join("forgotten")).unwrap_or_default();
        let stored: Value = serde_json::from_slice(&stored).unwrap_or_default();
        stored["content"].as_array().cloned().unwrap_or_default()
    };
    hub.signal("STOP");
    let _desk = Process::start(folder, "desk", &["--forget-after", "1s"]);
    until("it has forgotten both peers", || verdict("desk").len() == 2);
    hub.signal("CONT");
    for node in ["hub", "desk"] {
        until("nobody is forgotten", || verdict(node).iter().filter(|it| it["r"] == true).count() == 2);
    }
}

#[test]
fn the_loss_of_most_peers_is_an_error_also_after_a_restart_until_they_are_forgotten() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let a = Process::start(folder.path(), "a", &[]);
    let b = joined(folder.path(), "b", &a, &[]);
    let rack = ["c", "d", "e"].map(|name| joined(folder.path(), name, &a, &[]));
    until("all have met", || status(&b)["peers"] == 4);
    drop(rack);
    until("the loss is reported", || lists(&b, "harm partitioned"));
    stop(b);
    let b = joined(folder.path(), "b", &a, &[]);
    until("it is reported again", || lists(&b, "harm partitioned"));
    assert_eq!(code(&b, "forget c d e"), Some(0));
    until("no problem remains", || problems(&a).is_empty() && problems(&b).is_empty());
}

#[test]
fn a_node_with_peers_reports_a_bootstrap_address_that_has_never_worked_and_a_namesake() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let nobody = format!("{}/p2p/12D3KooWGzBdpAzh4NdGKgiPs2AG8LFD2bsqEvjNLTLBRVyjnB8E", listen_address());
    let lost = Process::start(folder.path(), "pc", &["--bootstrap", &nobody]);
    fs::create_dir(folder.path().join("clone")).expect("it is made");
    let clone = joined(&folder.path().join("clone"), "pc", &lost, &[]);
    until("both are reported", || problems(&lost) == ["harm not_joined", "doubt label_shared pc"]);
    assert!(!lists(&clone, "harm not_joined"));
}

#[test]
fn a_node_that_keeps_crashing_is_reported_by_itself_and_by_its_peers() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let hub = Process::start(folder.path(), "hub", &[]);
    let start = |crashes: usize| {
        let node = joined(folder.path(), "shaky", &hub, &["--tag", &format!("life={crashes}")]);
        until("its start is known", || {
            let stored = fs::read(folder.path().join("shaky/members")).unwrap_or_default();
            let stored: Value = serde_json::from_slice(&stored).unwrap_or_default();
            let peers = hub.json(&["peers", "--tag", &format!("life={crashes}")]).unwrap_or_default();
            stored["content"]["crashes_ms"].as_array().map(Vec::len) == Some(crashes)
                && peers["peers"][0]["state"] == "alive"
        });
        node
    };
    for crashes in 0..4 {
        assert!(!lists(&start(crashes), "harm crashing"));
    }
    let shaky = start(4);
    until("both report it", || lists(&shaky, "harm crashing") && lists(&hub, "doubt crashing shaky"));
}

#[test]
fn the_status_says_whether_the_mesh_is_open() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "a", &["--open"]);
    let text = || String::from_utf8_lossy(&node.run(&["status"]).stdout).into_owned();
    assert!(status(&node)["key"] == "open" && text().contains("the mesh is open"));
    let key = folder.path().join("key").display().to_string();
    assert!(banyan(&["key", "new", &key]).output().expect("it runs").status.success());
    let fingerprint = node.json(&["key", "install", &key]).expect("it is installed")["keys"][0]["key"].take();
    assert_eq!(status(&node)["key"], fingerprint);
    assert!(text().contains(fingerprint.as_str().expect("it is text")) && !text().contains("open"));
}
