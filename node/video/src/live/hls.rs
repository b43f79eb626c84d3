//! HLS: one segmenter task for each watched track. The task ends soon after the requests stop.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_media::{Segments, TrackDemuxer, Unplayable};
use banyan_runtime::{Node, Start};
use banyan_system::lock;
use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::PlayError;
use crate::source::{Source, SourceEvent};

/// Maximum number of tracks segmented at once. Each holds at most about 130 MiB.
const PLAYLISTS_MAX: usize = 8;
/// A track is segmented for this long after the last request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The last segments are kept for this long after a track ends.
const ENDED_LINGER: Duration = Duration::from_secs(15);
/// The delay between the first segment and the first playlist. The track's buffered objects arrive in this time, so viewers
/// start with the newest segments.
const CATCH_UP_DELAY: Duration = Duration::from_millis(200);
/// The timeout for the first segment: the longest key frame interval expected of a camera.
const FIRST_SEGMENT_TIMEOUT: Duration = Duration::from_secs(25);

/// The playlists of a server.
#[derive(Debug, Clone)]
pub struct Playlists {
    node: Node,
    /// Cancelled when the server stops.
    stopping: CancellationToken,
    inner: Arc<Mutex<Inner>>,
}

/// A playlist as a player gets it.
#[derive(Debug)]
pub struct Listing {
    /// The playlist in M3U8.
    pub text: String,
    /// The names of the track's streams that the segments omit.
    pub left_out: Vec<String>,
}

#[derive(Debug, Default)]
struct Inner {
    playlists: BTreeMap<TrackName, Arc<Playlist>>,
    /// The next unused segment number. A track that is watched again must not reuse numbers.
    next_segment: u64,
}

#[derive(Debug)]
struct Playlist {
    state: Mutex<State>,
    /// Notified when the playlist has a segment, or has failed.
    ready: watch::Sender<bool>,
}

#[derive(Debug)]
struct State {
    segments: Segments,
    /// The epoch (publication number) of the last lesson (screen share). All earlier segments were dropped when it began.
    lesson: Option<u64>,
    last_request: Instant,
    failed: Option<Unplayable>,
    left_out: Vec<String>,
}

impl State {
    /// Whether a viewer who may see only the publication `only_epoch`, if that is given, may have the segments.
    fn is_for(&self, only_epoch: Option<u64>) -> bool {
        only_epoch.is_none() || only_epoch == self.lesson
    }
}

impl Playlists {
    /// Playlists of the tracks of `node`. Their segmenters end when `stopping` is cancelled.
    pub fn new(node: Node, stopping: CancellationToken) -> Self {
        Self { node, stopping, inner: Arc::default() }
    }

    fn remove(&self, track: &TrackName, playlist: &Arc<Playlist>) {
        let mut inner = lock(&self.inner);
        inner.next_segment = inner.next_segment.max(lock(&playlist.state).segments.next_number());
        if inner.playlists.get(track).is_some_and(|known| Arc::ptr_eq(known, playlist)) {
            inner.playlists.remove(track);
        }
    }
}

impl Playlist {
    /// Segments a track until it ends or the requests stop.
    async fn run(&self, mut source: Source) {
        let mut demuxer = TrackDemuxer::default();
        loop {
            let idle = lock(&self.state).last_request + IDLE_TIMEOUT;
            let event = tokio::select! {
                event = source.next() => event,
                () = sleep_until(idle) => {
                    if lock(&self.state).last_request.elapsed() >= IDLE_TIMEOUT {
                        return;
                    }
                    continue;
                }
            };
            let taken = event.feed(&mut demuxer);
            let mut state = lock(&self.state);
            if let Err(error) = taken {
                state.failed = Some(error);
                self.ready.send_replace(true);
                return;
            }
            // The guests of a lesson must not see what came before it.
            let begins_share = source.is_share() && state.lesson.replace(source.epoch()) != Some(source.epoch());
            if begins_share || matches!(event, SourceEvent::Clear) {
                state.segments.clear();
            }
            state.segments.take_from(&mut demuxer);
            if state.left_out != demuxer.left_out() {
                state.left_out = demuxer.left_out().to_vec();
            }
            if matches!(event, SourceEvent::Pause | SourceEvent::Clear) {
                state.segments.flush();
            }
            if matches!(event, SourceEvent::End) {
                state.segments.end();
                break;
            }
            if state.segments.is_ready() {
                self.ready.send_replace(true);
            }
        }
        self.ready.send_replace(true);
        // Keep the last segments available while players fetch them.
        sleep(ENDED_LINGER).await;
    }
}

/// The playlist of a track. `root` is the relative path from the playlist to the server's root, and `query` is appended
/// to each segment's URL. A guest gets only the lesson `only_epoch`.
pub async fn playlist(
    playlists: &Playlists,
    track: TrackName,
    only_epoch: Option<u64>,
    root: &str,
    query: &str,
) -> Result<Listing, PlayError> {
    let playlist = open(playlists, &track).await?;
    let mut ready = playlist.ready.subscribe();
    if !*ready.borrow() {
        let _ = timeout(FIRST_SEGMENT_TIMEOUT, ready.wait_for(|ready| *ready)).await;
        sleep(CATCH_UP_DELAY).await;
    }
    let mut state = lock(&playlist.state);
    state.last_request = Instant::now();
    if let Some(error) = &state.failed {
        return Err(PlayError::Unplayable(track, error.clone()));
    }
    if !(state.segments.is_ready() && state.is_for(only_epoch)) {
        return Err(PlayError::NothingToPlay(track));
    }
    let text = state.segments.playlist(&format!("{root}{}", segments_path(&track)), query);
    Ok(Listing { text, left_out: state.left_out.clone() })
}

/// The URL path prefix of a track's segments. If the track name has a `.` component, the name's slashes are encoded.
/// Clients would otherwise remove that component from the path, even if the dot were percent-encoded.
fn segments_path(track: &TrackName) -> String {
    let has_dot_part = track.as_str().split('/').any(|part| part == ".");
    let slash = if has_dot_part { "%2F" } else { "/" };
    format!("segments/{}", track.as_str().replace('/', slash))
}

/// The content type and the bytes of the file `name` that the playlist of `track` refers to. A guest gets only the
/// lesson `only_epoch`.
pub fn segment(
    playlists: &Playlists,
    track: &TrackName,
    only_epoch: Option<u64>,
    name: &str,
) -> Result<(&'static str, Bytes), PlayError> {
    let playlist = lock(&playlists.inner).playlists.get(track).cloned();
    let file = playlist.and_then(|playlist| {
        let mut state = lock(&playlist.state);
        state.last_request = Instant::now();
        if state.is_for(only_epoch) { state.segments.file(name) } else { None }
    });
    file.ok_or_else(|| PlayError::SegmentGone(track.clone()))
}

/// The playlist of a track. Starts its segmenter if none is running.
async fn open(playlists: &Playlists, track: &TrackName) -> Result<Arc<Playlist>, PlayError> {
    let known = |inner: &Inner| inner.playlists.get(track).cloned();
    if let Some(playlist) = known(&lock(&playlists.inner)) {
        lock(&playlist.state).last_request = Instant::now();
        return Ok(playlist);
    }
    let source = Source::open_for_viewer(&playlists.node, track.clone(), Start::Oldest).await?;
    let mut inner = lock(&playlists.inner);
    if let Some(playlist) = known(&inner) {
        return Ok(playlist);
    }
    if inner.playlists.len() >= PLAYLISTS_MAX {
        return Err(PlayError::TooManyPlaylists);
    }
    let state = State {
        segments: Segments::new(inner.next_segment),
        lesson: None,
        last_request: Instant::now(),
        failed: None,
        left_out: Vec::new(),
    };
    let playlist = Arc::new(Playlist { state: Mutex::new(state), ready: watch::Sender::new(false) });
    inner.playlists.insert(track.clone(), Arc::clone(&playlist));
    let (playlists, task, track) = (playlists.clone(), Arc::clone(&playlist), track.clone());

    banyan_system::spawn(async move {
        playlists.stopping.run_until_cancelled(task.run(source)).await;
        playlists.remove(&track, &task);
    });
    Ok(playlist)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_find_no_dot_part_in_the_path_of_a_segment() {
        let path = |track| segments_path(&TrackName::new(track).expect("a name"));
        let paths = ["a/cam.1", "./cam", "a/./b/."].map(path);
        assert_eq!(paths, ["segments/a/cam.1", "segments/.%2Fcam", "segments/a%2F.%2Fb%2F."]);
    }
}
