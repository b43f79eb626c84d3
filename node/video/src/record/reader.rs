//! Reads a track into its backlog (the queue for the disk), and reports how each publication (run of the source) has ended.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_runtime::{Node, Start, video::RecorderStatus};
use banyan_system::now_ms;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::backlog::{Backlog, Notice, ObjectId};
use crate::source::{Source, SourceEvent};

/// The pause before a track that cannot be followed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Reader {
    pub(super) track: TrackName,
    pub(super) backlog: Backlog,
    pub(super) status: RecorderStatus,
}

/// The last thing that the current publication has delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Last {
    /// Nothing to record.
    Nothing,
    Media,
    /// A gap, or the mark of a lost source.
    Trouble,
}

impl Reader {
    /// Reads until `stop` is cancelled. A publication that is already running is read starting at `from`.
    pub(super) async fn run(mut self, node: Node, mut from: Start, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let followed = match Source::open(&node, self.track.clone(), from).await {
                Ok(source) => self.follow(&node, source.for_recording(), &stop).await,
                Err(error) => Err(error.to_string()),
            };
            // After the end of a track, `Latest` waits for its next publication.
            from = Start::Latest;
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
        let mut last = Last::Nothing;
        while let Some(event) = stop.run_until_cancelled(source.next()).await {
            match event {
                SourceEvent::Object(payload) if payload.is_empty() => last = Last::Trouble,
                SourceEvent::Object(payload) => {
                    has_objects = true;
                    last = Last::Media;
                    if epoch.replace(source.epoch()) != Some(source.epoch()) {
                        self.backlog.notify(Notice::Numbering(first_number(node, &self.track).await), now_ms());
                    }
                    self.push(&payload, ObjectId { epoch: source.epoch(), id: source.id });
                }
                SourceEvent::Gap => {
                    last = Last::Trouble;
                    self.backlog.notify(Notice::Gap("objects of the track did not arrive"), now_ms());
                }
                SourceEvent::Pause => {
                    self.backlog.notify(Notice::Pause, now_ms());
                    self.report_end(last, !source.lacks_end());
                }
                SourceEvent::Restart => {
                    if std::mem::replace(&mut cut_short, source.cut_short()) < cut_short {
                        // The file is still open, and gets its gap.
                        self.report_end(last, false);
                        self.backlog.notify(Notice::Restart, now_ms());
                    } else {
                        self.backlog.notify(Notice::Restart, now_ms());
                        self.report_end(last, true);
                    }
                    last = Last::Nothing;
                }
                // Unlike a screen, a recording keeps what was shown, and needs no black final frame.
                SourceEvent::Clear => has_objects = true,
                SourceEvent::End => {
                    self.backlog.notify(Notice::Restart, now_ms());
                    self.report_end(last, !source.lacks_end());
                    return if has_objects { Ok(()) } else { Err(format!("its end is `{}`", source.end)) };
                }
            }
        }
        self.backlog.notify(Notice::Restart, now_ms());
        // The source may have been stopped just before this node.
        if !source.lacks_end() {
            self.report_end(last, true);
        }
        Ok(())
    }

    fn push(&mut self, payload: &[u8], object: ObjectId) {
        // The count comes first, because the writer may take the object at once.
        self.status.change(|recorder| recorder.buffered_bytes += payload.len() as u64);
        let is_queued = self.backlog.push(payload, object, now_ms());
        self.status.set_dropping(!is_queued);
        if !is_queued {
            self.status.change(|recorder| recorder.buffered_bytes -= payload.len() as u64);
            self.status.fail(Backlog::FULL.to_owned());
        }
    }

    /// Reports how the publication has ended. `has_end`: whether its end has arrived.
    fn report_end(&mut self, last: Last, has_end: bool) {
        match (last, has_end) {
            (Last::Media, true) => self.backlog.notify(Notice::GracefulEnd, now_ms()),
            (Last::Media | Last::Trouble, false) => self.backlog.notify(Notice::LostEnd, now_ms()),
            (Last::Trouble, true) | (Last::Nothing, _) => {}
        }
    }
}

/// The number of the first recording that `node` begins in a second. Two nodes that record one track begin in the same second and
/// may end differently, and a library treats equal names as one package. So only the publisher's node counts from 1.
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
