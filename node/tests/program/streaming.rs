//! Streams as a proxy needs them, publications in parts, and the memory of readers that do not read.

use banyan_testkit::{Process, until};

use crate::kit::plain::{Answer, request};

const PREFER: &str = "prefer: heartbeat\r\n";
const EVENTS: &str = "accept: text/event-stream\r\n";

#[test]
fn every_quiet_stream_forbids_buffering_and_has_heartbeats() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let records = format!("{PREFER}accept: application/vnd.banyan.records\r\n");
    let notice = "\0\0\0\x16{\"notice\":\"heartbeat\"}";
    let streams = [
        ("GET /v1/events", "", "\n:\n\n"),
        ("GET /v1/topics?filter=a", EVENTS, "\n:\n\n"),
        ("GET /v1/tracks/a/follow", EVENTS, "\n:\n\n"),
        ("GET /v1/topics?filter=a", PREFER, "\n\n"),
        ("GET /v1/questions/a", PREFER, "\n\n"),
        ("POST /v1/questions/a?timeout=1h&to=node", PREFER, "\n\n"),
        ("GET /v1/tracks/a/follow", PREFER, notice),
        ("POST /v1/tracks/a/follow", PREFER, notice),
        ("GET /v1/tracks/a/subscribe", &records, notice),
        ("POST /v1/tracks/b/publish?parts=true&receivers=9&timeout=1h", "", "\n\n"),
        ("POST /v1/tracks/a/problem?kind=feed_stuck&text=a&remedy=b", "", "  "),
        ("GET /v1/wait/peers=9?timeout=1h", PREFER, "\n "),
        ("POST /v1/topics/b?wait=9&timeout=1h", PREFER, "\n "),
    ];
    let mut unasked = request(&node, "GET /v1/questions/b", "", b"");
    let answers = streams.map(|(line, headers, _)| request(&node, line, headers, b""));
    for (mut answer, (line, _, heartbeat)) in answers.into_iter().zip(streams) {
        assert_eq!(answer.header("x-accel-buffering"), Some("no"), "{line}");
        let mut read = b"\n".to_vec();
        while !read.ends_with(heartbeat.as_bytes()) {
            read.extend(answer.bytes(1));
        }
    }
    // This stream has been quiet for longer than the others.
    let _asking = request(&node, "POST /v1/questions/b?to=node", "", b"");
    assert_eq!(unasked.bytes(1), b"{", "a program that parses every line gets no empty one");
}

/// A publication in parts.
struct Upload<'a> {
    node: &'a Process,
    lines: Answer,
    offset: usize,
}

impl<'a> Upload<'a> {
    fn open(node: &'a Process, arguments: &str) -> Self {
        let lines = request(node, &format!("POST /v1/tracks/a/publish?parts=true&{arguments}"), "", b"");
        Self { node, lines, offset: 0 }
    }

    fn post(&self, part: &[u8], end: &str) -> Answer {
        let id = self.lines.header("banyan-upload").expect("it has an id");
        request(self.node, &format!("POST /v1/tracks/a/publish?upload={id}&offset={}{end}", self.offset), "", part)
    }

    fn send(&mut self, part: &[u8], end: &str) {
        until("the part is taken", || {
            let state = self.post(part, end).view("upload");
            state["offset"] == self.offset + part.len() && state["ended"] == !end.is_empty()
        });
        self.offset += part.len();
    }
}

/// The next object of a follower, and the names of the notices before it.
fn next_object(follower: &mut Answer) -> (Vec<u8>, Vec<String>) {
    let mut notices = Vec::new();
    loop {
        let head = follower.bytes(12);
        let payload = follower.bytes(u32::from_be_bytes(head[8..].try_into().expect("four bytes")) as usize);
        if head[..8] != [0xff; 8] {
            return (payload, notices);
        }
        let notice: serde_json::Value = serde_json::from_slice(&payload).expect("it is JSON");
        notices.push(notice["notice"].as_str().expect("it has a name").to_owned());
    }
}

#[test]
fn parts_are_published_as_they_come_and_end_as_a_body_does() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut follower = request(&node, "GET /v1/tracks/a/follow", "", b"");
    let arguments = "framing=lines&mode=reliable&keep=10m";
    let mut upload = Upload::open(&node, arguments);
    upload.lines.view("accepted");
    assert_eq!(Upload::open(&node, arguments).lines.view("error")["code"], "already_published");

    let mebibyte = vec![b'x'; 1 << 20];
    for part in [&b"first\n"[..], &mebibyte, &mebibyte, b"\n"] {
        upload.send(part, "");
    }
    assert_eq!(next_object(&mut follower).0, b"first");
    assert!(next_object(&mut follower).0 == mebibyte.repeat(2));
    assert_eq!(upload.post(&[b'x'; (1 << 20) + 1], "").view("error")["code"], "body_too_large");
    upload.send(b"last", "&end=complete");
    assert_eq!(upload.lines.view("published")["objects"], 3);
    assert_eq!(next_object(&mut follower).0, b"last");
    assert_eq!(upload.post(b"", "").view("error")["code"], "not_found");

    let mut upload = Upload::open(&node, arguments);
    upload.send(b"whole\nhalf", "");
    assert_eq!(next_object(&mut follower), (b"whole".to_vec(), vec!["complete".into(), "publication".into()]));
    drop(upload);
    until("the next publisher is accepted", || {
        node.json(&["tracks"]).is_some_and(|all| all["tracks"][0]["state"] != "live")
    });
    let mut upload = Upload::open(&node, arguments);
    upload.send(b"next\n", "");
    let (payload, notices) = next_object(&mut follower);
    assert!(payload == b"next" && notices.contains(&"broken_off".to_owned()), "{notices:?}");
}

#[test]
fn a_publication_in_parts_is_resumed_on_the_next_node() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let arguments = "framing=lines&keep=10m&reconnect=true";
    let mut upload = Upload::open(&node, arguments);
    let epoch = upload.lines.view("accepted")["epoch"].take();
    upload.send(b"one\n", "");
    drop(node);

    let node = Process::start(folder.path(), "node", &[]);
    let mut upload = Upload::open(&node, &format!("{arguments}&resume={epoch}&replay=0:1"));
    upload.send(b"one\n", "");
    assert_eq!(upload.lines.view("accepted")["epoch"], epoch);
    upload.send(b"two\n", "&end=paused");
    let published = upload.lines.view("published");
    assert!(published["objects"] == 2 && published["paused"] == true, "{published}");
}

#[cfg(target_os = "linux")]
#[test]
fn paused_readers_of_a_large_object_share_its_memory() {
    const READERS: usize = 10;
    const CONNECTION_KIB_MAX: usize = 512;
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let memory_kib = || -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.child.id())).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux says it");
        line.trim_end_matches("kB").trim().parse().expect("a number")
    };
    let object: Vec<u8> = (0..16 << 20).map(|at| (at % 251) as u8).collect();
    let body = [&(16u32 << 20).to_be_bytes()[..], &object].concat();
    request(&node, "PUT /v1/tracks/a/publish?framing=length&keep=10m", "", &body).view("published");

    for (action, headers) in [("subscribe", ""), ("follow", ""), ("follow", EVENTS)] {
        let open = || request(&node, &format!("GET /v1/tracks/a/{action}?from=oldest"), headers, b"");
        let before = memory_kib();
        let mut readers = [(); READERS].map(|()| open());
        for reader in &mut readers {
            reader.bytes(100_000);
        }
        let grown = memory_kib().saturating_sub(before);
        assert!(grown <= READERS * CONNECTION_KIB_MAX, "{action} {headers}: {grown} KiB");
    }
    assert!(request(&node, "GET /v1/tracks/a/subscribe?from=oldest", "", b"").bytes(body.len()) == body);
    assert!(next_object(&mut request(&node, "GET /v1/tracks/a/follow?from=oldest", "", b"")).0 == object);
}
