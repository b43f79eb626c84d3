//! Tests with folders as users really have them.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
};

use banyan_node::LibraryError;
use banyan_testkit::asynchronous::eventually;

use super::nodes::{Mortal, Shared, folders, package, same, select};

#[tokio::test(flavor = "multi_thread")]
async fn folder_arrives_as_it_is() {
    let [a, b] = folders();
    let game = a.path().join("game");
    fs::create_dir_all(game.join("saves/old")).expect("makes folders");
    fs::create_dir_all(game.join("bin")).expect("makes folders");
    fs::write(game.join("bin/what?"), "run").expect("writes");
    symlink("what?", game.join("bin/run")).expect("links");
    let version_file: Vec<u8> =
        "\u{feff}name=Größe\r\nversion=1\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(game.join("Version.ini"), version_file).expect("writes");
    let source = Shared::start(a.path(), None).await;
    let target = Shared::start(b.path(), Some(&source)).await;
    let seen = target.sees("Größe", "1", 1).await;
    target.done(target.library().install(&select("Größe")).await).await;
    for folder in ["Größe", "Größe/local"].map(|folder| b.path().join(folder)) {
        assert!(fs::read_dir(folder.join("saves/old")).expect("is there").next().is_none());
        assert_eq!(fs::read(folder.join("bin/run")).expect("reads"), b"run");
    }
    target.done(target.library().verify(&select(&seen.package)).await).await;
    let root = source.library().view().await.expect("it runs").roots.remove(0);
    assert!(matches!(&root.problems[..], [one] if one.contains("bin/what?")), "{root:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_that_change_under_the_same_version_come_with_an_update() {
    let [a, b, c] = folders();
    package(a.path(), "tool", "1", 1_000_000);
    let source = Shared::start(a.path(), None).await;
    let old = Shared::start(b.path(), Some(&source)).await;
    let new = Shared::start(c.path(), Some(&source)).await;
    let before = old.sees("tool", "1", 1).await;
    old.done(old.library().get(&select("tool"), false).await).await;
    fs::write(a.path().join("tool/data/small"), "corrected").expect("writes");
    let after = eventually("both are known", async || {
        let titles = new.library().view().await.expect("it runs").titles;
        let [one, other] = &titles.first()?.versions[..] else { return None };
        Some(if one.package == before.package { other.package.clone() } else { one.package.clone() })
    })
    .await;
    assert!(matches!(new.library().get(&select("tool"), false).await, Err(LibraryError::Ambiguous { .. })));
    new.done(new.library().get(&select(&after), false).await).await;

    // Another has files of before: nothing says that they are newer.
    let job = new.done(new.library().update("tool").await).await;
    let note = job.note.expect("it says so");
    assert!(note.contains("under the same version") && note.contains(&before.package[..16]), "{note}");
    // Who has sent what is here has something else now.
    eventually("the change is known", async || {
        let titles = old.library().view().await.expect("it runs").titles;
        titles
            .first()?
            .versions
            .iter()
            .any(|version| version.package == after && version.peers.len() == 2)
            .then_some(())
    })
    .await;
    let job = old.done(old.library().update("tool").await).await;
    assert_eq!((job.package, job.note), (Some(after), None));
    for folder in [b.path(), c.path()] {
        assert!(same(&a.path().join("tool"), &folder.join("tool")));
    }
    let job = old.done(old.library().update("tool").await).await;
    assert_eq!(job.note.as_deref(), Some("tool 1 is here already"));
}

#[tokio::test(flavor = "multi_thread")]
async fn download_that_nobody_waits_for_makes_way_for_another_version() {
    let [a, b] = folders();
    package(a.path(), "set", "1", 32 << 20);
    let source = Shared::start(a.path(), None).await;
    source.pause_after(16);
    let target = Mortal::start(b.path(), Some(&source)).await;
    target.shared.sees("set", "1", 1).await;
    let job = target.shared.library().get(&select("set"), false).await.expect("it begins");
    target.shared.fetched(&job, 1).await;
    target.kill().await;
    source.resume();
    assert!(b.path().join(".banyan/get/set").is_dir());
    fs::remove_file(b.path().join(".banyan/wanted")).expect("removes");
    package(a.path(), "set", "2", 1_000_000);
    let target = Shared::start(b.path(), Some(&source)).await;
    target.sees("set", "2", 1).await;
    target.done(target.library().get(&select("set@2"), false).await).await;
    assert!(same(&a.path().join("set"), &b.path().join("set")));
}

#[cfg(target_os = "linux")]
#[test]
fn folder_that_can_only_be_read_is_shared_and_nothing_is_fetched_into_it() {
    use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

    // Modes bind even root in a thread without capabilities, and in the threads that this one starts.
    let test = std::thread::spawn(|| {
        let held = capabilities(None).expect("they can be read");
        set_capabilities(None, CapabilitySets { effective: CapabilitySet::empty(), ..held })
            .expect("they can be dropped");
        tokio::runtime::Runtime::new().expect("it starts").block_on(share_a_read_only_folder());
    });
    test.join().expect("the test passes");
}

#[cfg(target_os = "linux")]
async fn share_a_read_only_folder() {
    let [a, b, c] = folders();
    package(a.path(), "mine", "1", 1000);
    package(b.path(), "other", "1", 1000);
    let mode = |mode| fs::set_permissions(a.path(), fs::Permissions::from_mode(mode)).expect("sets the mode");
    mode(0o555);
    let reader = Shared::start(a.path(), None).await;
    let writer = Shared::start(b.path(), Some(&reader)).await;
    writer.sees("mine", "1", 1).await;
    writer.done(writer.library().get(&select("mine"), false).await).await;
    reader.sees("other", "1", 1).await;
    let job = reader.ended(reader.library().get(&select("other"), false).await.expect("it begins")).await;
    assert_eq!(job.error.map(|error| error.code), Some("bad_root".to_owned()));
    reader.library().add_root(c.path()).await.expect("it is shared");
    reader.done(reader.library().get(&select("other"), false).await).await;
    assert!(same(&b.path().join("other"), &c.path().join("other")));
    let roots = reader.library().view().await.expect("it runs").roots;
    assert_eq!(roots.iter().map(|root| root.read_only.is_some()).collect::<Vec<_>>(), [true, false]);
    assert!(!a.path().join(".banyan").exists());
    mode(0o755);
}

#[tokio::test(flavor = "multi_thread")]
async fn dates_and_private_modes_arrive_also_through_a_guest() {
    let [a, b, c] = folders();
    package(a.path(), "app", "1", 1000);
    let date = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000);
    fs::File::open(a.path().join("app/large.bin")).and_then(|file| file.set_modified(date)).expect("sets the time");
    for (path, mode) in [("app/large.bin", 0o600), ("app/data", 0o700)] {
        fs::set_permissions(a.path().join(path), fs::Permissions::from_mode(mode)).expect("sets the mode");
    }
    let host = Shared::start(a.path(), None).await;
    let early = Shared::start(b.path(), Some(&host)).await;
    early.sees("app", "1", 1).await;
    early.done(early.library().get(&select("app"), false).await).await;
    host.node.shutdown().await;
    let late = Shared::start(c.path(), Some(&early)).await;
    late.sees("app", "1", 1).await;
    late.done(late.library().install(&select("app")).await).await;
    for dir in [b.path().join("app"), c.path().join("app"), c.path().join("app/local")] {
        let [file, folder] = ["large.bin", "data"].map(|path| fs::metadata(dir.join(path)).expect("is there"));
        assert_eq!([&file, &folder].map(|it| it.permissions().mode() & 0o777), [0o600, 0o700], "{}", dir.display());
        assert_eq!(file.modified().expect("has a time"), date, "{}", dir.display());
    }
    late.done(late.library().verify(&select("app")).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn author_is_told_what_guests_cannot_unpack() {
    let [a] = folders();
    package(a.path(), "game", "1", 1000);
    fs::write(a.path().join("game/game.zip"), "no archive").expect("writes");
    let host = Shared::start(a.path(), None).await;
    let problems = async || host.library().view().await.expect("it runs").roots.remove(0).problems;
    let is_told = |problem: &String| problem.contains("guests cannot install it: game.zip");
    eventually("it is told", async || problems().await.iter().any(is_told).then_some(())).await;
    fs::write(a.path().join("game/version.ini"), "version=2\nunpack=none\n").expect("writes");
    host.has("game", "2", Some("complete")).await;
    eventually("all is well", async || problems().await.is_empty().then_some(())).await;
}
