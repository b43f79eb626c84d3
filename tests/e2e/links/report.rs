//! What became of every object, summed up.

use std::{fmt::Write as _, io, time::Duration};

use banyan_sim::bounds::Verdict;
use serde_json::{Value, json};

use super::{
    TRACK,
    cases::{Case, Flow},
};
use crate::{cpu::Cpu, load::Got, node::Node};

/// All that was measured in a case. Times are since one moment before the first object.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) case: Case,
    /// Bytes of an object.
    pub(super) size: u32,
    /// When each object was published.
    pub(super) sent: Vec<Duration>,
    /// What each host got, from host 2 on.
    pub(super) got: Vec<Got>,
    /// Of every host, at the end.
    pub(super) places: Vec<Place>,
    /// When publishing was stopped.
    pub(super) ended: Duration,
    pub(super) cpu: Cpu,
    pub(super) trouble: Option<Troubled>,
}

/// The relay whose link became slow; hosts are counted from 0.
#[derive(Debug)]
pub(super) struct Troubled {
    pub(super) relay: usize,
    /// Whom it fed then.
    pub(super) below: Vec<usize>,
    pub(super) at: Duration,
}

/// A node's place in the tree.
#[derive(Debug, Default)]
pub(super) struct Place {
    depth: Option<u64>,
    children: usize,
    /// Why it changed its parent, after it had the first one.
    moves: Vec<String>,
}

/// What a receiver comes to.
#[derive(Debug, Default)]
struct Sum {
    /// From the first object published to the first received.
    first: Option<Duration>,
    /// Mbit/s from the first object published to the end, and once everybody should have settled.
    whole: f64,
    settled: f64,
    /// From the first object published until it got its full rate for good.
    full: Option<Duration>,
    /// Objects that never came, of those published before and after everybody should have settled.
    lost_early: usize,
    lost_late: usize,
    doubled: u64,
    /// Latency in milliseconds, once everybody should have settled.
    p50: f64,
    p99: f64,
    /// The 99th percentile of the latency of all objects.
    whole_p99: f64,
}

/// Time that a tree has to settle, after the first object and after trouble.
const SETTLED: Duration = Duration::from_secs(5);
/// The full rate is looked for in steps of this length, so that each has one key frame.
const STEP: Duration = Duration::from_secs(2);
/// And is this share of what is published, or of what usually comes if that goes as fast as it can.
const FULL: f64 = 0.9;

pub(super) const HEAD: &str = "\
| case | links; track | Mbit/s of the slowest: from the first object, after 5 s | first object s | full rate after s | lost: first 5 s, later | doubled | p99 ms from the first object | p50, p99 ms after 5 s | depth | children: publisher, most | moves a node | cpu: machine, nodes | |
|---|---|---|---|---|---|---|---|---|---|---|---|---|---|";

impl Place {
    pub(super) fn of(node: &Node) -> Self {
        let here = node.here(TRACK).unwrap_or_default();
        let events = node.events(&["parent_changed"]);
        let reason = |event: &Value| event["reason"].as_str().unwrap_or("?").to_owned();
        Self {
            depth: here["depth"].as_u64(),
            children: here["children"].as_array().map_or(0, Vec::len),
            moves: events.iter().filter(|event| event["track"] == TRACK).skip(1).map(reason).collect(),
        }
    }
}

impl Report {
    fn start(&self) -> Duration {
        self.sent.first().copied().unwrap_or_default()
    }

    /// Whether everybody should have settled by then.
    fn is_settled(&self, at: Duration) -> bool {
        let since = |start: Duration| at.checked_sub(start).is_some_and(|passed| passed >= SETTLED);
        since(self.start()) && self.trouble.as_ref().is_none_or(|trouble| at < trouble.at || since(trouble.at))
    }

    /// Seconds in which everybody should have settled.
    fn settled_seconds(&self) -> f64 {
        let trouble = if self.trouble.is_some() { 2.0 } else { 1.0 };
        ((self.ended - self.start()).as_secs_f64() - trouble * SETTLED.as_secs_f64()).max(f64::MIN_POSITIVE)
    }

    fn mbit(&self, objects: usize, seconds: f64) -> f64 {
        if objects == 0 { 0.0 } else { objects as f64 * f64::from(self.size) * 8.0 / 1e6 / seconds }
    }

    /// Objects that came in each step of so long.
    fn steps(&self, got: &Got, step: Duration) -> Vec<usize> {
        let steps = (self.ended - self.start()).as_nanos() / step.as_nanos();
        let mut counts = vec![0; usize::try_from(steps).unwrap_or(0)];
        for at in got.at.iter().flatten() {
            let place = at.saturating_sub(self.start()).as_nanos() / step.as_nanos();
            if let Some(count) = usize::try_from(place).ok().and_then(|place| counts.get_mut(place)) {
                *count += 1;
            }
        }
        counts
    }

    fn full_after(&self, got: &Got) -> Option<Duration> {
        let steps = self.steps(got, STEP);
        let need = match self.case.flow {
            Flow::Live(rate) => rate * 1e6 / 8.0 / f64::from(self.size) * STEP.as_secs_f64(),
            Flow::Full => {
                let mut usual = steps[steps.len() / 2..].to_vec();
                usual.sort_unstable();
                usual.get(usual.len() / 2).copied().unwrap_or(0) as f64
            }
        };
        let slow = steps.iter().rposition(|count| (*count as f64) < FULL * need || *count == 0);
        let steps_before = slow.map_or(0, |slow| slow + 1);
        (steps_before < steps.len()).then(|| STEP * u32::try_from(steps_before).unwrap_or(u32::MAX))
    }

    fn sum(&self, got: &Got) -> Sum {
        let came = |place: usize| got.at.get(place).copied().flatten();
        let lost = |settled| {
            let of_then = self.sent.iter().enumerate().filter(|(_, at)| self.is_settled(**at) == settled);
            of_then.filter(|(place, _)| came(*place).is_none()).count()
        };
        let latencies = |counts: &dyn Fn(Duration) -> bool| {
            let mut latencies: Vec<f64> = (self.sent.iter().enumerate())
                .filter(|(_, at)| counts(**at))
                .filter_map(|(place, at)| Some(came(place)?.saturating_sub(*at).as_secs_f64() * 1e3))
                .collect();
            latencies.sort_unstable_by(f64::total_cmp);
            latencies
        };
        let (all, latencies) = (latencies(&|_| true), latencies(&|at| self.is_settled(at)));
        let in_time = || got.at.iter().flatten().filter(|at| **at <= self.ended);
        Sum {
            first: got.at.iter().flatten().min().map(|at| at.saturating_sub(self.start())),
            whole: self.mbit(in_time().count(), (self.ended - self.start()).as_secs_f64()),
            settled: self.mbit(in_time().filter(|at| self.is_settled(**at)).count(), self.settled_seconds()),
            full: self.full_after(got),
            lost_early: lost(false),
            lost_late: lost(true),
            doubled: got.doubled,
            p50: percentile(&latencies, 0.5),
            p99: percentile(&latencies, 0.99),
            whole_p99: percentile(&all, 0.99),
        }
    }

    /// All receivers, and those among them that are not behind for good reason.
    fn sums(&self) -> (Vec<Sum>, Vec<Sum>) {
        let is_slow = |place: usize| self.trouble.as_ref().is_some_and(|trouble| trouble.relay == place + 1);
        let of = |wanted: &dyn Fn(usize) -> bool| {
            self.got.iter().enumerate().filter(|(place, _)| wanted(*place)).map(|(_, got)| self.sum(got)).collect()
        };
        (of(&|_| true), of(&|place| !is_slow(place)))
    }

    /// Holds the figures against the case's bounds. A case without bounds is judged for safety alone.
    pub(super) fn verdict(&self) -> Verdict {
        let (must, (all, sums)) = (self.case.must, self.sums());
        let mut verdict = Verdict::new("e2e", &self.case.name);
        if all.iter().any(|sum| sum.doubled > 0) {
            verdict.violate("objects are doubled".to_owned());
        }
        if matches!(self.case.flow, Flow::Full) && all.iter().any(|sum| sum.lost_early + sum.lost_late > 0) {
            verdict.violate("objects of a reliable track are lost".to_owned());
        }
        verdict.set_processor_share(self.cpu.shares()[0]);
        let worst = |value: &dyn Fn(&Sum) -> f64| sums.iter().map(value).fold(0.0, f64::max);
        let seconds = |time: Option<Duration>| time.map_or(f64::INFINITY, |time| time.as_secs_f64());
        let slowest = sums.iter().map(|sum| sum.settled).fold(f64::INFINITY, f64::min);
        verdict.at_least("settled-mbit", slowest, must.slowest);
        verdict.at_most("settled-p99-ms", worst(&|sum| sum.p99), must.p99_ms);
        verdict.at_most("first-object-s", worst(&|sum| seconds(sum.first)), must.first_s);
        verdict.at_most("full-rate-s", worst(&|sum| seconds(sum.full)), must.full_rate_s);
        verdict.at_most("lost", worst(&|sum| (sum.lost_early + sum.lost_late) as f64), must.lossless.then_some(0.0));
        verdict
    }

    /// One line for the whole case.
    pub(super) fn summary(&self) -> String {
        let (sums, healthy) = self.sums();
        let least = |value: &dyn Fn(&Sum) -> f64| healthy.iter().map(value).fold(f64::INFINITY, f64::min);
        let worst = |value: &dyn Fn(&Sum) -> f64| healthy.iter().map(value).fold(0.0, f64::max);
        let total = |value: &dyn Fn(&Sum) -> usize| sums.iter().map(value).sum::<usize>();
        let last = |value: &dyn Fn(&Sum) -> Option<Duration>| {
            let times: Option<Vec<Duration>> = healthy.iter().map(value).collect();
            times.and_then(|times| times.into_iter().max()).map_or("never".to_owned(), |time| seconds(Some(time)))
        };
        let moves: usize = self.places.iter().map(|place| place.moves.len()).sum();
        let verdict = self.verdict();
        let mut line = format!(
            "| {} | {} | {:.1}, {:.1} | {} | {} | {}, {} | {} | {:.0} | {:.1}, {:.0} | {} | {}, {} | {:.1} | {} | {verdict} |",
            self.case.name,
            self.case.text(),
            least(&|sum| sum.whole),
            least(&|sum| sum.settled),
            last(&|sum| sum.first),
            last(&|sum| sum.full),
            total(&|sum| sum.lost_early),
            total(&|sum| sum.lost_late),
            sums.iter().map(|sum| sum.doubled).sum::<u64>(),
            worst(&|sum| sum.whole_p99),
            worst(&|sum| sum.p50),
            worst(&|sum| sum.p99),
            self.places.iter().filter_map(|place| place.depth).max().unwrap_or(0),
            self.places[0].children,
            self.places.iter().map(|place| place.children).max().unwrap_or(0),
            moves as f64 / self.got.len() as f64,
            self.cpu.text(),
        );
        if let Some(trouble) = &self.trouble {
            let names: Vec<String> = trouble.below.iter().map(|place| format!("h{}", place + 1)).collect();
            let _ = write!(line, " h{} became slow, which fed {}", trouble.relay + 1, names.join(" "));
        }
        line
    }

    /// A line for every receiver.
    pub(super) fn receivers(&self) -> String {
        let mut text = format!(
            "\n{:<5} {:>5} {:>5} {:>5} {:>8} {:>8} {:>6} {:>6} {:>11} {:>7} {:>7} {:>7}  moves\n",
            "host", "link", "depth", "kids", "Mbit/s", "settled", "first", "full", "lost", "doubled", "p50", "p99"
        );
        let (sums, _) = self.sums();
        let origin = &self.places[0];
        let _ = writeln!(text, "h1    {:>5} {:>5} {:>5}", self.case.links[0], 0, origin.children);
        for (place, sum) in sums.iter().enumerate() {
            let (here, got) = (&self.places[place + 1], &self.got[place]);
            let _ = writeln!(
                text,
                "{:<5} {:>5} {:>5} {:>5} {:>8.1} {:>8.1} {:>6} {:>6} {:>5} {:>5} {:>7} {:>7.1} {:>7.0}  {} {}",
                format!("h{}", place + 2),
                self.case.links[place + 1],
                here.depth.map_or("-".to_owned(), |depth| depth.to_string()),
                here.children,
                sum.whole,
                sum.settled,
                seconds(sum.first),
                seconds(sum.full),
                sum.lost_early,
                sum.lost_late,
                sum.doubled,
                sum.p50,
                sum.p99,
                here.moves.join(" "),
                cuts(got),
            );
        }
        text.push('\n');
        text
    }

    /// What every receiver got in every second, in Mbit/s.
    pub(super) fn timeline(&self) -> String {
        let mut text = String::from("\n");
        for (place, got) in self.got.iter().enumerate() {
            let _ = write!(text, "{:<5}", format!("h{}", place + 2));
            for count in self.steps(got, Duration::from_secs(1)) {
                let _ = write!(text, "{:>4.0}", self.mbit(count, 1.0));
            }
            text.push('\n');
        }
        text
    }

    /// Everything, as a line of JSON.
    pub(super) fn write(&self, file: &mut impl io::Write) -> io::Result<()> {
        let (sums, _) = self.sums();
        let receivers = sums.iter().enumerate().map(|(place, sum)| {
            let here = &self.places[place + 1];
            let per_second = self.steps(&self.got[place], Duration::from_secs(1));
            json!({
                "host": place + 2,
                "link_mbit_s": self.case.links[place + 1],
                "depth": here.depth,
                "children": here.children,
                "moves": here.moves,
                "mbit_s": sum.whole,
                "mbit_s_settled": sum.settled,
                "first_s": sum.first.map(|time| time.as_secs_f64()),
                "full_rate_after_s": sum.full.map(|time| time.as_secs_f64()),
                "lost_first_5_s": sum.lost_early,
                "lost_later": sum.lost_late,
                "doubled": sum.doubled,
                "p50_ms": sum.p50,
                "p99_ms": sum.p99,
                "p99_ms_from_first_object": sum.whole_p99,
                "mbit_s_each_second": per_second.iter().map(|count| self.mbit(*count, 1.0)).collect::<Vec<_>>(),
                "cut_off": self.got[place].lives.saturating_sub(1),
                "errors": self.got[place].errors,
            })
        });
        let document = json!({
            "case": self.case.name,
            "hosts": self.places.len(),
            "live_mbit_s": match self.case.flow { Flow::Live(rate) => Some(rate), Flow::Full => None },
            "objects": self.sent.len(),
            "object_bytes": self.size,
            "seconds": (self.ended - self.start()).as_secs_f64(),
            "publisher_children": self.places[0].children,
            "cpu_machine": self.cpu.shares()[0],
            "cpu_nodes": self.cpu.shares()[1],
            "broken": self.verdict().broken(),
            "slow_relay": self.trouble.as_ref().map(|trouble| trouble.relay + 1),
            "fed_by_it": self.trouble.as_ref().map(|trouble| trouble.below.iter().map(|place| place + 1).collect::<Vec<_>>()),
            "receivers": receivers.collect::<Vec<_>>(),
        });
        writeln!(file, "{document}")
    }
}

/// What went wrong between a receiver and its own node.
fn cuts(got: &Got) -> String {
    let cut = (got.lives > 1).then(|| format!("cut off {} times", got.lives - 1));
    cut.into_iter().chain(got.errors.iter().cloned()).collect::<Vec<_>>().join("; ")
}

/// A part of sorted numbers that is not exceeded.
fn percentile(sorted: &[f64], part: f64) -> f64 {
    let last = sorted.len().saturating_sub(1);
    sorted.get((last as f64 * part).round() as usize).copied().unwrap_or(0.0)
}

fn seconds(time: Option<Duration>) -> String {
    time.map_or("-".to_owned(), |time| format!("{:.1}", time.as_secs_f64()))
}
