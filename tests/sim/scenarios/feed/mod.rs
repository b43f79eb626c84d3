//! A feed under drawn restarts, kills, stalls and cuts. The publisher and the followers are programs of their own: they outlive
//! their nodes, as `publish --reconnect` and `subscribe --follow` do.

mod faults;
mod follower;
mod plan;
mod publisher;
mod record;

use banyan_gossip::TrackName;

use self::{faults::Faults, follower::Follower, plan::Plan, publisher::Publisher, record::Record};
use super::{Params, Scenario, setup};
use crate::{
    measure::Report,
    queue::{MS, Nanos, SECOND},
    world::World,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "feed",
    claim: "through drawn restarts, kills and cuts, a follower gets each kept object once and in order, and is told of every other",
    nodes: 0,
    run,
};

/// The interval at which the programs act.
const STEP: Nanos = 25 * MS;
/// The time after the last fault within which every follower must have caught up. A node without a path to an origin searches
/// for a minute before it tells a gap.
const CATCH_UP_MAX: Nanos = 90 * SECOND;
/// The time within which the end of the last publication must reach every follower.
const END_MAX: Nanos = 30 * SECOND;

/// The programs around the mesh, and what has become of their objects.
struct Feed {
    track: TrackName,
    faults: Faults,
    publisher: Publisher,
    followers: Vec<Follower>,
    record: Record,
}

fn run(world: &mut World, params: &Params, report: &mut Report) {
    let plan = Plan::draw(&mut world.rng, params.nodes);
    world.say(|| format!("{plan:?}"));
    world.awaits_followers = true;
    let mut feed = Feed {
        track: setup::track(),
        faults: Faults::start_hosts(world, &plan),
        publisher: Publisher::new(&plan),
        followers: plan.followers.iter().enumerate().map(|(number, host)| Follower::new(number, *host)).collect(),
        record: Record::new(&plan),
    };
    let end = world.now() + plan.duration;
    while world.now() < end {
        feed.strike(world, &plan);
        feed.step(world);
    }

    feed.faults.end(world);
    feed.publisher.calm_down();
    let took = feed.run_until(world, CATCH_UP_MAX, "has not caught up", Follower::has_caught_up);
    report.set("caught_up_s", took as f64 / SECOND as f64);
    feed.publisher.wind_up();
    let took = feed.run_until(world, END_MAX, "is not at the end", Follower::is_at_end);
    report.set("ended_s", took as f64 / SECOND as f64);
    report.nodes = plan.hosts as usize;
    feed.record.report(report);
}

impl Feed {
    /// Lets the programs act, and a step of time pass.
    fn step(&mut self, world: &mut World) {
        self.faults.tend(world);
        self.record.observe(world, &self.track);
        self.publisher.step(world, &self.track, &mut self.record);
        for follower in &mut self.followers {
            follower.step(world, &self.track, &mut self.record);
        }
        world.run(STEP);
    }

    /// Runs until all faults and the publisher's work are over, and `is_done` holds for every follower. Returns the time taken.
    fn run_until(
        &mut self,
        world: &mut World,
        limit: Nanos,
        failure: &str,
        is_done: fn(&Follower, &Record) -> bool,
    ) -> Nanos {
        let began = world.now();
        loop {
            self.step(world);
            let late = self.followers.iter().find(|follower| !is_done(follower, &self.record));
            if late.is_none() && self.faults.are_over(world) && self.publisher.is_done() {
                return world.now() - began;
            }
            if world.now() >= began + limit {
                match late {
                    Some(follower) if self.publisher.is_done() => world.violated(&format!("{follower} {failure}")),
                    _ => world.violated("the publisher is still held up"),
                }
            }
        }
    }
}
