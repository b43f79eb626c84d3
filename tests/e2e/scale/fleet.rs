//! Hosts with a server each, and the meters of what the servers cost.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    os::unix::net::UnixStream,
    path::Path,
    time::{Duration, Instant},
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tempfile::TempDir;

use super::{
    Common,
    figures::Figures,
    lines::{Mode, Sink, Source, System},
};
use crate::{
    network::{self, Done, Network},
    node::{Node, Spec},
};

/// Hosts 1, 2, …, each with a node. Dropping it ends the nodes and removes the hosts.
#[derive(Debug)]
pub(super) struct Fleet {
    nodes: Vec<Node>,
    /// How many hosts take turns to publish, from the first on.
    publishers: usize,
    _folder: TempDir,
    _network: Network,
}

impl Fleet {
    /// Starts the nodes, and waits until all know all. Without `mdns`, host 1 is everybody's bootstrap address.
    pub(super) fn start(banyan: &Path, common: &Common, hosts: usize, mdns: bool) -> Done<Self> {
        // A subscription is a socket, here and in the node.
        let most = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most })?;
        let (network, folder) = (Network::unlimited(hosts)?, tempfile::tempdir_in(network::FOLDER)?);
        let mut nodes = Vec::new();
        for host in 1..=hosts {
            let name = network::namespace(host);
            let (data_dir, socket) = (folder.path().join(&name), folder.path().join(format!("{name}.sock")));
            let mut spec = Spec::with_defaults(banyan, &name, data_dir, socket);
            spec.before = inside(host).to_vec();
            if !mdns {
                spec.args(&["--no-mdns", "--bootstrap", &network::address(1)]);
            }
            // Link probes cost megabytes once, at a moment that depends on the machine's load. They would count as whatever is
            // being measured then.
            spec.args(&["--no-probes"]);
            spec.args(&common.run_args.split_whitespace().collect::<Vec<_>>());
            let mut node = Node::new(spec);
            node.start()?;
            nodes.push(node);
        }
        for node in &nodes {
            node.knows(hosts - 1).map_err(|error| {
                let log = fs::read_to_string(node.log()).unwrap_or_default();
                format!("{error}; its log ends with: {}", log.lines().last().unwrap_or_default())
            })?;
        }
        Ok(Self { nodes, publishers: hosts, _folder: folder, _network: network })
    }

    /// Leaves all tracks to the first host.
    pub(super) fn keep_one_publisher(&mut self) {
        self.publishers = 1;
    }

    pub(super) fn kill(&mut self, host: usize) {
        self.nodes[host - 1].kill();
    }

    /// Peers that nodes do not count as alive, summed over the nodes. A node that does not answer counts nobody.
    pub(super) fn thought_dead(&self) -> usize {
        let alive = |node: &Node| usize::try_from(node.view("/v1/status").ok()?["peers"].as_u64()?).ok();
        self.nodes.iter().map(|node| (self.nodes.len() - 1).saturating_sub(alive(node).unwrap_or(0))).sum()
    }

    fn request(&self, host: usize, head: &str) -> Done<UnixStream> {
        let mut stream = UnixStream::connect(&self.nodes[host - 1].spec.socket)?;
        stream.set_write_timeout(Some(Duration::from_secs(10)))?;
        stream.write_all(format!("{head}\r\nhost: banyan\r\n\r\n").as_bytes())?;
        Ok(stream)
    }
}

impl System for Fleet {
    fn hosts(&self) -> usize {
        self.nodes.len()
    }

    fn origin(&self, track: usize) -> usize {
        1 + track % self.publishers
    }

    fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(Node::pid).collect()
    }

    fn subscribe(&self, host: usize, track: &str) -> Done<Source> {
        // With HTTP/1.0 the body comes without chunk headers.
        Ok(Box::new(self.request(host, &format!("GET /v1/tracks/{track}/subscribe?framing=lines HTTP/1.0"))?))
    }

    fn publish(&self, host: usize, track: &str, mode: Mode) -> Done<Sink> {
        let target = format!("/v1/tracks/{track}/publish?framing=lines&mode={}", mode.as_str());
        let mut stream = self.request(host, &format!("POST {target} HTTP/1.1\r\ntransfer-encoding: chunked"))?;
        Ok(Box::new(move |line| stream.write_all(format!("{:x}\r\n{line}\n\r\n", line.len() + 1).as_bytes())))
    }
}

/// The words before a command that run it on a host.
pub(super) fn inside(host: usize) -> [String; 2] {
    ["nsenter".to_owned(), format!("--net={}", network::namespace_file(host))]
}

/// Readings of the counters of all hosts at one moment.
#[derive(Debug)]
pub(super) struct Meter {
    at: Instant,
    /// Bytes that the hosts have sent, with the headers from Ethernet up.
    sent: u64,
    /// Nanoseconds on a processor, by thread.
    threads: BTreeMap<String, u64>,
}

impl Meter {
    pub(super) fn read(system: &dyn System) -> Done<Self> {
        let mut threads = BTreeMap::new();
        for pid in system.pids() {
            for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
                // A thread may end meanwhile.
                let stat = fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
                let ran = stat.split(' ').next().and_then(|nanos| nanos.parse::<u64>().ok());
                threads.extend(ran.map(|ran| (task.file_name().to_string_lossy().into_owned(), ran)));
            }
        }
        Ok(Self { at: Instant::now(), sent: Network::bytes_sent()?, threads })
    }

    /// The mean cost of a host from this reading until now.
    pub(super) fn cost(&self, system: &dyn System) -> Done<Cost> {
        let (now, hosts) = (Self::read(system)?, system.hosts() as f64);
        let ran = |(thread, ran): (&String, &u64)| ran.saturating_sub(self.threads.get(thread).copied().unwrap_or(0));
        Ok(Cost {
            seconds: (now.at - self.at).as_secs_f64(),
            kb: now.sent.saturating_sub(self.sent) as f64 / 1e3 / hosts,
            cpu_ms: now.threads.iter().map(ran).sum::<u64>() as f64 / 1e6 / hosts,
        })
    }
}

/// The mean cost of a host over a period.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub(super) seconds: f64,
    /// Kilobytes on the wire.
    pub(super) kb: f64,
    /// Milliseconds of processor time.
    pub(super) cpu_ms: f64,
}

impl Cost {
    /// Measures what happens during `period`.
    pub(super) fn of(system: &dyn System, period: impl FnOnce()) -> Done<Self> {
        let meter = Meter::read(system)?;
        period();
        meter.cost(system)
    }

    /// The cost beyond that of `base` over the same time.
    pub(super) fn beyond(self, base: Self) -> Self {
        let share = self.seconds / base.seconds;
        Self { seconds: self.seconds, kb: self.kb - base.kb * share, cpu_ms: self.cpu_ms - base.cpu_ms * share }
    }

    pub(super) fn kbit_per_s(self) -> f64 {
        self.kb * 8.0 / self.seconds
    }

    pub(super) fn core_percent(self) -> f64 {
        self.cpu_ms / 10.0 / self.seconds
    }

    /// Notes the sums.
    pub(super) fn report(self, figures: &mut Figures, name: &str) {
        figures.set(&format!("{name}_kb"), self.kb);
        figures.set(&format!("{name}_cpu_ms"), self.cpu_ms);
    }

    /// Notes the rates.
    pub(super) fn report_rates(self, figures: &mut Figures, name: &str) {
        figures.set(&format!("{name}_kbit_per_s"), self.kbit_per_s());
        figures.set(&format!("{name}_core_percent"), self.core_percent());
    }
}
