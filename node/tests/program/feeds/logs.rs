//! Log files: `publish --follow`, `subscribe --output`, and many tracks into one folder.

use banyan_system::platform::files::testing::{has_mode, set_mode};
use banyan_testkit::{Process, banyan, fresh_seeds, signal, until};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::*;

impl Running {
    /// A command without a framing, whose standard error is appended to the file `NAME.said`.
    fn named(node: &Process, name: &str, words: &str) -> Self {
        let folder = node.socket.parent().expect("it is in a folder");
        let said = folder.join(format!("{name}.said"));
        let words: Vec<&str> = words.split_whitespace().collect();
        let mut command = banyan(&words[..1]);
        command.arg("--socket").arg(&node.socket).args(&words[1..]).current_dir(folder).env("XDG_STATE_HOME", folder);
        command.stdout(appending(&folder.join(format!("{name}.out")))).stderr(appending(&said));
        Self { child: command.spawn().expect("it runs"), said }
    }

    fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    /// Limits the size of the files that the command writes, as a full disk does.
    fn limit_files(&self, bytes: Option<u64>) {
        let limit = Rlimit { current: bytes, maximum: None };
        prlimit(Some(Pid::from_child(&self.child)), Resource::Fsize, limit).expect("it is our process");
    }
}

fn appending(path: &Path) -> File {
    OpenOptions::new().create(true).append(true).open(path).expect("it is writable")
}

/// A log and its rotated files.
struct Log {
    path: PathBuf,
    rotations: u32,
}

impl Log {
    fn new(path: PathBuf) -> Self {
        Self { path, rotations: 0 }
    }

    fn append(&self, text: &str) {
        appending(&self.path).write_all(text.as_bytes()).expect("it is written");
    }

    fn rotated(&self, number: u32) -> PathBuf {
        self.path.with_extension(format!("log.{number}"))
    }

    fn rotate(&mut self, truncates: bool) {
        if !self.path.exists() {
            return;
        }
        for number in (1..=self.rotations).rev() {
            fs::rename(self.rotated(number), self.rotated(number + 1)).expect("it is renamed");
        }
        self.rotations += 1;
        if truncates {
            fs::copy(&self.path, self.rotated(1)).expect("it is copied");
            appending(&self.path).set_len(0).expect("it is truncated");
        } else {
            fs::rename(&self.path, self.rotated(1)).expect("it is renamed");
        }
    }

    /// The text of all files, the oldest first.
    fn all(&self) -> String {
        let paths = (1..=self.rotations).rev().map(|number| self.rotated(number)).chain([self.path.clone()]);
        paths.map(|path| fs::read_to_string(path).unwrap_or_default()).collect()
    }
}

const PUBLISH: &str = "publish logs/web/app --follow app.log";

/// A publisher on the first of three machines, and a collector on each of the others.
struct Cluster<'a> {
    folder: &'a Path,
    nodes: [Process; 3],
    commands: Vec<Running>,
    /// The log of the first machine, and the outputs of the others.
    logs: [Log; 3],
    written: u64,
}

impl Cluster<'_> {
    fn command(&self, at: usize) -> Running {
        let words = if at == 0 { PUBLISH.to_owned() } else { format!("subscribe logs/ --output collected-{at}") };
        Running::named(&self.nodes[at], NAMES[at], &words)
    }

    fn write(&mut self, count: u64) {
        self.logs[0].append(&lines(self.written..self.written + count));
        self.written += count;
    }

    fn wait_for(&self, at: usize) {
        let last = lines(self.written - 1..self.written);
        until(&format!("{} has line {}", NAMES[at], self.written - 1), || self.logs[at].all().ends_with(&last));
    }

    /// Ends a command. One that was just started may not listen for signals yet, so the exit code is not looked at.
    fn end_command(&mut self, at: usize, signal: &str) {
        self.commands[at].signal(signal);
        self.commands[at].exit_code();
    }

    /// What happens on a machine while its command is not running.
    fn live_on(&mut self, rng: &mut fastrand::Rng) {
        for _ in 0..rng.usize(1..4) {
            self.write(rng.u64(1..300));
            if rng.bool() {
                self.logs[0].rotate(rng.bool());
            }
        }
    }

    fn suffer(&mut self, rng: &mut fastrand::Rng) {
        let (at, signal) = (rng.usize(..3), if rng.bool() { "TERM" } else { "KILL" });
        let fault = rng.u8(..6);
        println!("fault {fault} at {} with {signal} after line {}", NAMES[at], self.written);
        match fault {
            0 => {
                self.end_command(at, signal);
                self.live_on(rng);
                self.commands[at] = self.command(at);
            }
            1 => {
                self.nodes[at].signal(signal);
                self.live_on(rng);
                self.nodes[at].ended();
                start_again(self.folder, &mut self.nodes, at);
            }
            2 => {
                self.end_command(at, signal);
                self.nodes[at].signal(signal);
                self.nodes[at].ended();
                self.live_on(rng);
                start_again(self.folder, &mut self.nodes, at);
                self.commands[at] = self.command(at);
            }
            3 if at == 0 => self.logs[0].rotate(rng.bool()),
            3 => {
                self.wait_for(at);
                self.logs[at].rotate(false);
                self.commands[at].signal("HUP");
                until("the output is opened anew", || self.logs[at].path.exists());
            }
            4 => self.fill_disk(at.max(1), rng.bool()),
            _ => {
                for at in 0..3 {
                    self.end_command(at, "KILL");
                    self.nodes[at].signal("KILL");
                    self.nodes[at].ended();
                }
                self.live_on(rng);
                // What a power cut leaves of a write that had not reached the disk.
                if at > 0 && self.logs[at].path.metadata().is_ok_and(|output| output.len() > 0) {
                    self.logs[at].append(if rng.bool() { "000" } else { "\0\0\0\0" });
                }
                self.nodes = three_nodes(self.folder);
                self.commands = (0..3).map(|at| self.command(at)).collect();
            }
        }
    }

    fn fill_disk(&mut self, at: usize, is_killed: bool) {
        // The limit holds for each file, and must leave room for the position.
        self.write(200);
        self.wait_for(at);
        let warnings = self.commands[at].said().matches("waiting for disk space").count();
        self.commands[at].limit_files(Some(self.logs[at].path.metadata().expect("it is there").len() + 150));
        self.write(20);
        until("the disk is full", || self.commands[at].said().matches("waiting for disk space").count() > warnings);
        self.commands[at].limit_files(None);
        if is_killed {
            self.end_command(at, "KILL");
            self.commands[at] = self.command(at);
        }
    }
}

#[test]
fn collectors_have_each_line_once_through_drawn_reboots_kills_rotations_full_disks_and_power_cuts() {
    for seed in fresh_seeds(2) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let folder = tempfile::tempdir().expect("a folder");
        let logs = ["app.log", "collected-1/web+app.log", "collected-2/web+app.log"]
            .map(|it| Log::new(folder.path().join(it)));
        let nodes = three_nodes(folder.path());
        let mut cluster = Cluster { folder: folder.path(), nodes, commands: Vec::new(), logs, written: 0 };
        cluster.write(10);
        cluster.commands = (0..3).map(|at| cluster.command(at)).collect();
        cluster.wait_for(rng.usize(1..3));
        for _ in 0..6 {
            cluster.write(rng.u64(1..2_000));
            if rng.bool() {
                cluster.wait_for(rng.usize(1..3));
            }
            cluster.suffer(&mut rng);
        }
        cluster.write(1);
        for at in [1, 2] {
            cluster.wait_for(at);
            assert!(cluster.logs[at].all() == lines(0..cluster.written), "{}", cluster.commands[at].said());
            assert_eq!(here(&cluster.nodes[at], "missing"), 0);
        }
        for command in cluster.commands.iter_mut().rev() {
            assert_eq!(command.stop(), Some(0), "{}", command.said());
            let said = command.said();
            assert!(
                said.lines().all(|line| !line.starts_with("warning") || line.ends_with("waiting for disk space")),
                "{said}"
            );
        }
    }
}

#[test]
fn a_log_waits_for_its_only_collector_beyond_any_history_and_its_lag_is_shown() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let (log, output) = (Log::new(folder.path().join("app.log")), folder.path().join("out.log"));
    log.append("first\n");
    let _publisher = Running::named(&node, "publisher", PUBLISH);
    let collect = || Running::named(&node, "collector", "subscribe logs/web/app --output out.log --name vault");
    let follower =
        || node.json(&["tree", "logs/web/app", "--lag"]).map(|lag| lag["followers"][0].clone()).unwrap_or_default();
    let mut collector = collect();
    until("the node knows the name", || {
        follower()["name"] == "vault" && fs::read(&output).is_ok_and(|it| !it.is_empty())
    });
    assert_eq!(collector.stop(), Some(0), "{}", collector.said());

    // Somebody who only looks on must not use up the lines.
    let _onlooker = Running::named(&node, "onlooker", "subscribe logs/web/app");
    log.append(&format!("{}\n", "x".repeat(50_000)).repeat(1_000));
    until("the follower is far behind", || follower()["behind_objects"].as_u64() > Some(300));
    let mut collector = collect();
    let length = |path: &Path| path.metadata().expect("it is there").len();
    until("all has come", || length(&output) == length(&log.path));
    assert_eq!(collector.stop(), Some(0), "{}", collector.said());
}

#[test]
fn a_stop_pauses_a_log_in_silence_and_a_standby_goes_on_with_the_next_line() {
    let folder = tempfile::tempdir().expect("a folder");
    let first = Process::start(folder.path(), "first", &[]);
    let second = join(folder.path(), "second", &first);
    let log = Log::new(folder.path().join("app.log"));
    log.append("1\n2");
    let mut follower = Running::named(&second, "follower", "subscribe logs/ --strict");
    let got = || fs::read_to_string(folder.path().join("follower.out")).expect("it is text");
    let mut publisher = Running::named(&first, "publisher", PUBLISH);
    until("the first line has come", || got() == "logs/web/app 1\n");
    assert_eq!(Running::named(&second, "rival", PUBLISH).exit_code(), Some(7));
    let standby = Running::named(&second, "standby", &format!("{PUBLISH} --standby"));
    until("the standby waits", || standby.said().contains("waiting as a standby"));
    assert_eq!(publisher.stop(), Some(0), "{}", publisher.said());
    log.append("2\n");
    until("the second line has come", || got() == "logs/web/app 1\nlogs/web/app 22\n");
    assert_eq!(follower.stop(), Some(0), "{}", follower.said());
    assert!(!follower.said().contains("logs/web/app"), "{}", follower.said());
}

#[test]
fn a_position_advances_only_for_what_the_program_has_answered() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    Log::new(folder.path().join("app.log")).append(&lines(0..5));
    let program = "for turn in 1 2; do read line; echo $line >>done; echo ok; done; read line; exit 3";
    fs::write(folder.path().join("program"), program).expect("it is writable");
    let _publisher = Running::named(&node, "publisher", PUBLISH);
    for _ in 0..2 {
        let mut follower =
            Running::named(&node, "follower", "subscribe logs/web/app --from oldest --position at -- sh program");
        assert_eq!(follower.exit_code(), Some(1), "{}", follower.said());
    }
    assert_eq!(fs::read_to_string(folder.path().join("done")).expect("it is text"), lines(0..4));
}

/// The text of the node's problem of this kind, if it lists one.
fn problem(node: &Process, kind: &str) -> Option<String> {
    let status = node.json(&["status"])?;
    let found = status["problem_list"].as_array()?.iter().find(|problem| problem["kind"] == kind)?;
    found["text"].as_str().map(str::to_owned)
}

/// How many lines the node's first named subscriber lacks.
fn behind(node: &Process) -> Option<u64> {
    node.json(&["tree", "logs/web/app", "--lag"])?["followers"][0]["behind_objects"].as_u64()
}

fn until_it_has(output: &Path, text: &str) {
    until(&format!("{} is whole", output.display()), || fs::read_to_string(output).is_ok_and(|got| got == text));
}

#[test]
fn a_collector_with_a_full_disk_is_behind_and_its_node_names_the_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = Process::start(folder.path(), "source", &[]);
    let sink = join(folder.path(), "sink", &source);
    let (log, output) = (Log::new(folder.path().join("app.log")), folder.path().join("out.log"));
    log.append(&lines(0..200));
    let _publisher = Running::named(&source, "publisher", PUBLISH);
    let collector = Running::named(&sink, "collector", "subscribe logs/web/app --output out.log");
    until_it_has(&output, &lines(0..200));
    collector.limit_files(Some(lines(0..200).len() as u64));
    log.append(&lines(200..203));
    until("the file is named", || problem(&sink, "feed_stuck").is_some_and(|text| text.contains("out.log")));
    until("the unwritten lines count", || behind(&source) == Some(3));
    collector.limit_files(None);
    until("all is well", || problem(&sink, "feed_stuck").is_none() && behind(&source) == Some(0));
}

#[test]
fn a_publisher_that_stops_before_its_collector_has_all_is_told_and_so_is_its_node() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let (log, output) = (Log::new(folder.path().join("app.log")), folder.path().join("out.log"));
    let collect = || Running::named(&node, "collector", "subscribe logs/web/app --output out.log --name vault");
    log.append(&lines(0..2));
    let (mut publisher, mut collector) = (Running::named(&node, "publisher", PUBLISH), collect());
    until_it_has(&output, &lines(0..2));
    until("the node knows that", || behind(&node) == Some(0));
    assert_eq!(collector.stop(), Some(0));
    log.append(&lines(2..5));
    until("lines that wait in the log count", || behind(&node) > Some(0));
    assert_eq!(publisher.stop(), Some(0));
    assert!(publisher.said().contains("3 lines of logs/web/app have not reached vault"), "{}", publisher.said());
    until("the node remembers", || problem(&node, "follower_away").is_some_and(|text| text.contains("stopped")));

    let (mut publisher, _collector) = (Running::named(&node, "next", &format!("{PUBLISH} --strict")), collect());
    until_it_has(&output, &lines(0..5));
    until("the doubt is over", || problem(&node, "follower_away").is_none());
    assert_eq!((publisher.stop(), publisher.said()), (Some(0), String::new()));
}

#[test]
fn a_killed_publisher_and_a_log_that_is_gone_are_problems_of_their_own_node() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let log = Log::new(folder.path().join("app.log"));
    log.append("1\n");
    let publisher = Running::named(&node, "publisher", PUBLISH);
    let mut collector = Running::named(&node, "collector", "subscribe logs/web/app --output out.log");
    until_it_has(&folder.path().join("out.log"), "1\n");
    assert_eq!(collector.stop(), Some(0));
    drop(publisher);
    until("the publisher is missed", || problem(&node, "publisher_lost").is_some());
    fs::remove_file(&log.path).expect("it is there");
    log.append("new\n");
    let _publisher = Running::named(&node, "publisher", PUBLISH);
    until("only the loss is left", || {
        problem(&node, "publisher_lost").is_none() && problem(&node, "lines_missing").is_some()
    });
}

#[test]
fn lines_that_rotation_has_deleted_unread_are_an_error_at_both_ends() {
    for absent in ["node", "command", "frozen command"] {
        let folder = tempfile::tempdir().expect("a folder");
        let (log, output) = (Log::new(folder.path().join("app.log")), folder.path().join("out.log"));
        log.append("1\n");
        let store = Process::start(folder.path(), "store", &[]);
        let (address, path) = (store.address(), log.path.to_string_lossy());
        let flags = ["--bootstrap", &address, "--logs", &path];
        let start = || Process::start(folder.path(), "web", if absent == "node" { &flags } else { &flags[..2] });
        let mut web = start();
        let publish =
            |web: &Process| Running::named(web, "publisher", &format!("publish logs/web{path} --follow app.log"));
        let mut publisher = if absent == "node" { None } else { Some(publish(&web)) };
        let mut collector = Running::named(&store, "collector", &format!("subscribe logs/web{path} --output out.log"));
        until_it_has(&output, "1\n");
        let rotate = || {
            for line in ["2\n", "3\n", "4\n"] {
                fs::rename(&log.path, log.rotated(1)).expect("it is renamed");
                log.append(line);
            }
        };
        match &mut publisher {
            None => {
                web.signal("TERM");
                assert_eq!(web.ended(), Some(0));
                rotate();
                web = start();
            }
            Some(publisher) if absent == "command" => {
                assert_eq!(publisher.stop(), Some(0));
                rotate();
                *publisher = publish(&web);
            }
            Some(publisher) => {
                publisher.signal("STOP");
                #[expect(clippy::disallowed_methods, reason = "after a shorter pause it assumes one rotation")]
                std::thread::sleep(std::time::Duration::from_secs(6));
                rotate();
                publisher.signal("CONT");
            }
        }
        until_it_has(&output, "1\n3\n4\n");
        until(&format!("both nodes list the loss of the {absent}"), || {
            problem(&web, "lines_missing").is_some() && problem(&store, "objects_missing").is_some()
        });
        log.append("5\n");
        until_it_has(&output, "1\n3\n4\n5\n");
        assert_eq!(web.run(&["doctor"]).status.code(), Some(10), "{absent}");
        if let Some(publisher) = &mut publisher {
            assert_eq!(publisher.stop(), Some(9), "{absent}: {}", publisher.said());
        }
        assert_eq!(collector.stop(), Some(9), "{absent}: {}", collector.said());
    }
}

#[test]
fn what_a_collector_creates_is_private_and_what_exists_keeps_its_mode() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = |name: &str| folder.path().join(name);
    let node = Process::start(folder.path(), "node", &[]);
    Log::new(at("app.log")).append("1\n");
    fs::write(at("shared.log"), "").expect("it is written");
    set_mode(&at("shared.log"), 0o644);
    fs::write(at("plain"), "damaged").expect("it is written");
    let _publisher = Running::named(&node, "publisher", PUBLISH);
    let _collectors = [
        ("all", "subscribe logs/ --output new/hosts --name all"),
        ("one", "subscribe logs/web/app --output shared.log --name one"),
        ("piped", "subscribe logs/ --position positions"),
        ("plain", "subscribe logs/web/app --position plain --framing lines"),
    ]
    .map(|(name, words)| Running::named(&node, name, words));
    for output in ["new/hosts/web+app.log", "shared.log", "plain.out"] {
        until_it_has(&at(output), "1\n");
    }
    until_it_has(&at("piped.out"), "logs/web/app 1\n");
    for (mode, names) in [
        (0o700, &["new", "new/hosts", "positions"][..]),
        (0o600, &["new/hosts/web+app.log", "new/hosts/.web+app.log.position", ".shared.log.position"]),
        (0o600, &["positions/web+app.position", "plain.damaged"]),
        (0o644, &["shared.log"]),
    ] {
        for name in names {
            assert!(has_mode(&at(name), mode), "{name}");
        }
    }
}

#[test]
fn a_collector_gets_the_last_lines_of_a_retired_machine_from_another_collector() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut nodes = three_nodes(folder.path());
    let log = Log::new(folder.path().join("app.log"));
    let output = |at: usize| folder.path().join(NAMES[at]).with_extension("logs").join("web+app.log");
    let collect =
        |node, at: usize| Running::named(node, NAMES[at], &format!("subscribe logs/ --output {}.logs", NAMES[at]));
    log.append("1\n");
    let mut publisher = Running::named(&nodes[0], "publisher", PUBLISH);
    let (_staying, mut leaving) = (collect(&nodes[1], 1), collect(&nodes[2], 2));
    until_it_has(&output(2), "1\n");
    assert_eq!(leaving.stop(), Some(0));
    nodes[2].signal("TERM");
    log.append("2\n");
    until_it_has(&output(1), "1\n2\n");
    assert_eq!(publisher.stop(), Some(0));
    nodes[0].signal("TERM");
    for at in [0, 2] {
        nodes[at].ended();
    }
    let back = join(folder.path(), NAMES[2], &nodes[1]);
    let _back = Running::named(&back, "back", "subscribe logs/ --output c.logs");
    until_it_has(&output(2), "1\n2\n");
}

/// More than any ring keeps of a log: 60 MB, from the line `first` on. Some lines are empty, long, or end with a carriage return.
fn backlog(first: u64) -> String {
    let line = |number: u64| match number % 100 {
        0 => "\n".to_owned(),
        1 => format!("{number}\r\n"),
        2 => format!("{number} {}\n", "x".repeat(200_000)),
        _ => format!("{number} {}\n", "x".repeat(4_000)),
    };
    (first..first + 10_000).map(line).collect()
}

fn until_as_long(output: &Path, text: &str) {
    let length = || output.metadata().map_or(0, |it| it.len());
    // How long a backlog takes depends on the machine, so the time limit is on a stall.
    let mut reached = length();
    while reached < text.len() as u64 {
        until(&format!("{} grows beyond {reached} bytes", output.display()), || length() > reached);
        reached = length();
    }
    assert!(fs::read_to_string(output).expect("it is text") == text, "{} differs", output.display());
}

#[test]
fn collectors_that_were_away_frozen_or_are_new_get_from_the_files_what_no_node_retains() {
    let folder = tempfile::tempdir().expect("a folder");
    let nodes = three_nodes(folder.path());
    let mut log = Log::new(folder.path().join("app.log"));
    let output = |name: &str| folder.path().join(name).with_extension("log");
    let collect = |at: usize, name: &str| {
        Running::named(&nodes[at], name, &format!("subscribe logs/web/app --output {name}.log --name {name} --strict"))
    };
    log.append("first\n");
    let mut publisher = Running::named(&nodes[0], "publisher", PUBLISH);
    let (fast, mut away, mut local) = (collect(1, "fast"), collect(2, "away"), collect(0, "local"));
    for name in ["fast", "away", "local"] {
        until_it_has(&output(name), "first\n");
    }
    assert_eq!((away.stop(), local.stop()), (Some(0), Some(0)));
    log.append(&backlog(0));
    log.rotate(false);
    log.append("rotated\n");
    until_as_long(&output("fast"), &log.all());

    // Only the files have the lines now, and the next publisher must know where.
    assert_eq!(publisher.stop(), Some(0));
    let _publisher = Running::named(&nodes[0], "next", PUBLISH);
    let collectors = [collect(2, "away"), collect(0, "local"), collect(2, "new")];
    for name in ["away", "local", "new"] {
        until_as_long(&output(name), &log.all());
    }

    fast.signal("STOP");
    log.append(&backlog(10_000));
    until_as_long(&output("away"), &log.all());
    fast.signal("CONT");
    until_as_long(&output("fast"), &log.all());
    for mut collector in collectors.into_iter().chain([fast]) {
        assert_eq!(collector.stop(), Some(0), "{}", collector.said());
    }
    assert!(nodes.iter().all(|node| problem(node, "objects_missing").is_none()));
}

#[test]
fn a_truncation_while_a_restarted_publisher_reads_its_history_costs_a_collector_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = Process::start(folder.path(), "node", &[]);
    let mut log = Log::new(folder.path().join("app.log"));
    log.append(&format!("{}\n", "x".repeat(999)).repeat(12_000));
    let publisher = Running::named(&node, "publisher", PUBLISH);
    let mut first = Running::named(&node, "first", "subscribe logs/web/app --output first.log");
    until_as_long(&folder.path().join("first.log"), &log.all());
    assert_eq!(first.stop(), Some(0), "{}", first.said());
    drop((publisher, node));

    let node = Process::start(folder.path(), "node", &[]);
    let publisher = Running::named(&node, "publisher", PUBLISH);
    let bytes_read = || -> Option<u64> {
        let counters = fs::read_to_string(format!("/proc/{}/io", publisher.child.id())).ok()?;
        counters.lines().next()?.strip_prefix("rchar: ")?.parse().ok()
    };
    // `until` pauses for too long. A busy machine may still be late, which proves nothing but does not fail.
    (0..1_000_000).find(|_| bytes_read().is_none_or(|bytes| bytes > 1_000_000));
    publisher.signal("STOP");
    log.rotate(true);
    log.append("after\n");
    publisher.signal("CONT");
    let _late = Running::named(&node, "late", "subscribe logs/web/app --output late.log");
    until_as_long(&folder.path().join("late.log"), &log.all());
    assert!(!publisher.said().contains("cannot be read again"), "{}", publisher.said());
}

#[test]
fn a_node_publishes_the_logs_of_its_patterns_each_once() {
    let folder = tempfile::tempdir().expect("a folder");
    let logs = folder.path().join("var");
    fs::create_dir(&logs).expect("it is made");
    let write = |name: &str, text: &str| Log::new(logs.join(name)).append(text);
    write("app.log", "before\n");
    let store = Process::start(folder.path(), "store", &[]);
    let (pattern, address) = (format!("{}/*.log", logs.display()), store.address());
    let start =
        || Process::start(folder.path(), "web", &["--bootstrap", &address, "--logs", &pattern, "--logs-from", "end"]);
    let mut web = start();
    let mut collector = Running::named(&store, "collector", "subscribe logs/ --output hosts --strict");
    let outputs = || {
        let files = fs::read_dir(folder.path().join("hosts")).into_iter().flatten().flatten();
        let logs = files.filter(|file| file.path().extension().is_some_and(|it| it == "log"));
        let mut texts: Vec<String> = logs.filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
        texts.sort();
        texts
    };
    until("the log is published", || outputs() == [""]);
    write("app.log", "app 1\n");
    write("day-2027-01-03.log", "day 1\n");
    write("odd name@.log", "odd 1\n");
    until("later files come from their start", || outputs() == ["app 1\n", "day 1\n", "odd 1\n"]);

    // The rotated file matches the pattern too.
    write("app.log", "app 2\n");
    fs::rename(logs.join("app.log"), logs.join("app-1.log")).expect("it is renamed");
    write("app.log", "app 3\n");
    write("day-2027-01-04.log", "day 2\n");
    until("the logs go on", || outputs() == ["app 1\napp 2\napp 3\n", "day 1\nday 2\n", "odd 1\n"]);

    web.signal("TERM");
    assert_eq!(web.ended(), Some(0));
    for (from, to) in [("app-1.log", "app-2.log"), ("app.log", "app-1.log")] {
        fs::rename(logs.join(from), logs.join(to)).expect("it is renamed");
    }
    write("app.log", "app 4\n");
    write("new.log", "new 1\n");
    let web = start();
    until("nothing is lost or repeated", || {
        outputs() == ["app 1\napp 2\napp 3\napp 4\n", "day 1\nday 2\n", "new 1\n", "odd 1\n"]
    });
    assert_eq!(web.json(&["status"]).expect("it runs")["problem_list"].as_array().map_or(0, Vec::len), 0);
    assert_eq!(collector.stop(), Some(0), "{}", collector.said());
}

#[test]
fn a_node_that_is_asked_to_leave_first_delivers_the_last_lines_of_its_logs() {
    let folder = tempfile::tempdir().expect("a folder");
    let (log, output) = (Log::new(folder.path().join("app.log")), folder.path().join("out.log"));
    log.append(&lines(0..2));
    let store = Process::start(folder.path(), "store", &[]);
    let mut web =
        Process::start(folder.path(), "web", &["--bootstrap", &store.address(), "--logs", &log.path.to_string_lossy()]);
    let collect = format!("subscribe logs/web{} --output out.log", log.path.display());
    let _collector = Running::named(&store, "collector", &collect);
    until_it_has(&output, &lines(0..2));
    log.append(&lines(2..9));
    assert!(web.json(&["leave"]).is_some());
    assert_eq!(web.ended(), Some(0));
    until_it_has(&output, &lines(0..9));
}

#[test]
fn a_log_that_a_node_cannot_publish_is_its_problem_until_it_can() {
    let folder = tempfile::tempdir().expect("a folder");
    let log = Log::new(folder.path().join("app.log"));
    let track = format!("logs/web{}", log.path.display());
    let other = Process::start(folder.path(), "other", &[]);
    fs::write(folder.path().join("other.txt"), "1\n").expect("it is written");
    let mut rival = Running::named(&other, "rival", &format!("publish {track} --follow other.txt"));
    let web =
        Process::start(folder.path(), "web", &["--bootstrap", &other.address(), "--logs", &log.path.to_string_lossy()]);
    let is_live = |tracks: serde_json::Value| tracks["tracks"][0]["state"] == "live";
    until("the track is taken", || web.json(&["tracks"]).is_some_and(is_live));
    log.append("2\n");
    until("the log is named", || {
        problem(&web, "feed_stuck").is_some_and(|text| text.contains("app.log is not published"))
    });
    rival.stop();
    until("the problem is over", || problem(&web, "feed_stuck").is_none());
}
