//! Viewers come to a live video at any moment, while relays die.

use banyan_proto::relay::{Mark, Mode};

use super::{Params, Scenario, setup};
use crate::{
    measure::Report,
    queue::{MS, Nanos, SECOND},
    world::World,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "late-viewers",
    claim: "whoever comes late to a video has its header and the newest key frame at once, also while a relay dies",
    nodes: 24,
    run,
};

/// Objects a second, those from one key frame to the next, and their length.
const RATE: u64 = 50;
const GROUP: u64 = 10 * RATE;
const OBJECT: usize = 2_000;
/// Objects of the header.
const HEADER: u64 = 2;
/// For how long viewers come.
const COMING: Nanos = 40 * SECOND;
/// How long they may wait for the key frame.
const WAIT_MAX: Nanos = SECOND;

fn run(world: &mut World, params: &Params, report: &mut Report) {
    setup::mesh(world, params, 3);
    let track = setup::track();
    assert!(world.publish(0, &track, Mode::Live), "host 0 publishes");
    let epoch = world.epoch(0, &track).expect("it does");
    for _ in 0..HEADER {
        world.publish_marked(0, &track, OBJECT, Mark::Header);
    }
    let hosts = 1..world.hosts.len() as u32;
    let mut coming: Vec<(Nanos, u32)> =
        hosts.clone().map(|host| (world.now() + world.rng.u64(..COMING), host)).collect();
    coming.sort_unstable();
    let (mut victim, mut next) = (None, 0);
    let dies = world.now() + COMING / 2;
    let end = world.now() + COMING + 2 * SECOND;
    // The newest start point when each viewer came.
    let (mut newest, mut expected) = (HEADER, Vec::new());
    while world.now() < end {
        let id = world.ledger().objects(&track, epoch);
        let starts = (id - HEADER).is_multiple_of(GROUP);
        world.publish_marked(0, &track, OBJECT, if starts { Mark::Start } else { Mark::Plain });
        newest = if starts { id } else { newest };
        while let Some((_, host)) = coming.get(next).filter(|(at, _)| *at <= world.now()) {
            world.subscribe(*host, &track);
            expected.push((*host, newest));
            next += 1;
        }
        if victim.is_none() && world.now() >= dies {
            victim = setup::relays(world).first().copied();
            victim.into_iter().for_each(|host| world.crash(host));
        }
        world.run(SECOND / RATE);
    }
    let mut waits = Vec::new();
    for (host, newest) in expected.into_iter().filter(|(host, _)| Some(*host) != victim) {
        match world.ledger().first_of(host, &track, epoch) {
            // A key frame may come while it finds its place.
            Some((wait, first)) if wait <= WAIT_MAX && (first == newest || first == newest + GROUP) => waits.push(wait),
            first => world.violated(&format!("host {host} began with {first:?}, the key frame is object {newest}")),
        }
    }
    waits.sort_unstable();
    let ms = |wait: Option<&Nanos>| wait.map_or(0.0, |wait| *wait as f64 / MS as f64);
    report.set("first_picture_p50_ms", ms(waits.get(waits.len() / 2)));
    report.set("first_picture_max_ms", ms(waits.last()));
    if world.ledger().missed > 0 {
        world.violated(&format!("{} objects were missed", world.ledger().missed));
    }
}
