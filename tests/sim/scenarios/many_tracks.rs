//! More tracks than a row lists, over few slots; a relay of many of them dies.

use banyan_gossip::TrackName;
use banyan_proto::relay::Mode;

use super::{Params, Scenario, setup};
use crate::{
    measure::Report,
    queue::{MS, SECOND},
    world::World,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "many-tracks",
    claim: "tracks that no row lists are found, followed and repaired like others",
    nodes: 9,
    run,
};

/// Tracks of host 0: three times what a row lists.
const TRACKS: usize = 36;

fn run(world: &mut World, params: &Params, report: &mut Report) {
    setup::mesh(world, params, 3);
    let tracks: Vec<TrackName> = (0..params.tracks.unwrap_or(TRACKS))
        .map(|index| TrackName::new(&format!("cam/{index}")).expect("valid"))
        .collect();
    let hosts = 1..world.hosts.len() as u32;
    // Some follow before there is anything to follow.
    for (index, track) in tracks.iter().enumerate() {
        if index % 2 == 0 {
            hosts.clone().for_each(|host| world.subscribe(host, track));
        }
        assert!(world.publish(0, track, Mode::Reliable), "host 0 publishes");
        if index % 2 == 1 {
            hosts.clone().for_each(|host| world.subscribe(host, track));
        }
    }
    let began = world.now();
    let settled = |world: &World| tracks.iter().try_for_each(|track| world.one_tree(track));
    if !world.run_until(10 * SECOND, |world| settled(world).is_ok()) {
        let why = settled(world).err().unwrap_or_default();
        world.violated(&format!("not everyone is fed 10 s after the start: {why}"));
    }
    report.set("settled_s", (world.now() - began) as f64 / SECOND as f64);
    let round = |world: &mut World, times: usize| {
        for _ in 0..times {
            for track in &tracks {
                world.publish_object(0, track, 200);
            }
            world.run(50 * MS);
        }
    };
    round(world, 10);
    let fed = |world: &World, host: u32| {
        world.mesh(host).map_or(0, |mesh| mesh.trees().map(|(_, tree)| tree.children().count()).sum::<usize>())
    };
    let victim = hosts.clone().max_by_key(|host| fed(world, *host)).expect("there are others");
    report.set("orphans", fed(world, victim) as f64);
    let since = world.now();
    world.crash(victim);
    round(world, 20);
    world.report_repairs(report, since);
    let idle = (world.now(), world.traffic());
    world.run(10 * SECOND);
    world.report_traffic(report, "idle", idle.1, idle.0);
    let rests = |world: &World| settled(world).and_then(|()| world.tables_equal());
    if !world.run_until(30 * SECOND, |world| rests(world).is_ok()) {
        let why = rests(world).err().unwrap_or_default();
        world.violated(&format!("not at rest 40 s after the death of a relay: {why}"));
    }
    for track in &tracks {
        let epoch = world.epoch(0, track).expect("host 0 publishes");
        for host in hosts.clone().filter(|host| *host != victim) {
            world.demand_complete(host, track, epoch);
        }
    }
    if world.ledger().missed > 0 {
        world.violated(&format!("{} objects of reliable tracks were lost", world.ledger().missed));
    }
}
