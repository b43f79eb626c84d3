//! Writes the backlog of one track into files, and reports the gaps in them.
//!
//! The *backlog* is the queue of objects that wait for the disk. A *publication* is one run of the track's source, and its
//! *epoch* is its number. A *lesson* is a screen share.

use std::{
    io,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use banyan_gossip::TrackName;
use banyan_media::{FileAction, FileSegmenter, TrackDemuxer, is_share, share_title};
use banyan_runtime::video::{RecorderStatus, SHORT_OUTAGE};
use banyan_system::{lock, logging, spawn_blocking};
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    Archive,
    archive::Checkpoint,
    backlog::{Item, Notice, ObjectId, Timed},
    entry::utc,
    outages::Outages,
};

/// The pause before a file that could not be created is tried again. The backlog holds the track meanwhile.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Recording has recovered when it has worked for this long. A full disk may take the first bytes of every file.
const RECOVERY_MS: u64 = 2000;
/// A track counts as unreadable when it has been arriving for this long without a file. No demuxer waits as long for a key frame.
const UNREADABLE_MS: u64 = 20_000;
const SHORT_OUTAGE_MS: u64 = SHORT_OUTAGE.as_millis() as u64;
/// If a source ends within this time after a silence of this length, its last objects have only waited in a buffer.
const SILENCE_MS: u64 = 2000;
const INTERRUPTED: &str = "the source or this node was away";
const NO_END: &str = "the end of a publication did not arrive";
const LATE_KEY: &str = "the recording may lack up to one key interval, where it went on after an interruption";
const UNREADABLE: &str = "it has no key frame, or no codec that MP4 carries";

/// A part of the track that is in no file. Times are Unix times of arrival, in milliseconds.
#[derive(Debug)]
struct Gap {
    reason: String,
    /// `None` if nothing was recorded before.
    from_ms: Option<u64>,
    /// Since when recording works again.
    until_ms: Option<u64>,
    /// Whether it lies before the writer's first object. That may have waited in a ring buffer, and be older than its arrival.
    is_first: bool,
    /// Whether its only cause is that a source other than a lesson has failed.
    is_outage: bool,
}

#[derive(Debug)]
pub(super) struct Writer {
    track: TrackName,
    archive: Arc<Mutex<Archive>>,
    demuxer: TrackDemuxer,
    segmenter: FileSegmenter,
    status: RecorderStatus,
    stop: CancellationToken,
    has_file: bool,
    /// The arrival of the last object that went into a file, or else of the first one since the source began.
    recorded_ms: Option<u64>,
    gap: Option<Gap>,
    /// The last time between two recorded objects that was longer than [`SILENCE_MS`].
    silence_ms: Option<Range<u64>>,
    newest: ObjectId,
    /// The object of that publication which has completed the last recorded key frame.
    key_id: Option<u64>,
    /// The time for the name of the next file, if that continues an earlier one.
    begins_ms: Option<u64>,
    /// The title of the lesson (screen share) in that publication, if it has one.
    title: Option<String>,
    /// Whether that publication is a lesson. One that stays away is over, whereas a camera is meant to come back.
    is_lesson: bool,
    outages: Outages,
    /// Set from an end of the source or a stop of this node until the next object that is not recorded yet.
    checkpoint: Option<Checkpoint>,
    /// See [`Notice::Numbering`].
    first_number: usize,
}

impl Writer {
    pub(super) fn new(
        track: TrackName,
        archive: Arc<Mutex<Archive>>,
        segmenter: FileSegmenter,
        status: RecorderStatus,
        stop: CancellationToken,
    ) -> Self {
        let demuxer = TrackDemuxer::default();
        Self {
            track,
            archive,
            demuxer,
            segmenter,
            status,
            stop,
            has_file: false,
            recorded_ms: None,
            gap: None,
            silence_ms: None,
            newest: ObjectId::default(),
            key_id: None,
            begins_ms: None,
            title: None,
            is_lesson: false,
            outages: Outages::default(),
            checkpoint: None,
            first_number: 1,
        }
    }

    /// Writes until the queue is closed and empty.
    pub(super) async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Timed>) {
        // This also passes on what the archive has found when it opened.
        self.checkpoint = self.with_archive(|archive, track| Ok(archive.checkpoint(track))).await.unwrap_or_default();
        while let Some((item, at_ms)) = queue.recv().await {
            match item {
                Item::Object(payload, object, _room) => {
                    let is_other = self.newest.epoch != object.epoch;
                    if is_other {
                        self.key_id = None;
                        // The time between two lessons is not a gap in either, however the first one ended.
                        if self.has_other_title(&payload)
                            && let Some(checkpoint) = &mut self.checkpoint
                        {
                            checkpoint.ended_gracefully = true;
                        }
                    }
                    self.newest = object;
                    if is_other || is_share(&payload) {
                        self.title = share_title(&payload).map(str::to_owned);
                        self.is_lesson = is_share(&payload);
                    }
                    self.on_object(&payload, at_ms).await;
                    self.status.change(|recorder| {
                        recorder.buffered_bytes = recorder.buffered_bytes.saturating_sub(payload.len() as u64);
                    });
                }
                Item::Notice(Notice::Gap(reason)) => self.on_gap(reason, at_ms).await,
                Item::Notice(Notice::LostEnd) => self.on_lost_end(at_ms).await,
                Item::Notice(Notice::GracefulEnd) => self.on_graceful_end().await,
                Item::Notice(Notice::Numbering(first)) => self.first_number = first,
                Item::Notice(Notice::Pause) => self.on_pause(at_ms).await,
                Item::Notice(Notice::Restart) => {
                    self.on_pause(at_ms).await;
                    self.demuxer.restart();
                }
            }
        }
    }

    /// Whether `payload` has a title that the last publication did not have. A writer that has just started cannot tell.
    fn has_other_title(&self, payload: &[u8]) -> bool {
        let Some(title) = share_title(payload) else { return false };
        self.newest.epoch != 0 && !title.is_empty() && self.title.as_deref() != Some(title)
    }

    async fn on_object(&mut self, payload: &[u8], at_ms: u64) {
        let object = self.newest;
        let resumes = self.checkpoint.is_some();
        if let Some(checkpoint) = self.checkpoint {
            self.status.set_away(false);
            if checkpoint.epoch == object.epoch && checkpoint.next_id.is_some_and(|next| object.id < next) {
                return self.skip_recorded(payload);
            }
            self.resume(checkpoint, at_ms);
        }
        let recorded_ms = *self.recorded_ms.get_or_insert(at_ms);
        // A key frame that a pause has released belongs to no object.
        self.segmenter.take_key();
        let pushed = self.demuxer.push(payload);
        self.cut(at_ms).await;
        // This object completes the key frame with which the file was to begin, unless the rest of that frame has not come again.
        if resumes && self.begins_ms.is_some() && !self.demuxer.holds_picture() {
            self.status.warn(LATE_KEY.to_owned());
        }
        if self.segmenter.take_key() && self.has_file {
            self.key_id = Some(object.id);
            self.note(move |archive, track| archive.note_key(track, object)).await;
        }
        if let Err(error) = pushed {
            self.fail(error.to_string());
        } else if self.segmenter.is_whole() {
            self.on_recorded(at_ms).await;
        } else if !self.has_failed() && at_ms.saturating_sub(recorded_ms) > UNREADABLE_MS {
            self.fail(UNREADABLE.to_owned());
        }
    }

    /// Reads an object that is recorded already. The demuxer needs its headers, and the beginning of the next key frame.
    fn skip_recorded(&mut self, payload: &[u8]) {
        // What did not arrive before this object is recorded too.
        self.gap = None;
        let _ = self.demuxer.push(payload);
        self.segmenter.take_from(&mut self.demuxer, &mut Vec::new());
    }

    /// Resumes recording with the newest object. If that is not the one of the `checkpoint`, there may be a gap.
    fn resume(&mut self, checkpoint: Checkpoint, at_ms: u64) {
        self.checkpoint = None;
        let is_first = self.segmenter.played().is_zero();
        // What was skipped goes into no file.
        self.segmenter.take_from(&mut self.demuxer, &mut Vec::new());
        self.segmenter.end(&mut Vec::new());
        self.segmenter.take_dropped();
        let is_same = checkpoint.epoch == self.newest.epoch;
        let is_next_lesson = self.is_lesson && !is_same && at_ms.saturating_sub(checkpoint.at_ms) >= SHORT_OUTAGE_MS;
        if checkpoint.ended_gracefully || is_next_lesson {
            return self.status.begin_run();
        }
        self.status.clear_early_end();
        if is_same && checkpoint.next_id == Some(self.newest.id) {
            self.gap = None;
            self.begins_ms = Some(checkpoint.at_ms.min(at_ms));
        } else {
            let (from_ms, is_outage) = (Some(checkpoint.at_ms), !is_same && !self.is_lesson);
            self.gap = Some(Gap { reason: INTERRUPTED.to_owned(), from_ms, until_ms: None, is_first, is_outage });
        }
    }

    async fn on_gap(&mut self, reason: &str, at_ms: u64) {
        self.demuxer.handle_loss();
        self.cut(at_ms).await;
        self.segmenter.handle_loss();
        self.begin_gap(reason.to_owned());
        // Soon after a pause, the gap reaches back to the last recorded object.
        if let (Some(gap), Some(checkpoint)) = (&mut self.gap, self.checkpoint)
            && !checkpoint.ended_gracefully
            && at_ms.saturating_sub(checkpoint.at_ms) < SHORT_OUTAGE_MS
        {
            gap.from_ms.get_or_insert(checkpoint.at_ms);
        }
    }

    /// An open file gets a gap. If a pause has closed the file, the next object measures what is missing.
    async fn on_lost_end(&mut self, at_ms: u64) {
        if self.recorded_ms.is_some() {
            self.on_gap(NO_END, at_ms).await;
        } else {
            self.status.warn_early_end(format!("the recording may end early: {NO_END}"));
        }
    }

    async fn on_graceful_end(&mut self) {
        self.status.set_away(false);
        let next = ObjectId { id: self.newest.id.saturating_add(1), ..self.newest };
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.next_id = Some(next.id);
            checkpoint.ended_gracefully = true;
        }
        self.note(move |archive, track| archive.note_graceful_end(track, next)).await;
    }

    async fn on_recorded(&mut self, at_ms: u64) {
        if let Some(before_ms) = self.recorded_ms.replace(at_ms)
            && at_ms.saturating_sub(before_ms) > SILENCE_MS
            && self.gap.as_ref().is_none_or(|gap| gap.until_ms.is_some())
        {
            self.silence_ms = Some(before_ms..at_ms);
        }
        if let Some(gap) = &mut self.gap
            && at_ms.saturating_sub(*gap.until_ms.get_or_insert(at_ms)) >= RECOVERY_MS
        {
            self.end_gap(at_ms).await;
        }
        if self.gap.is_none() {
            self.status.recover();
        }
    }

    /// Ends the file, because the source has paused or ended.
    async fn on_pause(&mut self, at_ms: u64) {
        if self.recorded_ms.is_none() && self.gap.is_none() {
            return;
        }
        if let Err(error) = self.demuxer.flush() {
            self.fail(error.to_string());
        }
        self.cut(at_ms).await;
        if self.has_file && self.segmenter.is_whole() {
            self.status.recover();
        } else if !self.has_failed() {
            self.fail(UNREADABLE.to_owned());
        }
        let recorded_ms = self.recorded_ms.unwrap_or(at_ms);
        let reported_ms = match (&self.gap, self.silence_ms.take()) {
            // An open gap is reported up to now.
            (Some(Gap { until_ms: None, .. }), _) => at_ms,
            (_, Some(silence_ms)) if recorded_ms.saturating_sub(silence_ms.end) < SILENCE_MS => silence_ms.start,
            _ => recorded_ms,
        };
        self.checkpoint = Some(Checkpoint {
            epoch: self.newest.epoch,
            next_id: self.key_id,
            at_ms: reported_ms,
            ended_gracefully: false,
        });
        self.begins_ms = None;
        // A graceful end clears this long before it is listed as a problem.
        self.status.set_away(!self.is_lesson);
        if self.has_file && self.stop.is_cancelled() {
            // The size of the loss is known, and reported, when the node is back.
            logging::info!(track = %self.track, "the recording ends, because the node stops");
        }
        self.end_gap(at_ms).await;
        let mut actions = Vec::new();
        self.segmenter.end(&mut actions);
        self.store(actions, at_ms).await;
        self.recorded_ms = None;
    }

    /// Stores the samples that the demuxer has ready.
    async fn cut(&mut self, at_ms: u64) {
        if !self.demuxer.left_out().is_empty() {
            self.status.leave_out(self.demuxer.left_out());
        }
        let mut actions = Vec::new();
        self.segmenter.take_from(&mut self.demuxer, &mut actions);
        if self.segmenter.take_dropped() {
            self.begin_gap("its codecs changed between two key frames".to_owned());
        }
        self.store(actions, at_ms).await;
    }

    /// Carries `cuts` out. After an error the file is closed, and the next key frame begins another.
    async fn store(&mut self, actions: Vec<FileAction>, at_ms: u64) {
        for cut in actions {
            let stored = match cut {
                FileAction::Begin => self.begin_file(at_ms).await,
                FileAction::Write(bytes) if self.has_file => self.write(bytes).await,
                FileAction::Write(_) => Ok(()),
                FileAction::End => {
                    self.end_file().await;
                    Ok(())
                }
            };
            if let Err(error) = stored {
                self.fail(error.to_string());
                self.end_file().await;
            }
        }
        if !self.has_file {
            self.segmenter.end(&mut Vec::new());
        }
    }

    /// Creates a file. Waits for a disk that is away, until the node stops.
    async fn begin_file(&mut self, at_ms: u64) -> io::Result<()> {
        let (epoch, number) = (self.newest.epoch, self.first_number);
        let at_ms = self.begins_ms.take().unwrap_or(at_ms);
        loop {
            let title = self.title.clone();
            let begun = self.with_archive(move |archive, track| {
                Ok((archive.begin(track, epoch, at_ms / 1000, number, title.as_deref())?, archive.file_bytes_max()))
            });
            match begun.await {
                Ok((name, bytes_max)) => {
                    self.segmenter.set_bytes_max(bytes_max);
                    self.has_file = true;
                    self.status.change(|recorder| recorder.file = Some(name));
                    self.status.leave_out(self.demuxer.left_out());
                    return Ok(());
                }
                Err(error) if self.stop.is_cancelled() => return Err(error),
                Err(error) => self.status.fail(error.to_string()),
            }
            self.stop.run_until_cancelled(sleep(RETRY_PAUSE)).await;
        }
    }

    async fn write(&self, bytes: Vec<u8>) -> io::Result<()> {
        let length = bytes.len() as u64;
        self.with_archive(move |archive, track| archive.write(track, &bytes)).await?;
        self.status.change(|recorder| recorder.written_bytes += length);
        Ok(())
    }

    async fn end_file(&mut self) {
        self.has_file = false;
        self.status.change(|recorder| recorder.file = None);
        if let Err(error) = self.with_archive(Archive::end).await {
            self.status.warn(format!("a recording becomes a package only later: {error}"));
        }
    }

    /// Runs `work` on a thread that may block, and passes on what the archive warns of.
    async fn with_archive<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Archive, &TrackName) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let archive = Arc::clone(&self.archive);
        let track = self.track.clone();
        let done = spawn_blocking(move || {
            let mut archive = lock(&archive);
            (work(&mut archive, &track), archive.take_warning())
        });
        let (result, warning) = done.await.map_err(io::Error::other)?;
        if let Some(warning) = warning {
            self.status.warn(warning);
        }
        result
    }

    /// Like [`Self::with_archive`], for `work` that cannot fail.
    async fn note(&self, work: impl FnOnce(&mut Archive, &TrackName) + Send + 'static) {
        let noted = self.with_archive(move |archive, track| {
            work(archive, track);
            Ok(())
        });
        // A panic has been logged.
        let _ = noted.await;
    }

    /// Whether there is a gap for another reason than an interruption that is over.
    fn has_failed(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.reason != INTERRUPTED)
    }

    fn fail(&mut self, trouble: String) {
        self.status.fail(trouble.clone());
        self.begin_gap(trouble);
    }

    fn begin_gap(&mut self, reason: String) {
        let is_outage = reason == NO_END && !self.is_lesson;
        match &mut self.gap {
            Some(gap) => {
                gap.until_ms = None;
                gap.is_outage &= is_outage;
                if gap.reason == INTERRUPTED {
                    gap.reason = format!("{INTERRUPTED}, and then {reason}");
                }
            }
            None => {
                self.gap = Some(Gap { reason, from_ms: self.recorded_ms, until_ms: None, is_first: false, is_outage })
            }
        }
    }

    /// Reports the gap, if there is one, and notes it in the open recording.
    async fn end_gap(&mut self, at_ms: u64) {
        let Some(Gap { reason, from_ms, until_ms, is_first, is_outage }) = self.gap.take() else { return };
        let mut until_ms = until_ms.unwrap_or(at_ms);
        if is_first {
            until_ms = until_ms.min(at_ms.saturating_sub(self.segmenter.played().as_millis() as u64));
        }
        let missing_s = until_ms.saturating_sub(from_ms.unwrap_or(until_ms)).div_ceil(1000).max(1);
        let warning = match from_ms {
            Some(_) => format!("about {missing_s} s are missing in the recording: {reason}"),
            None => format!("the beginning is missing in the recording, and may be most of it: {reason}"),
        };
        match is_outage.then(|| self.outages.add(until_ms, missing_s)) {
            Some(None) => self.status.count_gap(missing_s, warning),
            Some(Some(sum_s)) if sum_s > missing_s => {
                self.status.miss(missing_s, format!("{warning}; with its other outages in the last hour, {sum_s} s"));
            }
            _ => self.status.miss(missing_s, warning),
        }
        let from = from_ms.map_or_else(|| "the beginning".to_owned(), |from_ms| utc(from_ms / 1000));
        let until = utc(until_ms.max(from_ms.unwrap_or(0)) / 1000);
        logging::info!(track = %self.track, "the recording lacks the time from {from} to {until}");
        self.note(move |archive, track| archive.note_missing(track, missing_s)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        path::Path,
        sync::atomic::{AtomicU64, Ordering},
    };

    use banyan_media::remux::{Event, Kind, Reader};
    use banyan_runtime::video::VideoStatus;
    use banyan_system::problems::Problems;
    use tokio::sync::Semaphore;

    use super::{super::backlog::Backlog, *};

    /// Thirty pictures, of which every tenth is a key frame.
    const FILM: &[u8] = include_bytes!("../../tests/media/h264-aac.ts");

    /// A writer into `folder/library`, whose objects the test queues.
    fn start(folder: &Path, video: &VideoStatus) -> (Backlog, impl Future<Output = ()> + use<>) {
        let track = TrackName::new("t").expect("a name");
        let archive = Archive::open(&folder.join("library"), folder, 1 << 30).expect("it opens");
        let (backlog, queue) = Backlog::new(Arc::new(Semaphore::new(1 << 20)), 1 << 20);
        let segmenter = FileSegmenter::new(Duration::MAX, u64::MAX);
        let status = video.add_recorder(&track);
        (
            backlog,
            Writer::new(track, Arc::new(Mutex::new(archive)), segmenter, status, CancellationToken::new()).run(queue),
        )
    }

    /// A later object of the publication `epoch`.
    fn later(epoch: u64) -> ObjectId {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        ObjectId { epoch, id: NEXT.fetch_add(1, Ordering::Relaxed) }
    }

    fn count_pictures(stream: &[u8]) -> usize {
        let mut reader = Reader::default();
        reader.push(stream).expect("it is known");
        let is_picture = |event: &Event| matches!(event, Event::Sample(sample) if sample.kind == Kind::Video);
        std::iter::from_fn(|| reader.next()).filter(is_picture).count()
    }

    fn read(folder: &Path, name: &str) -> Vec<u8> {
        fs::read(folder.join("library/t_1970-01-01_00-00-00Z").join(name)).expect("it is there")
    }

    #[tokio::test]
    async fn disk_that_is_away_is_told_and_costs_no_picture() {
        let (folder, video) = (tempfile::tempdir().expect("a temporary folder"), VideoStatus::default());
        let (mut backlog, writing) = start(folder.path(), &video);
        fs::remove_dir(folder.path().join("library")).expect("it is empty");
        FILM.chunks(1880).for_each(|object| assert!(backlog.push(object, later(1), 0)));
        backlog.notify(Notice::Pause, 0);
        drop(backlog);
        let comes_back = async {
            while video.recorders()[0].trouble.is_none() {
                sleep(Duration::from_millis(10)).await;
            }
            fs::create_dir(folder.path().join("library")).expect("it is made");
        };
        tokio::join!(writing, comes_back);
        assert_eq!(count_pictures(&read(folder.path(), "t_1970-01-01_00-00-00Z.mp4")), 30);
        let recorder = &video.recorders()[0];
        assert_eq!((&recorder.trouble, recorder.gaps), (&None, 0));
    }

    #[tokio::test]
    async fn gap_is_counted_up_to_the_next_key_frame_and_noted_in_the_package() {
        let (folder, video) = (tempfile::tempdir().expect("a temporary folder"), VideoStatus::default());
        let (mut backlog, writing) = start(folder.path(), &video);
        let (before, after) = FILM.split_at(FILM.len() / 188 / 2 * 188);
        backlog.push(before, later(1), 0);
        backlog.notify(Notice::Gap("the test"), 1000);
        backlog.push(after, later(1), 7000);
        backlog.notify(Notice::Pause, 8000);
        drop(backlog);
        writing.await;
        let recorder = &video.recorders()[0];
        assert_eq!((recorder.gaps, recorder.missing_s), (1, 7));
        assert!(recorder.warning.as_ref().is_some_and(|warning| warning.contains("the test")));
        assert!(String::from_utf8_lossy(&read(folder.path(), "version.ini")).contains("missing_s=7\n"));
    }

    #[tokio::test]
    async fn time_between_two_files_is_a_gap_unless_the_source_was_stopped() {
        for restarts in [false, true] {
            for (epoch, away_s, ended_gracefully, is_gap) in
                [(2, 10, false, true), (2, 10, true, false), (2, 600, false, true), (1, 600, false, true)]
            {
                let folder = tempfile::tempdir().expect("a temporary folder");
                let video = VideoStatus::default();
                let now_ms = banyan_system::now_ms();
                let (mut backlog, writing) = start(folder.path(), &video);
                let mut writing = tokio::spawn(writing);
                backlog.push(FILM, later(1), now_ms);
                backlog.notify(Notice::Restart, now_ms);
                if ended_gracefully {
                    backlog.notify(Notice::GracefulEnd, now_ms);
                }
                let mut back_ms = now_ms + away_s * 1000;
                if restarts {
                    drop(backlog);
                    writing.await.expect("it ends");
                    let archive =
                        Archive::open(&folder.path().join("library"), folder.path(), 1 << 30).expect("it opens");
                    let track = TrackName::new("t").expect("a name");
                    back_ms = archive.checkpoint(&track).map_or(now_ms, |checkpoint| checkpoint.at_ms) + away_s * 1000;
                    let restarted = start(folder.path(), &video);
                    backlog = restarted.0;
                    writing = tokio::spawn(restarted.1);
                }
                backlog.push(FILM, later(epoch), back_ms);
                backlog.notify(Notice::Restart, back_ms);
                drop(backlog);
                writing.await.expect("it ends");
                let missing_s = if is_gap { away_s } else { 0 };
                // To a recorder that starts, three seconds that come at once have waited in a ring.
                let expected = if is_gap && restarts { missing_s - 3..=missing_s - 2 } else { missing_s..=missing_s };
                assert!(
                    expected.contains(&video.recorders()[0].missing_s),
                    "{restarts} {epoch} {away_s} {ended_gracefully}"
                );
            }
        }
    }

    /// [`FILM`] as the page for sharing publishes it.
    fn lesson() -> Vec<u8> {
        let mut object = FILM[..188].to_vec();
        object.extend([0x47, 0x1F, 0xFF, 0x10]);
        object.resize(188 + 17, 0xFF);
        object.extend(b"\xBB\x09BNYNshare");
        object.resize(2 * 188, 0xFF);
        assert!(is_share(&object));
        [&object, FILM].concat()
    }

    #[tokio::test]
    async fn camera_is_a_problem_if_it_stays_away_and_a_lesson_if_it_comes_back() {
        for (stream, away_s, has_end, while_away, missing_s, afterwards) in [
            (FILM, 33, true, &["source_away"][..], 33, &[][..]),
            (FILM, 33, false, &["source_away"], 34, &[]),
            (FILM, 150, true, &["source_away"], 150, &["recording_gap"]),
            (&lesson(), 33, true, &[], 33, &["recording_gap"]),
            (&lesson(), 150, true, &[], 0, &[]),
        ] {
            let (folder, problems) = (tempfile::tempdir().expect("a temporary folder"), Problems::default());
            let kinds =
                || [problems.list(), problems.unlisted()].concat().into_iter().map(|it| it.kind).collect::<Vec<_>>();
            let video = VideoStatus::new(problems.clone());
            let (mut backlog, writing) = start(folder.path(), &video);
            let writing = tokio::spawn(writing);
            backlog.push(stream, later(1), 0);
            if !has_end {
                backlog.notify(Notice::LostEnd, 0);
            }
            backlog.notify(Notice::Restart, 0);
            while !folder.path().join("library/t_1970-01-01_00-00-00Z/version.ini").exists() {
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(kinds(), while_away, "{away_s} {has_end}");
            backlog.push(stream, later(2), away_s * 1000);
            backlog.notify(Notice::Restart, away_s * 1000);
            backlog.notify(Notice::GracefulEnd, away_s * 1000);
            drop(backlog);
            writing.await.expect("it ends");
            assert_eq!(kinds(), afterwards, "{away_s} {has_end}");
            assert_eq!(video.recorders()[0].missing_s, missing_s);
        }
    }

    #[tokio::test]
    async fn gaps_of_one_lesson_add_up_for_its_teacher() {
        for (is_last_another, missing_s) in [(false, 45), (true, 0)] {
            let (folder, video) = (tempfile::tempdir().expect("a temporary folder"), VideoStatus::default());
            let (mut backlog, writing) = start(folder.path(), &video);
            for (epoch, at_ms) in [(1, 0), (2, 26_000), (3, 45_000)] {
                if epoch == 3 && is_last_another {
                    backlog.notify(Notice::GracefulEnd, 26_000);
                }
                backlog.push(&lesson(), later(epoch), at_ms);
                backlog.notify(Notice::Restart, at_ms);
            }
            drop(backlog);
            writing.await;
            assert_eq!(video.missing_s("t"), missing_s);
        }
    }

    #[tokio::test]
    async fn publication_that_turns_out_to_have_broken_off_is_missed_from_its_last_object() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let video = VideoStatus::default();
        let (mut backlog, writing) = start(folder.path(), &video);
        backlog.push(FILM, later(1), 0);
        backlog.notify(Notice::Pause, 1_000);
        backlog.notify(Notice::LostEnd, 17_000);
        backlog.notify(Notice::Restart, 17_000);
        backlog.push(FILM, later(2), 18_000);
        backlog.notify(Notice::Restart, 18_000);
        drop(backlog);
        writing.await;
        let recorder = &video.recorders()[0];
        assert_eq!((recorder.gaps, recorder.missing_s), (1, 18));
    }

    #[tokio::test]
    async fn objects_that_are_lost_after_a_pause_count_from_the_last_recorded_one() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let video = VideoStatus::default();
        let (mut backlog, writing) = start(folder.path(), &video);
        backlog.push(FILM, later(1), 0);
        backlog.notify(Notice::Pause, 1_000);
        backlog.notify(Notice::Gap("the test"), 9_000);
        backlog.notify(Notice::Restart, 9_000);
        drop(backlog);
        writing.await;
        let recorder = &video.recorders()[0];
        assert_eq!((recorder.gaps, recorder.missing_s), (1, 9));
    }

    #[tokio::test]
    async fn recorder_that_starts_again_repeats_no_more_than_the_pictures_since_its_last_key_frame() {
        let objects: Vec<&[u8]> = FILM.chunks(188 * 7).collect();
        for (stop, ended_gracefully) in
            (objects.len() / 2..objects.len()).map(|stop| (stop, false)).chain([(objects.len(), true)])
        {
            let (folder, video) = (tempfile::tempdir().expect("a temporary folder"), VideoStatus::default());
            let mut pictures = Vec::new();
            for (end, has_end) in [(stop, ended_gracefully), (objects.len(), true)] {
                let (mut backlog, writing) = start(folder.path(), &video);
                // A reliable track tells a late reader of what it no longer has.
                if !pictures.is_empty() {
                    backlog.notify(Notice::Gap("the test"), 0);
                }
                for (id, object) in (1..).zip(&objects[..end]) {
                    backlog.push(object, ObjectId { epoch: 1, id }, banyan_system::now_ms());
                }
                backlog.notify(Notice::Restart, banyan_system::now_ms());
                if has_end {
                    backlog.notify(Notice::GracefulEnd, banyan_system::now_ms());
                }
                drop(backlog);
                writing.await;
                let mut count = 0;
                for recording in fs::read_dir(folder.path().join("library")).expect("it is there").flatten() {
                    let file = recording.path().join(recording.file_name()).with_extension("mp4");
                    count += count_pictures(&fs::read(file).expect("it is there"));
                    fs::remove_dir_all(recording.path()).expect("it is removed");
                }
                pictures.push(count);
            }
            let expected = if ended_gracefully { 30..=30 } else { 30..=41 };
            assert!(expected.contains(&(pictures[0] + pictures[1])), "{stop}: {pictures:?}");
            let recorder = &video.recorders()[0];
            assert_eq!((recorder.gaps, &recorder.trouble), (0, &None), "{stop}");
        }
    }

    #[tokio::test]
    async fn recorder_that_goes_on_without_the_beginning_of_its_key_frame_says_so() {
        let objects: Vec<(u64, &[u8])> = (0..).zip(FILM.chunks(188 * 7)).collect();
        let track = TrackName::new("t").expect("a name");
        for has_beginning in [true, false] {
            let (folder, video) = (tempfile::tempdir().expect("a temporary folder"), VideoStatus::default());
            let mut first = 0;
            for end in [objects.len() / 2, objects.len()] {
                let (mut backlog, writing) = start(folder.path(), &video);
                for &(id, object) in &objects[first..end] {
                    backlog.push(object, ObjectId { epoch: 1, id }, banyan_system::now_ms());
                }
                backlog.notify(Notice::Restart, banyan_system::now_ms());
                drop(backlog);
                writing.await;
                if !has_beginning {
                    let archive =
                        Archive::open(&folder.path().join("library"), folder.path(), 1 << 30).expect("it opens");
                    let next_id =
                        archive.checkpoint(&track).and_then(|checkpoint| checkpoint.next_id).expect("it is noted");
                    first = usize::try_from(next_id).expect("it is small");
                }
            }
            assert_eq!(video.recorders()[0].warning.as_deref() == Some(LATE_KEY), !has_beginning);
        }
    }

    #[tokio::test]
    async fn missing_beginning_is_told_without_a_length() {
        let (folder, video) = (tempfile::tempdir().expect("a temporary folder"), VideoStatus::default());
        let (mut backlog, writing) = start(folder.path(), &video);
        backlog.notify(Notice::Gap("the test"), 0);
        backlog.push(FILM, later(1), 0);
        backlog.notify(Notice::Restart, 0);
        drop(backlog);
        writing.await;
        let recorder = &video.recorders()[0];
        assert_eq!(recorder.gaps, 1);
        assert!(recorder.warning.as_ref().is_some_and(|warning| warning.starts_with("the beginning is missing")));
    }

    #[tokio::test]
    async fn objects_that_waited_while_the_node_was_suspended_do_not_shorten_the_gap() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let video = VideoStatus::default();
        let (mut backlog, writing) = start(folder.path(), &video);
        let (before, waiting) = FILM.split_at(FILM.len() - 188);
        backlog.push(before, later(1), 0);
        backlog.push(waiting, later(1), 20_000);
        backlog.notify(Notice::Restart, 20_000);
        backlog.push(FILM, later(2), 21_000);
        backlog.notify(Notice::Restart, 21_000);
        drop(backlog);
        writing.await;
        assert_eq!(video.recorders()[0].missing_s, 21);
    }

    #[tokio::test]
    async fn video_that_mp4_cannot_carry_is_named() {
        let (folder, video) = (tempfile::tempdir().expect("a temporary folder"), VideoStatus::default());
        let (mut backlog, writing) = start(folder.path(), &video);
        backlog.push(include_bytes!("../../tests/media/mpeg2.ts"), later(1), 0);
        drop(backlog);
        writing.await;
        assert!(video.recorders()[0].left_out.iter().any(|name| name.contains("MPEG-2")));
    }
}
