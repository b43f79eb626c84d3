//! Twice as many tracks as a row lists, on nodes in processes of their own that come and go.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use banyan_testkit::{Process, banyan, until};

const TRACKS: usize = 24;
/// Lines of each track, one every 20 ms.
const LINES: usize = 150;

fn track(index: usize) -> String {
    format!("camera/with-a-name-of-its-own/{index}")
}

fn subscribe(node: &Process, folder: &Path, name: &str, index: usize) -> (Child, PathBuf) {
    let path = folder.join(format!("{name}-{index}.txt"));
    let mut command = banyan(&["subscribe", &track(index), "--framing", "lines", "--from", "oldest"]);
    let output = File::create(&path).expect("it is made");
    let child = command.arg("--socket").arg(&node.socket).stdout(output).stderr(Stdio::null()).spawn();
    (child.expect("it runs"), path)
}

/// Publishes a third of the lines, and the rest once `resumed` is set: no track ends before all have begun.
fn publish(node: &Process, index: usize, resumed: Arc<OnceLock<()>>) -> Child {
    let mut command = banyan(&["publish", &track(index), "--framing", "lines", "--mode", "reliable"]);
    command.arg("--socket").arg(&node.socket).stdin(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().expect("it runs");
    let mut input = child.stdin.take().expect("it is piped");
    thread::spawn(move || {
        for line in 0..LINES {
            if line == LINES / 3 {
                resumed.wait();
            }
            writeln!(input, "{line}").expect("it is taken");
            thread::park_timeout(Duration::from_millis(20));
        }
    });
    child
}

#[test]
fn every_line_of_every_track_arrives_once_although_a_relay_is_killed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let origin = Process::start(folder, "origin", &["--capacity", "2", "--root-slots", "2"]);
    let join = |name: &str| Process::start(folder, name, &["--capacity", "2", "--bootstrap", &origin.address()]);
    let (relay, first, second) = (join("relay"), join("first"), join("second"));
    let knows = |node: &Process| node.json(&["status"]).is_some_and(|status| status["peers"] == 3);
    until("everyone knows everyone", || [&origin, &relay, &first, &second].into_iter().all(knows));

    // The relay takes a slot of the origin first.
    let mut relayed: Vec<Child> = (0..TRACKS).map(|index| subscribe(&relay, folder, "relay", index).0).collect();
    let resumed = Arc::new(OnceLock::new());
    let mut publishers: Vec<Child> = (0..TRACKS).map(|index| publish(&origin, index, Arc::clone(&resumed))).collect();
    let mut followed = Vec::new();
    for (name, node) in [("first", &first), ("second", &second)] {
        followed.extend((0..TRACKS).map(|index| subscribe(node, folder, name, index)));
    }
    let flows = |node: &Process| {
        let tracks = node.json(&["tracks"]).unwrap_or_default();
        let tracks = tracks["tracks"].as_array().cloned().unwrap_or_default();
        tracks.iter().filter(|track| track["here"]["objects"].as_u64() > Some(0)).count() == TRACKS
    };
    until("all tracks flow", || [&first, &second].into_iter().all(flows));
    resumed.get_or_init(|| ());
    relay.signal("KILL");
    let late = join("late");
    followed.extend((0..TRACKS).map(|index| subscribe(&late, folder, "late", index)));

    let whole: String = (0..LINES).map(|line| format!("{line}\n")).collect();
    for (child, path) in &mut followed {
        assert!(child.wait().expect("it ends").success(), "{}", path.display());
        assert!(fs::read_to_string(&*path).expect("it is there") == whole, "{}", path.display());
    }
    for child in publishers.iter_mut().chain(&mut relayed) {
        child.wait().expect("it ends");
    }
}
