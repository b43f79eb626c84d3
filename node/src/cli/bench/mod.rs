//! `banyan bench`: measures throughput and latency, in a mesh within this process or in a running one.
//!
//! Objects carry a number and a timestamp (see [`generator`]), so a receiver can count losses and duplicates and measure
//! latency.

mod args;
mod fanout;
mod generator;
mod histogram;
mod publish;
mod report;
mod subscribe;
mod tally;

use self::args::ReportFormat;
use super::{
    render::style::Style,
    show::{document, print},
};
use crate::{
    client::{Exit, Failure, Outcome},
    views::reports::{BenchReport, BenchResults},
};

pub(crate) use args::Bench;

/// Runs a benchmark and prints its results.
pub(crate) async fn bench(bench: Bench) -> Outcome {
    match bench {
        Bench::Fanout(args) => fanout::fanout(args).await,
        Bench::Publish(args) => publish::publish(args).await,
        Bench::Subscribe(args) => subscribe::subscribe(args).await,
    }
}

fn show(format: ReportFormat, interrupted: bool, results: BenchResults) -> Outcome {
    let report = BenchReport { interrupted, results };
    match format {
        ReportFormat::Table => print(&report::text(&report, Style::of_stdout())),
        ReportFormat::Json => print(&document(report)),
    }
}

/// Fails if any objects were lost or duplicated. Call it after printing the results.
fn check_delivery(lost: u64, doubled: u64) -> Outcome {
    if lost == 0 && doubled == 0 {
        return Ok(());
    }
    let message = format!("{lost} objects were lost, and {doubled} were duplicated or late");
    Err(Failure::new(Exit::Partial, message, "lower --rate, or use --mode reliable"))
}
