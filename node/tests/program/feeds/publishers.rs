//! Publishers that move, fail, or meet a standby.

use std::{
    io,
    net::Shutdown,
    os::unix::net::{UnixListener, UnixStream},
    sync::{Arc, Mutex},
    thread,
};

use banyan_testkit::{Process, fresh_seeds, until};

use super::*;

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
fn jobs_that_take_turns_on_a_track_are_never_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    let nodes = three_nodes(folder.path());
    let _follower = Running::subscribe(&nodes[2], "--follow --from oldest");
    // So many turns that the nodes must delay the updates of their rows.
    for turn in 0..80 {
        let flags = if turn % 4 < 2 { "--mode reliable --keep 10m" } else { "--mode reliable --keep 10m --reconnect" };
        publish(&nodes[turn as usize % 2], flags, turn..turn + 1);
    }
    assert!(got_up_to(&nodes[2], 80).into_iter().eq(0..80));
}

#[test]
fn a_publisher_whose_connection_breaks_goes_on_and_reports_it_at_its_end() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut node = Process::start(folder.path(), "node", &[]);
    let _follower = Running::subscribe(&node, "--follow");
    let detour = folder.path().join("detour.sock");
    let listener = UnixListener::bind(&detour).expect("it is free");
    let (socket, connections) = (node.socket.clone(), Arc::new(Mutex::new(Vec::new())));
    let open = Arc::clone(&connections);
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = UnixStream::connect(&socket) else { return };
            let (client, server) = (Arc::new(client), Arc::new(server));
            for (from, to) in [(Arc::clone(&client), Arc::clone(&server)), (server, client)] {
                open.lock().expect("nobody panics").push(Arc::clone(&from));
                thread::spawn(move || (io::copy(&mut &*from, &mut &*to), to.shutdown(Shutdown::Write)));
            }
        }
    });
    let direct = std::mem::replace(&mut node.socket, detour);
    let mut publisher = Running::start(&node, "publish feed --mode reliable --keep 10m --reconnect", Stdio::null());
    node.socket = direct;
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&node, 10);
    for connection in connections.lock().expect("nobody panics").drain(..) {
        let _ = connection.shutdown(Shutdown::Both);
    }
    until("the publisher begins again", || publisher.said().contains("a new one begins"));
    input.write_all(lines(10..20).as_bytes()).expect("it is taken");
    drop(input);
    assert!(got_up_to(&node, 20).into_iter().eq(0..20), "{}", publisher.said());
    assert_eq!(publisher.exit_code(), Some(9), "{}", publisher.said());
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
fn a_signal_pauses_a_feed_and_only_a_kill_leaves_doubt_but_neither_counts_as_an_object() {
    for seed in fresh_seeds(1) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let folder = tempfile::tempdir().expect("a folder");
        let source = Process::start(folder.path(), "source", &[]);
        let sink = join(folder.path(), "sink", &source);
        let mut follower = Running::subscribe(&sink, "--follow");
        let flags = ["--mode live", "--keep 10m", "--mode live --reconnect", "--mode reliable --keep 10m --reconnect"]
            [rng.usize(..4)];
        for (first, is_killed) in [(0, false), (10, true)] {
            let mut publisher = Running::start(&source, &format!("publish feed {flags}"), Stdio::null());
            let mut input = publisher.input();
            input.write_all((lines(first..first + 10) + "half").as_bytes()).expect("it is taken");
            got_up_to(&sink, first + 10);
            assert!(!follower.said().contains("warning"), "{}", follower.said());
            if is_killed {
                // Before its input ends.
                drop(publisher);
            } else {
                assert_eq!((publisher.stop(), publisher.said()), (Some(0), String::new()), "{flags}");
            }
        }
        until("the follower is told", || follower.said().contains("broke off"));
        assert!(got_up_to(&sink, 20).into_iter().eq(0..20));
        assert_eq!((here(&sink, "missing"), follower.stop()), (0, Some(0)), "{flags}");
    }
}

#[test]
fn a_signal_interrupts_what_may_be_a_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let _follower = Running::subscribe(&node, "--follow");
    let mut publisher = Running::start(&node, "publish feed --mode reliable", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&node, 10);
    assert_eq!(publisher.stop(), Some(9));
}

#[test]
fn a_publisher_that_is_killed_after_the_orderly_stop_of_its_node_has_broken_off() {
    let folder = tempfile::tempdir().expect("a folder");
    let sink = Process::start(folder.path(), "sink", &[]);
    let mut source = join(folder.path(), "source", &sink);
    let follower = Running::subscribe(&sink, "--follow");
    let mut publisher = Running::start(&source, "publish feed --mode reliable --keep 10m --reconnect", Stdio::null());
    let mut input = publisher.input();
    input.write_all(lines(0..10).as_bytes()).expect("it is taken");
    got_up_to(&sink, 10);
    source.signal("TERM");
    source.ended();
    drop(publisher);
    let source = join(folder.path(), "source", &sink);
    publish(&source, "--keep 10m", 20..30);
    got_up_to(&sink, 30);
    assert!(follower.said().contains("broke off"), "{}", follower.said());
}
