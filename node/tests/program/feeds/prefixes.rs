//! Many tracks at one collector: what they cost, and the request that they share.

use std::{io::Read, os::unix::net::UnixStream};

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::*;

/// Sends the head of a request with a chunked body.
fn request(node: &Process, line: &str) -> UnixStream {
    let mut stream = UnixStream::connect(&node.socket).expect("the node listens");
    write!(stream, "{line} HTTP/1.1\r\nHost: banyan\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n")
        .expect("it is taken");
    stream
}

fn send(stream: &mut UnixStream, text: &str) {
    // In one write, since the node may close the connection as soon as it has the text.
    stream.write_all(format!("{:x}\r\n{text}\r\n", text.len()).as_bytes()).expect("it is taken");
}

/// Publishes `logs/NUMBER`, whose first line is its number.
fn publish_log(node: &Process, number: u64) -> UnixStream {
    let mut log = request(node, &format!("PUT /v1/tracks/logs/{number}/publish?framing=lines&mode=reliable&keep=8MB"));
    send(&mut log, &lines(number..number + 1));
    log
}

fn collected(folder: &Path, number: u64) -> String {
    fs::read_to_string(folder.join(format!("all/{number}.log"))).unwrap_or_default()
}

/// The numbers of a process's threads and sockets.
fn threads_and_sockets(command: &Running) -> (usize, usize) {
    let list = |what| fs::read_dir(format!("/proc/{}/{what}", command.child.id())).expect("it runs").flatten();
    let targets = list("fd").filter_map(|entry| fs::read_link(entry.path()).ok());
    (list("task").count(), targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count())
}

#[test]
fn further_tracks_take_no_thread_and_no_connection_and_all_resume_at_the_next_node() {
    const LOGS: u64 = 150;
    let folder = tempfile::tempdir().expect("a folder");
    let first = Process::start(folder.path(), "first", &[]);
    let mut second = join(folder.path(), "second", &first);
    let mut collector = Running::start(&second, "subscribe logs/ --output all", Stdio::null());
    let have_lines = |logs: u64, count: u64| {
        (0..logs).all(|number| collected(folder.path(), number) == lines(number..number + count))
    };
    let mut logs = vec![publish_log(&first, 0)];
    until("the first log has come", || have_lines(1, 1));
    let with_one = threads_and_sockets(&collector);
    logs.extend((1..LOGS).map(|number| publish_log(&first, number)));
    until("all logs have come", || have_lines(LOGS, 1));
    assert_eq!(threads_and_sockets(&collector), with_one);

    second.signal("KILL");
    second.ended();
    for (number, log) in (0..).zip(&mut logs) {
        send(log, &lines(number + 1..number + 2));
    }
    let _second = join(folder.path(), "second", &first);
    until("all logs go on", || have_lines(LOGS, 2));
    assert_eq!(collector.stop(), Some(0), "{}", collector.said());
}

#[test]
fn a_track_that_cannot_be_written_holds_up_no_other() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut collector = Running::start(&node, "subscribe logs/ --output all", Stdio::null());
    let limit_files = |collector: &Running, bytes| {
        let limit = Rlimit { current: bytes, maximum: None };
        prlimit(Some(Pid::from_child(&collector.child)), Resource::Fsize, limit).expect("it is our process");
    };
    // More tracks are stuck than the collector has threads.
    let mut large: Vec<UnixStream> = (0..20).map(|number| publish_log(&node, number)).collect();
    until("all logs have begun", || (0..20).all(|number| !collected(folder.path(), number).is_empty()));
    limit_files(&collector, Some(100_000));
    for (number, log) in (0..).zip(&mut large) {
        send(log, &lines(number + 1..10_000));
    }
    until("they are all stuck", || collector.said().matches("waiting for disk space").count() == large.len());
    let mut small = publish_log(&node, 20);
    for next in 21..30 {
        until("the small log goes on", || collected(folder.path(), 20) == lines(20..next));
        send(&mut small, &lines(next..next + 1));
    }
    limit_files(&collector, None);
    for number in 0..20 {
        until("a large log is whole", || collected(folder.path(), number) == lines(number..10_000));
    }
    assert_eq!(collector.stop(), Some(0), "{}", collector.said());
}

#[test]
fn a_bad_command_ends_the_request_with_its_reason() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let follow = |channel| format!("{{\"command\":\"follow\",\"channel\":{channel},\"track\":\"logs/a\"}}\n");
    let cases = [
        ("nonsense\n".to_owned(), "a command is invalid"),
        ("x".repeat(2000), "too long"),
        (follow(0), "in use"),
        (follow(1).repeat(2), "in use"),
    ];
    for (commands, reason) in cases {
        let mut stream = request(&node, "POST /v1/tracks/logs/follow?below=true");
        send(&mut stream, &commands);
        let mut response = Vec::new();
        // The node may close the connection with the request unread.
        let _ = stream.read_to_end(&mut response);
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains(r#""report":"closed","channel":0"#) && response.contains(reason), "{response}");
    }
}
