//! A live track of which an uplink carries five, to hosts with equal links.

use super::{Params, Scenario, links};
use crate::{measure::Report, world::World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "live-equal",
    claim: "a live track that takes a fifth of an uplink reaches everybody in time, after few moves",
    nodes: 24,
    run,
};

fn run(world: &mut World, params: &Params, report: &mut Report) {
    links::mesh(world, params, |_| links::EQUAL);
    let mut flow = links::begin(world, params);
    flow.settle(world, report);
    flow.rest(world, report);
}
