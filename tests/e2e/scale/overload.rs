//! Hosts follow reliable tracks while other programs keep all processors busy for a while.

use std::{
    env, hint,
    path::Path,
    process::{Child, ExitCode, Stdio},
    thread,
    time::{Duration, Instant},
};

use super::{
    Common,
    figures::{self, Figures},
    fleet::{Cost, Fleet},
    lines::{Mode, Tracks, pause_s},
};
use crate::{network::Done, node::mortal};

/// The hosts, their tracks, and the competition for the processors.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of hosts
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = super::hosts_parser())]
    hosts: usize,
    /// Number of tracks, which the hosts publish in turn
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    tracks: u16,
    /// Processes that do nothing but compute, for each core
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=256))]
    spinners: u16,
    /// Length of the overload
    #[arg(long, value_name = "S", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    #[command(flatten)]
    common: Common,
}

const LINES_PER_SECOND: u32 = 2;
/// Time for the trees to settle before the first measurement.
const SETTLE_S: u32 = 15;
/// Time between the end of the overload and the last measurement.
const RECOVER_S: u32 = 10;
/// Length of the measurements before and after.
const MEASURE_S: u32 = 10;

pub(crate) fn run(banyan: &Path, args: &Args) -> Done<ExitCode> {
    let mut figures = Figures::new("overload", "banyan", args.hosts);
    figures.set("tracks", args.tracks.into());
    let fleet = Fleet::start(banyan, &args.common, args.hosts, false)?;
    let mut tracks = Tracks::awaited(&fleet, args.tracks.into())?;
    pause_s(2);
    tracks.publish(&fleet, Mode::Reliable)?;
    let mut flow = |seconds| Cost::of(&fleet, || tracks.write(LINES_PER_SECOND, seconds));
    flow(SETTLE_S)?;
    let before = flow(MEASURE_S)?;
    let spinners = Spinners::start(usize::from(args.spinners) * thread::available_parallelism()?.get(), args.seconds)?;
    let during = flow(args.seconds)?;
    drop(spinners);
    flow(RECOVER_S)?;
    let after = flow(MEASURE_S)?;

    for (name, cost) in [("before", before), ("during", during), ("after", after)] {
        cost.report_rates(&mut figures, name);
    }
    figures.set("bytes_factor", after.kbit_per_s() / before.kbit_per_s());
    figures.set("cpu_factor", after.core_percent() / before.core_percent());
    figures.set("still_dead", fleet.thought_dead() as f64);
    figures.demand("still_dead", 0.0);
    tracks.drain();
    tracks.report_delivery(&mut figures);
    Ok(figures::exit_code(figures::print(&[figures], args.common.json)))
}

/// Processes of this program that do nothing but compute. Dropping it ends them.
#[derive(Debug)]
struct Spinners(Vec<Child>);

impl Spinners {
    /// Starts them all, and then lets them go together: those that spin would delay the start of the others.
    fn start(count: usize, seconds: u32) -> Done<Self> {
        let (program, mut spinners) = (env::current_exe()?, Self(Vec::new()));
        for _ in 0..count {
            spinners.0.push(mortal().arg(&program).args(["spin", &seconds.to_string()]).stdin(Stdio::piped()).spawn()?);
        }
        spinners.0.iter_mut().for_each(|spinner| drop(spinner.stdin.take()));
        Ok(spinners)
    }
}

impl Drop for Spinners {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(|spinner| drop(spinner.kill()));
        self.0.iter_mut().for_each(|spinner| drop(spinner.wait()));
    }
}

/// The work of a spinner: waits for the end of its input, then computes for this many seconds.
pub(crate) fn spin(seconds: u32) {
    std::io::stdin().lines().map_while(Result::ok).for_each(drop);
    let end = Instant::now() + Duration::from_secs(seconds.into());
    while Instant::now() < end {
        hint::spin_loop();
    }
}
