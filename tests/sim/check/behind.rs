//! Everybody gets a live track in time: soon after it begins to flow, and from then on.

use banyan_gossip::TrackName;

use super::since;
use crate::{
    queue::{MS, Nanos, SECOND},
    world::World,
};

/// Who is less behind than this is up to date.
const LATE: Nanos = 800 * MS;
/// So many of a hundred are to be up to date, for so long.
const SHARE: usize = 98;
const LASTING: Nanos = 5 * SECOND;

/// Since when nearly all subscribers of a track are up to date.
#[derive(Debug, Default)]
pub struct Settling {
    since: Option<Nanos>,
    /// Hosts that may be behind.
    excused: Vec<u32>,
}

impl Settling {
    /// Looks how far behind everybody is; often, while objects flow.
    pub fn look<'a>(&mut self, world: &World, tracks: impl IntoIterator<Item = &'a TrackName>) {
        let behind = tracks.into_iter().flat_map(|track| world.behind(track));
        let behind: Vec<_> = behind.filter(|(host, _)| !self.excused.contains(host)).collect();
        let in_time = behind.iter().filter(|(_, behind)| *behind < LATE).count();
        let settled = in_time * 100 >= behind.len() * SHARE;
        self.since = if settled { Some(self.since.unwrap_or(world.now())) } else { None };
    }

    /// A host may be behind from now on.
    pub fn excuse(&mut self, host: u32) {
        self.excused.push(host);
    }

    /// Objects that hosts have missed which are not excused.
    #[must_use]
    pub fn missed(&self, world: &World) -> u64 {
        world.ledger().missed_by.iter().filter(|(host, _)| !self.excused.contains(host)).map(|(_, missed)| missed).sum()
    }

    /// What was seen so far does not count.
    pub const fn restart(&mut self) {
        self.since = None;
    }

    /// When they came up to date, if that lasts.
    #[must_use]
    pub fn settled_at(&self, now: Nanos) -> Option<Nanos> {
        self.since.filter(|at| since(now, *at) >= LASTING)
    }
}

impl World {
    /// How far behind each running subscriber is: how long ago the object was published that it gets next.
    #[must_use]
    pub fn behind(&self, track: &TrackName) -> Vec<(u32, Nanos)> {
        let subscribers = self.running().map(|(host, _)| host).filter(|host| self.is_subscribed(*host, track));
        let epoch = self.running().filter_map(|(_, mesh)| Some(mesh.tree(track)?.source()?.epoch)).max().unwrap_or(0);
        subscribers.map(|host| (host, self.ledger().behind(self.now, host, track, epoch))).collect()
    }
}
