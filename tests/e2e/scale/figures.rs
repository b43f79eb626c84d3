//! Results of a run, as a table or as JSON.

use std::process::ExitCode;

use serde_json::{Map, Value};

/// Named values of one system in one run, and what did not hold.
#[derive(Debug)]
pub(super) struct Figures {
    case: &'static str,
    system: &'static str,
    values: Vec<(String, f64)>,
    failures: Vec<String>,
}

impl Figures {
    pub(super) fn new(case: &'static str, system: &'static str, hosts: usize) -> Self {
        Self { case, system, values: vec![("hosts".to_owned(), hosts as f64)], failures: Vec::new() }
    }

    /// Notes a value, to two decimals.
    pub(super) fn set(&mut self, name: &str, value: f64) {
        self.values.push((name.to_owned(), (value * 100.0).round() / 100.0));
    }

    pub(super) fn get(&self, name: &str) -> Option<f64> {
        self.values.iter().find(|(known, _)| known == name).map(|(_, value)| *value)
    }

    /// Notes a failure unless the value of this name is at most `most`.
    pub(super) fn demand(&mut self, name: &str, most: f64) {
        match self.get(name) {
            Some(value) if value <= most => {}
            Some(value) => self.failures.push(format!("{name} is {value}, at most {most} is allowed")),
            None => self.failures.push(format!("{name} was not measured")),
        }
    }

    fn to_json(&self) -> Value {
        let number = |value: f64| if value.fract() == 0.0 { Value::from(value as i64) } else { Value::from(value) };
        let mut map: Map<_, _> = self.values.iter().map(|(name, value)| (name.clone(), number(*value))).collect();
        map.insert("case".to_owned(), self.case.into());
        map.insert("system".to_owned(), self.system.into());
        map.insert("failures".to_owned(), self.failures.clone().into());
        map.into()
    }
}

/// Prints the figures of one case, with a column for each system. Returns whether everything held.
pub(super) fn print(systems: &[Figures], json: bool) -> bool {
    if json {
        systems.iter().for_each(|figures| println!("{}", figures.to_json()));
    } else if let Some(first) = systems.first() {
        let row = |name: &str, cell: &dyn Fn(&Figures) -> String| {
            let cells: String = systems.iter().map(|figures| format!(" {:>10} |", cell(figures))).collect();
            println!("| {name:24} |{cells}");
        };
        println!();
        row(first.case, &|figures| figures.system.to_owned());
        row(&"-".repeat(24), &|_| "---------:".to_owned());
        for (name, _) in &first.values {
            row(name, &|figures| figures.get(name).map_or_else(|| "–".to_owned(), |value| value.to_string()));
        }
    }
    for figures in systems {
        figures.failures.iter().for_each(|failure| eprintln!("BROKEN {}, {}: {failure}", figures.case, figures.system));
    }
    systems.iter().all(|figures| figures.failures.is_empty())
}

/// The exit code of a run.
pub(super) fn exit_code(held: bool) -> ExitCode {
    if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
