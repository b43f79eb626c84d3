//! Recording: the node follows tracks, and writes them into files by time. The [shelf] keeps the files.

mod shelf;

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_media::unstable::{Cut, Follower, Reel};
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::shelf::Shelf;
use crate::{
    Node, Start,
    api::live::follow::{Source, SourceEvent},
    net::system::{lock, now_ms},
};

/// The pause before a track that cannot be followed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A file ends early when it has taken this part of its track's share of the quota, so that older files can make room.
const QUOTA_PARTS: u64 = 4;

/// Records `tracks` into files of `length` until `stop` is cancelled.
pub(crate) async fn record(
    node: Node,
    tracks: Vec<TrackName>,
    length: Duration,
    shelf: Shelf,
    stop: CancellationToken,
) {
    let bytes_max = shelf.quota_bytes() / QUOTA_PARTS / tracks.len().max(1) as u64;
    let (shelf, tasks) = (Arc::new(Mutex::new(shelf)), TaskTracker::new());
    for track in tracks {
        let recorder = Recorder { track, shelf: Arc::clone(&shelf), reel: Reel::new(length, bytes_max), trouble: None };
        tasks.spawn(recorder.run(node.clone(), stop.clone()));
    }
    tasks.close();
    tasks.wait().await;
}

struct Recorder {
    track: TrackName,
    shelf: Arc<Mutex<Shelf>>,
    reel: Reel,
    /// The trouble that was logged last. It is not logged again until a file is complete.
    trouble: Option<String>,
}

impl Recorder {
    async fn run(mut self, node: Node, stop: CancellationToken) {
        while !stop.is_cancelled() {
            // After the end of a track, `Latest` waits for its next publication.
            let followed = match Source::open(&node, self.track.clone(), Start::Latest).await {
                Ok(source) => self.follow(source, &stop).await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(trouble) = followed {
                self.complain(trouble);
                stop.run_until_cancelled(sleep(RETRY_PAUSE)).await;
            }
        }
    }

    /// Records until the subscription ends. A file ends whenever the source pauses or restarts.
    async fn follow(&mut self, mut source: Source, stop: &CancellationToken) -> Result<(), String> {
        let (mut follower, mut has_objects) = (Follower::default(), false);
        loop {
            let event = stop.run_until_cancelled(source.next()).await.unwrap_or(SourceEvent::End);
            // A recording is no screen: it keeps what was shown, and needs no black end.
            if matches!(event, SourceEvent::Clear) {
                has_objects = true;
                continue;
            }
            let mut cuts = Vec::new();
            if let Err(error) = event.feed(&mut follower) {
                self.complain(error.to_string());
            }
            self.reel.take_from(&mut follower, &mut cuts);
            match event {
                SourceEvent::Object(_) => has_objects = true,
                SourceEvent::Gap | SourceEvent::Clear => {}
                SourceEvent::Pause | SourceEvent::Restart | SourceEvent::End => self.reel.end(&mut cuts),
            }
            self.store(cuts).await;
            if matches!(event, SourceEvent::End) {
                return if has_objects || stop.is_cancelled() {
                    Ok(())
                } else {
                    Err(format!("its end is `{}`", source.end))
                };
            }
        }
    }

    /// Writes to the disk. After an error the file is closed, and the next key frame begins another.
    async fn store(&mut self, cuts: Vec<Cut>) {
        if cuts.is_empty() {
            return;
        }
        let (shelf, track, completes) = (Arc::clone(&self.shelf), self.track.clone(), cuts.contains(&Cut::End));
        let stored = spawn_blocking(move || {
            let mut shelf = lock(&shelf);
            let stored = cuts.iter().try_for_each(|cut| match cut {
                Cut::Begin => shelf.begin(&track, now_ms() / 1000),
                Cut::Write(bytes) => shelf.write(&track, bytes),
                Cut::End => shelf.end(&track),
            });
            stored.inspect_err(|_| drop(shelf.end(&track)))
        });
        match stored.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
            Ok(()) => drop(self.trouble.take_if(|_| completes)),
            Err(error) => {
                self.reel.end(&mut Vec::new());
                self.complain(error.to_string());
            }
        }
    }

    fn complain(&mut self, trouble: String) {
        if self.trouble.as_ref() != Some(&trouble) {
            tracing::warn!(track = %self.track, "the track is not being recorded: {trouble}");
            self.trouble = Some(trouble);
        }
    }
}
