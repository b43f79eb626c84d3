//! The data of the commits dffe66e0 and 4f57ee38, in the formats that the earlier archives lack. `a` has published the three lines
//! of `web.log` as `hosts/web`, and `b` has collected them. The MQTT client `meter` has a session at `a`, with three queued
//! messages. In the later archive, `a` has also made the standing transfer `model` to `b`.

use std::{fs, path::Path, process::Stdio};

use banyan_testkit::{LIMIT, asynchronous::until, reserve_port};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{
    banyan,
    commands::{link, output, run, succeed},
    unpack,
};

const SIXTH: &[u8] = include_bytes!("sixth.tar.zst");
const SEVENTH: &[u8] = include_bytes!("seventh.tar.zst");

fn unpacked(packed: &[u8]) -> TempDir {
    let dir = tempfile::tempdir().expect("a folder");
    unpack(packed, dir.path());
    dir
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).expect("is there")
}

#[tokio::test]
async fn a_log_and_its_collector_go_on_from_their_positions() {
    for packed in [SIXTH, SEVENTH] {
        collect_a_new_line(unpacked(packed).path()).await;
    }
}

async fn collect_a_new_line(dir: &Path) {
    fs::write(dir.join("web.log"), "1\n2\n3\n4\n").expect("writes");
    let _a = run(dir, "a", &[]).await;
    let warnings = fs::File::create(dir.join("warnings")).expect("is made");
    let mut publish = banyan(dir, "a", "publish hosts/web --follow web.log --position web.position");
    let _publisher = publish.stderr(warnings).spawn().expect("it starts");
    // Only the file `followers` knows of `b`, which is not running yet.
    until("the collector is missed", async || {
        let lag = output(dir, "a", "tree hosts/web --lag").await.stdout;
        String::from_utf8_lossy(&lag).lines().any(|line| line.starts_with("b "))
    })
    .await;

    let _b = run(dir, "b", &[]).await;
    link(dir, "b", "a").await;
    let _collector = banyan(dir, "b", "subscribe hosts/ --output collected").stderr(Stdio::null()).spawn();
    until("the new line arrives", async || read(dir, "collected/web.log").ends_with("4\n")).await;
    assert_eq!(read(dir, "collected/web.log"), "1\n2\n3\n4\n");
    assert!(!read(dir, "warnings").contains("warning"), "{}", read(dir, "warnings"));
}

#[tokio::test]
async fn a_session_is_present_with_its_queue() {
    for packed in [SIXTH, SEVENTH] {
        read_the_queue(unpacked(packed).path()).await;
    }
}

async fn read_the_queue(dir: &Path) {
    /// CONNECT of MQTT 3.1.1 for the client `meter`, without Clean Session.
    const CONNECT: &[u8] = b"\x10\x11\x00\x04MQTT\x04\x00\x00\x3c\x00\x05meter";
    const CONNACK_WITH_SESSION: &[u8] = b"\x20\x02\x01\x00";
    let address = format!("127.0.0.1:{}", reserve_port());
    let _a = run(dir, "a", &["--mqtt", &address]).await;
    let mut client = TcpStream::connect(&address).await.expect("it listens");
    client.write_all(CONNECT).await.expect("writes");
    let mut got = Vec::new();
    while !got.ends_with(b"count3") {
        assert!(timeout(LIMIT, client.read_buf(&mut got)).await.expect("in time").expect("reads") > 0);
        assert!(got.len() < CONNACK_WITH_SESSION.len() || got.starts_with(CONNACK_WITH_SESSION), "{got:?}");
    }
    let counts = got.windows(6).filter_map(|bytes| bytes.strip_prefix(b"count"));
    assert_eq!(counts.collect::<Vec<_>>(), [b"1", b"2", b"3"]);
}

#[tokio::test]
async fn a_standing_transfer_still_waits_for_its_receiver() {
    let dir = unpacked(SEVENTH);
    let _a = run(dir.path(), "a", &["--mesh", "gold"]).await;
    let table = String::from_utf8(succeed(dir.path(), "a", "transfers").await).expect("is text");
    assert!(table.lines().any(|line| line.starts_with("model  b ")), "{table}");
}
