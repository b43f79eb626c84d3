//! The table of fast links.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::{machine::Machine, summary::median};
use crate::{
    args::Fast,
    cases::fast::{Cluster, Cost, Method, run},
};

const NOTES: &str = "\
- **The last column is computed, not measured.** It is 8 Gbit divided by the CPU seconds per GB of the busiest host: the rate of a server that spends one such core on the transfer, if its network and disk keep up. More cores help only in part, because one thread at a time serves a connection.
- **CPU time** includes the kernel's work, the write to the file, and commands such as `banyan subscribe`. The files are in memory, and every copy is verified.
- **The static chain** is written for this benchmark with tokio and rustls. Each host decrypts, hashes with BLAKE3, forwards and writes. It has no discovery, repair or resumption.
- **rsync** copies to each receiver's daemon, all at once. So its cost at the source grows with the number of receivers.
";

/// What each method has cost on the same hosts.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Costs {
    cluster: Cluster,
    runs: usize,
    machine: Machine,
    /// Each run's cost, or its error.
    entries: Vec<(Method, Result<Cost, String>)>,
}

impl Costs {
    /// Runs all methods in turns.
    pub(crate) fn run(fast: &Fast) -> Self {
        let mut entries = Vec::new();
        for _ in 0..fast.runs {
            for method in Method::ALL {
                let cost = run(method, fast.cluster, &fast.banyan).map_err(|failure| failure.to_string());
                eprintln!("{}: {}", method.name(), serde_json::to_string(&cost).unwrap_or_default());
                entries.push((method, cost));
            }
        }
        Self { cluster: fast.cluster, runs: fast.runs, machine: Machine::here(), entries }
    }

    /// Whether every run has succeeded.
    pub(crate) fn is_complete(&self) -> bool {
        self.entries.iter().all(|(_, cost)| cost.is_ok())
    }

    /// The section of the page.
    pub(crate) fn table(&self) -> String {
        let Cluster { receivers, megabytes } = self.cluster;
        let mut text = format!(
            "## Fast links\n\n\
             At 10 Gbit/s and more, the processors limit a transfer. One host copies a file of {megabytes} MB to {receivers} others. \
             The hosts are network namespaces with unlimited links and share the machine's cores, so compare the CPU time rather than \
             the duration.\n\n\
             | method | seconds | CPU s/GB at the source | CPU s/GB at the median receiver | Gbit/s per core (computed) |\n\
             |---|---|---|---|---|\n"
        );
        for method in Method::ALL {
            let _ = writeln!(text, "| {} | {} |", method.name(), self.cells(method));
        }
        let _ = write!(text, "\nMeasured on {}. Runs of each method: {}.\n\n{NOTES}", self.machine, self.runs);
        text
    }

    /// The medians of a method's runs, or the error if any has failed.
    fn cells(&self, method: Method) -> String {
        let runs = self.entries.iter().filter(|(of, _)| *of == method).map(|(_, cost)| cost.as_ref());
        let costs: Vec<&Cost> = match runs.collect() {
            Ok(costs) => costs,
            Err(error) => return format!("– | – | – | {error}"),
        };
        let of = |value: fn(&Cost) -> f64| median(&costs, value).unwrap_or_default();
        format!(
            "{:.1} | {:.2} | {:.2} | {:.1}",
            of(|cost| cost.seconds),
            of(|cost| cost.source_s_gb),
            of(|cost| cost.receiver_s_gb),
            8.0 / of(|cost| cost.busiest_s_gb)
        )
    }
}
