//! Hosts of their own whose links have a rate: what one publisher reaches all others with.
//!
//! Every node runs in a network namespace, whose link is held to the rate both ways. What a tree can gain shows here and
//! not on the loopback interface, which has no limit.

use std::{
    fs,
    net::Ipv4Addr,
    path::Path,
    time::{Duration, Instant},
};

use clap::Args;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{
    latency::at_us,
    multicast::{self, Tool},
    remote::{Place, Remote},
};
use crate::{
    fleet::{MEASURED, REST},
    inbox::Receipt,
    network::{Burst, FOLDER, Network, lay_cable, namespace},
    outcome::{SIZE_MAX, at_most},
    probe,
    system::{ARITY, Failure, System},
    systems::find,
};

/// Hosts and what is sent.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, Args)]
pub(crate) struct Course {
    /// Number of hosts, the publisher included.
    #[arg(long, default_value_t = 12, value_parser = at_most::<usize>(200))]
    pub(crate) hosts: usize,
    /// Rate of every host's link, both ways, in Mbit/s.
    #[arg(long, default_value_t = 100, value_parser = at_most::<u32>(100_000))]
    pub(crate) link: u32,
    /// Bytes of an object.
    #[arg(long, default_value_t = 64 * 1024, value_parser = at_most::<usize>(SIZE_MAX))]
    pub(crate) size: usize,
    /// How long to send; a file is as large as the narrowest link carries in that time.
    #[arg(long, default_value_t = 20, value_parser = at_most::<u64>(3_600))]
    pub(crate) seconds: u64,
    /// Two buildings: every second host is beyond a trunk of so many Mbit/s each way [default: one switch]
    #[arg(long, value_name = "MBIT/S", value_parser = at_most::<u32>(100_000))]
    pub(crate) trunk: Option<u32>,
}

impl Course {
    /// The rate of the narrowest link, in Mbit/s.
    pub(crate) fn narrowest(self) -> u32 {
        self.trunk.map_or(self.link, |trunk| trunk.min(self.link))
    }

    fn network(self) -> Result<Network, Failure> {
        let link = f64::from(self.link);
        let Some(trunk) = self.trunk else {
            return Network::new(&vec![link; self.hosts], Burst::Bucket);
        };
        let hosts: Vec<(usize, f64)> = (0..self.hosts).map(|index| (index % 2, link)).collect();
        Network::with_sites(&hosts, &[[f64::from(trunk); 2]], false, Burst::Bucket, |_, ends| lay_cable(ends))
    }
}

/// What takes part.
#[derive(Clone, Copy)]
pub(crate) enum Contender {
    /// Nodes of a system; where the tree is built by hand, with so many children each.
    Nodes { name: &'static str, system: &'static str, arity: usize },
    /// A program that sends a file by multicast.
    File(Tool),
}

/// Who takes part unless told otherwise, in the order of the table.
pub(crate) const CONTENDERS: [Contender; 8] = [
    Contender::Nodes { name: "banyan", system: "banyan-program", arity: ARITY },
    Contender::Nodes { name: "zenoh peers", system: "zenoh-star-tls", arity: ARITY },
    Contender::Nodes { name: "zenoh tree", system: "zenoh-tls", arity: ARITY },
    // Over TLS the routers of a chain close their connections now and then, and lose most objects.
    Contender::Nodes { name: "zenoh chain", system: "zenoh-plain", arity: 1 },
    Contender::Nodes { name: "iroh-gossip", system: "iroh-gossip", arity: ARITY },
    Contender::Nodes { name: "gossipsub", system: "gossipsub", arity: ARITY },
    Contender::File(Tool::Uftp),
    Contender::File(Tool::Udpcast),
];

/// What came out.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Finish {
    /// Payload that the slowest receiver got, in Mbit/s, until its last object came.
    pub(crate) slowest_mbit_s: f64,
    /// The same of the receiver in the middle.
    pub(crate) median_mbit_s: f64,
    /// Share of deliveries that did not happen.
    pub(crate) lost: f64,
    /// Deliveries that happened again.
    pub(crate) doubled: u64,
    /// Latency in ms; a file has none.
    pub(crate) p50_ms: Option<f64>,
    pub(crate) p99_ms: Option<f64>,
    /// Share of the machine's processor time that was used, by whomever.
    pub(crate) cpu: f64,
    /// Unacknowledged objects that the benchmark allowed, for systems that do not hold back by themselves.
    pub(crate) window: Option<u64>,
}

/// Windows that are tried, in bytes; at least one object each.
const WINDOWS: [usize; 4] = [256 << 10, 1 << 20, 4 << 20, 16 << 20];
/// How long a window is tried.
const TRIAL: Duration = Duration::from_secs(4);
/// Share of deliveries that may be lost where a window is looked for.
const LOST_MAX: f64 = 0.001;

impl Contender {
    /// What it is called in arguments and tables.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Nodes { name, .. } => name,
            Self::File(tool) => tool.name(),
        }
    }
}

/// Lets one take part. This process must have network namespaces of its own: see [`crate::network::enter`].
///
/// # Errors
/// Whatever kept it from being measured.
pub(crate) async fn run(contender: Contender, course: Course, banyan: &Path) -> Result<Finish, Failure> {
    let network = course.network()?;
    // In memory: a file for every host is more than most disks take at this rate.
    let folder = Path::new(FOLDER).join("run");
    fs::create_dir(&folder)?;
    let found = match contender {
        Contender::Nodes { system, arity, .. } => nodes(find(system)?, arity, course, &folder, banyan).await,
        Contender::File(tool) => multicast::run(tool, course, &folder).await,
    };
    drop(network);
    fs::remove_dir_all(&folder)?;
    found
}

async fn nodes(
    system: &dyn System,
    arity: usize,
    course: Course,
    folder: &Path,
    banyan: &Path,
) -> Result<Finish, Failure> {
    let (mut nodes, mut cards) = (Vec::new(), Vec::new());
    for index in 0..course.hosts {
        let place = Place {
            index,
            address: Ipv4Addr::new(10, 78, 0, u8::try_from(index + 1)?),
            arity,
            namespace: Some(namespace(index + 1)),
            progress: Some(folder.join("progress")),
            program: Some(banyan.to_owned()),
        };
        let node = Remote::start(system, &place, course.size, &cards).await?;
        cards.push(node.card.clone());
        nodes.push(node);
    }
    for node in &mut nodes[1..] {
        node.answer("ready").await?;
    }
    // Meshes take their shape.
    sleep(3 * REST).await;

    let mut phase = MEASURED;
    let mut window = None;
    if !system.has_pressure() {
        let mut best = 0.0;
        for bytes in WINDOWS {
            phase += 1;
            let objects = (bytes / course.size).max(1) as u64;
            let found = flood(&mut nodes, course.size, phase, TRIAL, Some(objects)).await?;
            if window.is_none() || (found.lost <= LOST_MAX && found.slowest_mbit_s > best) {
                (window, best) = (Some(objects), found.slowest_mbit_s);
            }
        }
    }
    flood(&mut nodes, course.size, phase + 1, Duration::from_secs(course.seconds), window).await
}

/// Sends for a while, and sums up what every receiver got.
async fn flood(
    nodes: &mut [Remote],
    size: usize,
    phase: u64,
    lasts: Duration,
    window: Option<u64>,
) -> Result<Finish, Failure> {
    let receivers = nodes.len() - 1;
    for node in &mut nodes[1..] {
        node.tell(&format!("open {phase}")).await?;
        node.answer("open").await?;
    }
    let cpu = probe::cpu_ticks();
    nodes[0].tell(&format!("flood {phase} {} {} {receivers}", lasts.as_secs_f64(), window.unwrap_or(0))).await?;
    let deadline = Instant::now() + 4 * lasts + Duration::from_secs(60);
    let said = loop {
        match nodes[0].answer("sent ").await {
            Ok(said) => break said,
            Err(failure) if Instant::now() > deadline => return Err(failure),
            Err(_) => {}
        }
    };
    let cpu = probe::cpu_share(cpu);
    let (sent, start_ns) = said.split_once(' ').ok_or("the publisher says too little")?;
    let (sent, start_ns): (u64, u64) = (sent.parse()?, start_ns.parse()?);
    let (mut rates, mut times, mut doubled) = (Vec::new(), Vec::new(), 0);
    for node in &mut nodes[1..] {
        let (receipts, again) = node.dump().await?;
        rates.push(mbit_s(&receipts, size, start_ns));
        times.extend(receipts.iter().map(|receipt| receipt.at_ns.saturating_sub(receipt.sent_ns)));
        doubled += again;
    }
    rates.sort_unstable_by(f64::total_cmp);
    times.sort_unstable();
    Ok(Finish {
        slowest_mbit_s: rates[0],
        median_mbit_s: rates[rates.len() / 2],
        lost: 1.0 - times.len() as f64 / (sent * receivers as u64).max(1) as f64,
        doubled,
        p50_ms: Some(at_us(&times, 0.5) / 1e3).filter(|time| time.is_finite()),
        p99_ms: Some(at_us(&times, 0.99) / 1e3).filter(|time| time.is_finite()),
        cpu,
        window,
    })
}

/// What a receiver got until its last object came.
fn mbit_s(receipts: &[Receipt], size: usize, start_ns: u64) -> f64 {
    let last_ns = receipts.iter().map(|receipt| receipt.at_ns).max().unwrap_or(start_ns);
    (receipts.len() * size) as f64 * 8e3 / last_ns.saturating_sub(start_ns).max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_until_the_last_object() {
        let receipts = [1, 2, 4].map(|id| Receipt { id, sent_ns: 0, at_ns: id * 1_000_000_000 });
        assert_eq!(mbit_s(&receipts, 1_000_000, 0), 6.0);
        assert_eq!(mbit_s(&[], 1_000_000, 5), 0.0);
    }
}
