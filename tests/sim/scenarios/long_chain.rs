//! A live track of which an uplink carries one child, so that its tree is a long chain.

use banyan_proto::relay::Mode;

use super::{
    Params, Scenario,
    links::{self, Flow},
    setup,
};
use crate::{measure::Report, queue::SECOND, world::World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "live-chain",
    claim: "a live track that takes 60 % of an uplink reaches everybody in time, also after the death of relays",
    nodes: 40,
    run,
};

pub(super) const RUSH: Scenario = Scenario {
    name: "chain-rush",
    claim: "a crowd that comes at once to a live track that takes 60 % of an uplink gets it in time soon",
    nodes: 40,
    run: rush,
};

const PERCENT: u64 = 60;
const EARLY: u32 = 5;

fn run(world: &mut World, params: &Params, report: &mut Report) {
    links::mesh(world, params, |_| links::EQUAL);
    let mut flow = links::begin(world, params).taking(PERCENT);
    flow.settle(world, report);
    flow.rest(world, report);
    let (began, missed) = (world.now(), world.ledger().missed);
    let mut after = Report::default();
    for (above, end) in links::DEATHS {
        end(world, links::above_a_fork(world, above));
        flow.settle(world, &mut after);
    }
    report.set("moves_in_repairs", world.measure.moves_since(began).count() as f64);
    report.set("missed_in_repairs", (world.ledger().missed - missed) as f64);
    report.set_some("depth_after_repairs", after.get("depth_max"));
    super::forbid(world, report, "missed_in_repairs");
    let slow = links::above_a_fork(world, 1);
    world.set_rate(slow, links::LINK / 20, links::LINK / 20);
    flow.settling.excuse(slow);
    flow.settle(world, &mut after);
    report.set_some("settled_after_slow_relay_s", after.get("settled_s"));
}

fn rush(world: &mut World, params: &Params, report: &mut Report) {
    links::mesh(world, params, |_| links::EQUAL);
    let track = setup::track();
    assert!(world.publish(0, &track, Mode::Live), "host 0 publishes");
    let mut flow = Flow::new(world, params).taking(PERCENT);
    // By a few early viewers the origin knows its uplink, and admits no more than fit.
    (1..EARLY).for_each(|host| world.subscribe(host, &track));
    flow.run(world, 5 * SECOND);
    (EARLY..world.hosts.len() as u32).for_each(|host| world.subscribe(host, &track));
    flow.settle(world, report);
}
