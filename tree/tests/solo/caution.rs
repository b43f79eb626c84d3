//! The limit on children that follows from the lack of evidence.

use banyan_tree::{Config, Input, Load};

use crate::kit::{Solo, join, peer};

/// Lets ten peers from `first` on ask, and returns the number of children afterwards.
fn children_after_ten(solo: &mut Solo, first: u8) -> u16 {
    for number in first..first + 10 {
        let _ = solo.ask(peer(number), join(1));
    }
    solo.tree.staying()
}

#[test]
fn only_a_light_track_or_evidence_admits_more_children() {
    for (rate, children) in [(0, 2), (15_999, 10), (16_000, 2)] {
        let mut solo = Solo::origin(32, Config::default());
        solo.prove(2);
        solo.input(Input::Load(Load { rate, ..Load::default() }));
        assert_eq!(children_after_ten(&mut solo, 10), children, "{rate} bytes a second");
    }
}

#[test]
fn a_higher_limit_admits_children_and_a_lower_one_sheds_none() {
    let mut solo = Solo::origin(32, Config::default());
    for (proven, first, children) in [(2, 10, 2), (5, 20, 5), (2, 30, 5)] {
        solo.prove(proven);
        assert_eq!(children_after_ten(&mut solo, first), children);
    }
}
