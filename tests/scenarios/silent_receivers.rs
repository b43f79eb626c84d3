//! The publisher of a reliable track is cut off from all receivers for three seconds, as when its Wi-Fi fails.

use banyan_node::relay::Mode;

use super::{Params, Scenario, setup};
use crate::{measure::Report, queue::SECOND, world::World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "silent-receivers",
    claim: "a reliable track waits while none of its receivers answers for three seconds, and they lose nothing",
    nodes: 3,
    run,
};

/// Objects a second, and their size: 10 MB/s overruns a ring in a second.
const RATE: u64 = 200;
const OBJECT_BYTES: usize = 50_000;

fn run(world: &mut World, params: &Params, _: &mut Report) {
    let track = setup::tree(world, params, 2, Mode::Reliable);
    let epoch = world.epoch(0, &track).expect("host 0 publishes");
    let receivers = 1..world.hosts.len() as u32;
    setup::stream(world, 0, SECOND, RATE, OBJECT_BYTES);
    world.net.split((0..world.hosts.len()).map(|host| u8::from(host == 0)).collect());
    setup::stream(world, 0, 3 * SECOND, RATE, OBJECT_BYTES);
    world.heal();
    setup::stream(world, 0, SECOND, RATE, OBJECT_BYTES);
    world.settle(&track, 10 * SECOND);
    world.run(SECOND);
    receivers.for_each(|host| world.demand_complete(host, &track, epoch));
    if world.ledger().missed > 0 {
        world.violated(&format!("{} objects missed", world.ledger().missed));
    }
}
