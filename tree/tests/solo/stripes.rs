//! Forks, lenders and calls of a striped track.

use banyan_gossip::{PeerId, RelayPolicy};
use banyan_tree::{CALLED_MAX, Config, Input, Load, Message, Output, RefuseReason, Stripes};

use crate::kit::{SOURCE, Solo, join, ms, peer};

const STRIPES: Stripes = Stripes { lenders: 3, live: false, calling: false, spare: 0, borrow: 0 };

fn load(stripes: Option<Stripes>) -> Load {
    Load { children_max: Some(1), stripes, ..Load::default() }
}

fn pulse(solo: &mut Solo, stripes: Option<Stripes>) {
    let parent = solo.tree.parent().expect("it is attached");
    solo.message(parent, Message::Pulse { origin_age_ms: 0, load: Some(load(stripes)) });
}

fn messages(solo: &Solo) -> impl DoubleEndedIterator<Item = (PeerId, &Message)> {
    solo.outputs.iter().filter_map(|output| match output {
        Output::Send { to, message } => Some((*to, message)),
        _ => None,
    })
}

/// What the next pulse tells the children: how many could lend, and from how many to borrow.
fn told(solo: &mut Solo) -> Option<(u8, u8)> {
    solo.pass(ms(100));
    messages(solo).rev().find_map(|(_, message)| match message {
        Message::Pulse { load, .. } => load.as_ref()?.stripes.map(|stripes| (stripes.spare, stripes.borrow)),
        _ => None,
    })
}

fn call(below: Vec<PeerId>) -> Message {
    Message::Call { source: SOURCE, load: load(Some(Stripes { calling: true, spare: 3, ..STRIPES })), below }
}

fn calls(solo: &Solo) -> Vec<(PeerId, Vec<PeerId>)> {
    let call = |(to, message): (PeerId, &Message)| match message {
        Message::Call { below, .. } => Some((to, below.clone())),
        _ => None,
    };
    messages(solo).filter_map(call).collect()
}

#[test]
fn a_node_feeds_a_second_child_only_while_it_has_lenders() {
    let mut solo = Solo::member(5, 8, Config::default());
    pulse(&mut solo, Some(Stripes { spare: 2, ..STRIPES }));
    solo.take(peer(20));
    assert_eq!(solo.ask(peer(21), join(1)), Err(RefuseReason::Full));
    assert_eq!(told(&mut solo), Some((3, 0)));
    pulse(&mut solo, Some(Stripes { spare: 3, ..STRIPES }));
    solo.take(peer(21));
    assert_eq!(solo.ask(peer(22), join(1)), Err(RefuseReason::Full));
    assert_eq!(told(&mut solo), Some((0, 3)));
    for staying in [2, 2, 1] {
        pulse(&mut solo, Some(Stripes { spare: 2, ..STRIPES }));
        assert_eq!(solo.tree.staying(), staying);
        solo.pass(ms(100));
    }
}

#[test]
fn only_the_parent_of_a_lost_fork_takes_both_of_its_orphans() {
    let orphan = |lost| {
        let (source, lost) = (Some(SOURCE), Some(peer(lost)));
        Message::Join { request: 1, source, height: 0, need: None, repair: true, lost }
    };
    let mut solo = Solo::member(5, 8, Config::default());
    pulse(&mut solo, Some(STRIPES));
    solo.take(peer(20));
    assert_eq!(solo.ask(peer(21), orphan(40)), Err(RefuseReason::Full), "peer 40 was another node's child");
    solo.input(Input::LinkDown { peer: peer(20) });
    assert!(solo.ask(peer(22), orphan(20)).is_ok() && solo.ask(peer(23), orphan(20)).is_ok());
}

#[test]
fn a_node_without_free_slots_does_not_lend() {
    let mut solo = Solo::member(5, 2, Config::default());
    solo.take(peer(20));
    pulse(&mut solo, Some(Stripes { spare: 2, ..STRIPES }));
    assert_eq!(told(&mut solo), Some((0, 0)));
}

#[test]
fn the_lenders_are_those_right_above_the_parent() {
    let mut solo = Solo::member(6, 8, Config::default());
    for (borrow, lenders) in [(0, &[][..]), (2, &[102, 103]), (u8::MAX, &[101, 102, 103])] {
        pulse(&mut solo, Some(Stripes { borrow, ..STRIPES }));
        assert_eq!(solo.tree.lenders(), lenders.iter().copied().map(peer).collect::<Vec<_>>());
    }
}

#[test]
fn a_fork_calls_two_and_the_next_one_for_whoever_does_not_come() {
    let mut solo = Solo::member(2, 8, Config::default());
    let [a, b, c, d, e, caller] = [20, 21, 22, 23, 24, 30].map(peer);
    [a, b, c, d, e].into_iter().for_each(|peer| solo.row(peer, Some(1), Some(SOURCE.origin), 0));
    solo.message(caller, call(vec![a, b, c, d, e]));
    solo.accepted_by(caller, &[SOURCE.origin, caller], 8);
    assert_eq!(calls(&solo), [(a, vec![c, e]), (b, vec![d])]);
    assert_eq!(solo.ask(e, join(1)), Err(RefuseReason::Full), "both places are kept");
    solo.outputs.clear();
    solo.message(a, Message::NotComing);
    assert_eq!(calls(&solo), [(c, vec![e, a])]);
    solo.take(c);
    solo.outputs.clear();
    solo.pass(ms(1_500));
    assert_eq!(calls(&solo), [(d, vec![b])]);
}

#[test]
fn a_rebuilt_chain_visits_each_site_once_and_the_site_of_a_publisher_last() {
    let mut solo = Solo::member(2, 8, Config::default());
    let caller = peer(30);
    solo.sites.insert(peer(50), "here");
    solo.bystander(peer(50), 8, RelayPolicy::default());
    // The site of the origin, peer 1, would be first by its name and its size.
    solo.sites.insert(SOURCE.origin, "east");
    solo.row(SOURCE.origin, Some(0), None, 0);
    let sites = [(20, "east"), (21, "alone"), (22, "west"), (23, "here"), (24, "west"), (25, "here")];
    for (number, site) in sites {
        solo.sites.insert(peer(number), site);
        solo.row(peer(number), Some(1), Some(SOURCE.origin), 0);
    }
    let below = sites.iter().map(|(number, _)| peer(*number)).chain([SOURCE.origin]).collect();
    let load = load(Some(Stripes { calling: true, ..STRIPES }));
    solo.message(caller, Message::Call { source: SOURCE, load, below });
    solo.accepted_by(caller, &[SOURCE.origin, caller], 8);
    assert_eq!(calls(&solo), [(peer(23), [25, 21, 22, 24, 20, 1].map(peer).to_vec())]);
}

#[test]
fn a_node_follows_one_call_of_bounded_length_and_stays_if_it_is_refused() {
    let mut solo = Solo::member(2, 8, Config::default());
    solo.message(peer(30), call(vec![peer(20); CALLED_MAX + 1]));
    assert_eq!((solo.tree.malformed(), solo.all_asked()), (1, vec![]));
    solo.message(peer(30), call(vec![peer(20); CALLED_MAX]));
    solo.refused_by(peer(30), RefuseReason::Full, &[peer(32)]);
    assert_eq!((solo.asked(peer(32)), solo.tree.parent()), (None, Some(peer(100))));
    solo.message(peer(31), call(Vec::new()));
    solo.accepted_by(peer(31), &[SOURCE.origin, peer(31)], 8);
    solo.message(peer(33), call(Vec::new()));
    assert!(solo.sent(peer(33), Message::NotComing));
}

#[test]
fn an_orphan_passes_a_recent_call_on_if_a_later_search_ends_at_the_caller() {
    for (pause_ms, expected) in [(1_000, vec![(peer(20), vec![])]), (9_000, vec![])] {
        let (mut solo, caller) = (Solo::member(2, 8, Config::default()), peer(30));
        solo.row(peer(20), Some(1), Some(SOURCE.origin), 0);
        solo.input(Input::LinkDown { peer: peer(100) });
        solo.message(caller, call(vec![peer(20)]));
        solo.refused_by(caller, RefuseReason::Detached, &[]);
        solo.pass(ms(pause_ms));
        solo.row(caller, Some(1), Some(SOURCE.origin), 8);
        solo.outputs.clear();
        for _ in 0..1_000 {
            if solo.asked(caller).is_none() {
                solo.pass(ms(5));
            }
        }
        solo.accepted_by(caller, &[SOURCE.origin, caller], 8);
        assert_eq!((solo.tree.parent(), calls(&solo)), (Some(caller), expected));
    }
}

#[test]
fn a_called_node_does_not_count_former_descendants_that_are_now_above_it() {
    let mut solo = Solo::member(2, 8, Config::default());
    solo.take(peer(20));
    solo.message(peer(20), Message::Height { height: 20, last: None });
    let path: Vec<PeerId> = [1].into_iter().chain(200..220).map(peer).collect();
    let chain = load(Some(Stripes { lenders: u8::MAX, calling: true, ..STRIPES }));
    solo.message(peer(219), Message::Call { source: SOURCE, load: chain, below: vec![peer(21), peer(22)] });
    assert_eq!(solo.asked(peer(219)).map(|(_, height, ..)| height), Some(2));
    solo.accepted_by(peer(219), &path, 8);
    assert_eq!(solo.tree.parent(), Some(peer(219)));
}
