//! The cost of a publication to a node against the size of the crowd, real and simulated, in one plot.

use std::{
    collections::BTreeMap,
    error::Error,
    fs,
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use serde_json::Value;

use crate::{
    plot::{self, Panel, Series},
    scenarios::{self, Params},
};

/// The figures that are drawn, which `e2e crowd` and the scenarios name alike, with title and unit.
const FIGURES: [(&str, &str, &str); 2] = [
    ("publication_kb", "A publication to a waiting crowd: bytes on the wire", "kB a node"),
    ("publication_cpu_ms", "A publication to a waiting crowd: processor time", "ms a node"),
];
/// Largest crowd that is simulated on two shared cores, as real ones are run.
const SHARED_MAX: usize = 250;
/// Larger crowds are simulated with one seed only.
const ALL_SEEDS_MAX: usize = 300;
/// Crowds up to this size keep the program's tables, whatever is asked for larger ones.
const WHOLE_TABLES_MAX: usize = 2_000;

/// The values of [`FIGURES`] in each run, by the number of nodes.
type Runs = BTreeMap<usize, Vec<[f64; 2]>>;

/// Simulates crowds of these sizes and draws their medians into `svg`, beside those of real runs. Each file of `real` holds
/// lines of `e2e crowd --json`, and becomes a series with the file's name.
///
/// # Errors
/// A file that cannot be read or written or holds something else, or a violation.
pub fn run(
    svg: &Path,
    real: &[PathBuf],
    sizes: &[usize],
    seeds: RangeInclusive<u64>,
    table_rows: Option<usize>,
) -> Result<(), Box<dyn Error>> {
    let mut all = Vec::new();
    for file in real {
        let runs = read(file).map_err(|error| format!("{}: {error}", file.display()))?;
        all.push((format!("real: {}", file.file_stem().unwrap_or_default().display()), runs));
    }
    for (name, scenario, most) in [
        ("two shared cores", "crowd-on-two-cores", SHARED_MAX),
        ("a core each, slow origin", "waiting-crowd", usize::MAX),
    ] {
        let mut runs = Runs::new();
        for nodes in sizes.iter().copied().filter(|nodes| *nodes <= most) {
            for seed in seeds.clone().take(if nodes <= ALL_SEEDS_MAX { usize::MAX } else { 1 }) {
                let table_rows = table_rows.filter(|_| nodes > WHOLE_TABLES_MAX);
                let params = Params { table_rows, kill: 0, bounds: false, ..Params::new(nodes, seed) };
                let report = scenarios::find(scenario).expect("there is such a scenario").run(&params)?;
                let values = values(|name| report.get(name))?;
                eprintln!(
                    "{scenario} {nodes} seed {seed}: {values:?}, attach p99 {:?} ms",
                    report.get("attach_p99_ms")
                );
                runs.entry(nodes).or_default().push(values);
            }
        }
        all.push((format!("simulated: {name}"), runs));
    }
    let panel = |(index, (_, title, unit))| {
        let series = |(name, runs): &(String, Runs)| Series { name: name.clone(), points: medians(runs, index) };
        Panel { title, unit, lines: all.iter().map(series).collect() }
    };
    plot::panels(svg, &FIGURES.into_iter().enumerate().map(panel).collect::<Vec<_>>())
}

fn read(file: &Path) -> Result<Runs, Box<dyn Error>> {
    let mut runs = Runs::new();
    for line in fs::read_to_string(file)?.lines().filter(|line| !line.trim().is_empty()) {
        let run: Value = serde_json::from_str(line)?;
        let hosts = usize::try_from(run["hosts"].as_u64().ok_or("a run has no `hosts`")?)?;
        runs.entry(hosts).or_default().push(values(|name| run[name].as_f64())?);
    }
    Ok(runs)
}

fn values(get: impl Fn(&str) -> Option<f64>) -> Result<[f64; 2], String> {
    let [bytes, time] = FIGURES.map(|(name, ..)| get(name).ok_or_else(|| format!("a run has no `{name}`")));
    Ok([bytes?, time?])
}

fn medians(runs: &Runs, figure: usize) -> Vec<(f64, f64)> {
    let median = |runs: &[[f64; 2]]| {
        let mut values: Vec<f64> = runs.iter().map(|run| run[figure]).collect();
        values.sort_unstable_by(f64::total_cmp);
        values[values.len() / 2]
    };
    runs.iter().map(|(nodes, runs)| (*nodes as f64, median(runs))).collect()
}
