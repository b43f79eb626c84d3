//! Hosts in network namespaces, and links that have a rate. The benchmark beside other systems uses this file too.

use std::{
    env,
    error::Error,
    fs,
    path::Path,
    process::{Command, ExitCode, Stdio},
};

/// The result of a step of a test.
pub(crate) type Done<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Set in a process that has namespaces of its own.
const INSIDE: &str = "BANYAN_TEST_INSIDE";
/// The exit code of a test that cannot run here.
pub(crate) const SKIPPED: u8 = 77;
/// A folder in memory that only such a process sees, and that is gone with it.
pub(crate) const FOLDER: &str = "/run/banyan-test";

/// Runs this program again in new PID, mount and network namespaces, and returns its exit status. Everything created
/// there disappears with it. Returns `None` inside that run.
pub(crate) fn enter() -> Done<Option<ExitCode>> {
    if env::var_os(INSIDE).is_some() {
        // Names of network namespaces are files there: those of the system stay as they are.
        fs::create_dir_all("/run/netns")?;
        command("mount -t tmpfs tmpfs /run/netns")?;
        fs::create_dir_all(FOLDER)?;
        command(&format!("mount -t tmpfs tmpfs {FOLDER}"))?;
        return Ok(None);
    }
    let apart = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let allowed = Command::new("unshare").args(apart).arg("true").stderr(Stdio::null()).status();
    if !allowed.is_ok_and(|status| status.success()) {
        eprintln!("cannot make network namespaces here: run it as root, with util-linux and iproute2; skipped");
        return Ok(Some(ExitCode::from(SKIPPED)));
    }
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare"]).args(apart);
    let status = command.arg(env::current_exe()?).args(env::args_os().skip(1)).env(INSIDE, "1").status()?;
    Ok(Some(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))))
}

/// Hosts 1, 2, …, in a network namespace of this process that holds nothing else.
#[derive(Debug)]
pub(crate) struct Network {
    hosts: usize,
}

/// The longest queueing delay of a packet.
const QUEUE: &str = "50ms";
/// The burst size: about the buffer of a small switch. With 16 KiB, the timers of 24 ports take half of two cores.
const BURST: &str = "64kb";

impl Network {
    /// Hosts with links of these rates, in Mbit/s.
    pub(crate) fn new(links: &[f64]) -> Done<Self> {
        let network = Self::connect(links.len())?;
        for (place, rate) in links.iter().enumerate() {
            let (host, port) = (namespace(place + 1), format!("port{}", place + 1));
            command(&format!("tc qdisc add dev {port} root {}", limit(*rate)))?;
            command(&format!("tc -n {host} qdisc add dev eth0 root {}", limit(*rate)))?;
        }
        Ok(network)
    }

    /// Hosts whose links have no rate, and who know each other's hardware addresses. All namespaces of a machine share one
    /// ARP cache, by default of 1,024 entries, beyond which packets are dropped; permanent entries do not count.
    #[allow(dead_code, reason = "the benchmark beside other systems does not")]
    pub(crate) fn unlimited(hosts: usize) -> Done<Self> {
        let network = Self::connect(hosts)?;
        let entry =
            |host| format!("neighbour add {} lladdr {} dev eth0 nud permanent\n", address(host), hardware(host));
        let batch = format!("{FOLDER}/neighbours");
        for host in 1..=hosts {
            fs::write(&batch, (1..=hosts).filter(|other| *other != host).map(entry).collect::<String>())?;
            command(&format!("ip -n {} -batch {batch}", namespace(host)))?;
        }
        Ok(network)
    }

    fn connect(hosts: usize) -> Done<Self> {
        let network = Self { hosts };
        command("ip link add name switch type bridge")?;
        command("ip link set dev switch up")?;
        for host in 1..=hosts {
            command(&format!("ip link add name port{host} type veth peer name cable"))?;
            add_host(host, "cable")?;
            command(&format!("ip link set dev port{host} master switch up"))?;
        }
        Ok(network)
    }

    /// Bytes that all hosts together have sent: those that the ports of the switch have received.
    #[allow(dead_code, reason = "the benchmark beside other systems does not")]
    pub(crate) fn bytes_sent() -> Done<u64> {
        let devices = fs::read_to_string("/proc/self/net/dev")?;
        let ports = devices.lines().filter_map(|line| line.trim_start().strip_prefix("port")?.split_once(':'));
        Ok(ports.filter_map(|(_, counters)| counters.split_whitespace().next()?.parse::<u64>().ok()).sum())
    }

    /// Changes the rate of a link, both ways; places begin with 0.
    #[allow(dead_code, reason = "the benchmark beside other systems does not")]
    pub(crate) fn limit(&self, place: usize, rate: f64) -> Done {
        command(&format!("tc qdisc change dev port{} root {}", place + 1, limit(rate)))?;
        command(&format!("tc -n {} qdisc change dev eth0 root {}", namespace(place + 1), limit(rate)))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 1..=self.hosts {
            // The namespace goes later, if at all: a process may still be there.
            let _ = command(&format!("ip link del dev port{host}"));
            remove_host(host);
        }
        let _ = command("ip link del dev switch");
    }
}

/// The network namespace of a host; hosts begin with 1.
pub(crate) fn namespace(host: usize) -> String {
    format!("h{host}")
}

/// The file that stands for the network namespace of a host.
#[allow(dead_code, reason = "the benchmark beside other systems does not")]
pub(crate) fn namespace_file(host: usize) -> String {
    format!("/run/netns/{}", namespace(host))
}

/// The IP address of a host.
pub(crate) fn address(host: usize) -> String {
    format!("10.78.0.{host}")
}

fn hardware(host: usize) -> String {
    format!("02:00:00:00:00:{host:02x}")
}

/// Makes a host with its [`address`]; `device` becomes its `eth0`.
pub(crate) fn add_host(host: usize, device: &str) -> Done {
    let namespace = namespace(host);
    command(&format!("ip netns add {namespace}"))?;
    command(&format!("ip link set dev {device} netns {namespace} name eth0 address {}", hardware(host)))?;
    command(&format!("ip -n {namespace} address add {}/24 brd + dev eth0", address(host)))?;
    command(&format!("ip -n {namespace} link set dev lo up"))?;
    command(&format!("ip -n {namespace} link set dev eth0 up"))?;
    command(&format!("ip -n {namespace} route add default dev eth0"))
}

/// Chooses the congestion control of a host's TCP connections to the other hosts.
#[allow(dead_code, reason = "the benchmark beside other systems does not")]
pub(crate) fn set_congestion_control(host: usize, name: &str) -> Done {
    command(&format!("ip -n {} route replace 10.78.0.0/24 dev eth0 congctl {name}", namespace(host)))
}

/// Frees the name of a host. Its namespace goes with its last process.
pub(crate) fn remove_host(host: usize) {
    let _ = command(&format!("ip netns del {}", namespace(host)));
}

fn limit(rate: f64) -> String {
    format!("tbf rate {}kbit burst {BURST} latency {QUEUE}", (rate * 1000.0).round())
}

/// Runs a command whose arguments have no spaces.
pub(crate) fn command(line: &str) -> Done {
    let mut words = line.split(' ');
    let program = Path::new(words.next().unwrap_or_default());
    let output = Command::new(program).args(words).output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr).trim()).into()),
    }
}
