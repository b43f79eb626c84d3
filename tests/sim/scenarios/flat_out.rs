//! A reliable track that is published as fast as it goes.

use banyan_proto::relay::Mode;

use super::{Params, Scenario, links, setup};
use crate::{
    measure::{Report, percentile},
    queue::{MS, Nanos, SECOND},
    world::World,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "flat-out",
    claim: "a reliable track that is published as fast as it goes fills the links, stands in no long queue, and loses nothing when relays die",
    nodes: 24,
    run,
};

const OBJECT: usize = 16 * 1024;
/// For the trees to fit, and to be measured then.
const LEARN: Nanos = 5 * SECOND;
const MEASURED: Nanos = 10 * SECOND;
/// A chain gives everybody nearly all of a link.
const SHARE_MIN: f64 = 0.66;

fn run(world: &mut World, params: &Params, report: &mut Report) {
    links::mesh(world, params, |_| links::EQUAL);
    setup::follow_all(world, Mode::Reliable, 100 * MS);
    world.run_until(10 * SECOND, |world| world.measure.waiting() == 0);
    let (track, began) = (setup::track(), world.now());
    let epoch = world.epoch(0, &track).expect("host 0 publishes");
    let followers = 1..world.hosts.len() as u32;
    let at = |world: &World| -> Vec<u64> {
        followers.clone().map(|host| world.ledger().next_of(host, &track, epoch).unwrap_or(0)).collect()
    };
    let publish = |world: &mut World| {
        while world.publish_object(0, &track, OBJECT).is_some() {}
        world.run(MS);
    };
    let (mut before, mut delays) = (Vec::new(), Vec::new());
    while world.now() < began + LEARN + MEASURED {
        publish(world);
        if world.now() < began + LEARN {
            before = at(world);
        } else if (world.now() - began) % (100 * MS) < MS {
            delays.extend(world.behind(&track).iter().map(|(_, behind)| *behind));
        }
        if params.timeline && (world.now() - began) % SECOND < MS {
            let got = at(world);
            let depth = world.running().filter_map(|(_, mesh)| mesh.tree(&track)?.depth()).max();
            let (least, most) = (got.iter().min(), got.iter().max());
            let moves = world.measure.moves_since(world.now().saturating_sub(SECOND)).count();
            eprintln!(
                "{:4} s: objects {least:?} to {most:?}, depth {depth:?}, {moves} moves",
                (world.now() - began) / SECOND
            );
        }
    }
    let got = at(world).into_iter().zip(before).map(|(after, before)| after - before);
    let bytes = got.min().unwrap_or(0) * OBJECT as u64;
    let share = bytes as f64 * SECOND as f64 / MEASURED as f64 / links::LINK as f64;
    report.set("slowest_share", share);
    report.set_some("behind_p50_ms", percentile(&delays, 0.5, MS));
    report.set_some("behind_p99_ms", percentile(&delays, 0.99, MS));
    report.set("moves_mean", world.measure.moves_since(began).count() as f64 / followers.len() as f64);
    world.report_depth(report, 2);
    if share < SHARE_MIN {
        world.miss(&format!("the slowest gets {share:.2} of a link, at least {SHARE_MIN} was claimed"));
    }
    super::demand(world, report, "behind_p99_ms", 1_000.0);
    for (above, end) in links::DEATHS {
        end(world, links::above_a_fork(world, above));
        for _ in 0..3 * SECOND / MS {
            publish(world);
        }
    }
    world.run(5 * SECOND);
    for host in followers.filter(|host| world.mesh(*host).is_some()).collect::<Vec<_>>() {
        world.demand_complete(host, &track, epoch);
    }
    report.set("missed", world.ledger().missed as f64);
    super::forbid(world, report, "missed");
}
