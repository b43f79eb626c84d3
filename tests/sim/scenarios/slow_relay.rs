//! The link of a relay becomes slow while a live track flows.

use super::{Params, Scenario, links, setup};
use crate::{measure::Report, queue::SECOND, world::World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "slow-relay",
    claim: "when a relay's link falls to a twentieth its children are fed by others soon, and only it is behind",
    nodes: 24,
    run,
};

fn run(world: &mut World, params: &Params, report: &mut Report) {
    links::mesh(world, params, |_| links::EQUAL);
    let mut flow = links::begin(world, params);
    flow.settle(world, report);
    let fed =
        |relay: &u32| (1..world.hosts.len() as u32).filter(|host| setup::parent(world, *host) == Some(*relay)).count();
    let relay = setup::relays(world).into_iter().filter(|host| *host != 0).max_by_key(fed).expect("somebody relays");
    report.set("relay_fed", fed(&relay) as f64);
    world.set_rate(relay, links::LINK / 20, links::LINK / 20);
    flow.settling.excuse(relay);
    flow.settle(world, report);
    flow.rest(world, report);
    flow.run(world, SECOND);
}
