//! The verdict on a run: safety must always hold, and speed must reach its goal or the figure of a known miss.

use std::fmt;

/// The goals that are known to be missed. The file explains its columns.
const KNOWN_MISSES: &str = include_str!("../known-misses.txt");
/// With a greater share of the processors in use, the times of a run measure the machine.
const SATURATED: f64 = 0.9;
/// So many seeds of a hundred must reach the goals of a scenario.
const SEEDS_PERCENT: f64 = 95.0;

/// A line of [`KNOWN_MISSES`].
#[derive(Debug, PartialEq)]
struct Miss<'a> {
    rig: &'a str,
    case: &'a str,
    figure: &'a str,
    measured: f64,
    goal: f64,
}

impl<'a> Miss<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let (rig, case, figure) = (words.next()?, words.next()?, words.next()?);
        Some(Self { rig, case, figure, measured: words.next()?.parse().ok()?, goal: words.next()?.parse().ok()? })
    }
}

fn lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The findings on one case.
#[derive(Debug, Clone)]
pub struct Verdict {
    /// The figures of this case that are known to miss their goals, as measured.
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
        let listed = listed.map(|miss| (miss.figure, miss.measured)).collect();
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
            self.miss(figure, value, goal);
        }
    }

    /// Judges a `figure` that should reach `goal`.
    pub fn at_least(&mut self, figure: &str, value: f64, goal: f64) {
        if value < goal {
            self.miss(figure, value, goal);
        }
    }

    /// Judges the claim that `goal` runs of a hundred pass, if `passed` of `runs` did. The runs are a sample, so their failures
    /// may exceed the expected number by three standard deviations.
    pub fn quantile(&mut self, figure: &str, passed: usize, runs: usize, goal: f64) {
        let agrees = |percent: f64| {
            let expected = runs as f64 * (100.0 - percent) / 100.0;
            (runs - passed) as f64 <= expected + 3.0 * expected.sqrt()
        };
        if !agrees(goal) {
            let is_known = self.measured(figure).is_some_and(agrees);
            self.note(figure, 100.0 * passed as f64 / runs as f64, goal, is_known);
        }
    }

    /// Judges a scenario whose goals were reached by `passed` of `runs` seeds.
    pub fn seeds(&mut self, passed: usize, runs: usize) {
        self.quantile("percent-of-seeds", passed, runs, SEEDS_PERCENT);
    }

    /// A run is clearly worse than a known miss if it is more than twice as far from the goal.
    fn miss(&mut self, figure: &str, value: f64, goal: f64) {
        let is_known = self.measured(figure).is_some_and(|known| (value - goal).abs() <= 2.0 * (known - goal).abs());
        self.note(figure, value, goal, is_known);
    }

    fn measured(&self, figure: &str) -> Option<f64> {
        self.listed.iter().find(|(listed, _)| *listed == figure).map(|(_, measured)| *measured)
    }

    fn note(&mut self, figure: &str, value: f64, goal: f64, is_known: bool) {
        let words = format!("{figure} is {} instead of {goal}", (value * 100.0).round() / 100.0);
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

    const FILE: &str = "# comment\ne2e slow p99-ms 300 200 why\ne2e slow share 0.7 0.8\ne2e slow percent 80 95\n";

    fn holds(rig: &str, judge: impl FnOnce(&mut Verdict)) -> bool {
        let mut verdict = Verdict::with_misses(FILE, rig, "slow");
        judge(&mut verdict);
        verdict.holds()
    }

    #[test]
    fn every_line_of_the_known_misses_is_one() {
        for line in lines(KNOWN_MISSES) {
            assert!(Miss::parse(line).is_some_and(|miss| miss.measured != miss.goal), "{line}");
        }
    }

    #[test]
    fn a_known_miss_excuses_a_run_that_is_not_clearly_worse() {
        let p99 = |rig, ms| holds(rig, |verdict| verdict.at_most("p99-ms", ms, Some(200.0)));
        assert_eq!([p99("e2e", 390.0), p99("e2e", 410.0), p99("sim", 210.0)], [true, false, false]);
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
