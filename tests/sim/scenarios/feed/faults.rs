//! The faults of a feed. Each lasts for a time of its own, so they overlap.

use super::{Feed, STEP, plan::Plan, publisher::is_ready};
use crate::{
    queue::{MS, Nanos},
    world::World,
};

/// The wall clock at the beginning of a run.
const WALL_MS: u64 = 1_800_000_000_000;
/// Maximum number of addresses through which a node joins.
const BOOTSTRAPS_MAX: u32 = 4;

/// The faults that last.
#[derive(Debug)]
pub(super) struct Faults {
    capacity: u16,
    /// For each host: by how much its wall clock is ahead.
    skews_ms: Vec<u64>,
    /// For each host: the time before which its node does not start again.
    down_until: Vec<Nanos>,
    /// The cuts: the hosts on the one side, and the time of healing.
    cuts: Vec<(Vec<u32>, Nanos)>,
}

impl Faults {
    /// Starts the hosts of `plan`.
    pub(super) fn start_hosts(world: &mut World, plan: &Plan) -> Self {
        let down_until = vec![0; plan.hosts as usize];
        let skews_ms = (0..plan.hosts).map(|_| world.rng.u64(..plan.skew_ms)).collect();
        let faults = Self { capacity: plan.capacity, skews_ms, down_until, cuts: Vec::new() };
        for _ in 0..plan.hosts {
            world.add_host();
        }
        for host in 0..plan.hosts {
            faults.start(world, host);
        }
        world.run(500 * MS);
        faults
    }

    fn start(&self, world: &mut World, host: u32) {
        let hosts = self.down_until.len() as u32;
        let bootstraps: Vec<u32> = (1..hosts.min(BOOTSTRAPS_MAX + 1)).map(|step| (host + step) % hosts).collect();
        world.hosts[host as usize].wall_ms = WALL_MS + world.now() / MS + self.skews_ms[host as usize];
        world.start(host, &bootstraps, |config| config.capacity = Some(self.capacity));
    }

    /// Ends the faults whose time is over.
    pub(super) fn tend(&mut self, world: &mut World) {
        for (host, until) in (0..).zip(&self.down_until) {
            if world.mesh(host).is_none() && world.now() >= *until {
                self.start(world, host);
            }
        }
        let before = self.cuts.len();
        self.cuts.retain(|(_, until)| world.now() < *until);
        if self.cuts.len() < before {
            self.apply_cuts(world);
        }
    }

    fn apply_cuts(&self, world: &mut World) {
        world.say(|| format!("cut off: {:?}", self.cuts));
        world.net.heal();
        for (side, _) in &self.cuts {
            for other in (0..world.hosts.len() as u32).filter(|host| !side.contains(host)) {
                for host in side {
                    world.net.cut(*host, other);
                    world.net.cut(other, *host);
                }
            }
        }
        world.flush_held();
    }

    /// Heals the network, and lets every node start again.
    pub(super) fn end(&mut self, world: &mut World) {
        self.down_until.fill(0);
        for host in &mut world.hosts {
            host.doomed = None;
        }
        self.cuts.clear();
        self.apply_cuts(world);
    }

    /// Whether every node is at work.
    pub(super) fn are_over(&self, world: &World) -> bool {
        (0..self.down_until.len() as u32).all(|host| is_ready(world, host))
    }
}

impl Feed {
    /// Begins a fault, if one is due in this step.
    pub(super) fn strike(&mut self, world: &mut World, plan: &Plan) {
        if plan.republishes && world.rng.u64(..plan.duration / 3) < STEP {
            self.publisher.stop(world, &self.track, &mut self.record, !plan.is_orderly);
        }
        if world.rng.u64(..plan.fault_interval) >= STEP {
            return;
        }
        if plan.is_orderly {
            return self.strike_in_order(world, plan);
        }
        let kind = world.rng.u8(..if plan.has_cuts { 9 } else { 6 });
        let victims = self.draw_victims(world, plan);
        if kind >= 7 {
            self.faults.cuts.push((victims, world.now() + world.rng.u64(..plan.outage_max)));
            return self.faults.apply_cuts(world);
        }
        for host in victims {
            let outage = world.rng.u64(..plan.outage_max);
            let until = world.now() + outage;
            match kind {
                0 | 1 if !is_ready(world, host) => continue,
                // Unlike the program, the node does not wait for its receivers first.
                0 => world.leave(host),
                1 => world.hand_over_and_leave(host),
                2 => world.crash(host),
                3 => world.power_off(host),
                4 => world.doom(host),
                5 => {
                    self.stop_followers(world, host, until);
                    continue;
                }
                _ => {
                    world.stall(host, outage);
                    continue;
                }
            }
            self.faults.down_until[host as usize] = until;
        }
    }

    /// Stops the followers of a host, or restarts its node as soon as the last restarted node has a peer again.
    fn strike_in_order(&mut self, world: &mut World, plan: &Plan) {
        let host = world.rng.u32(..plan.hosts);
        let is_linked = |host| world.mesh(host).is_some_and(|mesh| mesh.table().live_len() > 1);
        if !self.faults.are_over(world) || !(0..plan.hosts).all(is_linked) {
            return;
        }
        if world.rng.u8(..4) == 0 {
            let until = world.now() + world.rng.u64(..plan.outage_max);
            self.stop_followers(world, host, until);
        } else {
            world.hand_over_and_leave(host);
        }
    }

    fn stop_followers(&mut self, world: &mut World, host: u32, until: Nanos) {
        for follower in self.followers.iter_mut().filter(|follower| follower.host == host) {
            follower.stop(world, &self.track, until);
        }
    }

    /// One host, the publisher's, some, or all.
    fn draw_victims(&self, world: &mut World, plan: &Plan) -> Vec<u32> {
        match world.rng.u8(..10) {
            0 => (0..plan.hosts).collect(),
            1 | 2 => (0..plan.hosts).filter(|_| world.rng.bool()).collect(),
            3 | 4 => vec![self.publisher.host],
            _ => vec![world.rng.u32(..plan.hosts)],
        }
    }
}
