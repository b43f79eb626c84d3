//! `banyan publish --follow`: a log file → a track that outlives the command, its node and its machine.
//!
//! Each request resumes the one publication of the log. It begins with the recent lines, read from the file again, and the
//! members drop what they already have.

use std::{
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread::park_timeout,
    time::{Duration, Instant},
};

use banyan_api::subscribe::PAUSED;
use banyan_gossip::TrackName;
use banyan_proto::unstable::history::{Resume, Step};
use banyan_runtime::logfile::{DiskFile, DiskFolder, Folder, History, Publication, Start, Tail};
use banyan_system::{
    lock, now_ms,
    platform::{files::make_private_dir, folders},
    spawn_blocking,
};
use bytes::Bytes;
use hyper::body::Frame;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    client::{Client, end_trailer},
    exit::{Exit, Failure, Outcome, one_line},
    output::file_stem,
    position::cannot_use,
    publish::Publish,
    reconnect::{Absence, BodySender, Standby},
    signals::Signals,
    troubles::Troubles,
};
use crate::{
    Keep,
    views::{delivery::Delivered, lag::Lag},
};

/// The interval at which a log is looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// After a read of this many bytes the next one follows at once.
const BUSY_BYTES: usize = 64 * 1024;
/// The pause after the log or the position has failed, and between two tries at a position that another has.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// After a signal, the followers have this long to report that they have the last line. A report takes up to 2 s.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(4);
/// Then the node has this long to end the request. What it has not taken stays in the file.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);

type SharedTail = Arc<Mutex<Tail<DiskFolder>>>;

/// The steps of an orderly stop.
#[derive(Clone, Default)]
struct Stopping {
    /// A signal has come.
    asked: CancellationToken,
    /// The lines that the log had then are sent.
    drained: CancellationToken,
    /// The followers have them, or are not waited for any longer.
    over: CancellationToken,
}

/// Publishes the log at `path` until a signal comes. `target` is the request's path with its query.
pub(super) async fn publish_log(client: &Client, args: &Publish, path: &Path, target: String) -> Outcome {
    let mut signals = Signals::listen_for_end()?;
    let troubles = Troubles::new(client);
    let tail = tokio::select! {
        tail = open(args, path, &troubles) => Arc::new(Mutex::new(tail?)),
        () = signals.next() => return Ok(()),
    };
    let stop = Stopping::default();
    let mut log = Log {
        client,
        args,
        path,
        target,
        tail: Arc::clone(&tail),
        troubles: troubles.clone(),
        stop: stop.clone(),
        absence: Absence::default(),
        resume: Resume::new().stored(true).standby(args.standby).begun(lock(&tail).publication().is_some()),
        standby: Standby::default(),
    };
    let running = log.run();
    tokio::pin!(running);
    tokio::select! {
        outcome = &mut running => return outcome,
        () = signals.next() => stop.asked.cancel(),
    }
    let farewell = farewell(client, args, &tail, &stop);
    tokio::pin!(farewell);
    let lacking = tokio::select! {
        _ = &mut running => farewell.await,
        lacking = &mut farewell => {
            stop.over.cancel();
            let _ = timeout(PAUSE_TIMEOUT, running).await;
            lacking
        }
    };
    if let Some(lacking) = lacking {
        let hint = format!("they remain in {} for the next run", path.display());
        if args.strict {
            return Err(Failure::new(Exit::Partial, lacking, hint));
        }
        eprintln!("{}", one_line(&format!("{lacking}; {hint}")));
    }
    troubles.verdict(args.strict)
}

/// Pauses the publication, and waits until the named followers have all lines. Returns what they lack, if they do not.
async fn farewell(client: &Client, args: &Publish, tail: &SharedTail, stop: &Stopping) -> Option<String> {
    let track = &args.track;
    let Some(epoch) = lock(tail).publication().map(|publication| publication.epoch) else {
        return if args.standby { None } else { Some(format!("the lines of {track} have not reached the node")) };
    };
    let mut lacking = Some(format!("the node cannot say whether the last lines of {track} have reached a subscriber"));
    let asking = async {
        loop {
            let is_drained = stop.drained.is_cancelled();
            let path = format!("/v1/tracks/{track}/pause?epoch={epoch}&objects={}", lock(tail).next_id());
            match client.post::<Lag>(&path, Bytes::new(), Duration::ZERO).await {
                Ok(lag) => lacking = undelivered(&lag, is_drained),
                // Another publisher has the track.
                Err(failure) if args.standby && failure.exit == Exit::NotFound => lacking = None,
                Err(_) => return,
            }
            if lacking.is_none() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(FAREWELL_TIMEOUT, asking).await;
    lacking
}

/// Says which lines have not arrived. Unless the log `is_drained`, it has more than `lag` counts.
fn undelivered(lag: &Lag, is_drained: bool) -> Option<String> {
    let track = &lag.track;
    let behind: Vec<_> = lag.followers.iter().filter(|follower| follower.behind_objects > 0).collect();
    let Some(most) = behind.iter().map(|follower| follower.behind_objects).max() else {
        let has_all = is_drained && !lag.publisher_waits;
        return if has_all { None } else { Some(format!("the last lines of {track} have reached no subscriber")) };
    };
    let names: Vec<&str> = behind.iter().map(|follower| follower.name.as_str()).collect();
    let lines = match (most, is_drained) {
        (1, true) => format!("1 line of {track} has"),
        (_, true) => format!("{most} lines of {track} have"),
        (_, false) => format!("{most} or more lines of {track} have"),
    };
    Some(format!("{lines} not reached {}", names.join(", ")))
}

/// Opens the log and its position. A standby waits while another publisher has the position.
async fn open(args: &Publish, path: &Path, troubles: &Troubles) -> Outcome<Tail<DiskFolder>> {
    let unusable = |error: io::Error| cannot_use(path, "a log", &error);
    let (folder, name) = DiskFolder::of(path).map_err(unusable)?;
    if folder.open(&name).map_err(unusable)?.is_none() {
        troubles.missing(&args.track, &format!("waiting for {}, which does not exist yet", path.display()));
    }
    let position = match &args.position {
        Some(position) => position.clone(),
        None => default_position(args, path)?,
    };
    let unusable = |error: io::Error| cannot_use(&position, "a position file", &error);
    let mut standby = Standby::default();
    let notes = loop {
        match DiskFile::lock(&position) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let message = format!("another publisher is following {}", path.display());
                let failure = Failure::new(Exit::Conflict, message, "stop it, or wait for it to end with --standby");
                if !args.standby {
                    return Err(failure);
                }
                standby.begin(&failure);
                sleep(FAILURE_PAUSE).await;
            }
            notes => break notes.map_err(unusable)?,
        }
    };
    standby.end();
    let reach = args.keep.unwrap_or(Keep::OF_STORE).replay_bytes();
    Tail::open(Instant::now(), (folder, &name), notes, &args.track, reach, Start::default()).map_err(unusable)
}

/// A file in the user's state folder, since the log's own folder seldom takes one.
fn default_position(args: &Publish, log: &Path) -> Outcome<PathBuf> {
    let Some(state) = folders::state() else {
        return Err(Failure::usage(
            "this user has no home folder for the log's position",
            "name a file with --position",
        ));
    };
    // No mesh has a dot in its name, so this is no node's data directory.
    let folder = state.join("banyan").join("positions.d");
    make_private_dir(&folder).map_err(|error| cannot_use(&folder, "a folder for --position", &error))?;
    let log = std::path::absolute(log).map_err(|error| cannot_use(log, "a log", &error))?;
    let hash = blake3::hash(log.as_os_str().as_encoded_bytes()).to_hex();
    Ok(folder.join(format!("{}.{}.{}", file_stem(args.track.as_str()), args.at.mesh, &hash[..8])))
}

struct Log<'a> {
    client: &'a Client,
    args: &'a Publish,
    path: &'a Path,
    target: String,
    tail: SharedTail,
    troubles: Troubles,
    stop: Stopping,
    absence: Absence,
    resume: Resume,
    standby: Standby,
}

impl Log<'_> {
    async fn run(&mut self) -> Outcome {
        while !self.stop.asked.is_cancelled() {
            let Err(failure) = self.publish_on_node().await else { continue };
            let step = self.resume.on_fault(Instant::now(), failure.fault());
            match step {
                Step::WaitForNode => self.absence.begin(&failure),
                Step::BeginAgain => {
                    let text = format!(
                        "the publication of {} has forked: its machine was restored from a snapshot, or the track \
                         had another publisher. The log continues as a new publication, and lines may be duplicated",
                        self.path.display()
                    );
                    self.troubles.mishap(&self.args.track, &text);
                    let taken = failure.view.details.get("objects").and_then(|objects| objects.parse().ok());
                    self.with_tail(move |tail| tail.give_up(Instant::now(), taken.unwrap_or(u64::MAX))).await?;
                }
                Step::WaitForTrack => {}
                Step::StandBy => {
                    self.standby.begin(&failure);
                    self.stop.asked.run_until_cancelled(Standby::wait(self.client, &self.args.track)).await;
                }
                Step::GiveUp => return Err(failure),
            }
            self.stop.asked.run_until_cancelled(sleep(step.pause())).await;
        }
        Ok(())
    }

    /// Begins or resumes the publication, and sends lines until a signal comes or the node fails.
    async fn publish_on_node(&mut self) -> Outcome {
        // Reading the history is not worth it without a node.
        self.client.expect_running().await?;
        let (body, frames) = mpsc::channel(1);
        let publication = lock(&self.tail).publication();
        let repeats = lock(&self.tail).repeats();
        let mut target = self.target.clone();
        let mut history = None;
        if let Some(Publication { epoch, began_ms }) = publication {
            let found = self.with_tail(|tail| tail.history(Instant::now())).await?;
            // A year is the greatest age that a node takes.
            let age_ms = now_ms().saturating_sub(began_ms).clamp(1, 365 * 86_400_000);
            write!(target, "&resume={epoch}&replay={}:{}&age={age_ms}ms", found.first, found.count)
                .expect("a string takes everything");
            history = Some(found);
        }
        let replayed = body.clone();
        let replay = spawn_blocking(move || history.map_or(Ok(()), |history| send_history(history, &replayed)));
        let (epoch, stream) = tokio::select! {
            biased;
            Ok(Err(error)) = replay => {
                let text = format!("the earlier lines of {} cannot be read again: {error}", self.path.display());
                self.troubles.mishap(&self.args.track, &text);
                lock(&self.tail).forget_history();
                return Ok(());
            }
            accepted = self.client.publish_resumable(&target, repeats, frames) => accepted?,
        };
        if publication.is_none() {
            self.with_tail(move |tail| tail.begin(Publication { epoch, began_ms: now_ms() })).await?;
            if self.standby.is_waiting() {
                let text = "the standby does not share the former publisher's --position; if it has the same log, lines \
                     will be duplicated";
                self.troubles.mishap(&self.args.track, text);
            }
        }
        self.resume.on_accepted();
        self.absence.end();
        self.standby.end();
        let reader = Reader {
            tail: Arc::clone(&self.tail),
            path: self.path.to_owned(),
            track: self.args.track.clone(),
            troubles: self.troubles.clone(),
            stop: Stopping { over: self.stop.over.child_token(), ..self.stop.clone() },
        };
        let _guard = reader.stop.over.clone().drop_guard();
        let lines = body.clone();
        let sending = async {
            let _ = spawn_blocking(move || reader.send_lines(&lines)).await;
            self.stop.over.cancelled().await;
            let _ = body.send(Ok(end_trailer(PAUSED))).await;
            std::future::pending().await
        };
        tokio::select! {
            answer = self.client.read_late_answer::<Delivered>(stream) => answer.map(drop),
            never = sending => never,
        }
    }

    async fn with_tail<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut Tail<DiskFolder>) -> io::Result<T> + Send + 'static,
    ) -> Outcome<T> {
        let tail = Arc::clone(&self.tail);
        let result = spawn_blocking(move || act(&mut lock(&tail))).await.unwrap_or_else(|error| Err(error.into()));
        result.map_err(|error| cannot_use(self.path, "a log, or save its position", &error))
    }
}

fn send_history(mut history: History<DiskFile>, body: &BodySender) -> io::Result<()> {
    while let Some(lines) = history.read()? {
        if body.blocking_send(Ok(Frame::data(lines.into()))).is_err() {
            break;
        }
    }
    Ok(())
}

/// Reads the log for one request.
struct Reader {
    tail: SharedTail,
    path: PathBuf,
    track: TrackName,
    troubles: Troubles,
    /// The end of the request also counts as `over`.
    stop: Stopping,
}

impl Reader {
    /// Sends the log's new lines until it is drained after a signal, or the request is over.
    fn send_lines(&self, body: &BodySender) {
        let mut may_be_troubled = true;
        loop {
            let is_last = self.stop.asked.is_cancelled();
            let mut tail = lock(&self.tail);
            // Under the lock, so that no line is taken after the next request has read the history.
            if self.stop.over.is_cancelled() {
                return;
            }
            let read = if is_last { tail.read_at_once(Instant::now()) } else { tail.read(Instant::now()) };
            let warnings = tail.take_warnings();
            drop(tail);
            for warning in warnings {
                self.troubles.mishap(&self.track, &warning);
            }
            let lines = match read {
                Ok(lines) => lines.unwrap_or_default(),
                Err(error) => {
                    let text =
                        format!("cannot read {}, or save its position: {error}; trying again", self.path.display());
                    self.troubles.stuck(&self.track, &text, "check the permissions and the disks of both files");
                    may_be_troubled = true;
                    park_timeout(FAILURE_PAUSE);
                    continue;
                }
            };
            if may_be_troubled && (!lines.is_empty() || self.path.exists()) {
                self.troubles.end(&self.track);
                may_be_troubled = false;
            }
            let is_busy = lines.len() >= BUSY_BYTES;
            if !lines.is_empty() && body.blocking_send(Ok(Frame::data(lines.into()))).is_err() {
                return;
            }
            if is_last && !is_busy {
                return self.stop.drained.cancel();
            }
            if !is_busy {
                park_timeout(POLL_INTERVAL);
            }
        }
    }
}
