//! Trees of real tracks in virtual time, judged by their encoded gauges.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use proptest::prelude::*;

use super::{
    CLAIMS_MAX, Gauge, Pace,
    judge::{Member, judge},
    meter::LagMeter,
    timeline::Timeline,
    watch::{HoldupWatch, Reminders},
};
use crate::{
    mesh::{Answers, Statement},
    relay::{
        Frame, Mode, Start, Track, TrackConfig,
        ring::Position,
        track::{Read, ReaderId, ReaderKind},
    },
    views::{
        lag::{Lag, LagState, MemberLag},
        peers::PeerName,
    },
};

const TICK: Duration = Duration::from_millis(50);
/// The size of an object, and the number of objects that the source offers in each tick.
const OBJECT_BYTES: usize = 8_000;
const OFFERED: usize = 10;
/// A chain of four nodes, and a leaf beside it.
const TREE: [usize; 4] = [0, 1, 2, 0];

struct Node {
    track: Track,
    meter: LagMeter,
    /// The parent, and this node's reader there.
    parent: Option<(usize, ReaderId)>,
    /// The objects that the link from the parent carries in each tick.
    link: usize,
    /// Each subscriber, with the objects that it consumes in each tick.
    subscribers: Vec<(ReaderId, usize)>,
    /// Whether the node answers an inquiry.
    answers: bool,
}

struct Tree {
    now: Instant,
    nodes: Vec<Node>,
    offered: usize,
    blocked: Duration,
    watch: HoldupWatch,
    inquiries: usize,
}

fn peer(node: usize) -> PeerId {
    PeerId::from_key_bytes([node as u8; 32])
}

fn name(node: usize) -> PeerName {
    PeerName { peer_id: peer(node).to_string(), label: Some(format!("n{node}")) }
}

/// The statement with `gauge`, as its receiver decodes it.
fn sent(gauge: Gauge) -> Statement {
    let mut bytes = Vec::new();
    let statement = Statement { gauge: Some(Box::new(gauge)), ..Statement::default() };
    ciborium::into_writer(&statement, &mut bytes).expect("it is written");
    ciborium::from_reader(&bytes[..]).expect("it is read")
}

impl Tree {
    /// Node 0 publishes, and node `n + 1` is a child of `parents[n]` with one fast subscriber.
    fn new(mode: Mode, window_objects: usize, parents: &[usize]) -> Self {
        let config = TrackConfig { window_bytes: window_objects * OBJECT_BYTES, ..TrackConfig::default() };
        let node = |track, parent| Node {
            track,
            meter: LagMeter::default(),
            parent,
            link: usize::MAX,
            subscribers: Vec::new(),
            answers: true,
        };
        // Leave room for the timeline on a machine that has just booted.
        let now = Instant::now() + Duration::from_secs(100);
        let nodes = vec![node(Track::new_origin(config, mode), None)];
        let mut tree =
            Self { now, nodes, offered: OFFERED, blocked: Duration::ZERO, watch: HoldupWatch::default(), inquiries: 0 };
        tree.nodes[0].track.set_path(false, 0);
        for (child, &parent) in (1..).zip(parents) {
            let (reader, _) = tree.nodes[parent].track.open_reader(now, ReaderKind::Child, Start::Id(0));
            tree.nodes[parent].track.set_owner(reader, (peer(child), 1));
            tree.nodes.push(node(Track::new(config, mode, 0), Some((parent, reader))));
            tree.subscribe(child, usize::MAX);
        }
        tree
    }

    fn flowing(mode: Mode) -> Self {
        let mut tree = Self::new(mode, 100, &TREE);
        tree.run(2);
        tree
    }

    fn subscribe(&mut self, node: usize, pace: usize) {
        let (reader, _) = self.nodes[node].track.open_reader(self.now, ReaderKind::Local, Start::Latest);
        self.nodes[node].subscribers.push((reader, pace));
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 20 {
            self.now += TICK;
            self.publish();
            (0..self.nodes.len()).for_each(|node| self.receive(node));
            (0..self.nodes.len()).rev().for_each(|node| self.acknowledge(node));
            self.watch.sample(self.now, &self.nodes[0].track, self.blocked);
            if self.watch.poll_inquiry(self.now, self.nodes.len()) {
                self.inquiries += 1;
                self.watch.handle_result(self.now, &self.lag());
            }
        }
    }

    fn publish(&mut self) {
        for _ in 0..self.offered {
            if !self.nodes[0].track.may_publish(OBJECT_BYTES) {
                self.blocked += TICK;
                return;
            }
            self.nodes[0].track.publish(self.now, &[0; OBJECT_BYTES]);
        }
    }

    fn receive(&mut self, node: usize) {
        let Some((parent, reader)) = self.nodes[node].parent else { return };
        for _ in 0..self.nodes[node].link {
            let Read::Frame(Frame::Chunk(chunk)) = self.nodes[parent].track.read(reader) else { return };
            self.nodes[node].track.push(self.now, 1, Position { id: chunk.id, chunk: 0 }, chunk);
        }
    }

    fn acknowledge(&mut self, node: usize) {
        let Node { track, subscribers, meter, parent, .. } = &mut self.nodes[node];
        for &(reader, pace) in &*subscribers {
            for _ in 0..pace {
                let Read::Frame(Frame::Chunk(chunk)) = track.read(reader) else { break };
                track.ack(self.now, reader, chunk.end());
            }
        }
        track.handle_timeout(self.now);
        meter.sample(self.now, track);
        let acked = if track.mode() == Mode::Live { track.newest() } else { track.acked() };
        if let Some((parent, reader)) = *parent {
            self.nodes[parent].track.ack(self.now, reader, acked);
            let stable = self.nodes[0].track.stable();
            self.nodes[node].track.set_stable(stable);
        }
    }

    fn statement(&self, node: usize) -> Option<Statement> {
        let Node { track, meter, answers, .. } = &self.nodes[node];
        let gauge = meter.gauge(self.now, track, node == 0 && self.watch.publisher_waits());
        answers.then(|| sent(gauge))
    }

    fn places(&self) -> BTreeMap<PeerId, Member> {
        let place = |(index, node): (usize, &Node)| {
            let parent = node.parent.map(|(parent, _)| peer(parent));
            (peer(index), Member { name: name(index), parent })
        };
        self.nodes.iter().enumerate().map(place).collect()
    }

    fn lag(&self) -> Lag {
        let statements = (0..self.nodes.len()).filter_map(|node| Some((peer(node), self.statement(node)?))).collect();
        judge(Some(peer(0)), &self.places(), &Answers { statements, is_refused: false })
    }

    fn member(&self, node: usize) -> MemberLag {
        self.lag().of(&peer(node).to_string()).expect("it is in the tree").clone()
    }

    /// The members that the origin has found by itself.
    fn holders(&self) -> Vec<&str> {
        self.watch.holders().iter().map(MemberLag::name).collect()
    }
}

#[test]
fn in_any_tree_the_one_stuck_or_slow_subscriber_is_named_and_no_relay_above_it() {
    for seed in banyan_testkit::seeds(0..24) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let parents: Vec<usize> = (1..rng.usize(2..9)).map(|child| rng.usize(child / 2..child)).collect();
        let mut tree = Tree::new(Mode::Reliable, rng.usize(16..200), &parents);
        let (culprit, pace) = (rng.usize(..tree.nodes.len()), rng.usize(..3));
        tree.run(1);
        tree.subscribe(culprit, pace);
        tree.run(9);
        assert_eq!(tree.holders(), [format!("n{culprit}")], "seed {seed}");
        let expected = if pace == 0 { LagState::Stalled } else { LagState::Slow };
        assert_eq!(tree.member(culprit).state, expected, "seed {seed}");
        let mut others = (0..tree.nodes.len()).filter(|node| *node != culprit);
        assert!(others.all(|node| tree.member(node).summary().as_deref() == Some("up to date")), "seed {seed}");

        tree.nodes[culprit].subscribers.last_mut().expect("it was added").1 = usize::MAX;
        tree.run(3);
        assert!(tree.holders().is_empty() && !tree.lag().publisher_waits, "seed {seed}");
    }
}

#[test]
fn lag_is_told_in_objects_and_in_time_and_counts_the_subscribers() {
    let mut tree = Tree::flowing(Mode::Reliable);
    tree.subscribe(3, 0);
    tree.run(8);
    let objects = tree.nodes[0].track.newest() - tree.nodes[0].track.stable();
    let expected = format!("n3 holds up t: 1 of 2 subscribers has stopped reading; {objects} objects, 8.0 s behind");
    assert_eq!(tree.member(3).sentence("t"), expected);
    tree.run(25);
    let summary = tree.member(3).summary().expect("it does not keep up");
    assert!(summary.starts_with("1 of 2 subscribers was cut off"), "{summary}");
    assert!(tree.member(3).behind_objects >= Some(objects), "a subscriber that was cut off is still behind");
    assert!(tree.holders().is_empty());
}

#[test]
fn nobody_is_behind_on_an_idle_track_nor_blamed_for_the_first_object_after_it() {
    let mut tree = Tree::flowing(Mode::Reliable);
    tree.offered = 0;
    tree.run(100);
    assert!(tree.lag().members.iter().all(|member| member.summary().as_deref() == Some("up to date")));
    tree.nodes[0].track.publish(tree.now, b"news");
    let member = tree.member(3);
    assert_eq!((member.state, member.behind_objects), (LagState::Current, Some(1)));
    assert!(member.behind_ms < Some(250), "{member:?}");
    assert_eq!(tree.inquiries, 0);
}

#[test]
fn a_publisher_that_waits_for_links_blames_nobody_and_asks_seldom() {
    let mut tree = Tree::new(Mode::Reliable, 100, &TREE);
    tree.nodes[2].link = 1;
    for _ in 0..40 {
        tree.run(1);
        assert_eq!(tree.lag().holders().count(), 0);
    }
    let member = tree.member(3);
    assert!(tree.lag().publisher_waits && member.state == LagState::Late, "{member:?}");
    assert!((4_000..6_000).contains(&member.behind_ms.expect("it is known")), "100 objects take 5 s: {member:?}");
    assert!((1..=6).contains(&tree.inquiries), "{}", tree.inquiries);

    tree.nodes[4].subscribers[0].1 = 0;
    tree.run(11);
    assert_eq!(tree.holders(), ["n4"]);
}

#[test]
fn an_age_beyond_the_last_step_is_taken_from_the_oldest_object() {
    let seconds = Duration::from_secs;
    let timeline = Timeline { steps: vec![200, 190, 180], oldest: 100, oldest_age: seconds(9) };
    let ages = [200, 140, 100, 99].map(|id| timeline.age_of(id, 200, Duration::ZERO).as_millis() / 100);
    assert_eq!(ages, [0, 49, 89, 90]);
    assert_eq!(timeline.age_of(99, 200, seconds(20)), seconds(20));
}

#[test]
fn a_fast_subscriber_is_named_only_if_it_keeps_another_waiting() {
    for (parents, holders) in [(&[0][..], &[][..]), (&[0, 0], &["n1"])] {
        let mut tree = Tree::new(Mode::Reliable, 200, parents);
        tree.offered = 200;
        tree.nodes[1].subscribers[0].1 = 80;
        tree.run(8);
        assert!(tree.lag().publisher_waits);
        assert_eq!(tree.holders(), holders);
    }
}

#[test]
fn of_a_subtree_that_gets_nothing_the_top_is_named() {
    for mode in [Mode::Reliable, Mode::Live] {
        let mut tree = Tree::flowing(mode);
        tree.nodes[2].link = 0;
        tree.run(6);
        let states = [1, 2, 3].map(|node| tree.member(node).state);
        assert_eq!(states, [LagState::Current, LagState::Starved, LagState::Starved]);
        assert_eq!(tree.member(2).behind_ms, Some(6_000));
        assert_eq!(tree.holders(), if mode == Mode::Reliable { &["n2"][..] } else { &[] });
    }
}

#[test]
fn a_frozen_node_is_named_by_the_claim_at_its_parent() {
    let mut tree = Tree::flowing(Mode::Reliable);
    tree.nodes[2].link = 0;
    tree.nodes[2].answers = false;
    tree.run(6);
    assert_eq!((tree.holders(), tree.member(2).state), (vec!["n2"], LagState::Silent));
}

#[test]
fn a_stalled_subscriber_of_a_live_track_is_shown_and_holds_up_nobody() {
    let mut tree = Tree::flowing(Mode::Live);
    tree.nodes[3].subscribers[0].1 = 0;
    tree.run(20);
    let member = tree.member(3);
    assert_eq!(member.sentence("t"), "n3 on t: a subscriber has stopped reading; 4000 objects, 20.0 s behind");
    assert_eq!(tree.inquiries, 0);
}

#[test]
fn a_subscriber_without_a_claim_is_behind_and_holds_up_nobody() {
    let mut tree = Tree::flowing(Mode::Reliable);
    tree.subscribe(1, 0);
    let (reader, _) = tree.nodes[1].subscribers[1];
    tree.nodes[1].track.set_lapsed(reader, true);
    tree.nodes[4].subscribers[0].1 = 0;
    tree.run(8);
    assert_eq!(tree.holders(), ["n4"]);
    assert!(tree.member(1).behind_objects > Some(0));
}

#[test]
fn the_end_of_a_short_publication_is_held_up_too() {
    let mut tree = Tree::new(Mode::Reliable, 100, &[]);
    tree.offered = 0;
    tree.subscribe(0, 0);
    for _ in 0..4 {
        tree.nodes[0].track.publish(tree.now, b"small objects form one run");
        tree.run(1);
    }
    assert_eq!((tree.member(0).behind_ms, tree.member(0).holds_up), (Some(4_000), false));
    tree.nodes[0].track.finish();
    tree.run(6);
    assert_eq!(tree.holders(), ["n0"]);
}

#[test]
fn a_member_is_named_once_a_minute() {
    let (mut reminders, start) = (Reminders::default(), Instant::now());
    let mut is_due =
        |node, seconds| reminders.is_due(start + Duration::from_secs(seconds), &MemberLag::unknown(name(node)));
    assert_eq!([is_due(1, 0), is_due(1, 59), is_due(2, 59), is_due(1, 60)], [true, false, true, true]);
    assert_eq!((3..200).filter(|node| is_due(*node, 60)).count(), 62);
}

#[test]
fn the_fullest_gauge_fits_a_statement() {
    let mut tree = Tree::new(Mode::Reliable, 100, &[0; 20]);
    tree.run(1);
    let gauge = tree.nodes[0].meter.gauge(tree.now, &tree.nodes[0].track, true);
    assert_eq!(gauge.claims.len(), CLAIMS_MAX);
    let mut statement = sent(gauge.clone());
    assert!(statement.is_bounded());
    assert_eq!(statement.gauge.as_deref(), Some(&gauge));
    statement.gauge.as_mut().expect("it was sent").claims.push((0, peer(1)));
    assert!(!statement.is_bounded());
}

/// A gauge of arbitrary `figures`.
fn gauge_of(figures: Vec<u64>) -> Gauge {
    let mut figures = figures.into_iter();
    let mut next = || figures.next().expect("there are enough");
    Gauge {
        received: next(),
        silence: Duration::from_millis(next()),
        consumed: next(),
        backlog_age: Duration::from_millis(next()),
        earlier: next(),
        missed: next(),
        stable: next().checked_sub(1),
        publisher_waits: next() > 0,
        subscribers: next(),
        catches_up: next() > 0,
        pace: [Pace::KeepsUp, Pace::CutOff, Pace::Busy, Pace::Slow, Pace::Stalled][(next() % 5) as usize],
        at_pace: next(),
        claimed: next(),
        timeline: Timeline {
            steps: (0..7).map(|_| next()).collect(),
            oldest: next(),
            oldest_age: Duration::from_millis(next()),
        },
        claims: (0..CLAIMS_MAX).map(|child| (next(), peer(child))).collect(),
    }
}

proptest! {
    #[test]
    fn any_figures_and_any_parents_are_judged_without_a_panic(
        nodes in prop::collection::vec((0..5_usize, prop::collection::vec(prop_oneof![0..6_u64, any::<u64>(), Just(u64::MAX)], 27)), 1..5),
    ) {
        let mut places = BTreeMap::new();
        let mut answers = Answers::default();
        for (node, (parent, figures)) in nodes.into_iter().enumerate() {
            places.insert(peer(node), Member { name: name(node), parent: Some(peer(parent)) });
            answers.statements.insert(peer(node), sent(gauge_of(figures)));
        }
        prop_assert_eq!(judge(Some(peer(0)), &places, &answers).members.len(), places.len());
    }
}
