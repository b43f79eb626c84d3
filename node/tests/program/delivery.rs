//! Delivery from the sender's side: who has all, the handover of a node that stops, and what late or plain clients are told.

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    process::{Output, Stdio},
};

use banyan_node::{
    Builder, Condition, End, Integrity, Item, Mode, Node, NodeError, PublishOptions, Start, SubscribeOptions,
    Subscriber, TrackName,
    views::{Event, delivery::ReceiverState},
};
use banyan_proto::mesh::TRACKS_MAX;
use banyan_testkit::{LIMIT, Process, Running, asynchronous, banyan, listen_address, until};
use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;

fn name(text: &str) -> TrackName {
    TrackName::new(text).expect("valid")
}

fn options(mode: Mode) -> PublishOptions {
    PublishOptions { mode, ..PublishOptions::default() }
}

fn builder(label: &str) -> Builder {
    Node::builder().mdns(false).listen(listen_address()).label(label.parse().expect("valid"))
}

/// Nodes `n0`, `n1`, … that know each other and feed two others at most.
async fn mesh(count: usize) -> Vec<Node> {
    let builder = |at: usize| builder(&format!("n{at}")).capacity(2).root_slots(2);
    let mut nodes = vec![builder(0).start().await.expect("it starts")];
    let address = nodes[0].addresses().await.expect("it listens").remove(0);
    for at in 1..count {
        nodes.push(builder(at).bootstrap(&address).start().await.expect("it starts"));
    }
    for node in &nodes {
        soon(node.wait(&Condition::Peers(count - 1))).await.expect("it runs");
    }
    nodes
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(LIMIT, future).await.expect("it happens in time")
}

async fn subscribe(node: &Node, track: &str, from: Start) -> Subscriber {
    node.subscribe(name(track), SubscribeOptions { from }).await.expect("it subscribes")
}

/// Reads up to `most` objects. Returns their number, and the end if that came first.
async fn read(mut subscriber: Subscriber, most: usize) -> (usize, Option<End>) {
    let mut objects = 0;
    while objects < most {
        match subscriber.next().await {
            Item::Object { .. } => objects += 1,
            Item::End(end) => return (objects, Some(end)),
            _ => {}
        }
    }
    (objects, None)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sender_waits_for_receivers_and_learns_who_has_all_also_deep_in_a_crowd() {
    let nodes = mesh(8).await;
    // So many tracks make the rows sparse.
    let mut others = Vec::new();
    for (node, track) in nodes.iter().flat_map(|node| (0..8).map(move |track| (node, track))) {
        others.push(subscribe(node, &format!("other/{track}"), Start::Latest).await);
    }
    let origin = nodes[0].clone();
    let sending = tokio::spawn(async move {
        let mut publisher = origin.publish_to(name("file"), options(Mode::Reliable), 7).await?;
        for _ in 0..20 {
            publisher.send(Bytes::from(vec![7; 10_000])).await?;
        }
        publisher.deliver().await
    });
    let mut readers = Vec::new();
    for (at, node) in nodes.iter().enumerate().skip(1) {
        // The others come one by one. A node that is stopped at once still gives its receipt.
        soon(nodes[0].wait(&Condition::Receivers(name("file"), at - 1))).await.expect("it runs");
        let (node, subscriber) = (node.clone(), subscribe(node, "file", Start::Latest).await);
        readers.push(tokio::spawn(async move {
            read(subscriber, if at == 3 { 5 } else { usize::MAX }).await;
            if at == 5 {
                node.shutdown().await;
            }
        }));
    }
    let delivery = soon(sending).await.expect("it does not panic").expect("it publishes");
    let found: Vec<_> = delivery.receivers.iter().map(|it| (it.name().to_owned(), it.state, it.objects)).collect();
    let expected = |at| if at == 3 { (ReceiverState::Incomplete, 5) } else { (ReceiverState::Complete, 20) };
    assert_eq!(found, (1..8).map(|at| (format!("n{at}"), expected(at).0, expected(at).1)).collect::<Vec<_>>());
    assert!(!delivery.is_complete());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_stopped_at_once_first_hands_over_what_it_has_accepted() {
    let handed_over = async |mode, integrity, finishes: bool| {
        let nodes = mesh(4).await;
        let mut readers = Vec::new();
        for node in &nodes[1..] {
            let subscriber = subscribe(node, "file", Start::Latest).await;
            readers.push(tokio::spawn(read(subscriber, if finishes { usize::MAX } else { 3 })));
        }
        soon(nodes[0].wait(&Condition::Receivers(name("file"), 3))).await.expect("it runs");
        let mut publisher =
            nodes[0].publish(name("file"), PublishOptions { mode, integrity }).await.expect("it is free");
        for _ in 0..3 {
            publisher.send(Bytes::from_static(b"object")).await.expect("it is taken");
        }
        if finishes {
            publisher.finish().await.expect("it ends");
        }
        assert_eq!(nodes[0].leave().await, Ok(()), "{mode:?}");
        for reader in readers {
            assert_eq!(soon(reader).await.expect("it reads"), (3, finishes.then_some(End::Complete)), "{mode:?}");
        }
    };
    handed_over(Mode::Live, Integrity::None, true).await;
    handed_over(Mode::Reliable, Integrity::Signed, true).await;
    handed_over(Mode::Reliable, Integrity::None, false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_cannot_hand_over_names_the_receiver() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let frozen = Process::start(folder.path(), "frozen", &[]);
    let origin = builder("origin").bootstrap(frozen.address()).start().await.expect("it starts");
    let mut subscriber = Piped::start(&frozen, &["subscribe", "file"], Stdio::piped());
    let mut publisher = soon(origin.publish_to(name("file"), options(Mode::Reliable), 1)).await.expect("it is free");
    publisher.send(Bytes::from_static(b"a")).await.expect("it is taken");
    subscriber.0.0.stdout.as_mut().expect("it is piped").read_exact(&mut [0]).expect("it is fed");
    asynchronous::until("the origin's table has the receiver's place", async || {
        origin.tree(&name("file")).await.expect("it runs").nodes.iter().filter(|node| node.attached).count() >= 2
    })
    .await;
    frozen.signal("STOP");
    publisher.send(Bytes::from_static(b"b")).await.expect("it is taken");
    publisher.finish().await.expect("it ends");
    let error = Err(NodeError::NotHandedOver("file to frozen".to_owned()));
    assert_eq!((origin.leave().await, origin.leave().await), (error.clone(), error));
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_short_publications_at_once_none_is_lost_without_an_error() {
    let nodes = mesh(3).await;
    for round in 0..6 {
        let track = format!("chat/{round}");
        let mut subscriber = subscribe(&nodes[2], &track, Start::Latest).await;
        let send = async |at: usize| {
            let mut publisher = nodes[at].publish(name(&track), options(Mode::Reliable)).await?;
            publisher.send(Bytes::from(vec![at as u8])).await?;
            publisher.deliver().await
        };
        let receive = async move {
            let mut got = Vec::new();
            loop {
                match subscriber.next().await {
                    Item::Object { payload, .. } => got.push(usize::from(payload[0])),
                    Item::End(_) => return got,
                    _ => {}
                }
            }
        };
        let (sent, got) = soon(async { tokio::join!(join_all([0, 1].map(send)), receive) }).await;
        for (at, sent) in sent.iter().enumerate() {
            let claims_success = sent.as_ref().is_ok_and(|it| it.is_complete() && !it.receivers.is_empty());
            assert!(got.contains(&at) || !claims_success, "round {round}: {sent:?}, and only {got:?} arrived");
        }
        assert!(got.len() == 2 || sent.iter().any(|it| !it.as_ref().is_ok_and(|it| it.is_complete())), "{sent:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_newest_object_outlasts_its_publication_for_those_who_ask_for_it() {
    let nodes = mesh(3).await;
    for (node, value, integrity) in [(&nodes[0], "old", Integrity::None), (&nodes[1], "new", Integrity::Signed)] {
        let options = PublishOptions { integrity, ..PublishOptions::default() };
        let mut publisher = node.publish(name("value"), options).await.expect("it is free");
        for payload in ["first", value] {
            publisher.send(Bytes::from_static(payload.as_bytes())).await.expect("it is taken");
        }
        publisher.finish().await.expect("it ends");
        // An ended publication is withdrawn after a minute, or at once to make room for other tracks.
        let is_known = async |node: &Node| node.tree(&name("value")).await.is_ok();
        let mut others = Vec::new();
        while others.len() < TRACKS_MAX {
            let options = SubscribeOptions::default();
            others.extend(node.subscribe(name(&format!("other/{}", others.len())), options).await.ok());
        }
        drop(others);
        asynchronous::until("the track is forgotten", async || {
            !join_all(nodes.iter().map(is_known)).await.contains(&true)
        })
        .await;
    }
    let mut waiting = subscribe(&nodes[2], "value", Start::Latest).await;
    let mut newest = subscribe(&nodes[0], "value", Start::Newest).await;
    assert_eq!(soon(newest.next()).await, Item::Object { id: 1, payload: Bytes::from_static(b"new") });
    assert_eq!(soon(newest.next()).await, Item::End(End::Complete));
    let mut publisher = nodes[1].publish(name("value"), PublishOptions::default()).await.expect("it is free");
    publisher.send(Bytes::from_static(b"next")).await.expect("it is taken");
    assert_eq!(soon(waiting.next()).await, Item::Object { id: 0, payload: Bytes::from_static(b"next") });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_at_once_shows_no_event_twice_and_learns_of_those_that_it_has_missed() {
    let (folder, nodes) = (tempfile::tempdir().expect("a temporary folder"), mesh(2).await);
    let address = nodes[1].addresses().await.expect("it listens").remove(0);
    let start = async || builder("away").data_dir(folder.path()).bootstrap(&address).start().await.expect("it is free");
    let next = async |node: &Node| {
        let mut events = node.events_since(banyan_node::Since::Oldest);
        loop {
            match soon(events.next()).await.expect("it runs").event {
                Event::User { name, .. } => return name,
                Event::Missed { events } => return format!("{events} missed"),
                _ => {}
            }
        }
    };
    let away = start().await;
    nodes[1].tell("shown".to_owned(), String::new()).await.expect("it is told");
    assert_eq!(next(&away).await, "shown");
    away.shutdown().await;
    // A young node keeps only its own events, so this one goes with its author.
    let mut heard = nodes[1].events();
    nodes[0].tell("lost".to_owned(), String::new()).await.expect("it is told");
    nodes[0].shutdown().await;
    while !matches!(soon(heard.next()).await.expect("it runs").event, Event::User { .. }) {}
    let first = next(&start().await).await;
    assert!(first == "1 missed" || first == "lost", "{first}");
}

/// A command with pipes for its input and its errors.
struct Piped(Running);

impl Piped {
    fn start(node: &Process, words: &[&str], output: impl Into<Stdio>) -> Self {
        let mut command = banyan(words);
        command.arg("--socket").arg(&node.socket).stdin(Stdio::piped()).stdout(output).stderr(Stdio::piped());
        Self(Running(command.spawn().expect("it runs")))
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0.0.stdin.as_mut().expect("it is piped").write_all(bytes).expect("it is taken");
    }

    /// Closes the input. Returns the exit code and the standard error.
    fn end(mut self) -> (Option<i32>, String) {
        let code = self.0.finish();
        let mut said = String::new();
        self.0.0.stderr.take().expect("it is piped").read_to_string(&mut said).expect("it is text");
        (code, said)
    }
}

fn said(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn has(file: &Path, bytes: u64) {
    until("the bytes arrive", || fs::metadata(file).is_ok_and(|file| file.len() >= bytes));
}

#[test]
fn publish_names_receivers_that_fail_or_die_and_exits_with_9() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let sender = Process::start(folder.path(), "sender", &[]);
    let [good, mut unlucky] =
        ["good", "unlucky"].map(|name| Process::start(folder.path(), name, &["--bootstrap", &sender.address()]));
    let (source, got) = (folder.path().join("source"), folder.path().join("got"));
    fs::write(&source, "content").expect("it is written");
    let publish =
        |track, more: &[&str]| said(&sender.run(&[&["publish", track, source.to_str().expect("text")], more].concat()));

    let (code, text) = publish("a", &["--receivers", "1", "--timeout", "100ms"]);
    assert!(code == Some(6) && text.contains("0 of 1 receivers"), "{code:?} {text}");

    let _readers = [&good, &unlucky].map(|node| Piped::start(node, &["subscribe", "b"], Stdio::null()));
    let (code, text) = publish("b", &["--receivers", "2"]);
    assert!(code == Some(0) && text.matches("has all").count() == 2, "{code:?} {text}");

    // The node has handed everything to a subscriber that cannot write it.
    let mut readers = [&good, &unlucky].map(|node| Piped::start(node, &["subscribe", "c"], Stdio::piped()));
    drop(readers[1].0.0.stdout.take());
    let (code, text) = publish("c", &["--receivers", "2"]);
    assert!(code == Some(9) && text.contains("1 of 2") && text.contains("unlucky lacks a part"), "{code:?} {text}");

    let _reader = Piped::start(&unlucky, &["subscribe", "d"], File::create(&got).expect("it is made"));
    assert!(sender.run(&["wait", "receivers=1@d"]).status.success());
    let mut publisher = Piped::start(&sender, &["publish", "d"], Stdio::null());
    publisher.write(&[7; 1_000]);
    has(&got, 1_000);
    unlucky.child.kill().expect("it runs");
    let (code, text) = publisher.end();
    assert!(code == Some(9) && text.contains("unlucky"), "{code:?} {text}");
}

/// Sends a request with these headers, and returns the connection.
fn ask(socket: &Path, line: &str, rest: &str) -> UnixStream {
    let mut stream = UnixStream::connect(socket).expect("it listens");
    stream.set_read_timeout(Some(LIMIT)).expect("it is set");
    write!(stream, "{line} HTTP/1.1\r\nhost: b\r\nconnection: close\r\n{rest}").expect("it is taken");
    stream
}

fn answer(mut stream: UnixStream) -> String {
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it ends");
    answer
}

#[test]
fn a_receiver_that_lacks_the_beginning_is_told_whichever_client_it_is() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "alone", &[]);
    for (mode, framing, code) in [("reliable", "bytes", 9), ("reliable", "lines", 9), ("live", "bytes", 0)] {
        let (track, got) = (format!("{mode}/{framing}"), folder.path().join(format!("{mode}-{framing}")));
        let subscribers = |count: u64| {
            until("the subscribers are there", || {
                let tracks = node.json(&["tracks"]).unwrap_or_default();
                let mut tracks = tracks["tracks"].as_array().into_iter().flatten();
                tracks.any(|it| it["track"] == track.as_str() && it["here"]["subscribers"] == count)
            });
        };
        let words = ["subscribe", &track, "--framing", framing];
        let plain = || ask(&node.socket, &format!("GET /v1/tracks/{track}/subscribe?framing={framing}"), "\r\n");
        let early = (Piped::start(&node, &words, File::create(&got).expect("it is made")), plain());
        subscribers(2);
        let line = format!("PUT /v1/tracks/{track}/publish?framing={framing}&mode={mode}&object_size=4&receivers=1");
        let mut publisher = ask(&node.socket, &line, "transfer-encoding: chunked\r\n\r\n4\r\none\n\r\n");
        has(&got, 4);
        let late = (Piped::start(&node, &words, Stdio::null()), plain());
        subscribers(4);
        publisher.write_all(b"4\r\ntwo\n\r\n0\r\n\r\n").expect("it is taken");

        assert_eq!(early.0.end().0, Some(0), "{track}");
        assert!(answer(early.1).ends_with("\r\n0\r\n\r\n"), "{track}");
        let (found, text) = late.0.end();
        assert!(found == Some(code) && text.contains("began before this subscription"), "{track}: {found:?} {text}");
        let rest = answer(late.1);
        assert!(rest.contains("two") && rest.ends_with("\r\n0\r\n\r\n") == (code == 0), "{track}: {rest:?}");
        let verdict = answer(publisher);
        assert!(
            verdict.starts_with("HTTP/1.1 502")
                && verdict.contains("\"partial\"")
                && verdict.contains("alone lacks a part"),
            "{track}: {verdict}"
        );
    }
}

#[test]
fn of_two_live_publications_that_begin_together_over_http_one_is_refused_unless_both_arrive() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let reader = Process::start(folder.path(), "reader", &[]);
    let senders = ["a", "b"].map(|name| Process::start(folder.path(), name, &["--bootstrap", &reader.address()]));
    for round in 0..4 {
        let subscription = ask(&reader.socket, &format!("GET /v1/tracks/{round}/subscribe"), "te: trailers\r\n\r\n");
        assert!(senders.iter().all(|sender| sender.run(&["wait", &format!("receivers=1@{round}")]).status.success()));
        let (line, rest) =
            (format!("PUT /v1/tracks/{round}/publish?mode=live"), "expect: 100-continue\r\ncontent-length: 5\r\n\r\n");
        let mut requests = senders.each_ref().map(|sender| ask(&sender.socket, &line, rest));
        for request in &mut requests {
            request.read_exact(&mut [0]).expect("it has begun, or is refused");
        }
        for request in &mut requests {
            // A refused one may be closed.
            let _ = request.write_all(b"hello");
        }
        let accepted = |mut request: &UnixStream| {
            let mut answer = Vec::new();
            let _ = request.read_to_end(&mut answer);
            String::from_utf8_lossy(&answer).contains("banyan.published/v1")
        };
        let accepted = requests.iter().filter(|request| accepted(request)).count();
        let got = answer(subscription);
        assert!(got.matches("hello").count() >= accepted, "round {round}: {accepted} were accepted: {got}");
    }
}

#[test]
fn receivers_get_an_empty_file_and_are_not_promised_a_program_that_failed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let node = Process::start(folder.path(), "alone", &[]);
    let at = |name: &str| folder.path().join(name).display().to_string();
    assert_eq!(node.run(&["publish", "a", &at("empty"), "--receivers", "1", "--timeout", "60"]).status.code(), Some(3));

    fs::write(at("empty"), "").expect("it is written");
    let publisher = Piped::start(&node, &["publish", "a", &at("empty"), "--receivers", "1"], Stdio::null());
    let reader = Piped::start(&node, &["subscribe", "a"], Stdio::null());
    assert_eq!((publisher.end().0, reader.end().0), (Some(0), Some(0)));

    let _reader = Piped::start(&node, &["subscribe", "b"], Stdio::null());
    let fails_once = "echo part; test -e \"$0\" || { touch \"$0\"; exit 1; }";
    let output = banyan(&["publish", "b", "--receivers", "1", "--", "sh", "-c", fails_once, &at("failed")])
        .env("BANYAN_SOCKET", &node.socket)
        .output()
        .expect("it starts");
    assert_eq!(output.status.code(), Some(9), "{output:?}");
}
