//! Scheduling, in a world where computing costs time.
//!
//! A process with input waits for a core, and then works off its backlog for one time slice. The machines see the whole
//! slice as one instant; its packets leave when the work before them is paid for, and the core is taken until the end.

use super::{Event, World};
use crate::{
    costs,
    host::Arrival,
    processor::{Cores, Runner},
    queue::{MS, Nanos},
};

/// Longest time on a core while others wait, as with Linux's scheduler.
const TIME_SLICE: Nanos = 3 * MS;

impl World {
    /// From now on, work takes processor time, and connections need handshakes.
    pub fn enable_costs(&mut self) {
        self.costs = true;
        for host in &self.hosts {
            host.account.signatures.take();
        }
    }

    /// Puts all hosts on one machine with this many cores. Otherwise each host has one core to itself.
    pub fn share_cores(&mut self, cores: usize) {
        let machine = self.add_machine(cores);
        self.hosts.iter_mut().for_each(|host| host.account.machine = machine);
    }

    /// Makes all work of a host take `factor` times as long.
    pub fn set_slowness(&mut self, host: u32, factor: u64) {
        self.hosts[host as usize].account.slowness = factor;
    }

    /// Starts programs that do nothing but compute for `time`, `per_core` of them for each core that a host uses.
    pub fn spin(&mut self, per_core: usize, time: Nanos) {
        let used: std::collections::BTreeSet<usize> = self.hosts.iter().map(|host| host.account.machine).collect();
        for machine in used {
            let cores = &mut self.machines[machine];
            cores.queue.extend(std::iter::repeat_n(Runner::Spinner(self.now + time), per_core * cores.free_at.len()));
            self.dispatch(machine);
        }
    }

    pub(super) fn add_machine(&mut self, cores: usize) -> usize {
        self.machines.push(Cores::new(cores));
        self.machines.len() - 1
    }

    /// When a host has finished the work that it has begun, and can send.
    pub(crate) fn ready_at(&self, host: u32) -> Nanos {
        let place = &self.hosts[host as usize];
        if !self.costs {
            return self.now;
        }
        self.now.max(place.account.busy_until).max(place.stalled_until) + place.account.owed
    }

    /// Adds an arrival to the backlog of a host that runs.
    pub(super) fn enqueue(&mut self, host: u32, life: u32, arrival: Arrival) {
        if self.is_obsolete(host, &arrival) {
            return;
        }
        let place = &mut self.hosts[host as usize];
        place.backlog.push_back((life, arrival));
        if !std::mem::replace(&mut place.account.scheduled, true) {
            self.ask_for_core(host);
        }
    }

    /// Whether this is a timer that the program would have cancelled or moved, and would not wake up for.
    fn is_obsolete(&mut self, host: u32, arrival: &Arrival) -> bool {
        let (instant, now) = (self.instant(), self.now);
        let Some(process) = self.process(host) else {
            return true;
        };
        match arrival {
            Arrival::DialFailed { dial } => !process.dials.contains_key(dial),
            Arrival::Timer if process.timer > now => true,
            Arrival::Timer if process.mesh.poll_timeout().is_none_or(|at| at > instant) => {
                process.timer = Nanos::MAX;
                self.set_timer(host);
                true
            }
            _ => false,
        }
    }

    /// Puts a host into the run queue, as soon as it is neither on a core nor stalled.
    pub(super) fn ask_for_core(&mut self, host: u32) {
        let place = &self.hosts[host as usize];
        let (machine, at) = (place.account.machine, place.account.busy_until.max(place.stalled_until));
        if at > self.now {
            return self.queue.push(at, Event::Runnable(host));
        }
        self.machines[machine].queue.push_back(Runner::Node(host));
        self.dispatch(machine);
    }

    /// Gives the free cores of a machine to those who have waited longest.
    pub(super) fn dispatch(&mut self, machine: usize) {
        let now = self.now;
        self.machines[machine].dispatch_at.take_if(|at| *at <= now);
        while let Some(runner) = self.machines[machine].queue.front().copied() {
            let cores = &mut self.machines[machine];
            let (core, free_at) = cores.first_free();
            if free_at > now {
                if cores.dispatch_at.is_none() {
                    cores.dispatch_at = Some(free_at);
                    self.queue.push(free_at, Event::Dispatch(machine));
                }
                return;
            }
            cores.queue.pop_front();
            let took = match runner {
                Runner::Node(host) => self.run_slice(host),
                Runner::Spinner(until) if until <= now => 0,
                Runner::Spinner(_) => {
                    cores.queue.push_back(runner);
                    TIME_SLICE
                }
            };
            self.machines[machine].free_at[core] = now + took;
        }
    }

    /// Lets a host work for one time slice. Returns how long it kept the core.
    fn run_slice(&mut self, host: u32) -> Nanos {
        let (index, now) = (host as usize, self.now);
        if self.hosts[index].stalled_until <= now && !self.hosts[index].backlog.is_empty() {
            self.hosts[index].account.sockets.clear();
            self.charge(host, costs::WAKE);
            while let Some((life, arrival)) = self.hosts[index].backlog.pop_front() {
                if life == self.hosts[index].life {
                    self.charge_arrival(host, &arrival);
                    self.work(host, arrival);
                }
                if self.hosts[index].account.owed >= TIME_SLICE {
                    break;
                }
            }
            // As in the program, a timer waits for the end of a burst, not for the whole backlog.
            if self.process(host).is_some_and(|process| process.timer <= now) {
                self.work(host, Arrival::Timer);
            }
        }
        let place = &mut self.hosts[index];
        let took = std::mem::take(&mut place.account.owed);
        place.account.sockets.clear();
        place.account.busy_until = now + took;
        place.account.scheduled = !place.backlog.is_empty();
        if place.account.scheduled {
            self.queue.push(place.account.busy_until, Event::Runnable(host));
        }
        took
    }
}
