//! The rules that give each site one entry, one machine at a time.

use banyan_gossip::{PeerId, RelayPolicy};
use banyan_tree::{ChildLimit, Config, Input, Load, Message, Output, RefuseReason};

use crate::kit::{SOURCE, Solo, join, ms, peer};

/// Puts peers without a part in the track into a site.
fn settle(solo: &mut Solo, site: &'static str, numbers: &[u8]) {
    for peer in numbers.iter().copied().map(peer) {
        solo.sites.insert(peer, site);
        solo.bystander(peer, 5, RelayPolicy::default());
    }
}

/// An origin in the north that feeds peer 10, the entry of the south.
fn origin_with_an_entry() -> Solo {
    let mut solo = Solo::origin(8, Config::default());
    settle(&mut solo, "north", &[1, 2]);
    settle(&mut solo, "south", &[10, 11]);
    settle(&mut solo, "west", &[20]);
    solo.take(peer(10));
    solo.row(peer(10), Some(1), Some(SOURCE.origin), 5);
    solo
}

fn referral(solo: &Solo) -> Option<&[PeerId]> {
    solo.outputs.iter().find_map(|output| match output {
        Output::Send { message: Message::Refuse { try_instead, .. }, .. } => Some(&try_instead[..]),
        _ => None,
    })
}

/// Peer 50 in the south, where peer 10 is fed by the origin in the north.
fn follower_beside_an_entry() -> Solo {
    let mut solo = Solo::new(50, 5, Config::default());
    settle(&mut solo, "north", &[1]);
    settle(&mut solo, "south", &[10, 50]);
    solo.row(SOURCE.origin, Some(0), None, 5);
    solo.row(peer(10), Some(1), Some(SOURCE.origin), 5);
    solo.input(Input::Subscribe);
    solo
}

#[test]
fn a_second_asker_of_a_site_is_referred_to_its_entry_once() {
    let mut solo = origin_with_an_entry();
    assert_eq!(solo.ask(peer(11), join(1)), Err(RefuseReason::Full));
    assert_eq!(referral(&solo), Some(&[peer(10)][..]));
    assert!(solo.ask(peer(11), join(2)).is_ok(), "it has found no place in its site");
}

#[test]
fn askers_of_other_sites_or_of_none_are_not_referred() {
    let mut solo = origin_with_an_entry();
    for asker in [2, 20, 99] {
        assert!(solo.ask(peer(asker), join(1)).is_ok(), "peer {asker}");
    }
}

#[test]
fn an_orphan_is_not_referred_to_the_entry_that_it_has_lost() {
    let mut solo = origin_with_an_entry();
    let lost = Some(peer(10));
    let repair = Message::Join { request: 1, source: Some(SOURCE), height: 0, need: None, repair: true, lost };
    assert!(solo.ask(peer(11), repair).is_ok());
}

#[test]
fn a_follower_prefers_its_site_to_a_shallower_parent() {
    assert_eq!(follower_beside_an_entry().all_asked(), [peer(10)]);
}

#[test]
fn a_follower_leaves_a_site_that_has_no_place_for_it() {
    let mut solo = follower_beside_an_entry();
    for _ in 0..100 {
        if solo.all_asked().last() == Some(&peer(10)) {
            solo.refused_by(peer(10), RefuseReason::Full, &[]);
        }
        solo.pass(ms(20));
    }
    assert!(solo.asked(SOURCE.origin).is_some(), "asked: {:?}", solo.all_asked());
}

#[test]
fn a_surplus_entry_that_lags_beyond_the_rings_gives_up_its_backlog_only_on_a_live_track() {
    for is_reliable in [false, true] {
        let mut solo = Solo::member(1, 5, Config::default());
        solo.set_reliable(is_reliable);
        solo.input(Input::Ring { oldest: 0, next: 7 });
        settle(&mut solo, "north", &[1]);
        settle(&mut solo, "south", &[10, 50]);
        solo.row(SOURCE.origin, Some(0), None, 5);
        solo.row(peer(10), Some(1), Some(SOURCE.origin), 5);
        solo.input(Input::TableChanged);
        let mut needs = Vec::new();
        for _ in 0..200 {
            if let Some((_, _, need, _)) = solo.asked(peer(10)) {
                needs.push(need);
                solo.refused_by(peer(10), RefuseReason::Behind, &[]);
            }
            solo.outputs.clear();
            solo.pass_attached(ms(100));
        }
        assert_eq!((needs[0], needs.contains(&None)), (Some(7), !is_reliable), "{needs:?}");
    }
}

#[test]
fn an_entry_that_lags_moves_below_a_deeper_entry_that_is_ahead() {
    for (need, is_ahead) in [(130, false), (500, true)] {
        let mut solo = Solo::member(1, 5, Config::default());
        let load = Some(Load { rate: 1_000_000, ..Load::default() });
        solo.message(SOURCE.origin, Message::Heartbeat { origin_age_ms: 0, load });
        solo.input(Input::Ring { oldest: 0, next: 100 });
        settle(&mut solo, "north", &[1, 2]);
        settle(&mut solo, "south", &[10, 50]);
        solo.row(SOURCE.origin, Some(0), None, 5);
        solo.row(peer(2), Some(1), Some(SOURCE.origin), 5);
        solo.row(peer(10), Some(2), Some(peer(2)), 5);
        let need = Some(need);
        let merge = Message::Join { request: 1, source: Some(SOURCE), height: 0, need, repair: false, lost: None };
        assert_eq!(solo.ask(peer(10), merge).err(), is_ahead.then_some(RefuseReason::Detached));
        assert_eq!(solo.asked(peer(10)).is_some(), is_ahead);
    }
}

/// Peer 50, the only node of the south, below the origin in the north. Peer 2 of the north and peer 20 of the west have room.
fn redirected_to_the_west() -> Solo {
    let mut solo = Solo::member(1, 5, Config::default());
    settle(&mut solo, "north", &[1, 2]);
    settle(&mut solo, "south", &[50]);
    settle(&mut solo, "west", &[20]);
    solo.row(SOURCE.origin, Some(0), None, 5);
    solo.row(peer(2), Some(1), Some(SOURCE.origin), 5);
    solo.row(peer(20), Some(1), Some(SOURCE.origin), 5);
    solo.input(Input::Ring { oldest: 0, next: 7 });
    solo.message(SOURCE.origin, Message::Redirect { to: peer(20) });
    solo
}

#[test]
fn a_redirected_child_moves_to_the_named_site() {
    let mut solo = redirected_to_the_west();
    solo.accepted_by(peer(20), &[SOURCE.origin, peer(20)], 9);
    assert_eq!(solo.tree.parent(), Some(peer(20)));
}

#[test]
fn a_redirected_child_stays_if_the_named_site_refuses() {
    for reason in [RefuseReason::Full, RefuseReason::Behind] {
        let mut solo = redirected_to_the_west();
        solo.refused_by(peer(20), reason, &[peer(2)]);
        solo.pass_attached(ms(12_000));
        assert_eq!((solo.all_asked(), solo.tree.parent()), (vec![peer(20)], Some(SOURCE.origin)));
    }
}

#[test]
fn behind_a_full_link_a_far_peer_is_tried_only_after_a_long_pause() {
    let mut solo = Solo::member(2, 5, Config { detects_withholding: true, ..Config::default() });
    settle(&mut solo, "north", &[1, 2]);
    settle(&mut solo, "south", &[50, 100]);
    solo.row(SOURCE.origin, Some(0), None, 0);
    solo.row(peer(2), Some(1), Some(SOURCE.origin), 5);
    solo.row(peer(100), Some(1), Some(SOURCE.origin), 5);
    solo.input(Input::Ring { oldest: 0, next: 7 });
    let load = Some(Load { rate: 100_000, uplink: Some(1_000_000), ..Load::default() });
    let asked_after = (0..200).position(|_| {
        solo.message(peer(100), Message::Heartbeat { origin_age_ms: 0, load });
        solo.pass(ms(100));
        solo.asked(peer(2)).is_some()
    });
    assert!(asked_after.is_some_and(|tenths| tenths > 50), "{asked_after:?}");
}

#[test]
fn a_child_that_is_redirected_again_and_again_gives_up_its_backlog_only_on_a_live_track() {
    for is_reliable in [false, true] {
        let mut solo = redirected_to_the_west();
        solo.set_reliable(is_reliable);
        let needs = [(); 3].map(|()| {
            let (_, _, need, _) = solo.asked(peer(20)).expect("each redirect is tried");
            solo.refused_by(peer(20), RefuseReason::Behind, &[]);
            solo.pass_attached(banyan_tree::REFUSAL_EXCLUSION);
            solo.outputs.clear();
            solo.message(SOURCE.origin, Message::Redirect { to: peer(20) });
            need
        });
        assert_eq!(needs, [Some(7), Some(7), is_reliable.then_some(7)]);
    }
}

#[test]
fn a_redirected_child_finds_the_end_of_a_chain() {
    let mut solo = redirected_to_the_west();
    settle(&mut solo, "west", &[21, 22, 23, 24]);
    for number in 20..24 {
        solo.row(peer(number + 1), Some(number - 18), Some(peer(number)), (number == 23).into());
    }
    for number in 20..23 {
        solo.refused_by(peer(number), RefuseReason::Full, &[peer(number + 1)]);
    }
    assert!(solo.asked(peer(24)).is_some(), "{:?}", solo.all_asked());
}

#[test]
fn a_redirect_is_no_repair() {
    // A peer that lags far behind refuses only optional moves.
    let (.., is_repair) = redirected_to_the_west().asked(peer(20)).expect("the redirect is followed");
    assert!(!is_repair);
}

#[test]
fn a_slow_child_changes_places_with_a_shed_one() {
    let mut solo = Solo::origin(8, Config::default());
    for child in [peer(10), peer(11)] {
        solo.take(child);
        solo.row(child, Some(1), Some(SOURCE.origin), 5);
    }
    solo.input(Input::Fit { children_max: 1, uplink: Some(1_000_000) });
    let [shed, kept] = if solo.tree.is_deferred(&peer(10)) { [peer(10), peer(11)] } else { [peer(11), peer(10)] };
    solo.input(Input::SlowChild { peer: kept });
    assert!(solo.tree.is_deferred(&kept) && !solo.tree.is_deferred(&shed));
}

#[test]
fn a_slow_node_feeds_nobody_until_its_next_parent_can_judge_it() {
    let heartbeat = |child_limit| Message::Heartbeat {
        origin_age_ms: 0,
        load: Some(Load { rate: 100_000, child_limit, ..Load::default() }),
    };
    for (site, is_barred) in [("north", true), ("south", false)] {
        let mut solo = Solo::member(1, 5, Config::default());
        settle(&mut solo, "north", &[1]);
        settle(&mut solo, site, &[10, 50]);
        solo.row(SOURCE.origin, Some(0), None, 5);
        solo.row(peer(10), Some(1), Some(SOURCE.origin), 5);
        solo.message(SOURCE.origin, heartbeat(Some(ChildLimit::Banned)));
        solo.message(SOURCE.origin, Message::Shed { try_instead: vec![peer(10)] });
        solo.accepted_by(peer(10), &[SOURCE.origin, peer(10)], 9);
        solo.message(peer(10), heartbeat(None));
        assert_eq!(solo.ask(peer(60), join(1)).is_err(), is_barred, "{site}");
        solo.pass_attached(ms(5_000));
        assert!(solo.ask(peer(61), join(1)).is_ok(), "the new parent has found no fault");
    }
}

#[test]
fn a_full_parent_inserts_a_site_before_one_that_is_narrow_outwards() {
    for is_narrow in [false, true] {
        let mut solo = origin_with_an_entry();
        solo.input(Input::Fit { children_max: 1, uplink: Some(1_000_000) });
        solo.egress.extend(is_narrow.then_some((peer(11), 100_000)));
        solo.row(peer(11), Some(2), Some(peer(10)), 5);
        solo.row(peer(20), Some(3), Some(peer(11)), 5);
        assert_eq!(solo.ask(peer(20), join(1)).is_ok(), is_narrow);
    }
}

#[test]
fn a_child_stays_below_the_site_that_precedes_its_own_unless_it_lags_for_long() {
    for (own, other, any_order, moves) in [("b", "c", false, true), ("c", "b", false, false), ("c", "b", true, true)] {
        let mut solo = Solo::member(1, 5, Config::default());
        for (site, number) in [("a", 1), (own, 50), (other, 10), ("d", 20)] {
            settle(&mut solo, site, &[number]);
        }
        solo.row(SOURCE.origin, Some(0), None, 5);
        solo.row(peer(10), Some(1), Some(SOURCE.origin), 5);
        solo.take(peer(20));
        assert_eq!(solo.relieve(peer(20), any_order), moves, "in {own}");
    }
}
