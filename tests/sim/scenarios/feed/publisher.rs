//! The publishing program: it reads a source, and resumes its publication on every new node of its host.

use banyan_gossip::TrackName;
use banyan_proto::relay::{
    Mark, Mode,
    history::{Keep, Replay},
};

use super::{
    STEP,
    plan::Plan,
    record::{Fate, Record, payload},
};
use crate::{
    data::Resumption,
    queue::{MS, Nanos, SECOND},
    world::World,
};

/// The phase of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The source yields objects.
    Busy,
    /// The source is silent, and no publication begins.
    Calm,
    /// A last publication is brought to its end.
    Last,
    /// That publication has ended.
    Over,
}

/// The one publisher of the track.
#[derive(Debug)]
pub(super) struct Publisher {
    pub(super) host: u32,
    mode: Mode,
    keep: Option<Keep>,
    object_interval: Nanos,
    large_percent: u8,
    phase: Phase,
    current: Option<Publishing>,
    /// No publication begins before this time.
    paused_until: Nanos,
}

/// One run of the program.
#[derive(Debug)]
struct Publishing {
    epoch: u64,
    began: Nanos,
    replay: Replay,
    /// The process of the host that has accepted the publication.
    life: Option<u32>,
    /// Set when the source has ended: how long the program then waits for its receivers.
    linger: Option<Nanos>,
    /// The time at which that process was told of the end.
    finished: Option<Nanos>,
}

impl Publisher {
    pub(super) const fn new(plan: &Plan) -> Self {
        Self {
            host: 0,
            mode: plan.mode,
            keep: plan.keep,
            object_interval: plan.object_interval,
            large_percent: plan.large_percent,
            phase: Phase::Busy,
            current: None,
            paused_until: 0,
        }
    }

    /// Makes the source silent.
    pub(super) const fn calm_down(&mut self) {
        self.phase = Phase::Calm;
    }

    /// Publishes a last object and the end, in a new publication if none is running.
    pub(super) const fn wind_up(&mut self) {
        self.phase = Phase::Last;
    }

    /// Whether the publisher has done all that its phase asks for.
    pub(super) fn is_done(&self) -> bool {
        match &self.current {
            Some(current) => current.life.is_some() && current.replay.unsent_len() == 0 && current.linger.is_none(),
            None => self.phase != Phase::Last,
        }
    }

    /// Lets the source end, or interrupts the program, or kills the program with its node.
    pub(super) fn stop(&mut self, world: &mut World, track: &TrackName, record: &mut Record, may_kill: bool) {
        let Some(current) = &mut self.current else { return };
        let is_served = current.life.is_some() && current.finished.is_none() && is_ready(world, self.host);
        let fate = match world.rng.u8(..4) {
            0 if is_served && world.is_origin_of(self.host, track, current.epoch) => {
                world.end_publication(self.host, track, false);
                Fate::Interrupted
            }
            1 if may_kill => {
                world.crash(self.host);
                Fate::Lost
            }
            _ => {
                current.linger = Some(world.rng.u64(..2 * SECOND));
                return;
            }
        };
        self.exit(world, record, fate);
    }

    fn exit(&mut self, world: &mut World, record: &mut Record, fate: Fate) {
        world.say(|| format!("the publisher exits: {fate:?}"));
        record.close(fate);
        self.current = None;
        self.paused_until = world.now() + if world.rng.bool() { 0 } else { world.rng.u64(..5 * SECOND) };
        if world.rng.u8(..4) == 0 {
            self.host = world.rng.u32(..world.hosts.len() as u32);
        }
    }

    pub(super) fn step(&mut self, world: &mut World, track: &TrackName, record: &mut Record) {
        if self.current.is_none() {
            self.begin(world, track, record);
        }
        self.read_source(world, record);
        self.reconnect(world, track, record);
        let Some(current) = &mut self.current else { return };
        if current.life.is_none() || !is_ready(world, self.host) {
            return;
        }
        if current.finished.is_none() && !world.is_origin_of(self.host, track, current.epoch) {
            world.violated("the publisher was overtaken, although it has no rival");
        }
        while let Some((object, _)) = current.replay.next_unsent()
            && world.publish_payload(self.host, track, &object).is_some()
        {
            current.replay.mark_sent(world.instant());
            record.add_object(world.now(), object.len());
            record.note_origin(world, self.host);
        }
        let Some(linger) = current.linger.filter(|_| current.replay.unsent_len() == 0) else { return };
        if current.finished.is_none() {
            world.end_publication(self.host, track, true);
            record.finish();
        }
        if world.now() >= *current.finished.get_or_insert(world.now()) + linger {
            self.exit(world, record, Fate::Complete);
        }
    }

    fn begin(&mut self, world: &mut World, track: &TrackName, record: &mut Record) {
        if matches!(self.phase, Phase::Busy | Phase::Last)
            && world.now() >= self.paused_until
            && is_ready(world, self.host)
            && let Some(epoch) = world.publish_kept(self.host, track, self.mode, self.keep)
        {
            world.say(|| format!("{} publishes {epoch}", self.host));
            record.begin(world, self.host, epoch);
            self.current = Some(Publishing {
                epoch,
                began: world.now(),
                replay: Replay::new(self.keep),
                life: Some(world.hosts[self.host as usize].life),
                linger: None,
                finished: None,
            });
        }
    }

    fn read_source(&mut self, world: &mut World, record: &Record) {
        let Some(current) = self.current.as_mut().filter(|current| current.linger.is_none()) else { return };
        let count = match self.phase {
            Phase::Busy if world.rng.u64(..self.object_interval) >= STEP => 0,
            Phase::Busy if world.rng.u8(..10) == 0 => world.rng.u32(2..8),
            Phase::Busy => 1,
            Phase::Calm | Phase::Over => 0,
            Phase::Last => {
                self.phase = Phase::Over;
                current.linger = Some(100 * MS);
                1
            }
        };
        for _ in 0..count {
            let length = match world.rng.u8(..100) {
                percent if percent < self.large_percent => world.rng.usize(4_000..200_000),
                90.. => 0,
                _ => world.rng.usize(..300),
            };
            let id = current.replay.sent_end() + current.replay.unsent_len() as u64;
            if current.replay.has_room() {
                current.replay.push(world.instant(), payload(record.newest(), id, length).into(), Mark::Plain);
            }
        }
    }

    /// Notices that the node has gone, and resumes on the next one.
    fn reconnect(&mut self, world: &mut World, track: &TrackName, record: &mut Record) {
        let Some(current) = &mut self.current else { return };
        let life = world.hosts[self.host as usize].life;
        let is_up = world.mesh(self.host).is_some() && !world.is_leaving(self.host);
        if current.life.take_if(|known| *known != life || !is_up).is_some() {
            current.finished = None;
            // An object may have been on its way to the node.
            if let Some((object, _)) = current.replay.next_unsent() {
                current.replay.mark_sent(world.instant());
                record.add_object(world.now(), object.len());
            }
        }
        // The program tries at intervals, so the node may have followers before it has a publisher.
        if current.life.is_none() && is_ready(world, self.host) && world.rng.u8(..4) == 0 {
            let resumption = Resumption { epoch: current.epoch, began: current.began, replay: &current.replay };
            if world.resume(self.host, track, (self.mode, self.keep), resumption).is_some() {
                world.say(|| format!("{} resumes {}", self.host, current.epoch));
                current.life = Some(life);
                record.note_origin(world, self.host);
            }
        }
    }
}

/// Whether the node of `host` serves programs now.
pub(super) fn is_ready(world: &World, host: u32) -> bool {
    world.is_awake(host) && !world.is_leaving(host)
}
