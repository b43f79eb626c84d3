//! Updates of received folders: what they remove and keep, also after a crash.

use std::collections::BTreeSet;

use super::*;
use crate::{
    attributes::Attributes,
    changes::{Changes, Removal, Terms},
    link_list::{LINK_LIST, Link, LinkList},
    options::TransferOptions,
    store::sim::{Fault, Keep, What},
    transaction::received::{Effects, FolderLocation, HashCache, InnerFolders, old_name},
    version_file::Title,
};

/// A transfer from words: `path=content`, or a path that is its own content.
fn transfer(words: &[&str]) -> Origin {
    transfer_by("abcdefgh", words)
}

/// The same from the node whose id ends in `sender`.
fn transfer_by(sender: &str, words: &[&str]) -> Origin {
    let version_file = format!("name=p\nversion=sent-by-{sender}\n").into_bytes();
    let files = words.iter().map(|word| word.split_once('=').unwrap_or((word, word)));
    let files = files.map(|(path, content)| (path.to_owned(), content.as_bytes().to_vec()));
    Origin::of(files.chain([("version.ini".to_owned(), version_file)]).collect())
}

/// Pushes `origin` from the source with the number `source`. Paths that fail count as a failure of the disk.
fn send(
    library: &Arc<Library<SimStore>>,
    origin: &Origin,
    removal: Removal,
    source: u64,
) -> Result<Changes, TransactionError> {
    Ok(send_with(library, origin, (removal, source), TransferOptions::default())?.changes)
}

/// As [`send`], with `wishes`. Also checks that the forecast names the same old copies.
fn send_with(
    library: &Arc<Library<SimStore>>,
    origin: &Origin,
    (removal, source): (Removal, u64),
    options: TransferOptions,
) -> Result<Effects, TransactionError> {
    send_part(library, origin, (removal, source), options, None)
}

/// As [`send_with`]. With `deferred` it goes as on a full disk: the removals come first, and these files do not come yet.
fn send_part(
    library: &Arc<Library<SimStore>>,
    origin: &Origin,
    (removal, source): (Removal, u64),
    options: TransferOptions,
    deferred: Option<&[&str]>,
) -> Result<Effects, TransactionError> {
    let manifest = Arc::clone(&origin.manifest);
    let attributes = Attributes::of_transfer(manifest.files().iter().map(|_| None), std::iter::empty(), true);
    let attributes = attributes.with_terms(Terms { removal, source, serial: 0 }).into_pushed().with_options(options);
    let location = FolderLocation { top: "p".to_owned(), inner: String::new() };
    let earlier = library.received_folders()?.pop().map_or_else(|| library.former_received("p"), |it| Ok(Some(it)))?;
    let (inner, mut survey) = (InnerFolders::new(), HashCache::default());
    let at = (&location, earlier.as_ref(), &inner);
    let title = Title::read(&origin.files["version.ini"], "version.ini").ok();
    let receipt = Receipt { manifest: Arc::clone(&manifest), title, authors: Vec::new(), attributes: Some(attributes) };
    let mut unfetched = library.find_present_files(at, &receipt, &mut survey, &mut |_| true)?;
    if let Some(deferred) = deferred {
        let update = library.plan(at, (&receipt, Default::default()), (&mut survey, None), &mut |_| true)?;
        library.remove_in_advance(update, &unfetched)?;
        let files = 0..manifest.files().len();
        unfetched.deferred = files.filter(|file| deferred.contains(&manifest.files()[*file].path.as_str())).collect();
    }
    library.rebase("w", &manifest)?;
    let mut download = library.download_for_received("w", manifest, (&location, &unfetched))?;
    for extent in download.have().missing().collect::<Vec<_>>() {
        download.write_extent(Instant::now(), extent, origin.extent(extent))?;
    }
    let made = download.seal()?;
    let update = library.plan(at, (&receipt, made), (&mut survey, Some(&unfetched)), &mut |_| true)?;
    let (foretold, _) = library.forecast(&update)?;
    let effects = download.commit_update(update)?.effects;
    if effects.faults != Listing::default() {
        return Err(TransactionError::Broken);
    }
    assert_eq!(foretold.set_aside, effects.set_aside);
    Ok(effects)
}

fn holds(disk: &SimStore, paths: &[&str]) -> Vec<bool> {
    paths.iter().map(|path| disk.metadata(&format!("p/{path}")).expect("looks").is_some()).collect()
}

/// The files below `dir`, as `path=content`.
fn files(disk: &SimStore, dir: &str) -> String {
    let mut all = Vec::new();
    let mut visit = |path: &str, kind| {
        if kind == crate::store::Kind::File {
            all.push(format!("{}={}", &path[dir.len() + 1..], String::from_utf8_lossy(&read(disk, path).expect("is"))));
        }
        Ok(())
    };
    crate::store::walk(disk, dir, &mut visit).expect("walks");
    all.join(" ")
}

#[test]
fn leftovers_stay_until_they_are_deleted_and_users_files_stay_for_good() {
    let disk = SimStore::new();
    let library = open(&disk);
    let send = |paths: &[&str], removal, source| send(&library, &transfer(paths), removal, source).expect("works");
    send(&["a", "d/b", "d/c", "e/f"], Removal::Never, 1);
    write(&disk, "p/d/mine", b"mine");
    assert_eq!(send(&[], Removal::Never, 1), Changes { kept: 4, ..Changes::default() });
    assert_eq!(send(&["a", "x"], Removal::Never, 2), Changes { added: 1, kept: 3, ..Changes::default() });
    assert_eq!(holds(&disk, &["a", "a.old", "d/b", "d/c", "e/f"]), [true, false, true, true, true]);
    write(&disk, "p/d/c", b"d/C");
    assert_eq!(send(&["x"], Removal::Allowed, 1).removed, 3);
    assert_eq!(holds(&disk, &["a", "d/b", "e", "d/c", "d/mine", "x"]), [false, false, false, true, true, true]);
}

/// Stops `next` at every operation, cuts the power in several ways, and expects the files `before` or `after`.
fn crash_everywhere(base: &SimStore, (next, removal): (&Origin, Removal), after: &str) {
    base.settle();
    let before = files(base, "p");
    for at in 0.. {
        let disk = base.fork();
        let library = open(&disk);
        disk.plan(Fault { at: disk.operations() + at, what: What::StopAfter });
        let is_done = send(&library, next, removal, 1).is_ok();
        for keep in [Keep::None, Keep::All, Keep::Names, Keep::Random(at), Keep::Random(!at)] {
            let disk = disk.lose_power(keep);
            let library = open(&disk);
            let is_new =
                library.received_folders().expect("reads").iter().any(|it| it.receipt.manifest == next.manifest);
            assert_eq!(files(&disk, "p"), if is_new { after } else { &before }, "{removal:?} {at} {keep:?}");
            assert!(is_new || !is_done, "{removal:?} {at} {keep:?}");
        }
        if is_done {
            break;
        }
    }
}

#[test]
fn crash_at_any_step_removes_exactly_what_the_commit_would() {
    let base = SimStore::new();
    for (paths, removal) in [(&["left/over=1", "a=2"][..], Removal::Allowed), (&["a=2", "d/b=3"], Removal::Never)] {
        send(&open(&base), &transfer(paths), removal, 1).expect("works");
    }
    write(&base, "p/mine", b"4");
    for (removal, after) in
        [(Removal::Never, "a=2 d/b=3 left/over=1 mine=4 new=5"), (Removal::Allowed, "a=2 mine=4 new=5")]
    {
        crash_everywhere(&base, (&transfer(&["a=2", "new=5"]), removal), after);
    }
}

#[test]
fn crash_at_any_step_of_changes_of_kind_loses_no_edit() {
    let base = SimStore::new();
    let first = transfer(&["edited=1", "file=2", "dir/a=3", "used/a=4", "same=5", "newer=6"]);
    send(&open(&base), &first, Removal::Allowed, 1).expect("works");
    write(&base, "p/edited", b"mine");
    write(&base, "p/used/mine", b"mine");
    let next = transfer(&["edited=1", "file/deep/a=7", "dir=8", "used=9", "same=5", "newer=0"]);
    let after = "dir=8 edited=1 edited.old=mine file/deep/a=7 newer=0 same=5 used=9 used.old/mine=mine";
    crash_everywhere(&base, (&next, Removal::Allowed), after);
}

#[test]
fn crash_at_any_step_leaves_a_former_received_a_package_or_plain_files() {
    let base = with_package(&transfer(&["a=1", "b=2", "c=3"]), false);
    write(&base, "p/mine", b"4");
    crash_everywhere(&base, (&transfer(&["a=1", "b=5"]), Removal::Allowed), "a=1 b=5 mine=4");
}

#[test]
fn edits_in_a_former_received_are_seen_and_kept_as_old_copies() {
    let base = with_package(&transfer(&["a=1", "b=2"]), false);
    base.write_keeping_time("p/a", b"x");
    let version_file = "name=p\nversion=sent-by-abcdefgh\n; mine";
    write(&base, "p/version.ini", version_file.as_bytes());
    let after = format!("a=1 a.old=x b=5 version.ini.old={version_file}");
    let next = transfer(&["a=1", "b=5"]);
    crash_everywhere(&base, (&next, Removal::Allowed), &after);
    let sent = send_with(&open(&base), &next, (Removal::Allowed, 1), TransferOptions::default()).expect("works");
    let mut named = Listing::default();
    named.extend(["version.ini.old".to_owned(), "a.old".to_owned()]);
    assert_eq!(sent.set_aside, named);
}

#[test]
fn files_leave_the_subfolder_of_a_former_received_only_if_asked_and_excluded_ones_stay() {
    let disk = with_package(&transfer(&["p/a=1", "p/b=2", "p/local/db=3"]), false);
    let library = open(&disk);
    let next = transfer(&["a=1", "b=2"]);
    let options = TransferOptions {
        name: "p".to_owned(),
        excludes: vec!["/local".to_owned()].try_into().expect("valid"),
        ..TransferOptions::default()
    };
    let keeping = disk.fork();
    send_with(&open(&keeping), &next, (Removal::Never, 1), options.clone()).expect("works");
    assert_eq!(files(&keeping, "p"), "a=1 b=2 p/a=1 p/b=2 p/local/db=3");
    send_with(&library, &next, (Removal::Allowed, 1), options).expect("works");
    assert_eq!(files(&disk, "p"), "a=1 b=2 p/local/db=3");
}

#[test]
fn a_folder_that_an_excluded_file_has_kept_goes_with_that_file() {
    let disk = SimStore::new();
    let library = open(&disk);
    let options = |excludes: Vec<String>| TransferOptions {
        name: "p".to_owned(),
        excludes: excludes.try_into().expect("valid"),
        ..TransferOptions::default()
    };
    send_with(&library, &transfer(&["a=1", "src/a.c=2", "src/a.o=3"]), (Removal::Allowed, 1), options(vec![]))
        .expect("works");
    send_with(&library, &transfer(&["a=2"]), (Removal::Allowed, 1), options(vec!["*.o".to_owned()])).expect("works");
    assert_eq!(files(&disk, "p"), "a=2 src/a.o=3");
    send_with(&library, &transfer(&["a=3"]), (Removal::Allowed, 1), options(vec![])).expect("works");
    assert_eq!(holds(&disk, &["a", "src"]), [true, false]);
}

#[test]
fn work_between_a_crash_and_the_restart_is_kept() {
    let base = SimStore::new();
    send(&open(&base), &transfer(&["a=1", "b=2", "c=3"]), Removal::Allowed, 1).expect("works");
    let next = transfer(&["a=4", "b=2"]);
    for at in 0.. {
        let disk = base.fork();
        let library = open(&disk);
        disk.plan(Fault { at: disk.operations() + at, what: What::StopAfter });
        let is_done = send(&library, &next, Removal::Allowed, 1).is_ok();
        let disk = disk.lose_power(Keep::All);
        ["p/a", "p/c"].iter().for_each(|path| write(&disk, path, b"x"));
        send(&open(&disk), &next, Removal::Allowed, 1).expect("works");
        assert_eq!(files(&disk, "p"), "a=4 a.old=x b=2 c=x", "{at}");
        if is_done {
            break;
        }
    }
}

#[test]
fn changes_that_leave_size_and_date_as_they_were_are_neither_replaced_nor_removed() {
    let disk = SimStore::new();
    // Without ctimes, only the content tells of them.
    disk.forget_modes();
    let library = open(&disk);
    send(&library, &transfer(&["a=1", "b=2"]), Removal::Allowed, 1).expect("works");
    for path in ["p/a", "p/b"] {
        disk.write_keeping_time(path, b"x");
    }
    send(&library, &transfer(&["a=3"]), Removal::Allowed, 1).expect("works");
    assert_eq!(files(&disk, "p"), "a=3 a.old=x b=x");
}

#[test]
fn change_that_keeps_size_and_date_is_restored_also_if_it_follows_a_crash() {
    let base = SimStore::new();
    let first = transfer(&["changed=1", "lost=2", "same=3"]);
    send(&open(&base), &first, Removal::Allowed, 1).expect("works");
    let next = transfer(&["changed=4", "same=3"]);
    for at in 0.. {
        let disk = base.fork();
        let library = open(&disk);
        disk.plan(Fault { at: disk.operations() + at, what: What::StopAfter });
        let is_done = send(&library, &next, Removal::Allowed, 1).is_ok();
        let disk = disk.lose_power(Keep::All);
        let mut lost = "";
        if holds(&disk, &["lost"]) == [true] {
            disk.write_keeping_time("p/lost", b"x");
            lost = " lost=x";
        }
        disk.write_keeping_time("p/changed", b"x");
        disk.write_keeping_time("p/same", b"x");
        send(&open(&disk), &next, Removal::Allowed, 1).expect("works");
        assert_eq!(files(&disk, "p"), format!("changed=4 changed.old=x{lost} same=3 same.old=x"), "{at}");
        if is_done {
            break;
        }
    }
}

#[test]
fn file_has_one_old_copy_beside_it_and_no_crash_loses_the_others() {
    let base = SimStore::new();
    let origin = transfer(&["d/a=sent"]);
    for number in 1..=12 {
        send(&open(&base), &origin, Removal::Allowed, 1).expect("works");
        write(&base, "p/d/a", number.to_string().as_bytes());
        if ![2, 12].contains(&number) {
            continue;
        }
        after_every_crash(&base, &|library| send(library, &origin, Removal::Allowed, 1).is_ok(), &|disk| {
            send(&open(disk), &origin, Removal::Allowed, 1).expect("works");
            assert_eq!(files(disk, "p"), "d/a=sent d/a.old=1");
            for copy in 2..=number {
                assert_eq!(read(disk, &old_name(".banyan/old/p/d/a", copy)), Some(copy.to_string().into_bytes()));
            }
        });
    }
}

/// Stops `act`, which says whether it has succeeded, at every operation. Cuts the power in several ways, and calls `check`.
fn after_every_crash(base: &SimStore, act: &dyn Fn(&Arc<Library<SimStore>>) -> bool, check: &dyn Fn(&SimStore)) {
    base.settle();
    for at in 0.. {
        let disk = base.fork();
        let library = open(&disk);
        disk.plan(Fault { at: disk.operations() + at, what: What::StopAfter });
        let is_done = act(&library);
        for keep in [Keep::None, Keep::All, Keep::Random(at)] {
            check(&disk.lose_power(keep));
        }
        if is_done {
            break;
        }
    }
}

#[test]
fn files_that_move_or_swap_names_are_renamed_through_any_crash() {
    let base = SimStore::new();
    let first = transfer(&["a=1", "b=2", "c=3", "d=4", "edited=5"]);
    send(&open(&base), &first, Removal::Allowed, 1).expect("works");
    write(&base, "p/edited", b"mine");
    let next = transfer(&["a=2", "b=1", "deep/c=3", "d/d=4", "e=5"]);
    crash_everywhere(&base, (&next, Removal::Allowed), "a=2 b=1 d/d=4 deep/c=3 e=5 edited=mine");

    let inodes =
        |disk: &SimStore, paths: [&str; 4]| paths.map(|it| disk.metadata(it).expect("looks").expect("is there").inode);
    let before = inodes(&base, ["p/a", "p/b", "p/c", "p/d"]);
    let keeping = base.fork();
    send(&open(&base), &next, Removal::Allowed, 1).expect("works");
    assert_eq!(inodes(&base, ["p/b", "p/a", "p/deep/c", "p/d/d"]), before);
    // A file that also stays where it was must not become one with the new one.
    send(&open(&keeping), &next, Removal::Never, 1).expect("works");
    let [kept, new, kept_aside, new_within] = inodes(&keeping, ["p/c", "p/deep/c", "p/d.old", "p/d/d"]);
    assert!(kept != new && kept_aside != new_within);
}

#[test]
fn crash_between_removals_and_instalments_loses_nothing_of_the_users() {
    let base = SimStore::new();
    let first = transfer(&["a=1", "b=2", "lost=3", "edited=4", "kind/x=5", "kind/moves=6", "same=7"]);
    send(&open(&base), &first, Removal::Allowed, 1).expect("works");
    write(&base, "p/edited", b"mine");
    write(&base, "p/b", b"mine too");
    let next = transfer(&["a=8", "b=9", "kind=0", "moved=6", "same=7"]);
    let part = |library: &Arc<Library<SimStore>>| {
        send_part(library, &next, (Removal::Allowed, 1), TransferOptions::default(), Some(&["b", "kind"])).is_ok()
    };
    after_every_crash(&base, &part, &|disk| {
        send(&open(disk), &next, Removal::Allowed, 1).expect("works");
        assert_eq!(files(disk, "p"), "a=8 b=9 b.old=mine too edited=mine kind=0 moved=6 same=7");
    });
    assert!(part(&open(&base)));
    assert_eq!(files(&base, "p"), "a=8 b=mine too edited=mine moved=6 same=7");
}

#[test]
fn damaged_record_and_id_are_set_aside() {
    let disk = SimStore::new();
    send(&open(&disk), &transfer(&["a=1"]), Removal::Allowed, 1).expect("works");
    let record = format!(".banyan/sent/{}", disk.list(".banyan/sent").expect("lists")[0].name);
    for path in [&record, ".banyan/owner", ".banyan/lock"] {
        write(&disk, path, b"x");
    }
    assert!(open(&disk).received_folders().expect("reads").is_empty());
    assert!([".banyan/sent.damaged", ".banyan/owner.damaged"].iter().all(|it| read(&disk, it) == Some(b"x".to_vec())));
    assert_eq!(files(&disk, "p"), "a=1");
}

#[test]
fn links_of_a_transfer_outlive_every_crash_and_never_pass_for_the_users() {
    let with_links = |links: Vec<(&str, Link)>| {
        let list = LinkList(links.into_iter().map(|(path, link)| (path.to_owned(), link)).collect());
        let mut files = transfer(&["data"]).files;
        files.insert(LINK_LIST.to_owned(), list.encode());
        Origin::of(files)
    };
    let data = || Link::Hard("data".parse().expect("valid"));
    let base = SimStore::new();
    let first = with_links(vec![("aux", Link::Folder), ("aux/a", data()), ("nul", data())]);
    send(&open(&base), &first, Removal::Allowed, 1).expect("works");
    let second = with_links(vec![("con", Link::Folder), ("con/b", data()), ("nul", data())]);
    crash_everywhere(&base, (&second, Removal::Allowed), "con/b=data data=data nul=data");
    // A link replaces no file, and the simulated disk has no symbolic links.
    for unfit in [("data", Link::Folder), ("data/below", Link::Folder), ("a", Link::Symbolic("b".to_owned()))] {
        assert!(send(&open(&base.fork()), &with_links(vec![unfit]), Removal::Allowed, 1).is_err());
    }
}

#[test]
fn transfer_removes_what_anybody_has_sent_and_its_source_lacks_only_if_it_may() {
    const PATHS: [&str; 6] = ["a", "b", "d/a", "d/b", "d/e/a", "f/a"];
    for seed in banyan_testkit::seeds(0..100) {
        let (mut rng, disk) = (fastrand::Rng::with_seed(seed), SimStore::new());
        let mut model: BTreeSet<&str> = BTreeSet::new();
        for round in 0..12 {
            let sender = ["ann", "bob", "eve"][rng.usize(..3)];
            let removal = if rng.u8(..3) == 0 { Removal::Allowed } else { Removal::Never };
            let source: Vec<&str> = PATHS.into_iter().filter(|_| rng.bool()).collect();
            // Each round opens the library anew, as a restart does.
            send(&open(&disk), &transfer_by(sender, &source), removal, 1).expect("works");
            if removal == Removal::Allowed {
                model.clear();
            }
            model.extend(source);
            assert_eq!(holds(&disk, &PATHS), PATHS.map(|path| model.contains(path)), "seed {seed}, round {round}");
        }
    }
}

#[test]
fn leftover_is_neither_moved_nor_removed_through_any_crash() {
    let base = SimStore::new();
    for origin in [transfer_by("bob", &["d/model=1", "way=2"]), transfer(&["a=3", "d/lost=6"])] {
        send(&open(&base), &origin, Removal::Never, 1).expect("works");
    }
    let next = transfer(&["a=3", "copy=1", "way/x=7"]);
    crash_everywhere(&base, (&next, Removal::Never), "a=3 copy=1 d/lost=6 d/model=1 way/x=7 way.old=2");
}

#[test]
fn exact_copy_leaves_only_the_source_and_the_excluded_through_any_crash() {
    let base = SimStore::new();
    send(&open(&base), &transfer(&["a=1", "lost/b=2", "edited=3"]), Removal::Allowed, 1).expect("works");
    for path in ["a", "lost/cache/b", "edited", "file/x", "folder", "own/keep.log", "own/x"] {
        write(&base, &format!("p/{path}"), b"mine");
    }
    let next = transfer(&["a=1", "file=4", "folder/x=5"]);
    let options = TransferOptions {
        exact: true,
        excludes: vec!["*.log".to_owned()].try_into().expect("valid"),
        ..TransferOptions::default()
    };
    let act =
        |library: &Arc<Library<SimStore>>| send_with(library, &next, (Removal::Allowed, 1), options.clone()).is_ok();
    let before = files(&base, "p");
    after_every_crash(&base, &act, &|disk| {
        let is_new = open(disk).received_folders().expect("reads")[0].receipt.manifest == next.manifest;
        assert_eq!(files(disk, "p"), if is_new { "a=1 file=4 folder/x=5 own/keep.log=mine" } else { &before });
    });
}

#[test]
fn pointer_file_changes_last_and_what_it_named_stays_until_then() {
    let base = SimStore::new();
    let first = transfer(&["a=r1", "b=1", "r1/x=2", "r1/y=3", "r1/z=4"]);
    send(&open(&base), &first, Removal::Allowed, 1).expect("works");
    let next = transfer(&["a=r2", "b=5", "r2/x=6", "r2/y=7"]);
    let is_usable = |disk: &SimStore| match &read(disk, "p/a").expect("is there")[..] {
        b"r1" => assert_eq!(holds(disk, &["r1/x", "r1/y", "r1/z"]), [true; 3]),
        _ => assert!(files(disk, "p").contains("b=5") && files(disk, "p").ends_with("r2/x=6 r2/y=7")),
    };
    after_every_crash(&base, &|library| send(library, &next, Removal::Allowed, 1).is_ok(), &is_usable);
    send_part(&open(&base), &next, (Removal::Allowed, 1), TransferOptions::default(), Some(&["a", "b"]))
        .expect("works");
    assert_eq!(files(&base, "p"), "a=r1 b=1 r1/x=2 r1/y=3 r1/z=4 r2/x=6 r2/y=7");
}

#[test]
fn postponed_removals_wait_for_the_next_transfer_that_may_remove() {
    let disk = SimStore::new();
    let library = open(&disk);
    send(&library, &transfer(&["a", "b", "c"]), Removal::Allowed, 1).expect("works");
    let (next, unread) =
        (transfer(&["x", "y"]), TransferOptions { skipped: vec!["z".to_owned()], ..TransferOptions::default() });
    send_with(&library, &next, (Removal::Allowed, 1), unread).expect("works");
    for (removal, removed) in [(Removal::Never, 0), (Removal::Allowed, 3)] {
        assert_eq!(send(&library, &next, removal, 1).expect("works").removed, removed);
    }
}
