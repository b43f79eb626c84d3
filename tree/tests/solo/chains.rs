//! Trees in which everybody feeds one child, so that there is only one free place.

use banyan_gossip::{Presence, Role, TrackEntry};
use banyan_tree::{ChildLimit, Config, Input, Load, Message, RefuseReason};

use crate::kit::{SOURCE, Solo, join, ms, peer};

fn load() -> Load {
    Load { child_limit: Some(ChildLimit::Everywhere(1)), ..Load::default() }
}

/// The child of peer 100.
fn in_chain() -> Solo {
    let mut solo = Solo::member(2, 8, Config::default());
    solo.message(peer(100), Message::Heartbeat { origin_age_ms: 0, load: Some(load()) });
    solo
}

#[test]
fn in_a_chain_an_orphan_takes_the_place_of_its_silent_parent() {
    let mut solo = in_chain();
    solo.take(peer(20));
    let orphan = |lost| Message::Join { request: 1, source: Some(SOURCE), height: 4, need: None, repair: true, lost };
    assert_eq!(solo.ask(peer(21), orphan(Some(peer(22)))), Err(RefuseReason::Full));
    assert!(solo.ask(peer(21), orphan(Some(peer(20)))).is_ok());
    assert_eq!(solo.tree.staying(), 1);
}

#[test]
fn a_displaced_relay_gets_its_place_back_if_the_orphan_is_too_slow() {
    let mut solo = in_chain();
    let (relay, orphan) = (peer(20), peer(21));
    solo.take(relay);
    let lost = Some(relay);
    let join = Message::Join { request: 1, source: Some(SOURCE), height: 0, need: None, repair: true, lost };
    let ticket = solo.ask(orphan, join).expect("its parent is silent");
    solo.input(Input::ChildOpened { peer: orphan, ticket });
    assert!(solo.tree.is_deferred(&relay));
    solo.input(Input::SlowChild { peer: orphan });
    assert!(solo.tree.is_deferred(&orphan) && !solo.tree.is_deferred(&relay));
}

#[test]
fn who_is_sent_on_asks_the_end_of_the_chain_first_and_waits_for_its_answer() {
    let mut solo = in_chain();
    for level in 1..=20 {
        let entry = TrackEntry {
            role: Role::Member,
            origin: Some(SOURCE.origin),
            epoch: SOURCE.epoch,
            depth: Some(1 + level),
            parent: Some(peer(99 + level)),
            children: u16::from(level < 20),
            free: u16::from(level == 20),
            volunteer: false,
        };
        solo.any_row(peer(100 + level), Presence::Alive, 4, Some(entry));
    }
    solo.message(peer(100), Message::Shed { try_instead: Vec::new() });
    solo.pass(ms(200));
    assert_eq!(solo.all_asked(), [peer(120)]);
}

#[test]
fn a_child_that_is_only_expected_neither_stays_nor_is_named() {
    let mut solo = Solo::origin(8, Config::default());
    solo.take(peer(20));
    solo.take(peer(21));
    solo.ask(peer(22), join(1)).expect("a free slot");
    solo.input(Input::Load(load()));
    assert!(solo.sent(peer(21), Message::Shed { try_instead: vec![peer(20)] }));
    assert_eq!((solo.tree.staying(), solo.tree.slots_held()), (1, 2));
}

#[test]
fn a_relay_without_an_estimate_follows_the_origin_into_a_chain_at_once() {
    for (full, own_uplink, staying) in [(true, None, 1), (false, None, 2), (true, Some(9_000_000), 2)] {
        let mut solo = Solo::member(2, 8, Config::default());
        solo.input(Input::Fit { children_max: u16::MAX, uplink: own_uplink });
        solo.take(peer(20));
        solo.take(peer(21));
        let load = Load { rate: 600_000, uplink: Some(1_000_000), full, ..Load::default() };
        solo.outputs.clear();
        solo.message(peer(100), Message::Heartbeat { origin_age_ms: 0, load: Some(load) });
        assert_eq!(solo.tree.staying(), staying);
        let passed = Load { uplink: own_uplink.or(load.uplink), ..load };
        assert!(
            solo.sent(peer(20), Message::Heartbeat { origin_age_ms: 0, load: Some(passed) }),
            "no heartbeat is awaited"
        );
    }
}

#[test]
fn a_site_that_is_narrow_outwards_sends_the_next_site_to_its_own_feeder() {
    for is_narrow in [false, true] {
        let mut solo = in_chain();
        solo.egress.extend(is_narrow.then_some((peer(50), 100_000)));
        for (number, site, depth, parent) in [(100, "a", 1, 1), (50, "b", 2, 100), (20, "c", 3, 50)] {
            solo.sites.insert(peer(number), site);
            solo.row(peer(number), Some(depth), Some(peer(parent)), 4);
        }
        solo.take(peer(20));
        solo.input(Input::TableChanged);
        solo.pass(ms(300));
        assert_eq!(solo.sent(peer(20), Message::Redirect { to: peer(100) }), is_narrow);
    }
}

#[test]
fn a_relay_that_waits_for_the_first_object_takes_a_child_that_has_it() {
    let mut solo = in_chain();
    let ahead = Message::Join { request: 1, source: Some(SOURCE), height: 0, need: Some(4), repair: true, lost: None };
    assert_eq!(solo.ask(peer(20), ahead.clone()), Err(RefuseReason::Behind), "it may begin anywhere");
    solo.input(Input::Ring { oldest: 0, next: 0 });
    assert!(solo.ask(peer(20), ahead).is_ok());
}

#[test]
fn a_newcomer_soon_asks_again_where_a_fragment_was_being_repaired() {
    let mut solo = Solo::new(50, 0, Config::default());
    solo.input(Input::Subscribe);
    solo.pass(ms(60_000));
    solo.row(SOURCE.origin, Some(0), None, 0);
    solo.row(peer(20), Some(1), Some(SOURCE.origin), 1);
    solo.input(Input::TableChanged);
    solo.pass(ms(50));
    solo.refused_by(peer(20), RefuseReason::Detached, &[]);
    solo.outputs.clear();
    for _ in 0..8 {
        solo.pass(ms(50));
        solo.input(Input::TableChanged);
    }
    solo.pass(ms(1_000));
    assert_eq!(solo.all_asked(), [peer(20)]);
}

#[test]
fn who_is_sent_on_does_not_settle_for_a_gap_in_a_file() {
    let mut solo = in_chain();
    solo.input(Input::Ring { oldest: 0, next: 9 });
    solo.row(peer(20), Some(2), Some(peer(100)), 1);
    solo.message(peer(100), Message::Shed { try_instead: vec![peer(20)] });
    solo.refused_by(peer(20), RefuseReason::Behind, &[]);
    solo.outputs.clear();
    solo.pass(ms(1_200));
    assert_eq!(solo.asked(peer(20)).map(|(_, _, need, _)| need), Some(Some(9)));
}

#[test]
fn an_orphan_follows_advice_to_its_lost_parent_once_nobody_else_has_a_place() {
    let (mut solo, lost) = (in_chain(), peer(100));
    solo.row(lost, Some(1), Some(SOURCE.origin), 0);
    solo.row(peer(20), Some(1), Some(SOURCE.origin), 1);
    solo.input(Input::ParentClosed { peer: lost, ticket: 7 });
    let mut steps = 0;
    while solo.asked(lost).is_none() {
        assert!(steps < 1_000, "the lost parent is never asked");
        steps += 1;
        match solo.all_asked().last().copied() {
            Some(asked) => {
                let request = solo.asked(asked).expect("it was asked").0;
                solo.outputs.clear();
                solo.message(asked, Message::Refuse { request, reason: RefuseReason::Full, try_instead: vec![lost] });
            }
            None => solo.pass(ms(20)),
        }
    }
    assert!(steps > 1, "other peers come first");
}

#[test]
fn a_child_that_prefers_to_be_a_leaf_stays_beside_the_chain_only_if_the_uplink_carries_both() {
    // Peer 21 is the child of peer 20, whose uplink is 1,000.
    let staying = |prefers_leaf: bool, uplink| {
        let mut solo = in_chain();
        solo.take(peer(20));
        solo.sites.insert(peer(20), "north");
        solo.leaves.extend(prefers_leaf.then_some(peer(20)));
        solo.uplinks.extend([(peer(50), uplink), (peer(20), 1_000)]);
        for (number, depth, parent) in [(50, 2, 100), (20, 3, 50), (21, 4, 20), (22, 5, 21)] {
            solo.row(peer(number), Some(depth), Some(peer(parent)), 4);
        }
        assert_eq!(solo.ask(peer(22), join(1)), Err(RefuseReason::Full));
        let verdict = solo.ask(peer(21), join(2));
        assert_eq!(solo.ask(peer(22), join(3)), Err(RefuseReason::Full));
        verdict.map(|_| solo.tree.staying())
    };
    assert_eq!(
        [staying(true, 2_000), staying(true, 1_900), staying(false, 2_000)],
        [Ok(2), Ok(1), Err(RefuseReason::Full)]
    );
}
