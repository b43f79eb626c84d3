//! `banyan send`, from a node that has no library.

use std::{fs, path::Path, process::Stdio};

use banyan_node::Accept;
use banyan_testkit::{LIMIT, asynchronous::eventually, banyan};
use tokio::{process::Command, time::timeout};

use crate::kit::served::Served;

/// The exit code, and what is printed.
async fn send(from: &Served, path: &Path, to: &str) -> (Option<i32>, String) {
    let mut command = Command::from(banyan(&["send"]));
    command.arg(path).args(["--to", to]).env("BANYAN_SOCKET", &from.path);
    let output =
        timeout(LIMIT, command.stdin(Stdio::null()).output()).await.expect("it ends in time").expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test]
async fn every_node_gets_a_line_and_the_exit_code_says_whether_all_have_it() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = |path: &str| folder.path().join(path);
    for dir in ["taker", "closed", "mine/site/local"] {
        fs::create_dir_all(at(dir)).expect("makes it");
    }
    for (path, text) in
        [("mine/notes.txt", "hello"), ("mine/site/local/page", "page"), ("mine/site/version.ini", "mine")]
    {
        fs::write(at(path), text).expect("writes");
    }
    let sender = Served::start().await;
    let first = async || sender.node.status().await.expect("it runs").addresses.into_iter().next();
    let address = eventually("the node listens", first).await;
    let mut others = Vec::new();
    for label in ["taker", "closed", "bare"] {
        let (address, library) = (address.clone(), at(label));
        let node = Served::start_with(move |builder| {
            let builder = builder.bootstrap(address).label(label.parse().expect("a label"));
            match label {
                "taker" => builder.library(library).library_accept(Accept::All),
                "closed" => builder.library(library),
                _ => builder,
            }
        });
        others.push(node.await);
    }
    let (code, text) = eventually("the sender has heard of all three, and of their libraries", async || {
        let (code, text) = send(&sender, &at("mine/notes.txt"), "all,bare").await;
        let is_printed = |part: &str| text.lines().any(|line| line.contains(part) && !line.contains("hint"));
        ["has it", "--library-accept", "has no library"].into_iter().all(is_printed).then_some((code, text))
    })
    .await;
    assert!(code == Some(9) && text.contains("1 of 3 nodes have notes.txt"), "{code:?}: {text}");
    let place = text.lines().find_map(|line| line.strip_prefix("taker")?.split_once("has it: "));
    assert_eq!(fs::read_to_string(place.expect("it is named").1.trim_end()).expect("reads"), "hello");
    assert!(!at("closed/notes.txt").exists());

    // A node without a library is meant only if it is named.
    let (code, text) = send(&sender, &at("mine/notes.txt"), "all").await;
    assert!(code == Some(9) && text.contains("1 of 2 nodes have notes.txt"), "{code:?}: {text}");

    // Names that a package keeps for itself arrive all the same.
    let (code, text) = send(&sender, &at("mine/site"), "label=taker").await;
    assert_eq!(code, Some(0), "{text}");
    for (path, text) in [("local/page", "page"), ("version.ini", "mine")] {
        assert_eq!(fs::read_to_string(at("taker/site").join(path)).expect("reads"), text);
    }
    assert_eq!(fs::read_dir(at("mine")).expect("lists").count(), 2, "no outbox is left");
    let library = sender.node.library().expect("it has shared an outbox");
    assert!(library.view().await.expect("it runs").roots.is_empty());
    assert_eq!(send(&sender, &at("mine/nothing"), "all").await.0, Some(3));
    for node in others.into_iter().chain([sender]) {
        node.stop().await;
    }
}
