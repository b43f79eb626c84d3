//! Inquiries for receipts, and the origin's list of receivers.

use std::{collections::BTreeMap, time::Duration};

use banyan_testkit::fresh_seeds;

use super::{LIVE, World, take_census_requests, track};
use crate::{
    mesh::{
        Answers, Goal, Input, Inquiry, Output, Receipt, SUBJECTS_MAX, Statement, Subject, Tally,
        census::{BUSY_MESH, INQUIRIES_MAX, Query},
        rows::budget::ENTRIES_MAX,
    },
    views::delivery::ReceiverState,
};

const OBJECTS: u64 = 10;

fn subject(epoch: Option<u64>) -> Subject {
    Subject { track: track(), epoch, objects: OBJECTS, ended_ms: epoch.map(|_| 0), follows_up: true }
}

impl World {
    /// One round of node 0.
    fn canvass(&mut self, tally: &mut Tally, subject: &Subject) {
        let now = self.now;
        self.mesh(0).inquire(now, Inquiry::Receipts(vec![subject.clone()]), Statement::default());
        self.collect();
        self.run(Duration::from_millis(1_600));
        let (now, mesh) = (self.now, self.mesh(0));
        let (_, answers) = mesh.poll_statements().expect("an inquiry ends in time");
        tally.update(now, mesh, (0, subject), &answers);
    }

    fn state(&mut self, node: usize, open: bool, consumed: u64) {
        let receipts = BTreeMap::from([(
            0,
            Receipt { open, late: false, consumed: Some(consumed), held: !open, progress: consumed },
        )]);
        self.statements.insert(self.order[node], Statement { receipts, ..Statement::default() });
    }
}

#[test]
fn the_origin_names_the_fate_of_every_receiver_in_small_meshes_and_in_crowds() {
    for (seed, nodes) in fresh_seeds(2).map(|seed| (seed, [12, ENTRIES_MAX + 12][seed as usize % 2])) {
        let (mut rng, mut world) = (fastrand::Rng::with_seed(seed), World::seeded(seed, nodes, |_| {}));
        world.run(Duration::from_secs(10));
        let (now, receivers): (_, Vec<usize>) = (world.now, (1..nodes).filter(|_| rng.u8(..4) > 0).collect());
        for node in &receivers {
            world.mesh(*node).subscribe(now, &track()).expect("subscribes");
            world.state(*node, true, 0);
        }
        let mut tally = Tally::new(now);
        world.canvass(&mut tally, &subject(None));
        assert_eq!(tally.keep_waiting(), receivers.len(), "seed {seed}");

        let now = world.now;
        let epoch = world.mesh(0).publish(now, &track(), LIVE).expect("publishes");
        let mut expected = BTreeMap::new();
        for node in receivers {
            let peer = world.order[node];
            let (fate, ()) = match rng.u8(..8) {
                0 => (ReceiverState::Gone, world.crash(node)),
                1 => (ReceiverState::Incomplete, world.state(node, false, rng.u64(..OBJECTS))),
                2 => (ReceiverState::Incomplete, drop(world.statements.remove(&peer))),
                3 => (ReceiverState::Stalled, world.state(node, true, rng.u64(..=OBJECTS))),
                _ => (ReceiverState::Complete, world.state(node, false, OBJECTS)),
            };
            expected.insert(peer.to_string(), fate);
        }
        world.run(Duration::from_secs(20));
        world.canvass(&mut tally, &subject(Some(epoch)));
        let found: BTreeMap<_, _> = tally.delivery().receivers.into_iter().map(|it| (it.peer_id, it.state)).collect();
        assert_eq!(found, expected, "seed {seed}");
        let has_stalled = expected.values().any(|fate| *fate == ReceiverState::Stalled);
        assert_eq!(tally.is_settled(Goal::Consumed), !has_stalled, "seed {seed}");
    }
}

#[test]
fn a_publication_has_lost_to_a_rival_only_if_both_ran_together_and_a_subscriber_was_diverted() {
    let mut world = World::new(3, |_| {});
    world.run(Duration::from_secs(10));
    let (now, peers) = (world.now, world.order.clone());
    let begun = now.checked_sub(Duration::from_millis(100)).expect("the world has run");
    // Who ended a publication how long ago, and how long ago a subscriber was diverted.
    for (origin, ended, diverted, has_lost) in [
        (1, 50, Some(40), true),
        (1, 150, Some(40), false),
        (1, 50, None, false),
        (1, 50, Some(150), false),
        (0, 50, Some(40), false),
    ] {
        let rival = Statement { rival_ended_ms: [(0, ended)].into(), ..Statement::default() };
        let reader =
            Statement { diverted_ms: diverted.map(|ms| (0, ms)).into_iter().collect(), ..Statement::default() };
        let mut tally = Tally::new(now);
        let answers = Answers { statements: [(peers[origin], rival), (peers[2], reader)].into(), is_refused: false };
        tally.update(now, world.mesh(0), (0, &subject(Some(2))), &answers);
        assert_eq!(tally.has_lost_to_rival(begun), has_lost, "{origin} {ended} {diverted:?}");
    }
}

#[test]
fn an_inquiry_does_not_overtake_the_row_that_ends_its_publication() {
    let mut world = World::new(2, |_| {});
    world.run(Duration::from_secs(10));
    let (now, origin) = (world.now, world.order[0]);
    let mesh = world.mesh(0);
    let epoch = mesh.publish(now, &track(), LIVE).expect("publishes");
    mesh.end_publish(now, &track());
    mesh.inquire(now, Inquiry::Receipts(vec![subject(Some(epoch))]), Statement::default());
    while let Some(output) = world.mesh(0).poll_output() {
        if let Output::Send { message, .. } = output {
            world.mesh(1).handle_input(now, Input::Message { from: origin, message });
        }
    }
    let peer = world.mesh(1);
    assert_eq!((peer.latest_epoch(&track()), peer.other_origin(&track())), (Some(epoch), None));
}

#[test]
fn inquiries_are_bounded_and_leave_room_for_other_censuses() {
    for (nodes, limit) in [(3, 8 * INQUIRIES_MAX), (BUSY_MESH, INQUIRIES_MAX)] {
        let mut world = World::new(nodes, |_| {});
        world.run(Duration::from_secs(10));
        let now = world.now;
        let mesh = world.mesh(1);
        let from = *mesh.links().iter().next().expect("a link").0;
        let mut is_passed_on = |id: usize, query: Query| {
            mesh.handle_census(now, from, id as u64, query, Statement::default());
            take_census_requests(mesh) > 0
        };
        let receipts = |subjects| Query::Inquiry(Inquiry::Receipts(vec![subject(None); subjects]));
        assert!(!is_passed_on(0, receipts(SUBJECTS_MAX + 1)));
        assert_eq!((0..=limit).filter(|id| is_passed_on(*id, receipts(SUBJECTS_MAX))).count(), limit);
        assert!(is_passed_on(limit, Query::Tracks));
    }
}

#[test]
fn a_tally_is_unsettled_while_any_node_refuses_the_inquiry() {
    for busy in 0..3 {
        let mut world = World::new(3, |_| {});
        world.run(Duration::from_secs(10));
        let now = world.now;
        let mesh = world.mesh(busy);
        // Only the busy node hears of these.
        for _ in 0..8 * INQUIRIES_MAX {
            mesh.inquire(now, Inquiry::Newest(vec![track()]), Statement::default());
        }
        take_census_requests(mesh);
        let mut tally = Tally::new(now);
        let id = world.mesh(0).inquire(now, Inquiry::Receipts(vec![subject(Some(1))]), Statement::default());
        world.collect();
        world.run(Duration::from_secs(4));
        let (now, mesh) = (world.now, world.mesh(0));
        let results: BTreeMap<_, _> = std::iter::from_fn(|| mesh.poll_statements()).collect();
        tally.update(now, mesh, (0, &subject(Some(1))), &results[&id]);
        assert!(!tally.is_settled(Goal::Begun), "node {busy} has refused");
        world.canvass(&mut tally, &subject(Some(1)));
        assert!(tally.is_settled(Goal::Begun), "node {busy} has room again");
    }
}
