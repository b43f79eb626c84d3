//! Tests that fetched packages keep their ids, and that users' files survive.

use std::{fs, path::Path};

use banyan_node::{LibraryError, Targets, views::library::JobView};
use banyan_testkit::asynchronous::eventually;

use super::nodes::{Mortal, Shared, content, fetched_once, folders, package, same, select};

fn text(path: impl AsRef<Path>) -> String {
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.as_ref().display()))
}

fn says(job: &JobView, parts: &[&str]) {
    let said = job.note.as_ref().or(job.error.as_ref().map(|error| &error.message)).expect("it says something");
    assert!(parts.iter().all(|part| said.contains(part)), "{said}");
}

fn fetched_bytes(job: &JobView) -> u64 {
    job.sources.iter().map(|source| source.bytes).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_games_are_not_offered_and_outlive_other_versions() {
    let [a, b, c] = folders();
    package(a.path(), "game", "1", 1000);
    let host = Shared::start(a.path(), None).await;
    let guest = Shared::start(b.path(), Some(&host)).await;
    let seen = guest.sees("game", "1", 1).await;
    guest.done(guest.library().get(&select("game"), false).await).await;
    fs::create_dir(b.path().join("game/saves")).expect("makes");
    fs::write(b.path().join("game/saves/1"), "forty hours").expect("writes");
    // A restart reads the folder for certain.
    guest.node.shutdown().await;
    let guest = Shared::start(b.path(), Some(&host)).await;
    guest.has("game", "1", Some("complete")).await;
    package(a.path(), "game", "2", 1000);
    guest.sees("game", "2", 1).await;
    let late = Shared::start(c.path(), Some(&host)).await;
    assert_eq!(late.sees("game", "1", 1).await.package, seen.package);
    late.done(late.library().get(&select("game@1"), false).await).await;
    assert!(!c.path().join("game/saves").exists());

    says(&guest.done(guest.library().update("game").await).await, &["game 2 in place of 1", "kept your saves/"]);
    guest.sees("game", "1", 1).await;
    says(&guest.done(guest.library().install(&select("game@1")).await).await, &["game 1 in place of 2"]);
    assert_eq!(text(b.path().join("game/saves/1")), "forty hours");
    assert!(!b.path().join("game/local/saves").exists());
    says(&guest.done(guest.library().purge(&select("game@1"), false).await).await, &["with your saves/1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_copy_is_named_not_offered_and_mended() {
    let [a, b] = folders();
    package(a.path(), "game", "1", 3 << 20);
    let host = Shared::start(a.path(), None).await;
    let guest = Mortal::accepting(b.path(), &host).await;
    let (node, game) = (&guest.shared, b.path().join("game"));
    node.sees("game", "1", 1).await;
    node.done(node.library().install(&select("game")).await).await;
    host.sees("game", "1", 1).await;
    for dir in [game.clone(), game.join("local")] {
        fs::write(dir.join("large.bin"), content(2 << 20)).expect("cuts");
        fs::write(dir.join("save"), "mine").expect("writes");
    }
    fs::remove_file(game.join("version.ini")).expect("removes");
    node.has("game", "1", Some("damaged")).await;
    host.sees("game", "1", 0).await;
    let job = node.ended(node.library().verify(&select("game")).await.expect("it begins")).await;
    says(&job, &["missing version.ini", "changed large.bin", "changed local/large.bin"]);
    assert!(matches!(node.library().push(&select("game"), &Targets::All, None).await, Err(LibraryError::Damaged(_))));

    let job = node.done(node.library().get(&select("game"), false).await).await;
    says(&job, &["mended game 1", "large.bin.old"]);
    assert_eq!(fetched_bytes(&job), 1 << 20, "the rest was on the disk");
    for dir in [game.clone(), game.join("local")] {
        assert!(same(&a.path().join("game"), &dir) && text(dir.join("save")) == "mine");
    }
    host.sees("game", "1", 1).await;

    fs::remove_file(game.join("local/data/small")).expect("removes");
    says(&node.done(node.library().install(&select("game")).await).await, &["missing local/data/small"]);
    // A push mends a copy whose damage nobody has noticed yet.
    fs::remove_file(game.join("data/small")).expect("removes");
    host.done(host.library().push(&select("game"), &Targets::All, None).await).await;
    node.done(node.library().verify(&select("game")).await).await;

    host.node.shutdown().await;
    node.sees("game", "1", 0).await;
    for dir in [game.clone(), game.join("local")] {
        fs::remove_file(dir.join("data/small")).expect("removes");
    }
    let job = node.ended(node.library().get(&select("game"), false).await.expect("it begins")).await;
    assert_eq!(job.error.map(|error| error.code).as_deref(), Some("no_source"));
    guest.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn update_comes_from_the_author_alone() {
    let [a, b, c] = folders();
    package(a.path(), "game", "1", 1000);
    let host = Shared::start(a.path(), None).await;
    let early = Shared::start(b.path(), Some(&host)).await;
    early.sees("game", "1", 1).await;
    early.done(early.library().get(&select("game"), false).await).await;
    host.node.shutdown().await;
    // This guest never meets the author of version 1.
    let late = Shared::start(c.path(), Some(&early)).await;
    late.sees("game", "1", 1).await;
    late.done(late.library().get(&select("game"), false).await).await;

    assert!(early.library().make_package(&b.path().join("game")).await.is_err(), "it is not the guest's own");
    fs::write(b.path().join("game/version.ini"), "name=game\nversion=9\n").expect("writes");
    early.has("game", "1", Some("damaged")).await;
    early.library().make_package(&b.path().join("game")).await.expect("it is the guest's own now");
    let other = late.sees("game", "9", 1).await;
    says(&late.done(late.library().update("game").await).await, &["here already", &other.package[..16]]);

    // The author comes back under another node id.
    package(a.path(), "game", "2", 1000);
    let _host = Shared::start(a.path(), Some(&early)).await;
    late.sees("game", "2", 1).await;
    late.done(late.library().update("game").await).await;
    assert!(same(&a.path().join("game"), &c.path().join("game")));
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_folder_without_a_receipt_learns_its_files_from_a_peer() {
    let [a, b] = folders();
    let host = fetched_once(a.path(), b.path()).await;
    for record in [".banyan-receipt", ".banyan-unpacked"] {
        fs::remove_file(b.path().join("game").join(record)).expect("removes");
    }
    fs::write(b.path().join("game/data/small"), "mine").expect("writes");
    let guest = Shared::start(b.path(), Some(&host)).await;
    eventually("the file is named", async || {
        let root = guest.library().view().await.expect("it runs").roots.remove(0);
        root.problems.iter().any(|problem| problem.contains("changed data/small")).then_some(())
    })
    .await;
    guest.done(guest.library().get(&select("game"), false).await).await;
    assert!(same(&a.path().join("game"), &b.path().join("game")));
    assert_eq!(text(b.path().join("game/data/small.old")), "mine");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_pieces_that_are_nowhere_on_the_disk_are_fetched() {
    let [a, b] = folders();
    package(a.path(), "game", "1", 8 << 20);
    let host = Shared::start(a.path(), None).await;
    let guest = Shared::start(b.path(), Some(&host)).await;
    guest.sees("game", "1", 1).await;
    guest.done(guest.library().get(&select("game"), false).await).await;
    let mut large = content(8 << 20);
    large[3 << 20] ^= 1;
    let version_file = "name=game\nversion=2\n";
    fs::remove_file(a.path().join("game/large.bin")).expect("removes");
    fs::write(a.path().join("game/data/renamed.bin"), &large).expect("writes");
    fs::write(a.path().join("game/version.ini"), version_file).expect("writes");
    guest.sees("game", "2", 1).await;
    let job = guest.done(guest.library().update("game").await).await;
    assert_eq!(fetched_bytes(&job), (1 << 20) + version_file.len() as u64);
    assert!(fs::read(b.path().join("game/data/renamed.bin")).expect("reads") == large);
    says(&job, &["removed the old version's large.bin"]);

    fs::create_dir(a.path().join("other")).expect("makes");
    fs::write(a.path().join("other/same.bin"), &large).expect("writes");
    host.library().make_package(&a.path().join("other")).await.expect("a folder that was just made");
    host.library().package(&select("other")).await.expect("it is listed at once");
    guest.sees("other", "1", 1).await;
    assert!(fetched_bytes(&guest.done(guest.library().get(&select("other"), false).await).await) < 100);
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn update_replaces_only_the_files_that_have_changed() {
    use std::os::unix::fs::MetadataExt;

    let [a, b] = folders();
    package(a.path(), "game", "1", 3 << 20);
    let host = Shared::start(a.path(), None).await;
    let guest = Shared::start(b.path(), Some(&host)).await;
    guest.sees("game", "1", 1).await;
    guest.done(guest.library().install(&select("game")).await).await;
    // Open files keep their inode numbers from being used again.
    let paths = ["large.bin", "local/large.bin", "data/small"].map(|path| b.path().join("game").join(path));
    let before = paths.each_ref().map(|path| fs::File::open(path).expect("opens"));
    fs::write(a.path().join("game/data/small"), "2").expect("writes");
    fs::write(a.path().join("game/version.ini"), "name=game\nversion=2\n").expect("writes");
    guest.sees("game", "2", 1).await;
    guest.done(guest.library().update("game").await).await;
    let stays = |at: usize| before[at].metadata().expect("looks").ino() == paths[at].metadata().expect("looks").ino();
    assert_eq!([0, 1, 2].map(stays), [true, true, false]);
    guest.done(guest.library().verify(&select("game")).await).await;
}
