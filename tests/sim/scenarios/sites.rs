//! The plans of [`crate::sites`], simulated.

use std::collections::BTreeMap;

use banyan_gossip::TrackName;

use super::{Params, Scenario, setup};
use crate::{
    bounds::Verdict,
    measure::Report,
    queue::{MS, Nanos, SECOND},
    sites::{self, Action, Belief, CASES, DRAIN_S, FOLLOW_AHEAD, Judged, Plan, Record},
    world::World,
};

pub(super) const DRAWN: Scenario = Scenario {
    name: "drawn",
    claim: "in a network that the seed draws no reliable object is lost, and mostly everybody gets 70 % of the best possible",
    nodes: 0,
    run: |world, params, report| run(world, params, report, &sites::draw(params.seed)),
};

pub(super) const DRAWN_SETTLED: Scenario = Scenario {
    name: "drawn-settled",
    claim: "the same from 40 to 60 s after the first object",
    nodes: 0,
    run: |world, params, report| run(world, params, report, &sites::draw_settled(params.seed)),
};

pub(super) const DRAWN_PUBLISHERS: Scenario = Scenario {
    name: "drawn-publishers",
    claim: "the same for up to five live tracks on one switch",
    nodes: 0,
    run: |world, params, report| run(world, params, report, &sites::draw_publishers(params.seed)),
};

/// The scenario of one of the [`CASES`].
pub(super) const fn case(index: usize) -> Scenario {
    Scenario {
        name: CASES[index].name,
        claim: CASES[index].claim,
        nodes: 0,
        run: |world, params, report| {
            let case = CASES.iter().find(|case| case.name == report.scenario).expect("the scenario has its name");
            run(world, params, report, &(case.plan)());
        },
    }
}

/// Publishers are served at this interval.
const STEP: Nanos = 2 * MS;
/// A publisher hands its node at most so many objects in a step, also if nobody holds it back.
const STEP_OBJECTS: usize = 16;

/// A plan that is being carried out.
struct Run<'a> {
    world: &'a mut World,
    params: &'a Params,
    plan: &'a Plan,
    names: Vec<TrackName>,
    /// Whether each track is being published.
    flowing: Vec<bool>,
    /// The time of the first object.
    began: Nanos,
    record: Record,
}

fn run(world: &mut World, params: &Params, report: &mut Report, plan: &Plan) {
    let plan = &params.capacity.map_or_else(|| plan.clone(), |capacity| plan.clone().with_capacity(capacity));
    if params.timeline {
        eprintln!("{plan}");
    }
    let names = (0..plan.tracks.len()).map(|index| format!("t/{index}").parse().expect("it is valid")).collect();
    let flowing = vec![false; plan.tracks.len()];
    let mut run = Run { world, params, plan, names, flowing, began: 0, record: Record::new(plan) };
    run.build();
    run.play();
    let Run { world, record, began, .. } = run;

    let judged = Judged::new(plan, &record);
    let Judged { whole: figures, settled } = &judged;
    report.nodes = plan.hosts.len();
    report.set("slowest_share", figures.share);
    report.set("slowest_mbit", figures.slowest_mbit);
    report.set("lost", figures.lost as f64);
    report.set("lost_reliable", figures.lost_reliable as f64);
    report.set("late_percent", figures.late_percent());
    report.set("p99_ms", figures.p99_ms);
    report.set("settled_p50_ms", settled.p50_ms);
    report.set("settled_share", settled.share);
    report.set("settled_lost", settled.lost as f64);
    report.set("settled_p99_ms", settled.p99_ms);
    report.set("pause_ms", settled.pause_ms);
    report.set_some("trunk_copies", settled.copies_max());
    report.set_some("trunk_load", settled.copies_max().map(|_| settled.trunk_load));
    report.set("depth", figures.depth as f64);
    report.set("sites", figures.sites as f64);
    report.set_some("estimate_min", figures.estimate);
    report.set("moves_mean", world.measure.moves_since(began).count() as f64 / plan.hosts.len() as f64);
    let mut verdict = Verdict::new("sim", &report.scenario);
    judged.judge(plan, &mut verdict);
    let words = format!("{} [{plan}]", verdict.broken().join("; "));
    if figures.lost_reliable > 0 {
        world.violated(&words);
    } else if params.bounds && !verdict.holds() {
        world.miss(&words);
    }
}

fn bytes_per_s(mbit: f64) -> u64 {
    (mbit * 125_000.0) as u64
}

impl Run<'_> {
    /// Makes the network, and the mesh of the hosts that are not late.
    fn build(&mut self) {
        self.world.awaits_followers = true;
        self.world.sends_pieces = self.plan.is_about_delay();
        for trunk in &self.plan.trunks {
            self.world.add_site(trunk.mbit.map(bytes_per_s), trunk.delay_ms * MS);
        }
        for host in &self.plan.hosts {
            let index = self.world.add_host();
            self.world.place(index, host.site);
        }
        self.set_links(None);
        for host in self.running() {
            self.start(host);
            self.world.run(10 * MS);
        }
        setup::meet(self.world);
        if self.plan.rests {
            self.world.run(sites::REST_S * SECOND);
        }
        self.world.measure.record_arrivals();
        self.began = self.world.now() + (FOLLOW_AHEAD * 1e9) as Nanos;
    }

    fn start(&mut self, host: usize) {
        let (place, rows) = (&self.plan.hosts[host], self.params.table_rows);
        self.world.start(host as u32, if host == 0 { &[] } else { &[0] }, |config| {
            config.tree.detects_withholding = true;
            config.capacity = place.capacity;
            config.gossip.table_rows_max = rows.unwrap_or(config.gossip.table_rows_max);
        });
        let site = place.name.clone().unwrap_or_else(|| format!("10.78.{}.0/24", self.plan.subnet(host)));
        self.world.with_mesh(host as u32, |mesh, now| {
            mesh.set_site(now, Some(site));
            if self.plan.knows_uplinks {
                mesh.set_uplink(now, bytes_per_s(place.mbit));
            }
            if !self.plan.learns_sites {
                mesh.keep_declared_site();
            }
        });
    }

    fn play(&mut self) {
        let mut script = self.plan.script().into_iter().peekable();
        while self.record.trunk_bytes.len() <= self.plan.seconds {
            let now = self.time(self.world.now());
            while let Some((_, action)) = script.next_if(|(at, _)| *at <= now) {
                self.act(action);
            }
            if now >= self.record.trunk_bytes.len() as f64 {
                self.end_second();
            }
            self.publish(now);
            self.world.run(STEP);
        }
        self.record.at_end = self.beliefs();
        let end = self.world.now() + DRAIN_S * SECOND;
        while !self.record.is_drained(self.plan) && self.world.now() < end {
            self.world.run(100 * MS);
            self.collect();
        }
    }

    fn act(&mut self, action: Action) {
        if self.params.timeline {
            eprintln!("{:5.1} s: {action:?}", self.time(self.world.now()));
        }
        match action {
            Action::Follow(track) => self.running().into_iter().for_each(|host| self.follow(host, track)),
            Action::Publish(track) => {
                let sites::Track { origin, mode, .. } = self.plan.tracks[track];
                assert!(self.world.publish(origin as u32, &self.names[track], mode), "host {origin} publishes");
                self.flowing[track] = true;
            }
            Action::End(track) => {
                let (name, origin) = (&self.names[track], self.plan.tracks[track].origin);
                self.flowing[track] = false;
                self.world.with_mesh(origin as u32, |mesh, now| mesh.end_publish(now, name));
                for host in self.running().into_iter().filter(|host| *host != origin) {
                    self.world.unsubscribe(host as u32, name);
                }
            }
            Action::Join(host) => {
                self.start(host);
                (0..self.names.len()).for_each(|track| self.follow(host, track));
            }
            Action::Kill(host) => self.kill(host),
            Action::KillEntry(site) => match self.plan.entry(site, &self.beliefs()) {
                Some(entry) => self.kill(entry),
                None => self.world.violated(&format!("site {site} has no entry")),
            },
            Action::Links(mbit) => self.set_links(mbit),
            Action::Uplink(host, mbit) => {
                self.world.set_rate(host as u32, bytes_per_s(mbit), bytes_per_s(self.plan.hosts[host].mbit));
            }
            Action::Stall(seconds) => {
                for host in (1..self.plan.hosts.len() as u32).step_by(2) {
                    self.world.stall(host, (seconds * 1e9) as Nanos);
                }
            }
            Action::Pause(host, seconds) => self.world.stall(host as u32, (seconds * 1e9) as Nanos),
            Action::Resume(_) => {}
            Action::ReadEstimates => self.record.estimates = self.beliefs(),
        }
    }

    fn follow(&mut self, host: usize, track: usize) {
        if host != self.plan.tracks[track].origin {
            self.world.subscribe(host as u32, &self.names[track]);
        }
    }

    fn kill(&mut self, host: usize) {
        self.world.crash(host as u32);
        self.record.killed.insert(host, self.time(self.world.now()));
    }

    fn set_links(&mut self, mbit: Option<f64>) {
        for (index, host) in (0..).zip(&self.plan.hosts) {
            let rate = bytes_per_s(mbit.unwrap_or(host.mbit));
            self.world.set_rate(index, rate, rate);
        }
    }

    /// Publishes the objects that are due, as far as the windows allow.
    fn publish(&mut self, now: f64) {
        let bytes = self.plan.object_bytes;
        for (index, track) in self.plan.tracks.iter().enumerate().filter(|(index, _)| self.flowing[*index]) {
            if !self.world.is_awake(track.origin as u32) {
                continue;
            }
            let due = track
                .mbit
                .map_or(f64::INFINITY, |mbit| track.pattern.bytes_due(mbit, now - track.start) / bytes as f64);
            let sent = &mut self.record.tracks[index].sent;
            let most = sent.len() + STEP_OBJECTS;
            while sent.len() < most
                && sent.len() as f64 <= due
                && self.world.publish_object(track.origin as u32, &self.names[index], bytes).is_some()
            {
                sent.push(now);
            }
        }
    }

    fn end_second(&mut self) {
        let second = self.record.trunk_bytes.len();
        self.record.trunk_bytes.push(self.world.trunk_bytes());
        self.collect();
        if self.params.timeline && second > 0 {
            eprintln!("{}", self.record.timeline(self.plan, second, &self.beliefs()));
            let crossed = self.world.take_crossed().into_iter().map(|(kind, bytes)| (kind, bytes / 1_000));
            let crossed: BTreeMap<_, _> = crossed.filter(|(_, kb)| *kb > 0).collect();
            if !crossed.is_empty() {
                eprintln!("         kB between sites {crossed:?}");
            }
            let mut moves: BTreeMap<String, Vec<u32>> = BTreeMap::new();
            for change in self.world.measure.moves_since(self.world.now() - SECOND) {
                moves.entry(change.reason.to_string()).or_default().push(change.host);
            }
            if !moves.is_empty() {
                eprintln!("         moves {moves:?}");
            }
        }
    }

    /// Takes the latest arrivals into the record.
    fn collect(&mut self) {
        for (at, host, name, id) in self.world.measure.take_arrivals() {
            let (at, id) = (self.time(at), id as usize);
            let track = self.names.iter().position(|known| *known == name).expect("there are no other tracks");
            let got = &mut self.record.tracks[track].got[host as usize];
            got.resize(got.len().max(id + 1), None);
            got[id] = Some(at);
        }
    }

    fn beliefs(&self) -> Vec<Option<Belief>> {
        let belief = |host: u32| {
            let mesh = self.world.mesh(host)?;
            let parent = |name| self.world.host_of(&mesh.tree(name)?.parent()?).map(|parent| parent as usize);
            Some(Belief {
                site: mesh.site().map(str::to_owned),
                uplink_mbit: mesh.uplink().map(|rate| rate as f64 / 125_000.0),
                parents: self.names.iter().map(parent).collect(),
            })
        };
        (0..self.plan.hosts.len() as u32).map(belief).collect()
    }

    fn running(&self) -> Vec<usize> {
        let now = if self.began == 0 { 0.0 } else { self.time(self.world.now()) };
        self.record.running(self.plan, now).collect()
    }

    /// Seconds since the first object.
    fn time(&self, at: Nanos) -> f64 {
        (at as f64 - self.began as f64) / 1e9
    }
}
