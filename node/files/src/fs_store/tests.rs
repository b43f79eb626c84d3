use std::{fs, io, path::Path, sync::Arc, time::Instant};

use banyan_library::{
    manifest::Manifest,
    piece::Extent,
    scan::{self, Index},
    store::{Access, Kind, Store, StoreError, remove_tree},
    transaction::{Cancel, Library, LibraryId, Recovery},
    unpack::{Archives, Limits},
};
use banyan_system::platform::files::testing::{has_mode, set_mode, space, symlink};

use super::*;

fn store(dir: &tempfile::TempDir) -> FsStore {
    FsStore::open(dir.path()).expect("opens")
}

#[test]
fn real_disk_keeps_the_contract() {
    let dir = tempfile::tempdir().expect("temporary directory");
    banyan_library::check_store(&store(&dir));
}

#[cfg(unix)]
#[test]
fn status_batch_agrees_with_single_lookups_and_follows_no_link() {
    let dir = tempfile::tempdir().expect("temporary directory");
    for folder in ["p/a", "p/b"] {
        fs::create_dir_all(dir.path().join(folder)).expect("makes");
        fs::write(dir.path().join(folder).join("f"), folder.repeat(folder.len())).expect("writes");
    }
    set_mode(&dir.path().join("p/b/f"), 0o600);
    symlink("a", dir.path().join("p/link")).expect("links");
    let (store, paths) = (store(&dir), ["a/f", "link/f", "a/f", "a/none", "a/..", "../p/a/f", "b/f", "link", "a"]);
    let look = |path| store.status(&format!("p/{path}")).ok()?;
    assert_eq!(store.status_batch("p", &paths), paths.map(look));
    assert_eq!(paths.into_iter().filter_map(look).count(), 5);
}

#[test]
fn one_process_at_a_time_holds_a_library() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let first = store(&dir);
    assert_eq!(FsStore::open(dir.path()).expect_err("is held").kind(), io::ErrorKind::WouldBlock);
    drop(first);
    store(&dir);
}

#[test]
fn library_is_locked_by_a_file_that_network_disks_lock_too() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let open = || Library::open(store(&dir), LibraryId([1; 16]));
    let (library, _) = open().expect("opens");
    drop(library);
    // Another machine does not see the lock of the folder.
    let file = fs::File::options().write(true).open(dir.path().join(".banyan/lock")).expect("is there");
    file.lock().expect("locks");
    let outcome = open().map(|_| ()).expect_err("is held");
    assert_eq!(outcome.to_string(), "another process has it open");
    drop(file);
    open().expect("opens again");
}

#[test]
fn links_within_a_package_are_taken_for_what_they_lead_to() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let root = dir.path().canonicalize().expect("is there");
    package(&root, "1");
    let store = FsStore::open(&root).expect("opens");
    let scan = || scan::scan(&store, "p", &mut Index::default(), i128::MAX, |_| true);
    let plain = scan().expect("scans");
    let link = |to: &str| {
        let _ = fs::remove_file(root.join("p/bin/link"));
        symlink(to, root.join("p/bin/link")).expect("links");
    };
    fs::copy(root.join("p/bin/run"), root.join("p/bin/link")).expect("copies");
    let copied = scan().expect("scans");
    assert_ne!(copied.id(), plain.id());
    let absolute = root.join("p/bin/run");
    for to in ["run", "../bin/./run", "../../p/bin/run", absolute.to_str().expect("is text")] {
        link(to);
        assert_eq!(scan().expect(to).id(), copied.id(), "{to}");
        let path = banyan_library::path::PackagePath::new("bin/link").expect("valid");
        assert_eq!(scan::place(&store, "p", &path).expect(to), "p/bin/run");
    }
    fs::create_dir_all(root.join("p/more/empty")).expect("makes");
    fs::write(root.join("p/more/file"), "x").expect("writes");
    link("../more");
    let paths: Vec<_> = scan().expect("scans").files().iter().map(|file| file.path.to_string()).collect();
    let expected =
        ["bin/link/empty/.banyan-folder", "bin/link/file", "bin/run", "more/empty/.banyan-folder", "more/file"];
    assert_eq!(paths[..5], expected);
    fs::create_dir_all(root.join("p/local")).expect("makes");
    for (to, why) in [
        ("/etc/passwd", "out of the package"),
        ("../..", "out of the package"),
        ("../../q", "nowhere"),
        ("none", "nowhere"),
        ("run/x", "nowhere"),
        ("link", "to itself"),
        ("..", "a folder that it is in"),
        ("../local", "what the node keeps"),
    ] {
        link(to);
        let error = scan().expect_err(to).to_string();
        assert!(error.starts_with("p/bin/link: a link that leads ") && error.contains(why), "{to}: {error}");
    }
}

/// Version 0.1.0 accepted such names, so existing packages with them must keep their ids.
#[test]
fn names_that_only_windows_cannot_hold_stay_part_of_a_package() {
    let dir = tempfile::tempdir().expect("temporary directory");
    package(dir.path(), "1");
    for name in ["ab:c", "what?", "a*b", "<>|\"", "BANYAN~1"] {
        fs::write(dir.path().join("p").join(name), name).expect("writes");
    }
    let scan = |refused: &str| {
        fs::write(dir.path().join("p").join(refused), "x").expect("writes");
        let manifest = scan::scan(&store(&dir), "p", &mut Index::default(), i128::MAX, |_| true);
        fs::remove_file(dir.path().join("p").join(refused)).expect("removes");
        manifest
    };
    let manifest = scan("plain").expect("scans");
    assert_eq!(manifest.files().iter().filter(|file| file.path.is_foreign_to_windows()).count(), 5);
    for name in ["aux.txt", "a.", "a ", "C:x", "a\\b"] {
        let error = scan(name).expect_err(name).to_string();
        assert!(error.contains(&format!("{name:?}")), "{error}");
    }
}

#[test]
fn no_operation_follows_a_link() {
    let outside = tempfile::tempdir().expect("temporary directory");
    fs::write(outside.path().join("secret"), b"secret").expect("writes");
    let dir = tempfile::tempdir().expect("temporary directory");
    symlink(outside.path(), dir.path().join("out")).expect("links");
    symlink(outside.path().join("secret"), dir.path().join("file")).expect("links");
    let store = store(&dir);
    for access in [Access::Read, Access::Write] {
        assert!(matches!(store.open("out/secret", access), Err(StoreError::WrongKind(..))));
        assert!(matches!(store.open("file", access), Err(StoreError::WrongKind(..))));
    }
    assert!(matches!(store.open("file", Access::Create), Err(StoreError::Exists(_))));
    store.open("out/new", Access::Create).map(|_| ()).expect_err("leads out");
    store.list("out").expect_err("leads out");
    store.sync_dir("out").expect_err("leads out");
    store.create_dir("out/new").expect_err("leads out");
    store.remove_file("out/secret").expect_err("leads out");
    store.rename("out/secret", "mine").expect_err("leads out");
    store.metadata("out/secret").expect_err("leads out");
    assert_eq!(store.metadata("out").expect("looks").expect("is there").kind, Kind::Other);
    store.create_dir("d").expect("makes");
    store.rename("out", "d/out").expect("moves the link itself");
    remove_tree(&store, "d").expect("removes the link itself");
    assert_eq!(fs::read(outside.path().join("secret")).expect("is there"), b"secret");
}

#[test]
fn sparse_file_of_20_gib_takes_no_space() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let store = store(&dir);
    let file = store.open("big", Access::Create).expect("creates");
    store.set_len(&file, 20 << 30).expect("grows");
    store.write_at(&file, (20 << 30) - 1, b"x").expect("writes");
    store.sync(&file).expect("syncs");
    let big = dir.path().join("big");
    assert!(fs::metadata(&big).expect("is there").len() == 20 << 30 && space(&big) < 512_000);
}

fn package(dir: &Path, version: &str) -> Manifest {
    let from = dir.join("p");
    fs::create_dir_all(from.join("bin")).expect("makes");
    fs::write(from.join("version.ini"), format!("name=P\nversion={version}\n")).expect("writes");
    fs::write(from.join("bin/run"), version.repeat(700_000)).expect("writes");
    set_mode(&from.join("bin/run"), 0o755);
    let store = FsStore::open(dir).expect("opens");
    scan::scan(&store, "p", &mut Index::default(), i128::MAX, |_| true).expect("scans")
}

#[test]
fn package_is_fetched_resumed_installed_updated_and_removed() {
    let dir = tempfile::tempdir().expect("temporary directory");
    for version in ["1", "22"] {
        let source = tempfile::tempdir().expect("temporary directory");
        let manifest = Arc::new(package(source.path(), version));
        let from = FsStore::open(source.path()).expect("opens");
        // Each extent by a process of its own, so to speak.
        for number in 0..manifest.extent_count() {
            let (library, recovered) = Library::open(store(&dir), LibraryId([1; 16])).expect("opens");
            let is_first = number == 0;
            assert_eq!(recovered.done.is_empty(), is_first);
            let mut download = library.download("p", Arc::clone(&manifest)).expect("begins");
            assert_eq!(download.have().count(), number);
            let at = manifest.locate(Extent(number)).expect("is there");
            let path = format!("p/{}", manifest.files()[at.file].path.as_str());
            let mut bytes = vec![0; at.bytes as usize];
            let file = from.open(&path, Access::Read).expect("opens");
            assert_eq!(from.read_at(&file, at.offset, &mut bytes).expect("reads"), bytes.len());
            download.write_extent(Instant::now(), Extent(number), &bytes).expect("writes");
            download.checkpoint().expect("saves");
        }
        let (library, recovered) = Library::open(store(&dir), LibraryId([2; 16])).expect("opens");
        assert_eq!(recovered.done, [("p".to_owned(), Recovery::Download(manifest.id()))]);
        let download = library.download("p", Arc::clone(&manifest)).expect("goes on");
        let install: Option<(&dyn banyan_library::unpack::Unpacker, Limits)> = Some((&Archives, Limits::default()));
        download.commit("p", Vec::new(), install, &Cancel::default()).expect("commits");
        assert_eq!(library.owned("p").expect("looks"), Some(manifest.id()));
        assert_eq!(library.installed("p").expect("looks"), Some(manifest.id()));
        let run = dir.path().join("p/local/bin/run");
        assert_eq!(fs::read_to_string(&run).expect("is there"), version.repeat(700_000));
        assert!(has_mode(&run, 0o755));
        let again = scan::scan(library.store(), "p", &mut Index::default(), i128::MAX, |_| true).expect("scans");
        assert_eq!(again.id(), manifest.id());
    }
    let (library, recovered) = Library::open(store(&dir), LibraryId([3; 16])).expect("opens");
    assert!(recovered.done.is_empty() && recovered.failed.is_empty(), "{recovered:?}");
    library.uninstall("p").expect("uninstalls");
    assert!(!dir.path().join("p/local").exists());
    library.remove("p").expect("removes");
    let left: Vec<_> =
        fs::read_dir(dir.path()).expect("lists").map(|entry| entry.expect("lists").file_name()).collect();
    assert_eq!(left, [".banyan"]);
}
