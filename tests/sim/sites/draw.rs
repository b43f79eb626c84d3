//! Networks drawn from a seed, with rates that a debug build carries on two cores.

use std::fmt;

use banyan_proto::relay::Mode;
use fastrand::Rng;

use super::{Action, Pattern, Plan, Track, Trunk};
use crate::bounds::Verdict;

/// The slowest host gets this part of the best possible, in so many networks of a hundred.
const QUANTILES: [(f64, f64); 2] = [(0.7, 95.0), (0.5, 99.0)];

/// The typical rate of the narrowest link, times the number of hosts, is at most this.
const TOTAL_MBIT: f64 = 120.0;

/// Makes the network of a seed.
pub type Draw = fn(u64) -> Plan;

/// The kinds of drawn networks, by their names on the command line.
pub const DRAWS: [(&str, Draw); 3] =
    [("drawn", draw), ("drawn-settled", draw_settled), ("drawn-publishers", draw_publishers)];

/// A network of up to four sites, with up to three tracks.
#[must_use]
pub fn draw(seed: u64) -> Plan {
    // The first numbers of neighbouring seeds are alike.
    let rng = &mut Rng::with_seed(seed).fork();
    let mut plan = network(rng);
    add_tracks(rng, &mut plan);
    add_comings_and_goings(rng, &mut plan);
    add_pauses(rng, &mut plan);
    plan
}

/// The network of [`draw`], judged long after its last change. A poor result is then a lasting fault, and no slow start.
#[must_use]
pub fn draw_settled(seed: u64) -> Plan {
    Plan { settled_from: 40, seconds: 60, ..draw(seed) }
}

/// A network of one switch in which several hosts publish live tracks. Together the tracks take up to 80 % of a link.
#[must_use]
pub fn draw_publishers(seed: u64) -> Plan {
    let rng = &mut Rng::with_seed(seed).fork();
    let hosts = rng.usize(3..=14);
    let mut plan = Plan::new(&[hosts], between(rng, 1.0, 2.0) * TOTAL_MBIT / hosts.max(6) as f64, 0.0);
    plan.object_bytes = 4096 << rng.u8(..3);
    for _ in 0..rng.usize(2..=5) {
        let weight = Some(between(rng, 0.3, 1.0));
        plan.tracks.push(Track {
            origin: rng.usize(..hosts),
            mode: Mode::Live,
            mbit: weight,
            pattern: Pattern::Steady,
            start: 0.0,
            end: None,
        });
    }
    scale_tracks(&mut plan, between(rng, 0.3, 0.8));
    add_comings_and_goings(rng, &mut plan);
    add_pauses(rng, &mut plan);
    plan
}

fn between(rng: &mut Rng, low: f64, high: f64) -> f64 {
    low + rng.f64() * (high - low)
}

fn network(rng: &mut Rng) -> Plan {
    let mut sites: Vec<usize> = (0..rng.usize(1..=4)).map(|_| rng.usize(1..=8)).collect();
    if let [only] = &mut sites[..] {
        *only = (*only).max(3);
    }
    let narrow = between(rng, 5.0, 16.0).min(TOTAL_MBIT / sites.iter().sum::<usize>() as f64);
    let usual = narrow * if sites.len() == 1 { 1.0 } else { between(rng, 1.5, 8.0) };
    let mut plan = Plan::new(&sites, usual, narrow);
    rng.shuffle(&mut plan.hosts);
    let is_wide_area = rng.u8(..3) == 0;
    for trunk in &mut plan.trunks {
        let down = narrow * if rng.u8(..4) == 0 { between(rng, 2.0, 6.0) } else { between(rng, 1.0, 1.5) };
        let up = down * if rng.u8(..4) == 0 { between(rng, 0.6, 1.0) } else { 1.0 };
        *trunk = Trunk { mbit: [down, up], delay_ms: if is_wide_area { rng.u64(1..=20) } else { 0 } };
    }
    if rng.bool() {
        for _ in 0..rng.usize(1..=3) {
            let slow = rng.usize(..plan.hosts.len());
            plan.hosts[slow].mbit = between(rng, 0.7 * narrow, 1.4 * narrow).min(usual);
        }
    }
    plan.object_bytes = 4096 << rng.u8(..3);
    match rng.u8(..4) {
        0 => plan.named(),
        1 => Plan { routed: true, ..plan },
        _ => plan,
    }
}

/// Tracks that fit: those with a rate take a part of what the network carries, and one may take the rest.
fn add_tracks(rng: &mut Rng, plan: &mut Plan) {
    let mut is_flat_out = false;
    for _ in 0..rng.usize(1..=3) {
        let mode = if rng.u8(..3) == 0 { Mode::Reliable } else { Mode::Live };
        let takes_rest = mode == Mode::Reliable && !std::mem::replace(&mut is_flat_out, true);
        let weight = (!takes_rest).then(|| between(rng, 0.3, 1.0));
        plan.tracks.push(Track {
            origin: rng.usize(..plan.hosts.len()),
            mode,
            mbit: weight,
            pattern: Pattern::Steady,
            start: 0.0,
            end: None,
        });
    }
    scale_tracks(plan, between(rng, 0.2, if is_flat_out { 0.5 } else { 0.8 }));

    // A host that cannot keep up with live tracks must not slow down the others.
    let laggard = rng.usize(..plan.hosts.len());
    if rng.u8(..5) == 0 && plan.tracks.iter().all(|track| track.mode == Mode::Live && track.origin != laggard) {
        let all: f64 = plan.tracks.iter().filter_map(|track| track.mbit).sum();
        let link = &mut plan.hosts[laggard].mbit;
        *link = link.min(all * between(rng, 0.5, 0.9));
    }
}

/// Scales the rates of the tracks, so that they take `part` of what the network carries.
fn scale_tracks(plan: &mut Plan, part: f64) {
    let everybody: Vec<usize> = (0..plan.hosts.len()).collect();
    let rates = |unit: f64| plan.tracks.iter().map(|track| unit * track.mbit.unwrap_or(0.0)).collect();
    let unit = plan.highest(&everybody, rates) * part;
    plan.tracks.iter_mut().filter_map(|track| track.mbit.as_mut()).for_each(|weight| *weight *= unit);
}

fn add_comings_and_goings(rng: &mut Rng, plan: &mut Plan) {
    let publishes = |host: &usize| plan.tracks.iter().any(|track| track.origin == *host);
    let mut others: Vec<usize> = (1..plan.hosts.len()).filter(|host| !publishes(host)).collect();
    rng.shuffle(&mut others);
    // One follower is there all the time.
    others.pop();
    let [late, killed] = [3, 2].map(|most| if rng.bool() { rng.usize(1..=most) } else { 0 });
    let mut others = others.into_iter();
    for host in others.by_ref().take(late) {
        plan.hosts[host].late = Some(between(rng, 1.0, 6.0));
    }
    plan.events.extend(others.take(killed).map(|host| (between(rng, 3.0, 15.0), Action::Kill(host))));
}

/// In half of the networks, up to three hosts are busy with other work, and their nodes stand still now and then.
fn add_pauses(rng: &mut Rng, plan: &mut Plan) {
    let count = if rng.bool() { rng.usize(1..=3) } else { 0 };
    for host in rng.choose_multiple(0..plan.hosts.len(), count) {
        let period = between(rng, 3.0, 9.0);
        let first = plan.hosts[host].late.map_or(0.0, |late| late + 1.0) + between(rng, 0.0, period);
        plan.add_pauses(host, first, period, between(rng, 0.05, 0.15) * period.min(6.0));
    }
}

/// The slowest hosts' shares of the best possible, over many networks.
#[derive(Debug, Default)]
pub struct Tally(Vec<f64>);

impl Tally {
    /// Counts a network.
    pub fn add(&mut self, share: f64) {
        self.0.push(share);
    }

    fn reaching(&self, least: f64) -> usize {
        self.0.iter().filter(|share| **share >= least).count()
    }

    /// Holds the networks of the `case` of a `rig` against the claimed quantiles.
    #[must_use]
    pub fn verdict(&self, rig: &str, case: &str) -> Verdict {
        let mut verdict = Verdict::new(rig, case);
        for (least, percent) in QUANTILES {
            verdict.quantile(&format!("percent-at-{least}"), self.reaching(least), self.0.len(), percent);
        }
        verdict
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [most, half] = QUANTILES.map(|(least, _)| format!("{:.0} % in {}", least * 100.0, self.reaching(least)));
        write!(f, "of {} networks, the slowest host's share of the best possible is {most}, and {half}", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_drawn_network_carries_its_tracks() {
        for (seed, draw) in (0..2_000).flat_map(|seed| DRAWS.map(|(_, draw)| (seed, draw))) {
            let plan = draw(seed);
            assert_eq!(plan, draw(seed));
            let hosts: Vec<usize> = (0..plan.hosts.len()).filter(|host| !plan.is_too_slow(*host)).collect();
            let best = plan.best(&hosts);
            let times = plan.highest(&hosts, |times| best.iter().map(|rate| rate * times).collect());
            assert!(times > 0.999 && best.iter().all(|rate| *rate > 0.0), "seed {seed}: {plan}: {best:?}");
        }
    }
}
