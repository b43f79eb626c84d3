//! Tracks that share uplinks, and hosts that share the air.

use banyan_node::relay::Mode;

use super::{
    Params, Scenario,
    links::{self, Flow},
    setup,
};
use crate::{measure::Report, queue::MS, world::World};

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
    claim: "stations whose medium carries a copy for each stay children of the publisher",
    nodes: 6,
    run: medium,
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
    links::mesh(world, params, |_| links::EQUAL);
    let stations = 1..world.hosts.len() as u32;
    let percent = (75 / stations.len().max(1) as u64).max(1);
    world.share_medium(stations, links::LINK);
    let mut flow = links::begin(world, params).taking(percent);
    flow.settle(world, report);
    flow.rest(world, report);
    super::demand(world, report, "depth_max", 1.0);
    super::forbid(world, report, "missed");
}
