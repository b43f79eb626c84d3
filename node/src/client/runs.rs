//! Publishing a source until it ends. A source that fails may be started again, and each run is a new publication.
//!
//! A feed is a track that outlives its publisher: it is retained (`--keep`), or resumed after a restart (`--reconnect`).

use std::{io, ops::ControlFlow, sync::Arc, time::Duration};

use banyan_api::{cutter::Cutter, framing::Framing};
use banyan_proto::relay::Mode;
use banyan_video::ingest::restart::{self, FailedRun, Restart, is_permanent, keep_running};
use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use super::{
    Client, Exit, Failure, Outcome, Publication,
    reconnect::{self, News, Tell},
    signals::Signals,
    source::Source,
};
use crate::{
    Keep,
    views::{Published, Status},
};

/// The hint for a publication that has not ended normally.
const INCOMPLETE: &str =
    "subscribers that received a part are notified that it is incomplete; restart them, and then publish it again";

/// The minimum run time for a restartable source to count as live. If a live source fails, the request ends with a trailer,
/// and the node decides whether to pause or interrupt the track. An earlier failure aborts the request.
const LIVE_DURATION_MIN: Duration = Duration::from_secs(3);

/// After a signal, a source that is silent for this long has nothing more in its pipe. One that goes on for longer is cut off.
const DRAIN_SILENCE: Duration = Duration::from_millis(100);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A feed's last line counts without its newline only if the source ends within this time of it, and no signal follows within the
/// same time. Otherwise the source was stopped in the middle of the line.
const LAST_LINE_TIMEOUT: Duration = Duration::from_secs(1);

/// How a source is published.
pub(crate) struct Plan {
    /// The path of the request, with the integrity and the retention as its query.
    pub(crate) target: String,
    /// `None` until the first bytes have shown whether the source is audio or video.
    pub(crate) mode: Option<Mode>,
    pub(crate) keep: Option<Keep>,
    pub(crate) framing: Framing,
    pub(crate) object_bytes: Option<usize>,
    /// The number of receivers that must get exactly what is published.
    pub(crate) receivers: Option<usize>,
    /// Whether the publication is resumed after a restart of the node.
    pub(crate) reconnects: bool,
    pub(crate) is_standby: bool,
    /// Whether it is a failure that objects might be missing.
    pub(crate) is_strict: bool,
    pub(crate) tell: Tell,
    /// The callback for informational messages.
    pub(crate) say: fn(&str),
}

impl Plan {
    const fn is_feed(&self) -> bool {
        self.reconnects || self.keep.is_some()
    }

    /// Whether the track has no end of its own, so that a stop leaves nothing unfinished. Any other may be a file.
    fn is_endless(&self) -> bool {
        (self.is_feed() || self.mode == Some(Mode::Live)) && self.receivers.is_none()
    }
}

/// Why reading from the source stopped.
enum Stop {
    /// The source has ended.
    Ended,
    /// Reading the source failed.
    Failed(io::Error),
    /// The source has ended in the middle of a line.
    EndedWithinLine,
    /// A signal came, and everything that the source had written was read.
    Paused,
    /// A signal came, and the source may have had more.
    Interrupted,
    /// The node has rejected the request before the end of its body.
    Refused,
}

/// The runs of the command's source.
struct Runs<'a> {
    client: &'a Client,
    plan: Plan,
    source: &'a Source,
    signals: Signals,
    /// Whether any run has produced data.
    has_run: bool,
}

/// Begins one publication of the data from `chunks`.
fn begin(client: &Client, plan: &Plan, source: &Source, chunks: mpsc::Receiver<Bytes>) -> Publication {
    let framing = &plan.framing;
    let target = format!("{}&mode={}", plan.target, mode_name(plan.mode.unwrap_or_default()));
    if plan.reconnects {
        let cutter = Cutter::new(*framing, plan.object_bytes).for_feed();
        let path = format!("{target}&framing=length&source_framing={framing}&reconnect=true");
        let tell = Arc::clone(&plan.tell);
        return reconnect::publish(client.clone(), path, (cutter, plan.keep), plan.is_standby, chunks, tell);
    }
    let object_size = plan.object_bytes.map_or_else(String::new, |bytes| format!("&object_size={bytes}"));
    let receivers = plan.receivers.map_or_else(String::new, |wanted| format!("&receivers={wanted}"));
    let is_show = matches!(source, Source::Play(_)) && plan.is_endless() && !plan.is_feed();
    client.deliver(&format!("{target}&framing={framing}{object_size}{receivers}"), chunks, is_show)
}

/// Publishes a source, restarting it after each failure if it is restartable. Returns `None` if it was stopped gracefully, and no
/// node has answered.
pub(crate) async fn run_until_ended(client: &Client, plan: Plan, source: &Source) -> Outcome<Option<Published>> {
    let signals = if plan.reconnects { Signals::listen_for_end()? } else { Signals::listen()? };
    keep_running(Runs { client, plan, source, signals, has_run: false }, source.backoff()).await
}

impl Restart for Runs<'_> {
    type Output = Outcome<Option<Published>>;

    async fn run_once(&mut self) -> ControlFlow<Self::Output, FailedRun> {
        let failed = match run(self.client, &mut self.plan, self.source, &mut self.signals).await {
            Ok(Err(failed)) => failed,
            Ok(Ok(delivered)) => return ControlFlow::Break(Ok(delivered)),
            Err(failure) => return ControlFlow::Break(Err(failure)),
        };
        self.has_run |= failed.had_begun;
        if !self.has_run && is_permanent(&failed.error) {
            return ControlFlow::Break(Err(cannot_read(&failed.error)));
        }
        ControlFlow::Continue(failed)
    }

    async fn rest(
        &mut self,
        failed: FailedRun,
        news: restart::ErrorChange,
        pause: Duration,
    ) -> ControlFlow<Self::Output> {
        if failed.had_begun || news != restart::ErrorChange::Repeated {
            (self.plan.tell)(News::Restarting(&failed.error, pause));
        }
        tokio::select! {
            () = sleep(pause) => ControlFlow::Continue(()),
            () = self.signals.next() => ControlFlow::Break(stopped_between_runs(&self.plan)),
        }
    }
}

/// An error that ends the command before anything was published.
fn cannot_read(error: &io::Error) -> Failure {
    let (exit, hint) = match error.kind() {
        io::ErrorKind::PermissionDenied => (Exit::Denied, "write them before the host: USER:PASSWORD@HOST"),
        io::ErrorKind::NotFound => (Exit::NotFound, "see the camera's manual for the path"),
        _ => {
            let hint = "choose H.264 in the camera, or let a program convert it: \
                banyan publish TRACK -- ffmpeg -i URL -c:v libx264 -f mpegts -";
            (Exit::Usage, hint)
        }
    };
    Failure::new(exit, error.to_string(), hint)
}

/// Publishes one run of a source. The inner error means that the source should be restarted.
async fn run(
    client: &Client,
    plan: &mut Plan,
    source: &Source,
    signals: &mut Signals,
) -> Outcome<Result<Option<Published>, FailedRun>> {
    let is_restartable = source.is_restartable();
    let (mut input, mut failed) = source.open(plan.say).await?;
    let mut first = None;
    if is_restartable || plan.mode.is_none() {
        // Do not start the publication until the source produces data.
        first = tokio::select! {
            head = read_head(client, plan, &mut input) => head?,
            () = signals.next() => return stopped_between_runs(plan).map(Ok),
        };
        if first.is_none()
            && is_restartable
            && let Ok(error) = failed.try_recv()
        {
            return Ok(Err(FailedRun { error, had_begun: false }));
        }
    }
    let is_media = first.as_deref().and_then(banyan_media::is_media) == Some(true);
    let mode = *plan.mode.get_or_insert(if is_media { Mode::Live } else { Mode::Reliable });
    // A second run would begin from the start, after the subscribers of the first have ended.
    let may_resume = plan.is_endless() || !source.is_program();
    let (begun, (chunks, queue)) = (Instant::now(), mpsc::channel(1));
    let mut publication = begin(client, plan, source, queue);
    let has_lines = plan.framing == Framing::Lines && plan.is_feed() && plan.is_endless();
    let mut pump = Pump { input, failed, first, chunks, has_lines, is_within_line: false };
    let stop = tokio::select! {
        answer = publication.answer() => return answer.map(|delivered| Ok(Some(delivered))),
        stop = pump.run(signals, plan.is_endless() && plan.framing != Framing::Bytes) => stop,
    };
    let may_come_back = is_restartable && may_resume && begun.elapsed() >= LIVE_DURATION_MIN;
    // Only the node knows whether the bytes are live video, which pauses too.
    let may_be_video = mode == Mode::Live && plan.framing == Framing::Bytes && plan.is_endless();
    match stop {
        // An aborted request would drop the objects that wait for the node.
        Stop::Failed(_) if may_come_back || plan.reconnects => publication.fail(),
        Stop::Interrupted if may_be_video => publication.fail(),
        Stop::Failed(_) | Stop::Interrupted => publication.interrupt(),
        Stop::Paused => publication.pause(),
        Stop::EndedWithinLine => {
            (plan.tell)(News::Warning("the source ended in the middle of a line, which is skipped"));
            publication.pause();
        }
        Stop::Ended | Stop::Refused => {}
    }
    if matches!(stop, Stop::Paused | Stop::Interrupted) {
        publication.stop();
    }
    drop(pump);
    let mut answer = loop {
        tokio::select! {
            answer = publication.answer() => break answer,
            () = signals.next() => {
                // A service manager signals all processes of a pipe, so the source may end just before the signal comes.
                if !matches!(stop, Stop::Ended) || !plan.is_feed() || !plan.is_endless() || publication.is_stopped() {
                    return Err(interrupted());
                }
                publication.stop();
            }
        }
    };
    if let (Ok(delivered), Mode::Live, None) = (&mut answer, mode, plan.receivers) {
        // Subscribers of a live track come and go, and none is owed the whole of it.
        delivered.receivers = None;
    }
    match (stop, answer) {
        (Stop::Paused | Stop::Ended, Err(failure)) if failure.exit == Exit::Unreachable && publication.is_stopped() => {
            let message = "the node is away, and may not have passed on the last objects";
            if plan.is_strict {
                return Err(Failure::new(Exit::Partial, message, "stop the command before its node"));
            }
            (plan.say)(message);
            Ok(Ok(None))
        }
        (Stop::Ended | Stop::EndedWithinLine | Stop::Paused | Stop::Refused, answer) => Ok(Ok(Some(answer?))),
        (Stop::Interrupted, Ok(delivered)) if delivered.paused => Ok(Ok(Some(delivered))),
        (Stop::Interrupted, Err(failure)) if failure.exit == Exit::Partial => Err(failure),
        (Stop::Interrupted, _) => Err(interrupted()),
        (Stop::Failed(error), _) if !may_resume => Err(Failure::new(Exit::Partial, error.to_string(), INCOMPLETE)),
        (Stop::Failed(error), _) if is_restartable => Ok(Err(FailedRun { error, had_begun: true })),
        (Stop::Failed(error), _) => Err(Failure::internal(format!("cannot read the source: {error}"), INCOMPLETE)),
    }
}

/// The first bytes of a source: enough to recognise audio and video, if the mode depends on that. `None` if it has none.
async fn read_head(client: &Client, plan: &Plan, input: &mut mpsc::Receiver<Bytes>) -> Outcome<Option<Bytes>> {
    if plan.mode.is_some() {
        return Ok(input.recv().await);
    }
    if !plan.reconnects {
        // The source may be silent for long, and the user should hear of a missing node at once.
        client.view::<Status>("/v1/status").await?;
    }
    let mut head = Vec::new();
    while banyan_media::is_media(&head).is_none()
        && let Some(chunk) = input.recv().await
    {
        head.extend_from_slice(&chunk);
    }
    Ok(if head.is_empty() { None } else { Some(head.into()) })
}

/// Passes the chunks of a source to a publication.
struct Pump {
    input: mpsc::Receiver<Bytes>,
    failed: oneshot::Receiver<io::Error>,
    /// A chunk that was taken from `input` before the publication began.
    first: Option<Bytes>,
    chunks: mpsc::Sender<Bytes>,
    /// Whether the source is a feed of lines, and whether its last chunk has ended within one.
    has_lines: bool,
    is_within_line: bool,
}

impl Pump {
    /// Runs until the source ends or a signal comes. If it `may_pause`, what the source has written by then is still passed on.
    async fn run(&mut self, signals: &mut Signals, may_pause: bool) -> Stop {
        tokio::select! {
            stop = self.pass_on(Duration::MAX) => {
                let is_last_line_open = matches!(stop, Stop::Ended) && self.is_within_line;
                if is_last_line_open && timeout(LAST_LINE_TIMEOUT, signals.next()).await.is_ok() {
                    return Stop::Paused;
                }
                return stop;
            }
            () = signals.next() => {}
        }
        if !may_pause {
            return Stop::Interrupted;
        }
        match timeout(DRAIN_TIMEOUT, self.pass_on(DRAIN_SILENCE)).await {
            // A program may have got the signal too.
            Ok(Stop::Ended | Stop::EndedWithinLine | Stop::Paused | Stop::Failed(_)) => Stop::Paused,
            Ok(Stop::Interrupted | Stop::Refused) | Err(_) => Stop::Interrupted,
        }
    }

    /// Passes chunks on until the source ends, or has been silent for `silence`. Cancel-safe.
    async fn pass_on(&mut self, silence: Duration) -> Stop {
        loop {
            let Ok(room) = self.chunks.reserve().await else { return Stop::Refused };
            let since = Instant::now();
            let chunk = match self.first.take() {
                Some(chunk) => chunk,
                None => match timeout(silence, self.input.recv()).await {
                    Ok(Some(chunk)) => chunk,
                    Ok(None) => {
                        return match self.failed.try_recv() {
                            Ok(error) => Stop::Failed(error),
                            Err(_) if self.is_within_line && since.elapsed() > LAST_LINE_TIMEOUT => {
                                Stop::EndedWithinLine
                            }
                            Err(_) => Stop::Ended,
                        };
                    }
                    Err(_) => return Stop::Paused,
                },
            };
            self.is_within_line = self.has_lines && !chunk.ends_with(b"\n");
            room.send(chunk);
        }
    }
}

/// The outcome of a signal while nothing is being published.
fn stopped_between_runs(plan: &Plan) -> Outcome<Option<Published>> {
    if plan.is_endless() { Ok(None) } else { Err(interrupted()) }
}

fn interrupted() -> Failure {
    Failure::new(Exit::Partial, "interrupted before everything was published", INCOMPLETE)
}

/// The name of a mode.
pub(crate) const fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Live => "live",
        Mode::Reliable => "reliable",
    }
}
