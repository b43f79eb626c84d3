//! Shared parts of the scenarios in which computing costs time: the mesh, tracks of short lines, meters and bounds.

use std::net::Ipv4Addr;

use banyan_gossip::{Label, TrackName};
use banyan_proto::{
    mesh::{Config, Input},
    relay::Mode,
};

use super::{Params, setup};
use crate::{
    host::Traffic,
    measure::Report,
    queue::{MS, Nanos, SECOND},
    world::World,
};

/// Largest mesh that forms by itself, with host 0 as everybody's bootstrap address. Larger ones are handed their rows.
const SELF_FORMED_MAX: usize = 300;
/// Most hosts times tracks that are checked after every step, unless that is asked for.
const STRICT_MAX: usize = 100;
/// Bytes of a line.
const LINE_BYTES: usize = 18;

/// Forms a mesh at no cost, then enables costs. `cores` is shared by all hosts, unless the parameters say otherwise.
pub(super) fn mesh(world: &mut World, params: &Params, tracks: usize, cores: Option<usize>, capacity: Option<u16>) {
    world.options.strict = params.strict || params.nodes * tracks <= STRICT_MAX;
    let configure = |config: &mut Config| {
        config.capacity = capacity;
        config.gossip.table_rows_max = params.table_rows.unwrap_or(config.gossip.table_rows_max);
    };
    let by_itself = params.nodes <= SELF_FORMED_MAX;
    for _ in 0..params.nodes {
        let host = world.add_host();
        world.start(host, if by_itself { &[0] } else { &[] }, |config| {
            configure(config);
            config.label = Some(Label::new(&format!("h{host}")).expect("valid"));
        });
        // Rows are as long as those of the program, which listens for TCP and QUIC.
        let ip = Ipv4Addr::from_bits(10 << 24 | host);
        let addresses = vec![format!("/ip4/{ip}/tcp/22692"), format!("/ip4/{ip}/udp/22692/quic-v1")];
        world.with_mesh(host, |mesh, now| mesh.handle_input(now, Input::Addresses(addresses)));
        // Spread over a second, so that the timers of the hosts are not in step.
        world.run(SECOND / params.nodes as Nanos);
    }
    if !by_itself {
        world.run(SECOND);
        world.introduce_all();
        world.run(3 * SECOND);
    }
    setup::meet(world);
    if let Some(cores) = params.cores.or(cores) {
        world.share_cores(cores);
        // Processes of one machine have no cables between them.
        world.net.weather.latency = (MS / 50, MS / 20);
    }
    world.enable_costs();
}

/// A track of short lines that all other hosts follow.
#[derive(Debug)]
pub(super) struct Lines {
    pub(super) track: TrackName,
    pub(super) origin: u32,
    pub(super) mode: Mode,
    /// Lines that the publisher has written and its node has not taken yet.
    unsent: u64,
}

impl Lines {
    /// Lets all hosts but `origin` subscribe to a track that is not published yet.
    pub(super) fn awaited(world: &mut World, index: usize, origin: u32, mode: Mode) -> Self {
        let track = TrackName::new(&format!("feed/{index}")).expect("valid");
        (0..world.hosts.len() as u32).filter(|host| *host != origin).for_each(|host| world.subscribe(host, &track));
        Self { track, origin, mode, unsent: 0 }
    }

    pub(super) fn publish(&self, world: &mut World) {
        assert!(world.publish(self.origin, &self.track, self.mode), "host {} publishes {}", self.origin, self.track);
    }

    /// The hosts that follow the track and run.
    pub(super) fn followers(&self, world: &World) -> Vec<u32> {
        world.running().map(|(host, _)| host).filter(|host| *host != self.origin).collect()
    }

    pub(super) fn epoch(&self, world: &World) -> u64 {
        world.epoch(self.origin, &self.track).expect("the track is published")
    }

    /// Lines that are written and that followers have not got, summed over the followers.
    pub(super) fn lacking(&self, world: &World) -> u64 {
        let epoch = self.epoch(world);
        let lacking = |host| self.unsent + world.ledger().lacking(host, &self.track, epoch);
        self.followers(world).into_iter().map(lacking).sum()
    }

    fn flush(&mut self, world: &mut World) {
        while self.unsent > 0 && world.publish_object(self.origin, &self.track, LINE_BYTES).is_some() {
            self.unsent -= 1;
        }
    }
}

/// Writes `per_second` lines a second to each track for a while. The tracks take turns at even intervals.
pub(super) fn write(world: &mut World, tracks: &mut [Lines], per_second: u64, seconds: u64) {
    let pause = SECOND / per_second / tracks.len() as Nanos;
    for _ in 0..per_second * seconds {
        for lines in tracks.iter_mut() {
            lines.unsent += 1;
            lines.flush(world);
            world.run(pause);
        }
    }
}

/// Gives the last lines three seconds to arrive.
pub(super) fn drain(world: &mut World, tracks: &mut [Lines]) {
    for _ in 0..30 {
        tracks.iter_mut().for_each(|lines| lines.flush(world));
        world.run(100 * MS);
    }
}

/// The mean cost of a node over a period.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    pub(super) seconds: f64,
    /// Kilobytes on the wire.
    pub(super) kb: f64,
    /// Milliseconds of processor time.
    pub(super) cpu_ms: f64,
    /// Kilobytes of gossip, without headers.
    pub(super) gossip_kb: f64,
    /// Kilobytes of probes of the uplink.
    pub(super) probe_kb: f64,
    /// Connections dialled.
    pub(super) dials: f64,
}

impl Cost {
    /// Measures what happens during `period`.
    pub(super) fn of(world: &mut World, period: impl FnOnce(&mut World)) -> Self {
        let (before, since) = (world.traffic(), world.now());
        period(world);
        let (after, nodes) = (world.traffic(), world.hosts.len() as f64);
        let mean = |of: fn(&Traffic) -> u64| (of(&after) - of(&before)) as f64 / nodes;
        Self {
            seconds: (world.now() - since) as f64 / SECOND as f64,
            kb: mean(|traffic| traffic.wire_bytes) / 1e3,
            cpu_ms: mean(|traffic| traffic.processor_ns) / 1e6,
            gossip_kb: mean(|traffic| traffic.gossip_bytes) / 1e3,
            probe_kb: mean(|traffic| traffic.probe_bytes) / 1e3,
            dials: mean(|traffic| traffic.dials),
        }
    }

    /// The cost beyond that of `base` over the same time.
    pub(super) fn beyond(self, base: Self) -> Self {
        let share = self.seconds / base.seconds;
        Self {
            seconds: self.seconds,
            kb: self.kb - base.kb * share,
            cpu_ms: self.cpu_ms - base.cpu_ms * share,
            gossip_kb: self.gossip_kb - base.gossip_kb * share,
            probe_kb: self.probe_kb - base.probe_kb * share,
            dials: self.dials - base.dials * share,
        }
    }

    /// Notes the sums.
    pub(super) fn report(self, report: &mut Report, name: &str) {
        report.set(&format!("{name}_kb"), self.kb);
        report.set(&format!("{name}_cpu_ms"), self.cpu_ms);
        report.set(&format!("{name}_gossip_kb"), self.gossip_kb);
        report.set(&format!("{name}_probe_kb"), self.probe_kb);
        report.set(&format!("{name}_dials"), self.dials);
    }

    /// Notes the rates.
    pub(super) fn report_rates(self, report: &mut Report, name: &str) {
        report.set(&format!("{name}_kbit_per_s"), self.kb * 8.0 / self.seconds);
        report.set(&format!("{name}_core_percent"), self.cpu_ms / 10.0 / self.seconds);
    }
}

/// Judges a report: the figures in `forbidden` must be 0, and those in `goals` should be at most their bounds.
pub(super) fn judge(world: &World, params: &Params, report: &Report, forbidden: &[&str], goals: &[(&str, f64)]) {
    if params.bounds {
        forbidden.iter().for_each(|name| super::forbid(world, report, name));
        goals.iter().for_each(|(name, most)| super::demand(world, report, name, *most));
    }
}
