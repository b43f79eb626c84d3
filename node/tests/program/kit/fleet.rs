//! A mesh of real processes of the program.

use std::{
    io::Write,
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use banyan_testkit::{banyan, eventually, listen_address};
use serde_json::Value;

/// Node 0 shows itself on a TCP port. It publishes the track `cam/1`, to which all others subscribe, unless the fleet is quiet.
pub(crate) struct Fleet {
    folder: tempfile::TempDir,
    nodes: Vec<Child>,
    others: Vec<Child>,
    /// The site of each node, if they are named.
    sites: Vec<String>,
}

impl Fleet {
    /// Nodes with two slots each that know each other, and nothing is published.
    pub(crate) fn quiet(count: usize) -> Self {
        Self::meet(count, Vec::new())
    }

    fn meet(count: usize, sites: Vec<String>) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut fleet = Self { folder, nodes: Vec::new(), others: Vec::new(), sites };
        fleet.run("--http 127.0.0.1:0 --root-slots 2");
        let address = eventually("an address", || Some(fleet.view(0, "status")?["addresses"][0].as_str()?.to_owned()));
        for _ in 1..count {
            fleet.run(&format!("--bootstrap {address}"));
        }
        eventually("everyone knows everyone", || {
            (0..count)
                .all(|at| fleet.view(at, "status").is_some_and(|status| status["peers"] == count - 1))
                .then_some(())
        });
        fleet
    }

    /// Nodes with two slots each, all attached.
    pub(crate) fn start(count: usize) -> Self {
        Self::attach(Self::quiet(count))
    }

    /// As [`Fleet::start`], with one node for each name of a site.
    pub(crate) fn in_sites(sites: &[&str]) -> Self {
        Self::attach(Self::meet(sites.len(), sites.iter().map(ToString::to_string).collect()))
    }

    fn attach(mut fleet: Self) -> Self {
        let count = fleet.nodes.len();
        let mut publisher = fleet.command(0, "publish cam/1 --framing lines --mode live").stdin(Stdio::piped()).spawn();
        let mut lines = publisher.as_mut().expect("it runs").stdin.take().expect("it is piped");
        // Until the publisher is gone.
        thread::spawn(move || {
            while writeln!(lines, "one line of the stream").is_ok() {
                thread::park_timeout(Duration::from_millis(50));
            }
        });
        fleet.others.push(publisher.expect("it runs"));
        for at in 1..count {
            let subscriber = fleet.command(at, "subscribe cam/1").stdin(Stdio::null()).stdout(Stdio::null()).spawn();
            fleet.others.push(subscriber.expect("it runs"));
        }
        eventually("all are attached", || (fleet.attached("cam/1") == count).then_some(()));
        fleet
    }

    /// Publishes a track on node 0 until `content` is through.
    pub(crate) fn publish(&self, track: &str, content: &[u8]) {
        let mut publisher = self.begin(track, content);
        drop(publisher.stdin.take());
        assert!(publisher.wait().expect("it ends").success());
    }

    /// Publishes `content`, and keeps the track open until the publisher's input is dropped.
    pub(crate) fn begin(&self, track: &str, content: &[u8]) -> Child {
        let mut publisher =
            self.command(0, &format!("publish {track}")).stdin(Stdio::piped()).spawn().expect("it runs");
        publisher.stdin.as_mut().expect("it is piped").write_all(content).expect("it is taken");
        publisher
    }

    fn run(&mut self, rest: &str) {
        let at = self.nodes.len();
        let line = format!("run --no-mdns --label n{at} --listen {} --capacity 2 --log off {rest}", listen_address());
        let mut command = self.command(at, &line);
        let data = self.folder.path().join(format!("data-{at}"));
        let out = std::fs::File::create(self.folder.path().join(format!("out-{at}"))).expect("it is writable");
        command.envs(self.sites.get(at).map(|site| ("BANYAN_SITE", site)));
        command.arg("--data-dir").arg(data).stdin(Stdio::null()).stdout(out);
        self.nodes.push(command.spawn().expect("it runs"));
    }

    /// A command at a node, which says nothing on standard error.
    pub(crate) fn command(&self, at: usize, line: &str) -> Command {
        let mut command = banyan(&[]);
        command.args(line.split(' ')).arg("--socket").arg(self.socket(at)).stderr(Stdio::null());
        command
    }

    pub(crate) fn socket(&self, at: usize) -> PathBuf {
        self.folder.path().join(format!("{at}.sock"))
    }

    /// Where node 0 shows itself.
    pub(crate) fn page(&self) -> String {
        eventually("the banner", || {
            let out = std::fs::read_to_string(self.folder.path().join("out-0")).ok()?;
            Some(out.lines().find_map(|line| line.strip_prefix("page       "))?.to_owned())
        })
    }

    /// A node's view. Empty while the node does not answer.
    pub(crate) fn view(&self, at: usize, what: &str) -> Option<Value> {
        let output = self.command(at, &format!("{what} --format json")).stdin(Stdio::null()).output().ok()?;
        Some(serde_json::from_slice::<Value>(&output.stdout).ok()?["data"].take())
    }

    /// How many nodes have a place in the tree of a track.
    pub(crate) fn attached(&self, track: &str) -> usize {
        let tree = self.view(0, &format!("tree {track}")).unwrap_or_default();
        tree["nodes"].as_array().map_or(0, |nodes| nodes.iter().filter(|node| node["attached"] == true).count())
    }

    /// Kills these nodes at once.
    pub(crate) fn kill(&mut self, nodes: &[usize]) {
        for at in nodes {
            self.nodes[*at].kill().expect("it runs");
        }
    }

    /// Kills a node that feeds others but is not the origin; answers its id, and its name.
    pub(crate) fn kill_relay(&mut self) -> (String, String) {
        self.kill_relay_of("cam/1")
    }

    /// The same of another track.
    pub(crate) fn kill_relay_of(&mut self, track: &str) -> (String, String) {
        let (peer, label) = eventually("a relay", || {
            let tree = self.view(0, &format!("tree {track}"))?;
            let relay = tree["nodes"].as_array()?.iter().find(|node| node["role"] == "relay")?;
            Some((relay["peer_id"].as_str()?.to_owned(), relay["label"].as_str()?.to_owned()))
        });
        let at: usize = label[1..].parse().expect("nodes are called so");
        self.nodes[at].kill().expect("it runs");
        (peer, label)
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for child in self.others.iter_mut().chain(&mut self.nodes) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
