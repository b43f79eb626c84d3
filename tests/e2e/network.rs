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
const SKIPPED: u8 = 77;
/// A folder in memory that only such a process sees, and that is gone with it.
pub(crate) const FOLDER: &str = "/run/banyan-test";

/// Reports that the run needs `what`, and returns the exit code that says so.
pub(crate) fn skip(what: &str) -> ExitCode {
    banyan_testkit::skip(what);
    ExitCode::from(SKIPPED)
}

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
        return Ok(Some(skip("root, util-linux and iproute2, to make network namespaces")));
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
    trunks: usize,
    burst: Burst,
}

/// What a link passes at once after a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Burst {
    /// A millisecond of its rate, and at least three packets. Delays are then those of a wire. Each burst costs a timer, so two
    /// cores carry about 100 Mbit/s over all slow links together.
    #[allow(dead_code, reason = "the benchmark beside other systems measures rates")]
    Wire,
    /// 64 kB, which hides the delay of each hop. It is for the rates of links that never pause.
    Bucket,
}

/// The longest queueing delay of a packet.
const QUEUE: &str = "50ms";
/// The last byte of the router's address in every subnet.
const ROUTER: usize = 254;

impl Network {
    /// Hosts with links of these rates, in Mbit/s.
    pub(crate) fn new(links: &[f64], burst: Burst) -> Done<Self> {
        let hosts: Vec<_> = links.iter().map(|rate| (0, *rate)).collect();
        Self::with_sites(&hosts, &[], false, burst, |_, ends| lay_cable(ends))
    }

    /// Hosts, each with its site and the rate of its link. A site is a switch, and each site after site 0 hangs on that
    /// one by a trunk with a rate from it and a rate to it. `lay` makes the two devices of a site's trunk. The sites are
    /// one subnet unless they are `routed`; then this namespace is the router.
    pub(crate) fn with_sites(
        hosts: &[(usize, f64)],
        trunks: &[[f64; 2]],
        routed: bool,
        burst: Burst,
        lay: impl Fn(usize, [&str; 2]) -> Done,
    ) -> Done<Self> {
        let sites: Vec<usize> = hosts.iter().map(|(site, _)| *site).collect();
        let mut network = Self::connect(&sites, trunks.len(), routed)?;
        network.burst = burst;
        for (place, (_, rate)) in hosts.iter().enumerate() {
            network.limit(place, *rate)?;
        }
        for (site, rates) in (1..).zip(trunks) {
            let [down, up] = trunk_ends(site);
            lay(site, [&down, &up])?;
            command(&format!("ip link set dev {up} master switch{site} up"))?;
            if routed {
                command(&format!("ip address add {}/24 dev {down}", address_in(site, ROUTER)))?;
                command(&format!("ip link set dev {down} up"))?;
            } else {
                command(&format!("ip link set dev {down} master switch0 up"))?;
            }
            for (device, rate) in [down, up].iter().zip(rates) {
                command(&format!("tc qdisc add dev {device} root {}", trunk_limit(*rate, burst)))?;
            }
        }
        Ok(network)
    }

    /// Hosts whose links have no rate.
    pub(crate) fn unlimited(hosts: usize) -> Done<Self> {
        Self::connect(&vec![0; hosts], 0, false)
    }

    /// Makes the switches, and a host in each of `sites`.
    fn connect(sites: &[usize], trunks: usize, routed: bool) -> Done<Self> {
        let network = Self { hosts: sites.len(), trunks, burst: Burst::Bucket };
        for site in 0..=trunks {
            command(&format!("ip link add name switch{site} up type bridge"))?;
        }
        if routed {
            fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
            // Otherwise the switch of a site answers for the router, and packets bypass the trunk.
            fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1")?;
            command(&format!("ip address add {}/24 dev switch0", address_in(0, ROUTER)))?;
        }
        let subnet = |host: usize| if routed { sites[host - 1] } else { 0 };
        let batch = format!("{FOLDER}/neighbours");
        for (host, site) in (1..).zip(sites) {
            lay_cable([&format!("port{host}"), "cable"])?;
            add_host_in(subnet(host), host, "cable")?;
            command(&format!("ip link set dev port{host} master switch{site} up"))?;
            // All namespaces of a machine share one ARP cache, by default of 1,024 entries, beyond which packets are
            // dropped; permanent entries do not count.
            let entry = |other| {
                let (address, hardware) = (address_in(subnet(other), other), hardware(other));
                format!("neighbour add {address} lladdr {hardware} dev eth0 nud permanent\n")
            };
            let others = (1..=sites.len()).filter(|other| *other != host && subnet(*other) == subnet(host));
            let gateway = routed.then(|| format!("route replace default via {}\n", address_in(*site, ROUTER)));
            fs::write(&batch, others.map(entry).chain(gateway).collect::<String>())?;
            command(&format!("ip -n {} -batch {batch}", namespace(host)))?;
        }
        Ok(network)
    }

    /// Bytes that each trunk has carried from site 0 and to site 0. The counters are those of the queues, since a device
    /// leaves out the headers of offloaded segments.
    #[allow(dead_code, reason = "the benchmark beside other systems does not")]
    pub(crate) fn trunk_bytes(&self) -> Done<Vec<[u64; 2]>> {
        let shown = Command::new("tc").args(["-json", "-statistics", "qdisc", "show"]).output()?;
        let queues: Vec<serde_json::Value> = serde_json::from_slice(&shown.stdout)?;
        let bytes = |device: String| {
            let queue = queues.iter().find(|queue| queue["dev"] == device.as_str() && queue["kind"] == "tbf");
            queue.and_then(|queue| queue["bytes"].as_u64()).ok_or_else(|| format!("{device} has no counter"))
        };
        (1..=self.trunks).map(trunk_ends).map(|[down, up]| Ok([bytes(down)?, bytes(up)?])).collect()
    }

    /// Bytes that all hosts together have sent: those that the ports of the switch have received.
    #[allow(dead_code, reason = "the benchmark beside other systems does not")]
    pub(crate) fn bytes_sent() -> Done<u64> {
        let devices = fs::read_to_string("/proc/self/net/dev")?;
        let ports = devices.lines().filter_map(|line| line.trim_start().strip_prefix("port")?.split_once(':'));
        Ok(ports.filter_map(|(_, counters)| counters.split_whitespace().next()?.parse::<u64>().ok()).sum())
    }

    /// Sets the rate of a link, both ways; places begin with 0.
    pub(crate) fn limit(&self, place: usize, rate: f64) -> Done {
        command(&format!("tc qdisc replace dev port{} root {}", place + 1, limit(rate, self.burst)))?;
        self.limit_uplink(place, rate)
    }

    /// Sets the rate at which a host sends.
    pub(crate) fn limit_uplink(&self, place: usize, rate: f64) -> Done {
        command(&format!("tc -n {} qdisc replace dev eth0 root {}", namespace(place + 1), limit(rate, self.burst)))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in 1..=self.hosts {
            // The namespace goes later, if at all: a process may still be there.
            let _ = command(&format!("ip link del dev port{host}"));
            remove_host(host);
        }
        let trunks = (1..=self.trunks).flat_map(trunk_ends);
        for device in trunks.chain((0..=self.trunks).map(|site| format!("switch{site}"))) {
            let _ = command(&format!("ip link del dev {device}"));
        }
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

/// The IP address of a host where there is one subnet.
pub(crate) fn address(host: usize) -> String {
    address_in(0, host)
}

/// The IP address of a host in a subnet.
pub(crate) fn address_in(subnet: usize, host: usize) -> String {
    format!("10.78.{subnet}.{host}")
}

/// The devices of a site's trunk: the one that sends from site 0, and the one that sends to it.
fn trunk_ends(site: usize) -> [String; 2] {
    [format!("trunk{site}down"), format!("trunk{site}up")]
}

/// Makes two devices that are joined by a cable.
pub(crate) fn lay_cable([one, other]: [&str; 2]) -> Done {
    command(&format!("ip link add name {one} type veth peer name {other}"))
}

fn hardware(host: usize) -> String {
    format!("02:00:00:00:00:{host:02x}")
}

/// Makes a host with its [`address`]; `device` becomes its `eth0`.
#[allow(dead_code, reason = "the benchmark beside other systems does not")]
pub(crate) fn add_host(host: usize, device: &str) -> Done {
    add_host_in(0, host, device)
}

fn add_host_in(subnet: usize, host: usize, device: &str) -> Done {
    let namespace = namespace(host);
    command(&format!("ip netns add {namespace}"))?;
    command(&format!("ip link set dev {device} netns {namespace} name eth0 address {}", hardware(host)))?;
    command(&format!("ip -n {namespace} address add {}/24 brd + dev eth0", address_in(subnet, host)))?;
    command(&format!("ip -n {namespace} link set dev lo up"))?;
    command(&format!("ip -n {namespace} link set dev eth0 up"))?;
    command(&format!("ip -n {namespace} route add default dev eth0"))
}

/// Chooses the congestion control of the TCP connections among so many `hosts`: the `named` one, or on wires CUBIC, which most
/// systems have.
#[allow(dead_code, reason = "the benchmark beside other systems does not")]
pub(crate) fn choose_congestion_control(hosts: usize, named: Option<&str>, burst: Burst) -> Done {
    let name = match (named, burst) {
        (Some(name), _) => name,
        (None, Burst::Wire) => "cubic",
        (None, Burst::Bucket) => return Ok(()),
    };
    (1..=hosts).try_for_each(|host| set_congestion_control(host, name))
}

fn set_congestion_control(host: usize, name: &str) -> Done {
    let namespace = namespace(host);
    let routes = Command::new("ip").args(["-n", &namespace, "route", "show"]).output()?;
    if !routes.status.success() {
        return Err(format!("no routes of {namespace}: {}", String::from_utf8_lossy(&routes.stderr).trim()).into());
    }
    String::from_utf8_lossy(&routes.stdout)
        .lines()
        .map(|route| route.replace("linkdown", ""))
        .try_for_each(|route| command(&format!("ip -n {namespace} route replace {} congctl {name}", route.trim())))
}

/// Frees the name of a host. Its namespace goes with its last process.
pub(crate) fn remove_host(host: usize) {
    let _ = command(&format!("ip netns del {}", namespace(host)));
}

fn limit(rate: f64, burst: Burst) -> String {
    let bytes = match burst {
        Burst::Wire => wire_burst_bytes(rate),
        Burst::Bucket => 65_536.0,
    };
    format!("tbf rate {}kbit burst {bytes} latency {QUEUE}", (rate * 1000.0).round())
}

/// A queue of 30 ms. A bucket holds 10 ms: 64 kB would add 100 ms to the queue of a trunk of 5 Mbit/s.
fn trunk_limit(rate: f64, burst: Burst) -> String {
    let bytes = match burst {
        Burst::Wire => wire_burst_bytes(rate),
        Burst::Bucket => (rate * 1250.0).max(16_384.0).round(),
    };
    format!("tbf rate {}kbit burst {bytes} latency 30ms", (rate * 1000.0).round())
}

fn wire_burst_bytes(rate: f64) -> f64 {
    (rate * 125.0).max(3.0 * 1514.0).round()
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
