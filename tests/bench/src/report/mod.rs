//! The report: tables, plots, and what is needed to judge and repeat them.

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

pub(crate) use self::race::Race;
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
    page(&mut text, results, &races, &plots)?;
    fs::write(out.join("BENCHMARKS.md"), text)?;
    Ok(())
}

/// Writes what came out on links that have a rate, and the page anew if the other results are there.
///
/// # Errors
/// What the disk or the plotting crate says.
pub(crate) fn write_race(race: &Race, out: &Path) -> Result<(), Failure> {
    let folder = out.join("benchmarks");
    fs::create_dir_all(&folder)?;
    fs::write(folder.join(RACES[usize::from(race.has_trunk())]), serde_json::to_string_pretty(race)?)?;
    match fs::read(folder.join(RESULTS)) {
        Ok(results) => write(&serde_json::from_slice(&results)?, out),
        Err(_) => Ok(()),
    }
}

/// Where results are kept, in `benchmarks/`.
const RESULTS: &str = "results.json";
/// On one switch, and in two buildings.
const RACES: [&str; 2] = ["links.json", "buildings.json"];

const INTRODUCTION: &str = "\
# Benchmarks

Banyan is compared with other systems [on links that have a rate](#links), and [on one machine](#one-machine). [Trees and viewers](benchmarks/tracks.md), [sites](benchmarks/sites.md), [crowds](benchmarks/crowds.md) and [the library](benchmarks/library.md) have pages of their own.

Banyan was built without link-time optimisation. Of the other systems, only the hand-built trees were measured beside this version.

```sh
cargo build --release --manifest-path tests/bench/Cargo.toml    # with --no-default-features: only Banyan and trees built by hand, sooner
cargo build --release                                           # the program that `links` measures
bench=tests/bench/target/release/bench

sudo $bench links --out docs            # machines whose links have a rate; needs Linux, iproute2, uftp and udpcast
sudo $bench links --trunk 50 --out docs                 # the same machines in two buildings
$bench run --seconds 2 --budget 38 --out docs           # one machine, in less than 40 minutes; without the two options, in hours
```
";

const LINKS: &str = "\
Banyan's rows are single runs on a slower processor, a Xeon of 2 GHz. The first row of zenoh's chain is a median of three. On one switch, that chain and Banyan saturate the two processors, so they measure the machine.
These links pass 64 kB at once, which hides the [delay of a wire](benchmarks/tracks.md).

The rate of a receiver is its payload until its last object came. Each node is a process, and Banyan runs with its defaults. Zenoh has larger queues and buffers than by default: `tests/bench/src/systems/` has all settings.
iroh-gossip and gossipsub do not hold back a publisher, so the benchmark gives each the window that serves it best. Zenoh's routers are given their parents by hand, in the order of the hosts and whatever
their buildings. Zenoh's chain is not encrypted: over TLS its routers close and reopen their connections while objects flow, and 20 to 99 % of the objects are lost.
uftp and udpcast send a file of the same amount by multicast, at 96 % of the narrowest link: what a network can do at most, where it passes multicast,
everybody is there from the beginning, and somebody has set the rate.
";

const ONE_MACHINE: &str = "\
<a id=\"one-machine\"></a>
## One machine

One publisher and N receivers in one process, every node with its own sockets on the loopback interface. Systems take turns, and the
figures are medians where a case was run more than once. Read the ratios.

`tls-tree` is the reference: a relay tree built by hand over tokio and rustls, which knows its members beforehand,
finds nobody, repairs nothing and resumes nothing. `tcp-tree` is the same without encryption.

With 16 receivers Banyan reaches 69 to 88 % of the rate of `tls-tree`, and 29 to 34 % of that of `tcp-tree`. It needs 250 to 300 MiB, three to five times
the memory of `tls-tree`, because each node fills a ring. When a relay is killed, objects pause for 73 ms, and when it is frozen for 79 ms; none is lost.

In an earlier run on another machine, zenoh 1.10 reached 46 to 77 % of `tls-tree` with at most 78 MiB, iroh-gossip 0.101 5 to 19 %, and gossipsub 1 to 8 %.
The last two paused for 14 ms after a kill, and for 92 and 20 ms after a freeze.
";

const HOW: &str = "\
## How it is measured

- **Sustained.** The publisher sends for the given time as fast as the system takes objects; the rate is what receivers got
  on average until the last object came. A system that does not hold back its publisher (iroh-gossip, gossipsub) gets a window of
  unacknowledged objects, counted inside the process at no cost: the best of 16 KiB to 16 MiB that loses at most 0.1 %, looked
  for in the first run of each case and kept for the others.
- **CPU** is the processor time of the process with all its nodes, the making of objects included, per GiB that receivers got.
  It is the figure to compare where other programs share the machine. **Memory** is the peak resident memory of that process.
- **Latency** runs from just before the publisher's call to the receiver's callback, all receivers together.
- **Loss.** Every node is a process. After a quarter of the time, a node that feeds others is killed (SIGKILL) or frozen (SIGSTOP):
  in Banyan the child of the publisher that feeds most, in the hand-built trees a child of the publisher, elsewhere (where
  no node feeds more than others by design) one of the first three that joined. The gap is the longest time that any survivor
  had no new object; lost and doubled are deliveries, over all survivors.
- All systems run on one tokio runtime with a thread a core, except zenoh, which brings its own threads.

## Where the CPU goes

In the sustained run, `perf` finds 29 % of the time in the kernel,
19 % in AES and 19 % in copies. [Decision 9](decisions/0009-data-plane.md) explains the data plane.
";

fn page(out: &mut String, results: &Results, races: &[Race], plots: &[String]) -> fmt::Result {
    out.push_str(INTRODUCTION);
    if !races.is_empty() {
        let tables: Vec<String> = races.iter().map(Race::table).collect();
        write!(out, "\n<a id=\"links\"></a>\n{}\n{LINKS}", tables.join("\n"))?;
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
