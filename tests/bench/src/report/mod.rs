//! The report: tables, plots, and what is needed to judge and repeat them.

mod fast;
mod machine;
mod plots;
mod race;
mod summary;
mod tables;

use std::{
    collections::BTreeSet,
    fmt::{self, Write as _},
    fs,
    path::Path,
};

use serde::{Deserialize, Serialize};

use crate::{
    matrix::Entry,
    system::{Failure, System},
    systems::SYSTEMS,
};

pub(crate) use self::{fast::Costs, race::Race};
use self::{machine::Machine, summary::Summary};

/// Everything that was found in a run of the matrix.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Results {
    runs: usize,
    machine: Machine,
    entries: Vec<Entry>,
}

impl Results {
    /// What these entries, found just now on this machine, come to.
    #[must_use]
    pub(crate) fn new(runs: usize, entries: Vec<Entry>) -> Self {
        Self { runs, machine: Machine::here(), entries }
    }

    fn systems(&self) -> Vec<&'static dyn System> {
        let measured: BTreeSet<&str> = self.entries.iter().map(|entry| entry.system.as_str()).collect();
        SYSTEMS.iter().copied().filter(|system| measured.contains(system.name())).collect()
    }
}

/// The tables alone.
#[must_use]
pub(crate) fn tables(results: &Results) -> String {
    // Writing to a string does not fail.
    let mut text = String::new();
    let _ = tables::write(&mut text, &Summary::new(results));
    text
}

/// Writes `BENCHMARKS.md` and, in `benchmarks/`, the plots and the results themselves.
///
/// # Errors
/// What the disk or the plotting crate says.
pub(crate) fn write(results: &Results, out: &Path) -> Result<(), Failure> {
    let folder = out.join("benchmarks");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join(RESULTS), serde_json::to_string_pretty(results)?)?;
    let summary = Summary::new(results);
    let plots = plots::draw(&summary, &folder)?;
    let mut text = String::new();
    let kept = RACES.iter().filter_map(|file| fs::read(folder.join(file)).ok());
    let races = kept.map(|race| serde_json::from_slice::<Race>(&race)).collect::<Result<Vec<_>, _>>()?;
    let costs = fs::read(folder.join(COSTS)).ok().map(|costs| serde_json::from_slice::<Costs>(&costs)).transpose()?;
    page(&mut text, results, &races, costs.as_ref(), &plots)?;
    fs::write(out.join("BENCHMARKS.md"), text)?;
    Ok(())
}

/// Writes what came out on links that have a rate, and the page anew if the other results are there.
///
/// # Errors
/// What the disk or the plotting crate says.
pub(crate) fn write_race(race: &Race, out: &Path) -> Result<(), Failure> {
    write_section(RACES[usize::from(race.has_trunk())], race, out)
}

/// As [`write_race`], for fast links.
///
/// # Errors
/// What the disk or the plotting crate says.
pub(crate) fn write_costs(costs: &Costs, out: &Path) -> Result<(), Failure> {
    write_section(COSTS, costs, out)
}

fn write_section(file: &str, section: &impl Serialize, out: &Path) -> Result<(), Failure> {
    let folder = out.join("benchmarks");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join(file), serde_json::to_string_pretty(section)?)?;
    match fs::read(folder.join(RESULTS)) {
        Ok(results) => write(&serde_json::from_slice(&results)?, out),
        Err(_) => Ok(()),
    }
}

/// Where results are kept, in `benchmarks/`.
const RESULTS: &str = "results.json";
/// On one switch, and in two buildings.
const RACES: [&str; 2] = ["links.json", "buildings.json"];
/// On fast links.
const COSTS: &str = "fast.json";

const INTRODUCTION: &str = "\
# Benchmarks

This page compares Banyan with other systems [on rate-limited links](#links), [on fast links](#fast-links) and [on one machine](#one-machine). Separate pages cover [tracks and video](benchmarks/tracks.md), [multiple sites](benchmarks/sites.md), [large meshes](benchmarks/crowds.md), and [packages and file transfers](benchmarks/library.md).

Each table comes from one run on one machine, with Banyan 0.5.0 built without link-time optimisation.

```sh
cargo build --release --manifest-path tests/bench/Cargo.toml    # --no-default-features builds faster: only Banyan and the static trees
cargo build --release                                           # the binary that `links` and `fast` measure
bench=tests/bench/target/release/bench

sudo $bench links --out docs                    # rate-limited links; needs Linux, iproute2, uftp and udpcast
sudo $bench links --trunk 50 --out docs         # the same machines in two buildings
sudo $bench fast --runs 5 --out docs            # fast links; needs Linux, iproute2, rsync and 5 GB of memory
$bench run --receivers 16 --seconds 2 --runs 1 --out docs    # one machine; without the options it takes hours
```
";

const LINKS: &str = "\
## Notes on both tables

- **CPU limit.** In the first table, Banyan and zenoh's chain saturate both cores, so their rates are limited by the machine.
- **Rates and latency.** A receiver's rate is its payload divided by the time until its last object arrived. The links allow bursts of 64 kB, which hides the [serialisation delay of a real wire](benchmarks/tracks.md).
- **Settings.** Each node is a process. Banyan runs with its defaults, and zenoh with larger queues and buffers than its defaults. `tests/bench/src/systems/` has all settings.
- **iroh-gossip and gossipsub** have no backpressure, so the benchmark gives each the send window with which it performs best.
- **zenoh's routers** have statically configured parents, in host order and regardless of the buildings. Its chain is not encrypted: over TLS the routers close and reopen their connections under load, and 20 to 99 % of the objects are lost.
- **uftp and udpcast** send a file of the same total size by multicast, at 96 % of the slowest link's rate. They show the best that the network can do, provided that it forwards multicast, all receivers are present from the start, and the rate is set by hand.
";

const ONE_MACHINE: &str = "\
<a id=\"one-machine\"></a>
## One machine

One publisher and N receivers run in one process, each node with its own sockets on the loopback interface. The systems run in turn, and a figure is the median if its case was run more than once. Compare the ratios rather than the absolute figures.

The baseline is `tls-tree`, a static relay tree written for this benchmark with tokio and rustls. It knows its members in advance, and has no discovery, repair or resumption. `tcp-tree` is the same without encryption.

With 16 receivers, Banyan reaches 67 to 109 % of the throughput of `tls-tree`, and 32 to 67 % of that of `tcp-tree`. Runs of 2 s are noisy, which explains part of that range. It uses 270 to 300 MiB, three to five times as much memory as `tls-tree`, because each node fills a ring buffer.
Delivery pauses for 49 ms when a relay is killed, and for 86 ms when a relay is frozen. No object is lost.

The other systems were measured in a separate, earlier run on two cores of a different Xeon, with three runs per case. There, zenoh 1.10 reached 46 to 77 % of the throughput of `tls-tree` with at most 78 MiB, iroh-gossip 0.101 reached 5 to 19 %, and gossipsub 1 to 8 %.
iroh-gossip and gossipsub both paused for 14 ms after a kill, and for 92 and 20 ms after a freeze.

The plots show only Banyan and the two static trees, which were measured together.
";

const HOW: &str = "\
## Method

- **Sustained throughput.** The publisher sends for the given time, as fast as the system accepts objects. The rate is the receivers' average until the last object arrived.
  A system without backpressure (iroh-gossip, gossipsub) is given a window of unacknowledged objects, which is counted inside the process at no cost.
  The window is the best size between 16 KiB and 16 MiB that loses at most 0.1 %. It is determined in the first run of each case, and reused for the others.
- **CPU** is the CPU time of the process with all its nodes, including the generation of objects, per GiB received. Compare this figure if other programs share the machine.
- **Memory** is the peak resident memory of that process.
- **Latency** is measured from just before the publisher's call to the receiver's callback, over all receivers.
- **Loss of a relay.** Every node is a process. After a quarter of the time, a relay is killed (SIGKILL) or frozen (SIGSTOP). In Banyan it is the publisher's child that relays to the most nodes, and in the static trees it is a child of the publisher.
  In the other systems, where no node relays more than another by design, it is one of the first three that joined. The *gap* is the longest time for which any survivor received no new object. *Lost* and *doubled* count deliveries over all survivors.
- All systems run on one tokio runtime with one thread per core, except zenoh, which starts its own threads.

[Decision 9](decisions/0009-data-plane.md) explains Banyan's data plane.
";

fn page(out: &mut String, results: &Results, races: &[Race], costs: Option<&Costs>, plots: &[String]) -> fmt::Result {
    out.push_str(INTRODUCTION);
    if !races.is_empty() {
        let tables: Vec<String> = races.iter().map(Race::table).collect();
        write!(out, "\n<a id=\"links\"></a>\n{}\n{LINKS}", tables.join("\n"))?;
    }
    if let Some(costs) = costs {
        write!(out, "\n{}", costs.table())?;
    }
    writeln!(out, "\n{ONE_MACHINE}\nMeasured on {}. Runs of each case: {}.\n", results.machine, results.runs)?;
    for plot in plots {
        writeln!(out, "![{plot}](benchmarks/{plot})")?;
    }
    out.push_str(
        "\n[`benchmarks/results.json`](benchmarks/results.json) has all results, which `bench report` prints as tables.\n\n",
    );
    out.push_str(HOW);
    out.push_str("\n## Settings and versions\n\n| system | settings | versions |\n|---|---|---|\n");
    for system in results.systems() {
        let versions: Vec<_> = system.packages().iter().map(|package| machine::version(package)).collect();
        writeln!(out, "| {} | {} | {} |", system.name(), system.settings(), versions.join(", "))?;
    }
    Ok(())
}
