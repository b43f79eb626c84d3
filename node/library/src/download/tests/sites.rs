//! Downloads in meshes with several sites, each behind a trunk.

use std::time::Duration;

use proptest::prelude::*;

use super::sim::*;
use crate::{
    download::{
        Download, WINDOW_BYTES,
        seeders::{CongestedSeeders, Swarm},
        topology::{OWNERS_MAX, Position, Topology},
    },
    push::Offers,
};

const MBIT: f64 = GBIT / 1000.0;
/// The interval at which a node looks for sources and at its surroundings.
const LOOK: Duration = Duration::from_millis(250);

/// Node 0 has the package, in site 0. All others fetch it.
struct Campus {
    sim: Sim,
    /// The look at which the sites become known.
    known: u32,
    /// The look at which the nodes of a `get` learn of each other.
    meet: u32,
    /// The most connections that the nodes of site 1 together have had busy with other sites, from 3 s after the sites became known.
    connections_max: usize,
    /// Whether every path to another site counts as full, as after an outdated survey.
    always_queues: bool,
    /// Nodes that neither have a site nor know of any.
    old: Vec<usize>,
    /// If set, no sites are learned. At the look `known`, the nodes only find a queue on the path to node 0.
    finds_only_seeder: bool,
}

impl Campus {
    fn new(sites: &[usize], trunk: f64, pieces: u32, seed: u64) -> Self {
        Self::of(Sim::new(large_file(pieces), seed), sites, trunk)
    }

    fn of(mut sim: Sim, sites: &[usize], trunk: f64) -> Self {
        // The ids decide who owns what, so the seed decides who is where.
        let mut places: Vec<usize> = sites.iter().enumerate().flat_map(|(site, count)| vec![site; *count]).collect();
        sim.rng.shuffle(&mut places[1..]);
        sim.add_full(GBIT, GBIT);
        for site in &places[1..] {
            let node = sim.add_empty(GBIT, GBIT);
            sim.nodes[node].site = *site;
            sim.download(node, WINDOW_BYTES);
        }
        (1..sites.len()).for_each(|site| sim.add_trunk(site, trunk));
        Self {
            sim,
            known: 0,
            meet: 3,
            connections_max: 0,
            always_queues: false,
            old: Vec::new(),
            finds_only_seeder: false,
        }
    }

    fn pushed(mut self) -> Self {
        let sim = &mut self.sim;
        let targets = 1..sim.nodes.len();
        let mut offers = Offers::new(sim.manifest.piece_sizes(), targets.clone().map(peer));
        targets.for_each(|node| assert!(offers.handle_up(sim.now, peer(node), sim.nodes[node].have.clone())));
        sim.nodes[0].offers = Some(offers);
        self
    }

    fn members(&self, site: usize) -> Vec<usize> {
        (1..self.sim.nodes.len()).filter(|node| self.sim.nodes[*node].site == site).collect()
    }

    fn around(&self, node: usize) -> Topology {
        let nodes = &self.sim.nodes;
        if self.finds_only_seeder {
            let swarm = swarm(0..1, (1..nodes.len()).filter(|other| *other != node));
            return congested(&swarm).put_outside(peer(node), &swarm, None).expect("several nodes fetch");
        }
        let position = |other: usize| Position {
            site: Some(nodes[other].site.to_string()),
            is_near: nodes[other].site == nodes[node].site,
            queues: Some(self.always_queues || self.sim.queues(other, node)),
        };
        let others = (0..nodes.len()).filter(|other| *other != node && !self.old.contains(other));
        let peers = others.map(|other| (peer(other), position(other))).collect();
        Topology { me: peer(node), peers, pusher: nodes[0].offers.as_ref().map(|_| peer(0)) }
    }

    /// Runs until all are done. Returns the seconds that it took, and the copies in the busiest trunk.
    fn run(&mut self) -> (f64, f64) {
        let (count, pushes) = (self.sim.nodes.len(), self.sim.nodes[0].offers.is_some());
        for look in 0..2400 {
            if look == self.known && pushes && !self.old.contains(&0) {
                let targets: Vec<_> = (1..count).map(peer).collect();
                self.around(0).exempt(&targets).into_iter().for_each(|target| self.sim.exempt(0, target));
            }
            for node in 1..count {
                if look >= self.known && !self.old.contains(&node) {
                    self.sim.surround(node, self.around(node));
                }
                if look == 0 {
                    self.sim.connect(node, 0);
                }
                if look == if pushes { 1 } else { self.meet } {
                    (1..count).filter(|other| *other != node).for_each(|other| self.sim.connect(node, other));
                }
            }
            self.sim.offer(0);
            self.sim.run_until(self.sim.now + LOOK);
            if look >= self.known.saturating_add(12) {
                let downloads = self.members(1).into_iter().filter_map(|node| self.sim.nodes[node].download.as_ref());
                self.connections_max = self.connections_max.max(downloads.map(busy_outside).sum());
            }
            if !self.sim.downloading() {
                break;
            }
        }
        self.sim.finish(Duration::ZERO);
        let busiest = self.sim.trunks.values().map(|trunk| trunk.bytes).max().unwrap_or(0);
        (self.sim.since_start().as_secs_f64(), busiest as f64 / self.sim.manifest.bytes() as f64)
    }

    /// The seconds that one copy takes at `rate`.
    fn one_copy(&self, rate: f64) -> f64 {
        self.sim.manifest.bytes() as f64 / rate
    }

    fn seconds_of(&self, nodes: &[usize]) -> f64 {
        let done = nodes.iter().filter_map(|node| self.sim.nodes[*node].done).max();
        (done.expect("they are done") - self.sim.start).as_secs_f64()
    }
}

fn swarm(seeders: impl Iterator<Item = usize>, fetchers: impl Iterator<Item = usize>) -> Swarm {
    Swarm { seeders: seeders.map(peer).collect(), fetchers: fetchers.map(peer).collect() }
}

/// The state after every candidate of `swarm` has answered late.
fn congested(swarm: &Swarm) -> CongestedSeeders {
    let mut congested = CongestedSeeders::default();
    congested.update(swarm, &CongestedSeeders::candidates(swarm));
    congested
}

fn busy_outside(download: &Download) -> usize {
    download.sources.iter().filter(|(peer, source)| download.is_outside(peer) && source.outstanding > 0).count()
}

fn assert_about_once(mut campus: Campus, trunk: f64, what: &str) {
    let (seconds, copies) = campus.run();
    let times = seconds / campus.one_copy(trunk);
    println!("{what}: {copies:.2} copies, {times:.2} × one copy");
    assert!(copies <= 1.2 && times <= 1.3, "{what}: {copies:.2} copies, {times:.2} × one copy");
}

#[test]
fn each_piece_enters_a_site_about_once() {
    for (index, sites) in (0..).zip([&[6, 6][..], &[4, 5, 5, 5], &[1, 3, 12]]) {
        for (seed, (known, pushes)) in (4 * index..).zip([(0, false), (0, true), (3, false), (3, true)]) {
            let campus = Campus { known, ..Campus::new(sites, 50.0 * MBIT, if known > 0 { 80 } else { 40 }, seed) };
            let campus = if pushes { campus.pushed() } else { campus };
            assert_about_once(campus, 50.0 * MBIT, &format!("{sites:?}, known {known}, push {pushes}, seed {seed}"));
        }
    }
}

#[test]
fn a_lone_server_sends_each_piece_about_once_without_sites() {
    for seed in 0..4 {
        let fetchers = fastrand::Rng::with_seed(seed).usize(6..14);
        let campus = || Campus::new(&[1, fetchers], 20.0 * MBIT, 30, seed);
        let (_, unaware) = Campus { known: u32::MAX, ..campus() }.run();
        assert!(unaware > 1.3, "{fetchers} fetchers: {unaware:.2} copies");
        let aware = Campus { known: 3, finds_only_seeder: true, ..campus() };
        assert_about_once(aware, 20.0 * MBIT, &format!("{fetchers} fetchers"));
    }
}

#[test]
fn congested_seeders_are_outside_only_while_they_are_few() {
    for (seeders, fetchers, is_outside) in [(1, 0, false), (1, 2, true), (3, 3, false), (3, 9, true), (4, 30, false)] {
        let swarm = swarm(0..seeders, 100..100 + fetchers);
        let around = congested(&swarm).put_outside(peer(255), &swarm, None);
        assert_eq!(around.map(|around| around.near().collect()), is_outside.then_some(swarm.fetchers));
    }
}

#[test]
fn a_seeder_stays_outside_without_a_queue_until_it_leaves() {
    let (first, later) = (swarm(0..1, 1..9), swarm(0..5, 5..9));
    let mut congested = congested(&first);
    congested.update(&later, &[]);
    let around = congested.put_outside(peer(255), &later, None).expect("the first seeder is outside");
    assert!(around.near().eq((1..9).map(peer)));
    congested.update(&swarm(1..5, 5..9), &[]);
    assert_eq!(congested.put_outside(peer(255), &later, None), None);
}

#[test]
fn little_crosses_a_trunk_in_vain_before_the_sites_are_known() {
    let copies = |seed| Campus { known: 6, meet: 1, ..Campus::new(&[6, 6], 50.0 * MBIT, 40, seed) }.run().1;
    let mean = (0..4).map(copies).sum::<f64>() / 4.0;
    assert!(mean <= 1.15, "{mean:.2} copies");
}

#[test]
fn a_site_keeps_to_its_number_of_connections() {
    for seed in 0..2 {
        let mut campus = Campus::new(&[6, 6], 50.0 * MBIT, 80, seed);
        campus.run();
        assert!((3..=6).contains(&campus.connections_max), "seed {seed}: {} connections", campus.connections_max);
    }
}

#[test]
fn a_fast_source_outside_is_found_although_the_trunk_seems_full() {
    let mut campus = Campus { always_queues: true, ..Campus::new(&[2, 6], 50.0 * MBIT, 120, 1) };
    let fast = campus.members(0)[0];
    (campus.sim.nodes[fast].have, campus.sim.nodes[fast].download) = (campus.sim.nodes[0].have.clone(), None);
    campus.sim.nodes[0].up = 6.0 * MBIT;
    let times = campus.run().0 / campus.one_copy(50.0 * MBIT);
    assert!(times <= 1.3, "{times:.2} × one copy");
}

#[test]
fn a_site_does_not_wait_for_a_starved_connection() {
    for seed in 0..4 {
        let mut campus = Campus { always_queues: true, meet: 0, ..Campus::new(&[2, 4], 20.0 * MBIT, 24, seed) };
        let (slow, have) = (campus.members(0)[0], campus.sim.nodes[0].have.clone());
        let slow = &mut campus.sim.nodes[slow];
        (slow.have, slow.download, slow.up) = (have, None, 1.5 * MBIT);
        let times = campus.run().0 / campus.one_copy(20.0 * MBIT);
        assert!(times <= 1.4, "seed {seed}: {times:.2} × one copy");
    }
}

#[test]
fn without_sites_a_trunk_is_crossed_again_and_again() {
    let (_, copies) = Campus { known: u32::MAX, ..Campus::new(&[6, 6], 50.0 * MBIT, 40, 1) }.run();
    assert!(copies > 1.5, "{copies:.2} copies");
}

#[test]
fn small_files_and_slow_and_fast_trunks_are_shared_alike() {
    let small = Campus::of(Sim::new(small_files(2_000, 20_000), 1), &[3, 5], 50.0 * MBIT);
    assert_about_once(small, 50.0 * MBIT, "small files");
    assert_about_once(Campus::new(&[3, 5], 5.0 * MBIT, 30, 1), 5.0 * MBIT, "a slow trunk");
    assert_about_once(Campus::new(&[3, 5], 500.0 * MBIT, 400, 1), 500.0 * MBIT, "a fast trunk");
}

#[test]
fn sites_help_each_other_if_the_only_copy_lies_behind_a_narrow_link() {
    let mut campus = Campus::new(&[1, 4, 4, 4], GBIT, 80, 1);
    campus.sim.add_trunk(0, 50.0 * MBIT);
    let times = campus.run().0 / campus.one_copy(50.0 * MBIT);
    assert!(times <= 1.6, "{times:.2} × one copy for three sites");
}

#[test]
fn slow_and_idle_neighbours_hold_nobody_up() {
    for seed in 0..8 {
        let mut campus = Campus::new(&[2, 6], 50.0 * MBIT, 80, seed);
        let members = campus.members(1);
        for slow in &members[..2] {
            (campus.sim.nodes[*slow].up, campus.sim.nodes[*slow].down) = (3.0 * MBIT, 3.0 * MBIT);
        }
        // This one offers its pieces, and fetches none.
        campus.sim.nodes[members[2]].download = None;
        campus.run();
        let times = campus.seconds_of(&members[3..]) / campus.one_copy(50.0 * MBIT);
        assert!(times <= 1.4, "seed {seed}: {times:.2} × one copy");
    }
}

#[test]
fn a_near_copy_spares_the_trunk_unless_it_is_too_slow() {
    for (uplink, spares) in [(100.0 * MBIT, true), (MBIT, false)] {
        let mut campus = Campus::new(&[1, 3], 50.0 * MBIT, 200, 1);
        let holder = campus.members(1)[0];
        campus.sim.nodes[holder].have = campus.sim.nodes[0].have.clone();
        (campus.sim.nodes[holder].download, campus.sim.nodes[holder].up) = (None, uplink);
        let (seconds, copies) = campus.run();
        assert_eq!(copies < 0.1, spares, "{copies:.2} copies");
        assert!(seconds <= 1.3 * campus.one_copy(50.0 * MBIT), "{seconds:.1} s");
    }
}

#[test]
fn all_nodes_of_a_large_site_follow_the_same_owners_and_some_source_outside() {
    let position = |node: usize| (peer(node), Position { is_near: node >= 100, ..Position::default() });
    let around = Topology { me: peer(255), peers: (0..200).map(position).collect(), pusher: None };
    let mut holders: Vec<_> = (0..200).map(peer).collect();
    fastrand::Rng::with_seed(1).shuffle(&mut holders);
    let chosen = around.choose(&holders, |holder| *holder == peer(7), 32);
    assert_eq!(chosen.len(), 32);
    assert!((100..100 + OWNERS_MAX).chain([7]).all(|node| chosen.contains(&peer(node))));
    assert!(chosen.iter().filter(|source| around.is_near(source)).count() >= 20);
}

/// Any sites, rates and manners; only node 0 is sure to be honest.
fn any_campus(seed: u64) {
    let rng = &mut fastrand::Rng::with_seed(seed);
    let sites: Vec<usize> = (0..rng.usize(2..5)).map(|_| rng.usize(1..5)).collect();
    let rate = |rng: &mut fastrand::Rng| GBIT * 10f64.powf(-2.0 * rng.f64());
    let mut campus = Campus { known: rng.u32(0..8), ..Campus::new(&sites, rate(rng), rng.u32(2..30), seed) };
    let manners = [Manners::Lies, Manners::Stalls, Manners::Busy, Manners::SendsNothing, Manners::SendsShort];
    let pushes = rng.bool();
    for node in 0..campus.sim.nodes.len() {
        let it = &mut campus.sim.nodes[node];
        match rng.u8(0..8) {
            0 => campus.old.push(node),
            1 => (it.up, it.down) = (rate(rng), rate(rng)),
            2 | 3 if node > 0 => it.manners = manners[rng.usize(0..manners.len())],
            4 if node > 0 => it.download = None,
            _ => {}
        }
    }
    if pushes { campus.pushed() } else { campus }.run();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn nearness_starves_nobody(seed in any::<u64>()) {
        any_campus(seed);
    }
}
