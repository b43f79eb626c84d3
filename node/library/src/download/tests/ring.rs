//! A push whose targets form a ring. The simulated nodes hand on only whole pieces.

use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::sim::*;
use crate::{
    bitfield::PieceSet,
    download::{
        Download, Input, Output, WINDOW_BYTES,
        ring::{BYPASS_DELAY, FOLLOWED},
    },
    push::Offers,
};

/// The interval at which a node looks for sources, and the source for overdue pieces.
const LOOK: Duration = Duration::from_millis(250);

/// The source is node 0.
struct Room {
    sim: Sim,
    /// For each target, the nodes that are its sources.
    sources: Vec<Vec<usize>>,
}

impl Room {
    fn new(pieces: u32, targets: usize, link: f64, seed: u64) -> Self {
        let mut sim = Sim::new(large_file(pieces), seed);
        sim.add_full(link, link);
        let mut offers = Offers::new(sim.manifest.piece_sizes(), (1..=targets).map(peer));
        for node in 1..=targets {
            sim.add_empty(link, link);
            sim.download(node, WINDOW_BYTES);
            let members = (node + 1..=targets).chain(1..node).map(peer).collect();
            sim.nodes[node].download.as_mut().expect("it downloads").join_ring(members);
            offers.handle_up(sim.now, peer(node), sim.nodes[node].have.clone());
        }
        sim.nodes[0].offers = Some(offers);
        (1..=targets).for_each(|node| sim.connect(node, 0));
        Self { sim, sources: vec![Vec::new(); targets + 1] }
    }

    /// Lets each target follow the living members that it asks for, and runs until the next look.
    fn look(&mut self) {
        let sim = &mut self.sim;
        for node in 1..sim.nodes.len() {
            let download = sim.nodes[node].download.as_mut().expect("it downloads");
            let asked = download.ring_sources(sim.now).expect("it is in a ring");
            let wanted: Vec<usize> = asked.into_iter().map(index).filter(|other| sim.nodes[*other].alive).collect();
            let before = std::mem::replace(&mut self.sources[node], wanted.clone());
            before.iter().filter(|other| !wanted.contains(other)).for_each(|other| sim.disconnect(node, *other));
            wanted.iter().filter(|other| !before.contains(other)).for_each(|other| sim.connect(node, *other));
        }
        sim.offer(0);
        sim.run_until(sim.now + LOOK);
    }

    /// Runs until the `awaited` targets are done. Returns the times of one copy that it took.
    fn run(&mut self, awaited: impl Fn(&Node) -> bool) -> f64 {
        let one_copy = self.sim.manifest.bytes() as f64 / self.sim.nodes[0].up;
        while self.sim.nodes[1..].iter().any(|node| node.alive && awaited(node) && node.done.is_none()) {
            assert!(self.sim.since_start() < Duration::from_hours(1), "it does not end");
            self.look();
        }
        self.sim.since_start().as_secs_f64() / one_copy
    }
}

#[test]
fn each_target_follows_a_few_and_sends_one_copy_at_most() {
    for targets in [2, 6, 20] {
        let mut room = Room::new(200, targets, GBIT / 10.0, 1);
        let time = room.run(|_| true);
        assert!(time <= 1.25, "{targets} targets: {time:.2} times one copy");
        assert!(room.sources.iter().all(|sources| sources.len() <= FOLLOWED));
        let most = room.sim.nodes.iter().map(|node| node.sent).max().expect("there are nodes");
        assert!(most <= room.sim.manifest.bytes() * 21 / 20, "{targets} targets: one has sent {} MiB", most / MIB);
    }
}

#[test]
fn a_slow_target_holds_up_no_other_wherever_it_is() {
    let link = GBIT / 10.0;
    for slow in 1..=6 {
        for (up, down) in [(link / 20.0, link / 20.0), (link / 20.0, link)] {
            let mut room = Room::new(400, 6, link, 1);
            (room.sim.nodes[slow].up, room.sim.nodes[slow].down) = (up, down);
            let time = room.run(|node| node.up == link);
            assert!(time <= 2.0, "target {slow} with {up} up and {down} down: {time:.2} times one copy");
        }
    }
}

#[test]
fn a_target_that_is_late_by_itself_stays_with_its_neighbour() {
    let link = GBIT / 10.0;
    let mut sim = Sim::new(large_file(600), 1);
    let source = sim.add_full(10.0 * link, link);
    let [neighbour, second, target] = [(); 3].map(|()| sim.add_empty(link, link));
    for node in [neighbour, second, target] {
        sim.download(node, WINDOW_BYTES);
    }
    sim.nodes[target].download.as_mut().expect("it downloads").join_ring(vec![peer(neighbour), peer(second)]);
    for (node, from) in [(neighbour, source), (second, source), (target, neighbour), (target, second)] {
        sim.connect(node, from);
    }
    for (down, seconds) in [(link, 2), (link / 4.0, 6), (link, 30)] {
        sim.nodes[target].down = down;
        sim.run_until(sim.now + Duration::from_secs(seconds));
    }
    let (near, far) = (sim.nodes[neighbour].sent / MIB, sim.nodes[second].sent / MIB);
    assert!(far < near / 4, "{near} MiB from the neighbour, {far} from the second");
}

#[test]
fn a_neighbour_that_pauses_for_a_second_sends_nothing_twice() {
    let link = GBIT / 10.0;
    let mut sim = Sim::new(large_file(200), 1);
    let (neighbour, target) = (sim.add_full(link, link), sim.add_empty(link, link));
    sim.download(target, WINDOW_BYTES);
    sim.nodes[target].download.as_mut().expect("it downloads").join_ring(vec![peer(neighbour)]);
    sim.connect(target, neighbour);
    for _ in 0..3 {
        sim.run_until(sim.now + Duration::from_millis(4_321));
        sim.nodes[neighbour].manners = Manners::Stalls;
        sim.run_until(sim.now + Duration::from_secs(1));
        sim.nodes[neighbour].manners = Manners::Honest;
        sim.upload(neighbour);
    }
    sim.finish(Duration::from_secs(60));
    assert_eq!(sim.nodes[neighbour].sent, sim.manifest.bytes());
}

/// A target of a package of `pieces` that follows the nodes 1 and 2. Only the second has come up, and has announced two pieces.
fn target_without_neighbour(now: Instant, pieces: u32) -> Download {
    let (sizes, none) = (vec![MIB as u32; pieces as usize], PieceSet::empty(pieces));
    let mut target = Download::new(sizes, none.clone(), WINDOW_BYTES, fastrand::Rng::with_seed(1), now);
    target.join_ring(vec![peer(1), peer(2)]);
    target.ring_sources(now);
    target.handle_input(now, Input::SourceUp { source: peer(2), have: none });
    target.handle_input(now, Input::SourceHas { source: peer(2), pieces: 0..2 });
    target
}

/// The node that gets the target's next request.
fn asked(target: &mut Download, now: Instant) -> Option<usize> {
    match target.poll_output(now)? {
        Output::Request { source, .. } => Some(index(source)),
        other => panic!("{other:?} is no request"),
    }
}

#[test]
fn a_target_begins_with_its_neighbour_although_another_member_came_up_first() {
    let now = Instant::now();
    let mut target = target_without_neighbour(now, 30);
    assert_eq!(asked(&mut target, now), None);
    let now = now + LOOK;
    target.handle_input(now, Input::SourceUp { source: peer(1), have: PieceSet::empty(30) });
    assert_eq!(asked(&mut target, now), None);
    target.handle_input(now, Input::SourceHas { source: peer(1), pieces: 0..2 });
    assert_eq!(asked(&mut target, now), Some(1));
}

#[test]
fn a_neighbour_that_never_comes_up_costs_the_time_of_two_pieces_at_most() {
    let now = Instant::now();
    assert_eq!(asked(&mut target_without_neighbour(now, 2), now), Some(2), "there are no more pieces to wait for");

    let mut fast = target_without_neighbour(now, 30);
    fast.handle_input(now, Input::SourceHas { source: peer(2), pieces: 2..4 });
    assert_eq!(asked(&mut fast, now), Some(2));

    let mut slow = target_without_neighbour(now, 30);
    assert_eq!((asked(&mut slow, now), slow.poll_timeout()), (None, Some(now + BYPASS_DELAY)));
    slow.handle_timeout(now + BYPASS_DELAY);
    assert_eq!(asked(&mut slow, now + BYPASS_DELAY), Some(2));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_honest_target_gets_all_whatever_the_others_do(seed in any::<u64>()) {
        let rng = &mut fastrand::Rng::with_seed(seed);
        let targets = rng.usize(2..10);
        let mut room = Room::new(rng.u32(1..40), targets, GBIT / 20.0, seed);
        for _ in 0..rng.usize(0..2 * targets) {
            let node = rng.usize(1..=targets);
            match rng.u8(0..5) {
                0 => {
                    room.sim.nodes[node].alive = false;
                    room.sim.nodes[0].offers.as_mut().expect("it pushes").handle_down(&peer(node));
                }
                1 => room.sim.nodes[node].manners = Manners::Stalls,
                2 => room.sim.nodes[node].manners = Manners::Lies,
                3 => room.sim.nodes[node].up /= 10.0,
                _ => (0..rng.usize(1..8)).for_each(|_| room.look()),
            }
        }
        room.run(|node| node.manners == Manners::Honest);
    }
}
