//! A log's machine is restored from a snapshot, so its new lines get ids that the collectors have passed.

use std::process::Command;

use tempfile::TempDir;

use super::*;

/// A node with one command. All its files lie in one folder, so a copy of that is a snapshot.
struct Machine {
    folder: PathBuf,
    running: Option<(Running, Process)>,
}

impl Machine {
    fn new(root: &TempDir, name: &str) -> Self {
        let folder = root.path().join(name);
        fs::create_dir(&folder).expect("it is writable");
        Self { folder, running: None }
    }

    fn boot(&mut self, hub: &Process, words: &str) {
        let name = self.folder.file_name().and_then(|name| name.to_str()).expect("it is text");
        let node = join(&self.folder, name, hub);
        self.running = Some((Running::start(&node, words, Stdio::null()), node));
    }

    fn shut_down(&mut self) {
        let (mut command, mut node) = self.running.take().expect("it runs");
        assert_eq!(command.stop(), Some(0), "{}", command.said());
        node.signal("TERM");
        node.ended();
    }

    fn append(&self, text: &str) {
        let log = OpenOptions::new().create(true).append(true).open(self.folder.join("log"));
        log.and_then(|mut log| log.write_all(text.as_bytes())).expect("it is writable");
    }

    fn said(&self) -> String {
        self.running.as_ref().expect("it runs").0.said()
    }

    fn until_it_has(&self, expected: &str) {
        let mut got = String::new();
        let last = expected.lines().last().expect("there are lines");
        until(&format!("{} has {last}", self.folder.display()), || {
            got = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
            got.len() >= expected.len() && got.ends_with('\n')
        });
        // Lines that were read before the fork was detected come earlier than those that they follow.
        let [mut got, mut expected] = [&got[..], expected].map(|text| text.lines().collect::<Vec<_>>());
        got.sort_unstable();
        expected.sort_unstable();
        assert_eq!(got, expected, "{}", self.said());
    }

    fn until_the_fork_is_reported(&self) {
        let (command, node) = self.running.as_ref().expect("it runs");
        until("the node lists the fork", || {
            node.json(&["status"]).is_some_and(|status| status["problem_list"].to_string().contains("has forked"))
        });
        assert_eq!(command.said().matches("has forked").count(), 1, "{}", command.said());
    }

    /// Returns the path of a copy of the machine's files.
    fn snapshot(&self) -> PathBuf {
        let copy = self.folder.with_extension("snapshot");
        copy_folder(&self.folder, &copy);
        copy
    }

    fn restore(&mut self, snapshot: &Path) {
        self.running = None;
        fs::remove_dir_all(&self.folder).expect("it is there");
        copy_folder(snapshot, &self.folder);
    }
}

fn copy_folder(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("it runs").success());
}

const PUBLISH: &str = "publish feed --follow log --position position";
const COLLECT: &str = "subscribe feed --output log";

/// A node that the others join, a publisher's machine, and a collector's that has the lines `0..20`.
fn start(root: &TempDir) -> (Process, Machine, Machine) {
    let hub = Process::start(root.path(), "hub", &[]);
    let (mut web, mut store) = (Machine::new(root, "web"), Machine::new(root, "store"));
    web.append(&lines(0..20));
    web.boot(&hub, PUBLISH);
    store.boot(&hub, COLLECT);
    store.until_it_has(&lines(0..20));
    (hub, web, store)
}

#[test]
fn a_running_collector_gets_each_line_once_whether_the_restored_machine_logs_fewer_as_many_or_more() {
    std::thread::scope(|scope| {
        for count in [10, 30, 50] {
            scope.spawn(move || {
                let root = tempfile::tempdir().expect("a folder");
                let (hub, mut web, store) = start(&root);
                web.shut_down();
                let snapshot = web.snapshot();
                web.append(&lines(20..50));
                web.boot(&hub, PUBLISH);
                store.until_it_has(&lines(0..50));
                assert_eq!(web.said(), "", "a reboot is no fork");
                web.shut_down();

                web.restore(&snapshot);
                web.append(&lines(100..100 + count));
                web.boot(&hub, PUBLISH);
                store.until_it_has(&(lines(0..50) + &lines(100..100 + count)));
                web.until_the_fork_is_reported();
            });
        }
    });
}

#[test]
fn a_collector_that_returns_late_reveals_the_fork_and_another_one_gets_nothing_twice() {
    let root = tempfile::tempdir().expect("a folder");
    let (hub, mut web, mut ahead) = start(&root);
    let mut behind = Machine::new(&root, "behind");
    behind.boot(&hub, COLLECT);
    behind.until_it_has(&lines(0..20));
    behind.shut_down();
    // The snapshot is of a running machine, so its list of followers is outdated.
    web.append(&lines(20..25));
    ahead.until_it_has(&lines(0..25));
    let signal_node = |web: &Machine, signal| web.running.as_ref().expect("it runs").1.signal(signal);
    signal_node(&web, "STOP");
    let snapshot = web.snapshot();
    signal_node(&web, "CONT");
    web.append(&lines(25..50));
    ahead.until_it_has(&lines(0..50));
    ahead.shut_down();
    web.running.as_ref().expect("it runs").1.signal("TERM");
    web.running.as_mut().expect("it runs").1.ended();

    web.restore(&snapshot);
    web.append(&lines(100..150));
    web.boot(&hub, PUBLISH);
    behind.boot(&hub, COLLECT);
    behind.until_it_has(&(lines(0..25) + &lines(100..150)));
    ahead.boot(&hub, COLLECT);
    web.until_the_fork_is_reported();
    web.append(&lines(150..151));
    ahead.until_it_has(&(lines(0..50) + &lines(100..151)));
    behind.until_it_has(&(lines(0..25) + &lines(100..151)));
}

#[test]
fn the_same_snapshot_may_be_restored_twice() {
    let root = tempfile::tempdir().expect("a folder");
    let (hub, mut web, store) = start(&root);
    web.shut_down();
    let snapshot = web.snapshot();
    let mut expected = lines(0..20);
    for new in [20..50, 100..110, 200..250] {
        web.restore(&snapshot);
        web.append(&lines(new.clone()));
        web.boot(&hub, PUBLISH);
        expected += &lines(new.clone());
        store.until_it_has(&expected);
        if new.start > 20 {
            web.until_the_fork_is_reported();
        }
        web.shut_down();
    }
}
