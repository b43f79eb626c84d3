//! The table of hosts whose links have a rate.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::{machine::Machine, summary::median, tables::size};
use crate::{
    args::Links,
    cases::links::{CONTENDERS, Course, Finish, run},
};

/// What everybody came to on the same links.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Race {
    course: Course,
    runs: usize,
    machine: Machine,
    entries: Vec<Entry>,
}

/// One run of one system.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    name: String,
    /// What came out, or why nothing did.
    found: Result<Finish, String>,
}

impl Race {
    /// Lets everybody take part who was asked for, in turns.
    pub(crate) async fn run(links: &Links) -> Self {
        let wanted = |name: &str| links.only.is_empty() || links.only.iter().any(|only| name.starts_with(only));
        let mut entries = Vec::new();
        for _ in 0..links.runs {
            for contender in CONTENDERS.into_iter().filter(|contender| wanted(contender.name())) {
                let name = contender.name().to_owned();
                let found = run(contender, links.course, &links.banyan).await.map_err(|failure| failure.to_string());
                eprintln!("{name}: {}", serde_json::to_string(&found).unwrap_or_default());
                entries.push(Entry { name, found });
            }
        }
        Self { course: links.course, runs: links.runs, machine: Machine::here(), entries }
    }

    /// Whether the hosts were in two buildings.
    pub(super) const fn has_trunk(&self) -> bool {
        self.course.trunk.is_some()
    }

    /// The median over all runs.
    fn of(&self, name: &str, value: impl Fn(&Finish) -> Option<f64>) -> Option<f64> {
        let found =
            self.entries.iter().filter(|entry| entry.name == name).filter_map(|entry| entry.found.as_ref().ok());
        let values: Vec<f64> = found.filter_map(value).collect();
        median(&values.iter().collect::<Vec<_>>(), |value| *value)
    }

    /// The section of the page.
    pub(crate) fn table(&self) -> String {
        let Course { hosts, link, size: bytes, seconds, trunk } = self.course;
        let mut text = match trunk {
            None => format!("## {hosts} machines on {link} Mbit/s"),
            Some(trunk) => format!("## Two buildings, {trunk} Mbit/s between them"),
        };
        let buildings = trunk.map(|_| {
            format!(" The {hosts} machines alternate between the buildings, and no system is told the layout.")
        });
        let buildings = buildings.unwrap_or_default();
        let _ = writeln!(
            text,
            "\n\nOne machine publishes objects of {} for {seconds} s as fast as the system accepts them. \
             All others receive. The machines are network namespaces with links limited to {link} Mbit/s \
             both ways.{buildings}\n\n\
             | system | Mbit/s at the slowest receiver | median Mbit/s | lost | latency p50, p99 | CPU utilisation |\n\
             |---|---|---|---|---|---|",
            size(bytes)
        );
        for name in CONTENDERS.iter().map(|contender| contender.name()) {
            let mut of_it = self.entries.iter().filter(|entry| entry.name == name).peekable();
            if of_it.peek().is_none() {
                continue;
            }
            let Some(slowest) = self.of(name, |found| Some(found.slowest_mbit_s)) else {
                let why = of_it.find_map(|entry| entry.found.as_ref().err()).map_or("", |why| why);
                let _ = writeln!(text, "| {name} | – | – | – | – | {why} |");
                continue;
            };
            let of = |value: fn(&Finish) -> Option<f64>| self.of(name, value).unwrap_or_default();
            let latency = match self.of(name, |found| found.p50_ms) {
                Some(p50) => format!("{p50:.0}, {:.0} ms", of(|found| found.p99_ms)),
                None => "–".to_owned(),
            };
            let _ = writeln!(
                text,
                "| {name} | {slowest:.1} | {:.1} | {:.2} % | {latency} | {:.0} % |",
                of(|found| Some(found.median_mbit_s)),
                100.0 * of(|found| Some(found.lost)),
                100.0 * of(|found| Some(found.cpu)),
            );
        }
        let _ =
            writeln!(text, "\nUnless noted otherwise: measured on {}; runs per system: {}.", self.machine, self.runs);
        text
    }
}
