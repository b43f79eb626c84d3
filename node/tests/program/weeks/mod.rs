//! Weeks in the life of a small mesh, randomised by seeds. A quiet week raises no alarm. In a bad one, a real fault is named by all
//! views alike, and is gone after its repair.
//!
//! Each seed is one week of each kind.

#![cfg(all(feature = "video", feature = "mqtt"))]

mod alerts;
mod school;

use std::{
    fs,
    io::{self, Write},
    process::{Command, Stdio},
    thread,
    time::Instant,
};

use banyan_testkit::{Running, eventually, program, seeds, skip};

use school::{HUB, LAPTOP, SINK, SOURCE, STANDBY, School};

/// Something ordinary that happens in a week.
#[derive(Debug, Clone, Copy)]
enum Routine {
    RestartNode(&'static str),
    RestartPublisher,
    RestartFollower,
    LaptopSleeps,
    StandbyLosesPower,
    Lesson,
    Messages,
    Sending,
}

const ROUTINES: [Routine; 11] = [
    Routine::RestartNode(HUB),
    Routine::RestartNode(SOURCE),
    Routine::RestartNode(SINK),
    Routine::RestartNode(LAPTOP),
    Routine::RestartPublisher,
    Routine::RestartFollower,
    Routine::LaptopSleeps,
    Routine::StandbyLosesPower,
    Routine::Lesson,
    Routine::Messages,
    Routine::Sending,
];

/// A fault happens to a school, checks the alarm, is repaired, and checks the silence.
const FAULTS: [fn(&mut School); 5] = [dead_camera, gap, full_disk, stalled_reader, cut];

/// A school that has lived through `count` different routines, without any alarm.
fn quiet_days(seed: u64, count: usize) -> School {
    let mut routines = ROUTINES;
    fastrand::Rng::with_seed(seed).shuffle(&mut routines);
    let mut school = School::open();
    for routine in &routines[..count] {
        println!("BANYAN_SEEDS={seed}: {routine:?}");
        live_through(&mut school, *routine);
        school.expect_flow();
        school.expect_silence();
    }
    school
}

fn live_through(school: &mut School, routine: Routine) {
    match routine {
        Routine::RestartNode(name) => {
            school.stop(name);
            school.expect_silence();
            school.start(name);
        }
        Routine::RestartPublisher => school.restart_publisher(),
        Routine::RestartFollower => school.restart_follower(),
        Routine::LaptopSleeps => school.sleep_while_watching(),
        Routine::StandbyLosesPower => {
            school.kill(STANDBY);
            school.wait_for_death(STANDBY);
            school.expect_silence();
            live_through(school, Routine::Messages);
            school.start(STANDBY);
        }
        Routine::Lesson => school.hold_lesson(),
        Routine::Messages => {
            school.succeeds(HUB, &["put", "config/mode", "home", "--retain"]);
            school.succeeds(HUB, &["listen", "config/mode", "--once"]);
        }
        Routine::Sending => {
            let notes = school.path("notes.txt");
            fs::write(&notes, "homework\n").expect("it is written");
            school.succeeds(SOURCE, &["send", &notes, "--to", SINK]);
        }
    }
}

#[test]
fn a_quiet_week_raises_no_alarm() {
    for seed in seeds(0..1) {
        let mut school = quiet_days(seed, ROUTINES.len());
        school.expect_clean_checkups();
        school.close();
    }
}

#[test]
fn the_fault_of_a_bad_week_is_named_by_all_views_until_its_repair() {
    for seed in seeds(0..2) {
        let mut school = quiet_days(seed, 2);
        FAULTS[seed as usize % FAULTS.len()](&mut school);
        school.expect_flow();
        school.expect_clean_checkups();
        school.close();
    }
}

/// Checks that all views of node `name` show harm of this kind and subject, and that none does after `repair`.
fn alarm_until(school: &mut School, name: &str, kind: &str, subject: &str, repair: impl FnOnce(&mut School)) {
    let begun = Instant::now();
    school.expect_alarm(name, kind, subject);
    let named = begun.elapsed();
    repair(school);
    let repaired = Instant::now();
    eventually("the end of all harm", || school.harm().is_empty().then_some(()));
    println!("{kind}: named after {named:.0?}, gone after {:.0?}", repaired.elapsed());
    school.forget_warnings();
}

fn dead_camera(school: &mut School) {
    school.power_camera(false);
    alarm_until(school, HUB, "camera_down", "cam/door", |school| school.power_camera(true));
}

/// Publishes `lines` long lines on the reliable track `bulk`, which then stays open.
fn publish_bulk(school: &School, lines: usize) -> (Running, thread::JoinHandle<impl Write + use<>>) {
    let words = ["publish", "bulk", "--framing", "lines", "--mode", "reliable"];
    let mut publisher = school.spawn(SOURCE, &words, Stdio::null());
    let mut input = publisher.0.stdin.take().expect("it is piped");
    let writer = thread::spawn(move || {
        let line = "x".repeat(60_000) + "\n";
        for _ in 0..lines {
            input.write_all(line.as_bytes()).expect("it is taken");
        }
        input
    });
    (publisher, writer)
}

fn gap(school: &mut School) {
    // More than a ring holds.
    let (_publisher, writer) = publish_bulk(school, 500);
    let input = writer.join().expect("nobody waits for it");
    let mut late = school.spawn(SINK, &["subscribe", "bulk", "--from", "0"], Stdio::null());
    alarm_until(school, SINK, "objects_missing", "bulk", |school| {
        drop(input);
        assert_eq!(late.ended(), Some(9));
        school.succeeds(SINK, &["dismiss", "objects_missing", "bulk"]);
        assert_eq!(school.node(SINK).run(&["dismiss", "objects_missing"]).status.code(), Some(3));
    });
}

fn full_disk(school: &mut School) {
    let disk = school.path("disk");
    fs::create_dir(&disk).expect("it is made");
    // The disk is mounted for its node alone, and goes with it.
    let with_disk = |then: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &format!("mount -t tmpfs -o size=24m tmpfs \"$0\" && {then}"), &disk]);
        command
    };
    if !with_disk("true").stderr(Stdio::null()).status().is_ok_and(|status| status.success()) {
        return skip("the right to mount, for a full disk");
    }
    let mut command = with_disk("exec \"$@\"");
    command.arg(program()).args(["run", "--library", &disk]).env("XDG_CONFIG_HOME", "/nonexistent");
    school.start_as("store", command);
    let filler = format!("/proc/{}/root{disk}/.filler", school.node("store").child.id());
    assert!(fs::write(&filler, vec![1; 25 << 20]).is_err());
    alarm_until(school, "store", "disk_full", &disk, |_| fs::remove_file(&filler).expect("it is there"));
}

fn stalled_reader(school: &mut School) {
    let mut reader = school.spawn(SINK, &["subscribe", "bulk"], Stdio::piped());
    school.succeeds(SOURCE, &["wait", "receivers=1@bulk", "--timeout", "30"]);
    let (mut publisher, writer) = publish_bulk(school, 500);
    let mut output = reader.0.stdout.take().expect("it is piped");
    school.expect_alarm(SOURCE, "held_up", "bulk");
    alarm_until(school, SINK, "reader_stalled", "bulk", |_| {
        thread::spawn(move || io::copy(&mut output, &mut io::sink()));
    });
    drop(writer.join().expect("the track flows again"));
    assert_eq!([publisher.ended(), reader.ended()], [Some(0); 2]);
}

/// To the other nodes, a frozen one is the same as one behind a cut.
fn cut(school: &mut School) {
    school.freeze(SOURCE, true);
    alarm_until(school, SINK, "publisher_lost", "logs/app", |school| school.freeze(SOURCE, false));
}
