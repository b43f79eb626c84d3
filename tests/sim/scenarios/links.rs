//! Worlds whose links have rates, with a live track that takes a part of an uplink.

use std::collections::BTreeMap;

use banyan_gossip::TrackName;
use banyan_proto::{
    mesh::{Config, uplink::NetworkInterface},
    relay::Mode,
};

use super::{Params, setup};
use crate::{
    check::Settling,
    measure::{Report, percentile},
    queue::{MS, Nanos, SECOND},
    sites::REST_S,
    world::World,
};

/// Bytes a second that a link carries.
pub(super) const LINK: u64 = 12_500_000;
/// Each object a second takes half a percent of a link.
const OBJECT: usize = (LINK / 200) as usize;

/// Everybody is up to date by then.
const SETTLED_MAX: Nanos = 15 * SECOND;
/// For so long afterwards nobody moves.
const REST: Nanos = 20 * SECOND;
/// Changes of parents that each node may need on average, and the most restless one.
const MOVES_MEAN: f64 = 4.0;
const MOVES_MAX: f64 = 8.0;

/// Hosts with the program's settings that know each other, and have had time to measure their links of these rates.
pub(super) fn mesh(world: &mut World, params: &Params, rate: impl Fn(u32) -> [u64; 2]) {
    start(world, params, rate);
    world.run(REST_S * SECOND);
}

/// The same, but all hosts except host 0 are stations of one Wi-Fi channel that carries `medium` bytes a second.
pub(super) fn stations(world: &mut World, params: &Params, medium: u64) {
    start(world, params, |_| EQUAL);
    world.share_medium(1..world.hosts.len() as u32, medium);
    world.with_mesh(0, |mesh, now| {
        mesh.set_interface(now, NetworkInterface { speed: Some(LINK), ..NetworkInterface::default() })
    });
    world.run(REST_S * SECOND);
}

fn start(world: &mut World, params: &Params, rate: impl Fn(u32) -> [u64; 2]) {
    let rows = params.table_rows;
    let configure = move |config: &mut Config| {
        config.tree.detects_withholding = true;
        if let Some(rows) = rows {
            config.gossip.table_rows_max = rows;
        }
    };
    setup::start_all(world, params.nodes, (params.nodes as Nanos * MS).clamp(SECOND / 10, 5 * SECOND), configure);
    setup::meet(world);
    for host in 0..world.hosts.len() as u32 {
        let [up, down] = rate(host);
        world.set_rate(host, up, down);
    }
}

/// Every link carries as much, up and down.
pub(super) const EQUAL: [u64; 2] = [LINK; 2];

/// A third of the uplinks carry a fifth, which is less than one child needs with all headers; not the origin's.
pub(super) const fn mixed(host: u32) -> [u64; 2] {
    [if host % 3 == 2 { LINK / 5 } else { LINK }, LINK]
}

/// Lets tracks flow, and sees who is behind.
#[derive(Debug)]
pub(super) struct Flow {
    /// The tracks with the hosts that publish them, the newest last.
    tracks: Vec<(u32, TrackName)>,
    /// Objects a second, of each.
    rate: u64,
    /// When the newest track began.
    began: Nanos,
    next_object: Nanos,
    pub(super) settling: Settling,
    timeline: bool,
}

impl Flow {
    /// The track of host 0, which takes a fifth of a link.
    pub(super) fn new(world: &World, params: &Params) -> Self {
        let now = world.now();
        let settling = Settling::default();
        Self {
            tracks: vec![(0, setup::track())],
            rate: 40,
            began: now,
            next_object: now,
            settling,
            timeline: params.timeline,
        }
    }

    /// The same with another part of a link.
    pub(super) fn taking(self, percent: u64) -> Self {
        Self { rate: 2 * percent, ..self }
    }

    /// One more live track begins, and all other hosts follow it.
    pub(super) fn add(&mut self, world: &mut World, origin: u32) {
        let track: TrackName = format!("more/{}", self.tracks.len()).parse().expect("it is valid");
        assert!(world.publish(origin, &track, Mode::Live), "host {origin} publishes");
        (0..world.hosts.len() as u32).filter(|host| *host != origin).for_each(|host| world.subscribe(host, &track));
        self.tracks.push((origin, track));
        self.began = world.now();
    }

    fn overbooked(&self, world: &World) -> Vec<u32> {
        world.overbooked(self.tracks.iter().map(|(_, track)| (track, self.rate * OBJECT as u64)))
    }

    pub(super) fn run(&mut self, world: &mut World, time: Nanos) {
        let end = world.now() + time;
        while world.now() < end {
            let second = (world.now() - self.began) / SECOND;
            if world.now() >= self.next_object {
                for (origin, track) in &self.tracks {
                    world.publish_object(*origin, track, OBJECT);
                }
                self.next_object += SECOND / self.rate;
            }
            world.run(self.next_object.min(end) - world.now());
            self.settling.look(world, self.tracks.iter().map(|(_, track)| track));
            if self.timeline && (world.now() - self.began) / SECOND > second {
                self.tracks.iter().for_each(|(_, track)| self.show(world, track));
            }
        }
    }

    /// One line about the last second.
    fn show(&self, world: &World, track: &TrackName) {
        let behind = world.behind(track);
        let parent = |host: u32| world.host_of(&world.mesh(host)?.tree(track)?.parent()?);
        let late: Vec<_> = behind.iter().filter(|(_, behind)| *behind > 800 * MS).collect();
        let words = |(host, behind): &&(u32, Nanos)| {
            let parent = parent(*host).map_or_else(|| "nobody".to_owned(), |parent| parent.to_string());
            format!("{host} of {parent} by {} ms", behind / MS)
        };
        // Whoever hangs on one of them is late, too.
        let is_head = |(host, _): &&&(u32, Nanos)| {
            parent(*host).is_none_or(|parent| late.iter().all(|(other, _)| *other != parent))
        };
        let named: Vec<String> = late.iter().filter(is_head).take(4).map(words).collect();
        let mut moves: BTreeMap<String, usize> = BTreeMap::new();
        for change in world.measure.moves_since(world.now().saturating_sub(SECOND)) {
            *moves.entry(change.reason.to_string()).or_default() += 1;
        }
        let trees = || world.running().filter_map(|(host, mesh)| Some((host, mesh, mesh.tree(track)?)));
        let depth = trees().filter_map(|(.., tree)| tree.depth()).max();
        let alone = trees().filter(|(.., tree)| tree.depth().is_none()).count();
        let measured: Vec<String> = trees()
            .filter_map(|(host, mesh, tree)| Some((host, mesh.uplink()?, tree.staying())))
            .map(|(host, carries, children)| format!("{host}:{:.0}/{children}", carries as f64 / 125_000.0))
            .take(8)
            .collect();
        eprintln!(
            "{:4.0} s: {} late ({}), {} missed, depth {}, {alone} without, overbooked {:?}, measured {}, moves {moves:?}",
            (world.now() - self.began) as f64 / 1e9,
            late.len(),
            named.join(", "),
            world.ledger().missed,
            depth.unwrap_or(0),
            self.overbooked(world),
            measured.join(" "),
        );
    }

    /// Demands that everybody is up to date soon, with few moves, and stays so.
    pub(super) fn settle(&mut self, world: &mut World, report: &mut Report) {
        let began = world.now();
        self.settling.restart();
        let mut settled = None;
        while settled.is_none() && world.now() < began + 2 * SETTLED_MAX {
            self.run(world, SECOND / 10);
            settled = self.settling.settled_at(world.now());
        }
        report.set("missed", world.ledger().missed as f64);
        let Some(at) = settled else {
            let behind = self.tracks.iter().flat_map(|(_, track)| world.behind(track));
            let late = behind.filter(|(_, behind)| *behind > 800 * MS).count();
            world.violated(&format!("{late} are behind {} s after the first object", 2 * SETTLED_MAX / SECOND));
        };
        report.set("settled_s", (at - began) as f64 / 1e9);
        let moves = world.moves_since(began);
        let followers = world.hosts.len() - 1;
        report.set("moves_mean", moves.iter().map(|(_, count)| count).sum::<usize>() as f64 / followers as f64);
        report.set("moves_max", moves.first().map_or(0, |(_, count)| *count) as f64);
        world.report_depth(report, 5);
        let latencies = world.measure.latencies();
        report.set_some("latency_p50_ms", percentile(&latencies, 0.5, MS));
        report.set_some("latency_p99_ms", percentile(&latencies, 0.99, MS));
        super::demand(world, report, "settled_s", SETTLED_MAX as f64 / 1e9);
        super::demand(world, report, "moves_mean", MOVES_MEAN);
        super::demand(world, report, "moves_max", MOVES_MAX);
    }

    /// Demands that nothing moves any more.
    pub(super) fn rest(&mut self, world: &mut World, report: &mut Report) {
        self.run(world, (self.began + SETTLED_MAX).saturating_sub(world.now()));
        let (began, missed) = (world.now(), self.settling.missed(world));
        self.run(world, REST);
        report.set("moves_at_rest", world.measure.moves_since(began).count() as f64);
        report.set("missed_at_rest", (self.settling.missed(world) - missed) as f64);
        super::demand(world, report, "moves_at_rest", 0.0);
        super::forbid(world, report, "missed_at_rest");
        if self.settling.settled_at(world.now()).is_none_or(|at| at > began) {
            world.miss("some are behind again");
        }
        let overbooked = self.overbooked(world);
        if !overbooked.is_empty() {
            world.violated(&format!("the uplinks of hosts {overbooked:?} do not carry what their children need"));
        }
    }
}

/// All follow the track before it flows.
pub(super) fn begin(world: &mut World, params: &Params) -> Flow {
    setup::follow_all(world, Mode::Live, 100 * MS);
    world.run_until(10 * SECOND, |world| world.measure.waiting() == 0);
    Flow::new(world, params)
}

/// A way in which a host ends.
type End = fn(&mut World, u32);

/// Who dies, in levels [above a fork](above_a_fork), and how.
pub(super) const DEATHS: [(usize, End); 4] =
    [(0, World::crash), (1, World::power_off), (0, World::power_off), (2, World::crash)];

/// The relay so many levels above the topmost fork that has one there; in a chain, any relay.
pub(super) fn above_a_fork(world: &World, levels: usize) -> u32 {
    let track = setup::track();
    let trees = world.running().filter_map(|(host, mesh)| Some((host, mesh.tree(&track)?)));
    let relays = trees.filter(|(_, tree)| tree.staying() > 0 && tree.root_path().len() > levels);
    let (fork, _) = relays.min_by_key(|(_, tree)| (tree.staying() < 2, tree.depth())).expect("somebody relays");
    (0..levels).fold(fork, |host, _| setup::parent(world, host).expect("it is deep enough"))
}
