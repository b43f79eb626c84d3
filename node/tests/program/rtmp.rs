//! An encoder that pushes a recorded stream by RTMP, message by message.

#![cfg(feature = "video")]

use banyan_media::remux::{Event, Reader};
use banyan_node::{Item, Node, SubscribeOptions, Subscriber, rtmp::Rtmp};
use banyan_testkit::{LIMIT, listen_address};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

const RECORDED: &[u8] = include_bytes!("../media/h264-aac.flv");
const HANDSHAKE_BYTES: usize = 1536;

/// A message in one chunk.
fn message(chunk_stream: u8, kind: u8, time_ms: u32, body: &[u8]) -> Vec<u8> {
    let mut message = vec![chunk_stream];
    message.extend(&time_ms.to_be_bytes()[1..]);
    message.extend(&(body.len() as u32).to_be_bytes()[1..]);
    message.extend([kind, 1, 0, 0, 0]);
    message.extend(body);
    message
}

fn text(text: &str) -> Vec<u8> {
    [&[2, 0, text.len() as u8], text.as_bytes()].concat()
}

/// A command with one object, or nothing, and some texts.
fn command(name: &str, app: Option<&str>, texts: &[&str]) -> Vec<u8> {
    let mut body = [text(name), vec![0, 0x3F, 0xF0, 0, 0, 0, 0, 0, 0]].concat();
    match app {
        Some(app) => body.extend([&[3][..], &text("app")[1..], &text(app), &[0, 0, 9]].concat()),
        None => body.push(5),
    }
    texts.iter().for_each(|value| body.extend(text(value)));
    message(3, 20, 0, &body)
}

/// Connects and asks to publish.
async fn push(rtmp: &Rtmp, key: &str) -> TcpStream {
    let mut stream = TcpStream::connect(rtmp.address()).await.expect("it listens");
    stream.write_all(&greeting(key)).await.expect("it is taken");
    stream
}

/// All that an encoder sends before its stream.
pub(crate) fn greeting(key: &str) -> Vec<u8> {
    let mut sent = vec![3; 1 + 2 * HANDSHAKE_BYTES];
    // Chunks of 1 MiB.
    sent.extend(message(2, 1, 0, &[0, 16, 0, 0]));
    sent.extend(command("connect", Some("live"), &[]));
    sent.extend(command("createStream", None, &[]));
    sent.extend(command("publish", None, &[key, "live"]));
    sent
}

/// Reads until the node has sent `words`.
async fn hear(stream: &mut TcpStream, words: &str) {
    let (mut heard, mut buffer) = (Vec::new(), [0; 4096]);
    while !heard.windows(words.len()).any(|window| window == words.as_bytes()) {
        let length = timeout(LIMIT, stream.read(&mut buffer)).await.expect("it comes in time").expect("it is read");
        assert!(length > 0, "{words} was not said: {}", String::from_utf8_lossy(&heard));
        heard.extend_from_slice(&buffer[..length]);
    }
}

/// The tags of the recorded stream as messages.
fn recorded() -> Vec<Vec<u8>> {
    let (mut rest, mut messages) = (&RECORDED[13..], Vec::new());
    while let Some(head) = rest.first_chunk::<11>() {
        let length = u32::from_be_bytes([0, head[1], head[2], head[3]]) as usize;
        let time_ms = u32::from_be_bytes([head[7], head[4], head[5], head[6]]);
        messages.push(message(4, head[0], time_ms, &rest[11..11 + length]));
        rest = &rest[11 + length + 4..];
    }
    messages
}

/// How many samples come with the next object.
async fn next_samples(subscriber: &mut Subscriber, reader: &mut Reader) -> usize {
    let item = timeout(LIMIT, subscriber.next()).await.expect("it comes in time");
    let Item::Object { payload, .. } = item else { panic!("{item:?}") };
    reader.push(&payload).expect("it is MPEG-TS");
    std::iter::from_fn(|| reader.next()).filter(|event| matches!(event, Event::Sample(_))).count()
}

#[tokio::test]
async fn what_comes_with_the_goodbye_is_published() {
    let node = Node::builder().mdns(false).listen(listen_address()).start().await.expect("it starts");
    let rtmp = Rtmp::bind(([127, 0, 0, 1], 0).into(), None).await.expect("a port is free");
    let mut subscriber =
        node.subscribe("cam/1".parse().expect("valid"), SubscribeOptions::default()).await.expect("it runs");
    let mut encoder = push(&rtmp, "cam/1").await;
    let stop = CancellationToken::new();
    let server = tokio::spawn(rtmp.serve(node.clone(), stop.clone().cancelled_owned()));
    hear(&mut encoder, "NetStream.Publish.Start").await;
    let mut all: Vec<u8> = recorded().into_iter().take(12).flatten().collect();
    all.extend(command("FCUnpublish", None, &["cam/1"]));
    assert!(all.len() < 64 * 1024, "it is read at once: {}", all.len());
    encoder.write_all(&all).await.expect("it is taken");
    let (mut reader, mut samples) = (Reader::default(), 0);
    loop {
        match timeout(LIMIT, subscriber.next()).await.expect("it comes in time") {
            Item::Object { payload, .. } => {
                reader.push(&payload).expect("it is MPEG-TS");
                samples += std::iter::from_fn(|| reader.next()).filter(|it| matches!(it, Event::Sample(_))).count();
            }
            Item::OriginLost(true) | Item::End(_) => break,
            _ => {}
        }
    }
    assert!(samples > 0, "the pictures before the goodbye are lost");
    stop.cancel();
    timeout(LIMIT, server).await.expect("it stops in time").expect("it does not panic");
    node.shutdown().await;
}

#[tokio::test]
async fn encoder_that_connects_again_replaces_its_silent_connection() {
    let node = Node::builder().mdns(false).listen(listen_address()).start().await.expect("it starts");
    let rtmp = Rtmp::bind(([127, 0, 0, 1], 0).into(), None).await.expect("a port is free");
    let mut subscriber =
        node.subscribe("cam/1".parse().expect("valid"), SubscribeOptions::default()).await.expect("it runs");
    let mut silent = push(&rtmp, "cam/1").await;
    let mut again = TcpStream::connect(rtmp.address()).await.expect("it listens");
    let server = tokio::spawn(rtmp.serve(node.clone(), std::future::pending()));
    hear(&mut silent, "NetStream.Publish.Start").await;
    silent.write_all(&recorded().concat()).await.expect("it is taken");
    next_samples(&mut subscriber, &mut Reader::default()).await;
    again.write_all(&greeting("cam/1")).await.expect("it is taken");
    let mut last = None;
    while let Item::Object { payload, .. } = timeout(LIMIT, subscriber.next()).await.expect("it comes in time") {
        last = Some(payload);
    }
    hear(&mut again, "NetStream.Publish.Start").await;
    assert!(last.is_some_and(|payload| payload.is_empty()), "recorders are not told that the source was lost");
    server.abort();
    node.shutdown().await;
}

#[tokio::test]
async fn pushed_stream_becomes_a_track_and_others_are_refused() {
    let node = Node::builder().mdns(false).listen(listen_address()).start().await.expect("it starts");
    let rtmp = Rtmp::bind(([127, 0, 0, 1], 0).into(), None).await.expect("a port is free");
    let mut subscriber =
        node.subscribe("cam/1".parse().expect("valid"), SubscribeOptions::default()).await.expect("it runs");
    let mut encoder = push(&rtmp, "cam/1").await;
    let mut second = push(&rtmp, "cam/1").await;
    let mut nameless = push(&rtmp, "a..b").await;
    let stop = CancellationToken::new();
    let server = tokio::spawn(rtmp.serve(node.clone(), stop.clone().cancelled_owned()));
    hear(&mut encoder, "NetStream.Publish.Start").await;
    hear(&mut second, "NetStream.Publish.BadName").await;
    hear(&mut nameless, "NetStream.Publish.BadName").await;
    for message in recorded() {
        encoder.write_all(&message).await.expect("it is taken");
    }
    let mut reader = Reader::default();
    let mut samples = 0;
    while samples < 60 {
        samples += next_samples(&mut subscriber, &mut reader).await;
    }
    // Speex is left out, and the connection outlives a goodbye. Screen Video is refused.
    let again = [
        message(4, 8, 2000, &[0xB2, 0]),
        command("FCUnpublish", None, &["cam/1"]),
        command("publish", None, &["cam/2"]),
    ];
    encoder.write_all(&again.concat()).await.expect("it is taken");
    hear(&mut encoder, "NetStream.Publish.Start").await;
    encoder.write_all(&message(4, 9, 2000, &[0x13, 0])).await.expect("it is taken");
    hear(&mut encoder, "NetStream.Publish.Rejected").await;
    stop.cancel();
    timeout(LIMIT, server).await.expect("it stops in time").expect("it does not panic");
    node.shutdown().await;
}
