//! The data of commit b5ae623e. Beside what the earlier archives hold, `a` has sent the folder `course` with a symbolic link
//! to `b`, and both nodes have written last values.

use std::{
    fs,
    process::Stdio,
    time::{SystemTime, UNIX_EPOCH},
};

use banyan_node::topics::{Item, ListenOptions};
use banyan_testkit::LIMIT;
use tokio::time::timeout;

use crate::{Release, banyan, opens_whole, start, unpack};

const FOURTH: Release = Release {
    packed: include_bytes!("fourth.tar.zst"),
    a: "12D3KooWSii9dxVDbsFTAJxiMGGLDL7gp5jfQc5YXtLNBJ2ENTpJ",
    b: "12D3KooWHfvovUpMfD9zXAj5UDM8zLepoqwkvfzqcDpJ4CCTmnKQ",
    tools: "fd8339467b04d1cedec367fbe7769bde74d72e39d9f637ea3cea377cc8d88a43",
    big: "fd9bc91c30f37624a752fe30b9487966e295c0edeba37c9bf0354d5536a4c805",
};

/// The time at which `b` took `course`, as the file `receivers` of `a` has it.
const SENT_AT_S: &str = "1798730745";

#[tokio::test(flavor = "multi_thread")]
async fn what_the_fourth_release_has_stored_opens_whole() {
    let dir = tempfile::tempdir().expect("a folder");
    opens_whole(&FOURTH, dir.path()).await;
    let read = |path: &str| fs::read_to_string(dir.path().join("b").join(path)).expect("is there");
    assert_eq!(read("tools/local/saves/slot1.sav"), "forty hours\n");
    assert_eq!(read("course/latest"), read("course/notes/week1.txt"));
}

#[tokio::test(flavor = "multi_thread")]
async fn its_last_values_are_read_and_a_removed_one_stays_away() {
    let dir = tempfile::tempdir().expect("a folder");
    unpack(FOURTH.packed, dir.path());
    let a = start(dir.path(), "a", None).await;
    let mut listener = a.listen(&["haus/#"], ListenOptions::default()).expect("it is a filter");
    let mut values = Vec::new();
    loop {
        match timeout(LIMIT, listener.next()).await.expect("in time").expect("the node runs") {
            Item::Value(value) => {
                values.push(format!("{} {}", value.topic(), String::from_utf8_lossy(value.payload())));
            }
            Item::Synced { .. } => break,
            _ => {}
        }
    }
    values.sort();
    // The file also has the removal of `haus/alt`.
    assert_eq!(values, ["haus/küche/temp 21.5", "haus/tor zu"]);
    a.shutdown().await;
}

#[tokio::test]
async fn a_sending_misses_the_receiver_that_it_has_remembered() {
    let dir = tempfile::tempdir().expect("a folder");
    let dir = dir.path();
    unpack(FOURTH.packed, dir);
    // A receiver is forgotten after 14 days, so only its time is brought up to date.
    let file = dir.join("a.state/receivers");
    let stored = fs::read_to_string(&file).expect("is there");
    assert!(stored.contains(SENT_AT_S));
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set").as_secs();
    fs::write(&file, stored.replace(SENT_AT_S, &now_s.to_string())).expect("writes");

    let mut run =
        banyan(dir, "a", "run --no-mdns --listen /ip4/127.0.0.1/tcp/0 --data-dir a.state --key-file mesh.key");
    let _node = run.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    assert!(banyan(dir, "a", "wait ready --timeout 60").status().await.expect("it runs").success());

    fs::write(dir.join("notes.txt"), "hello\n").expect("writes");
    let sent = timeout(LIMIT, banyan(dir, "a", "send notes.txt").output()).await.expect("in time").expect("it runs");
    let table = String::from_utf8_lossy(&sent.stdout);
    assert_eq!(sent.status.code(), Some(9), "{sent:?}");
    assert!(table.lines().any(|line| line.starts_with("b ") && line.contains("is gone")), "{sent:?}");
}
