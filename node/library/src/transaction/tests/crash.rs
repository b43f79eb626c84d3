//! Every operation is stopped before and after each of its steps on the disk, the power is lost with
//! any part of what was not synced, and recovery is stopped in the same way.

use std::{cell::RefCell, collections::BTreeSet};

use super::*;
use crate::store::{
    create_dirs,
    sim::{Fault, Keep, What},
    write_new,
};

/// A file that the user has saved in the installation.
const SAVE: &str = "p/local/saves/1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    Open,
    Download,
    Install,
    Reinstall,
    Update,
    Uninstall,
    Remove,
    /// The same two with a saved game, and the download that finds it again.
    UninstallPlayed,
    RemovePlayed,
    DownloadPlayed,
}

/// The package version on disk, and the installed version.
type State = (Option<u64>, Option<u64>);

struct World {
    case: Case,
    origins: [Origin; 2],
    base: SimStore,
    can_exchange: bool,
    before: State,
    after: State,
    /// The cached result of recovery for each disk image.
    recovered: RefCell<BTreeMap<[u8; 32], (State, bool)>>,
    /// Disk images that were already tested with crashes during recovery and with a resumed download.
    tried: RefCell<BTreeSet<([u8; 32], Option<usize>)>>,
}

impl World {
    fn new(case: Case, can_exchange: bool) -> Self {
        let origins = [Origin::new(1), Origin::new(2)];
        let played = |disk: SimStore| {
            create_dirs(&disk, "p/local/saves").expect("makes");
            write_new(&disk, SAVE, b"7").expect("writes");
            disk.settle();
            disk
        };
        let (base, before, after) = match case {
            Case::Open => (SimStore::new(), (None, None), (None, None)),
            Case::Download => (SimStore::new(), (None, None), (Some(1), None)),
            Case::Install => (with_package(&origins[0], false), (Some(1), None), (Some(1), Some(1))),
            Case::Reinstall => (played(with_package(&origins[0], true)), (Some(1), Some(1)), (Some(1), Some(1))),
            Case::Update => (played(with_package(&origins[0], true)), (Some(1), Some(1)), (Some(2), Some(2))),
            Case::Uninstall => (with_package(&origins[0], true), (Some(1), Some(1)), (Some(1), None)),
            Case::Remove => (with_package(&origins[0], true), (Some(1), Some(1)), (None, None)),
            Case::UninstallPlayed => (played(with_package(&origins[0], true)), (Some(1), Some(1)), (Some(1), None)),
            Case::RemovePlayed => (played(with_package(&origins[0], true)), (Some(1), Some(1)), (None, None)),
            Case::DownloadPlayed => {
                let disk = played(with_package(&origins[0], true));
                open(&disk).remove("p").expect("removes");
                disk.settle();
                (disk, (None, None), (Some(1), Some(1)))
            }
        };
        if !can_exchange {
            base.forget_exchange();
        }
        Self {
            case,
            origins,
            base,
            can_exchange,
            before,
            after,
            recovered: RefCell::default(),
            tried: RefCell::default(),
        }
    }

    /// The source package of the download.
    fn origin(&self) -> &Origin {
        &self.origins[usize::from(self.case == Case::Update)]
    }

    fn run(&self, disk: &SimStore, saved: &mut Vec<Extent>) -> Result<(), TransactionError> {
        let (library, recovered) = Library::open(disk.clone(), ID)?;
        if let Some((_, error)) = recovered.failed.into_iter().next() {
            return Err(error);
        }
        match self.case {
            Case::Open => Ok(()),
            Case::Download => {
                fetch(&library, self.origin(), saved)?.commit("p", Vec::new(), None, &Cancel::default()).map(drop)
            }
            Case::Update | Case::DownloadPlayed => {
                fetch(&library, self.origin(), saved)?.commit("p", Vec::new(), COPY, &Cancel::default()).map(drop)
            }
            Case::Install | Case::Reinstall => install(&library, self.origin()),
            Case::Uninstall | Case::UninstallPlayed => library.uninstall("p"),
            Case::Remove | Case::RemovePlayed => library.remove("p"),
        }
    }

    /// The state that a reader sees. Panics if it is inconsistent.
    fn look(&self, disk: &SimStore) -> State {
        // Without recovery, as one that runs beside the operation.
        let disk = disk.fork();
        let library = Library {
            store: disk.clone(),
            id: ID,

            read_only: None,
            claims: Mutex::default(),
            audits: Mutex::default(),
        };
        if self.can_exchange && matches!(self.case, Case::Reinstall | Case::Update) {
            assert!(read(&disk, "p/local/bin/run").is_some(), "the installation is absent");
        }
        let version = |dir: &str, owned: Option<PackageId>| {
            let index = self.origins.iter().position(|origin| Some(origin.id()) == owned).expect("has a marker");
            assert!(self.origins[index].is_in(&disk, dir), "{dir} is torn");
            index as u64 + 1
        };
        let Some(place) = library.place("p").expect("looks") else { return (None, None) };
        let in_place = version(&place, layout::read_marker(&disk, ID, &place, PACKAGE_MARKER).expect("looks"));
        let installed = library.installed_place("p").expect("looks").map(|local| {
            version(&local, layout::read_marker(&disk, ID, &local, layout::INSTALLED_MARKER).expect("looks"))
        });
        (Some(in_place), installed)
    }

    fn is_allowed(&self, state: State) -> bool {
        state == self.before || state == self.after
    }

    /// Runs recovery and checks that the result is complete and clean. Returns whether a download can be resumed.
    fn recover(&self, disk: &SimStore, context: &dyn std::fmt::Debug) -> (State, bool) {
        let image = disk.image();
        if let Some(known) = self.recovered.borrow().get(&image) {
            return *known;
        }
        let library = open(disk);
        let state = self.look(disk);
        assert!(self.is_allowed(state), "{context:?}: {state:?}");
        let paused = library.paused("p").expect("looks").is_some();
        let left = |dir| disk.list(dir).map(|entries| entries.len()).unwrap_or_default();
        assert_eq!((left(".banyan/get"), left(".banyan/do")), (usize::from(paused), 0), "{context:?}");
        let is_played = read_all(&self.base, SAVE, 9).expect("reads").is_some();
        let expected = 1 + usize::from(state.0.is_some() || is_played);
        assert_eq!(left(""), expected, "{context:?}: {:?}", disk.list(""));
        if is_played {
            assert_eq!(read(disk, "p/local/bin/run").is_some(), state.1.is_some(), "{context:?}");
            let save = read_all(disk, SAVE, 9).expect("reads");
            assert_eq!(save.as_deref(), Some(&b"7"[..]), "{context:?}: what the user has saved is lost");
        }
        self.recovered.borrow_mut().insert(image, (state, paused));
        (state, paused)
    }

    /// Crash at every step, and at every step of the recovery. Returns how many crashes that were.
    fn crash_everywhere(&self) -> u64 {
        let undisturbed = self.base.fork();
        self.run(&undisturbed, &mut Vec::new()).expect("works undisturbed");
        assert_eq!(self.look(&undisturbed), self.after);
        let mut points = 0;
        for at in 0.. {
            let mut ran_through = false;
            for what in [What::StopBefore, What::StopAfter] {
                let disk = self.base.fork();
                let first = disk.operations();
                disk.plan(Fault { at: first + at, what });
                let mut saved = Vec::new();
                let done = self.run(&disk, &mut saved).is_ok();
                ran_through |= done;
                let live = self.look(&disk);
                assert!(self.is_allowed(live) && (!done || live == self.after), "{at} {what:?}: {live:?}");
                let random = [Keep::Random(at)];
                for keep in [Keep::None, Keep::All, Keep::Content, Keep::Names].into_iter().chain(random) {
                    let context = (self.case, at, what, keep);
                    points += 1;
                    let after = disk.lose_power(keep);
                    assert!(self.is_allowed(self.look(&after)), "{context:?}: before the recovery");
                    // The other choices lead to images that are like these.
                    if what == What::StopAfter && matches!(keep, Keep::None | Keep::All | Keep::Random(_)) {
                        points += self.crash_recovery(&after, &context);
                    }
                    let (state, paused) = self.recover(&after, &context);
                    assert!(!done || state == self.after, "{context:?}: {state:?}");
                    if paused {
                        self.go_on(&after, &saved, &context);
                    } else if matches!(self.case, Case::Download | Case::Update | Case::DownloadPlayed)
                        && state == self.before
                    {
                        assert!(saved.is_empty(), "{context:?}: the download is lost");
                    }
                }
            }
            if ran_through {
                return points;
            }
        }
        unreachable!("every operation ends");
    }

    /// Recovery leads to the same state, wherever it is interrupted.
    fn crash_recovery(&self, disk: &SimStore, context: &dyn std::fmt::Debug) -> u64 {
        if !self.tried.borrow_mut().insert((disk.image(), None)) {
            return 0;
        }
        let whole = disk.fork();
        let expected = self.recover(&whole, context);
        assert_eq!(self.recover(&whole, context), expected, "{context:?}: a second recovery");
        let mut points = 0;
        for at in 0.. {
            let interrupted = disk.fork();
            let first = interrupted.operations();
            interrupted.plan(Fault { at: first + at, what: What::StopAfter });
            let opened = Library::open(interrupted.clone(), ID);
            assert!(self.is_allowed(self.look(&interrupted)), "{context:?}: within the recovery, {at}");
            for keep in [Keep::None, Keep::All, Keep::Random(at)] {
                points += 1;
                let context = (context, at, keep);
                assert_eq!(self.recover(&interrupted.lose_power(keep), &context), expected, "{context:?}");
            }
            if opened.is_ok_and(|(_, recovered)| recovered.failed.is_empty()) && interrupted.operations() <= first + at
            {
                return points;
            }
        }
        unreachable!("recovery ends");
    }

    /// Resumes a download from its journal, and checks that it completes.
    fn go_on(&self, disk: &SimStore, saved: &[Extent], context: &dyn std::fmt::Debug) {
        if !self.tried.borrow_mut().insert((disk.image(), Some(saved.len()))) {
            return;
        }
        let library = open(disk);
        let download = library.download("p", Arc::clone(&self.origin().manifest)).expect("goes on");
        for extent in saved {
            assert!(download.have().contains(*extent), "{context:?}: {extent:?} is lost");
        }
        for extent in download.have().iter() {
            assert_eq!(download.read_extent(extent).expect("reads"), self.origin().extent(extent), "{context:?}");
        }
        drop(download);
        let durable = disk.lose_power(Keep::None);
        self.run(disk, &mut Vec::new()).expect("ends well");
        assert_eq!(self.look(disk), self.after, "{context:?}");
        // Opening it has not spoilt what was durable, either.
        self.run(&durable, &mut Vec::new()).expect("ends well");
        assert_eq!(self.look(&durable), self.after, "{context:?}");
    }

    /// Fails each disk operation in turn, then either retries or cuts the power.
    fn fail_everywhere(&self) -> u64 {
        let mut points = 0;
        for at in 0.. {
            let mut ran_through = false;
            for what in [What::Full, What::Io] {
                let context = (self.case, at, what);
                points += 1;
                let disk = self.base.fork();
                let first = disk.operations();
                disk.plan(Fault { at: first + at, what });
                let mut saved = Vec::new();
                let outcome = self.run(&disk, &mut saved);
                ran_through |= disk.operations() <= first + at;
                let state = self.look(&disk);
                assert!(self.is_allowed(state), "{context:?}: {state:?}");
                assert!(outcome.is_err() || state == self.after, "{context:?}: {state:?}");
                for keep in [Keep::None, Keep::All, Keep::Random(at)] {
                    let after = disk.lose_power(keep);
                    let (recovered, paused) = self.recover(&after, &context);
                    assert!(outcome.is_err() || recovered == self.after, "{context:?} {keep:?}: {recovered:?}");
                    if paused {
                        self.go_on(&after, &saved, &context);
                    }
                }
                if outcome.is_err() {
                    self.try_again(&disk, &context);
                }
            }
            if ran_through {
                return points;
            }
        }
        unreachable!("every operation ends");
    }

    fn try_again(&self, disk: &SimStore, context: &dyn std::fmt::Debug) {
        match self.run(disk, &mut Vec::new()) {
            Ok(()) => {}
            // The first attempt was decided, and is finished now.
            Err(TransactionError::NotInstalled(_)) if matches!(self.case, Case::Uninstall | Case::UninstallPlayed) => {}
            Err(TransactionError::NoPackage(_)) if matches!(self.case, Case::Remove | Case::RemovePlayed) => {}
            Err(error) => panic!("{context:?}: {error}"),
        }
        assert_eq!(self.look(disk), self.after, "{context:?}: not even at the second attempt");
        let (state, _) = self.recover(&disk.lose_power(Keep::None), context);
        assert_eq!(state, self.after, "{context:?}: not durable at the second attempt");
    }
}

fn check(case: Case, points_min: u64) {
    check_world(&World::new(case, true), points_min);
}

fn check_world(world: &World, points_min: u64) {
    let case = world.case;
    let (crashes, failures) = (world.crash_everywhere(), world.fail_everywhere());
    println!("{case:?}: {crashes} crashes, {failures} failures");
    assert!(crashes > points_min && failures > 10, "{case:?}: only {crashes} crashes, {failures} failures");
}

#[test]
fn opening_a_library_outlives_every_crash() {
    check(Case::Open, 100);
}

#[test]
fn download_and_commit_outlive_every_crash() {
    check(Case::Download, 1000);
}

#[test]
fn install_outlives_every_crash() {
    check(Case::Install, 1000);
}

#[test]
fn install_over_another_outlives_every_crash() {
    check(Case::Reinstall, 1000);
}

#[test]
fn update_keeps_the_old_version_through_every_crash() {
    check(Case::Update, 1000);
}

#[test]
fn install_over_another_outlives_every_crash_on_a_disk_without_exchange() {
    check_world(&World::new(Case::Reinstall, false), 1000);
}

#[test]
fn update_outlives_every_crash_on_a_disk_without_exchange() {
    check_world(&World::new(Case::Update, false), 1000);
}

#[test]
fn uninstall_outlives_every_crash() {
    check(Case::Uninstall, 1000);
}

#[test]
fn removal_outlives_every_crash() {
    check(Case::Remove, 1000);
}

#[test]
fn uninstall_keeps_a_saved_game_through_every_crash() {
    check(Case::UninstallPlayed, 1000);
}

#[test]
fn removal_keeps_a_saved_game_through_every_crash() {
    check(Case::RemovePlayed, 1000);
}

#[test]
fn download_finds_a_kept_game_through_every_crash() {
    check(Case::DownloadPlayed, 1000);
}
