//! Tests that folders which users copy or rename are left alone.

use std::{fs, path::Path};

use banyan_node::LibraryError;
use banyan_testkit::asynchronous::eventually;

use super::nodes::{Shared, copy_tree, fetched_once, folders, package, same, select, tree};

/// Waits until the node has taken `folder` for the user's.
async fn notices(node: &Shared, folder: &str) {
    eventually("the copy is noticed", async || {
        let roots = node.library().view().await.expect("it runs").roots;
        roots[0].problems.iter().any(|note| note.starts_with(&format!("{folder}: copied or renamed"))).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_touches_a_copy_or_a_renamed_folder() {
    let [a, b] = folders();
    package(a.path(), "game", "1", 1000);
    package(a.path(), "tools", "1", 10);
    let host = Shared::start(a.path(), None).await;
    let guest = Shared::start(b.path(), Some(&host)).await;
    let (library, game) = (guest.library(), select("game"));
    guest.sees("game", "1", 1).await;
    guest.done(library.install(&game).await).await;
    fs::write(b.path().join("game/local/save"), "forty hours").expect("writes");
    copy_tree(&b.path().join("game"), &b.path().join("backup"));
    notices(&guest, "backup").await;
    let before = tree(&b.path().join("backup"));

    guest.done(library.uninstall(&game).await).await;
    assert!(matches!(library.uninstall(&game).await, Err(LibraryError::NotInstalled(_))));
    guest.done(library.purge(&game, false).await).await;
    assert!(matches!(library.remove(&game).await, Err(LibraryError::NotFound(_))));
    assert!(!b.path().join("game").exists());

    // Renamed a moment before the command, and to the name of another package.
    guest.done(library.install(&game).await).await;
    fs::rename(b.path().join("game"), b.path().join("tools")).expect("renames");
    let renamed = tree(&b.path().join("tools"));
    guest.done(library.get(&game, false).await).await;
    guest.sees("tools", "1", 1).await;
    guest.done(library.get(&select("tools"), false).await).await;
    assert!(b.path().join("game/large.bin").is_file() && b.path().join("tools (2)/large.bin").is_file());
    assert_eq!((tree(&b.path().join("backup")), tree(&b.path().join("tools"))), (before, renamed));
}

#[tokio::test(flavor = "multi_thread")]
async fn users_files_outlast_uninstall_and_remove_and_the_next_install_finds_them() {
    let [a, b] = folders();
    package(a.path(), "game", "1", 1000);
    let host = Shared::start(a.path(), None).await;
    let guest = Shared::start(b.path(), Some(&host)).await;
    let (library, game, at) = (guest.library(), select("game"), |path: &str| b.path().join("game").join(path));
    guest.sees("game", "1", 1).await;
    guest.done(library.install(&game).await).await;
    fs::create_dir(at("local/saves")).expect("makes");
    let mine = ["local/saves/slot", "notes"];
    mine.iter().for_each(|path| fs::write(at(path), "forty hours").expect("writes"));
    let are_kept = || mine.iter().all(|path| fs::read(at(path)).is_ok_and(|bytes| bytes == b"forty hours"));

    let note = guest.done(library.uninstall(&game).await).await.note;
    assert_eq!(note.as_deref(), Some("uninstalled game 1, and kept your local/saves/slot"));
    assert!(are_kept() && !at("local/large.bin").exists());
    guest.has("game", "1", Some("complete")).await;
    guest.done(library.install(&game).await).await;
    assert!(are_kept() && at("local/large.bin").is_file());

    fs::write(at("version.ini"), "version=mine").expect("writes");
    guest.done(library.remove(&game).await).await;
    assert!(are_kept() && !at("large.bin").exists() && !at("local/large.bin").exists());
    assert!(at("version.ini.old").is_file() && !at("version.ini").exists(), "what is left is no package");
    guest.has("game", "1", None).await;
    guest.done(library.get(&game, false).await).await;
    guest.done(library.install(&game).await).await;
    guest.done(library.verify(&game).await).await;
    assert!(are_kept());
    guest.done(library.purge(&game, false).await).await;
    assert!(!at("").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_of_an_authors_installed_folder_keeps_its_saves() {
    let [a] = folders();
    package(a.path(), "game", "1", 1000);
    let host = Shared::start(a.path(), None).await;
    host.has("game", "1", Some("complete")).await;
    host.done(host.library().install(&select("game")).await).await;
    fs::write(a.path().join("game/local/save"), "forty hours").expect("writes");
    copy_tree(&a.path().join("game"), &a.path().join("backup"));
    eventually("both are read", async || (host.library().view().await.ok()?.roots[0].packages == 2).then_some(()))
        .await;
    host.done(host.library().purge(&select("game"), true).await).await;
    assert!(matches!(host.library().uninstall(&select("game")).await, Err(LibraryError::NotInstalled(_))));
    assert!(!a.path().join("game/local").exists() && a.path().join("backup/local/save").is_file());
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_from_before_homes_were_recorded_are_told_from_the_original() {
    let forget = |path: &Path| fs::remove_file(path).expect("removes");
    for has_sources in [true, false] {
        let [a, b] = folders();
        let host = fetched_once(a.path(), b.path()).await;
        forget(&b.path().join("game/.banyan-home"));
        if !has_sources {
            forget(&b.path().join(".banyan/sources"));
        }
        let copies = ["backup", "game (2)"];
        copies.iter().for_each(|copy| copy_tree(&b.path().join("game"), &b.path().join(copy)));
        let before = tree(&b.path().join("backup"));
        let guest = Shared::start(b.path(), Some(&host)).await;
        notices(&guest, "game (2)").await;
        guest.has("game", "1", Some("complete")).await;
        guest.done(guest.library().remove(&select("game")).await).await;
        assert!(guest.library().remove(&select("game")).await.is_err() && !b.path().join("game").exists());
        assert!(copies.iter().all(|copy| tree(&b.path().join(copy)) == before));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_package_returns_to_the_users_files_although_its_first_choice_of_folder_is_free_again() {
    let [a, b] = folders();
    let at = |path: &str| b.path().join(path);
    package(a.path(), "game", "1", 1000);
    package(b.path(), "other", "1", 1000);
    fs::rename(at("other"), at("game")).expect("renames");
    let host = Shared::start(a.path(), None).await;
    let guest = Shared::start(b.path(), Some(&host)).await;
    guest.sees("game", "1", 1).await;
    guest.done(guest.library().get(&select("game"), false).await).await;
    fs::write(at("game (2)/save"), "mine").expect("writes");
    guest.done(guest.library().remove(&select("game")).await).await;
    fs::rename(at("game"), at("other")).expect("renames");
    copy_tree(&at("game (2)"), &at("game (1)"));

    guest.done(guest.library().get(&select("game"), false).await).await;
    assert!(same(&a.path().join("game"), &at("game (2)")));
    assert_eq!(fs::read_to_string(at("game (2)/save")).expect("reads"), "mine");
    assert!(!at("game").exists() && !at("game (1)/data").exists());
}
