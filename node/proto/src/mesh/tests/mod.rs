//! Meshes of machines in virtual time, with links and data streams that obey.

mod backpressure;
mod bounds;
mod crowd;
mod many_tracks;
mod orphan_watch;
mod power_cut;
mod prefixes;
mod receipts;
mod volunteers;
mod watched_paths;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{Ed25519Keys, LocalPeer, MeshName, PeerId, TrackName};

use super::{
    Config, Control, Event, Input, Mesh, Output, Query, Statement,
    uplink::{Flow, SAMPLE_EVERY, TrackTraffic, Traffic},
};
use crate::relay::{Integrity, Mode, Terms};

const LIVE: Terms = Terms { mode: Mode::Live, integrity: Integrity::None, framing: None };

const LATENCY: Duration = Duration::from_millis(1);

enum Do {
    Input(PeerId, Box<Input>),
    Dial {
        from: PeerId,
        to: PeerId,
        bootstrap: Option<usize>,
    },
    /// Another than the expected peer is where this one was.
    WrongPeer {
        from: PeerId,
        expected: PeerId,
        found: PeerId,
        addresses: Vec<String>,
    },
}

pub(super) struct World {
    pub(super) now: Instant,
    seed: u64,
    nodes: BTreeMap<PeerId, Mesh>,
    order: Vec<PeerId>,
    /// The number of the machine on which each runs, which makes its address.
    machines: BTreeMap<PeerId, usize>,
    links: BTreeSet<(PeerId, PeerId)>,
    /// Hosts from and to which nothing passes, though nothing is closed.
    cut: BTreeSet<PeerId>,
    /// What waits for them; a link loses nothing while it lives.
    held: Vec<(PeerId, PeerId, Control)>,
    /// Hosts whose census messages and echoes wait in a queue for this long.
    delays: BTreeMap<PeerId, Duration>,
    /// Parent, child, ticket, the track, whether the child knows that it is open.
    streams: BTreeMap<(PeerId, PeerId, u64), (TrackName, bool)>,
    queue: BTreeMap<(Instant, u64), Do>,
    sequence: u64,
    dials: Vec<(PeerId, PeerId)>,
    pings: Vec<(PeerId, PeerId)>,
    /// Bytes of all control messages so far.
    sent_bytes: usize,
    events: Vec<(PeerId, Event)>,
    left: BTreeSet<PeerId>,
    /// The answers of the nodes to any inquiry.
    statements: BTreeMap<PeerId, Statement>,
}

fn track() -> TrackName {
    TrackName::new("feed").expect("valid")
}

fn pair(a: PeerId, b: PeerId) -> (PeerId, PeerId) {
    (a.min(b), a.max(b))
}

fn address(machine: usize) -> String {
    format!("/ip4/10.0.0.{machine}/tcp/1")
}

/// Takes all outputs of `mesh`, and counts the census requests among them.
fn take_census_requests(mesh: &mut Mesh) -> usize {
    let outputs = std::iter::from_fn(|| mesh.poll_output());
    outputs.filter(|output| matches!(output, Output::Send { message: Control::Census { .. }, .. })).count()
}

impl World {
    /// Nodes whose bootstrap address is that of the first.
    pub(super) fn new(count: usize, configure: impl Fn(&mut Config)) -> Self {
        Self::seeded(0, count, configure)
    }

    /// The same with other random choices for each `seed`.
    fn seeded(seed: u64, count: usize, configure: impl Fn(&mut Config)) -> Self {
        let now = Instant::now();
        let mut world = Self {
            now,
            seed,
            nodes: BTreeMap::new(),
            order: Vec::new(),
            machines: BTreeMap::new(),
            links: BTreeSet::new(),
            cut: BTreeSet::new(),
            held: Vec::new(),
            delays: BTreeMap::new(),
            streams: BTreeMap::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            dials: Vec::new(),
            pings: Vec::new(),
            sent_bytes: 0,
            events: Vec::new(),
            left: BTreeSet::new(),
            statements: BTreeMap::new(),
        };
        for index in 0..count {
            world.start(index, 1, &configure);
        }
        world
    }

    fn start(&mut self, index: usize, incarnation: u64, configure: impl Fn(&mut Config)) {
        let keys = Ed25519Keys::from_seed(&[index as u8 + 1; 32]);
        let peer = keys.peer_id();
        let mut config = Config::new(MeshName::new("test").expect("valid"));
        config.bootstraps = 1;
        configure(&mut config);
        let rng = fastrand::Rng::with_seed(self.seed.wrapping_mul(1_000).wrapping_add(index as u64));
        let mut mesh = Mesh::new(LocalPeer { peer, incarnation }, config, Arc::new(keys), rng, self.now);
        let machine = *self.machines.entry(peer).or_insert(index);
        mesh.handle_input(self.now, Input::Addresses(vec![address(machine)]));
        self.nodes.insert(peer, mesh);
        if self.order.len() == index {
            self.order.push(peer);
        }
        self.collect();
    }

    pub(super) fn mesh(&mut self, index: usize) -> &mut Mesh {
        self.nodes.get_mut(&self.order[index]).expect("it lives")
    }

    fn later(&mut self, what: Do) {
        self.sequence += 1;
        let delay = if let Do::Input(_, input) = &what
            && let Input::Message { from, message } = &**input
            && matches!(
                message,
                Control::Census { .. } | Control::Responses { .. } | Control::Echo { .. } | Control::Echoed { .. }
            ) {
            self.delays.get(from).copied()
        } else {
            None
        };
        self.queue.insert((self.now + LATENCY + delay.unwrap_or_default(), self.sequence), what);
    }

    fn input(&mut self, peer: PeerId, input: Input) {
        let now = self.now;
        if let Some(mesh) = self.nodes.get_mut(&peer) {
            match input {
                Input::Message { from, message: Control::Census { id, query: query @ Query::Inquiry(_) } } => {
                    mesh.handle_census(now, from, id, query, self.statements.get(&peer).cloned().unwrap_or_default());
                }
                input => mesh.handle_input(now, input),
            }
        }
        self.collect();
    }

    fn unlink(&mut self, a: PeerId, b: PeerId) {
        if self.links.remove(&pair(a, b)) {
            self.held.retain(|(from, to, _)| pair(*from, *to) != pair(a, b));
            self.later(Do::Input(a, Box::new(Input::LinkDown { peer: b })));
            self.later(Do::Input(b, Box::new(Input::LinkDown { peer: a })));
        }
    }

    fn crash(&mut self, index: usize) {
        let peer = self.order[index];
        self.nodes.remove(&peer);
        for (a, b) in self.links.clone() {
            if a == peer || b == peer {
                self.unlink(a, b);
            }
        }
        for (parent, child, ticket) in self.streams.keys().copied().collect::<Vec<_>>() {
            if parent == peer || child == peer {
                self.close_stream(parent, child, ticket);
            }
        }
    }

    fn heal(&mut self) {
        self.cut.clear();
        for (from, to, message) in std::mem::take(&mut self.held) {
            self.later(Do::Input(to, Box::new(Input::Message { from, message })));
        }
    }

    fn close_stream(&mut self, parent: PeerId, child: PeerId, ticket: u64) {
        if let Some((track, _)) = self.streams.remove(&(parent, child, ticket)) {
            let closed = Input::Tree(track.clone(), banyan_tree::Input::ChildClosed { peer: child, ticket });
            self.later(Do::Input(parent, Box::new(closed)));
            self.later(Do::Input(
                child,
                Box::new(Input::Tree(track, banyan_tree::Input::ParentClosed { peer: parent, ticket })),
            ));
        }
    }

    fn collect(&mut self) {
        for peer in self.nodes.keys().copied().collect::<Vec<_>>() {
            while let Some(output) = self.nodes.get_mut(&peer).and_then(Mesh::poll_output) {
                self.carry_out(peer, output);
            }
        }
    }

    fn carry_out(&mut self, me: PeerId, output: Output) {
        match output {
            Output::Send { to, message } => {
                if matches!(message, Control::Ping(_)) {
                    self.pings.push((me, to));
                }
                let bytes = message.encode();
                self.sent_bytes += bytes.len();
                let message = Control::decode(&bytes).expect("what is encoded can be decoded");
                let cut = self.cut.contains(&me) || self.cut.contains(&to);
                if !self.links.contains(&pair(me, to)) {
                    return;
                }
                if cut {
                    self.held.push((me, to, message));
                } else {
                    self.later(Do::Input(to, Box::new(Input::Message { from: me, message })));
                }
            }
            Output::Dial { peer, addresses } => {
                self.dials.push((me, peer));
                let at = |peer: &PeerId| addresses.contains(&address(self.machines[peer]));
                let found = self.nodes.keys().find(|other| at(other) && **other != me).copied();
                self.later(match found {
                    _ if at(&peer) => Do::Dial { from: me, to: peer, bootstrap: None },
                    Some(found) => Do::WrongPeer { from: me, expected: peer, found, addresses },
                    None => Do::Input(me, Box::new(Input::DialFailed { peer, unreachable: true })),
                });
            }
            Output::DialBootstrap(index) => {
                let to = self.order.first().copied().unwrap_or(me);
                self.dials.push((me, to));
                self.later(Do::Dial { from: me, to, bootstrap: Some(index) });
            }
            Output::CloseLink { peer, .. } => self.unlink(me, peer),
            Output::Open { track, parent, ticket, .. } => {
                self.streams.insert((parent, me, ticket), (track.clone(), false));
                self.later(Do::Input(
                    parent,
                    Box::new(Input::Tree(track, banyan_tree::Input::ChildOpened { peer: me, ticket })),
                ));
            }
            Output::Close { track, parent, ticket, .. } => {
                if self.streams.remove(&(parent, me, ticket)).is_some() {
                    self.later(Do::Input(
                        parent,
                        Box::new(Input::Tree(track, banyan_tree::Input::ChildClosed { peer: me, ticket })),
                    ));
                }
            }
            Output::Serve { track, child, ticket } => {
                if let Some((_, open)) = self.streams.get_mut(&(me, child, ticket)) {
                    *open = true;
                    self.later(Do::Input(
                        child,
                        Box::new(Input::Tree(track, banyan_tree::Input::ParentOpened { peer: me, ticket })),
                    ));
                }
            }
            Output::Drop { track, child, ticket } => {
                if self.streams.remove(&(me, child, ticket)).is_some() {
                    self.later(Do::Input(
                        child,
                        Box::new(Input::Tree(track, banyan_tree::Input::ParentClosed { peer: me, ticket })),
                    ));
                }
            }
            Output::PersistIncarnation(_) | Output::StreamsWanted { .. } | Output::Defer { .. } => {}
            Output::Event(event) => self.events.push((me, event)),
            Output::Left => drop(self.left.insert(me)),
        }
    }

    fn dial(&mut self, from: PeerId, to: PeerId, bootstrap: Option<usize>) {
        let reachable = self.nodes.contains_key(&to) && !self.cut.contains(&to) && !self.cut.contains(&from);
        if from == to || !reachable {
            self.input(
                from,
                match bootstrap {
                    Some(index) => Input::BootstrapFailed { index, to_self: from == to },
                    None => Input::DialFailed { peer: to, unreachable: true },
                },
            );
        } else if self.links.insert(pair(from, to)) {
            self.input(from, Input::LinkUp { peer: to, dialer: true, bootstrap });
            self.input(to, Input::LinkUp { peer: from, dialer: false, bootstrap: None });
        }
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        let mut turns = (self.now, 0);
        loop {
            turns = if turns.0 == self.now { (self.now, turns.1 + 1) } else { (self.now, 0) };
            assert!(turns.1 < 100_000, "a machine wants to be woken again and again");
            let timer = self.nodes.values().filter_map(Mesh::poll_timeout).min();
            let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
            let Some(next) = timer.into_iter().chain(queued).min().filter(|at| *at <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(next);
            if queued == Some(next) {
                match self.queue.pop_first().expect("there is one").1 {
                    Do::Input(peer, input) => self.input(peer, *input),
                    Do::Dial { from, to, bootstrap } => self.dial(from, to, bootstrap),
                    Do::WrongPeer { from, expected, found, addresses } => {
                        self.input(from, Input::DialFailed { peer: expected, unreachable: false });
                        if let Some(mesh) = self.nodes.get_mut(&from) {
                            mesh.handle_wrong_peer(self.now, found, addresses);
                        }
                        self.collect();
                    }
                }
            } else {
                let now = self.now;
                for mesh in self.nodes.values_mut().filter(|mesh| mesh.poll_timeout().is_some_and(|at| at <= now)) {
                    mesh.handle_timeout(now);
                }
                self.collect();
            }
            for mesh in self.nodes.values() {
                assert!(mesh.slots().used() <= mesh.slots().capacity(), "a slot too many");
            }
        }
    }

    pub(super) fn publish_and_subscribe(&mut self, origin: usize) {
        let now = self.now;
        self.mesh(origin).publish(now, &track(), LIVE).expect("publishes");
        for index in (0..self.order.len()).filter(|index| *index != origin) {
            self.mesh(index).subscribe(now, &track()).expect("subscribes");
        }
        self.collect();
    }

    /// Runs for `time`, while node 0 publishes an unpaced track and node 1 takes `rate` bytes a second of it.
    pub(super) fn run_unpaced(&mut self, time: Duration, rate: u64) {
        let bytes = (rate as f64 * SAMPLE_EVERY.as_secs_f64()) as u64;
        let end = self.now + time;
        while self.now < end {
            self.run(SAMPLE_EVERY);
            let flows = vec![Flow { child: self.order[1], bytes, behind: Duration::ZERO, reach: None }];
            let carried = TrackTraffic { track: track(), arrived: bytes, held: SAMPLE_EVERY, flows };
            self.input(self.order[0], Input::Traffic(Traffic { tracks: vec![carried], packages: 0 }));
        }
    }

    fn attached(&self) -> usize {
        let depth = |mesh: &&Mesh| mesh.tree(&track()).and_then(|tree| tree.entry()?.depth).is_some();
        self.nodes.values().filter(depth).count()
    }

    fn parent(&mut self, index: usize) -> Option<usize> {
        let parent = self.mesh(index).tree(&track())?.parent()?;
        self.order.iter().position(|peer| *peer == parent)
    }

    fn children(&mut self, parent: usize) -> Vec<usize> {
        (0..self.order.len()).filter(|index| *index != parent && self.parent(*index) == Some(parent)).collect()
    }

    /// A node that feeds somebody and is not the origin.
    fn relay(&self, origin: usize) -> usize {
        let relays = |peer: &PeerId| {
            let tree = self.nodes.get(peer).and_then(|mesh| mesh.tree(&track()));
            tree.is_some_and(|tree| tree.children().next().is_some())
        };
        let found = (0..self.order.len()).find(|index| *index != origin && relays(&self.order[*index]));
        found.expect("somebody relays")
    }
}

fn narrow(config: &mut Config) {
    config.capacity = Some(2);
}

#[test]
fn everyone_learns_everyone_from_one_bootstrap_and_links_stay_few() {
    let mut world = World::new(30, |_| {});
    world.run(Duration::from_secs(60));
    for mesh in world.nodes.values() {
        assert_eq!(mesh.table().live_len(), 30);
    }
    // Each keeps about six; the bootstrap node, whom all dialled, is let off.
    let most = world.nodes.values().map(|mesh| mesh.links().len()).max();
    assert!(most < Some(25), "{most:?} links");
    assert!(world.dials.iter().all(|(from, to)| from != to || *from == world.order[0]), "nobody dials itself");
}

#[test]
fn a_bootstrap_node_is_soon_let_off_by_those_who_joined_and_then_only_visited() {
    let mut world = World::new(60, |_| {});
    world.run(Duration::from_secs(15));
    let links = |world: &World| world.nodes[&world.order[0]].links().len();
    assert!(links(&world) <= 30, "{} links", links(&world));
    // Nobody comes back for good, but everybody looks in.
    world.dials.clear();
    for _ in 0..60 {
        world.run(Duration::from_secs(4));
        assert!(links(&world) <= 30, "{} links", links(&world));
    }
    let visitors: BTreeSet<_> =
        world.dials.iter().filter(|(_, to)| *to == world.order[0]).map(|(from, _)| from).collect();
    assert!(visitors.len() > 30, "{} visitors", visitors.len());
}

#[test]
fn a_bootstrap_node_is_not_visited_by_those_that_it_feeds() {
    // The largest mesh in which all followers ask the origin first.
    let mut world = World::new(super::rows::budget::ENTRIES_MAX, |_| {});
    world.run(Duration::from_secs(15));
    world.publish_and_subscribe(0);
    world.run(Duration::from_secs(2));
    let origin = world.order[0];
    let children: Vec<PeerId> =
        world.mesh(0).tree(&track()).expect("it publishes").children().map(|(peer, _)| peer).collect();
    assert!(children.len() > 20, "{} children", children.len());
    world.dials.clear();
    world.run(Duration::from_secs(100));
    assert!(!world.dials.iter().any(|(from, to)| *to == origin && children.contains(from)));
}

#[test]
fn no_supplementary_links_when_they_are_switched_off() {
    let mut world = World::new(6, |config| config.max_links = 0);
    world.run(Duration::from_secs(30));
    for index in 1..6 {
        assert_eq!(world.mesh(index).links().len(), 1, "the bootstrap node only");
        assert_eq!(world.mesh(index).table().live_len(), 6);
    }
}

#[test]
fn a_dead_bootstrap_is_tried_for_ever_with_growing_pauses() {
    let mut world = World::new(2, |_| {});
    world.crash(0);
    world.run(Duration::from_secs(1));
    world.dials.clear();
    world.run(Duration::from_secs(600));
    let dials = world.dials.iter().filter(|(from, to)| *from == world.order[1] && *to == world.order[0]).count();
    // About every 22 s on average for the bootstrap address, every 2 s for the lost member until its
    // tombstone is gone.
    assert!((20..700).contains(&dials), "{dials} dials");
    world.start(0, 2, |_| {});
    world.run(Duration::from_secs(31));
    assert_eq!(world.mesh(1).links().len(), 1);
}

/// With one address and nobody else there is nothing better to do, but not as fast as it goes.
#[test]
fn a_bootstrap_node_that_has_no_room_is_asked_again_after_growing_pauses() {
    let mut world = World::new(8, |config| config.links_total_max = 2);
    world.run(Duration::from_secs(5));
    for index in 1..8 {
        let dials = world.dials.iter().filter(|(from, _)| *from == world.order[index]).count();
        assert!(dials < 50, "{dials} dials in 5 s");
    }
}

#[test]
fn the_mesh_outlives_its_bootstrap_node() {
    let mut world = World::new(8, narrow);
    world.run(Duration::from_secs(2));
    world.crash(0);
    world.run(Duration::from_secs(6));
    let now = world.now;
    world.mesh(3).publish(now, &track(), LIVE).expect("publishes");
    world.mesh(5).subscribe(now, &track()).expect("subscribes");
    world.collect();
    world.run(Duration::from_secs(2));
    assert_eq!(world.attached(), 2);
}

#[test]
fn a_crash_of_a_relay_is_repaired_at_once_and_the_subtree_stays() {
    let mut world = World::new(12, narrow);
    world.run(Duration::from_secs(1));
    world.publish_and_subscribe(1);
    world.run(Duration::from_secs(2));
    assert_eq!(world.attached(), 12);
    let relay = world.relay(1);
    let children = world.children(relay);
    world.crash(relay);
    world.run(Duration::from_millis(100));
    for child in children {
        assert!(world.parent(child).is_some_and(|parent| parent != relay));
    }
    assert_eq!(world.attached(), 11);
}

#[test]
fn a_silent_parent_of_a_fast_track_is_left_in_less_than_half_a_second() {
    let mut world = World::new(12, narrow);
    world.run(Duration::from_secs(1));
    world.publish_and_subscribe(1);
    world.run(Duration::from_secs(2));
    let relay = world.relay(1);
    let children = world.children(relay);
    for _ in 0..25 {
        world.run(Duration::from_millis(40));
        for child in &children {
            world.input(world.order[*child], Input::Heard { peer: world.order[relay], at: world.now, times: 1 });
        }
    }
    world.cut.insert(world.order[relay]);
    world.run(Duration::from_millis(450));
    for child in children {
        assert!(world.parent(child).is_some_and(|parent| parent != relay), "{child} still hangs on");
    }
    world.run(Duration::from_secs(6));
    let gone = world.order[relay];
    let others = world.nodes.iter().filter(|(peer, _)| **peer != gone);
    assert!({ others }.all(|(_, mesh)| mesh.table().live(&gone).is_none()), "everyone knows");
    world.heal();
    world.run(Duration::from_secs(10));
    assert_eq!(world.attached(), 12, "and it comes back");
}

#[test]
fn a_relay_that_stalls_is_left_but_neither_unlinked_nor_suspected() {
    let mut world = World::new(12, narrow);
    world.run(Duration::from_secs(1));
    world.publish_and_subscribe(1);
    world.run(Duration::from_secs(2));
    let relay = world.relay(1);
    let children = world.children(relay);
    world.events.clear();
    world.cut.insert(world.order[relay]);
    // The track is silent, which gives its parents two seconds.
    world.run(Duration::from_millis(2_100));
    for child in children {
        assert!(world.parent(child).is_some_and(|parent| parent != relay), "{child} still hangs on");
    }
    world.heal();
    world.run(Duration::from_secs(3));
    assert_eq!(world.attached(), 12);
    let accused = |event: &Event| {
        matches!(event, Event::LinkDown(_, "silent for too long" | "connection closed"))
            || matches!(event, Event::Gossip(banyan_gossip::Event::Suspected { .. }))
    };
    assert!(!world.events.iter().any(|(_, event)| accused(event)));
}

#[test]
fn pings_are_for_silence_and_now_and_then_for_the_round_trip_time() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(5));
    for mesh in world.nodes.values() {
        assert!(mesh.links().iter().all(|(peer, _)| banyan_tree::Links::rtt(mesh.links(), peer) == Some(2 * LATENCY)));
    }
    world.pings.clear();
    world.run(Duration::from_secs(60));
    let per_link = world.pings.len() / world.links.len();
    assert!((50..70).contains(&per_link), "{per_link} pings in a minute on an idle link");
    world.publish_and_subscribe(0);
    world.run(Duration::from_secs(1));
    world.pings.clear();
    world.run(Duration::from_secs(60));
    for child in 1..3 {
        let parent = world.parent(child).expect("attached");
        let link = pair(world.order[child], world.order[parent]);
        let pings = world.pings.iter().filter(|(from, to)| pair(*from, *to) == link).count();
        assert!((40..70).contains(&pings), "{pings} pings in a minute on the link of a silent track");
    }
    world.pings.clear();
    let (child, parent) = (world.order[1], world.order[0]);
    for _ in 0..600 {
        world.input(child, Input::Heard { peer: parent, at: world.now, times: 1 });
        world.run(Duration::from_millis(100));
    }
    let pings = world.pings.iter().filter(|ping| **ping == (child, parent)).count();
    assert!((1..5).contains(&pings), "{pings} pings in a minute to a parent whose objects come");
}

#[test]
fn leaving_hands_children_over_and_says_goodbye() {
    let mut world = World::new(10, narrow);
    world.run(Duration::from_secs(1));
    world.publish_and_subscribe(1);
    world.run(Duration::from_secs(2));
    let relay = world.relay(1);
    let (now, peer) = (world.now, world.order[relay]);
    world.mesh(relay).leave(now);
    world.collect();
    world.run(Duration::from_secs(3));
    assert!(world.left.contains(&peer));
    world.nodes.remove(&peer);
    assert_eq!(world.attached(), 9);
    let suspected = |event: &Event| matches!(event, Event::Gossip(banyan_gossip::Event::Suspected { .. }));
    assert!(!world.events.iter().any(|(_, event)| suspected(event)), "nobody is suspected");
}

#[test]
fn a_node_that_waits_for_its_children_to_go_sleeps_meanwhile() {
    let mut world = World::new(3, |config| config.capacity = Some(1));
    world.run(Duration::from_secs(1));
    world.publish_and_subscribe(1);
    world.run(Duration::from_secs(2));
    let relay = world.relay(1);
    let now = world.now;
    world.mesh(relay).leave(now);
    world.collect();
    for _ in 0..100 {
        world.run(Duration::from_millis(20));
        let (now, mesh) = (world.now, world.mesh(relay));
        assert!(mesh.poll_timeout().is_none_or(|at| at >= now), "it wants to be woken again and again");
    }
    assert!(world.left.contains(&world.order[relay]));
}

#[test]
fn of_two_origins_that_know_nothing_of_one_another_the_smaller_is_overtaken() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(1));
    let now = world.now;
    // Both at once: neither has heard of the other.
    let epochs = [1, 2].map(|index| world.mesh(index).publish(now, &track(), LIVE).expect("publishes"));
    assert_ne!(epochs[0], epochs[1]);
    assert!([1, 2].iter().all(|index| !world.mesh(*index).is_overtaken(&track())));
    world.collect();
    world.run(Duration::from_secs(1));
    let overtaken = [1, 2].map(|index| world.mesh(index).is_overtaken(&track()));
    assert_eq!(overtaken, [epochs[0] < epochs[1], epochs[0] > epochs[1]]);
}

#[test]
fn a_publication_that_has_ended_is_overtaken_by_one_that_ended_before_anybody_heard_of_it() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(1));
    for index in [1, 2] {
        let now = world.now;
        world.mesh(index).publish(now, &track(), LIVE).expect("publishes");
        world.mesh(index).end_publish(now, &track());
        world.collect();
        world.run(Duration::from_secs(1));
    }
    assert_eq!([1, 2].map(|index| world.mesh(index).is_overtaken(&track())), [true, false]);
}

/// Whoever was away would go on with the next one as if it were the same.
#[test]
fn no_two_publications_of_a_node_have_the_same_epoch() {
    let mut world = World::new(1, |_| {});
    let mut epochs = BTreeSet::new();
    for _ in 0..5 {
        let now = world.now;
        epochs.insert(world.mesh(0).publish(now, &track(), LIVE).expect("publishes"));
        world.mesh(0).end_publish(now, &track());
        world.mesh(0).unsubscribe(now, &track());
        world.collect();
        world.run(Duration::from_secs(1));
    }
    assert_eq!(epochs.len(), 5);
}

/// Subscribers follow the greater epoch, so a later publication with a lesser one would reach nobody.
#[test]
fn epochs_follow_the_wall_clock_however_long_a_start_has_taken_but_never_run_backwards() {
    let mut world = World::new(1, |_| {});
    let unix_time = Duration::from_secs(1_800_000_000);
    let mut epoch_at = |name: &str, unix_time: Duration| {
        world.run(Duration::from_secs(1));
        let (now, name) = (world.now, TrackName::new(name).expect("valid"));
        world.mesh(0).set_wall_clock(now, unix_time);
        Duration::from_micros(world.mesh(0).publish(now, &name, LIVE).expect("publishes"))
    };
    let first = epoch_at("a", unix_time);
    assert!((unix_time..unix_time + Duration::from_millis(1)).contains(&first), "{first:?}");
    assert!(epoch_at("b", Duration::ZERO) > first);
}

#[test]
fn a_track_that_is_published_elsewhere_or_one_too_many_is_refused() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(1));
    let now = world.now;
    world.mesh(1).publish(now, &track(), LIVE).expect("publishes");
    assert_eq!(world.mesh(1).publish(now, &track(), LIVE), Err(super::RequestError::AlreadyPublished));
    world.collect();
    world.run(Duration::from_secs(1));
    let (origin, now) = (world.order[1], world.now);
    assert_eq!(world.mesh(2).publish(now, &track(), LIVE), Err(super::RequestError::PublishedBy(origin)));
    let names = (0..2 * super::TRACKS_MAX).map(|index| TrackName::new(&format!("track-{index}")).expect("valid"));
    let taken = names.take_while(|name| world.mesh(2).subscribe(now, name).is_ok()).count();
    assert_eq!(taken, super::TRACKS_MAX);
}

#[test]
fn garbage_is_no_control_message() {
    for bytes in [&b""[..], b"\x00", b"\xa1ai\x01\x00", b"\xff\xff\xff", &[0x9f; 1000]] {
        assert!(Control::decode(bytes).is_err(), "{bytes:?}");
    }
    assert!(matches!(Control::decode(&Control::Ping(7).encode()), Ok(Control::Ping(7))));
}
