//! Tests of which operations are allowed in which states.

use super::*;
use crate::{
    scan::{self, Index},
    unpack::{Sink, Source, UnpackError, sink::FileAttributes},
};

#[test]
fn second_operation_on_a_package_is_refused() {
    let origin = Origin::new(1);
    let disk = with_package(&origin, true);
    let library = open(&disk);
    let download = library.download("p", Arc::clone(&origin.manifest)).expect("begins");
    let busy = |result: Result<(), TransactionError>| assert!(matches!(result, Err(TransactionError::Busy { .. })));
    busy(library.download("p", Arc::clone(&origin.manifest)).map(|_| ()));
    busy(install(&library, &origin));
    busy(library.uninstall("p"));
    busy(library.remove("p"));
    busy(library.abandon("p"));
    library.download("q", Arc::clone(&origin.manifest)).expect("another package is free");
    drop(download);
    library.abandon("p").expect("is free again");
    library.uninstall("p").expect("is free again");
}

#[test]
fn cancelled_install_leaves_nothing() {
    struct Cancels(Cancel);
    impl Unpacker for Cancels {
        fn unpack(&self, _package: &dyn Source, into: &mut Sink<'_>) -> Result<(), UnpackError> {
            into.file("a/b", FileAttributes::default(), "a/b", &mut &b"content"[..])?;
            self.0.cancel();
            into.file("c", FileAttributes::default(), "c", &mut &b"content"[..]).map(|_| ())
        }
    }
    let origin = Origin::new(1);
    let disk = with_package(&origin, false);
    let library = open(&disk);
    let cancel = Cancel::default();
    let outcome = library.install("p", origin.id(), (&Cancels(cancel.clone()), Limits::default()), &cancel);
    std::assert_matches!(outcome, Err(TransactionError::Cancelled));
    assert!(disk.list(".banyan/do").expect("lists").is_empty() && library.installed("p").expect("looks").is_none());
    install(&library, &origin).expect("installs afterwards");

    let next = Origin::new(2);
    let download = fetch(&library, &next, &mut Vec::new()).expect("fetches");
    let cancel = Cancel::default();
    let outcome = download.commit("p", Vec::new(), Some((&Cancels(cancel.clone()), Limits::default())), &cancel);
    std::assert_matches!(outcome, Err(TransactionError::Cancelled));
    assert!(origin.is_in(&disk, "p") && origin.is_in(&disk, "p/local"));
    let download = library.download("p", Arc::clone(&next.manifest)).expect("goes on");
    assert!(download.have().is_full());
    download.commit("p", Vec::new(), COPY, &Cancel::default()).expect("updates afterwards");
    assert!(next.is_in(&disk, "p") && next.is_in(&disk, "p/local"));
}

#[test]
fn nothing_of_others_is_replaced_or_removed() {
    let origin = Origin::new(1);
    let not_owned = |result: Result<(), TransactionError>| {
        std::assert_matches!(result, Err(TransactionError::NotOwned(_)));
    };
    // A package that somebody has put there.
    let disk = SimStore::new();
    create_dirs(&disk, "p").expect("makes");
    write_new(&disk, "p/version.ini", b"version=1").expect("writes");
    let library = open(&disk);
    not_owned(library.remove("p"));
    not_owned(library.download("p", Arc::clone(&origin.manifest)).map(|_| ()));
    // It can be installed all the same, and that alone is removed.
    install(&library, &origin).expect("installs");
    library.uninstall("p").expect("uninstalls");
    assert_eq!(disk.list("p").expect("lists").len(), 1);
    // A folder `local` that somebody has put there.
    create_dirs(&disk, "p/local").expect("makes");
    not_owned(install(&library, &origin));
    not_owned(library.uninstall("p"));
    // The marker of another library.
    write_new(&disk, "p/local/.banyan-installed", layout::marker(LibraryId([6; 16]), origin.id()).as_bytes())
        .expect("writes");
    not_owned(library.uninstall("p"));
    // An own package with such a folder.
    let disk = with_package(&origin, false);
    create_dirs(&disk, "p/local").expect("makes");
    let library = open(&disk);
    not_owned(library.remove("p"));
    not_owned(library.download("p", Arc::clone(&Origin::new(2).manifest)).map(|_| ()));
    // What is put into a work folder stays there.
    let download = library.download("q", Arc::clone(&origin.manifest)).expect("begins");
    write_new(&disk, ".banyan/get/q/mine", b"mine").expect("writes");
    drop(download);
    library.abandon("q").expect("abandons");
    let left: Vec<_> = disk.list(".banyan/get/q").expect("lists").into_iter().map(|entry| entry.name).collect();
    assert_eq!(left, ["mine"]);
}

#[test]
fn folder_that_is_no_librarys_is_left_alone() {
    for (path, bytes) in [(".banyan/holiday.jpg", &b"x"[..]), (".banyan/owner", b"x"), (".banyan/owner.tmp", &[0; 99])]
    {
        let disk = SimStore::new();
        create_dirs(&disk, ".banyan").expect("makes");
        write_new(&disk, path, bytes).expect("writes");
        let outcome = Library::open(disk.clone(), ID);
        assert!(matches!(outcome, Err(TransactionError::NotOwned(_))), "{path}");
        assert_eq!(read_all(&disk, path, 99).expect("reads").as_deref(), Some(bytes));
    }
}

#[test]
fn library_keeps_its_number() {
    let disk = SimStore::new();
    open(&disk);
    let (library, _) = Library::open(disk, LibraryId([9; 16])).expect("opens");
    assert_eq!(library.id, ID);
}

#[test]
fn package_put_in_the_way_of_a_decision_stays() {
    let origin = Origin::new(1);
    let disk = SimStore::new();
    let library = open(&disk);
    let download = fetch(&library, &origin, &mut Vec::new()).expect("fetches");
    let work = Work::new(Area::Get, "p");
    drop(download);
    // Decided, not done; then somebody puts another package there.
    let intent = Intent { target: intent::Target::Package, old: None, new: Some(origin.id()) };
    intent::write(&disk, &work.intent(), &intent).expect("writes");
    create_dirs(&disk, "p").expect("makes");
    write_new(&disk, "p/version.ini", b"mine").expect("writes");
    let (_, recovered) = Library::open(disk.clone(), ID).expect("opens");
    assert!(matches!(recovered.failed[..], [(_, TransactionError::NotOwned(_))]), "{recovered:?}");
    assert_eq!(read_all(&disk, "p/version.ini", 99).expect("reads").as_deref(), Some(&b"mine"[..]));
    disk.rename("p", "q").expect("moves it away");
    open(&disk);
    assert!(disk.metadata("p/bin/run").expect("looks").is_some());
}

#[test]
fn bad_names_are_refused() {
    let library = open(&SimStore::new());
    for name in ["", ".", "..", ".banyan", "a/b", "/a", "CON", "a\\b", "a\0", &"x".repeat(256)] {
        assert!(matches!(library.uninstall(name), Err(TransactionError::Name(_))), "{name:?}");
        assert!(matches!(library.place(name), Err(TransactionError::Name(_))), "{name:?}");
    }
    library.place(&"x".repeat(255)).expect("a long name");
}

#[test]
fn full_disk_in_the_middle_is_told_and_the_download_goes_on() {
    let files = [("version.ini", 20), ("big", 3 << 20), ("more", 1 << 20)];
    let origin = Origin::of(files.map(|(path, len)| (path.to_owned(), vec![7; len])).into());
    let disk = SimStore::new();
    let library = open(&disk);
    library.download("p", Arc::clone(&origin.manifest)).expect("begins");
    disk.limit_space(2 << 20);
    let mut saved = Vec::new();
    let outcome = fetch(&library, &origin, &mut saved).map(|_| ());
    std::assert_matches!(outcome, Err(TransactionError::Store(StoreError::Full(_))));
    disk.limit_space(u64::MAX);
    let download = fetch(&library, &origin, &mut saved).expect("goes on");
    assert!(download.have().is_full());
    download.commit("p", Vec::new(), None, &Cancel::default()).expect("commits");
    assert!(origin.is_in(&disk, "p"));
}

#[test]
fn wrong_extent_is_never_written() {
    let origin = Origin::new(1);
    let library = open(&SimStore::new());
    let mut download = library.download("p", Arc::clone(&origin.manifest)).expect("begins");
    let mut bytes = origin.extent(Extent(0)).to_vec();
    bytes[0] ^= 1;
    let outcome = download.write_extent(Instant::now(), Extent(0), &bytes);
    assert!(matches!(outcome, Err(TransactionError::Extent(_))));
    assert!(download.have().is_empty() && download.read_extent(Extent(0)).is_err());
    assert!(matches!(download.commit("p", Vec::new(), None, &Cancel::default()), Err(TransactionError::Incomplete(4))));
}

#[test]
fn file_that_has_vanished_is_fetched_again() {
    let origin = Origin::new(1);
    let disk = SimStore::new();
    let library = open(&disk);
    let mut download = fetch(&library, &origin, &mut Vec::new()).expect("fetches");
    download.checkpoint().expect("saves");
    drop(download);
    disk.remove_file(".banyan/get/p/new/data.bin").expect("removes");
    let file = disk.open(".banyan/get/p/new/bin/run", Access::Write).expect("opens");
    disk.set_len(&file, 3).expect("cuts");
    drop(file);
    let download = library.download("p", Arc::clone(&origin.manifest)).expect("goes on");
    assert_eq!(download.have().missing().count(), 2);
    drop(download);
    fetch(&library, &origin, &mut Vec::new())
        .expect("goes on")
        .commit("p", Vec::new(), None, &Cancel::default())
        .expect("commits");
    assert!(origin.is_in(&disk, "p"));
}

#[test]
fn another_download_of_the_name_is_refused_until_abandoned() {
    let (first, second) = (Origin::new(1), Origin::new(2));
    let disk = SimStore::new();
    let library = open(&disk);
    library.download("p", Arc::clone(&first.manifest)).expect("begins");
    let outcome = library.download("p", Arc::clone(&second.manifest)).map(|_| ());
    assert!(matches!(outcome, Err(TransactionError::OtherDownload { found, .. }) if found == first.id()));
    assert_eq!(library.paused("p").expect("looks"), Some(first.manifest.id()));
    assert_eq!(library.paused_manifest("p").expect("looks").as_ref(), Some(&*first.manifest));
    library.abandon("p").expect("abandons");
    assert!(disk.list(".banyan/get").expect("lists").is_empty());
    library.download("p", Arc::clone(&second.manifest)).expect("begins");
}

#[test]
fn update_of_an_installed_version_needs_an_unpacker() {
    let disk = with_package(&Origin::new(1), true);
    let library = open(&disk);
    let download = fetch(&library, &Origin::new(2), &mut Vec::new()).expect("fetches");
    assert!(matches!(download.commit("p", Vec::new(), None, &Cancel::default()), Err(TransactionError::Installed(_))));
}

#[test]
fn package_keeps_its_id_on_a_disk_without_modes() {
    let origin = Origin::new(1);
    for without_modes in [true, false] {
        let disk = SimStore::new();
        if without_modes {
            disk.forget_modes();
        }
        let library = open(&disk);
        let download = fetch(&library, &origin, &mut Vec::new()).expect("fetches");
        download.commit("p", Vec::new(), None, &Cancel::default()).expect("commits");
        let scanned = scan::scan(&disk, "p", &mut Index::default(), 1 << 60, |_| true).expect("scans");
        assert_eq!(scanned.id(), origin.id(), "{without_modes}");
        assert_eq!(disk.metadata("p/.banyan-manifest").expect("looks").is_some(), without_modes);
    }
}

#[test]
fn empty_folders_arrive_and_are_installed() {
    let mut files: Vec<FileEntry> = Origin::new(1).manifest.files().to_vec();
    files.extend(["logs", "a/saves"].map(|folder| FileEntry::empty_folder(folder).expect("short enough")));
    let manifest = Arc::new(Manifest::new(files).expect("valid"));
    let origin = Origin { manifest: Arc::clone(&manifest), files: Origin::new(1).files };
    let disk = SimStore::new();
    let library = open(&disk);
    let download = fetch(&library, &origin, &mut Vec::new()).expect("fetches");
    download.commit("p", Vec::new(), COPY, &Cancel::default()).expect("commits");
    for folder in ["p/logs", "p/a/saves", "p/local/logs", "p/local/a/saves"] {
        assert!(disk.list(folder).expect("is there").is_empty(), "{folder}");
    }
    let scanned = scan::scan(&disk, "p", &mut Index::default(), 1 << 60, |_| true).expect("scans");
    assert_eq!(scanned.id(), manifest.id());
}

#[test]
fn library_that_cannot_be_written_is_read_and_stays_as_it_is() {
    let origin = Origin::new(1);
    let disk = with_package(&origin, true);
    disk.make_read_only();
    let before = disk.image();
    let library = open(&disk);
    assert_eq!(library.read_only(), Some("it is a test"));
    assert_eq!(library.installed("p").expect("looks"), Some(origin.id()), "the number is that of the library");
    let refused =
        |outcome: Result<(), TransactionError>| assert!(matches!(outcome, Err(TransactionError::ReadOnly(_))));
    refused(library.uninstall("p"));
    refused(library.remove("p"));
    refused(library.download("q", Arc::clone(&origin.manifest)).map(|_| ()));
    assert_eq!(disk.image(), before);
    // A new library on a full disk.
    let disk = SimStore::new();
    disk.limit_space(0);
    assert!(open(&disk).read_only().is_some_and(|reason| reason.contains("no space")));
}

#[test]
fn what_the_user_has_in_an_install_goes_on_to_the_next_version() {
    let version = |number: u8, more: &[(&str, &[u8])]| {
        let mut files = BTreeMap::from([("version.ini".to_owned(), vec![number])]);
        files.extend(more.iter().map(|(path, bytes)| ((*path).to_owned(), bytes.to_vec())));
        Origin::of(files)
    };
    let both: [(&str, &[u8]); 4] =
        [("keys.cfg", b"wasd"), ("video.cfg", b"low"), ("gone", b"old"), ("touched", b"same")];
    let disk = with_package(&version(1, &both), true);
    write(&disk, "p/local/saves/one", b"level 3");
    write(&disk, "p/local/keys.cfg", b"arrows");
    write(&disk, "p/local/video.cfg", b"high");
    write(&disk, "p/local/touched", b"same");
    // The new version has a file where the user has a folder.
    write(&disk, "p/local/mods/hats", b"red");
    let next: [(&str, &[u8]); 4] =
        [("keys.cfg", b"wasd"), ("video.cfg", b"medium"), ("mods", b"none"), ("touched", b"new")];
    let library = open(&disk);
    for _ in 0..2 {
        let download = fetch(&library, &version(2, &next), &mut Vec::new()).expect("fetches");
        download.commit("p", Vec::new(), COPY, &Cancel::default()).expect("updates");
        let here =
            |path: &str| read(&disk, &format!("p/local/{path}")).map(|bytes| String::from_utf8(bytes).expect("text"));
        let expected = [
            ("saves/one", Some("level 3")),
            ("keys.cfg", Some("arrows")),
            ("video.cfg", Some("medium")),
            ("video.cfg.old", Some("high")),
            ("gone", None),
            ("touched", Some("new")),
            ("touched.old", None),
            ("mods", Some("none")),
            ("mods.old/hats", Some("red")),
        ];
        for (path, content) in expected {
            assert_eq!(here(path).as_deref(), content, "{path}");
        }
    }
}

#[test]
fn what_an_earlier_release_has_installed_is_told_from_the_users_by_its_content() {
    let disk = with_package(&Origin::new(1), true);
    disk.remove_file("p/local/.banyan-unpacked").expect("removes");
    write(&disk, "p/local/save", b"level 3");
    let library = open(&disk);
    let next = Origin::new(2);
    fetch(&library, &next, &mut Vec::new())
        .expect("fetches")
        .commit("p", Vec::new(), COPY, &Cancel::default())
        .expect("updates");
    assert!(next.is_in(&disk, "p/local"));
    assert_eq!(read(&disk, "p/local/save").as_deref(), Some(&b"level 3"[..]));
    assert_eq!(disk.metadata("p/local/a/b/one").expect("looks"), None, "the old version has left nothing");
}

#[test]
fn failed_install_leaves_nothing_in_the_package() {
    struct Fails;
    impl Unpacker for Fails {
        fn unpack(&self, _package: &dyn Source, into: &mut Sink<'_>) -> Result<(), UnpackError> {
            into.file("half", FileAttributes::default(), "half", &mut &b"content"[..])?;
            into.dir("../out", None)
        }
    }
    let origin = Origin::new(1);
    let disk = SimStore::new();
    let library = open(&disk);
    let download = fetch(&library, &origin, &mut Vec::new()).expect("fetches");
    download
        .commit("p", Vec::new(), Some((&Fails, Limits::default())), &Cancel::default())
        .expect_err("it cannot be unpacked");
    assert_eq!(disk.metadata(".banyan/get/p/new/local").expect("looks"), None, "it takes no room");
    // As a crash leaves it.
    write(&disk, ".banyan/get/p/new/local/half", b"content");
    let download = library.download("p", Arc::clone(&origin.manifest)).expect("goes on");
    download.commit("p", Vec::new(), None, &Cancel::default()).expect("commits");
    assert_eq!(disk.metadata("p/local").expect("looks"), None);
}

#[test]
fn changed_package_is_fetched_without_what_is_the_same() {
    let (first, second) = (Origin::new(1), Origin::new(2));
    let same = || ("big".to_owned(), vec![7; 3 << 20]);
    let with_same = |origin: &Origin| Origin::of(origin.files.clone().into_iter().chain([same()]).collect());
    let (first, second) = (with_same(&first), with_same(&second));
    let disk = SimStore::new();
    let library = open(&disk);
    let mut download = fetch(&library, &first, &mut Vec::new()).expect("fetches");
    download.checkpoint().expect("saves");
    drop(download);
    library.rebase("p", &second.manifest).expect("turns over");
    let disk = disk.lose_power(crate::store::sim::Keep::None);
    let library = open(&disk);
    let download = library.download("p", Arc::clone(&second.manifest)).expect("goes on");
    assert_eq!(download.have().count(), 3, "the extents of the file that is the same");
    drop(download);
    let download = fetch(&library, &second, &mut Vec::new()).expect("fetches the rest");
    download.commit("p", Vec::new(), None, &Cancel::default()).expect("commits");
    assert!(second.is_in(&disk, "p"));
    let scanned = scan::scan(&disk, "p", &mut Index::default(), 1 << 60, |_| true).expect("scans");
    assert_eq!(scanned.id(), second.id(), "nothing of the other version is left");
}

#[test]
fn download_that_was_decided_before_is_not_begun_again() {
    let (origin, next) = (Origin::new(1), Origin::new(2));
    let disk = with_package(&origin, false);
    let library = open(&disk);
    let download = fetch(&library, &next, &mut Vec::new()).expect("fetches");
    // A file in the old version is open, as only Windows minds.
    let open = disk.open("p/data.bin", Access::Read).expect("opens");
    download.commit("p", Vec::new(), None, &Cancel::default()).expect_err("the old version is in use");
    drop(open);
    let outcome = library.download("p", Arc::clone(&next.manifest)).map(|_| ());
    std::assert_matches!(outcome, Err(TransactionError::InPlace(_)));
    assert!(next.is_in(&disk, "p"));
    library.download("p", Arc::clone(&next.manifest)).expect("begins, if it is asked for anew");
}

#[test]
fn settings_of_the_same_length_outlive_every_update() {
    let version = |number| {
        Origin::of([("keys.cfg".to_owned(), b"wasd".to_vec()), ("version.ini".to_owned(), vec![number])].into())
    };
    let disk = with_package(&version(1), true);
    write(&disk, "p/local/keys.cfg", b"esdf");
    let library = open(&disk);
    for number in 2..5 {
        let download = fetch(&library, &version(number), &mut Vec::new()).expect("fetches");
        download.commit("p", Vec::new(), COPY, &Cancel::default()).expect("updates");
        assert_eq!(read(&disk, "p/local/keys.cfg").as_deref(), Some(&b"esdf"[..]), "version {number}");
    }
}
