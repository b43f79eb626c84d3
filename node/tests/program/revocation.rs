//! Shutting a machine out by a change of the key, revoking invitations, and coming back with a new one.

use std::{
    fs,
    io::{BufRead, Write},
    path::Path,
    process::Stdio,
};

use banyan_testkit::{Process, Running, banyan, listen_address, until};

/// Makes the key file `name` in `folder`, and returns its path.
fn new_key(folder: &Path, name: &str) -> String {
    let path = folder.join(name).to_str().expect("it is text").to_owned();
    assert!(banyan(&["key", "new", &path]).status().expect("it runs").success());
    path
}

/// Starts a node with a copy of the key file `key`, named `NAME.key`.
fn start_with_key(folder: &Path, name: &str, key: &str, more: &[&str]) -> Process {
    let own = folder.join(format!("{name}.key"));
    fs::copy(key, &own).expect("it is copied");
    Process::start(folder, name, &[&["--key-file", own.to_str().expect("it is text")], more].concat())
}

fn fingerprints(node: &Process) -> Vec<String> {
    let list = node.json(&["key", "list"]).expect("it answers");
    let keys = list["keys"].as_array().expect("a list");
    keys.iter().map(|key| key["key"].as_str().expect("a fingerprint").to_owned()).collect()
}

/// The three rounds that replace the key of `nodes` by that in the file `new`.
fn change_key(nodes: &[&Process], new: &str) {
    let round = |words: &[&str]| nodes.iter().for_each(|node| assert!(node.run(words).status.success(), "{words:?}"));
    round(&["key", "install", new]);
    let keys = fingerprints(nodes[0]);
    round(&["key", "use", &keys[1]]);
    round(&["key", "remove", &keys[0]]);
}

fn invite(node: &Process, uses: &str) -> String {
    node.json(&["invite", "--uses", uses]).expect("it invites")["token"].as_str().expect("a token").to_owned()
}

/// The uses that are left of each open invitation of `node`.
fn uses_left(node: &Process) -> Vec<u64> {
    let list = node.json(&["invite", "list"]).expect("it answers");
    list["invitations"].as_array().expect("a list").iter().map(|it| it["uses"].as_u64().expect("a number")).collect()
}

fn wait_for_links(node: &Process, links: u64) {
    until("the node has its links", || node.json(&["status"]).is_some_and(|status| status["links"] == links));
}

/// Asserts that a new machine is refused with `token`.
fn assert_refused(folder: &Path, token: &str) {
    let mut command = banyan(&["run", "--no-mdns", "--listen", &listen_address(), "--join", token]);
    command.arg("--data-dir").arg(folder.join("late")).arg("--socket").arg(folder.join("late.sock"));
    let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    assert_eq!(Running(child).ended(), Some(5));
}

#[test]
fn a_removed_key_ends_its_holders_access_and_the_others_lose_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let (old, new) = (new_key(folder, "old"), new_key(folder, "new"));
    let one = start_with_key(folder, "one", &old, &[]);
    let two = start_with_key(folder, "two", &old, &["--bootstrap", &one.address()]);
    let token = invite(&one, "20");
    let laptop = Process::start(folder, "laptop", &["--join", &token]);
    wait_for_links(&laptop, 2);
    let mut answer = banyan(&["answer", "deploy", "--socket"]);
    let _answer = Running(answer.arg(&one.socket).args(["--", "echo", "done"]).spawn().expect("it runs"));
    let is_answered = |node: &Process| node.run(&["ask", "deploy", "--to", "one", "--timeout", "2"]).status.success();
    until("the laptop is answered", || is_answered(&laptop));

    let [(at_two, mut lines), (at_laptop, _unread)] =
        [&two, &laptop].map(|node| node.follow(&["subscribe", "news", "--framing", "lines", "--timeout", "30"]));
    let _subscribers = [Running(at_two), Running(at_laptop)];
    let mut publish = banyan(&["publish", "news", "--framing", "lines", "--mode", "reliable", "--receivers", "2"]);
    let mut publisher =
        Running(publish.arg("--socket").arg(&one.socket).stdin(Stdio::piped()).spawn().expect("it runs"));
    let mut input = publisher.0.stdin.take().expect("it is piped");
    let mut count = 0;
    let mut pass_a_line = || {
        count += 1;
        writeln!(input, "{count}").expect("it is written");
        let mut line = String::new();
        lines.read_line(&mut line).expect("it is text");
        assert_eq!(line, format!("{count}\n"));
    };
    pass_a_line();

    // One node by the commands, the other by its key file.
    assert!(two.run(&["key", "install", &new]).status.success());
    change_key(&[&one], &new);
    fs::copy(&new, folder.join("two.key")).expect("it is copied");
    two.signal("HUP");
    until("the laptop is out", || {
        pass_a_line();
        laptop.json(&["status"]).is_some_and(|status| status["links"] == 0)
    });
    pass_a_line();
    assert!(is_answered(&two) && !is_answered(&laptop));
    assert_refused(folder, &token);
}

#[test]
fn a_running_node_without_the_key_is_declared_dead_although_its_last_peer_has_left_gracefully() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let (old, new) = (new_key(folder, "old"), new_key(folder, "new"));
    let mut last = start_with_key(folder, "last", &old, &[]);
    let [one, laptop] =
        ["one", "laptop"].map(|name| start_with_key(folder, name, &old, &["--bootstrap", &last.address()]));
    wait_for_links(&laptop, 2);
    assert!(last.run(&["key", "install", &new]).status.success());
    change_key(&[&one], &new);
    let is = |state: &str| {
        let peers = one.json(&["peers", "--label", "laptop"]).unwrap_or_default();
        peers["peers"][0]["state"] == state && peers["peers"][0]["linked"] == false
    };
    wait_for_links(&laptop, 1);
    until("it has refuted the suspicion", || is("alive"));
    last.signal("TERM");
    assert_eq!(last.ended(), Some(0));
    until("it is dead", || is("dead"));
    assert!(one.run(&["forget", "laptop"]).status.success());
}

#[test]
fn invitations_are_listed_and_revoked_for_good() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let key = new_key(folder, "key");
    let node = start_with_key(folder, "node", &key, &[]);
    let tokens = ["1", "2", "3"].map(|uses| invite(&node, uses));
    assert!(node.run(&["invite", "revoke", &tokens[0]]).status.success());
    assert_refused(folder, &tokens[0]);
    drop(node);

    let node = start_with_key(folder, "node", &key, &[]);
    let list = node.json(&["invite", "list"]).expect("it answers");
    let invitations = list["invitations"].as_array().expect("a list");
    assert_eq!(invitations.len(), 2);
    let id = invitations.iter().find(|it| it["uses"] == 2).and_then(|it| it["id"].as_str()).expect("it is listed");
    assert!(String::from_utf8_lossy(&node.run(&["invite", "list"]).stdout).contains(id));
    for (words, exit) in [(&[id][..], 0), (&[id], 3), (&["nonsense"], 2), (&[], 2), (&[id, "--all"], 2)] {
        assert_eq!(node.run(&[&["invite", "revoke"], words].concat()).status.code(), Some(exit), "{words:?}");
    }
    assert_eq!(uses_left(&node), [3]);
    assert!(node.run(&["invite", "revoke", "--all"]).status.success());
    assert!(uses_left(&node).is_empty());
}

#[test]
fn a_node_that_has_missed_the_change_redeems_a_new_invitation_only_when_it_is_refused() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let (old, new) = (new_key(folder, "old"), new_key(folder, "new"));
    let server = start_with_key(folder, "server", &old, &[]);
    drop(Process::start(folder, "invited", &["--join", &invite(&server, "1")]));
    drop(Process::start(folder, "invited", &["--join", &invite(&server, "5")]));
    assert_eq!(uses_left(&server), [5], "a node that is admitted needs no invitation");

    change_key(&[&server], &new);
    let token = invite(&server, "5");
    let invited = Process::start(folder, "invited", &["--join", &token]);
    let with_file = start_with_key(folder, "with-file", &old, &["--join", &token]);
    wait_for_links(&server, 2);
    for node in [&invited, &with_file] {
        assert_eq!(fingerprints(node), fingerprints(&server));
    }
    assert_eq!(uses_left(&server), [3]);
    assert_eq!(fs::read(folder.join("invited/mesh.key.replaced")).ok(), fs::read(&old).ok());
}

#[test]
fn an_invitation_in_the_settings_never_brings_back_the_key_of_an_inviter_that_was_shut_out() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let (old, new) = (new_key(folder, "old"), new_key(folder, "new"));
    let laptop = start_with_key(folder, "laptop", &old, &[]);
    let token = invite(&laptop, "20");
    let server = Process::start(folder, "server", &["--join", &token]);
    change_key(&[&server], &new);
    let keys = fingerprints(&server);
    drop(server);
    assert_eq!(fingerprints(&Process::start(folder, "server", &["--join", &token])), keys);
    assert_eq!(uses_left(&laptop), [19]);
}
