//! Whom the origin of a reliable track waits for.

use std::time::Duration;

use super::{World, track};
use crate::{
    mesh::{Input, OrphanWatch},
    relay::{
        Mode, Start, Track, TrackConfig,
        track::{Read, ReaderKind},
    },
};

const STEP: Duration = Duration::from_millis(100);

/// Node 0 publishes as fast as it goes, and two others follow.
struct Origin {
    world: World,
    orphan_watch: OrphanWatch,
    track: Track,
}

impl Origin {
    fn new(root_slots: u16) -> Self {
        let mut world = World::new(3, |config| config.tree.root_slots = root_slots);
        world.run(Duration::from_secs(5));
        world.publish_and_subscribe(0);
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
        track.set_at_full_speed(true);
        Self { world, orphan_watch: OrphanWatch::default(), track }
    }

    /// A chain whose relay has died, and whose origin has no place for the orphan. Also returns who that is.
    fn with_orphan() -> (Self, usize) {
        let mut origin = Self::new(1);
        assert!(origin.goes_on_after(30));
        let relay = origin.world.relay(0);
        origin.world.crash(relay);
        origin.world.input(origin.world.order[0], Input::LinkDown { peer: origin.world.order[relay] });
        origin.set_capacity(0);
        assert!(!origin.goes_on_after(30));
        (origin, 3 - relay)
    }

    fn set_capacity(&mut self, slots: u16) {
        let now = self.world.now;
        self.world.mesh(0).set_capacity(now, slots);
        self.world.collect();
    }

    /// Whether an object can be published after so many steps, and becomes stable.
    fn goes_on_after(&mut self, steps: usize) -> bool {
        for _ in 0..steps {
            self.world.run(STEP);
            let (now, mesh) = (self.world.now, self.world.mesh(0));
            let epoch = mesh.tree(&track()).and_then(|tree| tree.source()).expect("it publishes").epoch;
            self.orphan_watch.update(now, mesh, &track(), epoch, &mut self.track);
        }
        self.track.may_publish(1) && self.track.publish(self.world.now, b"a") < self.track.stable()
    }
}

#[test]
fn the_origin_waits_for_an_orphan_until_it_has_a_place() {
    let (mut origin, _) = Origin::with_orphan();
    origin.set_capacity(1);
    assert!(origin.goes_on_after(10));
}

#[test]
fn the_origin_does_not_wait_for_an_orphan_that_has_died() {
    let (mut origin, orphan) = Origin::with_orphan();
    origin.world.crash(orphan);
    assert!(origin.goes_on_after(60));
}

#[test]
fn the_origin_waits_for_an_orphan_for_ten_seconds_at_most() {
    let (mut origin, _) = Origin::with_orphan();
    assert!(!origin.goes_on_after(65));
    assert!(origin.goes_on_after(10));
}

#[test]
fn followers_that_never_get_a_place_hold_up_only_the_beginning() {
    let mut origin = Origin::new(0);
    assert!(!origin.goes_on_after(15));
    assert!(origin.goes_on_after(6));
}

#[test]
fn a_claim_ends_early_if_the_table_shows_its_owner_under_another_parent() {
    for has_moved in [true, false] {
        let mut origin = Origin::new(1);
        origin.goes_on_after(30);
        let (now, relay) = (origin.world.now, origin.world.relay(0));
        let [lost, other] = [(); 2].map(|()| origin.track.open_reader(now, ReaderKind::Child, Start::Latest).0);
        origin.track.ack(now, other, u64::MAX);
        origin.track.set_owner(lost, (origin.world.order[if has_moved { 3 - relay } else { relay }], 1));
        origin.track.close_reader(now, lost, true);
        let mut is_released_after = |steps| {
            origin.goes_on_after(steps);
            while matches!(origin.track.read(other), Read::Frame(_)) {}
            origin.track.stable() == origin.track.newest()
        };
        assert!(!is_released_after(1), "the row may be older than the loss");
        assert_eq!(is_released_after(3), has_moved);
    }
}

#[test]
fn the_last_child_of_a_waiting_publisher_keeps_its_claim_however_it_leaves() {
    let mut origin = Origin::new(1);
    origin.goes_on_after(30);
    let now = origin.world.now;
    let (last, _) = origin.track.open_reader(now, ReaderKind::Child, Start::Latest);
    origin.track.close_reader(now, last, false);
    assert!(!origin.goes_on_after(5));
    origin.track.handle_timeout(now + TrackConfig::default().hold);
    assert!(origin.goes_on_after(0));
}
