//! What a node does with files of its data directory that are not as it has left them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use banyan_testkit::{Process, banyan, fresh_seeds, until};
use serde_json::Value;

use crate::topics::mesh;

/// The files that the node of [`used_data_dir`] can do without, each with a length above its bound.
const FILES: [(&str, u64); 11] = [
    ("incarnation", 1 << 20),
    ("peers", 1 << 20),
    ("events", 1 << 20),
    ("members", 5 << 20),
    ("uplinks", 1 << 20),
    ("publications", 5 << 20),
    ("libraries", 5 << 20),
    ("receivers", 17 << 20),
    ("transfers", 17 << 20),
    ("topics-writers", 17 << 20),
    ("topics-log", 513 << 20),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    Truncated,
    Garbage,
    Empty,
    Oversized,
}

fn text(path: &Path) -> &str {
    path.to_str().expect("it is text")
}

fn stop(mut node: Process) {
    node.signal("TERM");
    assert_eq!(node.ended(), Some(0));
}

/// A node with a library in `folder` that takes what is sent.
fn receiver(folder: &Path, name: &str, sender: &Process) -> Process {
    let library = folder.join(format!("{name}.library"));
    fs::create_dir_all(&library).expect("it is made");
    let node = Process::start(folder, name, &["--library", text(&library), "--library-accept", "all"]);
    node.json(&["join", &sender.address()]).expect("it joins");
    node
}

/// The exit code of a transfer, and its standard error.
fn send(node: &Process, folder: &Path) -> (Option<i32>, String) {
    let source = folder.join("notes");
    fs::create_dir_all(&source).expect("it is made");
    fs::write(source.join("week1.txt"), "hello\n").expect("it is written");
    let sent = node.run(&["send", text(&source)]);
    (sent.status.code(), String::from_utf8_lossy(&sent.stderr).into_owned())
}

/// The data directory of a node `a` that has sent a file to `b`, shared a folder and used topics. Both have stopped.
fn used_data_dir(folder: &Path) -> PathBuf {
    let [a] = mesh(folder, [("a", &[])]);
    let b = receiver(folder, "b", &a);
    until("b has the file", || send(&a, folder).0 == Some(0));
    let shared = folder.join("shared");
    fs::create_dir(&shared).expect("it is made");
    assert!(a.run(&["library", "add", text(&shared)]).status.success());
    assert!(a.run(&["put", "log", "x"]).status.success());
    stop(a);
    stop(b);
    // These take a saturated link, a publisher and an older release.
    let data = folder.join("a");
    fs::write(data.join("uplinks"), "1000000 10.0.0.0/16 wired\n").expect("it is written");
    fs::write(data.join("publications"), "logs 1 2\nlogs 1 2 complete 3\n").expect("it is written");
    fs::write(data.join("receivers"), "{}").expect("it is written");
    data
}

/// The files that `doctor` names as damaged or unreadable, in its words.
fn told(node: &Process) -> Vec<String> {
    let checkup: Value = serde_json::from_slice(&node.run(&["doctor", "--format", "json"]).stdout).expect("it is JSON");
    let mut told = Vec::new();
    for finding in checkup["data"]["findings"].as_array().expect("it is a list") {
        let seen = finding["seen"].as_str().expect("it is text");
        if finding["check"] == "disk" && !seen.ends_with("MiB free") {
            let level = if seen.ends_with("the node runs without this file") { "warn" } else { "fail" };
            assert!(finding["level"] == level && finding["next"].is_string(), "{finding}");
            told.push(seen.to_owned());
        }
    }
    told
}

#[test]
fn every_damaged_file_is_set_aside_and_told_until_it_is_removed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = used_data_dir(folder.path());
    let wholes = FILES.map(|(name, _)| fs::read(data.join(name)).unwrap_or_else(|error| panic!("{name}: {error}")));
    let node = Process::start(folder.path(), "a", &[]);
    assert_eq!(told(&node), [""; 0]);
    stop(node);
    for seed in fresh_seeds(1) {
        let mut rng = fastrand::Rng::with_seed(seed);
        for damage in [Damage::Truncated, Damage::Garbage, Damage::Empty, Damage::Oversized] {
            let mut copies = Vec::new();
            for ((name, oversize), whole) in FILES.into_iter().zip(&wholes) {
                // A shorter number is a number too, and a log may end anywhere.
                if matches!(
                    (name, damage),
                    ("incarnation" | "publications", Damage::Truncated) | ("publications", Damage::Empty)
                ) {
                    fs::write(data.join(name), whole).expect("it is written");
                    continue;
                }
                let mut bytes = whole.clone();
                match damage {
                    // A file of lines that is cut between two of them looks whole.
                    Damage::Truncated => bytes = whole[..rng.usize(..whole.len())].trim_ascii_end().to_vec(),
                    Damage::Garbage => {
                        rng.fill(&mut bytes);
                        // No format begins with this byte.
                        bytes[0] = 0xff;
                        bytes.push(b'\n');
                    }
                    Damage::Empty => bytes.clear(),
                    Damage::Oversized => {}
                }
                fs::write(data.join(name), &bytes).expect("it is written");
                if damage == Damage::Oversized {
                    let file = fs::File::options().write(true).open(data.join(name)).expect("it opens");
                    file.set_len(oversize).expect("it grows");
                }
                copies.push((data.join(format!("{name}.damaged")), bytes, oversize));
            }
            let node = Process::start(folder.path(), "a", &[]);
            let seen = told(&node);
            assert_eq!(seen.len(), copies.len(), "seed {seed}, {damage:?}: {seen:?}");
            for (copy, bytes, oversize) in copies {
                let case = format!("seed {seed}, {damage:?}, {}", copy.display());
                assert!(seen.iter().any(|seen| seen.contains(text(&copy))), "{case}: {seen:?}");
                if damage == Damage::Oversized {
                    assert_eq!(fs::metadata(&copy).expect("it is kept").len(), oversize, "{case}");
                } else {
                    assert_eq!(fs::read(&copy).expect("it is kept"), bytes, "{case}");
                }
                fs::remove_file(copy).expect("it is there");
            }
            assert_eq!(told(&node), [""; 0]);
            stop(node);
        }

        fs::write(data.join("identity"), "banyan").expect("it is written");
        let socket = folder.path().join("a.sock");
        let run = banyan(&["run", "--no-mdns", "--data-dir", text(&data), "--socket", text(&socket)]).output();
        assert!(!run.expect("it runs").status.success());
        assert_eq!(fs::read(data.join("identity")).expect("it stays"), b"banyan");
    }
}

#[test]
fn a_sender_that_has_lost_its_receivers_reports_no_success_until_the_user_accepts_that() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let data = used_data_dir(folder);
    fs::write(data.join("transfers"), "{").expect("it is written");
    stop(Process::start(folder, "a", &[]));
    // The loss outlasts a restart. `b` is off, and forgotten.
    let a = Process::start(folder, "a", &[]);
    let _c = receiver(folder, "c", &a);
    until("c has the file, and the loss is told", || {
        let (code, error) = send(&a, folder);
        assert_ne!(code, Some(0));
        code == Some(9) && error.contains("transfers.damaged")
    });
    fs::remove_file(data.join("transfers.damaged")).expect("it is there");
    assert_eq!(send(&a, folder).0, Some(0));
}

#[test]
fn an_unreadable_file_is_told_and_left_alone() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    // Not even root can read a link to itself, and a new file could take its place.
    let file = folder.path().join("a/events");
    fs::create_dir(folder.path().join("a")).expect("it is made");
    std::os::unix::fs::symlink("events", &file).expect("it is made");
    let node = Process::start(folder.path(), "a", &[]);
    assert!(matches!(&told(&node)[..], [seen] if seen.contains("events cannot be read")));
    stop(node);
    assert!(file.is_symlink());
}
