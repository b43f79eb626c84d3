use std::fs;

use banyan_system::platform::files::testing::symlink;

use super::*;

#[test]
fn package_that_cannot_be_read_for_a_while_keeps_its_hashes() {
    let dir = tempfile::tempdir().expect("a folder");
    let game = dir.path().join("game");
    fs::create_dir(&game).expect("makes");
    for (file, content) in [("data", "content"), ("version.ini", "version=1")] {
        fs::write(game.join(file), content).expect("writes");
        // Old enough to be remembered by size and time.
        let old = SystemTime::now() - std::time::Duration::from_hours(1);
        let file = fs::File::options().write(true).open(game.join(file)).expect("opens");
        file.set_modified(old).expect("sets the time");
    }
    let (root, _) = Root::open(dir.path()).expect("opens");
    let hashes = || root.turn.blocking_lock().index.len();
    root.scan(&|| false).expect("is not interrupted");
    assert_eq!((hashes(), root.problems().len()), (2, 0));
    symlink("/nowhere", game.join("link")).expect("links");
    root.scan(&|| false).expect("is not interrupted");
    assert_eq!((hashes(), root.problems().len()), (2, 1));
    fs::remove_dir_all(&game).expect("removes");
    root.scan(&|| false).expect("is not interrupted");
    assert_eq!((hashes(), root.problems().len()), (0, 0));
}

#[test]
fn folder_counts_as_being_read_until_its_first_scan_has_ended() {
    let dir = tempfile::tempdir().expect("a folder");
    let (root, _) = Root::open(dir.path()).expect("opens");
    assert!(root.scanning.load(Ordering::Relaxed));
    root.scan(&|| false).expect("is not interrupted");
    assert!(!root.scanning.load(Ordering::Relaxed));
}

/// A root with the folder `dir`, which is a package of this title.
fn with(dir: &Path, folder: &str, title: &str) -> Arc<Root> {
    fs::create_dir_all(dir.join(folder)).expect("makes");
    fs::write(dir.join(folder).join(VERSION_FILE), format!("name={title}\nversion=1\n")).expect("writes");
    let (root, _) = Root::open(dir).expect("opens");
    root.scan(&|| false).expect("is not interrupted");
    root
}

#[test]
fn titles_with_one_folder_name_do_not_replace_each_other() {
    let dir = tempfile::tempdir().expect("a folder");
    let root = with(dir.path(), "A_B", "A:B");
    assert_eq!(root.folder_for_title("A:B", None), "A_B");
    assert_eq!(root.folder_for_title("A?B", None), "A_B (2)");
    assert_eq!(root.folder_for_title("C", None), "C");
    let params = DownloadParams {
        package: PackageId([1; 32]),
        name: "C?".to_owned(),
        version: "1".to_owned(),
        install: false,
        held_by: None,
        had_by: Vec::new(),
        authors: Vec::new(),
        sender: None,
        pushed_by: None,
        withdrawn_s: None,
    };
    root.save_params("C_", Some(params)).expect("writes");
    assert_eq!([root.folder_for_title("C?", None), root.folder_for_title("C:", None)], ["C_", "C_ (2)"]);
}

#[test]
fn own_folder_that_is_called_local_is_named() {
    let dir = tempfile::tempdir().expect("a folder");
    fs::create_dir_all(dir.path().join("site/local")).expect("makes");
    let root = with(dir.path(), "site", "site");
    assert!(!root.packages()["site"].installed);
    assert!(root.problems().iter().any(|problem| problem.contains("shared without its folder local")));
}

#[cfg(unix)]
#[test]
fn users_file_whose_name_is_no_text_is_kept() {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

    use banyan_library::{
        transaction::Cancel,
        unpack::{Archives, Limits},
    };
    let dir = tempfile::tempdir().expect("a folder");
    let root = with(dir.path(), "p", "p");
    let (_, local) = root.packages().iter().next().map(|(name, local)| (name.clone(), local.clone())).expect("one");
    let install = || root.library.install("p", local.package(), (&Archives, Limits::default()), &Cancel::default());
    install().expect("installs");
    let odd = dir.path().join("p/local").join(OsStr::from_bytes(b"caf\xe9"));
    // Some disks have no such names.
    if fs::write(&odd, "x").is_err() {
        return;
    }
    install().expect("installs");
    assert!(odd.is_file());
    root.library.uninstall("p").expect("uninstalls");
}

/// Makes the changes that are pending due, and reads them.
fn read_changes(root: &Root) -> Vec<String> {
    let due = root.state().changes.poll_due(std::time::Instant::now() + changes::QUIET_UNMARKED);
    due.iter().for_each(|(folder, due)| {
        root.read_folder(&mut root.turn.blocking_lock(), folder, *due, &|| true).expect("is not interrupted")
    });
    due.into_iter().map(|(folder, _)| folder).collect()
}

#[test]
fn change_is_read_in_its_own_folder_and_not_at_all_in_local() {
    let dir = tempfile::tempdir().expect("a folder");
    drop(with(dir.path(), "other", "other"));
    let root = with(dir.path(), "game", "game");
    for path in ["game/local/autosave", "game/local", "game/.banyan-unpacked", ".banyan/index"] {
        root.on_change(&root.path.join(path), true);
    }
    assert!(read_changes(&root).is_empty());
    for folder in ["game", "other"] {
        fs::write(root.path.join(folder).join(VERSION_FILE), "version=2").expect("writes");
    }
    root.on_change(&root.path.join("game").join(VERSION_FILE), true);
    assert_eq!(read_changes(&root), ["game"]);
    let versions: Vec<String> = root.packages().values().map(|local| local.title.version.clone()).collect();
    assert_eq!(versions, ["2", "1"]);
}

#[test]
fn folder_is_not_listed_while_it_grows_but_while_a_program_logs_in_it() {
    let dir = tempfile::tempdir().expect("a folder");
    let root = with(dir.path(), "other", "other");
    let game = root.path.join("game");
    fs::create_dir(&game).expect("makes");
    fs::write(game.join(VERSION_FILE), "version=1").expect("writes");
    let is_listed_after = |file: &str, text: &str| {
        fs::write(game.join(file), text).expect("writes");
        root.read_folder(&mut root.turn.blocking_lock(), "game", ScanReason::Busy, &|| true)
            .expect("is not interrupted");
        root.packages().contains_key("game")
    };
    assert!(!is_listed_after("1.pak", "one") && !is_listed_after("2.pak", "two") && !is_listed_after("log", "a"));
    assert!(root.problems().iter().any(|problem| problem.contains("being written")));
    assert!(is_listed_after("log", "ab"));
}
