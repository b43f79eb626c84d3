//! All hosts wait for one reliable track of two short lines a second. Later a tenth of them is killed.

use std::{path::Path, process::ExitCode};

use super::{
    Common,
    figures::{self, Figures},
    fleet::{Cost, Fleet, Meter},
    lines::{Mode, System, Tracks, pause_s},
};
use crate::network::Done;

/// The size of the crowd, and the length of each phase.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of hosts, the publisher included
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = super::hosts_parser())]
    pub(super) hosts: usize,
    /// Let the nodes find each other by mDNS, not by a bootstrap address
    #[arg(long)]
    pub(super) mdns: bool,
    /// Subscribers that are killed at once while the track flows; a tenth of the hosts if not given
    #[arg(long, value_name = "N")]
    pub(super) kills: Option<usize>,
    /// Length of each phase: settling, rest, the publication, the time after the kills
    #[arg(long, value_name = "S", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=600))]
    pub(super) seconds: u32,
    #[command(flatten)]
    pub(super) common: Common,
}

/// How long the crowd waits before the track is published.
const WAIT_S: u32 = 2;
const LINES_PER_SECOND: u32 = 2;

pub(crate) fn run(banyan: &Path, args: &Args) -> Done<ExitCode> {
    Ok(figures::exit_code(figures::print(&[measure(banyan, args)?], args.common.json)))
}

pub(super) fn measure(banyan: &Path, args: &Args) -> Done<Figures> {
    let kills = args.kills.unwrap_or(args.hosts / 10);
    if kills > args.hosts - 2 {
        return Err(format!("--kills {kills} leaves no subscriber of {} hosts", args.hosts).into());
    }
    let mut figures = Figures::new("crowd", "banyan", args.hosts);
    let mut fleet = Fleet::start(banyan, &args.common, args.hosts, args.mdns)?;
    pause_s(args.seconds);
    let rest = Cost::of(&fleet, || pause_s(args.seconds))?;
    rest.report_rates(&mut figures, "rest");

    let meter = Meter::read(&fleet)?;
    let mut tracks = Tracks::awaited(&fleet, 1)?;
    pause_s(WAIT_S);
    tracks.publish(&fleet, Mode::Reliable)?;
    tracks.write_until_started(LINES_PER_SECOND, args.seconds);
    meter.cost(&fleet)?.beyond(rest).report(&mut figures, "publication");
    tracks.report_first_lines(&mut figures);

    // Ids are new in each run, so that the same hosts are other places of the tree.
    let subscribers: Vec<usize> = (1..=args.hosts).filter(|host| *host != fleet.origin(0)).collect();
    for host in (0..kills).map(|kill| subscribers[kill * subscribers.len() / kills]) {
        fleet.kill(host);
        tracks.forget(host);
    }
    figures.set("killed", kills as f64);
    Cost::of(&fleet, || tracks.write(LINES_PER_SECOND, args.seconds))?.report(&mut figures, "kills");
    tracks.drain();
    tracks.report_delivery(&mut figures);
    Ok(figures)
}
