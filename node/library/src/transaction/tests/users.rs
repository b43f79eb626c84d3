//! Users' files in a fetched package: what an update, a repair and a crash do to them.

use std::collections::BTreeSet;

use banyan_testkit::fresh_seeds;

use super::*;
use crate::{
    scan::Index,
    store::{
        Kind, remove_tree,
        sim::{Fault, Keep, What},
        walk,
    },
};

fn version(number: u8, files: &[(&str, &str)]) -> Origin {
    let version_file = ("version.ini".to_owned(), format!("version={number}").into_bytes());
    Origin::of(
        files.iter().map(|(path, text)| ((*path).to_owned(), text.as_bytes().to_vec())).chain([version_file]).collect(),
    )
}

fn put(library: &Arc<Library<SimStore>>, origin: &Origin, installs: bool) -> Result<Report, TransactionError> {
    let install = COPY.filter(|_| installs);
    fetch(library, origin, &mut Vec::new())?.commit("p", Vec::new(), install, &Cancel::default())
}

fn audit(library: &Library<SimStore>, depth: Depth) -> Audit {
    library.audit_package("p", depth, 1 << 60, &mut |_| true).expect("audits").expect("has a receipt")
}

/// The files in `p` that are not the library's records, with their content.
fn files(disk: &SimStore) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    if disk.metadata("p").expect("looks").is_some() {
        let mut visit = |path: &str, kind| {
            if kind == Kind::File && !path.contains("/.banyan") {
                let text = String::from_utf8(read(disk, path).expect("is there")).expect("is text");
                files.insert(path[2..].to_owned(), text);
            }
            Ok(())
        };
        walk(disk, "p", &mut visit).expect("walks");
    }
    files
}

fn holds(disk: &SimStore, expected: &[(&str, &str)]) {
    let mut found = files(disk);
    found.retain(|path, _| !path.ends_with("version.ini"));
    assert_eq!(found, expected.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect());
}

#[test]
fn update_keeps_additions_and_settings_and_restores_the_rest() {
    let old = [("keys.cfg", "wasd"), ("maps.pak", "maps"), ("video.cfg", "low"), ("gone", "old"), ("bin/run", "one")];
    let disk = with_package(&version(1, &old), false);
    for (path, text) in [
        ("saves/1", "level 3"),
        ("bin/log", "started"),
        ("keys.cfg", "esdf"),
        ("video.cfg", "high"),
        ("maps.pak", "mXps"),
        ("maps.pak.old", "backup"),
        ("GONE", "old"),
    ] {
        write(&disk, &format!("p/{path}"), text.as_bytes());
    }
    create_dirs(&disk, "p/screenshots").expect("makes");
    let new = [("keys.cfg", "wasd"), ("maps.pak", "maps"), ("video.cfg", "medium"), ("bin/run", "two")];
    let report = put(&open(&disk), &version(2, &new), false).expect("updates");
    holds(
        &disk,
        &[
            ("GONE", "old"),
            ("bin/log", "started"),
            ("bin/run", "two"),
            ("keys.cfg", "esdf"),
            ("maps.pak", "maps"),
            ("maps.pak.old", "backup"),
            ("maps.pak.old2", "mXps"),
            ("saves/1", "level 3"),
            ("video.cfg", "medium"),
            ("video.cfg.old", "high"),
        ],
    );
    assert!(disk.list("p/screenshots").expect("is there").is_empty());
    assert_eq!(report.kept.to_string(), "GONE, bin/log, keys.cfg, maps.pak.old, saves/");
    assert_eq!(report.renamed.to_string(), "maps.pak.old2, video.cfg.old");
    assert_eq!(report.removed.to_string(), "gone");
}

#[test]
fn audit_names_what_differs_and_a_repair_restores_it() {
    let origin = version(1, &[("keys.cfg", "wasd"), ("maps.pak", "maps"), ("run", "one"), ("touched", "same")]);
    let disk = with_package(&origin, false);
    let library = open(&disk);
    write(&disk, "p/save", b"level 3");
    write(&disk, "p/touched", b"same");
    assert!(audit(&library, Depth::Times).is_intact());
    write(&disk, "p/keys.cfg", b"esdf");
    write(&disk, "p/maps.pak", b"ma");
    disk.remove_file("p/run").expect("removes");
    let Audit { missing, changed, edited, .. } = audit(&library, Depth::Times);
    assert_eq!([missing, changed, edited], [["run"], ["maps.pak"], ["keys.cfg"]]);
    put(&library, &origin, true).expect("mends");
    assert!(audit(&library, Depth::Content).is_intact());
    let found = files(&disk);
    assert_eq!([&found["keys.cfg.old"], &found["save"]], ["esdf", "level 3"]);
    install(&library, &origin).expect("installs again");
    assert!(!files(&disk).contains_key("local/save"), "only the package's files are installed");
}

#[test]
fn change_under_the_old_modification_time_is_found_by_content_and_kept() {
    let disk = with_package(&version(1, &[("vault", "empty")]), true);
    for path in ["p/vault", "p/local/vault"] {
        disk.write_keeping_time(path, b"coins");
    }
    let unchecked = disk.fork();
    let library = open(&disk);
    assert!(audit(&library, Depth::Times).is_intact());
    assert_eq!(audit(&library, Depth::Content).changed, ["vault"]);
    assert_eq!(audit(&library, Depth::Times).changed, ["vault"], "the finding is remembered");
    for disk in [disk, unchecked] {
        put(&open(&disk), &version(2, &[("vault", "empty")]), true).expect("updates");
        holds(
            &disk,
            &[("local/vault", "empty"), ("local/vault.old", "coins"), ("vault", "empty"), ("vault.old", "coins")],
        );
    }
}

#[test]
fn folder_without_a_receipt_is_recognised_among_users_files() {
    let mut entries = version(1, &[("a/data", "data"), ("run", "one")]).manifest.files().to_vec();
    entries.extend(["logs", "mods"].map(|folder| FileEntry::empty_folder(folder).expect("short enough")));
    let manifest = Arc::new(Manifest::new(entries).expect("valid"));
    let disk = with_package(
        &Origin { manifest: Arc::clone(&manifest), ..version(1, &[("a/data", "data"), ("run", "one")]) },
        false,
    );
    for record in ["p/.banyan-receipt", "p/.banyan-unpacked"] {
        disk.remove_file(record).expect("removes");
    }
    let fetched_ns = disk.metadata("p/.banyan-package").expect("looks").expect("is there").modified_ns;
    let rebuild = || {
        rebuild_manifest(&disk, "p", (manifest.id(), fetched_ns), &mut Index::default(), 0, |_| true).expect("reads")
    };
    for path in ["p/logs/today", "p/saves/1", "p/a/notes"] {
        write(&disk, path, b"mine");
        assert_eq!(rebuild().as_ref(), Some(&*manifest), "with {path}");
    }
    write(&disk, "p/run", b"mine");
    assert_eq!(rebuild(), None);
    // Nothing tells the old version's files from the user's then, so only those go that the new version has too.
    put(&open(&disk), &version(2, &[("a/data", "data"), ("run", "two")]), false).expect("updates");
    let mine = ["a/notes", "logs/today", "run.old", "saves/1"].map(|path| (path, "mine"));
    holds(&disk, &[&mine[..], &[("a/data", "data"), ("run", "two"), ("version.ini.old", "version=1")]].concat());
}

#[test]
fn save_made_while_the_folder_is_away_joins_the_new_version() {
    let base = with_package(&version(1, &[("run", "one")]), false);
    base.forget_exchange();
    write(&base, "p/saves/1", b"early");
    base.settle();
    let interrupted = (0..).map(|at| {
        let disk = base.fork();
        let library = open(&disk);
        disk.plan(Fault { at: disk.operations() + at, what: What::StopAfter });
        put(&library, &version(2, &[("run", "two")]), false).expect_err("the folder is away before the end");
        disk.lose_power(Keep::All)
    });
    let disk = interrupted.into_iter().find(|disk| disk.metadata("p").expect("looks").is_none()).expect("is found");
    write(&disk, "p/saves/2", b"late");
    open(&disk);
    holds(&disk, &[("run", "two"), ("saves/1", "early"), ("saves/2", "late")]);
}

#[test]
fn settings_edited_between_a_crash_and_the_restart_are_kept() {
    let base = with_package(&version(1, &[("keys.cfg", "wasd"), ("run", "one")]), false);
    write(&base, "p/keys.cfg", b"early");
    base.settle();
    let next = version(2, &[("keys.cfg", "wasd"), ("run", "two")]);
    let mut cases = 0;
    for at in 0.. {
        let disk = base.fork();
        let library = open(&disk);
        disk.plan(Fault { at: disk.operations() + at, what: What::StopAfter });
        if put(&library, &next, false).is_ok() {
            break;
        }
        let disk = disk.lose_power(Keep::All);
        if read(&disk, "p/keys.cfg").expect("is never absent") == b"wasd" {
            cases += 1;
            write(&disk, "p/keys.cfg", b"later");
            open(&disk);
            holds(&disk, &[("keys.cfg", "later"), ("keys.cfg.old", "early"), ("run", "two")]);
        }
    }
    assert!(cases > 0);
}

/// Paths that packages and users both use, so that they meet as files, folders and backups.
const PATHS: [&str; 9] = ["a", "a.old", "a/b", "a/b/c", "d/e", "d/f.cfg", "g.cfg", "G.cfg", "d"];

/// A version with files at some of the paths, most of them as in other versions.
fn draw_version(rng: &mut fastrand::Rng, number: u8) -> Origin {
    let mut files: Vec<(&str, String)> = Vec::new();
    for path in PATHS {
        let paths: Vec<PackagePath> =
            files.iter().map(|(path, _)| *path).chain([path]).map(|it| it.parse().expect("valid")).collect();
        if rng.bool() && crate::path::check_collisions(&paths).is_ok() {
            files.push((path, format!("shared {path} {}", rng.u8(..2))));
        }
    }
    version(number, &files.iter().map(|(path, text)| (*path, &**text)).collect::<Vec<_>>())
}

#[test]
fn no_byte_of_a_user_is_lost_whatever_happens() {
    for seed in fresh_seeds(25) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let mut origin = draw_version(rng, 0);
        let mut disk = with_package(&origin, rng.bool());
        if seed % 2 == 1 {
            disk.forget_exchange();
        }
        let mut written = BTreeSet::new();
        for step in 1..12 {
            // The user writes and deletes.
            for count in 0..rng.u8(..4) {
                let is_installed = disk.metadata("p/local").expect("looks").is_some();
                let path = format!(
                    "p/{}{}",
                    if is_installed && rng.bool() { "local/" } else { "" },
                    PATHS[rng.usize(..PATHS.len())]
                );
                let (before, text) = (files(&disk), format!("user {step} {count}"));
                if create_dirs(&disk, parent(&path)).is_ok() {
                    remove_tree(&disk, &path).expect("removes");
                    if rng.u8(..4) > 0 {
                        write(&disk, &path, text.as_bytes());
                        written.insert(text);
                    }
                }
                let after = files(&disk);
                written.retain(|text| !before.values().any(|it| it == text) || after.values().any(|it| it == text));
            }
            disk.settle();
            let library = open(&disk);
            let is_installed = library.installed("p").expect("looks").is_some();
            let reinstalls = rng.u8(..4) == 0 && audit(&library, Depth::Times).is_intact();
            let next = (!reinstalls && rng.bool()).then(|| draw_version(rng, step));
            let target = next.as_ref().unwrap_or(&origin);
            let run = |library: &Arc<Library<SimStore>>| match reinstalls {
                true => install(library, target),
                false => {
                    library.abandon("p")?;
                    put(library, target, is_installed).map(drop)
                }
            };
            if rng.bool() {
                let undisturbed = disk.fork();
                let first = undisturbed.operations();
                run(&open(&undisturbed)).unwrap_or_else(|error| panic!("seed {seed}, step {step}: {error}"));
                // Mostly towards the end, where files move.
                let steps = undisturbed.operations() - first;
                let at = disk.operations() + rng.u64(..steps).max(rng.u64(..steps));
                disk.plan(Fault {
                    at,
                    what: [What::StopBefore, What::StopAfter, What::Io, What::Full][rng.usize(..4)],
                });
                let _outcome = run(&library);
                disk = disk.lose_power(Keep::Random(rng.u64(..)));
            } else {
                run(&library).unwrap_or_else(|error| panic!("seed {seed}, step {step}: {error}"));
                let found = audit(&library, Depth::Content);
                assert!(!found.is_damaged(), "seed {seed}, step {step}: {found:?}");
            }
            let in_place = open(&disk).receipt("p").expect("reads").expect("has a receipt").manifest.id();
            origin = next.filter(|next| next.id() == in_place).unwrap_or(origin);
            assert_eq!(origin.id(), in_place, "seed {seed}, step {step}");
            let found: BTreeSet<String> = files(&disk).into_values().collect();
            let lost: Vec<_> = written.difference(&found).collect();
            assert!(lost.is_empty(), "seed {seed}, step {step}: {lost:?} is lost");
        }
    }
}

#[test]
fn renamed_folder_and_its_installation_are_the_users() {
    let origin = version(1, &[("run", "one")]);
    let disk = with_package(&origin, true);
    let library = open(&disk);
    disk.rename("p", "P").expect("renames");
    let before = disk.image();
    let install = library.install("P", origin.id(), (&Archives, Limits::default()), &Cancel::default()).map(drop);
    let download = library.download("P", Arc::clone(&origin.manifest)).map(drop);
    for outcome in [library.remove("P"), library.uninstall("P"), install, download] {
        std::assert_matches!(outcome, Err(TransactionError::NotOwned(_)));
    }
    assert_eq!(disk.image(), before);
    disk.rename("P", "p").expect("renames");
    library.remove("p").expect("it is the library's again");
}

#[test]
fn unchanged_file_stays_the_same_file() {
    let disk = with_package(&version(1, &[("maps", "maps"), ("run", "one")]), false);
    let inodes = || ["p/maps", "p/run"].map(|path| disk.metadata(path).expect("looks").expect("is there").inode);
    let before = inodes();
    put(&open(&disk), &version(2, &[("maps", "maps"), ("run", "two")]), false).expect("updates");
    assert!(inodes()[0] == before[0] && inodes()[1] != before[1]);
    holds(&disk, &[("maps", "maps"), ("run", "two")]);
}

#[test]
fn kept_file_that_the_user_changes_during_the_download_is_neither_cut_nor_taken() {
    let new = version(2, &[("log", "start")]);
    for renames in [false, true] {
        let disk = with_package(&version(1, &[("log", "start")]), false);
        let library = open(&disk);
        let download = fetch(&library, &new, &mut Vec::new()).expect("fetches");
        if renames {
            disk.rename("p", "kept").expect("renames");
        }
        let append = || {
            let log = disk.open(if renames { "kept/log" } else { "p/log" }, Access::Write).expect("opens");
            disk.write_at(&log, 5, b", more").expect("writes");
        };
        if !renames {
            append();
        }
        let outcome = download.commit("p", Vec::new(), None, &Cancel::default());
        std::assert_matches!(outcome, Err(TransactionError::Incomplete(1)));
        put(&library, &new, false).expect("updates");
        if renames {
            append();
            holds(&disk, &[("log", "start")]);
        } else {
            holds(&disk, &[("log", "start"), ("log.old", "start, more")]);
        }
    }
}
