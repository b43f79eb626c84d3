//! Recording: the node subscribes to tracks, and writes them into files of a fixed duration.
//!
//! ```text
//! track ─► reader ─► backlog ─► writer ─► archive
//! ```
//!
//! The [reader] distinguishes a graceful end from a loss. The [backlog] bridges a slow or absent disk. The [writer] cuts a track
//! into files, and accounts for what they lack. The [archive] keeps the files within their quota and age, and knows how far each
//! track is recorded. So a recorder that starts again reads all that the mesh still has, and resumes where it left off.

mod archive;
mod backlog;
pub(crate) mod entry;
pub mod index;
mod outages;
mod pattern;
mod reader;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use banyan_gossip::TrackName;
use banyan_media::FileSegmenter;
use banyan_runtime::{
    Node, Start,
    service::Service,
    video::{RecorderStatus, SHORT_OUTAGE},
};
use banyan_system::{lock, spawn_blocking};
use futures::future::BoxFuture;
use tokio::{
    sync::Semaphore,
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

pub use self::{
    archive::Archive,
    entry::VERSION_FILE,
    pattern::{InvalidPattern, Pattern},
};
use self::{
    backlog::{BUFFER_BYTES, Backlog},
    reader::Reader,
    writer::Writer,
};

/// Maximum number of tracks that are recorded at a time.
pub const TRACKS_MAX: usize = 64;
/// The interval at which patterns are compared with the tracks that are being published. A new track's beginning stays in its
/// ring buffer for much longer.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time between two checks for recordings beyond their age.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

/// The recorders of a node.
#[derive(Debug)]
pub struct Recorders {
    patterns: BTreeSet<Pattern>,
    length: Duration,
    age: Option<Duration>,
    archive: Arc<Mutex<Archive>>,
    /// The free part of the buffer that all backlogs share.
    room: Arc<Semaphore>,
    running: BTreeMap<TrackName, Running>,
}

/// The two tasks of one track.
#[derive(Debug)]
struct Running {
    /// Ends the reader. The writer ends when it has emptied the backlog.
    release: CancellationToken,
    writing: JoinHandle<()>,
    status: RecorderStatus,
    /// When the track was last being published; `None` if it is named, and so is waited for.
    seen: Option<Instant>,
}

impl Service for Recorders {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.record(node, stop))
    }
}

impl Recorders {
    /// Recorders of the tracks of `patterns`. Their files have `length`, and are deleted at `age`.
    /// Without patterns they only look after earlier recordings.
    pub fn new(patterns: BTreeSet<Pattern>, length: Duration, age: Option<Duration>, mut archive: Archive) -> Self {
        archive.plan(patterns.len(), length);
        let (archive, room) = (Arc::new(Mutex::new(archive)), Arc::new(Semaphore::new(BUFFER_BYTES)));
        Self { patterns, length, age, archive, room, running: BTreeMap::new() }
    }

    /// A function that deletes the recording in a folder, and returns `false` if the folder holds none of this node. It blocks.
    pub fn remover(&self) -> impl Fn(&Path) -> io::Result<bool> + Send + Sync + use<> {
        let archive = Arc::clone(&self.archive);
        move |folder| lock(&archive).remove(folder)
    }

    /// Records until `stop` is cancelled, and then writes what is buffered.
    async fn record(mut self, node: Node, stop: CancellationToken) {
        let (mut named, mut prefixes) = (Vec::new(), Vec::new());
        // No task holds the archive yet, so its lock does not wait for a disk.
        let unfinished = std::mem::take(&mut lock(&self.archive).unfinished);
        for pattern in &self.patterns {
            match pattern {
                Pattern::Track(track) => {
                    let broke_off =
                        lock(&self.archive).checkpoint(track).is_some_and(|checkpoint| !checkpoint.ended_gracefully);
                    named.push((track.clone(), if broke_off { Start::Oldest } else { Start::Latest }));
                }
                Pattern::Prefix(prefix) => prefixes.push((prefix.clone(), node.video().add_recorder(pattern))),
            }
        }
        let tracks: Vec<TrackName> = named.iter().map(|(track, _)| track.clone()).collect();
        lock(&self.archive).list_in(node.video().clone(), &tracks);
        for (track, from) in named {
            self.start(&node, track, from, None, &stop);
        }
        for (track, name) in unfinished {
            self.warn_early_end(
                &node,
                &track,
                format!("{name} may end early, because the node or the disk has failed"),
            );
        }
        if let Some(age) = self.age {
            banyan_system::spawn(stop.clone().run_until_cancelled_owned(expire(Arc::clone(&self.archive), age)));
        }
        while !prefixes.is_empty() && !stop.is_cancelled() {
            self.search(&node, &prefixes, &stop).await;
            self.release_idle();
            stop.run_until_cancelled(sleep(SEARCH_INTERVAL)).await;
        }
        for running in self.running.into_values() {
            // A panic has been logged.
            let _ = running.writing.await;
        }
    }

    /// Reports that a recording of `track` may end early, whether or not that is being recorded.
    fn warn_early_end(&self, node: &Node, track: &str, warning: String) {
        if let Some((_, running)) = self.running.iter().find(|(name, _)| name.as_str() == track) {
            return running.status.warn_early_end(warning);
        }
        let status = node.video().add_recorder(&track);
        status.warn_early_end(warning);
        status.retire();
    }

    /// Starts a recorder for each track that is being published, and begins with one of the `prefixes`.
    async fn search(&mut self, node: &Node, prefixes: &[(String, RecorderStatus)], stop: &CancellationToken) {
        let Ok(known) = node.known_tracks().await else { return };
        for (prefix, status) in prefixes {
            let mut left_out = None;
            for known in known.tracks.iter().filter(|known| known.state == "live" && known.track.starts_with(prefix)) {
                let Ok(track) = TrackName::new(&known.track) else { continue };
                if let Some(running) = self.running.get_mut(&track) {
                    running.seen = running.seen.map(|_| Instant::now());
                } else if self.running.len() < TRACKS_MAX {
                    // A pattern finds its track only after that has begun.
                    self.start(node, track, Start::Oldest, Some(Instant::now()), stop);
                } else {
                    left_out = Some(track);
                }
            }
            match left_out {
                Some(track) => status.fail(format!("{track} is left out: a node records at most {TRACKS_MAX} tracks")),
                None => status.recover(),
            }
        }
    }

    /// Gives up the tracks of patterns that have had no publisher for longer than a short outage lasts.
    fn release_idle(&mut self) {
        self.running.retain(|_, running| {
            if running.seen.is_some_and(|seen| seen.elapsed() > SHORT_OUTAGE) {
                running.release.cancel();
            }
            let is_over = running.release.is_cancelled() && running.writing.is_finished();
            if is_over {
                running.status.retire();
            }
            !is_over
        });
    }

    fn start(&mut self, node: &Node, track: TrackName, from: Start, seen: Option<Instant>, stop: &CancellationToken) {
        let status = node.video().add_recorder(&track);
        let (backlog, queue) = Backlog::new(Arc::clone(&self.room), BUFFER_BYTES);
        // Each file gets its greatest size when it begins.
        let segmenter = FileSegmenter::new(self.length, u64::MAX);
        let writer = Writer::new(track.clone(), Arc::clone(&self.archive), segmenter, status.clone(), stop.clone());
        let release = stop.child_token();
        let reader = Reader { track: track.clone(), backlog, status: status.clone() };
        banyan_system::spawn(reader.run(node.clone(), from, release.clone()));
        self.running.insert(track, Running { release, writing: banyan_system::spawn(writer.run(queue)), status, seen });
    }
}

/// Deletes the recordings that are older than `age`, again and again.
async fn expire(archive: Arc<Mutex<Archive>>, age: Duration) {
    while let Some(time) = SystemTime::now().checked_sub(age) {
        let archive = Arc::clone(&archive);
        let _ = spawn_blocking(move || lock(&archive).expire(time)).await;
        sleep(EXPIRY_INTERVAL.min(age / 2)).await;
    }
}
