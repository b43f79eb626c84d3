//! Recording: the node follows tracks, and writes them into files by time.
//!
//! ```text
//! track ─► backlog ─► writer ─► shelf
//! ```
//!
//! The [backlog] bridges a slow or absent disk. The [writer] cuts a track into files, and accounts for what they lack. The
//! [shelf] keeps the files within their quota.

mod backlog;
mod entry;
pub mod index;
mod shelf;
mod writer;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_media::unstable::Reel;
use banyan_runtime::{Node, Start, service::Service, unstable::NodeExt, video::RecorderStatus};
use banyan_system::now_ms;
use futures::future::BoxFuture;
use tokio::{sync::Semaphore, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    backlog::{BUFFER_BYTES, Backlog, Notice},
    writer::Writer,
};
pub use self::{entry::SENTINEL, shelf::Shelf};
use crate::source::{Source, SourceEvent};

/// The pause before a track that cannot be followed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The recorders of a node.
#[derive(Debug)]
pub struct Recorders {
    /// The tracks to record.
    pub tracks: Vec<TrackName>,
    /// The length of a file.
    pub length: Duration,
    /// Where the files are kept.
    pub shelf: Shelf,
}

impl Service for Recorders {
    fn run(self, node: Node, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(record(node, self.tracks, self.length, self.shelf, stop))
    }
}

/// Records `tracks` into files of `length` until `stop` is cancelled, and then writes what is buffered.
async fn record(node: Node, tracks: Vec<TrackName>, length: Duration, mut shelf: Shelf, stop: CancellationToken) {
    shelf.plan(tracks.len(), length);
    let bytes_max = shelf.file_bytes_max();
    let shelf = Arc::new(Mutex::new(shelf));
    let room = Arc::new(Semaphore::new(BUFFER_BYTES));
    let tasks = TaskTracker::new();
    for track in tracks {
        let status = node.video().add_recorder(track.clone());
        let (backlog, queue) = Backlog::new(Arc::clone(&room), BUFFER_BYTES);
        let reel = Reel::new(length, bytes_max);
        tasks.spawn(Writer::new(track.clone(), Arc::clone(&shelf), reel, status.clone(), stop.clone()).run(queue));
        tasks.spawn(Reader { track, backlog, status }.run(node.clone(), stop.clone()));
    }
    tasks.close();
    tasks.wait().await;
}

/// Reads a track into its backlog.
struct Reader {
    track: TrackName,
    backlog: Backlog,
    status: RecorderStatus,
}

impl Reader {
    async fn run(mut self, node: Node, stop: CancellationToken) {
        while !stop.is_cancelled() {
            // After the end of a track, `Latest` waits for its next publication.
            let followed = match Source::open(&node, self.track.clone(), Start::Latest).await {
                Ok(source) => self.follow(&node, source.for_recording(), &stop).await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(trouble) = followed {
                self.status.fail(trouble);
                stop.run_until_cancelled(sleep(RETRY_PAUSE)).await;
            }
        }
    }

    /// Reads until the subscription ends.
    async fn follow(&mut self, node: &Node, mut source: Source, stop: &CancellationToken) -> Result<(), String> {
        let mut has_objects = false;
        let mut cut_short = 0;
        let mut epoch = None;
        loop {
            match stop.run_until_cancelled(source.next()).await.unwrap_or(SourceEvent::End) {
                SourceEvent::Object(payload) => {
                    has_objects = true;
                    if epoch.replace(source.epoch()) != Some(source.epoch()) {
                        self.backlog.notify(Notice::Numbering(first_number(node, &self.track).await), now_ms());
                    }
                    // The count comes first, because the writer may take the object at once.
                    self.status.change(|recorder| recorder.buffered_bytes += payload.len() as u64);
                    let is_queued = self.backlog.push(&payload, source.epoch(), now_ms());
                    self.status.set_dropping(!is_queued);
                    if !is_queued {
                        self.status.change(|recorder| recorder.buffered_bytes -= payload.len() as u64);
                        self.status.fail(Backlog::FULL.to_owned());
                    }
                }
                SourceEvent::Gap => self.backlog.notify(Notice::Gap("objects of the track did not arrive"), now_ms()),
                SourceEvent::Pause => {
                    self.backlog.notify(Notice::Pause, now_ms());
                    if source.lacks_end() {
                        self.backlog.notify(Notice::LostEnd, now_ms());
                    }
                }
                SourceEvent::Restart => {
                    if std::mem::replace(&mut cut_short, source.cut_short()) < cut_short {
                        self.backlog.notify(Notice::LostEnd, now_ms());
                    }
                    self.backlog.notify(Notice::Restart, now_ms());
                }
                // A recording is no screen: it keeps what was shown, and needs no black end.
                SourceEvent::Clear => has_objects = true,
                SourceEvent::End => break,
            }
        }
        self.backlog.notify(Notice::Restart, now_ms());
        if has_objects && !stop.is_cancelled() && source.lacks_end() {
            self.backlog.notify(Notice::LostEnd, now_ms());
        }
        if has_objects || stop.is_cancelled() { Ok(()) } else { Err(format!("its end is `{}`", source.end)) }
    }
}

/// The number of the first recording that `node` begins in a second. Two nodes that record one track begin in the same second
/// and may end differently, and a library takes equal names for one package. So only the publisher's node counts from 1.
async fn first_number(node: &Node, track: &TrackName) -> usize {
    let own_id = node.peer_id().to_string();
    if let Ok(known) = node.known_tracks().await
        && known.tracks.iter().any(|known| known.track == track.as_str() && known.origin.as_ref() == Some(&own_id))
    {
        return 1;
    }
    let [high, low, ..] = *blake3::hash(own_id.as_bytes()).as_bytes();
    1000 + usize::from(u16::from_be_bytes([high, low])) % 8900
}
