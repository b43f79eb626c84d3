use banyan_system::problems::Problems;

use super::{entry::VERSION_FILE, *};

/// A fragment of 100 bytes.
fn fragment() -> Vec<u8> {
    [&b"\0\0\0\x08moof\0\0\0\x5cmdat"[..], &[7; 84]].concat()
}

fn track() -> TrackName {
    TrackName::new("cam/1").expect("a name")
}

fn record(archive: &mut Archive, second: u64) -> PathBuf {
    record_of(archive, track().as_str(), second, 1)
}

/// Makes a recording of the track `name` with so many `fragments`, and returns its file.
fn record_of(archive: &mut Archive, name: &str, second: u64, fragments: usize) -> PathBuf {
    let track = TrackName::new(name).expect("a name");
    archive.begin(&track, 1, second, 1, None).expect("it begins");
    archive.write(&track, &fragment().repeat(fragments)).and_then(|()| archive.end(&track)).expect("it is written");
    archive.entries.back().expect("it is listed").file()
}

#[test]
fn track_that_takes_the_most_room_makes_room() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 1000).expect("it opens");
    // The files of this track are named like those of the camera.
    let lessons = [0, 1].map(|second| record_of(&mut archive, "cam-1", second, 1));
    let camera: Vec<PathBuf> = (2..30).map(|second| record(&mut archive, second)).collect();
    assert!(lessons.iter().all(|file| file.exists()) && !camera[19].exists() && camera[20].exists());
    for second in 30..60 {
        record_of(&mut archive, "cam-1", second, 1);
    }
    assert!((4..=5).contains(&camera.iter().filter(|file| file.exists()).count()));
}

#[test]
fn last_recording_of_a_track_goes_only_beyond_its_share_and_with_a_warning() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 1000).expect("it opens");
    let lesson = record_of(&mut archive, "room", 0, 8);
    for second in 1..10 {
        record(&mut archive, second);
    }
    assert!(lesson.exists() && archive.take_warning().is_none());
    record_of(&mut archive, track().as_str(), 10, 3);
    assert!(!lesson.exists() && archive.take_warning().is_some_and(|warning| warning.contains(LAST_DELETED)));
}

#[test]
fn full_disk_leaves_other_tracks_a_recording() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 10_000).expect("it opens");
    let lessons = [0, 1].map(|second| record_of(&mut archive, "room", second, 3));
    let camera = record(&mut archive, 2);
    assert!(archive.with_disk_space::<()>(&track(), |_| Err(io::ErrorKind::StorageFull.into())).is_err());
    assert!(!camera.exists() && !lessons[0].exists() && lessons[1].exists());
}

#[test]
fn quota_deletes_only_what_this_node_wrote_and_nobody_touched() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (library, open) =
        (folder.path().join("library"), |library| Archive::open(library, folder.path(), 500).expect("it opens"));
    let foreign = library.join("cam-1_1970-01-01_00-00-00Z/cam-1_1970-01-01_00-00-00Z.mp4");
    fs::create_dir_all(foreign.parent().expect("it has one"))
        .and_then(|()| fs::write(&foreign, fragment()))
        .expect("it is made");
    let mut archive = open(&library);
    let [plain, edited, renamed, annotated, retitled] = [0, 1, 2, 3, 4].map(|second| record(&mut archive, second));
    fs::write(&edited, "cut").expect("it is written");
    fs::rename(renamed.parent().expect("it has one"), library.join("keep")).expect("it is renamed");
    fs::write(annotated.with_file_name("notes"), "mine").expect("it is written");
    fs::write(retitled.with_file_name(VERSION_FILE), "name=lesson\nversion=1\n").expect("it is written");
    let mut archive = open(&library);
    let mut later: Vec<PathBuf> = (10..13).map(|second| record(&mut archive, second)).collect();
    assert!(plain.exists(), "what is changed or absent takes no room");
    later.extend((13..16).map(|second| record(&mut archive, second)));
    assert!(!plain.parent().expect("it has one").exists() && !annotated.exists() && !later[0].exists());
    let kept = [foreign, edited, library.join("keep/version.ini"), annotated.with_file_name("notes"), retitled];
    assert!(kept.iter().chain(&later[1..]).all(|path| path.exists()));
}

#[test]
fn quota_warns_when_it_deletes_a_recording_that_is_younger_than_one_file() {
    for (length, warns) in [(Duration::ZERO, false), (Duration::from_hours(1), true)] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut archive = Archive::open(folder.path(), folder.path(), 200).expect("it opens");
        archive.plan(1, length);
        let files = [0, 1, 2].map(|second| record(&mut archive, second));
        assert!(!files[0].exists());
        assert_eq!(archive.take_warning().is_some_and(|warning| warning.ends_with(RECENT_DELETED)), warns);
    }
}

#[test]
fn file_that_a_user_has_repaired_after_a_crash_is_left_alone() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 500).expect("it opens");
    archive.begin(&track(), 1, 0, 1, None).and_then(|_| archive.write(&track(), &fragment())).expect("it is written");
    let (file, repaired) = (archive.entries[0].file(), b"\0\0\0\x09mdat7\0\0\0\x08moov");
    drop(archive);
    fs::write(&file, repaired).expect("it is written");
    assert!(Archive::open(folder.path(), folder.path(), 500).expect("it opens").entries.is_empty());
    assert_eq!(fs::read(&file).expect("it is there"), repaired);
}

#[test]
fn file_that_a_crash_cut_anywhere_is_completed_at_a_whole_fragment() {
    for (length, whole) in
        [(0, None), (99, None), (100, Some(100)), (104, Some(100)), (199, Some(100)), (200, Some(200))]
    {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut archive = Archive::open(folder.path(), folder.path(), 500).expect("it opens");
        archive
            .begin(&track(), 1, 0, 1, None)
            .and_then(|_| archive.write(&track(), &fragment().repeat(2)[..length]))
            .expect("it is written");
        let file = archive.entries[0].file();
        drop(archive);
        Archive::open(folder.path(), folder.path(), 500).expect("it opens");
        assert_eq!(fs::metadata(&file).ok().map(|file| file.len()), whole);
        assert_eq!(file.with_file_name(VERSION_FILE).exists(), whole.is_some());
    }
}

#[test]
fn disk_that_is_away_costs_neither_the_ledger_nor_the_quota() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [library, away] = ["library", "away"].map(|name| folder.path().join(name));
    let mut archive = Archive::open(&library, folder.path(), 300).expect("it opens");
    let early = [0, 1].map(|second| record(&mut archive, second));
    archive.begin(&track(), 1, 2, 1, None).and_then(|_| archive.write(&track(), &fragment())).expect("it is written");
    let interrupted = archive.entries[2].file();
    fs::rename(&library, &away).expect("it is moved");
    assert!(archive.write(&track(), &fragment()).is_err() && archive.end(&track()).is_err());
    assert!(archive.begin(&track(), 1, 3, 1, None).is_err_and(|error| error.to_string().contains("is away")));
    // A start meanwhile finds an empty folder.
    let mut archive = Archive::open(&library, folder.path(), 300).expect("it opens");
    fs::remove_dir(&library).and_then(|()| fs::rename(&away, &library)).expect("it is back");
    record(&mut archive, 4);
    assert_eq!(early.map(|file| file.exists()), [false, true]);
    assert!(interrupted.with_file_name(VERSION_FILE).exists());
}

#[test]
fn bare_mount_point_stops_a_running_archive_and_is_told_at_a_start() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(&folder.path().join("disk"), folder.path(), 300).expect("it opens");
    let file = record(&mut archive, 0);
    archive.mount = canonical(&archive.folder).expect("it is there");
    archive.entries[0].mount = Some(archive.mount.clone());
    archive.save();
    fs::remove_file(file).expect("it is there");
    let mut restarted = Archive::open(&archive.folder, folder.path(), 300).expect("it opens");
    assert!(restarted.take_warning().is_some_and(|warning| warning.contains("nothing is mounted")));
    assert!(
        archive.begin(&track(), 1, 0, 1, None).is_err_and(|error| error.to_string().contains("nothing is mounted"))
    );
}

#[test]
fn full_disk_costs_the_oldest_recordings_as_long_as_that_helps() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 1000).expect("it opens");
    let files = [0, 1, 2, 3, 4].map(|second| record(&mut archive, second));
    let full = || Err(io::Error::from(io::ErrorKind::StorageFull));
    archive.with_disk_space(&track(), |_| if files[1].exists() { full() } else { Ok(()) }).expect("there is room");
    assert_eq!(files.each_ref().map(|file| file.exists()), [false, false, true, true, true]);
    assert!(archive.take_warning().is_some_and(|warning| warning.contains("full")));
    archive.futile_bytes = FUTILE_BYTES_MAX - 1;
    assert!(
        archive.with_disk_space(&track(), |_| full()).is_err()
            && archive.with_disk_space(&track(), |_| full()).is_err()
    );
    assert_eq!(files.map(|file| file.exists()), [false, false, false, true, true]);
}

#[test]
fn file_that_a_full_disk_has_ended_makes_room_only_for_another_publication() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 1000).expect("it opens");
    archive.plan(1, Duration::from_hours(1));
    archive.begin(&track(), 1, 0, 1, None).and_then(|_| archive.write(&track(), &fragment())).expect("it is written");
    let lesson = archive.entries[0].file();
    archive.open.get_mut(&track()).expect("it is open").file = File::open(&lesson).expect("it opens for reading");
    assert!(archive.write(&track(), &fragment()).is_err());
    for (epoch, is_kept) in [(1, true), (2, false)] {
        archive.end(&track()).and_then(|()| archive.begin(&track(), epoch, epoch, 1, None)).expect("it begins");
        assert!(archive.with_disk_space::<()>(&track(), |_| Err(io::ErrorKind::StorageFull.into())).is_err());
        assert_eq!(lesson.exists(), is_kept);
    }
}

#[test]
fn files_leave_room_on_a_disk_that_is_smaller_than_the_quota() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let open = |quota_bytes| Archive::open(folder.path(), folder.path(), quota_bytes).expect("it opens");
    assert_eq!(open(1000).file_bytes_max(), 250);
    assert!(open(u64::MAX).file_bytes_max() < free_bytes(folder.path()).expect("it is known") / 2);
}

#[test]
fn ledger_of_version_0_2_0_opens_and_its_recording_counts() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let name = "cam-1_2026-12-31_15-25-47Z";
    let file = folder.path().join(format!("{name}/{name}.mp4"));
    fs::create_dir(folder.path().join(name)).and_then(|()| fs::write(&file, [0; 6531])).expect("it is written");
    fs::write(file.with_file_name(VERSION_FILE), format!("name={name}\nversion=1\n")).expect("it is written");
    let mut ledger: serde_json::Value =
        serde_json::from_str(include_str!("recordings-0.2.0.json")).expect("it is JSON");
    let modified: SystemTime = serde_json::from_value(ledger[0]["modified"].clone()).expect("it is a time");
    File::options().write(true).open(&file).and_then(|file| file.set_modified(modified)).expect("it is set");
    ledger[0]["folder"] = serde_json::json!(folder.path().join(name));
    fs::write(folder.path().join("recordings.json"), ledger.to_string()).expect("it is written");
    let mut archive = Archive::open(folder.path(), folder.path(), 6531 + 100).expect("it opens");
    record(&mut archive, 0);
    assert!(file.exists());
    record(&mut archive, 1);
    assert!(!file.exists());
}

#[test]
fn age_and_removal_take_only_closed_recordings_that_nobody_touched() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 1000).expect("it opens");
    let before = SystemTime::now() - Duration::from_secs(60);
    let [old, edited, unwanted] = [0, 1, 2].map(|second| record(&mut archive, second));
    archive.begin(&track(), 1, 3, 1, None).and_then(|_| archive.write(&track(), &fragment())).expect("it is written");
    fs::write(&edited, "cut").expect("it is written");
    let open = archive.entries[3].file();
    let namesake = folder.path().join("other").join(archive.entries[0].name());
    fs::create_dir_all(&namesake).expect("it is made");
    let removed = [&namesake.join("x"), &edited, &open, &unwanted]
        .map(|file| archive.remove(file.parent().expect("it has one")).expect("the disk works"));
    assert_eq!(removed, [false, false, false, true]);
    archive.expire(before);
    assert_eq!([&old, &edited, &unwanted, &open].map(|file| file.exists()), [true, true, false, true]);
    archive.expire(before + Duration::from_secs(120));
    assert_eq!([&old, &edited, &open].map(|file| file.exists()), [false, true, true]);
}

#[test]
fn position_moves_only_with_a_new_key_frame() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 10_000).expect("it opens");
    archive.begin(&track(), 1, 0, 1, None).expect("it begins");
    archive.note_key(&track(), ObjectId { epoch: 1, id: 1 });
    let file = folder.path().join("record-positions.json");
    fs::remove_file(&file).expect("the first key frame is noted at once");
    for (id, is_written) in [(1, false), (2, true)] {
        archive.note_key(&track(), ObjectId { epoch: 1, id });
        let due = Instant::now().checked_sub(SYNC_INTERVAL).expect("the clock has run for so long");
        archive.open.get_mut(&track()).expect("it is open").synced = due;
        archive.positions.saved = due;
        archive.write(&track(), &fragment()).expect("it is written");
        assert_eq!(file.exists(), is_written);
    }
}

/// Copies the folder `from` with its recordings to `to`. The copies get the time that `time` makes of their own.
fn copy_recordings(from: &Path, to: &Path, time: impl Fn(SystemTime) -> SystemTime) {
    for recording in fs::read_dir(from).expect("it is there").flatten() {
        fs::create_dir_all(to.join(recording.file_name())).expect("it is made");
        for file in fs::read_dir(recording.path()).expect("it is there").flatten() {
            let copy = to.join(recording.file_name()).join(file.file_name());
            fs::copy(file.path(), &copy).expect("it is copied");
            set_time(&copy, time(file.metadata().and_then(|file| file.modified()).expect("it has a time")));
        }
    }
}

fn set_time(file: &Path, time: SystemTime) {
    File::options().write(true).open(file).and_then(|file| file.set_modified(time)).expect("it is set");
}

const HOUR: Duration = Duration::from_hours(1);

#[test]
fn age_holds_however_and_whenever_the_folder_was_moved() {
    let times: [fn(SystemTime) -> SystemTime; 3] =
        [|time| time, |time| time - Duration::from_millis(900), |time| time + HOUR];
    for time in times {
        for (place, is_late) in [("larger", false), ("larger", true), ("library", false), ("library", true)] {
            let folder = tempfile::tempdir().expect("a temporary folder");
            let [library, aside, place] = ["library", "aside", place].map(|name| folder.path().join(name));
            let open = |library: &Path| Archive::open(library, folder.path(), 1000).expect("it opens");
            record(&mut open(&library), 0);
            fs::rename(&library, &aside).expect("it is moved");
            let early = is_late.then(|| open(&place));
            copy_recordings(&aside, &place, time);
            let mut archive = early.unwrap_or_else(|| open(&place));
            let count = || fs::read_dir(&place).expect("it is there").count();
            archive.expire(SystemTime::now() - HOUR);
            assert_eq!(count(), 1);
            archive.expire(SystemTime::now() + Duration::from_secs(60));
            assert_eq!(count(), 0, "{place:?} {is_late}");
        }
    }
}

#[test]
fn recording_that_was_edited_in_place_outlives_its_age() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut archive = Archive::open(folder.path(), folder.path(), 1000).expect("it opens");
    let file = record(&mut archive, 0);
    set_time(&file.with_file_name(VERSION_FILE), archive.entries[0].modified.expect("it is closed"));
    set_time(&file, SystemTime::now() + HOUR);
    archive.expire(SystemTime::now() + 2 * HOUR);
    assert!(file.exists());
}

#[test]
fn folder_that_has_moved_to_an_unknown_place_before_the_start_is_a_warning() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let library = folder.path().join("library");
    let open = || Archive::open(&library, folder.path(), 1000).expect("it opens");
    let mut first = open();
    record(&mut first, 0);
    assert_eq!((first.take_warning(), open().take_warning()), (None, None));
    fs::rename(&library, folder.path().join("away")).expect("it is moved");
    assert!(open().take_warning().is_some_and(|warning| warning.contains("was missing")));
}

#[test]
fn folder_that_is_away_with_recordings_beyond_their_age_is_a_problem() {
    let (folder, problems) = (tempfile::tempdir().expect("a temporary folder"), Problems::default());
    let [library, away, other] = ["library", "away", "other"].map(|name| folder.path().join(name));
    record(&mut Archive::open(&library, folder.path(), 1000).expect("it opens"), 0);
    fs::rename(&library, &away).expect("it is moved");
    let mut archive = Archive::open(&other, folder.path(), 1000).expect("it opens");
    archive.list_in(VideoStatus::new(problems.clone()), &[]);
    let mut kinds_at = |time| {
        archive.expire(time);
        problems.list().into_iter().map(|problem| problem.kind).collect::<Vec<_>>()
    };
    assert!(kinds_at(SystemTime::now() - HOUR).is_empty());
    assert_eq!(kinds_at(SystemTime::now() + HOUR), ["recordings_overdue"]);
    fs::rename(&away, &library).expect("it is back");
    assert!(kinds_at(SystemTime::now() + HOUR).is_empty());
    assert_eq!(fs::read_dir(&library).expect("it is there").count(), 0);
}
