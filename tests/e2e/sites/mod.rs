//! Sites behind narrow trunks, with real processes: the plans of [`banyan_sim::sites`], and packages.

mod campus;
mod fibre;
mod packages;
mod tracks;

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    process::ExitCode,
};

use banyan_sim::{
    bounds::{Verdict, holds_or_repeats},
    parse_seeds,
    sites::{CASES, DRAWS, FIXED_CAPACITIES, Judged, Must, Plan, Tally},
};

use self::campus::Campus;
use crate::{cpu::Cpu, network::Done};

/// What is measured, and how it is reported.
#[derive(Debug, clap::Args)]
#[command(after_help = help())]
pub(crate) struct Args {
    /// Cases by name; all but the drawn ones if there are none
    cases: Vec<String>,
    /// Run only every second case, beginning with the first or the second
    #[arg(long, value_name = "1|2", value_parser = clap::value_parser!(u8).range(1..=2))]
    half: Option<u8>,
    /// The seeds of the drawn networks, both ends included
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, default_value = "1..30")]
    seeds: RangeInclusive<u64>,
    /// Multiply all rates by this, for a debug build or a small machine; below 1, times are not judged
    #[arg(long, value_name = "FACTOR", value_parser = parse_scale, default_value_t = 1.0)]
    scale: f64,
    /// Run each named network of tracks also with `--capacity` 1, 2, 3 and 30 on all hosts
    #[arg(long)]
    fixed: bool,
    /// Congestion control of the hosts' TCP, such as cubic or bbr [default: cubic for video, else this system's]
    #[arg(long, value_name = "NAME")]
    tcp: Option<String>,
    /// Print the trunks, the slowest host and every node's site and parent, for each second
    #[arg(long)]
    timeline: bool,
    /// Run the nodes in this folder, where their sockets can be used meanwhile, and leave logs and views there
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
}

const HEAD: &str = "\
| case | network, in Mbit/s | slowest: Mbit/s, of the best | lost; late | p99 ms from the first object; p50, p99 settled | pause ms | depth, sites | copies in each trunk | fullest trunk | lowest estimate | cpu: machine, nodes | |
|---|---|---|---|---|---|---|---|---|---|---|---|";

fn help() -> String {
    let tracks = CASES.iter().map(|case| (case.name, case.claim));
    let packages = packages::CASES.iter().map(|case| (case.name, case.claim));
    let drawn = DRAWS.map(|(name, _)| (name, "the networks that --seeds draw, as in the simulator"));
    let cases = tracks.chain(packages).chain(drawn);
    let lines: Vec<String> = cases.map(|(name, claim)| format!("  {name:19} {claim}")).collect();
    format!(
        "CASES:\n{}\n\nEXAMPLES:\n  e2e sites two-sites get-two-sites --timeline\n  e2e sites drawn --seeds 7..7 --keep /tmp/seven\n\n\
         EXIT CODES:\n  0 everything held, 1 something did not, 77 it may not make namespaces here",
        lines.join("\n")
    )
}

fn parse_scale(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|factor| (0.05..=10.0).contains(factor)).ok_or("a number from 0.05 to 10")
}

/// One network to measure.
enum Job {
    Tracks(Plan),
    /// A network of the named draw.
    Drawn(&'static str, Plan),
    Package(&'static packages::Case),
}

/// The cells of a row from the slowest host to the processors.
type Cells = [String; 9];

pub(crate) fn run(banyan: &Path, args: &Args) -> Done<ExitCode> {
    let mut jobs = jobs(args)?;
    if let Some(half) = args.half {
        // The cases differ in length, and similar ones follow each other, so the halves take turns.
        jobs = jobs.into_iter().skip(usize::from(half - 1)).step_by(2).collect();
    }
    let (mut kept, mut tallies) = (true, BTreeMap::<&str, Tally>::new());
    println!("{HEAD}");
    for (name, job) in jobs {
        let Job::Drawn(draw, _) = job else {
            kept &= holds_or_repeats(|| measure(banyan, args, &name, &job).0);
            continue;
        };
        let (verdict, share) = measure(banyan, args, &name, &job);
        kept &= verdict.holds();
        if !verdict.is_saturated() {
            tallies.entry(draw).or_default().add(share);
        }
    }
    for (draw, tally) in tallies {
        let verdict = tally.verdict("e2e", draw);
        println!("\n{tally}: {verdict}");
        kept &= verdict.holds();
    }
    Ok(ExitCode::from(u8::from(!kept)))
}

/// Runs a job once, and prints its row. Returns the verdict, and the slowest host's share of the best possible rate.
fn measure(banyan: &Path, args: &Args, name: &str, job: &Job) -> (Verdict, f64) {
    let mut plan = match job {
        Job::Tracks(plan) | Job::Drawn(_, plan) => plan.clone(),
        Job::Package(case) => (case.plan)(),
    }
    .scaled(args.scale);
    if args.scale < 1.0 {
        for must in [&mut plan.must, &mut plan.must_settled] {
            *must = Must { late_percent: None, p50_ms: None, p99_ms: None, pause_ms: None, ..*must };
        }
    }
    let (mut share, mut verdict) = (0.0, Verdict::new("e2e", name));
    let cells = Campus::new(banyan, name, &plan, args).and_then(|mut campus| {
        let cells = match job {
            Job::Package(case) => packages::measure(&mut campus, case, &mut verdict),
            _ => tracks::measure(&mut campus, args.timeline).map(|(judged, cpu)| {
                share = if name.starts_with("drawn-settled") { &judged.settled } else { &judged.whole }.share;
                verdict.set_processor_share(cpu.shares()[0]);
                judged.judge(&plan, &mut verdict);
                cells_of_tracks(&judged, &cpu)
            }),
        };
        if args.keep.is_some() {
            campus.save()?;
        }
        cells
    });
    let cells = cells.inspect_err(|error| verdict.violate(error.to_string())).unwrap_or_default();
    println!("| {name} | {plan} | {} | {verdict} |", cells.join(" | "));
    (verdict, share)
}

/// The networks that were asked for, each with its name.
fn jobs(args: &Args) -> Done<Vec<(String, Job)>> {
    let all = || {
        let tracks = CASES.iter().map(|case| (case.name.to_owned(), Job::Tracks((case.plan)())));
        tracks.chain(packages::CASES.iter().map(|case| (case.name.to_owned(), Job::Package(case))))
    };
    let mut jobs = if args.cases.is_empty() { all().collect() } else { Vec::new() };
    for name in &args.cases {
        if let Some((name, draw)) = DRAWS.iter().find(|(known, _)| known == name) {
            jobs.extend(args.seeds.clone().map(|seed| (format!("{name}-{seed}"), Job::Drawn(name, draw(seed)))));
        } else {
            jobs.push(all().find(|(known, _)| known == name).ok_or_else(|| format!("there is no case {name}"))?);
        }
    }
    let with_fixed = |(name, job): (String, Job)| {
        let plan = if let (Job::Tracks(plan), true) = (&job, args.fixed) { Some(plan.clone()) } else { None };
        let fixed = |capacity| {
            Some((format!("{name}-capacity-{capacity}"), Job::Tracks(plan.clone()?.with_capacity(capacity))))
        };
        let fixed = FIXED_CAPACITIES.map(fixed);
        [(name, job)].into_iter().chain(fixed.into_iter().flatten())
    };
    Ok(jobs.into_iter().flat_map(with_fixed).collect())
}

fn cells_of_tracks(Judged { whole, settled }: &Judged, cpu: &Cpu) -> Cells {
    [
        format!("{:.1}, {}", whole.slowest_mbit, percent(whole.share)),
        format!("{}; {:.1} %", whole.lost, whole.late_percent()),
        format!("{:.0}; {:.0}, {:.0}", whole.p99_ms, settled.p50_ms, settled.p99_ms),
        format!("{:.0}", settled.pause_ms),
        format!("{}, {}", whole.depth, whole.sites),
        copies(&settled.copies),
        settled.copies_max().map(|_| percent(settled.trunk_load)).unwrap_or_default(),
        whole.estimate.map(percent).unwrap_or_default(),
        cpu.text(),
    ]
}

fn percent(part: f64) -> String {
    format!("{:.0} %", part * 100.0)
}

fn copies(of_trunks: &[f64]) -> String {
    of_trunks.iter().map(|copies| format!("{copies:.2}")).collect::<Vec<_>>().join(", ")
}
