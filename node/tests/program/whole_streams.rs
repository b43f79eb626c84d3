//! Streams without options: they arrive whole and unchanged, or a command fails.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::net::UnixStream,
    path::PathBuf,
    process::Stdio,
    thread,
};

use banyan_node::{End, Item, Node, PublishOptions, SubscribeOptions};
use banyan_testkit::{LIMIT, Process, Running, banyan, eventually, fresh_seeds, listen_address, signal, until};
use tempfile::TempDir;
use tokio::time::timeout;

const VIDEO: &[u8] = include_bytes!("../media/h264-aac.ts");
/// More than a ring and all buffers after it hold.
const LARGE_BYTES: usize = 48 << 20;

/// A publisher's node and a subscriber's node.
struct Pair {
    source: Process,
    sink: Process,
    folder: TempDir,
}

impl Pair {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let source = Process::start(folder.path(), "source", &[]);
        let sink = Process::start(folder.path(), "sink", &["--bootstrap", &source.address()]);
        assert!(sink.run(&["wait", "peers=1", "--timeout", "30"]).status.success());
        Self { source, sink, folder }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn file(&self, name: &str) -> File {
        File::create(self.path(name)).expect("it is writable")
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap_or_default()
    }

    fn start(&self, node: &Process, words: &str, output: impl Into<Stdio>) -> Running {
        let mut command = banyan(&words.split_whitespace().collect::<Vec<_>>());
        command.env("BANYAN_SOCKET", &node.socket).current_dir(self.folder.path());
        Running(command.stdin(Stdio::piped()).stdout(output).spawn().expect("it runs"))
    }

    fn subscribe(&self, words: &str, output: impl Into<Stdio>) -> Running {
        self.start(&self.sink, &format!("subscribe {words}"), output)
    }

    /// Starts a publisher and gives it `content`. Its input stays open.
    fn publish(&self, words: &str, content: &[u8]) -> Running {
        let mut publisher = self.start(&self.source, &format!("publish {words}"), Stdio::null());
        write(&mut publisher, content);
        publisher
    }

    fn until_subscribed(&self, track: &str, subscribers: u64) {
        until("the subscribers are there", || here(&self.sink, track)["subscribers"] == subscribers);
    }

    fn until_awaited(&self, track: &str, subscribers: u64) {
        self.until_subscribed(track, subscribers);
        assert!(self.source.run(&["wait", &format!("receivers=1@{track}"), "--timeout", "30"]).status.success());
    }
}

fn write(publisher: &mut Running, content: &[u8]) {
    publisher.0.stdin.as_mut().expect("it is piped").write_all(content).expect("it is taken");
}

/// The node's own part of a track.
fn here(node: &Process, track: &str) -> serde_json::Value {
    let tracks = node.json(&["tracks"]).unwrap_or_default();
    let found = tracks["tracks"].as_array().into_iter().flatten().find(|it| it["track"] == track);
    found.map(|it| it["here"].clone()).unwrap_or_default()
}

/// Sends the head of a request.
fn request(node: &Process, line: &str, headers: &str) -> UnixStream {
    let mut stream = UnixStream::connect(&node.socket).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is set");
    write!(stream, "{line}\r\nhost: b\r\nconnection: close\r\n{headers}\r\n").expect("it is taken");
    stream
}

fn random_bytes(rng: &mut fastrand::Rng, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rng.fill(&mut bytes);
    bytes
}

#[test]
fn only_audio_and_video_are_live_without_a_mode() {
    let pair = Pair::new();
    let mut gif = [&b"GIF89a"[..], &[0; 1000]].concat();
    gif[188] = b'G';
    let cases = [(VIDEO, "live"), (&VIDEO[100..], "live"), (b"text\n", "reliable"), (&gif, "reliable")];
    for (at, (content, mode)) in cases.into_iter().enumerate() {
        let content = &content[..content.len().min(4000)];
        let _piped = pair.publish(&format!("piped/{at}"), content);
        let _resumable = pair.publish(&format!("resumable/{at} --reconnect"), content);
        let line = format!("PUT /v1/tracks/posted/{at}/publish HTTP/1.1");
        let mut posted = request(&pair.source, &line, "content-length: 1000000\r\n");
        posted.write_all(content).expect("it is taken");
        for way in ["piped", "resumable", "posted"] {
            let track = format!("{way}/{at}");
            let found = eventually(&track, || here(&pair.source, &track)["mode"].as_str().map(str::to_owned));
            assert_eq!(found, mode, "{track}");
        }
    }
}

#[test]
fn a_subscriber_without_options_writes_the_bytes_that_were_published() {
    let pair = Pair::new();
    for seed in fresh_seeds(1) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let lines: String = (0..20_000).map(|_| format!("{}\n", rng.u64(..))).collect();
        let mut records = Vec::new();
        for _ in 0..500 {
            let length = rng.u32(..2000);
            records.extend(length.to_be_bytes());
            records.extend(random_bytes(&mut rng, length as usize));
        }
        let bytes = [&b"file"[..], &random_bytes(&mut rng, 300_000)].concat();
        for (framing, content) in [("bytes", &bytes[..]), ("lines", lines.as_bytes()), ("length", &records[..])] {
            let track = format!("{framing}/{seed}");
            let output = format!("{framing}-{seed}");
            let mut plain = pair.subscribe(&track, pair.file("plain"));
            let _durable = pair.subscribe(&format!("{track} --output {output}"), Stdio::null());
            let mut http = request(&pair.sink, &format!("GET /v1/tracks/{track}/subscribe HTTP/1.0"), "");
            let http = thread::spawn(move || {
                let mut answer = Vec::new();
                http.read_to_end(&mut answer).map(|_| answer).expect("it ends")
            });
            pair.until_awaited(&track, 3);
            let flag = if rng.bool() { "--reconnect" } else { "" };
            let case = format!("seed {seed}: {framing} {flag}");
            let mut publisher = pair.publish(&format!("{track} --framing {framing} {flag}"), content);
            assert_eq!((publisher.finish(), plain.finish()), (Some(0), Some(0)), "{case}");
            assert!(pair.read("plain") == content, "{case}");
            assert!(http.join().expect("it reads").ends_with(&[b"\r\n\r\n", content].concat()), "{case}");
            until(&case, || pair.read(&output) == content);
        }
    }
}

#[test]
fn an_output_file_goes_on_within_a_stream_of_bytes() {
    let pair = Pair::new();
    let mut first = pair.subscribe("file --output got", Stdio::null());
    pair.until_awaited("file", 1);
    let mut publisher = pair.publish("file --keep 10m", b"one");
    until("the first part is written", || pair.read("got") == b"one");
    signal(first.0.id(), "TERM");
    assert_eq!(first.finish(), Some(0));
    write(&mut publisher, b" two");
    let _second = pair.subscribe("file --output got", Stdio::null());
    until("the second part is written", || pair.read("got").ends_with(b"two"));
    assert_eq!(pair.read("got"), b"one two");
}

#[test]
fn a_stalled_reader_gets_all_and_a_stalled_viewer_holds_nobody_up() {
    let pair = Pair::new();
    let _viewers = [&pair.source, &pair.sink].map(|node| {
        let preview = request(node, "GET /v1/tracks/file/subscribe?passive=true HTTP/1.1", "");
        (preview, request(node, "GET /v1/tracks/file/follow HTTP/1.1", "accept: text/event-stream\r\n"))
    });
    let mut reader = pair.subscribe("file", Stdio::piped());
    pair.until_awaited("file", 3);
    File::create(pair.path("large")).and_then(|file| file.set_len(LARGE_BYTES as u64)).expect("it is made");
    let mut publisher = pair.publish("file large", b"");
    until("the reader holds up the publisher", || {
        String::from_utf8_lossy(&pair.source.run(&["status"]).stdout).contains("held_up")
    });
    let copied = io::copy(reader.0.stdout.as_mut().expect("it is piped"), &mut io::sink()).expect("it is read");
    assert_eq!((copied, publisher.finish(), reader.finish()), (LARGE_BYTES as u64, Some(0), Some(0)));
    assert_eq!(here(&pair.sink, "file")["missing"], 0);
}

#[test]
fn a_second_publication_is_not_appended_to_an_interrupted_one() {
    let pair = Pair::new();
    for (track, beginning) in [("file", &b"first part"[..]), ("film", VIDEO)] {
        let mut reader = pair.subscribe(track, pair.file("got"));
        pair.until_awaited(track, 1);
        let first = pair.publish(track, beginning);
        until("the beginning arrives", || !pair.read("got").is_empty());
        drop(first);
        until("the node knows of the interruption", || {
            !pair.source.run(&["wait", &format!("track={track}"), "--timeout", "0.1"]).status.success()
        });
        fs::write(pair.path("whole"), "the whole file").expect("it is written");
        let mut second = pair.publish(&format!("{track} whole --receivers 1 --timeout 2"), b"");
        assert_eq!(reader.finish(), Some(9), "{track}");
        assert!(beginning.starts_with(&pair.read("got")), "{track}");
        assert_ne!(second.finish(), Some(0), "{track}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_subscriber_ends_with_an_interrupted_publication() {
    let node = Node::builder().mdns(false).listen(listen_address()).start().await.expect("it starts");
    let track = || "file".parse().expect("a name");
    let mut subscriber = node.subscribe(track(), SubscribeOptions::default()).await.expect("it subscribes");
    let mut first = node.publish(track(), PublishOptions::default()).await.expect("it is free");
    first.send("part".into()).await.expect("it is taken");
    first.interrupt();
    let mut second = node.publish(track(), PublishOptions::default()).await.expect("it is free");
    second.send("whole".into()).await.expect("it is taken");
    let part = Item::Object { id: 0, payload: "part".into() };
    for item in [part, Item::Gap { from: 1, to: 2 }, Item::End(End::Interrupted)] {
        assert_eq!(timeout(LIMIT, subscriber.next()).await, Ok(item));
    }
    assert!(timeout(LIMIT, second.deliver()).await.is_ok());
}

#[test]
fn a_late_subscriber_fails_unless_it_has_asked_for_the_rest_and_its_publisher_does_not() {
    let pair = Pair::new();
    let mut early = pair.subscribe("dump", pair.file("early"));
    pair.until_awaited("dump", 1);
    let mut publisher = pair.publish("dump --framing lines", b"one\n");
    until("the first line arrives", || pair.read("early") == b"one\n");
    let mut late = pair.subscribe("dump", Stdio::null());
    let mut content = pair.subscribe("dump --from latest", pair.file("rest"));
    pair.until_subscribed("dump", 3);
    write(&mut publisher, b"two\n");
    assert_eq!([&mut publisher, &mut early, &mut late, &mut content].map(Running::finish), [0, 0, 9, 0].map(Some));
    assert_eq!(pair.read("rest"), b"two\n");
}

#[test]
fn a_program_that_fails_within_a_file_is_not_started_again() {
    let pair = Pair::new();
    fs::write(pair.path("program"), "echo part; test -e failed || { touch failed; exit 1; }").expect("it is written");
    assert_eq!(pair.publish("file -- sh program", b"").finish(), Some(9));
}

#[test]
fn a_checkpoint_passes_only_the_lines_that_the_program_has_answered() {
    let pair = Pair::new();
    assert_eq!(pair.subscribe("bytes --position refused", Stdio::piped()).finish(), Some(2));
    let script = r#"for n in $(seq "$1"); do read -r line; echo "$line" >>"$2"; echo; done"#;
    fs::write(pair.path("program"), script).expect("it is written");
    let lines: Vec<String> = (0..50).map(|number| format!("order {number}")).collect();
    // An object of bytes has several lines, and ends within one.
    for (track, flags) in [("bytes", "--object-size 100"), ("lines", "--framing lines")] {
        let _publisher = pair.publish(&format!("{track} --keep 10m {flags}"), (lines.join("\n") + "\n").as_bytes());
        let run = |count: usize| {
            let words = format!("{track} --from oldest --position {track}.at -- sh program {count} {track}.got");
            pair.subscribe(&words, Stdio::null())
        };
        assert_eq!(run(10).finish(), Some(0));
        let _second = run(lines.len());
        until("the last line arrives", || pair.read(&format!("{track}.got")).ends_with(b"order 49\n"));
        let got = String::from_utf8(pair.read(&format!("{track}.got"))).expect("it is text");
        assert!(got.lines().all(|line| lines.iter().any(|sent| sent == line)), "{track}: {got}");
        assert!(lines.iter().all(|sent| got.lines().any(|line| line == sent)), "{track}: {got}");
    }
}
