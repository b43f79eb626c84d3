//! One host follows many tracks of another, on which nothing is published. A line before and one after show that they work.

use std::{path::Path, process::ExitCode, time::Duration};

use super::{
    Common,
    figures::{self, Figures},
    fleet::{Cost, Fleet},
    lines::{Mode, Tracks, pause_s},
};
use crate::network::Done;

/// The tracks, and the length of the silence.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of tracks
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    pub(super) tracks: u16,
    /// Tracks that are published in a second, until all are
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) per_second: u32,
    /// The mode of all tracks
    #[arg(long, value_enum, default_value_t = Mode::Reliable)]
    pub(super) mode: Mode,
    /// Length of each phase of the silence: settling, the measurement
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=600))]
    pub(super) seconds: u32,
    #[command(flatten)]
    pub(super) common: Common,
}

const HOSTS: usize = 2;

pub(crate) fn run(banyan: &Path, args: &Args) -> Done<ExitCode> {
    Ok(figures::exit_code(figures::print(&[measure(banyan, args)?], args.common.json)))
}

pub(super) fn measure(banyan: &Path, args: &Args) -> Done<Figures> {
    let mut figures = Figures::new("quiet", "banyan", HOSTS);
    figures.set("tracks", args.tracks.into());
    let mut fleet = Fleet::start(banyan, &args.common, HOSTS, false)?;
    fleet.keep_one_publisher();
    let mut tracks = Tracks::awaited(&fleet, args.tracks.into())?;
    pause_s(2);
    tracks.publish_paced(&fleet, args.mode, Duration::from_secs(1) / args.per_second)?;
    tracks.write(1, 1);
    tracks.drain();

    pause_s(args.seconds);
    let silence = Cost::of(&fleet, || pause_s(args.seconds))?;
    figures.set("both_kb_per_s", HOSTS as f64 * silence.kb / silence.seconds);
    figures.set("both_core_percent", HOSTS as f64 * silence.core_percent());

    tracks.write(1, 1);
    tracks.drain();
    tracks.report_delivery(&mut figures);
    Ok(figures)
}
