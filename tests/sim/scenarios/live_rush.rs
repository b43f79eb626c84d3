//! Everybody comes to a live track at once, while it flows.

use banyan_proto::relay::Mode;

use super::{Params, Scenario, links, setup};
use crate::{measure::Report, queue::MS, queue::SECOND, world::World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "live-rush",
    claim: "a crowd that comes to a live track within a tenth of a second gets it in time soon",
    nodes: 24,
    run,
};

fn run(world: &mut World, params: &Params, report: &mut Report) {
    links::mesh(world, params, |_| links::EQUAL);
    let track = setup::track();
    assert!(world.publish(0, &track, Mode::Live), "host 0 publishes");
    let mut flow = links::Flow::new(world, params);
    flow.run(world, SECOND);
    let count = world.hosts.len() as u32;
    for host in 1..count {
        world.subscribe(host, &track);
        flow.run(world, 100 * MS / u64::from(count));
    }
    flow.settle(world, report);
    flow.rest(world, report);
}
