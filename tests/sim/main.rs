//! Runs a scenario of the simulator, or sweeps over sizes and writes the tables of
//! `docs/internals/simulation.md`.

use std::{
    num::NonZero,
    ops::RangeInclusive,
    path::PathBuf,
    process::ExitCode,
    sync::{Mutex, mpsc},
    thread,
    time::Instant,
};

use banyan_sim::{
    bounds::Verdict,
    cost_plot,
    measure::Report,
    parse_seeds,
    scenarios::{self, Params, Scenario},
    sites::{DRAWS, FIXED_CAPACITIES, Tally},
    sweep,
};
use clap::{Parser, ValueEnum};

/// Whole meshes in one thread of virtual time. The same seed gives the same run.
#[derive(Debug, Parser)]
#[command(name = "sim", version)]
#[command(after_help = "Scenarios:\n  see `sim list`; `sim sweep` writes docs/internals/simulation.md")]
struct Args {
    /// A scenario, `list`, `sweep`, or `cost-plot`.
    scenario: String,
    /// Hosts; what the tests use if not given.
    #[arg(long)]
    nodes: Option<usize>,
    /// The seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Seeds A..B, both included, instead of one.
    #[arg(long, value_parser = parse_seeds)]
    seeds: Option<RangeInclusive<u64>>,
    /// Share of the interior that is killed, in percent, where a scenario kills.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(0..=100))]
    kill: u32,
    /// Rows that a table holds at most; the program's default if not given. With `cost-plot`: above 2,000 hosts.
    #[arg(long)]
    table_rows: Option<usize>,
    /// Tracks, where a scenario has several.
    #[arg(long)]
    tracks: Option<usize>,
    /// Cores that all hosts share, where computing costs time.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    cores: Option<u16>,
    /// The capacity of all hosts, where a plan decides the network.
    #[arg(long)]
    capacity: Option<u16>,
    /// Where a plan decides the network: also run it with each of the capacities 1, 2, 3 and 30.
    #[arg(long, conflicts_with = "capacity")]
    fixed: bool,
    /// Where computing costs time or there are sites: report the figures also if they are beyond the scenario's bounds.
    #[arg(long)]
    no_bounds: bool,
    /// With --seeds: safety must hold for every seed, but the goals of speed and cost only for 95 of 100. With default
    /// parameters, the figures must also stay near those of tests/sim/baseline.txt.
    #[arg(long, requires = "seeds")]
    quantile: bool,
    /// Encode and decode every message.
    #[arg(long)]
    wire: bool,
    /// Nodes do not measure their links, as in a mesh that is never idle.
    #[arg(long)]
    no_probes: bool,
    /// Check after every step also in worlds of more than a hundred hosts or tracks.
    #[arg(long)]
    strict: bool,
    /// Say what happens, on standard error.
    #[arg(long)]
    log: bool,
    /// Say how things stand, once a second, where links have rates; on standard error.
    #[arg(long)]
    timeline: bool,
    /// How to say it.
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
    /// With `sweep`: the folder for simulation.md and its plots. With `cost-plot`: the file to write.
    #[arg(long)]
    plot: Option<PathBuf>,
    /// With `cost-plot`: a file with lines of `e2e crowd --json`, which is drawn under its name. May be repeated.
    #[arg(long)]
    real: Vec<PathBuf>,
    /// With `sweep` and `cost-plot`: sizes, and seeds for each.
    #[arg(long, value_delimiter = ',', default_value = "10,30,100,300,1000,3000,10000")]
    sizes: Vec<usize>,
    /// Say nothing of runs that went well, only of how many there were.
    #[arg(long)]
    quiet: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Table,
    Json,
}

fn main() -> ExitCode {
    let args = Args::parse();
    use_huge_pages();
    // A violation is one line; where in the simulator it was noticed helps nobody.
    std::panic::set_hook(Box::new(|_| {}));
    match args.scenario.as_str() {
        "list" => {
            for scenario in scenarios::ALL {
                println!("{:18} {}", scenario.name, scenario.claim);
            }
            ExitCode::SUCCESS
        }
        "sweep" => sweep(&args),
        "cost-plot" => plot_costs(&args),
        name => match scenarios::find(name) {
            Some(scenario) => {
                let code = run(scenario, &args, args.capacity);
                for capacity in FIXED_CAPACITIES.into_iter().filter(|_| args.fixed) {
                    eprintln!("with --capacity {capacity}:");
                    // These runs are only for comparison, and are expected to miss the goals.
                    let _ = run(scenario, &args, Some(capacity));
                }
                code
            }
            None => {
                eprintln!("there is no scenario {name:?}; `sim list` names them");
                ExitCode::from(2)
            }
        },
    }
}

/// Begins anew with memory in huge pages, for what large meshes hold lies far apart. The system's allocator asks for
/// them only if it is told so when the process begins.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn use_huge_pages() {
    const TUNABLES: &str = "GLIBC_TUNABLES";
    if std::env::var_os(TUNABLES).is_none()
        && let Ok(program) = std::env::current_exe()
    {
        use std::os::unix::process::CommandExt;
        let mut again = std::process::Command::new(program);
        // It returns only if there is no beginning anew; then small pages have to do.
        let _ = again.args(std::env::args_os().skip(1)).env(TUNABLES, "glibc.malloc.hugetlb=1").exec();
    }
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
const fn use_huge_pages() {}

fn params(scenario: &Scenario, args: &Args, capacity: Option<u16>, seed: u64) -> Params {
    Params {
        nodes: args.nodes.unwrap_or(scenario.nodes),
        seed,
        wire: args.wire,
        probes: !args.no_probes,
        table_rows: args.table_rows,
        tracks: args.tracks,
        cores: args.cores.map(usize::from),
        capacity,
        bounds: !args.no_bounds,
        kill: args.kill,
        strict: args.strict,
        log: args.log,
        timeline: args.timeline,
    }
}

/// Runs the seeds on all cores, and passes on each result as it comes.
fn run_seeds(
    scenario: &Scenario,
    args: &Args,
    capacity: Option<u16>,
    each: impl FnMut(Result<(Report, Option<String>), String>),
) {
    let run = |seed| {
        let params = params(scenario, args, capacity, seed);
        let started = Instant::now();
        let (mut report, missed) = scenario.run_with_misses(&params)?;
        report.set("wall_s", started.elapsed().as_secs_f64());
        report.set_some("memory_peak_mib", sweep::peak_memory_mib());
        match missed {
            Some(line) if !args.quantile => Err(line),
            missed => Ok((report, missed)),
        }
    };
    let seeds = Mutex::new(args.seeds.clone().unwrap_or(args.seed..=args.seed));
    let next_seed = || seeds.lock().ok()?.next();
    let threads = if args.log || args.timeline { 1 } else { thread::available_parallelism().map_or(1, NonZero::get) };
    thread::scope(|scope| {
        let (results, received) = mpsc::sync_channel(threads);
        for results in vec![results; threads] {
            scope.spawn(move || std::iter::from_fn(next_seed).try_for_each(|seed| results.send(run(seed)).ok()));
        }
        received.into_iter().for_each(each);
    });
}

fn run(scenario: &Scenario, args: &Args, capacity: Option<u16>) -> ExitCode {
    let (mut done, mut failed, mut missed) = (0_usize, 0_usize, 0_usize);
    let is_drawn = DRAWS.iter().any(|(name, _)| *name == scenario.name);
    let mut tally = (is_drawn && args.seeds.is_some()).then(Tally::default);
    let share = if scenario.name == "drawn-settled" { "settled_share" } else { "slowest_share" };
    let has_baseline = args.quantile && params(scenario, args, capacity, 0) == Params::new(scenario.nodes, 0);
    let mut reports = Vec::new();
    let began = Instant::now();
    run_seeds(scenario, args, capacity, |result| {
        if let Some(tally) = &mut tally {
            tally.add(result.as_ref().ok().and_then(|(report, _)| report.get(share)).unwrap_or(0.0));
        }
        match result {
            Ok((report, miss)) => {
                if let Some(line) = miss {
                    missed += 1;
                    eprintln!("missed {line}");
                }
                if !args.quiet {
                    show(&report, args.format);
                }
                if has_baseline {
                    reports.push(report);
                }
            }
            Err(line) => {
                failed += 1;
                eprintln!("VIOLATED {line}");
            }
        }
        done += 1;
        if args.quiet && done % 1000 == 0 {
            eprintln!("{done} runs, {failed} violations, {:.0} s", began.elapsed().as_secs_f64());
        }
    });
    if args.quiet || done > 1 {
        println!("{done} runs of {}, {failed} violations, {:.1} s", scenario.name, began.elapsed().as_secs_f64());
    }
    if let Some(tally) = tally {
        let verdict = tally.verdict("sim", scenario.name);
        println!("{tally}: {verdict}");
        failed += usize::from(!verdict.holds() && !args.no_bounds);
    }
    if args.quantile {
        let mut verdict = Verdict::new("sim", scenario.name);
        verdict.seeds(done - missed, done);
        verdict.baseline(scenario.name, &reports);
        println!("{missed} of {done} runs miss a goal: {verdict}");
        failed += usize::from(!verdict.holds());
    }
    if failed > 0 { ExitCode::from(8) } else { ExitCode::SUCCESS }
}

fn show(report: &Report, format: Format) {
    if format == Format::Json {
        println!("{}", serde_json::to_string(report).expect("numbers and names"));
        return;
    }
    println!(
        "{} nodes={} seed={} trace={} virtual={:.1}s",
        report.scenario, report.nodes, report.seed, report.trace, report.virtual_s
    );
    for (name, value) in &report.values {
        println!("  {name:28} {value}");
    }
}

fn sweep(args: &Args) -> ExitCode {
    let folder = args.plot.clone().unwrap_or_else(|| PathBuf::from("docs/internals"));
    let seeds = args.seeds.clone().unwrap_or(1..=5);
    exit_code(sweep::run(&folder, &args.sizes, seeds, args.table_rows))
}

fn plot_costs(args: &Args) -> ExitCode {
    let file = args.plot.clone().unwrap_or_else(|| PathBuf::from("docs/internals/simulation/costs.svg"));
    let seeds = args.seeds.clone().unwrap_or(1..=3);
    exit_code(cost_plot::run(&file, &args.real, &args.sizes, seeds, args.table_rows))
}

fn exit_code(result: Result<(), Box<dyn std::error::Error>>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
