//! The claims, each with a world that puts it to the test.

mod capacity_changes;
mod capacity_zero;
mod chain_of_four;
mod churn;
mod cold_crowd;
mod costly;
mod feed;
mod flapping_link;
mod flash_crowd;
mod flat_out;
mod frozen_parent;
mod full_mesh;
mod idle_probes;
mod kill_interior;
mod late_viewers;
mod liar;
mod links;
mod live_equal;
mod live_mixed;
mod live_rush;
mod long_chain;
mod many_publishers;
mod many_tracks;
mod origin_restart;
mod overload;
mod quiet;
mod random;
mod rolling_restart;
mod setup;
mod sharing;
mod silent_receivers;
mod sites;
mod slow_relay;
mod split;
mod starved;
mod two_orphans;
mod volunteers;
mod waiting_crowd;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{bounds::Verdict, measure::Report, sites::CASES, world::World};

/// What a scenario is run with.
#[derive(Debug, Clone, PartialEq)]
pub struct Params {
    /// Hosts.
    pub nodes: usize,
    /// Decides everything.
    pub seed: u64,
    /// Every message is encoded and decoded.
    pub wire: bool,
    /// Whether hosts whose links have a rate measure them.
    pub probes: bool,
    /// Rows that a table holds at most; the program's default if not given.
    pub table_rows: Option<usize>,
    /// Tracks, where a scenario has several; what the tests use if not given.
    pub tracks: Option<usize>,
    /// Cores that all hosts share, where computing costs time; the scenario's own choice if not given.
    pub cores: Option<usize>,
    /// The `--capacity` of all hosts, where a plan decides the network; the program's default if not given.
    pub capacity: Option<u16>,
    /// Whether figures beyond the scenario's bounds are a violation, where computing costs time or there are sites.
    pub bounds: bool,
    /// Share of the interior that is killed, in percent, where a scenario kills.
    pub kill: u32,
    /// Check after every step also in large worlds.
    pub strict: bool,
    /// Say what happens.
    pub log: bool,
    /// Say how things stand, once a second, where links have rates.
    pub timeline: bool,
}

/// A claim and the world that puts it to the test.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// What it is called on the command line.
    pub name: &'static str,
    /// What must hold.
    pub claim: &'static str,
    /// Hosts that the tests run it with; 0 if its plan decides.
    pub nodes: usize,
    run: fn(&mut World, &Params, &mut Report),
}

/// All of them.
pub const ALL: &[Scenario] = &{
    let mut all = [sites::DRAWN; ONE_SITE.len() + CASES.len() + 3];
    all[all.len() - 2] = sites::DRAWN_SETTLED;
    all[all.len() - 1] = sites::DRAWN_PUBLISHERS;
    let mut index = 0;
    while index < all.len() - 3 {
        all[index] = if index < ONE_SITE.len() { ONE_SITE[index] } else { sites::case(index - ONE_SITE.len()) };
        index += 1;
    }
    all
};

/// Those that are not made from a [plan](crate::sites::Plan).
const ONE_SITE: &[Scenario] = &[
    flash_crowd::SCENARIO,
    cold_crowd::SCENARIO,
    kill_interior::SCENARIO,
    rolling_restart::SCENARIO,
    split::SCENARIO,
    flapping_link::SCENARIO,
    liar::SCENARIO,
    frozen_parent::SCENARIO,
    silent_receivers::SCENARIO,
    origin_restart::SCENARIO,
    capacity_zero::SCENARIO,
    capacity_changes::SCENARIO,
    full_mesh::SCENARIO,
    volunteers::SCENARIO,
    many_tracks::SCENARIO,
    late_viewers::SCENARIO,
    churn::SCENARIO,
    two_orphans::SCENARIO,
    chain_of_four::SCENARIO,
    starved::SCENARIO,
    quiet::SCENARIO,
    live_equal::SCENARIO,
    live_mixed::SCENARIO,
    idle_probes::SCENARIO,
    live_rush::SCENARIO,
    slow_relay::SCENARIO,
    sharing::TRACKS,
    sharing::MODES,
    sharing::MEDIUM,
    sharing::WIDE_MEDIUM,
    long_chain::SCENARIO,
    long_chain::RUSH,
    flat_out::SCENARIO,
    waiting_crowd::SLOW_ORIGIN,
    waiting_crowd::TWO_CORES,
    many_publishers::SCENARIO,
    many_publishers::FEW_SLOTS,
    overload::SCENARIO,
    random::SCENARIO,
    feed::SCENARIO,
];

/// Worlds with up to so many hosts and tracks are checked after every step.
const STRICT_MAX: usize = 100;

/// The scenario of a name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Scenario> {
    ALL.iter().find(|scenario| scenario.name == name)
}

impl Params {
    /// What the tests use.
    #[must_use]
    pub const fn new(nodes: usize, seed: u64) -> Self {
        Self {
            nodes,
            seed,
            wire: false,
            probes: true,
            table_rows: None,
            tracks: None,
            cores: None,
            capacity: None,
            bounds: true,
            kill: 30,
            strict: false,
            log: false,
            timeline: false,
        }
    }

    /// The command that repeats this run.
    fn replay(&self, name: &str) -> String {
        let Self { nodes, seed, .. } = self;
        let mut line = format!("cargo run --release -p banyan-tests --bin sim -- {name} --nodes {nodes} --seed {seed}");
        if self.kill != 30 {
            line += &format!(" --kill {}", self.kill);
        }
        if let Some(rows) = self.table_rows {
            line += &format!(" --table-rows {rows}");
        }
        if let Some(tracks) = self.tracks {
            line += &format!(" --tracks {tracks}");
        }
        if let Some(cores) = self.cores {
            line += &format!(" --cores {cores}");
        }
        if let Some(capacity) = self.capacity {
            line += &format!(" --capacity {capacity}");
        }
        if !self.bounds {
            line += " --no-bounds";
        }
        if !self.probes {
            line += " --no-probes";
        }
        if self.wire {
            line += " --wire";
        }
        line
    }
}

impl Scenario {
    /// Runs it.
    ///
    /// # Errors
    /// One line that says what is violated and how to see it again.
    pub fn run(&self, params: &Params) -> Result<Report, String> {
        self.run_with_misses(params).and_then(|(report, missed)| missed.map_or(Ok(report), Err))
    }

    /// Like [`Scenario::run`], but a missed goal of speed or cost is returned beside the report.
    ///
    /// # Errors
    /// One line that says what is violated and how to see it again.
    pub fn run_with_misses(&self, params: &Params) -> Result<(Report, Option<String>), String> {
        let replay = params.replay(self.name);
        let run = || {
            let mut world = World::new(crate::world::Options {
                wire: params.wire,
                probes: params.probes,
                log: params.log,
                strict: params.strict || params.nodes.max(params.tracks.unwrap_or(0)) <= STRICT_MAX,
                ..crate::world::Options::new(params.seed)
            });
            world.set_replay(replay.clone());
            let mut report =
                Report { scenario: self.name.to_owned(), nodes: params.nodes, seed: params.seed, ..Report::default() };
            (self.run)(&mut world, params, &mut report);
            report.trace = format!("{:016x}", world.trace());
            report.virtual_s = world.now() as f64 / 1e9;
            report.set("events", world.steps() as f64);
            (report, world.missed().cloned())
        };
        catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
            let what = panic.downcast_ref::<String>().cloned();
            let what = what.or_else(|| panic.downcast_ref::<&str>().map(|what| (*what).to_owned()));
            let what = what.unwrap_or_else(|| "a panic without words".to_owned()).replace('\n', " ");
            if what.contains("replay: ") { what } else { format!("{what}; replay: {replay}") }
        })
    }
}

/// A goal of speed or cost: the measured figure `name` should be at most `most`, or within the bound of a known miss.
fn demand(world: &World, report: &Report, name: &str, most: f64) {
    let value = measured(world, report, name);
    let mut verdict = Verdict::new("sim", &report.scenario);
    verdict.at_most(name, value, Some(most));
    if !verdict.holds() || value.is_nan() {
        world.miss(&format!("{name} is {value}, at most {most} was claimed"));
    }
}

/// A rule of safety: the figure `name` counts lost data or stranded hosts, and must be 0 in every seed.
fn forbid(world: &World, report: &Report, name: &str) {
    let value = measured(world, report, name);
    if value != 0.0 {
        world.violated(&format!("{name} is {value}, and must be 0"));
    }
}

fn measured(world: &World, report: &Report, name: &str) -> f64 {
    report.get(name).unwrap_or_else(|| world.violated(&format!("{name} was not measured")))
}
