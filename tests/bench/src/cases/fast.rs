//! One large file to all hosts over links without a rate limit, where the processors decide.
//!
//! Every host is a network namespace, and the files are in memory. A host's cost is the CPU time of all its processes.

use std::{
    env,
    ffi::OsStr,
    fs::{self, File},
    io::{BufRead, BufReader, Read, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::{
    fleet::REST,
    network::{FOLDER, Network, address, namespace},
    outcome::at_most,
    probe,
    system::Failure,
};

/// The host that has the file.
const SOURCE: usize = 1;
/// The file's name.
const FILE: &str = "file";
/// The unit in which files are written and compared.
const MEGABYTE: usize = 1_000_000;
/// The longest time for one transfer.
const LIMIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The hosts and the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Args)]
pub(crate) struct Cluster {
    /// Number of receivers.
    #[arg(long, default_value_t = 3, value_parser = at_most::<usize>(199))]
    pub(crate) receivers: usize,
    /// Size of the file in MB. Every host keeps a copy in memory.
    #[arg(long, default_value_t = 1000, value_parser = at_most::<usize>(1_000_000))]
    pub(crate) megabytes: usize,
}

/// A way to copy the file to all receivers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Method {
    Send,
    Track,
    Chain,
    Rsync,
}

impl Method {
    /// All methods, in the order of the table.
    pub(crate) const ALL: [Self; 4] = [Self::Send, Self::Track, Self::Chain, Self::Rsync];

    /// The method's name in the table.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Send => "`banyan send`",
            Self::Track => "a reliable track",
            Self::Chain => "a static TLS chain",
            Self::Rsync => "rsync, not encrypted",
        }
    }
}

/// The cost of one transfer.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cost {
    /// The time until all commands had ended.
    pub(crate) seconds: f64,
    /// CPU seconds per GB of the file, at the source.
    pub(crate) source_s_gb: f64,
    /// The same at the median receiver.
    pub(crate) receiver_s_gb: f64,
    /// The same at the busiest host, which may be the source.
    pub(crate) busiest_s_gb: f64,
}

/// A process on a host. It is killed when dropped.
struct Process {
    host: usize,
    child: Child,
    /// Whether the transfer lasts until the process ends. Otherwise it is a daemon.
    is_command: bool,
    /// Its CPU seconds before the transfer.
    cpu_before: f64,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One transfer.
struct Trial<'a> {
    banyan: &'a Path,
    folder: &'a Path,
    hosts: usize,
    processes: Vec<Process>,
}

/// Copies the file by `method`. This process must have network namespaces of its own: see [`crate::network::enter`].
///
/// # Errors
/// A command has failed, or a copy differs from the file.
pub(crate) fn run(method: Method, cluster: Cluster, banyan: &Path) -> Result<Cost, Failure> {
    let hosts = cluster.receivers + 1;
    let _network = Network::unlimited(hosts)?;
    let folder = Path::new(FOLDER).join("run");
    fs::create_dir(&folder)?;
    let cost = Trial { banyan, folder: &folder, hosts, processes: Vec::new() }.measure(method, cluster.megabytes);
    fs::remove_dir_all(&folder)?;
    cost
}

impl Trial<'_> {
    fn measure(mut self, method: Method, megabytes: usize) -> Result<Cost, Failure> {
        write_noise(&self.folder.join(FILE), megabytes)?;
        for host in SOURCE..=self.hosts {
            fs::create_dir(self.home(host))?;
        }
        let senders = match method {
            Method::Send => self.prepare_send()?,
            Method::Track => self.prepare_track()?,
            Method::Chain => self.prepare_chain()?,
            Method::Rsync => self.prepare_rsync()?,
        };
        // Daemons begin to listen, and nodes measure their links.
        sleep(3 * REST);

        for process in &mut self.processes {
            process.cpu_before = probe::process(process.child.id())?.cpu_seconds;
        }
        let start = Instant::now();
        for sender in senders {
            self.start(SOURCE, sender, true)?;
        }
        self.wait_for_commands(start + LIMIT)?;
        let seconds = start.elapsed().as_secs_f64();
        // A daemon's children count once it has collected them.
        sleep(REST);

        let mut s_gb = vec![0.0; self.hosts];
        for process in &mut self.processes {
            let used = probe::process(process.child.id())?.cpu_seconds - process.cpu_before;
            s_gb[process.host - SOURCE] += used * 1000.0 / megabytes as f64;
            if process.is_command && !process.child.wait()?.success() {
                return Err(format!("a command on host {} has failed", process.host).into());
            }
        }
        self.check_copies(method)?;
        let source_s_gb = s_gb.remove(0);
        s_gb.sort_by(f64::total_cmp);
        let busiest_s_gb = s_gb.iter().copied().fold(source_s_gb, f64::max);
        Ok(Cost { seconds, source_s_gb, receiver_s_gb: s_gb[s_gb.len() / 2], busiest_s_gb })
    }

    /// Starts the nodes. Like the other `prepare` methods, returns the commands that the source runs for the transfer.
    fn prepare_send(&mut self) -> Result<Vec<Command>, Failure> {
        self.start_nodes()?;
        let mut send = self.banyan_on(SOURCE, &["send"]);
        send.arg(self.folder.join(FILE));
        Ok(vec![send])
    }

    fn prepare_track(&mut self) -> Result<Vec<Command>, Failure> {
        self.start_nodes()?;
        for host in SOURCE + 1..=self.hosts {
            let mut subscribe = self.banyan_on(host, &["subscribe", FILE]);
            subscribe.stdout(File::create(self.home(host).join(FILE))?);
            self.start(host, subscribe, true)?;
        }
        let mut publish = self.banyan_on(SOURCE, &["publish", FILE, "--mode", "reliable"]);
        publish.stdin(File::open(self.folder.join(FILE))?);
        Ok(vec![publish])
    }

    /// Starts the chain from its end, since each host needs the certificate of the next.
    fn prepare_chain(&mut self) -> Result<Vec<Command>, Failure> {
        let mut next = Vec::new();
        for host in (SOURCE + 1..=self.hosts).rev() {
            let mut hop = command_on(host, env::current_exe()?);
            hop.arg("hop").arg(self.home(host).join(FILE)).args(&next).stdout(Stdio::piped());
            let output = self.start(host, hop, true)?.stdout.take().ok_or("no output")?;
            let certificate = BufReader::new(output).lines().next().ok_or("a host of the chain did not start")??;
            next = vec![format!("--next={}", address(host)), format!("--certificate={certificate}")];
        }
        let mut source = command_on(SOURCE, env::current_exe()?);
        source.args(["hop", "--source"]).arg(self.folder.join(FILE)).args(&next);
        Ok(vec![source])
    }

    fn prepare_rsync(&mut self) -> Result<Vec<Command>, Failure> {
        let mut copies = Vec::new();
        for host in SOURCE + 1..=self.hosts {
            let (home, config) = (self.home(host), self.home(host).with_extension("conf"));
            let module = format!("[home]\npath = {}\nread only = false\nuid = 0\ngid = 0\n", home.display());
            fs::write(&config, format!("reverse lookup = false\nuse chroot = false\n{module}"))?;
            let mut daemon = command_on(host, "rsync");
            daemon.args(["--daemon", "--no-detach", "--config"]).arg(config);
            self.start(host, daemon, false)?;
            let mut copy = command_on(SOURCE, "rsync");
            copy.arg(self.folder.join(FILE)).arg(format!("{}::home", address(host)));
            copies.push(copy);
        }
        Ok(copies)
    }

    /// Starts a node on every host, and waits until each knows all others.
    fn start_nodes(&mut self) -> Result<(), Failure> {
        for host in SOURCE..=self.hosts {
            let mut node = self.banyan_on(host, &["run", "--label", &namespace(host), "--library-accept", "all"]);
            node.arg("--library").arg(self.home(host)).arg("--data-dir").arg(self.home(host).with_extension("data"));
            self.start(host, node, false)?;
        }
        let peers = format!("peers={}", self.hosts - 1);
        for host in SOURCE..=self.hosts {
            if !self.banyan_on(host, &["wait", &peers, "--timeout", "60"]).status()?.success() {
                return Err(format!("the node of host {host} did not find its peers").into());
            }
        }
        Ok(())
    }

    /// The folder in which a host stores its copy.
    fn home(&self, host: usize) -> PathBuf {
        self.folder.join(namespace(host))
    }

    fn banyan_on(&self, host: usize, arguments: &[&str]) -> Command {
        let mut command = command_on(host, self.banyan);
        command.args(arguments).arg("--socket").arg(self.home(host).with_extension("sock"));
        command
    }

    fn start(&mut self, host: usize, mut command: Command, is_command: bool) -> Result<&mut Child, Failure> {
        self.processes.push(Process { host, child: command.spawn()?, is_command, cpu_before: 0.0 });
        Ok(&mut self.processes.last_mut().expect("it was just added").child)
    }

    /// Waits until all commands have ended. They are not collected, so that their CPU time can still be read.
    fn wait_for_commands(&self, deadline: Instant) -> Result<(), Failure> {
        for process in self.processes.iter().filter(|process| process.is_command) {
            while !probe::process(process.child.id())?.has_ended {
                if Instant::now() > deadline {
                    return Err(format!("host {} is not done after {LIMIT:?}", process.host).into());
                }
                sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn check_copies(&self, method: Method) -> Result<(), Failure> {
        let original = hash(&self.folder.join(FILE))?;
        for host in SOURCE + 1..=self.hosts {
            let mut copy = self.home(host).join(FILE);
            // A library stores a file in a package of the same name.
            if method == Method::Send {
                copy.push(FILE);
            }
            if hash(&copy)? != original {
                return Err(format!("the copy of host {host} differs").into());
            }
        }
        Ok(())
    }
}

/// A command that runs in the network namespace of a host, without input or output.
fn command_on(host: usize, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &namespace(host)]).arg(program);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Writes a file that cannot be compressed, and in which no piece repeats.
fn write_noise(path: &Path, megabytes: usize) -> Result<(), Failure> {
    let (mut file, mut noise) = (File::create(path)?, blake3::Hasher::new().finalize_xof());
    let mut buffer = vec![0; MEGABYTE];
    for _ in 0..megabytes {
        noise.read_exact(&mut buffer)?;
        file.write_all(&buffer)?;
    }
    Ok(())
}

fn hash(path: &Path) -> Result<blake3::Hash, Failure> {
    let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(blake3::Hasher::new().update_reader(file)?.finalize())
}
