//! Measures Banyan beside its peers, on the same work, on this machine.
//!
//! `bench run` runs each system on each piece of work in turns, each case in a process of its own
//! (`bench case`); where a node is to be lost, each node is a process too (`bench node`). `bench links` gives every node a
//! host of its own, whose link has a rate. `bench fast` measures the CPU time of a large file on links without one.

mod args;
mod cases;
mod fleet;
mod inbox;
mod matrix;
#[path = "../../e2e/network.rs"]
mod network;
mod object;
mod outcome;
mod probe;
mod report;
mod system;
mod systems;

use std::{fs, process::ExitCode};

use clap::Parser;

use self::{
    args::{Chosen, Cli, Command},
    report::{Costs, Race, Results},
    system::Failure,
};

#[tokio::main]
async fn main() -> ExitCode {
    match run(Cli::parse().command).await {
        Ok(code) => code,
        Err(failure) => {
            eprintln!("error: {failure}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result<ExitCode, Failure> {
    match command {
        Command::Case { system: Chosen(system), window, work } => {
            println!("{}", serde_json::to_string(&cases::run(system, work, window).await?)?);
            // Some systems take their time to close; nothing is left to lose.
            std::process::exit(0)
        }
        Command::Stall { load, rate } => {
            println!("{}", serde_json::to_string(&cases::stall(load, rate).await?)?);
            std::process::exit(0)
        }
        Command::Node { system: Chosen(system), place } => {
            cases::node(system, place).await?;
            std::process::exit(0)
        }
        Command::Run(run) => {
            let entries = matrix::run(&run.systems(), &run.works(), run.runs(), run.budget()).await;
            let results = Results::new(run.runs(), entries);
            println!("{}", report::tables(&results));
            if let Some(out) = &run.out {
                report::write(&results, out)?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Links(links) => {
            if let Some(ended) = network::enter()? {
                return Ok(ended);
            }
            let results = Race::run(&links).await;
            println!("{}", results.table());
            if let Some(out) = &links.out {
                report::write_race(&results, out)?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Fast(fast) => {
            if let Some(ended) = network::enter()? {
                return Ok(ended);
            }
            let costs = Costs::run(&fast);
            println!("{}", costs.table());
            if let Some(out) = &fast.out {
                report::write_costs(&costs, out)?;
            }
            Ok(if costs.is_complete() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Command::Hop(hop) => {
            // On a worker thread, the task polls its sockets without a second thread.
            tokio::spawn(systems::chain::run(hop)).await??;
            Ok(ExitCode::SUCCESS)
        }
        Command::Report { results, out } => {
            let results = serde_json::from_slice(&fs::read(results)?)?;
            println!("{}", report::tables(&results));
            report::write(&results, &out)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
