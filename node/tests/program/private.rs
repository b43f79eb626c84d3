//! A mesh is private from its first start: generated keys, `--open`, joining while running, and keys that outlast their settings.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use banyan_testkit::{Process, banyan, listen_address, until};
use serde_json::Value;
use tempfile::TempDir;

/// A machine, which for keys is a state folder of its own.
struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary folder"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn start(&self, name: &str, more: &[&str]) -> Process {
        self.start_with(name, |command| command.args(more))
    }

    fn start_with(&self, name: &str, describe: impl FnOnce(&mut Command) -> &mut Command) -> Process {
        Process::spawn(self.0.path(), name, |command| {
            describe(command.env("XDG_STATE_HOME", self.path("state")));
        })
    }

    /// The exit code and the message of a node that does not start.
    fn refusal(&self, name: &str, more: &[&str]) -> (Option<i32>, String) {
        // If it does start, it ends at once, since its input is empty.
        let mut command = banyan(&["run", "--no-mdns", "--exit-with-stdin", "--listen", &listen_address()]);
        command.args(more).arg("--data-dir").arg(self.path(name)).arg("--socket").arg(self.path("refused.sock"));
        let output = command.env("XDG_STATE_HOME", self.path("state")).output().expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

fn key_of(node: &Process) -> Value {
    node.json(&["status"]).expect("it answers")["key"].take()
}

fn invite(node: &Process) -> String {
    node.json(&["invite"]).expect("it invites")["token"].as_str().expect("a token").to_owned()
}

fn meets(node: &Process, peers: u64) {
    until("the node has its peers", || node.json(&["status"]).is_some_and(|status| status["peers"] == peers));
}

fn stop(mut node: Process) {
    node.signal("TERM");
    assert_eq!(node.ended(), Some(0));
}

fn new_key(path: &Path) -> &str {
    let path = path.to_str().expect("it is text");
    assert!(banyan(&["key", "new", path]).status().expect("it runs").success());
    path
}

fn succeeds(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn assert_names_the_three_ways((code, said): (Option<i32>, String)) {
    assert_eq!(code, Some(2), "{said}");
    assert!(["--join", "--key-file", "--open"].iter().all(|flag| said.contains(flag)), "{said}");
}

#[test]
fn nodes_of_one_user_meet_and_a_stranger_needs_an_invitation() {
    let (ours, theirs) = (Machine::new(), Machine::new());
    let banner = fs::File::create(ours.path("banner")).expect("it is writable");
    let first = ours.start_with("first", |command| command.stdout(banner));
    let second = ours.start("second", &["--bootstrap", &first.address()]);
    meets(&second, 1);
    let banner = fs::read_to_string(ours.path("banner")).expect("it is there");
    assert!(banner.contains("banyan invite") && !banner.contains("bnyi"), "a log gets no secret: {banner}");

    let stranger = theirs.start("stranger", &[]);
    assert!(key_of(&stranger) != key_of(&first) && key_of(&stranger) != "open");
    assert_eq!(stranger.run(&["join", &first.address()]).status.code(), Some(4));
    let token = invite(&first);
    assert_eq!(stranger.run(&["join", &token[..token.len() - 1]]).status.code(), Some(2));
    for _ in 0..2 {
        succeeds(stranger.run(&["join", &token]));
    }
    meets(&stranger, 2);
    stop(stranger);
    meets(&theirs.start("stranger", &[]), 2);
    assert_eq!(Machine::new().start("late", &[]).run(&["join", &token]).status.code(), Some(5), "it is used up");
}

#[test]
fn a_node_that_has_run_alone_joins_at_its_next_start_or_fails() {
    let (ours, theirs) = (Machine::new(), Machine::new());
    let first = ours.start("first", &[]);
    stop(theirs.start("guest", &[]));
    let revoked = invite(&first);
    succeeds(first.run(&["invite", "revoke", &revoked]));
    assert_eq!(theirs.refusal("guest", &["--join", &revoked]).0, Some(5));
    meets(&theirs.start("guest", &["--join", &invite(&first)]), 1);
}

#[test]
fn a_node_that_joins_brings_no_standing_transfer_or_withdrawal_along() {
    for is_running in [false, true] {
        let (ours, theirs) = (Machine::new(), Machine::new());
        let start = |machine: &Machine, name: &str, more: &[&str]| {
            fs::create_dir_all(machine.path("library")).expect("it is writable");
            let accept = ["--library-accept", "all", "--library"];
            machine.start_with(name, |command| command.args(more).args(accept).arg(machine.path("library")))
        };
        let send = |machine: &Machine, node: &Process, name: &str| {
            let file = machine.path(name).join("file");
            fs::create_dir_all(machine.path(name)).and_then(|()| fs::write(file, name)).expect("it is writable");
            succeeds(node.run(&["send", machine.path(name).to_str().expect("it is text"), "--standing"]));
        };
        let (lab, mut guest) = (start(&ours, "lab", &[]), start(&theirs, "guest", &[]));
        send(&ours, &lab, "course");
        send(&theirs, &guest, "thesis");
        send(&theirs, &guest, "course");
        assert_eq!(guest.run(&["transfers", "withdraw", "course", "--delete"]).status.code(), Some(6), "it is alone");
        if is_running {
            succeeds(guest.run(&["join", &invite(&lab)]));
        } else {
            stop(guest);
            guest = start(&theirs, "guest", &["--join", &invite(&lab)]);
        }
        meets(&lab, 1);
        succeeds(guest.run(&["wait", "transfer=course", "--timeout", "60"]));
        let listed = succeeds(lab.run(&["transfers"]));
        assert!(listed.contains("course") && !listed.contains("thesis"), "{listed}");
        assert!(ours.path("library/course/file").exists() && theirs.path("library/thesis/file").exists());
    }
}

#[test]
fn a_node_without_a_key_does_not_start_alone_if_it_is_meant_to_have_peers() {
    let machine = Machine::new();
    // Nothing is sent to this address, which is reserved for documentation.
    assert_names_the_three_ways(machine.refusal("new", &["--bootstrap", "127.0.0.1:1", "--bootstrap", "192.0.2.1"]));

    let first = machine.start("first", &["--open"]);
    let second = machine.start("second", &["--open", "--bootstrap", &first.address()]);
    meets(&second, 1);
    assert_eq!(key_of(&second), "open");
    assert_eq!(Machine::new().refusal("private", &["--join", &invite(&first)]).0, Some(5));
    stop(second);
    assert_names_the_three_ways(machine.refusal("second", &[]));
    meets(&machine.start("second", &["--open"]), 1);
}

#[test]
fn a_node_that_has_had_a_key_never_falls_open() {
    let machine = Machine::new();
    let file = machine.path("given.key");
    let node = machine.start("given", &["--key-file", new_key(&file)]);
    let key = key_of(&node);
    stop(node);
    assert_eq!(machine.refusal("given", &["--open"]).0, Some(7));
    assert_eq!(key_of(&machine.start("given", &[])), key);

    let (founder, guest) = (machine.start("founder", &[]), Machine::new());
    meets(&guest.start("guest", &["--join", &invite(&founder)]), 1);
    stop(founder);
    assert_eq!(machine.refusal("founder", &["--open", "--mesh", "other"]).0, Some(7));

    stop(machine.start("party", &[]));
    let node = machine.start("party", &["--open"]);
    assert_eq!(key_of(&node), "open");
    succeeds(node.run(&["key", "install", file.to_str().expect("it is text")]));
    stop(node);
    assert_eq!(key_of(&machine.start("party", &["--open"])), key);
}

#[test]
fn a_rotation_outlasts_the_old_key_in_the_settings_and_stragglers_are_named() {
    let machine = Machine::new();
    let old = fs::read_to_string(new_key(&machine.path("old.key"))).expect("it is there");
    let start = |name: &str, more: &[&str]| machine.start_with(name, |it| it.args(more).env("BANYAN_KEY", &old));
    let server = start("server", &[]);
    let [busy, away] = ["busy", "away"].map(|name| start(name, &["--bootstrap", &server.address()]));
    meets(&server, 2);
    stop(away);
    let (old_key, new_file) = (key_of(&server), machine.path("new.key"));
    let (old_key, new_file) = (old_key.as_str().expect("a fingerprint"), new_key(&new_file));
    succeeds(busy.run(&["key", "install", new_file]));
    let new_key = server.json(&["key", "install", new_file]).expect("it is installed")["keys"][1]["key"].take();
    let finish = |node: &Process| {
        succeeds(node.run(&["key", "use", new_key.as_str().expect("a fingerprint")]));
        succeeds(node.run(&["key", "remove", old_key]));
    };
    let names = |node: &Process, members: &str| {
        let line = format!("key {old_key} is accepted by {members}\n");
        until(&line, || succeeds(node.run(&["key", "list"])).contains(&line));
    };
    finish(&server);
    names(&server, "away (offline), busy");
    finish(&busy);
    names(&server, "away (offline)");

    stop(server);
    let server = start("server", &[]);
    let keys = || server.json(&["key", "list"]).expect("it answers");
    assert_eq!(keys()["keys"], serde_json::json!([{"key": new_key, "in_use": true}]));
    names(&server, "away (offline)");
    succeeds(server.run(&["forget", "away"]));
    assert_eq!(keys()["other_keys"], serde_json::json!([]));
}
