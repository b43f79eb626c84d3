//! Measures the processor time of each stage that a piece passes, and for how long the disk and the links are busy.
//!
//! The meters run for the whole node, because transfers share what they measure. A job compares two [`Reading`]s.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    mem::DropGuard,
    pin::pin,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{Usage, serve::connections::CONNECTIONS_MAX};
use banyan_system::{activity::Stopwatch, lock, platform::process};

use crate::parallel;

/// A kind of work on the pieces of transfers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Reading files.
    Read,
    /// Hashing what is to be sent, and verifying what has arrived.
    Hash,
    /// Compressing and decompressing.
    Compress,
    /// Encrypting, and writing to sockets.
    Send,
    /// Reading from sockets, and decrypting.
    Receive,
    /// Writing and syncing files.
    Write,
    /// Deciding which piece goes where. Only this stage is serial: it has one task for each job and for each peer.
    Schedule,
}

/// The meters of one node.
#[derive(Debug, Default)]
pub struct Meters {
    /// The processor time of each stage, in nanoseconds.
    stages: [AtomicU64; Stage::ALL.len()],
    pub(crate) sent_bytes: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
    /// The number of disk operations under way. `disk` runs while there is one.
    disk_operations: Mutex<usize>,
    disk: Stopwatch,
    /// For each peer that is being served, the time for which all connections to it were full.
    links: Mutex<BTreeMap<PeerId, Weak<Stopwatch>>>,
}

/// The state of the meters at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Reading {
    pub(crate) at: Instant,
    /// The processor time of this process, and that of its connections in each direction.
    running: [Duration; 3],
    /// For how long each thread has waited for a processor. The machine's load would not tell whether the node needs one.
    queued: BTreeMap<u32, Duration>,
    disk: Duration,
    links: BTreeMap<PeerId, (Weak<Stopwatch>, Duration)>,
}

impl Stage {
    /// All stages, each with its name in the metrics.
    pub const ALL: [(Self, &str); 7] = [
        (Self::Read, "read"),
        (Self::Hash, "hash"),
        (Self::Compress, "compress"),
        (Self::Send, "send"),
        (Self::Receive, "receive"),
        (Self::Write, "write"),
        (Self::Schedule, "schedule"),
    ];
}

impl Meters {
    /// The processor time that `stage` has taken.
    pub fn stage_time(&self, stage: Stage) -> Duration {
        Duration::from_nanos(self.stages[stage as usize].load(Relaxed))
    }

    /// The time in which at least one disk operation was under way.
    pub fn disk_time(&self) -> Duration {
        self.disk.total(Instant::now())
    }

    /// The bytes that were (sent, received) for files, after compression.
    pub fn bytes(&self) -> (u64, u64) {
        (self.sent_bytes.load(Relaxed), self.received_bytes.load(Relaxed))
    }

    /// Does `work`, and counts it for `stage`.
    pub(crate) fn time<T>(&self, stage: Stage, work: impl FnOnce() -> T) -> T {
        let _disk = matches!(stage, Stage::Read | Stage::Write).then(|| self.use_disk());
        let begun = process::thread_time();
        let result = work();
        self.stages[stage as usize].fetch_add(process::thread_time().saturating_sub(begun).as_nanos() as u64, Relaxed);
        result
    }

    /// Awaits `work`, and counts the time in which it runs for `stage`.
    pub(crate) async fn time_task<T>(&self, stage: Stage, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| self.time(stage, || work.as_mut().poll(cx))).await
    }

    /// Counts the disk as busy until the result is dropped.
    pub(crate) fn use_disk(&self) -> impl Sized {
        let change = |by: isize| {
            let mut count = lock(&self.disk_operations);
            *count = count.saturating_add_signed(by);
            if *count > 0 { self.disk.start(Instant::now()) } else { self.disk.stop(Instant::now()) }
        };
        change(1);
        DropGuard::new((), move |()| change(-1))
    }

    /// A new stopwatch, which is to run while all connections to `peer` are full.
    pub(crate) fn link(&self, peer: PeerId) -> Arc<Stopwatch> {
        let (full, mut links) = (Arc::default(), lock(&self.links));
        links.retain(|_, other| other.strong_count() > 0);
        links.insert(peer, Arc::downgrade(&full));
        full
    }

    pub(crate) fn read(&self) -> Reading {
        let at = Instant::now();
        let own = Duration::from_secs_f64(process::cpu_seconds());
        let link =
            |(peer, full): (&PeerId, &Weak<Stopwatch>)| Some((*peer, (Weak::clone(full), full.upgrade()?.total(at))));
        Reading {
            at,
            running: [own, self.stage_time(Stage::Send), self.stage_time(Stage::Receive)],
            queued: process::run_queue_times(),
            disk: self.disk.total(at),
            links: lock(&self.links).iter().filter_map(link).collect(),
        }
    }

    /// How busy this node has been since the reading `before`.
    pub(crate) fn usage_since(&self, before: &Reading) -> Usage {
        let now = self.read();
        let [own, send, receive] =
            std::array::from_fn(|clock| now.running[clock].saturating_sub(before.running[clock]));
        let queued =
            now.queued.iter().map(|(id, time)| time.saturating_sub(before.queued.get(id).copied().unwrap_or_default()));
        let of_all_cores = (own + queued.sum::<Duration>()) / parallel::cores() as u32;
        let links = now.links.iter().map(|(peer, (stopwatch, time))| {
            let earlier = before.links.get(peer).filter(|(earlier, _)| earlier.ptr_eq(stopwatch));
            (*peer, time.saturating_sub(earlier.map_or(Duration::ZERO, |(_, time)| *time)))
        });
        Usage {
            processors: of_all_cores.max(send.max(receive) / CONNECTIONS_MAX as u32),
            disk: now.disk.saturating_sub(before.disk),
            network: links.filter(|(_, time)| !time.is_zero()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread::sleep;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test has no runtime to block")]
    fn overlapping_disk_operations_count_once_and_only_since_the_reading() {
        let (meters, peer, pause) = (Meters::default(), PeerId::from_key_bytes([1; 32]), Duration::from_millis(5));
        let full = meters.link(peer);
        full.start(Instant::now());
        meters.time(Stage::Read, || sleep(4 * pause));
        let before = meters.read();
        meters.time(Stage::Write, || {
            meters.time(Stage::Read, || sleep(pause));
            sleep(pause);
        });
        let (usage, elapsed) = (meters.usage_since(&before), before.at.elapsed());
        assert!((2 * pause..=elapsed).contains(&usage.disk), "{usage:?}");
        assert!(matches!(usage.network[..], [(to, time)] if to == peer && (2 * pause..=elapsed).contains(&time)));
        assert_eq!(meters.stage_time(Stage::Hash), Duration::ZERO);
    }
}
