//! What a release has stored opens whole: identity, incarnation, mesh key,
//! invitation, and a library with packages in place, one installed, and a download that was killed.
//!
//! Each archive holds two nodes of one release, `a` and `b`, each with a library and `.state`, its data directory. In
//! `second.tar.zst` a user has also saved a file in the installed package. In `third.tar.zst` the user has moreover
//! copied that package to `backup`, and `a` has sent a file.

mod commands;
mod fifth;
mod fourth;
mod logs_and_sessions;

use std::{fs, io::Read, path::Path, process::Stdio};

use banyan_node::{Library, Node, views::library::VersionView};
use banyan_testkit::{asynchronous::until, listen_address, program};
use tokio::process::Command;

/// The data of a release, with the ids of its nodes and packages.
struct Release {
    packed: &'static [u8],
    a: &'static str,
    b: &'static str,
    tools: &'static str,
    big: &'static str,
}

/// Commit 5740d9d. Its `a/tools` has an empty folder `logs`, which was no part of the package.
const FIRST: Release = Release {
    packed: include_bytes!("first.tar.zst"),
    a: "12D3KooWJPWrJ2x6qprPwATpWFSb5aRXibJGfq9Kv92J7wGNJNot",
    b: "12D3KooWT1ptMDe5HD75mkXev8fqmVtpSwvXkgzWdan3zR3TvAKW",
    tools: "0b72e58cdabf276b9a824df4a946095cf83ec95e8ae6d8bce29bfea1a44da42d",
    big: "c81c906a6e6b0a43a9fc74a84ff1770d440a057c97c234ef71ec1ed718f4c83b",
};

/// Commit 1bcb64b.
const SECOND: Release = Release {
    packed: include_bytes!("second.tar.zst"),
    a: "12D3KooWMmJstFF7JwAzrHrBGSV9Dcd4gDwoBzFCB58GbaG4PS5i",
    b: "12D3KooWFdgwrd1qGpHQhywnwoUf6AtcuChvCxaqgwf5EQSKNRmt",
    tools: "c4e40c5cd6808bcfdec87987550067ce388fd10ce43086f6183160323e3b74e5",
    big: "1f8d9ffa85c1f8b649606b0f065ef23c9d2f51ea7989d17f1ef613db72fa9532",
};

/// Commit 2d6abe2d.
const THIRD: Release = Release {
    packed: include_bytes!("third.tar.zst"),
    a: "12D3KooWN2HrSD6bKDJvQiJM3E2T1oMDne4xGdgo9RLMM78t4nqx",
    b: "12D3KooWBFJZn7N9FLBuJrAAR6nxaWV77NSFB1LgbZ3qWKdAZ7sZ",
    tools: "8bc2bef8f77208e3b486363ccb55ad491587d0cd4be0be198a07c675307fe23f",
    big: "f38efe2e54b95f1d6135edd6bc0e64852b8d6bbc2ec6557cc5931235fc0afe05",
};

fn unpack(packed: &[u8], into: &Path) {
    let mut plain = Vec::new();
    zstd::Decoder::new(packed).expect("is zstd").read_to_end(&mut plain).expect("unpacks");
    tar::Archive::new(&plain[..]).unpack(into).expect("unpacks");
}

async fn start(dir: &Path, name: &str, bootstrap: Option<&Node>) -> Node {
    let mut builder = Node::builder()
        .mdns(false)
        .listen(listen_address())
        .key_file(dir.join("mesh.key"))
        .data_dir(dir.join(format!("{name}.state")))
        .library(dir.join(name));
    if let Some(other) = bootstrap {
        let first = async || other.status().await.expect("it runs").addresses.into_iter().next();
        let address = banyan_testkit::asynchronous::eventually("the node listens", first).await;
        builder = builder.bootstrap(address);
    }
    builder.start().await.expect("it starts")
}

/// The program in `dir`, with the socket of `node` there and without the settings of this machine.
fn banyan(dir: &Path, node: &str, words: &str) -> Command {
    let mut command = Command::new(program());
    command.args(words.split(' ')).arg("--socket").arg(dir.join(format!("{node}.sock"))).current_dir(dir);
    command.env_clear().env("XDG_CONFIG_HOME", dir).stdin(Stdio::null()).kill_on_drop(true);
    command
}

async fn versions(library: &Library, name: &str) -> Vec<VersionView> {
    let titles = library.view().await.expect("it runs").titles;
    titles.into_iter().find(|title| title.name == name).map(|title| title.versions).unwrap_or_default()
}

/// Waits until a title has one version, which is this package, in this state.
async fn has(library: &Library, name: &str, package: &str, here: &str) {
    until(&format!("{name} is {here}"), async || {
        let versions = versions(library, name).await;
        matches!(&versions[..], [one] if one.package == package && one.here.as_deref() == Some(here))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_first_release_has_stored_opens_whole() {
    opens_whole(&FIRST, tempfile::tempdir().expect("a folder").path()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_second_release_has_stored_opens_whole() {
    let dir = tempfile::tempdir().expect("a folder");
    opens_whole(&SECOND, dir.path()).await;
    let saved = fs::read_to_string(dir.path().join("b/tools/local/saves/slot1.sav"));
    assert_eq!(saved.expect("the update has kept it"), "level 7\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_third_release_has_stored_opens_whole() {
    let dir = tempfile::tempdir().expect("a folder");
    opens_whole(&THIRD, dir.path()).await;
    let read = |path: &str| fs::read_to_string(dir.path().join("b").join(path)).expect("is there");
    assert_eq!(read("tools/local/saves/slot1.sav"), read("backup/local/saves/slot1.sav"));
    assert!(read("tools/version.ini").contains("1.5") && read("backup/version.ini").contains("1.4"));
    assert_eq!(read("notes.txt/notes.txt"), "hello\n");
}

async fn opens_whole(release: &Release, dir: &Path) {
    unpack(release.packed, dir);
    let incarnation = |name: &str| -> u64 {
        let text = fs::read_to_string(dir.join(format!("{name}.state/incarnation"))).expect("is there");
        text.trim().parse().expect("a number")
    };
    let before = (incarnation("a"), incarnation("b"));

    let a = start(dir, "a", None).await;
    let b = start(dir, "b", Some(&a)).await;
    for (node, peer) in [(&a, release.a), (&b, release.b)] {
        assert_eq!(node.status().await.expect("it runs").peer_id, peer);
    }
    assert!(incarnation("a") > before.0 && incarnation("b") > before.1);
    assert!(dir.join("b.state/invites").is_file());

    let [library_a, library_b] = [&a, &b].map(|node| node.library().expect("it shares a folder"));
    has(&library_a, "tools", release.tools, "complete").await;
    has(&library_b, "tools", release.tools, "installed").await;
    // The download goes on by itself.
    has(&library_b, "big", release.big, "complete").await;
    assert!(
        fs::read(dir.join("b/big/data.bin")).expect("reads") == fs::read(dir.join("a/big/data.bin")).expect("reads")
    );

    // What was fetched then is this library's own: it may be replaced.
    fs::write(dir.join("a/tools/version.ini"), "name=tools\nversion=1.5\n").expect("writes");
    until("the new version is known", async || versions(&library_b, "tools").await.len() == 2).await;
    let job = library_b.update("tools").await.expect("begins");
    until("it is updated", async || library_b.job(job.id).await.is_ok_and(|job| job.state == "done")).await;
    assert!(dir.join("b/tools/logs").is_dir() && dir.join("b/tools/local/share/manual.txt").is_file());
    a.shutdown().await;
    b.shutdown().await;
}
