//! The verdict on a run: safety must always hold, and speed must reach its goal or the bound of a known miss. Over many seeds,
//! a scenario of the simulator must also stay near its baseline.

use std::fmt;

use crate::measure::Report;

/// The goals that are known to be missed. The file explains its columns.
const KNOWN_MISSES: &str = include_str!("../known-misses.txt");
/// The figures that the simulator's scenarios reach. The file explains its columns.
const BASELINE: &str = include_str!("baseline.txt");
/// With a greater share of the processors in use, the times of a run measure the machine.
const SATURATED: f64 = 0.9;
/// So many seeds of a hundred must reach the goals of a scenario.
const SEEDS_PERCENT: f64 = 95.0;
/// So many seeds of a hundred must stay within each bound of the baseline. These bounds ignore the tail, and so can be tight.
const BASELINE_PERCENT: f64 = 80.0;

/// A line of [`KNOWN_MISSES`].
#[derive(Debug, PartialEq)]
struct Miss<'a> {
    rig: &'a str,
    case: &'a str,
    figure: &'a str,
    goal: f64,
    measured: f64,
    bound: f64,
}

impl<'a> Miss<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let (rig, case, figure) = (words.next()?, words.next()?, words.next()?);
        let mut number = || words.next()?.parse().ok();
        Some(Self { rig, case, figure, goal: number()?, measured: number()?, bound: number()? })
    }
}

/// A line of [`BASELINE`].
#[derive(Debug, PartialEq)]
struct Baseline<'a> {
    scenario: &'a str,
    figure: &'a str,
    median: f64,
    bound: f64,
}

impl<'a> Baseline<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let (scenario, figure) = (words.next()?, words.next()?);
        Some(Self { scenario, figure, median: words.next()?.parse().ok()?, bound: words.next()?.parse().ok()? })
    }

    /// Whether a run is within the bound. A run that lacks the figure is not.
    fn admits(&self, report: &Report) -> bool {
        let Some(value) = report.get(self.figure) else { return false };
        if self.bound < self.median { value >= self.bound } else { value <= self.bound }
    }
}

/// Whether `passed` of `runs` agrees with the claim that `percent` runs of a hundred pass. The runs are a sample, so their failures
/// may exceed the expected number by three standard deviations.
fn agrees(passed: usize, runs: usize, percent: f64) -> bool {
    let expected = runs as f64 * (100.0 - percent) / 100.0;
    (runs - passed) as f64 <= expected + 3.0 * expected.sqrt()
}

fn lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The findings on one case.
#[derive(Debug, Clone)]
pub struct Verdict {
    /// The figures of this case that are known to miss their goals, each with its bound.
    listed: Vec<(&'static str, f64)>,
    is_saturated: bool,
    is_safe: bool,
    broken: Vec<String>,
    excused: Vec<String>,
}

impl Verdict {
    /// Begins the verdict on a `case` of a `rig`: `sim` or `e2e`.
    #[must_use]
    pub fn new(rig: &str, case: &str) -> Self {
        Self::with_misses(KNOWN_MISSES, rig, case)
    }

    fn with_misses(file: &'static str, rig: &str, case: &str) -> Self {
        let listed = lines(file).filter_map(Miss::parse).filter(|miss| miss.rig == rig && miss.case == case);
        let listed = listed.map(|miss| (miss.figure, miss.bound)).collect();
        Self { listed, is_saturated: false, is_safe: true, broken: Vec::new(), excused: Vec::new() }
    }

    /// States the share of the processors that the run used. On saturated processors only safety is judged from here on.
    pub fn set_processor_share(&mut self, share: f64) {
        self.is_saturated = share > SATURATED;
    }

    /// Whether the processors were saturated.
    #[must_use]
    pub const fn is_saturated(&self) -> bool {
        self.is_saturated
    }

    /// Records a violation of safety, which nothing excuses.
    pub fn violate(&mut self, words: String) {
        self.is_safe = false;
        self.broken.push(words);
    }

    /// Judges a `figure` that should not exceed `goal`, if there is one.
    pub fn at_most(&mut self, figure: &str, value: f64, goal: Option<f64>) {
        if let Some(goal) = goal.filter(|goal| value > *goal) {
            self.note(figure, value, goal, |bound| value <= bound);
        }
    }

    /// Judges a `figure` that should reach `goal`.
    pub fn at_least(&mut self, figure: &str, value: f64, goal: f64) {
        if value < goal {
            self.note(figure, value, goal, |bound| value >= bound);
        }
    }

    /// Judges the claim that `goal` runs of a hundred pass, if `passed` of a sample of `runs` did.
    pub fn quantile(&mut self, figure: &str, passed: usize, runs: usize, goal: f64) {
        if !agrees(passed, runs, goal) {
            self.note(figure, 100.0 * passed as f64 / runs as f64, goal, |bound| agrees(passed, runs, bound));
        }
    }

    /// Judges a scenario whose goals were reached by `passed` of `runs` seeds.
    pub fn seeds(&mut self, passed: usize, runs: usize) {
        self.quantile("percent-of-seeds", passed, runs, SEEDS_PERCENT);
    }

    /// Compares the `reports` of several seeds with the baseline of their `scenario`, which holds for its default parameters.
    pub fn baseline(&mut self, scenario: &str, reports: &[Report]) {
        self.baseline_in(BASELINE, scenario, reports);
    }

    fn baseline_in(&mut self, file: &str, scenario: &str, reports: &[Report]) {
        for line in lines(file).filter_map(Baseline::parse).filter(|line| line.scenario == scenario) {
            let (passed, runs) = (reports.iter().filter(|report| line.admits(report)).count(), reports.len());
            if !agrees(passed, runs, BASELINE_PERCENT) {
                let Baseline { figure, median, bound, .. } = line;
                let failed = runs - passed;
                self.broken.push(format!("{figure} is beyond {bound} in {failed} of {runs} seeds, and was {median}"));
            }
        }
    }

    /// Records a missed goal. It is excused if it is a known miss, and `is_within` its bound.
    fn note(&mut self, figure: &str, value: f64, goal: f64, is_within: impl Fn(f64) -> bool) {
        let words = format!("{figure} is {} instead of {goal}", (value * 100.0).round() / 100.0);
        let is_known = self.listed.iter().any(|(listed, bound)| *listed == figure && is_within(*bound));
        if is_known || self.is_saturated { &mut self.excused } else { &mut self.broken }.push(words);
    }

    /// The violations, and the misses that nothing excuses.
    #[must_use]
    pub fn broken(&self) -> &[String] {
        &self.broken
    }

    /// Whether the run passes.
    #[must_use]
    pub const fn holds(&self) -> bool {
        self.broken.is_empty()
    }
}

/// Whether a case holds. A run that is safe but too slow is repeated twice, and both repeats must hold.
pub fn holds_or_repeats(mut run: impl FnMut() -> Verdict) -> bool {
    let first = run();
    first.holds() || first.is_safe && run().holds() && run().holds()
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.holds(), self.excused.join("; ")) {
            (false, _) => write!(f, "BROKEN: {}", self.broken.join("; ")),
            (true, excused) if excused.is_empty() => f.write_str("kept"),
            (true, excused) if self.is_saturated => write!(f, "safe, but the processors were saturated: {excused}"),
            (true, excused) => write!(f, "known miss: {excused}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios;

    const FILE: &str =
        "# comment\ne2e slow p99-ms 200 300 350 why\ne2e slow share 0.8 0.7 0.6\ne2e slow percent 95 82 80\n";

    fn holds(rig: &str, judge: impl FnOnce(&mut Verdict)) -> bool {
        let mut verdict = Verdict::with_misses(FILE, rig, "slow");
        judge(&mut verdict);
        verdict.holds()
    }

    #[test]
    fn every_known_miss_has_a_bound_near_its_measured_figure() {
        for line in lines(KNOWN_MISSES) {
            let Miss { rig, case, figure, goal, measured, bound } = Miss::parse(line).expect(line);
            assert!(["sim", "e2e", "topics"].contains(&rig), "nothing judges {line}");
            assert!(rig != "sim" || scenarios::find(case).is_some(), "{line}");
            assert_ne!(figure, "percent-of-seeds", "bound the figure that misses its goal: {line}");
            let margin = (bound - measured) * (measured - goal).signum();
            assert!(measured != goal && (0.0..=measured / 4.0).contains(&margin), "{line}");
        }
    }

    #[test]
    fn every_line_of_the_baseline_names_a_scenario() {
        for line in lines(BASELINE) {
            assert!(Baseline::parse(line).is_some_and(|line| scenarios::find(line.scenario).is_some()), "{line}");
        }
    }

    #[test]
    fn the_baseline_fails_if_most_seeds_are_beyond_a_bound() {
        let holds = |bad: &[(&str, f64)], bad_seeds| {
            let report = |seed| {
                let mut report = Report::default();
                for (figure, value) in if seed < bad_seeds { bad } else { &[("ms", 12.0), ("share", 0.8)] } {
                    report.set(figure, *value);
                }
                report
            };
            let reports: Vec<Report> = (0..20).map(report).collect();
            let mut verdict = Verdict::with_misses(FILE, "sim", "one");
            verdict.baseline_in("one ms 10 12\none share 0.9 0.8\nother ms 1 2\n", "one", &reports);
            verdict.holds()
        };
        for bad in [&[("ms", 13.0), ("share", 0.9)][..], &[("ms", 10.0), ("share", 0.7)], &[("ms", 10.0)]] {
            assert_eq!([holds(bad, 10), holds(bad, 11)], [true, false], "{bad:?}");
        }
    }

    #[test]
    fn a_known_miss_excuses_a_run_within_its_bound() {
        let p99 = |rig, ms| holds(rig, |verdict| verdict.at_most("p99-ms", ms, Some(200.0)));
        assert_eq!([p99("e2e", 350.0), p99("e2e", 351.0), p99("sim", 210.0)], [true, false, false]);
        let share = |share| holds("e2e", |verdict| verdict.at_least("share", share, 0.8));
        assert_eq!([0.65, 0.55].map(share), [true, false]);
    }

    #[test]
    fn a_quantile_allows_for_the_size_of_the_sample() {
        let quantile = |rig, passed, runs| holds(rig, |verdict| verdict.quantile("percent", passed, runs, 95.0));
        assert_eq!([quantile("sim", 27, 30), quantile("sim", 1_800, 2_000)], [true, false]);
        assert_eq!([1_600, 1_500].map(|passed| quantile("e2e", passed, 2_000)), [true, false]);
    }

    #[test]
    fn two_good_runs_outvote_a_slow_one_but_no_violation() {
        let holds = |runs: &str| {
            let mut runs = runs.split(' ');
            holds_or_repeats(|| {
                let mut verdict = Verdict::with_misses(FILE, "e2e", "other");
                match runs.next().expect("no further run is needed") {
                    "slow" => verdict.at_most("p99-ms", 300.0, Some(200.0)),
                    "unsafe" => verdict.violate("an object is doubled".to_owned()),
                    _ => {}
                }
                verdict
            })
        };
        assert!(["good", "slow good good"].into_iter().all(holds));
        assert!(!["unsafe", "slow slow", "slow good slow", "slow good unsafe"].into_iter().any(holds));
    }

    #[test]
    fn saturated_processors_excuse_slowness_but_no_violation() {
        let mut verdict = Verdict::with_misses(FILE, "e2e", "other");
        verdict.set_processor_share(0.95);
        verdict.at_most("p99-ms", 9_000.0, Some(200.0));
        assert!(verdict.holds() && verdict.to_string().contains("saturated"));
        verdict.violate("an object is doubled".to_owned());
        assert!(!verdict.holds());
    }
}
