//! The publisher of a reliable track is cut off from all receivers for two or three seconds, as when its Wi-Fi fails.

use std::iter::successors;

use banyan_proto::relay::Mode;

use super::{Params, Scenario, setup};
use crate::{measure::Report, queue::SECOND, world::World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "silent-receivers",
    claim: "a reliable track waits while none of its receivers answers, and they lose nothing",
    nodes: 3,
    run,
};

/// Objects a second, and their size: 40 MB/s overrun a ring five times a second.
const RATE: u64 = 200;
const OBJECT_BYTES: usize = 200_000;

fn run(world: &mut World, params: &Params, _: &mut Report) {
    let track = setup::tree(world, params, 2, Mode::Reliable);
    let epoch = world.epoch(0, &track).expect("host 0 publishes");
    let receivers = 1..world.hosts.len() as u32;
    setup::stream(world, 0, SECOND, RATE, OBJECT_BYTES);
    // A branch has the number of its first host, and the origin has 0.
    let branch = |host| successors(Some(host), |host| setup::parent(world, *host)).take_while(|host| *host != 0).last();
    let branches: Vec<u8> = (0..world.hosts.len() as u32).map(|host| branch(host).unwrap_or(0) as u8).collect();
    world.net.split(branches.clone());
    setup::stream(world, 0, 2 * SECOND, RATE, OBJECT_BYTES);
    // One branch is back a second after the others.
    world.net.split(branches.iter().map(|branch| u8::from(*branch == branches[1])).collect());
    world.flush_held();
    setup::stream(world, 0, SECOND, RATE, OBJECT_BYTES);
    world.heal();
    setup::stream(world, 0, SECOND, RATE, OBJECT_BYTES);
    world.settle(&track, 10 * SECOND);
    world.run(SECOND);
    receivers.for_each(|host| world.demand_complete(host, &track, epoch));
    if world.ledger().missed > 0 {
        world.violated(&format!("{} objects missed", world.ledger().missed));
    }
}
