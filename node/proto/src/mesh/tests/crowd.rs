//! Meshes whose rows are sparse: what a publication costs, and what people still see.

use std::time::Duration;

use banyan_gossip::PeerId;
use banyan_testkit::fresh_seeds;
use banyan_tree::State;

use super::{
    LIVE, World, address,
    many_tracks::{fed, name, publish, subscribe},
    take_census_requests, track,
};
use crate::mesh::{
    Control, Input,
    census::{CENSUSES_MAX, Query},
    explain::{inspect, why},
    rows::budget::ENTRIES_MAX,
    uplink::{Flow, TrackTraffic, Traffic},
};

const SECOND: Duration = Duration::from_secs(1);

/// A mesh at rest.
fn formed(seed: u64, nodes: usize) -> World {
    let mut world = World::seeded(seed, nodes, |_| {});
    world.run(10 * SECOND);
    world
}

impl World {
    fn follow(&mut self, nodes: impl Iterator<Item = usize>) {
        let now = self.now;
        nodes.for_each(|node| self.mesh(node).subscribe(now, &track()).expect("subscribes"));
        self.collect();
    }

    fn begin(&mut self, origin: usize) {
        let now = self.now;
        self.mesh(origin).publish(now, &track(), LIVE).expect("publishes");
        self.collect();
    }

    /// Rows that all nodes have published so far.
    fn rows(&self) -> u64 {
        self.nodes.iter().filter_map(|(peer, mesh)| Some(mesh.table().row(peer)?.version)).sum()
    }

    fn count(&mut self, node: usize, query: &Query) {
        let now = self.now;
        self.mesh(node).take_census(now, query);
        self.collect();
        while self.mesh(node).is_counting(query) {
            self.run(Duration::from_millis(10));
        }
    }
}

#[test]
fn a_waiting_crowd_is_fed_with_few_rows_and_few_dials_of_the_origin() {
    for seed in fresh_seeds(2) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (nodes, origin) = (rng.usize(70..=90), rng.usize(1..70));
        let mut world = formed(seed, nodes);
        let (rows, dials) = (world.rows(), world.dials.len());
        world.follow((0..nodes).filter(|node| *node != origin));
        world.run(SECOND);
        world.begin(origin);
        world.run(SECOND);
        assert_eq!(world.attached(), nodes, "seed {seed}");
        let at_origin = world.dials[dials..].iter().filter(|(_, to)| *to == world.order[origin]).count();
        let rows = world.rows() - rows;
        assert!(at_origin < nodes / 2 && rows < 20, "seed {seed}: {at_origin} dials, {rows} rows, {nodes} nodes");
    }
}

#[test]
fn a_newcomer_that_all_discover_at_once_is_dialled_by_few() {
    for seed in fresh_seeds(2) {
        let nodes = 60;
        let mut world = formed(seed, nodes);
        world.start(nodes, 1, |config| config.bootstraps = 0);
        let (peer, dials) = (world.order[nodes], world.dials.len());
        let now = world.now;
        for member in 0..nodes {
            world
                .mesh(member)
                .handle_input(now, Input::Discovered { peer, addresses: vec![address(nodes)], is_multicast: true });
        }
        world.run(30 * SECOND);
        assert!(world.nodes.values().all(|mesh| mesh.table().live_len() == nodes + 1), "seed {seed}");
        let dials = world.dials[dials..].iter().filter(|(_, to)| *to == peer).count();
        assert!(dials < nodes / 4, "seed {seed}: {dials} dials");
    }
}

/// Followers that are not linked to one another, and an origin that is soon full: only advertised slots lead to a parent.
#[test]
fn scattered_followers_find_one_another_and_the_shallowest_places() {
    for seed in fresh_seeds(2) {
        let mut world = World::seeded(seed, 64, |config| config.tree.root_slots = 2);
        world.run(10 * SECOND);
        world.follow((4..64).step_by(4));
        world.begin(1);
        world.run(5 * SECOND);
        assert_eq!(world.attached(), 16, "seed {seed}");
        world.run(100 * SECOND);
        let deepest = world.nodes.values().filter_map(|mesh| mesh.tree(&track())?.depth()).max();
        assert_eq!(deepest, Some(2), "seed {seed}");
    }
}

#[test]
fn a_census_shows_everybody_also_while_a_node_is_frozen() {
    for seed in fresh_seeds(2) {
        let nodes = ENTRIES_MAX + 8;
        let mut world = formed(seed, nodes);
        world.follow(2..nodes);
        world.count(0, &Query::Tracks);
        let waiting = inspect::tracks(world.mesh(0)).tracks;
        assert_eq!((waiting[0].state.as_str(), waiting[0].members), ("waiting", nodes - 2), "seed {seed}");
        world.begin(1);
        world.run(10 * SECOND);
        let shown = |world: &mut World| inspect::tree(world.mesh(0), &track()).map_or(0, |tree| tree.nodes.len());
        assert!(shown(&mut world) < 12, "seed {seed}: rows list few");

        world.count(0, &Query::Slots);
        for peer in inspect::peers(world.mesh(0)).peers {
            let id: PeerId = peer.peer_id.parse().expect("an id");
            assert_eq!(peer.slots_free, world.nodes[&id].slots().free(), "seed {seed}");
        }
        world.count(5, &Query::Track(track()));
        let now = world.now;
        assert_eq!(why::track(world.mesh(5), now, &track()).map(|why| why.candidates_total), Some(nodes - 2));

        world.cut.insert(world.order[9]);
        world.count(0, &Query::Track(track()));
        assert!(shown(&mut world) >= nodes - 2, "seed {seed}");
    }
}

#[test]
fn every_track_is_counted_and_an_ended_one_is_ended_everywhere() {
    let mut world = formed(0, 4);
    publish(&mut world, 1, 0..700);
    subscribe(&mut world, 2, 600..800);
    world.run(2 * SECOND);
    let now = world.now;
    world.mesh(1).end_publish(now, &name(650));
    world.run(SECOND);
    world.count(3, &Query::Tracks);
    let tracks = inspect::tracks(world.mesh(3)).tracks;
    let in_state = |state: &str| tracks.iter().filter(|track| track.state == state).count();
    assert_eq!(["live", "ended", "waiting"].map(in_state), [699, 1, 100]);
    assert_eq!(tracks.iter().map(|track| track.members).sum::<usize>(), 200);
}

#[test]
fn a_crowd_hears_of_unlisted_tracks_from_its_neighbours() {
    for seed in fresh_seeds(1) {
        let nodes = 64;
        let mut world = formed(seed, nodes);
        (2..nodes).for_each(|node| subscribe(&mut world, node, 18..22));
        world.run(SECOND);
        let dials = world.dials.len();
        publish(&mut world, 1, 0..40);
        world.run(3 * SECOND);
        assert!((2..nodes).all(|node| fed(&mut world, node, 18..22) == 4), "seed {seed}");
        let at_origin = world.dials[dials..].iter().filter(|(_, to)| *to == world.order[1]).count();
        assert!(at_origin < nodes * 2 / 3, "seed {seed}: {at_origin}");
    }
}

#[test]
fn silent_tracks_cost_nothing_and_still_tell_that_the_origin_is_gone() {
    let mut world = World::new(3, |config| config.capacity = Some(1));
    world.run(2 * SECOND);
    let mut costs = Vec::new();
    for tracks in [0..1, 1..300] {
        publish(&mut world, 0, tracks.clone());
        for node in [1, 2] {
            subscribe(&mut world, node, tracks.clone());
            world.run(5 * SECOND);
        }
        world.run(20 * SECOND);
        let before = world.sent_bytes;
        world.run(60 * SECOND);
        costs.push(world.sent_bytes - before);
    }
    assert!(costs[1] < costs[0] * 5 / 4, "{costs:?}");
    assert!(world.mesh(2).trees().all(|(_, tree)| tree.state() == State::Attached && tree.depth() == Some(2)));
    world.cut.insert(world.order[0]);
    world.run(6 * SECOND);
    assert!(world.mesh(2).trees().all(|(_, tree)| tree.state() == State::Stalled));
}

/// All children of the origin lag for five seconds. A chain would hold the whole mesh, so nobody need be counted.
#[test]
fn lagging_children_cause_no_roll_call() {
    for rate in [300, 500_000] {
        let nodes = ENTRIES_MAX + 2;
        let mut world = formed(0, nodes);
        world.follow(1..nodes);
        world.begin(0);
        world.run(2 * SECOND);
        let origin = world.order[0];
        for tenth in 1..=50 {
            let flow = |child| Flow { child, bytes: rate / 20, behind: SECOND * tenth / 10, reach: None };
            let children = world.mesh(0).tree(&track()).expect("it publishes").children().map(|(child, _)| flow(child));
            let (flows, held) = (children.collect(), Duration::ZERO);
            let tracks = vec![TrackTraffic { track: track(), arrived: rate / 10, held, flows }];
            world.input(origin, Input::Traffic(Traffic { tracks, packages: 0 }));
            world.run(SECOND / 10);
            let now = world.now;
            for node in 1..nodes {
                world.mesh(node).handle_input(now, Input::Traffic(Traffic::default()));
                while let Some(output) = world.mesh(node).poll_output() {
                    world.carry_out(world.order[node], output);
                }
            }
        }
        let table = world.mesh(0).table();
        let listed = table.iter_live().filter(|row| table.lists(&row.peer, &track())).count();
        assert!(listed < nodes, "{rate}: {listed} rows");
    }
}

#[test]
fn a_node_takes_part_in_a_bounded_number_of_censuses() {
    let mut world = formed(0, 3);
    let (from, now) = (world.order[1], world.now);
    let mesh = world.mesh(0);
    let mut passed_on = 0;
    for id in 0..=CENSUSES_MAX as u64 {
        mesh.handle_input(now, Input::Message { from, message: Control::Census { id, query: Query::Tracks } });
        passed_on += take_census_requests(mesh);
    }
    assert_eq!(passed_on, CENSUSES_MAX);
}

#[test]
fn a_publication_expects_a_child_if_a_subscriber_waits_or_rows_are_sparse() {
    for (nodes, is_large) in [(4, false), (ENTRIES_MAX + 4, true)] {
        let mut world = formed(1, nodes);
        assert_eq!((world.mesh(0).is_large(), world.mesh(0).may_be_awaited(&track(), 1)), (is_large, is_large));
        world.follow(1..2);
        world.run(SECOND);
        assert!(world.mesh(0).may_be_awaited(&track(), 1));
    }
}
