//! The download of a package: chooses its sources, and reports its progress.
//!
//! As in BitTorrent, a *seeder* has the whole package. In a push, the targets instead form a *ring*, in which each fetches
//! from its neighbours. A *site* is a group of nodes with a fast network between them; its nodes share what crosses a slow
//! link.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    CongestedSeeders, Swarm, Topology,
    download::{Bottleneck, Input, SOURCES_MAX},
};
use banyan_system::logging;
use tokio::time::{MissedTickBehavior, interval};

use super::{
    Exchange,
    disk::{Disk, DiskDownload},
    fetcher::Fetcher,
};
use crate::library::{
    error::LibraryError,
    jobs::{Job, Phase},
    meters::Stage,
    packages::Partial,
};

/// Maximum number of sources that a job uses at a time; each needs a link.
const SOURCES_ASKED_MAX: usize = 32;
/// The interval between searches for sources, and between progress reports.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_millis(250);

impl Exchange {
    /// Fetches the pieces that `download` lacks, from any holders but the `bad_sources`, which have sent a wrong manifest.
    pub(crate) async fn fetch_pieces(
        self: &Arc<Self>,
        job: &Arc<Job>,
        download: DiskDownload,
        partial: &Arc<Partial>,
        bad_sources: BTreeSet<PeerId>,
    ) -> Result<DiskDownload, LibraryError> {
        job.set_running(Phase::Fetching);
        let (manifest, have) = (Arc::clone(download.manifest()), download.have().clone());
        let mut fetcher = Fetcher::new(self, manifest, have, partial.deferred.clone());
        for source in bad_sources {
            fetcher.planner.handle_input(Instant::now(), Input::Misbehaved { source });
        }
        let is_alone = job.pushed.as_ref().is_some_and(|pushed| pushed.peers.is_empty());
        let mut disk = Disk::new(self.codec.clone(), download, Arc::clone(partial), !is_alone);
        let congested = CongestedSeeders::default();
        let fetch = Fetch { exchange: Arc::clone(self), job: Arc::clone(job), fetcher, congested };
        let gone =
            || LibraryError::BadRoot(format!("{} was removed, replaced or emptied", partial.root.path.display()));
        let fetching = self.cx.meters.time_task(Stage::Schedule, fetch.run(&mut disk));
        let outcome = partial.root.closed_token.run_until_cancelled(fetching).await;
        let download = disk.finish().await;
        self.codec.buffers.release();
        outcome.unwrap_or_else(|| Err(gone()))?;
        download
    }
}

/// The state of a running download.
struct Fetch {
    exchange: Arc<Exchange>,
    job: Arc<Job>,
    fetcher: Fetcher,
    congested: CongestedSeeders,
}

impl Fetch {
    async fn run(mut self, disk: &mut Disk) -> Result<(), LibraryError> {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_first_tick = true;
        while !self.fetcher.planner.is_complete() {
            tokio::select! {
                biased;
                error = self.job.interrupted() => return Err(error),
                _ = tick.tick() => {}
                result = self.fetcher.run(disk) => {
                    result?;
                    break;
                }
            }
            let swarm = self.swarm();
            let around = self.surroundings(&swarm).await;
            let now = Instant::now();
            self.update_topology(now, around.as_ref());
            self.update_sources(now, &swarm, around.as_ref());
            // Do not report the job as waiting while sources that were only just asked have yet to answer.
            if !std::mem::take(&mut is_first_tick) || self.fetcher.sources.is_empty() {
                self.report_progress();
            }
            if self.fetcher.planner.explain() == Bottleneck::NoSource {
                self.exchange.check_unchanged(&self.job)?;
                self.check_sender()?;
            }
        }
        self.report_progress();
        Ok(())
    }

    /// Fails if the package is a transfer whose sender was quarantined. Its file has changed without a new date, and no
    /// other source will turn up.
    fn check_sender(&self) -> Result<(), LibraryError> {
        let is_left_out = self.job.pushed.as_ref().is_some_and(|pushed| self.fetcher.left_out.contains(&pushed.by));
        if is_left_out && self.job.is_transfer() {
            return Err(LibraryError::Changed(format!("{} has changed while it was being sent", self.job.name)));
        }
        Ok(())
    }

    /// The peers that offer the package, except for those that are left out.
    fn swarm(&self) -> Swarm {
        let mut swarm = self.exchange.packages.swarm(self.job.package);
        swarm.seeders.retain(|peer| !self.fetcher.left_out.contains(peer));
        swarm.fetchers.retain(|peer| !self.fetcher.left_out.contains(peer));
        swarm
    }

    /// Asks the core where the peers are. `None` if no slow link between sites is known.
    async fn surroundings(&mut self, swarm: &Swarm) -> Option<Topology> {
        let (me, pusher) = (self.exchange.cx.me, self.job.pushed.as_ref().map(|pushed| pushed.by));
        let port = &self.exchange.cx.port;
        // A pushing peer divides the pieces among its near targets itself.
        if pusher.is_none() {
            self.congested.update(swarm, &port.watch_paths(CongestedSeeders::candidates(swarm)).await);
        }
        // A ring saturates every link, so its nodes would mistake each other's queues for slow links. So only the pushing
        // node looks for those.
        let positions =
            port.positions(self.fetcher.planner.in_flight_bytes() > 0 && !self.fetcher.cut_through.is_in_ring()).await;
        self.congested.put_outside(me, swarm, positions.map(|peers| Topology { me, peers, pusher }))
    }

    /// Tells the planner whether this node is in the ring of a push, or else divides the pieces within its site.
    fn update_topology(&mut self, now: Instant, around: Option<&Topology>) {
        let ring = match (&self.job.pushed, around) {
            (Some(pushed), Some(around)) => around.ring(&pushed.peers),
            (Some(pushed), None) => Some(pushed.peers.clone()),
            (None, _) => None,
        };
        match ring {
            Some(members) if !members.is_empty() => {
                self.fetcher.planner.join_ring(members);
                self.fetcher.planner.set_topology(now, None);
            }
            _ => self.fetcher.planner.set_topology(now, around.cloned()),
        }
    }

    fn report_progress(&mut self) {
        self.job.note_traffic(std::mem::take(&mut self.fetcher.traffic));
        let labels = |peer: &PeerId| self.exchange.packages.label(peer);
        self.job.set_fetch_progress(self.fetcher.progress(), self.fetcher.planner.explain(), labels);
    }

    /// Chooses the peers to fetch from. Current sources are kept, unless the ring or the selection by site prefers others.
    fn choose_sources(&mut self, now: Instant, swarm: &Swarm, around: Option<&Topology>) -> BTreeSet<PeerId> {
        let mut holders: Vec<PeerId> =
            self.exchange.holders(&self.job).difference(&self.fetcher.left_out).copied().collect();
        let followed = self.fetcher.planner.ring_sources(now);
        self.fetcher.cut_through.set_in_ring(followed.is_some());
        if let (Some(followed), Some(pushed)) = (followed, &self.job.pushed) {
            // Whoever has the package without being in the ring helps as in any download.
            let offered_by = self.job.offered_by();
            let helps = |peer: &PeerId| {
                around.is_none_or(|around| around.is_near(peer))
                    && !pushed.peers.contains(peer)
                    && (swarm.seeders.contains(peer) || offered_by.contains(peer))
            };
            let is_needed = |peer: &PeerId| *peer == pushed.by || followed.contains(peer);
            holders.retain(|peer| is_needed(peer) || helps(peer));
            sort::by_key(&mut holders, |peer| (!is_needed(peer), !self.fetcher.sources.contains_key(peer)));
            return holders.into_iter().take(SOURCES_ASKED_MAX.max(followed.len() + 1)).collect();
        }
        fastrand::shuffle(&mut holders);
        sort::by_key(&mut holders, |peer| !self.fetcher.sources.contains_key(peer));
        let room = SOURCES_ASKED_MAX.min(SOURCES_MAX - self.fetcher.left_out.len().min(SOURCES_MAX));
        let Some(around) = around else { return holders.into_iter().take(room).collect() };
        around.choose(&holders, |peer| swarm.seeders.contains(peer), room)
    }

    fn update_sources(&mut self, now: Instant, swarm: &Swarm, around: Option<&Topology>) {
        self.leave_out_misstated(now);
        // Carry out the planner's quarantine outputs before choosing sources.
        self.fetcher.carry_out(now);
        let holders = self.choose_sources(now, swarm, around);
        self.fetcher.set_sources(now, holders);
    }

    /// Excludes from this download the sources that advertise the package with a size that differs from the manifest's.
    fn leave_out_misstated(&mut self, now: Instant) {
        for source in self.exchange.packages.misstating(&self.fetcher.manifest) {
            if self.fetcher.left_out.insert(source) {
                logging::warn!(job = self.job.id, peer = %source, "a source offers a package with a wrong size");
                self.fetcher.planner.handle_input(now, Input::Misbehaved { source });
            }
        }
    }
}
