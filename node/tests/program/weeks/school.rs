//! The mesh of the weeks, and what its views show.
//!
//! The hub has a camera, records lessons and serves MQTT. The source publishes a feed, which the sink follows. The laptop holds
//! lessons, and nobody can dial it, as behind NAT. The standby does nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    net::{SocketAddr, TcpListener, UdpSocket},
    os::unix::net::UnixStream,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use banyan_testkit::{Process, Running, banyan, eventually, reserve_port, reserve_socket};
use serde_json::Value;

use super::alerts::Scrapes;
use crate::kit::stage::Source;

pub(super) const HUB: &str = "hub";
pub(super) const SOURCE: &str = "source";
pub(super) const SINK: &str = "sink";
pub(super) const LAPTOP: &str = "laptop";
pub(super) const STANDBY: &str = "standby";

const MQTT: &str = "127.0.0.1:0";

pub(super) struct School {
    publisher: Option<Running>,
    follower: Option<Running>,
    nodes: BTreeMap<&'static str, Process>,
    frozen: BTreeSet<&'static str>,
    hub_port: u16,
    /// A port that takes connections and never answers, as the laptop's address.
    dead_end: TcpListener,
    camera: SocketAddr,
    has_power: Arc<AtomicBool>,
    /// The number of lines that were written to the feed.
    lines: usize,
    /// The length of each log up to which warnings are accounted for.
    excused: BTreeMap<String, usize>,
    scrapes: Scrapes,
    folder: tempfile::TempDir,
}

impl School {
    pub(super) fn open() -> Self {
        let listen = || TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let hub_port = reserve_port();
        let camera = reserve_socket();
        let mut school = Self {
            publisher: None,
            follower: None,
            nodes: BTreeMap::new(),
            frozen: BTreeSet::new(),
            hub_port,
            dead_end: listen(),
            camera,
            has_power: Arc::new(AtomicBool::new(true)),
            lines: 0,
            excused: BTreeMap::new(),
            scrapes: Scrapes::default(),
            folder: tempfile::tempdir().expect("a temporary folder"),
        };
        let has_power = Arc::downgrade(&school.has_power);
        thread::spawn(move || {
            let socket = UdpSocket::bind("127.0.0.1:0").expect("a port is free");
            // It goes on where it has stopped. The hub would warn of skipped packets, at some time after the alarm's end.
            let mut datagrams = Source::RECORDED.chunks(7 * 188).cycle();
            while let Some(has_power) = has_power.upgrade() {
                if has_power.load(Ordering::Relaxed) {
                    let _ = socket.send_to(datagrams.next().expect("they have no end"), camera);
                }
                thread::park_timeout(Duration::from_millis(50));
            }
        });
        for folder in ["recordings", "library"] {
            fs::create_dir(school.path(folder)).expect("it is made");
        }
        for name in [HUB, SOURCE, SINK, LAPTOP, STANDBY] {
            school.start(name);
        }
        school.restart_follower();
        school.restart_publisher();
        school.expect_flow();
        school
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().expect("it is text").to_owned()
    }

    fn append_to(&self, name: &str) -> File {
        File::options().create(true).append(true).open(self.path(name)).expect("it is writable")
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub(super) fn node(&self, name: &str) -> &Process {
        &self.nodes[name]
    }

    pub(super) fn start(&mut self, name: &'static str) {
        let mut command = banyan(&["run"]);
        match name {
            HUB => command.args(["--source", &format!("cam/door=udp://{}", self.camera), "--mqtt", MQTT]).args([
                "--record",
                "lesson",
                "--record-quota",
                "50MiB",
                "--record-dir",
                &self.path("recordings"),
            ]),
            SINK => command.args(["--library", &self.path("library"), "--library-accept", "all"]),
            LAPTOP => command.args(["--advertise", &self.dead_end.local_addr().expect("it is bound").to_string()]),
            STANDBY => command.args(["--mqtt", MQTT]),
            _ => &mut command,
        };
        self.start_as(name, command);
    }

    /// Starts a node by `command`, to which the flags of all nodes are added, and waits until it has its mesh.
    pub(super) fn start_as(&mut self, name: &'static str, mut command: Command) {
        let socket = self.path(&format!("{name}.sock"));
        let listen = format!("/ip4/127.0.0.1/tcp/{}", if name == HUB { self.hub_port } else { reserve_port() });
        command.args(["--no-mdns", "--label", name, "--listen", &listen, "--socket", &socket]);
        command.args(["--data-dir", &self.path(name), "--bootstrap", &format!("127.0.0.1:{}", self.hub_port)]);
        command.stdout(Stdio::null()).stderr(self.append_to(&format!("{name}.log")));
        self.nodes.insert(name, Process::adopt(command.spawn().expect("it starts"), socket.into()));
        self.wait_for_mesh();
    }

    fn wait_for_mesh(&self) {
        for node in self.awake().values() {
            let is_whole = |status: Value| status["peers"] == self.awake().len() - 1 && status["peers_suspect"] == 0;
            eventually("the whole mesh", || node.json(&["status"]).is_some_and(is_whole).then_some(()));
        }
    }

    fn awake(&self) -> BTreeMap<&'static str, &Process> {
        self.nodes.iter().filter(|(name, _)| !self.frozen.contains(*name)).map(|(name, node)| (*name, node)).collect()
    }

    pub(super) fn stop(&mut self, name: &str) {
        let mut node = self.nodes.remove(name).expect("it runs");
        node.signal("TERM");
        assert_eq!(node.ended(), Some(0), "{name}");
    }

    pub(super) fn kill(&mut self, name: &str) {
        self.nodes.remove(name);
    }

    pub(super) fn freeze(&mut self, name: &'static str, is_frozen: bool) {
        self.node(name).signal(if is_frozen { "STOP" } else { "CONT" });
        if is_frozen {
            self.frozen.insert(name);
        } else {
            self.frozen.remove(name);
        }
    }

    pub(super) fn wait_for_death(&self, name: &str) {
        eventually("the death is known", || {
            let dead = self.node(HUB).json(&["peers", "--state", "dead", "--label", name])?;
            dead["peers"][0].is_object().then_some(())
        });
    }

    pub(super) fn power_camera(&self, has_power: bool) {
        self.has_power.store(has_power, Ordering::Relaxed);
    }

    pub(super) fn spawn(&self, name: &str, words: &[&str], stdout: Stdio) -> Running {
        let mut command = banyan(words);
        command.arg("--socket").arg(&self.node(name).socket).stdin(Stdio::piped()).stdout(stdout);
        Running(command.stderr(self.append_to("commands.txt")).spawn().expect("it runs"))
    }

    pub(super) fn succeeds(&self, name: &str, words: &[&str]) {
        let output = self.node(name).run(words);
        assert_eq!(output.status.code(), Some(0), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub(super) fn restart_publisher(&mut self) {
        if let Some(mut publisher) = self.publisher.take() {
            assert_eq!(publisher.stop(), Some(0), "the publisher");
        }
        let words = ["publish", "logs/app", "--framing", "lines", "--mode", "reliable", "--keep", "10m", "--reconnect"];
        self.publisher = Some(self.spawn(SOURCE, &words, Stdio::null()));
    }

    pub(super) fn restart_follower(&mut self) {
        if let Some(mut follower) = self.follower.take() {
            assert_eq!(follower.stop(), Some(0), "the follower");
        }
        let position = self.path("position");
        let words = ["subscribe", "logs/app", "--framing", "lines", "--from", "oldest", "--position", &position];
        self.follower = Some(self.spawn(SINK, &words, self.append_to("feed.txt").into()));
    }

    /// The laptop watches the camera, sleeps until the others have given it up, and watches on.
    pub(super) fn sleep_while_watching(&self) {
        /// About two seconds of the camera.
        const SOME_BYTES: u64 = 50_000;
        let file = self.append_to("watched.ts");
        let _viewer = self.spawn(LAPTOP, &["subscribe", "cam/door"], self.append_to("watched.ts").into());
        let watch = |bytes: u64| {
            let length = || file.metadata().expect("it is open").len();
            let before = length();
            eventually("the laptop shows the camera", || (length() >= before + bytes).then_some(()));
        };
        watch(1);
        self.node(LAPTOP).signal("STOP");
        let frozen = std::time::Instant::now();
        self.wait_for_death(LAPTOP);
        eventually("the stall counts as a sleep", || (frozen.elapsed() > Duration::from_secs(6)).then_some(()));
        self.node(LAPTOP).signal("CONT");
        self.wait_for_mesh();
        watch(SOME_BYTES);
    }

    /// The laptop publishes video until the hub records it, and ends.
    pub(super) fn hold_lesson(&self) {
        let mut teacher = self.spawn(LAPTOP, &["publish", "lesson"], Stdio::null());
        let input = teacher.0.stdin.as_mut().expect("it is piped");
        let is_recorded = || Some(self.node(HUB).json(&["status"])?["recorders"][0]["file"].is_string());
        input.write_all(Source::RECORDED).expect("it is taken");
        eventually("the lesson is recorded", || is_recorded()?.then_some(()));
        assert_eq!(teacher.finish(), Some(0));
    }

    /// Checks that the mesh is whole, that the camera sends, and that the feed has every line once.
    pub(super) fn expect_flow(&mut self) {
        self.wait_for_mesh();
        let input = self.publisher.as_mut().and_then(|publisher| publisher.0.stdin.as_mut()).expect("it is piped");
        writeln!(input, "line {}", self.lines).expect("it is taken");
        self.lines += 1;
        let expected: String = (0..self.lines).map(|number| format!("line {number}\n")).collect();
        eventually("the feed is whole", || (self.read("feed.txt") == expected).then_some(()));
        eventually("the camera sends", || {
            (self.node(HUB).json(&["status"])?["cameras"]["cam/door"] == true).then_some(())
        });
    }

    /// The harm that any node lists, each with the node's name.
    pub(super) fn harm(&self) -> Vec<(&'static str, Value)> {
        let mut harm = Vec::new();
        for (name, node) in self.awake() {
            let mut answer: Value = serde_json::from_str(&get(node, "/v1/problems")).expect("it is JSON");
            let listed: Vec<Value> = serde_json::from_value(answer["data"]["problems"].take()).expect("it is a list");
            harm.extend(listed.into_iter().filter(|it| it["severity"] == "harm").map(|problem| (name, problem)));
        }
        harm
    }

    fn logs(&self) -> impl Iterator<Item = (String, String)> {
        let names = [HUB, SOURCE, SINK, LAPTOP, STANDBY, "store"].map(|name| format!("{name}.log"));
        names.into_iter().map(|name| (self.read(&name), name))
    }

    /// Checks that no node lists harm or has logged a warning. No alert may fire at this moment.
    pub(super) fn expect_silence(&mut self) {
        assert_eq!(self.harm(), []);
        for (log, name) in self.logs() {
            let new = &log[self.excused.get(&name).copied().unwrap_or(0)..];
            let warnings: Vec<&str> =
                new.lines().filter(|line| line.contains(" WARN ") || line.contains(" ERROR ")).collect();
            assert_eq!(warnings, [""; 0], "{name}");
        }
        self.scrape(None);
    }

    pub(super) fn forget_warnings(&mut self) {
        self.excused = self.logs().map(|(log, name)| (name, log.len())).collect();
    }

    /// Checks that `doctor` passes everywhere, and that nothing is about to be listed.
    pub(super) fn expect_clean_checkups(&mut self) {
        for node in self.awake().values() {
            eventually("nothing waits for its delay", || {
                (!get(node, "/v1/doctor").contains("not listed")).then_some(())
            });
        }
        for name in [HUB, SINK] {
            self.succeeds(name, &["doctor"]);
        }
        self.expect_silence();
    }

    /// Waits until node `name` lists this harm, and checks that its other views show it too. An alert must fire.
    pub(super) fn expect_alarm(&mut self, name: &str, kind: &str, subject: &str) {
        let is_it = |(at, it): &(&str, Value)| *at == name && it["kind"] == kind && it["subject"] == subject;
        let (_, problem) = eventually(kind, || self.harm().into_iter().find(is_it));
        let remedy = problem["remedy"].as_str().expect("it is text");
        let node = self.node(name);
        for (command, word, code) in [("status", "problem", 0), ("doctor", "FAIL", 10)] {
            let output = node.run(&[command]);
            let said = String::from_utf8_lossy(&output.stdout);
            let is_named = said.lines().any(|line| line.starts_with(word) && line.contains(subject));
            assert!(is_named && said.contains(remedy) && output.status.code() == Some(code), "{said}");
        }
        let series = format!("banyan_problem{{kind=\"{kind}\",subject=\"{subject}\",severity=\"harm\"}} 1\n");
        assert!(get(node, "/metrics").contains(&series), "{series}");
        let is_warning = |line: &str| line.contains(" WARN ") && line.contains(kind);
        eventually("the warning", || self.read(&format!("{name}.log")).lines().any(is_warning).then_some(()));
        self.scrape(Some(kind));
    }

    fn scrape(&mut self, firing: Option<&str>) {
        let metrics = self.awake().into_iter().map(|(name, node)| (name, get(node, "/metrics"))).collect();
        self.scrapes.add(metrics, firing);
    }

    /// Ends the week in order, and tries the alert rules on its metrics.
    pub(super) fn close(mut self) {
        assert_eq!(self.publisher.take().expect("it runs").finish(), Some(0), "the publisher");
        assert_eq!(self.follower.take().expect("it runs").stop(), Some(0), "the follower");
        while let Some(name) = self.nodes.keys().next_back().copied() {
            self.stop(name);
        }
        self.expect_silence();
        self.scrapes.try_rules(self.folder.path());
    }
}

impl Drop for School {
    fn drop(&mut self) {
        if thread::panicking() {
            for (log, name) in self.logs().chain([(self.read("commands.txt"), "commands".to_owned())]) {
                let lines: Vec<&str> = log.lines().collect();
                println!("--- {name}\n{}", lines[lines.len().saturating_sub(12)..].join("\n"));
            }
        }
    }
}

/// The body of a node's answer.
fn get(node: &Process, path: &str) -> String {
    let mut stream = UnixStream::connect(&node.socket).expect("it listens");
    write!(stream, "GET {path} HTTP/1.0\r\nhost: banyan\r\n\r\n").expect("it is taken");
    let answer = io::read_to_string(stream).expect("it is text");
    answer.split_once("\r\n\r\n").expect("it has a body").1.to_owned()
}
