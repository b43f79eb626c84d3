//! Hosts whose links have a rate: what one publisher reaches all others with, with default settings.
//!
//! Each host is a network namespace on a bridge, and its link is held to a rate both ways by `tbf`. Host 1 publishes, the
//! others subscribe; for every object it is known when it was published and when each of them had it.

mod air;
mod cases;
mod report;

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use banyan_sim::bounds::{Verdict, holds_or_repeats};
use serde_json::Value;

use self::{
    air::Stations,
    cases::{Case, Trouble},
    report::{Place, Report},
};
use crate::{
    cpu::Cpu,
    lab::Done,
    load::{Publisher, Receiver, wait_until},
    network::{self, Network},
    node::{Node, Spec, eventually, fresh_folder},
};

/// What is measured, and how it is reported.
#[derive(Debug, clap::Args)]
#[command(after_help = cases::HELP)]
pub(crate) struct Args {
    /// Cases by name; all if there are none
    cases: Vec<String>,
    /// How long to publish
    #[arg(long, value_name = "S")]
    seconds: Option<f64>,
    /// Number of hosts, the publisher included
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=200))]
    hosts: Option<u8>,
    /// Rate of every host's link, both ways
    #[arg(long, value_name = "MBIT/S")]
    link: Option<f64>,
    /// Publish so much as live video; 0: a reliable track, as fast as it goes
    #[arg(long, value_name = "MBIT/S")]
    rate: Option<f64>,
    /// Size of an object
    #[arg(long, value_name = "BYTES", default_value_t = 16 * 1024, value_parser = clap::value_parser!(u32).range(16..=1 << 24))]
    size: u32,
    /// Congestion control of the hosts' TCP, such as cubic or bbr [default: cubic for video, else this system's]
    #[arg(long, value_name = "NAME")]
    tcp: Option<String>,
    /// More arguments for `banyan run` on every host, such as "--root-slots 2"
    #[arg(long, value_name = "ARGUMENTS", allow_hyphen_values = true, default_value = "")]
    run_args: String,
    /// Run each case also with `--capacity` 1, 2, 3 and 30 on all hosts
    #[arg(long)]
    fixed: bool,
    /// Print a line for every receiver
    #[arg(long)]
    receivers: bool,
    /// Print what every receiver got in every second, in Mbit/s
    #[arg(long)]
    timeline: bool,
    /// Write everything that was measured as JSON, a document a line
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run the nodes in this folder, where their sockets can be used meanwhile, and leave logs and views there
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
}

const TRACK: &str = "links";
/// Longest wait for a mesh of so many hosts, for everybody to be subscribed, and for what is under way at the end.
const PATIENCE: Duration = Duration::from_secs(60);
const DRAIN: Duration = Duration::from_secs(10);

pub(crate) fn run(banyan: &Path, args: &Args) -> Done<ExitCode> {
    let mut json = args.json.as_ref().map(File::create).transpose()?;
    let mut kept = true;
    println!("{}", report::HEAD);
    for case in cases::chosen(args)? {
        kept &= holds_or_repeats(|| {
            measure_and_print(banyan, &case, args, json.as_mut()).unwrap_or_else(|error| {
                let mut verdict = Verdict::new("e2e", &case.name);
                verdict.violate(error.to_string());
                println!("{}: {verdict}", case.name);
                verdict
            })
        });
    }
    Ok(ExitCode::from(u8::from(!kept)))
}

/// Runs a case once, and prints its row.
fn measure_and_print(banyan: &Path, case: &Case, args: &Args, json: Option<&mut File>) -> Done<Verdict> {
    let report = measure(banyan, case, args)?;
    if args.timeline {
        print!("{}", report.timeline());
    }
    if args.receivers {
        print!("{}", report.receivers());
    }
    println!("{}", report.summary());
    if let Some(file) = json {
        report.write(file)?;
    }
    Ok(report.verdict())
}

fn measure(banyan: &Path, case: &Case, args: &Args) -> Done<Report> {
    let folder = fresh_folder(args.keep.as_deref(), &case.name)?;
    // What is declared first is dropped last: nodes end before their hosts do.
    let _stations = if case.shared { Some(Stations::new(case.links.len(), case.links[0])?) } else { None };
    let network = if case.shared { None } else { Some(Network::new(&case.links, case.flow.burst())?) };
    network::choose_congestion_control(case.links.len(), args.tcp.as_deref(), case.flow.burst())?;
    let nodes = start(banyan, case, &folder)?;
    let epoch = Instant::now();
    let receivers: Vec<Receiver> =
        nodes[1..].iter().map(|node| Receiver::start(&node.spec.socket, TRACK, "oldest", epoch)).collect();
    for node in &nodes[1..] {
        eventually(PATIENCE, || node.here(TRACK)?["subscribers"].as_u64().filter(|subscribers| *subscribers > 0))
            .ok_or_else(|| format!("{} does not subscribe", node.spec.name))?;
    }

    let cpu = Cpu::now(&nodes);
    let publisher = Publisher::start(&nodes[0].spec.socket, TRACK, case.flow.pace(), args.size as usize, epoch)?;
    let trouble = match case.trouble {
        Some(Trouble { after, rate }) => {
            wait_until(Instant::now() + after);
            let relay = (1..nodes.len()).max_by_key(|place| nodes[*place].children(TRACK)).ok_or("no hosts")?;
            let below = below(&nodes, relay);
            network.as_ref().ok_or("stations have no links of their own")?.limit(relay, rate)?;
            let at = epoch.elapsed();
            wait_until(Instant::now() + case.seconds.saturating_sub(after));
            Some(report::Troubled { relay, below, at })
        }
        None => {
            wait_until(Instant::now() + case.seconds);
            None
        }
    };
    let ended = epoch.elapsed();
    let cpu = cpu.until_now(&nodes);
    let places = nodes.iter().map(Place::of).collect();
    publisher.stop();
    receivers.iter().for_each(Receiver::stop_at_end);
    let last = Instant::now() + DRAIN;
    let sent = eventually(DRAIN, || publisher.ended()).unwrap_or_else(|| publisher.sent());
    let rest = last.saturating_duration_since(Instant::now());
    let _ = eventually(rest, || receivers.iter().all(|receiver| receiver.next() >= sent.len() as u64).then_some(()));
    let got = receivers.iter().map(Receiver::take).collect();
    if args.keep.is_some() {
        nodes.iter().try_for_each(Node::save)?;
    }
    Ok(Report { case: case.clone(), size: args.size, sent, got, places, ended, cpu, trouble })
}

/// Starts the nodes and waits until they know one another.
fn start(banyan: &Path, case: &Case, folder: &Path) -> Done<Vec<Node>> {
    let mut nodes = Vec::new();
    for host in 1..=case.links.len() {
        let mut spec = Spec::on_host(banyan, host, &format!("h{host}"), folder);
        spec.args(&case.run_args.split_whitespace().collect::<Vec<_>>());
        nodes.push(Node::new(spec));
    }
    for node in &mut nodes {
        node.start()?;
    }
    for node in &nodes {
        node.knows(case.links.len() - 1)?;
    }
    Ok(nodes)
}

/// Places of the nodes that a node feeds.
fn below(nodes: &[Node], parent: usize) -> Vec<usize> {
    let here = nodes[parent].here(TRACK).unwrap_or_default();
    let children: Vec<&str> = here["children"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    (0..nodes.len()).filter(|place| nodes[*place].peer_id().is_ok_and(|id| children.contains(&id.as_str()))).collect()
}
