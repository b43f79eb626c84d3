//! Publishes a log file as a track that survives restarts of its publisher, its node and its machine.
//!
//! Each request resumes the one publication of the log. It begins with the recent lines, read from the file again, and the
//! track's subscribers and relays drop what they already have. Older lines are [read on demand](store).

mod reader;
mod store;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use banyan_api::{publish::REPEATS_HEADER, store::STORE_HEADER, subscribe::PAUSED};
use banyan_gossip::TrackName;
use banyan_proto::relay::history::{Fault, Resume, Step};
use banyan_runtime::{
    logfile::{DiskFile, DiskFolder, History, Publication, Start, Tail},
    retry::{self, Retry},
};
use banyan_system::{lock, now_ms, spawn_blocking};
use bytes::Bytes;
use hyper::{HeaderMap, body::Frame, header::HeaderValue};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::reader::POLL_INTERVAL;
use self::reader::Sent;
use super::{BodySender, Client, Exit, Failure, Outcome, cannot_use, end_trailer, publication::resume_query};
use crate::{
    Keep,
    views::{Published, lag::Lag},
};

/// At a stop, the durable subscribers have this long to report that they have the last line. A report takes up to 2 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);
/// Then the node has this long to end the request. What it has not taken stays in the file.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Lines are read again this often before their file counts as changed. A truncation during a reading looks the same.
const READ_ATTEMPTS: u32 = 3;

/// What to publish.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(crate) track: TrackName,
    pub(crate) path: PathBuf,
    /// The request's path with its query.
    pub(crate) target: String,
    /// Whether to wait while the track has another publisher.
    pub(crate) is_standby: bool,
    /// The polling interval once the log has not grown for a while.
    pub(crate) idle_interval: Duration,
    pub(crate) tell: Tell,
}

/// The callback for a publisher's status events.
pub(crate) type Tell = Arc<dyn Fn(News<'_>) + Send + Sync>;

/// A status event for the user. The same event may come several times.
#[derive(Debug, Clone, Copy)]
pub(crate) enum News<'a> {
    NodeAway(&'a Failure),
    /// The track has another publisher, for whose end a standby waits.
    StandingBy(&'a Failure),
    /// The track has another publisher, or the node does not know yet that this one's former process has ended.
    Refused(&'a Failure),
    /// The node has accepted a publication, which `is_new` or resumed.
    Accepted {
        is_new: bool,
    },
    /// The log is being read.
    Reading,
    /// The log does not exist.
    Missing,
    /// The log or its position cannot be used.
    Stuck(&'a str),
    /// Lines are missing for good.
    Loss(&'a str),
    /// Lines may be missing, or may come twice.
    Mishap(&'a str),
}

pub(crate) type DiskTail = Tail<DiskFolder>;

/// A log's reader, for several tasks.
#[derive(Debug, Clone)]
pub(crate) struct SharedTail(Arc<Mutex<DiskTail>>);

impl SharedTail {
    /// Opens the log at `path`. Blocks.
    pub(crate) fn open(
        path: &Path,
        position: DiskFile,
        track: &TrackName,
        keep: Keep,
        start: Start,
    ) -> io::Result<Self> {
        let (folder, name) = DiskFolder::of(path)?;
        let tail = Tail::open(Instant::now(), (folder, &name), position, track, keep.replay_bytes(), start)?;
        Ok(Self(Arc::new(Mutex::new(tail))))
    }

    /// Blocks while another task reads the log.
    pub(crate) fn lock(&self) -> MutexGuard<'_, DiskTail> {
        lock(&self.0)
    }

    async fn with<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut DiskTail) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let tail = self.clone();
        spawn_blocking(move || act(&mut tail.lock())).await?
    }
}

/// The steps of a graceful stop.
#[derive(Clone, Default)]
struct Stopping {
    /// A stop is asked for.
    asked: CancellationToken,
    /// The lines that the log had then are sent.
    drained: CancellationToken,
    /// The durable subscribers have them, or are not waited for any longer.
    over: CancellationToken,
}

/// Publishes a log until `asked` is cancelled. Returns what the durable subscribers lack then, if they lack anything.
pub(crate) async fn publish(
    client: Client,
    plan: Plan,
    tail: SharedTail,
    asked: CancellationToken,
) -> Outcome<Option<String>> {
    let log = Log { client, plan, tail, stop: Stopping { asked, ..Stopping::default() } };
    let running = log.run();
    tokio::pin!(running);
    tokio::select! {
        biased;
        () = log.stop.asked.cancelled() => {}
        outcome = &mut running => return outcome.map(|()| None),
    }
    let draining = log.drain_subscribers();
    tokio::pin!(draining);
    Ok(tokio::select! {
        _ = &mut running => draining.await,
        lacking = &mut draining => {
            log.stop.over.cancel();
            let _ = timeout(PAUSE_TIMEOUT, running).await;
            lacking
        }
    })
}

/// Describes which lines have not arrived. Unless the log `is_drained`, it has more than `lag` counts.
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

struct Log {
    client: Client,
    plan: Plan,
    tail: SharedTail,
    stop: Stopping,
}

impl Log {
    fn tell(&self, news: News<'_>) {
        (self.plan.tell)(news);
    }

    async fn run(&self) -> Outcome {
        let is_begun = self.with_tail(|tail| Ok(tail.publication().is_some())).await?;
        let mut resume = Resume::new().stored(true).standby(self.plan.is_standby).begun(is_begun);
        let mut attempts = Attempts { log: self, has_stood_by: false, failed_replays: 0 };
        let outcome = retry::publish(&mut attempts, &mut resume).await;
        if let Err(failure) = &outcome
            && failure.exit == Exit::Conflict
        {
            self.tell(News::Refused(failure));
        }
        outcome
    }

    /// Begins or resumes the publication, and sends lines until a stop is asked for, a gap comes, or the node fails.
    async fn publish_on_node(&self, resume: &mut Resume, has_stood_by: &mut bool, failed_replays: &mut u32) -> Outcome {
        // Reading the history is not worth it without a node.
        self.client.expect_running().await?;
        let (body, frames) = mpsc::channel(1);
        let (publication, repeats) = self.with_tail(|tail| Ok((tail.publication(), tail.repeats()))).await?;
        let mut target = self.plan.target.clone();
        let mut history = None;
        if let Some(Publication { epoch, began_ms }) = publication {
            let found = self.with_tail(|tail| tail.resume(Instant::now())).await?;
            let age = Duration::from_millis(now_ms().saturating_sub(began_ms));
            target += &resume_query(epoch, age, &[(found.first, found.count)]);
            history = Some(found);
        }
        let mut headers = HeaderMap::from_iter([(STORE_HEADER, HeaderValue::from_static("true"))]);
        if let Some(position) = repeats {
            headers.insert(REPEATS_HEADER, position.to_string().parse().expect("a position is ASCII"));
        }
        let replayed = body.clone();
        let replay = spawn_blocking(move || history.map_or(Ok(()), |history| send_history(history, &replayed)));
        let (epoch, stream) = tokio::select! {
            biased;
            Ok(Err(error)) = replay => {
                *failed_replays += 1;
                if *failed_replays < READ_ATTEMPTS {
                    return Ok(());
                }
                let path = self.plan.path.display();
                self.tell(News::Mishap(&format!("the earlier lines of {path} cannot be read again: {error}")));
                return self.with_tail(|tail| {
                    tail.forget_history();
                    Ok(())
                }).await;
            }
            accepted = self.client.publish_resumable(&target, headers, frames) => accepted?,
        };
        if publication.is_none() {
            self.with_tail(move |tail| tail.begin(Publication { epoch, began_ms: now_ms() })).await?;
            if *has_stood_by {
                self.tell(News::Mishap(
                    "the standby does not share the former publisher's --position; if it has the same log, lines will be \
                     duplicated",
                ));
            }
        }
        (*has_stood_by, *failed_replays) = (false, 0);
        resume.on_accepted();
        self.tell(News::Accepted { is_new: publication.is_none() });
        let is_over = self.stop.over.child_token();
        let _guard = is_over.clone().drop_guard();
        let sending = async {
            // A body cannot skip an id, so a gap ends this request at once, and the next one resumes after it.
            if self.send_lines(&body, &is_over).await != Sent::UpToGap {
                self.stop.over.cancelled().await;
            }
            let _ = body.send(Ok(end_trailer(PAUSED))).await;
        };
        let working = async {
            tokio::join!(sending, self.serve_store(epoch));
            std::future::pending().await
        };
        tokio::select! {
            answer = self.client.read_late_answer::<Published>(stream) => answer.map(drop),
            never = working => never,
        }
    }

    /// Pauses the publication, and waits until the named subscribers have all lines. Returns what they lack, if they do not.
    async fn drain_subscribers(&self) -> Option<String> {
        let Plan { track, is_standby, .. } = &self.plan;
        let mut lacking =
            Some(format!("the node cannot say whether the last lines of {track} have reached a subscriber"));
        let asking = async {
            loop {
                let is_drained = self.stop.drained.is_cancelled();
                let Ok((publication, objects)) = self.tail.with(|tail| Ok((tail.publication(), tail.next_id()))).await
                else {
                    return;
                };
                let Some(Publication { epoch, .. }) = publication else {
                    lacking = if *is_standby {
                        None
                    } else {
                        Some(format!("the lines of {track} have not reached the node"))
                    };
                    return;
                };
                let path = format!("/v1/tracks/{track}/pause?epoch={epoch}&objects={objects}");
                match self.client.post::<Lag>(&path, Bytes::new(), Duration::ZERO).await {
                    Ok(lag) => lacking = undelivered(&lag, is_drained),
                    // Another publisher has the track.
                    Err(failure) if *is_standby && failure.exit == Exit::NotFound => lacking = None,
                    Err(_) => return,
                }
                if lacking.is_none() {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(DRAIN_TIMEOUT, asking).await;
        lacking
    }

    async fn with_tail<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut DiskTail) -> io::Result<T> + Send + 'static,
    ) -> Outcome<T> {
        self.tail.with(act).await.map_err(|error| cannot_use(&self.plan.path, "a log, or save its position", &error))
    }
}

/// The requests that publish a [`Log`].
struct Attempts<'a> {
    log: &'a Log,
    /// Whether the publisher has waited as a standby since a node last accepted it.
    has_stood_by: bool,
    failed_replays: u32,
}

impl Retry for Attempts<'_> {
    type Output = ();
    type Error = Failure;

    async fn attempt(&mut self, resume: &mut Resume) -> Outcome {
        while !self.log.stop.asked.is_cancelled() {
            self.log.publish_on_node(resume, &mut self.has_stood_by, &mut self.failed_replays).await?;
        }
        Ok(())
    }

    fn fault(&self, failure: &Failure) -> Option<Fault> {
        Some(failure.fault())
    }

    async fn begin_again(&mut self, failure: &Failure) -> Outcome {
        self.log.tell(News::Mishap(&format!(
            "the publication of {} has forked: its machine was restored from a snapshot, or the track had another \
             publisher. The log continues as a new publication, and lines may be duplicated",
            self.log.plan.path.display()
        )));
        let taken = failure.view.details.get("objects").and_then(|objects| objects.parse().ok());
        self.log.with_tail(move |tail| tail.give_up(Instant::now(), taken.unwrap_or(u64::MAX))).await
    }

    async fn wait(&mut self, step: Step, failure: &Failure) -> Outcome {
        let Log { client, plan, stop, .. } = self.log;
        match step {
            Step::WaitForNode => self.log.tell(News::NodeAway(failure)),
            Step::WaitForTrack => self.log.tell(News::Refused(failure)),
            Step::StandBy => {
                self.has_stood_by = true;
                self.log.tell(News::StandingBy(failure));
                stop.asked.run_until_cancelled(client.wait_until_unpublished(&plan.track)).await;
            }
            Step::BeginAgain | Step::GiveUp => {}
        }
        stop.asked.run_until_cancelled(sleep(step.pause())).await;
        Ok(())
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
