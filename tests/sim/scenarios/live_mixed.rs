//! The same, while a third of the uplinks carry less than one child needs.

use super::{Params, Scenario, links};
use crate::{measure::Report, world::World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "live-mixed",
    claim: "hosts whose uplinks feed nobody keep nobody from a live track",
    nodes: 24,
    run,
};

fn run(world: &mut World, params: &Params, report: &mut Report) {
    links::mesh(world, params, links::mixed);
    let mut flow = links::begin(world, params);
    flow.settle(world, report);
    flow.rest(world, report);
}
