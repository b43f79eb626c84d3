//! The hints for habits from NATS and mosquitto, and for a track that is taken for a topic.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};

use banyan_testkit::{Process, Running, banyan};

#[test]
fn a_habit_is_refused_with_what_to_use_instead() {
    for (line, wanted) in [
        ("start", "`banyan run`"),
        ("stop", "`banyan leave`"),
        ("request time now", "`banyan ask "),
        ("ls", "`banyan tracks`"),
        ("pub a b", "`banyan put "),
        ("kv get a", "--retain"),
        ("status --json", "--format json"),
        ("put -t a -m b", "banyan put TOPIC VALUE"),
        ("put a b -r", "--retain"),
        ("listen a -C 1", "--count"),
        ("listen a -p 1883", "--socket"),
        ("run -p 1883", "--mqtt"),
        ("publish foo hello", "`banyan put "),
        ("publish foo hello world", "`banyan put "),
        ("subscribe sensors/#", "banyan listen 'sensors/#'"),
        ("subscribe sensors.*.>", "banyan listen 'sensors/+/#'"),
        ("join http://a:7070", "HOST:22692"),
    ] {
        let output = banyan(&line.split(' ').collect::<Vec<_>>()).output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        let hint = said.lines().find(|line| line.starts_with("hint: ")).unwrap_or_default();
        assert!(!output.status.success() && hint.contains(wanted), "{line}: {said}");
    }
}

#[test]
fn who_waits_in_the_wrong_place_is_told_the_right_one() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let a = Process::start(folder.path(), "a", &[]);
    let start = |words: &[&str]| {
        let mut command = banyan(words);
        command.env("BANYAN_SOCKET", &a.socket).stdin(Stdio::piped()).stderr(Stdio::piped());
        Running(command.spawn().expect("it runs"))
    };
    let _publisher = start(&["publish", "cam/1", "--mode", "live"]);
    assert!(a.run(&["wait", "track=cam/1", "--timeout", "30"]).status.success());
    assert!(a.run(&["put", "room/light", "on"]).status.success());
    for (command, name, wanted) in [
        ("listen", "cam/1", "`banyan subscribe cam/1`"),
        ("listen", "room/*", "'room/+'"),
        ("subscribe", "room/light", "`banyan listen room/light`"),
    ] {
        let mut waiting = start(&[command, name, "--timeout", "30"]);
        let mut said = BufReader::new(waiting.0.stderr.as_mut().expect("it is piped")).lines().map_while(Result::ok);
        assert!(said.any(|line| line.contains(wanted)), "{command} {name}");
    }
}
