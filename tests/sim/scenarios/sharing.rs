//! Tracks that share uplinks, and hosts that share the air.

use banyan_proto::relay::Mode;

use super::{
    Params, Scenario,
    links::{self, Flow},
    setup,
};
use crate::{
    measure::Report,
    queue::{MS, SECOND},
    world::World,
};

pub(super) const TRACKS: Scenario = Scenario {
    name: "second-track",
    claim: "a live track reaches everybody in time although another one has taken the uplinks first",
    nodes: 24,
    run: |world, params, report| second_track(world, params, report, Mode::Live),
};

pub(super) const MODES: Scenario = Scenario {
    name: "live-after-reliable",
    claim: "a live track reaches everybody in time although a reliable one has taken the uplinks first",
    nodes: 24,
    run: |world, params, report| second_track(world, params, report, Mode::Reliable),
};

pub(super) const MEDIUM: Scenario = Scenario {
    name: "shared-medium",
    claim: "stations whose medium carries a copy for each stay children of the publisher, through a bad moment too",
    nodes: 6,
    run: medium,
};

pub(super) const WIDE_MEDIUM: Scenario = Scenario {
    name: "wide-medium",
    claim: "a publisher whose own wired card is the limit sheds stations within seconds",
    nodes: 8,
    run: wide_medium,
};

fn second_track(world: &mut World, params: &Params, report: &mut Report, first: Mode) {
    links::mesh(world, params, |_| links::EQUAL);
    setup::follow_all(world, first, 100 * MS);
    let mut flow = Flow::new(world, params);
    flow.settle(world, &mut Report::default());
    // From the same host, or from another.
    let origin = world.rng.u32(0..2);
    flow.add(world, origin);
    flow.settle(world, report);
    flow.rest(world, report);
}

fn medium(world: &mut World, params: &Params, report: &mut Report) {
    links::stations(world, params, links::LINK);
    let stations = 1..world.hosts.len() as u32;
    let percent = (75 / stations.len().max(1) as u64).max(1);
    let mut flow = links::begin(world, params).taking(percent);
    flow.settle(world, report);
    // The uplink of any station is the medium.
    world.set_rate(1, links::LINK / 2, links::LINK);
    flow.run(world, SECOND);
    world.set_rate(1, links::LINK, links::LINK);
    flow.settle(world, report);
    flow.rest(world, report);
    super::demand(world, report, "depth_max", 1.0);
    super::forbid(world, report, "missed");
}

fn wide_medium(world: &mut World, params: &Params, report: &mut Report) {
    links::stations(world, params, 10 * links::LINK);
    let mut flow = links::begin(world, params).taking(25);
    flow.run(world, 3 * SECOND);
    let tree = world.mesh(0).and_then(|mesh| mesh.tree(&setup::track())).expect("host 0 publishes");
    report.set("origin_children", f64::from(tree.staying()));
    super::demand(world, report, "origin_children", 3.0);
}
