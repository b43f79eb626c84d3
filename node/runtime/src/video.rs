//! The registry of this node's video viewers and recorders. They write to it; the status and the metrics read it. It also lists
//! the running [shows](Show), which the node ends when it stops.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use banyan_gossip::TrackName;
use banyan_proto::views::Recorder;
use banyan_system::{
    lock,
    problems::{Kind, Problems, Report},
};
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

pub(crate) const NOT_RECORDING: Kind = Kind::error("not_recording");
pub(crate) const STREAM_LEFT_OUT: Kind = Kind::error("stream_left_out");
pub(crate) const RECORDING_GAP: Kind = Kind::loss("recording_gap");
pub(crate) const END_IN_DOUBT: Kind = Kind::warning("recording_gap").past();
pub(crate) const RECORDING_MISHAP: Kind = Kind::warning("recording_mishap").past();

pub(crate) const SOURCE_AWAY: Kind = Kind::error("source_away").after(SHORT_OUTAGE).remote();
pub(crate) const RECORDINGS_OVERDUE: Kind = Kind::warning("recordings_overdue");

/// An outage of a recorded source is short if it ends within this time, as a reboot does. The sharing page retries for the same
/// time.
pub const SHORT_OUTAGE: Duration = Duration::from_secs(120);
/// A viewer counts as stalled when it has not taken a part of its stream within this time.
const STALL_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a recorder's warning is shown.
const WARNING_LIFE: Duration = Duration::from_hours(24);
/// An HLS player counts as a viewer for this long after it has asked for the playlist: more than the longest target duration.
const POLLER_LIFE: Duration = Duration::from_secs(25);
/// Maximum number of HLS players that are counted.
const POLLERS_MAX: usize = 4096;
/// The longest wait of a stopping node for its shows. A share waits up to 2 s for its receivers.
const SHOWS_TIMEOUT: Duration = Duration::from_secs(3);

/// A handle on the viewers and recorders of a node.
#[derive(Debug, Clone, Default)]
pub struct VideoStatus {
    state: Arc<Mutex<State>>,
    /// Cancelled when the first viewer or recorder comes.
    used: CancellationToken,
    shows: TaskTracker,
    /// Cancelled when the node is about to stop.
    stopping: CancellationToken,
    problems: Problems,
}

#[derive(Debug, Default)]
struct State {
    /// The running responses and sessions, each of which holds a connection.
    streams: BTreeMap<TrackName, Vec<Waiting>>,
    /// The last request of each HLS player.
    pollers: BTreeMap<(TrackName, IpAddr), Instant>,
    /// By track, or by the pattern that waits for tracks.
    recorders: BTreeMap<String, RecorderState>,
    /// The number of subscriptions that the node holds for its viewers and recorders.
    readers: BTreeMap<String, usize>,
    /// The recordings on the disk by track, the oldest first.
    recordings: BTreeMap<String, Arc<[Recording]>>,
}

/// Since when a part of a stream waits for its viewer, if one does.
type Waiting = Arc<Mutex<Option<Instant>>>;

/// A recording that this node has made.
#[derive(Debug, Clone)]
pub struct Recording {
    /// The name of its folder.
    pub name: String,
    /// Its MP4 file.
    pub file: PathBuf,
    /// The title of its lesson (a screen share).
    pub title: Option<String>,
    /// The publication that was recorded; 0 if that is unknown.
    pub epoch: u64,
    /// `None` if that is unknown, or the file is open.
    pub length_s: Option<u64>,
    /// Whether the file is still being written.
    pub is_open: bool,
}

#[derive(Debug)]
struct RecorderState {
    recorder: Recorder,
    /// The time and the kind of the recorder's warning.
    warned: Instant,
    warned_of: Option<Kind>,
    is_dropping: bool,
    /// The seconds that are missing since the source last restarted.
    run_missing_s: u64,
}

/// Counts a viewer until it is dropped.
#[derive(Debug)]
pub struct Watching {
    status: VideoStatus,
    track: TrackName,
    waiting: Waiting,
}

/// The handle by which the recorder of a track reports. What goes wrong becomes a problem of the node.
#[derive(Debug, Clone)]
pub struct RecorderStatus {
    status: VideoStatus,
    track: String,
}

/// Counts a subscription of the node's own until it is dropped.
#[derive(Debug)]
pub struct Reading {
    status: VideoStatus,
    track: String,
}

/// A guard for a *show*: a media file or a shared screen that is being published. Unlike a camera or a log, a show ends
/// gracefully when its node stops. The node waits until this guard is dropped.
#[derive(Debug)]
pub struct Show {
    /// Cancelled when the publication is to end.
    pub stopping: CancellationToken,
    _running: TaskTrackerToken,
}

impl VideoStatus {
    /// A status whose problems go into `problems`.
    pub fn new(problems: Problems) -> Self {
        Self { problems, ..Self::default() }
    }

    /// Counts a show, until the result is dropped.
    pub fn add_show(&self) -> Show {
        Show { stopping: self.stopping.clone(), _running: self.shows.token() }
    }

    /// Ends all shows, because the node is about to stop.
    pub async fn end_shows(&self) {
        self.stopping.cancel();
        self.shows.close();
        // A show that takes longer is interrupted by the stop.
        let _ = tokio::time::timeout(SHOWS_TIMEOUT, self.shows.wait()).await;
    }

    /// Waits until the node has had a viewer or a recorder.
    pub async fn used(&self) {
        self.used.cancelled().await;
    }

    /// Counts a viewer of `track`, until the result is dropped.
    pub fn add_viewer(&self, track: TrackName) -> Watching {
        self.used.cancel();
        let waiting = Waiting::default();
        lock(&self.state).streams.entry(track.clone()).or_default().push(Arc::clone(&waiting));
        Watching { status: self.clone(), track, waiting }
    }

    /// The number of viewers of `track` that have stopped taking their stream. A lost network closes no connection.
    pub fn stalled_viewers(&self, track: &str) -> usize {
        let state = lock(&self.state);
        let streams = state.streams.iter().filter(|(name, _)| name.as_str() == track).flat_map(|(_, streams)| streams);
        streams.filter(|waiting| lock(waiting).is_some_and(|since| since.elapsed() >= STALL_TIMEOUT)).count()
    }

    /// Replaces the list of the recordings on the disk. Those of each track come oldest first.
    pub fn set_recordings(&self, by_track: BTreeMap<String, Vec<Recording>>) {
        lock(&self.state).recordings = by_track.into_iter().map(|(track, all)| (track, all.into())).collect();
    }

    pub(crate) fn recordings(&self, track: &str) -> Arc<[Recording]> {
        lock(&self.state).recordings.get(track).cloned().unwrap_or_default()
    }

    pub(crate) fn recorded_tracks(&self) -> Vec<String> {
        lock(&self.state).recordings.keys().cloned().collect()
    }

    /// Reports the folders with recordings that are beyond their age and cannot be deleted, each with the reason.
    pub fn set_overdue(&self, folders: BTreeMap<PathBuf, String>) {
        let reports = folders.iter().map(|(folder, reason)| {
            let text = format!("recordings in {} are older than --record-age, but {reason}", folder.display());
            let remedy = "make the folder writable, or name its new place with --record-dir; if you have deleted it, \
                create it again, empty";
            Report::new(folder.display(), text, remedy)
        });
        self.problems.replace(RECORDINGS_OVERDUE, reports);
    }

    /// Notes a request for a playlist. HLS has no sessions, so each address counts as one viewer.
    pub fn note_poller(&self, track: TrackName, client: IpAddr) {
        self.used.cancel();
        let pollers = &mut lock(&self.state).pollers;
        pollers.retain(|_, asked| asked.elapsed() < POLLER_LIFE);
        if pollers.len() < POLLERS_MAX {
            pollers.insert((track, client), Instant::now());
        }
    }

    /// Counts a subscription to `track` for viewers or a recorder, until the result is dropped.
    pub fn add_reader(&self, track: &TrackName) -> Reading {
        self.used.cancel();
        *lock(&self.state).readers.entry(track.to_string()).or_default() += 1;
        Reading { status: self.clone(), track: track.to_string() }
    }

    /// The number of subscriptions to `track` for viewers and recorders.
    pub fn readers(&self, track: &str) -> usize {
        lock(&self.state).readers.get(track).copied().unwrap_or(0)
    }

    /// Lists a recorder of a track or a pattern, and returns its handle.
    pub fn add_recorder(&self, name: &impl ToString) -> RecorderStatus {
        self.used.cancel();
        let track = name.to_string();
        let recorder = Recorder { track: track.clone(), ..Recorder::default() };
        lock(&self.state).recorders.insert(
            track.clone(),
            RecorderState { recorder, warned: Instant::now(), warned_of: None, is_dropping: false, run_missing_s: 0 },
        );
        RecorderStatus { status: self.clone(), track }
    }

    /// The number of viewers of each track that has any.
    pub fn viewers(&self) -> BTreeMap<String, usize> {
        let state = lock(&self.state);
        let mut viewers: BTreeMap<_, _> =
            state.streams.iter().map(|(track, streams)| (track.to_string(), streams.len())).collect();
        for ((track, _), asked) in &state.pollers {
            if asked.elapsed() < POLLER_LIFE {
                *viewers.entry(track.to_string()).or_default() += 1;
            }
        }
        viewers
    }

    /// The state of each recorder.
    pub fn recorders(&self) -> Vec<Recorder> {
        let mut recorders = Vec::new();
        for RecorderState { recorder, warned, .. } in lock(&self.state).recorders.values_mut() {
            if warned.elapsed() >= WARNING_LIFE {
                recorder.warning = None;
            }
            recorders.push(recorder.clone());
        }
        recorders
    }

    /// The seconds that are missing since the source last restarted.
    pub fn missing_s(&self, track: &str) -> u64 {
        let state = lock(&self.state);
        state.recorders.values().find(|state| state.recorder.track == track).map_or(0, |state| state.run_missing_s)
    }
}

impl Watching {
    /// Notes whether a part of the stream waits for the viewer to take it.
    pub fn set_waiting(&self, is_waiting: bool) {
        *lock(&self.waiting) = is_waiting.then(Instant::now);
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let streams = &mut lock(&self.status.state).streams;
        match streams.get_mut(&self.track) {
            Some(all) if all.len() > 1 => all.retain(|waiting| !Arc::ptr_eq(waiting, &self.waiting)),
            _ => drop(streams.remove(&self.track)),
        }
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let readers = &mut lock(&self.status.state).readers;
        match readers.get_mut(&self.track) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(readers.remove(&self.track)),
        }
    }
}

impl RecorderStatus {
    /// Takes the recorder off the list, because its track is no longer waited for.
    pub fn retire(&self) {
        self.set_dropping(false);
        self.recover();
        self.leave_out(&[]);
        lock(&self.status.state).recorders.remove(&self.track);
    }

    /// Changes what is shown of the recorder.
    pub fn change(&self, change: impl FnOnce(&mut Recorder)) {
        if let Some(RecorderState { recorder, .. }) = lock(&self.status.state).recorders.get_mut(&self.track) {
            change(recorder);
        }
    }

    /// Reports why the track is not being recorded.
    pub fn fail(&self, trouble: String) {
        self.change(|recorder| {
            let remedy = "check the disk of --record-dir, and the source; recording resumes automatically";
            self.raise(NOT_RECORDING, format!("{} is not being recorded: {trouble}", self.track), remedy);
            recorder.trouble = Some(trouble);
        });
    }

    /// Reports that the source has restarted, as with the next screen share. Earlier gaps are then no longer shown to the
    /// presenter.
    pub fn begin_run(&self) {
        if let Some(state) = lock(&self.status.state).recorders.get_mut(&self.track) {
            state.run_missing_s = 0;
        }
    }

    /// Reports whether new objects are being dropped.
    pub fn set_dropping(&self, is_dropping: bool) {
        if let Some(state) = lock(&self.status.state).recorders.get_mut(&self.track) {
            state.is_dropping = is_dropping;
        }
    }

    /// Reports that writes to the disk succeed. That clears the error, unless newer objects are being dropped meanwhile.
    pub fn recover(&self) {
        if let Some(state) = lock(&self.status.state).recorders.get_mut(&self.track)
            && !state.is_dropping
            && state.recorder.trouble.take().is_some()
        {
            self.status.problems.clear(NOT_RECORDING, &self.track);
        }
    }

    /// Reports the streams that the newest recording lacks.
    pub fn leave_out(&self, names: &[String]) {
        self.change(|recorder| names.clone_into(&mut recorder.left_out));
        if names.is_empty() {
            return self.status.problems.clear(STREAM_LEFT_OUT, &self.track);
        }
        let text = format!("{}: left out of the recording: {}", self.track, names.join(", "));
        self.raise(STREAM_LEFT_OUT, text, "publish H.264 or H.265, with AAC or Opus");
    }

    /// Reports whether the source is lost. That is a problem once it lasts longer than a reboot, and it outlives the recorder.
    pub fn set_away(&self, is_away: bool) {
        if !is_away {
            return self.status.problems.clear(SOURCE_AWAY, &self.track);
        }
        let text = format!("{} is not being recorded: its source has failed, and has not come back", self.track);
        self.raise(SOURCE_AWAY, text, "check the camera and its node; recording resumes automatically");
    }

    /// Reports a part of the track that is in no recording, as a loss.
    pub fn miss(&self, missing_s: u64, warning: String) {
        self.raise(RECORDING_GAP, format!("{}: {warning}", self.track), "see the log for the times");
        self.count_gap(missing_s, warning);
    }

    /// Counts a part of the track that is in no recording, without raising a problem.
    pub fn count_gap(&self, missing_s: u64, warning: String) {
        if let Some(RecorderState { recorder, run_missing_s, .. }) =
            lock(&self.status.state).recorders.get_mut(&self.track)
        {
            recorder.gaps += 1;
            recorder.missing_s += missing_s;
            *run_missing_s += missing_s;
        }
        self.note(RECORDING_GAP, warning);
    }

    /// Reports an incident that is not known to have lost data.
    pub fn warn(&self, warning: String) {
        self.raise_warning(RECORDING_MISHAP, warning);
    }

    /// Reports that the last recording may end early.
    pub fn warn_early_end(&self, warning: String) {
        self.raise_warning(END_IN_DOUBT, warning);
    }

    /// Clears [that warning](Self::warn_early_end), because the track continues and shows what is missing.
    pub fn clear_early_end(&self) {
        if let Some(state) = lock(&self.status.state).recorders.get_mut(&self.track)
            && state.warned_of == Some(END_IN_DOUBT)
        {
            state.recorder.warning = None;
        }
        self.status.problems.clear(END_IN_DOUBT, &self.track);
    }

    fn raise_warning(&self, kind: Kind, warning: String) {
        let text = format!("{}: {warning}", self.track);
        if self.note(kind, warning) {
            self.raise(kind, text, "check the last recording");
        }
    }

    /// Makes `warning` the recorder's last one. Returns whether it is new.
    fn note(&self, kind: Kind, warning: String) -> bool {
        let recorders = &mut lock(&self.status.state).recorders;
        let Some(RecorderState { recorder, warned, warned_of, .. }) = recorders.get_mut(&self.track) else {
            return false;
        };
        let is_news = recorder.warning.as_ref() != Some(&warning);
        recorder.warning = Some(warning);
        *warned = Instant::now();
        *warned_of = Some(kind);
        is_news
    }

    fn raise(&self, kind: Kind, text: String, remedy: &str) {
        self.status.problems.raise(kind, Report::new(&self.track, text, remedy));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_viewer_is_stalled_while_a_part_waits_for_long() {
        let (video, track) = (VideoStatus::default(), TrackName::new("t").expect("a name"));
        let [stuck, busy] = [0; 2].map(|_| video.add_viewer(track.clone()));
        busy.set_waiting(true);
        *lock(&stuck.waiting) = Instant::now().checked_sub(STALL_TIMEOUT);
        busy.set_waiting(false);
        assert_eq!((video.viewers()["t"], video.stalled_viewers("t"), video.stalled_viewers("u")), (2, 1, 0));
        drop(stuck);
        assert_eq!((video.viewers()["t"], video.stalled_viewers("t")), (1, 0));
    }

    #[test]
    fn a_track_that_goes_on_ends_only_the_doubt_about_its_end() {
        let video = VideoStatus::default();
        let status = video.add_recorder(&"cam");
        status.warn("the disk is full".to_owned());
        status.warn_early_end("it may end early".to_owned());
        assert_eq!(video.problems.list().len(), 2);
        status.clear_early_end();
        let texts: Vec<String> = video.problems.list().into_iter().map(|problem| problem.text).collect();
        assert_eq!(texts, ["cam: the disk is full"]);
        assert_eq!(video.recorders()[0].warning, None);
    }
}
