//! `banyan demo`: starts real nodes on this machine, sends a stream to all of them, and kills relays meanwhile.
//!
//! Node 0 is the bootstrap node, node 1 publishes, and all nodes but the publisher subscribe. The demo runs the real program
//! and drives it through its sockets and API, as a user would.

mod args;
mod cluster;
mod generator;
mod narrator;
mod report;
mod steps;
mod tally;
mod victim;
mod watch;

use self::{args::ReportFormat, cluster::Cluster, narrator::Narrator, steps::Demo};
use super::show::{document, print};
use crate::client::{Exit, Failure, Outcome, signals::Signals};

pub(crate) use args::Args;

/// Runs the demo. Even after a failure, it stops all its processes and, without `--keep`, removes its files.
pub(crate) async fn demo(args: Args) -> Outcome {
    args.check()?;
    let mut signals = Signals::listen()?;
    let mut narrator = Narrator::new(args.format);
    let mut cluster = Cluster::new()?;
    let result = tokio::select! {
        result = Demo::new(&args, &mut cluster, &mut narrator).run() => result,
        () = signals.next() => Err(Failure::new(Exit::Partial, "the demo was interrupted", "let it run to its end")),
    };
    if let Some(folder) = cluster.stop(args.keep).await {
        narrator.show(&format!("the nodes' files are kept in {}", folder.display()));
    }
    let report = result?;
    let complete = report.sha256_ok;
    match args.format {
        ReportFormat::Text => print(&format!("\n{}", report::text(&report, narrator.style)))?,
        ReportFormat::Json => print(&document(report))?,
    }
    if complete {
        return Ok(());
    }
    let hint = "run it again with --format json and report it";
    Err(Failure::new(Exit::Partial, "not every surviving node received every byte", hint))
}
