//! The data of commit bb50e479, in the formats that the earlier archives lack. `a` has sent the folder `course` to `b`, and
//! has published `logs/app` twice: three lines, which a follower has read, and then two more. `b` has written a last value, and
//! was killed.

use std::{
    fs::{self, File},
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use banyan_testkit::{LIMIT, asynchronous::until};
use banyan_topics::Packer;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::{
    banyan,
    commands::{link, output, run, succeed},
    unpack,
};

fn unpacked() -> TempDir {
    let dir = tempfile::tempdir().expect("a folder");
    unpack(include_bytes!("fifth.tar.zst"), dir.path());
    dir
}

#[tokio::test]
async fn a_follower_goes_on_from_its_position_and_is_told_of_a_listed_publication() {
    let dir = unpacked();
    let dir = dir.path();
    let _a = run(dir, "a", &[]).await;
    fs::write(dir.join("line"), "6\n").expect("writes");
    let mut publish = banyan(dir, "a", "publish logs/app --framing lines --keep 1h");
    publish.stdin(File::open(dir.join("line")).expect("is there"));
    assert!(timeout(LIMIT, publish.status()).await.expect("in time").expect("it runs").success());

    let mut follow = banyan(dir, "a", "subscribe logs/app --framing lines --position behind.position");
    let [lines, warnings] = ["lines", "warnings"].map(|name| File::create(dir.join(name)).expect("is made"));
    let _follower = follow.stdout(lines).stderr(warnings).spawn().expect("it starts");
    let read = |name: &str| fs::read_to_string(dir.join(name)).expect("is there");
    until("the new line arrives", async || read("lines") == "6\n").await;
    // Only the file `publications` knows of the second publication, and how long it was.
    until("the gap is told", async || read("warnings").contains("2 objects of logs/app are missing")).await;
}

/// A writer is forgotten after a day, so the time of saving is brought up to date, and the hash with it.
fn renew_writers(file: &Path) {
    const HEADER: &[u8] = b"banyan-topics-writers 1\n";
    let mut stored = fs::read(file).expect("is there");
    let (hash, body) = stored[HEADER.len()..].split_at_mut(blake3::OUT_LEN);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set");
    let mut packer = Packer::default();
    packer.bytes("default").number(u64::try_from(now.as_micros()).expect("it fits"));
    // The name of the mesh and the time take eight bytes each.
    body[..16].copy_from_slice(&packer.finish());
    hash.copy_from_slice(blake3::hash(body).as_bytes());
    fs::write(file, stored).expect("writes");
}

#[tokio::test]
async fn a_listener_misses_the_writer_that_its_node_has_remembered() {
    let dir = unpacked();
    let dir = dir.path();
    renew_writers(&dir.join("a.state/topics-writers"));
    let _a = run(dir, "a", &[]).await;
    let heard = output(dir, "a", "listen door/# --once --strict").await;
    assert_eq!(heard.status.code(), Some(9), "{heard:?}");
    let warnings = String::from_utf8_lossy(&heard.stderr);
    assert!(warnings.lines().any(|line| line.contains("are offline") && line.ends_with(": b")), "{heard:?}");
}

#[tokio::test]
async fn a_sent_folder_is_updated_by_its_record() {
    let dir = unpacked();
    let dir = dir.path();
    let _a = run(dir, "a", &[]).await;
    let _b = run(dir, "b", &["--library", "b", "--library-accept", "all"]).await;
    link(dir, "a", "b").await;

    let arrived = dir.join("b/course");
    assert!(arrived.join("latest").is_symlink());
    fs::write(arrived.join("mine"), "mine\n").expect("writes");
    fs::remove_file(dir.join("course/latest")).expect("is there");
    fs::write(dir.join("course/notes/week1.txt"), "changed\n").expect("writes");
    succeed(dir, "a", "send course --delete").await;

    // Only the record tells what was sent from what is the receiver's own.
    let read = |path: &str| fs::read_to_string(arrived.join(path)).expect("is there");
    assert_eq!([read("notes/week1.txt"), read("mine")], ["changed\n", "mine\n"]);
    assert!(!arrived.join("latest").is_symlink() && !arrived.join("notes/week1.txt.old").exists());
}
