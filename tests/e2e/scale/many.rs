//! Many hosts publish a line a second each, and all follow all tracks from before their start.

use std::{path::Path, process::ExitCode};

use super::{
    Common,
    figures::{self, Figures},
    fleet::{Cost, Fleet, Meter},
    lines::{Mode, System, Tracks, pause_s},
    nats::Cluster,
};
use crate::network::Done;

/// The hosts and their tracks.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of hosts
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = super::hosts_parser())]
    pub(super) hosts: usize,
    /// Number of tracks, which the hosts publish in turn; one a host if not given
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub(super) tracks: Option<u16>,
    /// The mode of all tracks
    #[arg(long, value_enum, default_value_t = Mode::Live)]
    pub(super) mode: Mode,
    /// Slots of each node; the program's default if not given
    #[arg(long, value_name = "N")]
    pub(super) capacity: Option<u16>,
    /// Length of each phase: the start, the steady state
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=90))]
    pub(super) seconds: u32,
    /// Afterwards do the same with a cluster of nats-server, without TLS
    #[arg(long)]
    pub(super) nats: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

/// Time between the forming of the mesh and the subscriptions, and between these and the publications.
const WAIT_S: u32 = 2;

pub(crate) fn run(banyan: &Path, args: &Args) -> Done<ExitCode> {
    if args.nats {
        Cluster::check_installed()?;
    }
    let mut systems = vec![measure(banyan, args)?];
    if args.nats {
        systems.push(measure_system(&Cluster::start(args.hosts)?, "nats", args)?);
    }
    Ok(figures::exit_code(figures::print(&systems, args.common.json)))
}

pub(super) fn measure(banyan: &Path, args: &Args) -> Done<Figures> {
    let mut common = args.common.clone();
    common.run_args.extend(args.capacity.map(|capacity| format!(" --capacity {capacity}")));
    measure_system(&Fleet::start(banyan, &common, args.hosts, false)?, "banyan", args)
}

fn measure_system(system: &dyn System, name: &'static str, args: &Args) -> Done<Figures> {
    let count = args.tracks.map_or(args.hosts, usize::from);
    let mut figures = Figures::new("many", name, args.hosts);
    figures.set("tracks", count as f64);
    pause_s(WAIT_S);

    let meter = Meter::read(system)?;
    let mut tracks = Tracks::awaited(system, count)?;
    pause_s(WAIT_S);
    tracks.publish(system, args.mode)?;
    tracks.write_until_started(1, args.seconds);
    meter.cost(system)?.report(&mut figures, "start");

    let steady = Cost::of(system, || tracks.write(1, args.seconds))?;
    steady.report_rates(&mut figures, "steady");
    let lines_a_host = tracks.subscriptions() as f64 * f64::from(args.seconds) / args.hosts as f64;
    figures.set("steady_bytes_per_line", steady.kb * 1e3 / lines_a_host);
    tracks.drain();
    tracks.report_delivery(&mut figures);
    Ok(figures)
}
