//! Tries the shipped alert rules on the metrics of a week, with `promtool`.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use banyan_testkit::has_tool;
use serde_json::{Value, json};

/// The metrics of a week. Each scrape stands for a minute.
#[derive(Default)]
pub(super) struct Scrapes {
    /// The values of each series, by the number of the scrape.
    series: BTreeMap<String, BTreeMap<usize, String>>,
    /// For each scrape, the kind of problem for which an alert must fire. Without one, none may.
    firing: Vec<Option<String>>,
}

impl Scrapes {
    /// Adds a scrape: the answer of each node that runs.
    pub(super) fn add(&mut self, metrics: BTreeMap<&str, String>, firing: Option<&str>) {
        for (instance, text) in metrics {
            let samples = text.lines().filter(|line| line.starts_with("banyan_") && !line.contains("_bucket{"));
            for sample in samples.chain(["up 1"]) {
                let (series, value) = sample.rsplit_once(' ').expect("it has a value");
                let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
                let series = format!("{name}{{job=\"banyan\",instance=\"{instance}\",{labels}}}");
                self.series.entry(series).or_default().insert(self.firing.len(), value.to_owned());
            }
        }
        self.firing.push(firing.map(str::to_owned));
    }

    /// Runs `promtool test rules` on a file that it writes into `folder`.
    pub(super) fn try_rules(&self, folder: &Path) {
        if !has_tool("promtool") {
            return;
        }
        let mut input = Vec::new();
        for (series, values) in &self.series {
            let values: Vec<&str> =
                (0..self.firing.len()).map(|at| values.get(&at).map_or("stale", String::as_str)).collect();
            input.push(json!({ "series": series, "values": values.join(" ") }));
        }
        let checks: Vec<Value> = self.firing.iter().enumerate().map(|(at, kind)| check(at, kind.as_deref())).collect();
        let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/monitoring/alerts.yml");
        let test = json!({ "interval": "1m", "input_series": input, "promql_expr_test": checks });
        // JSON is YAML too.
        let file = folder.join("rules-test.yml");
        fs::write(&file, json!({ "rule_files": [rules], "tests": [test] }).to_string()).expect("it is written");
        let output = Command::new("promtool").args(["test", "rules"]).arg(file).output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    }
}

fn check(minute: usize, kind: Option<&str>) -> Value {
    let selector = kind.map(|kind| format!(",kind=\"{kind}\"")).unwrap_or_default();
    json!({
        "expr": format!("group(ALERTS{{alertstate=\"firing\"{selector}}}) or vector(0)"),
        "eval_time": format!("{minute}m"),
        "exp_samples": [{ "labels": "{}", "value": u8::from(kind.is_some()) }],
    })
}
