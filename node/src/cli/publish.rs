//! `banyan publish`: standard input, a file, datagrams, a camera or a program → track.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    ops::ControlFlow,
    path::PathBuf,
    time::Duration,
};

use banyan_api::{cutter::Cutter, framing::Framing, logs, query};
use banyan_gossip::TrackName;
use banyan_video::ingest::restart::{FailedRun, News, Restart, is_permanent, keep_running};
use bytes::Bytes;
use clap::{Args, builder::ArgPredicate};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use super::{
    args::NodeSelector,
    client::{Client, Publication},
    exit::{Exit, Failure, Outcome},
    play::Play,
    receivers::Receivers,
    reconnect, render,
    signals::Signals,
    source::Source,
    tail, uplink,
};
use crate::{
    Keep,
    relay::{Integrity, Mode, memory::RINGS_BYTES_MAX},
    views::{Published, delivery::Delivered},
};

#[derive(Debug, Args)]
#[command(after_help = PUBLISH_EXAMPLES)]
pub(crate) struct Publish {
    /// The track's name, made of A-Z a-z 0-9 . _ / -
    pub(crate) track: TrackName,
    /// What to publish: a file, a camera's rtsp://HOST/PATH, udp://IP:PORT to receive MPEG-TS, or - for standard input
    /// [default: -]
    #[arg(value_name = "SOURCE", conflicts_with = "program")]
    pub(crate) source: Option<OsString>,
    /// A program whose output is published. It is restarted if it fails; with --receivers, only if it has written
    /// nothing yet
    #[arg(last = true, value_name = "PROGRAM")]
    pub(crate) program: Vec<OsString>,
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    /// How to split the input into objects: as it is read (bytes), by line (lines), or by a 4-byte big-endian length
    /// prefix (length)
    #[arg(
        long,
        value_name = "bytes|lines|length",
        default_value = "bytes",
        default_value_if("follow", "true", "lines")
    )]
    pub(crate) framing: Framing,
    /// What happens when a subscriber is too slow: it skips ahead (live), or backpressure makes the publisher wait
    /// (reliable)
    #[arg(long, value_name = "live|reliable", default_value = "live", default_value_if("receivers", ArgPredicate::IsPresent, "reliable"), default_value_if("follow", "true", "reliable"), value_parser = query::parse_mode)]
    pub(crate) mode: Mode,
    /// Whether objects are signed, so that subscribers detect tampering by a relay
    #[arg(long, value_name = "signed|none", default_value = "none", value_parser = query::parse_integrity)]
    pub(crate) integrity: Integrity,
    /// The maximum object size with bytes framing [default: 64KiB, and video and audio are split so that late viewers
    /// can start playing]
    #[arg(long, value_name = "N", value_parser = query::parse_object_size)]
    pub(crate) object_size: Option<usize>,
    /// Retention: the track's members keep at least this duration or size of objects for subscribers that reconnect:
    /// 10m, 2h, 100MB [default with --follow: 32MiB]
    #[arg(long, value_name = "TIME|SIZE", value_parser = query::parse_keep)]
    pub(crate) keep: Option<Keep>,
    /// Resume the same publication after the node restarts; the command buffers its input meanwhile
    #[arg(long, conflicts_with = "receivers")]
    pub(crate) reconnect: bool,
    /// Tail the file SOURCE, and publish each line once, across log rotation and restarts
    #[arg(long, requires = "source", conflicts_with_all = ["receivers", "object_size"])]
    pub(crate) follow: bool,
    /// The checkpoint file in which --follow saves its offset [default: in ~/.local/state/banyan/positions.d]
    #[arg(long, value_name = "FILE", requires = "follow")]
    pub(crate) position: Option<PathBuf>,
    /// Wait while the track has another publisher, then take over; implies --reconnect
    #[arg(long, conflicts_with = "receivers")]
    pub(crate) standby: bool,
    /// Also exit with code 9 if objects might be missing, or if a subscriber has not confirmed all of them
    #[arg(long)]
    pub(crate) strict: bool,
    #[command(flatten)]
    pub(crate) play: Play,
    #[command(flatten)]
    pub(crate) delivery: Receivers,
}

impl Publish {
    const fn reconnects(&self) -> bool {
        self.reconnect || self.standby || self.follow
    }

    const fn is_feed(&self) -> bool {
        self.reconnects() || self.keep.is_some()
    }

    /// Whether the track has no end of its own, so that a stop leaves nothing unfinished. Any other may be a file.
    fn is_endless(&self) -> bool {
        (self.is_feed() || self.mode == Mode::Live) && !self.delivery.are_counted()
    }
}

const PUBLISH_EXAMPLES: &str = "EXAMPLES:
  banyan publish cam/front video.ts
  banyan publish film film.mp4 --play --loop
  banyan publish cam/front udp://0.0.0.0:5000
  banyan publish cam/front 'rtsp://user:password@camera/1'
  banyan publish cam/front -- ffmpeg -f v4l2 -i /dev/video0 -c:v libx264 -f mpegts -
  banyan publish logs/app --follow /var/log/app.log
  ./prices | banyan publish prices --framing lines --mode reliable --keep 10m --reconnect
  banyan publish models/new --mode reliable < model.bin
  banyan publish images/new disk.img --receivers 20
  curl --unix-socket \"$XDG_RUNTIME_DIR/banyan/default.sock\" -T - http://banyan/v1/tracks/cam/front/publish";

/// The hint for a publication that has not ended normally.
const INCOMPLETE: &str = "subscribers that received a part are notified that it is incomplete; publish it again";

/// The minimum run time for a restartable source to count as live. If a live source fails, the request ends with a trailer,
/// and the node decides whether to pause or interrupt the track. An earlier failure aborts the request.
const LIVE_DURATION_MIN: Duration = Duration::from_secs(3);

/// After a signal, a source that is silent for so long has nothing more in its pipe. One that goes on for longer is cut off.
const DRAIN_SILENCE: Duration = Duration::from_millis(100);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A feed's last line counts without its newline only if the source ends within this time of it, and no signal follows within
/// as much. Otherwise the source was stopped in the middle of the line.
const LAST_LINE_PATIENCE: Duration = Duration::from_secs(1);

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
    args: &'a Publish,
    source: &'a Source,
    /// Unless this is set, a failure after the first data is final.
    may_resume: bool,
    signals: Signals,
    /// Whether any run has produced data.
    has_run: bool,
}

/// Publishes a source until it ends. A signal pauses an endless track; otherwise, and after a read error, subscribers are told
/// that the track is incomplete. A failed program or camera is restarted, and each run is a new publication.
pub(crate) async fn publish(args: Publish) -> Outcome {
    let client = Client::new(args.at.path())?;
    let source = args.play.apply(Source::new(args.source.as_ref(), &args.program)?)?;
    let track = &args.track;
    if args.reconnects() && args.integrity == Integrity::Signed {
        return Err(Failure::usage(
            "a signed publication cannot be resumed",
            "leave out --integrity signed, or --reconnect and --follow",
        ));
    }
    if args.keep.and_then(|keep| keep.bytes()).is_some_and(|bytes| bytes > RINGS_BYTES_MAX as u64) {
        eprintln!("warning: a node retains at most {} across all its tracks", render::amount(RINGS_BYTES_MAX as u64));
    }
    if args.follow {
        let (Source::File(path), Framing::Lines) = (&source, args.framing) else {
            return Err(Failure::usage(
                "--follow takes a file of lines",
                "for other sources, use --keep and --reconnect",
            ));
        };
        let target = format!("{}&framing=lines&stored=true", request_target(&args));
        return tokio::select! {
            outcome = tail::publish_log(&client, &args, path, target) => outcome,
            never = super::lag::warn_of_holdups(&client, track, args.mode) => match never {},
        };
    }
    source.check_exists()?;
    args.delivery.wait(&client, track).await?;
    // A second run would begin from the start, and receivers would append it to the first.
    let may_resume = !(args.delivery.are_counted() && source.is_program());
    tokio::select! {
        delivered = run_until_ended(&client, &args, &source, may_resume) => {
            let Some(delivered) = delivered? else { return Ok(()) };
            print_summary(&delivered.published);
            if args.reconnects() && args.mode == Mode::Live {
                // Subscribers of a live track come and go, and none is owed the whole of it.
                return Ok(());
            }
            args.delivery.report(&delivered, args.strict)
        }
        never = uplink::warn_publisher(&client, track) => match never {},
        never = super::lag::warn_of_holdups(&client, track, args.mode) => match never {},
    }
}

/// The path of a request, with the terms of the track as its query.
fn request_target(args: &Publish) -> String {
    let integrity = if args.integrity == Integrity::Signed { "signed" } else { "none" };
    let mut path = format!("/v1/tracks/{}/publish?mode={}&integrity={integrity}", args.track, mode_name(args.mode));
    match args.keep.map(|keep| (keep.time(), keep.bytes())) {
        Some((Some(time), _)) => path += &format!("&keep={}ms", time.as_millis()),
        Some((None, Some(bytes))) => path += &format!("&keep={bytes}B"),
        Some((None, None)) | None => {}
    }
    path
}

/// Begins one publication of the data from `chunks`.
fn begin(client: &Client, args: &Publish, chunks: mpsc::Receiver<Bytes>) -> Publication<Delivered> {
    let path = request_target(args);
    if args.reconnects() {
        let cutter = Cutter::new(args.framing, args.object_size).for_feed();
        return reconnect::publish(
            client.clone(),
            path + "&framing=length&reconnect=true",
            (cutter, args.keep),
            args.standby,
            chunks,
        );
    }
    let object_size = args.object_size.map_or_else(String::new, |bytes| format!("&object_size={bytes}"));
    let is_show = args.play.is_film() && args.is_endless() && !args.is_feed();
    client.deliver(&format!("{path}&framing={}{object_size}{}", args.framing, args.delivery.query()), chunks, is_show)
}

/// Publishes a source, restarting it after each failure if it is restartable. Unless `may_resume` is set, a failure
/// after the first data is final. Returns `None` if it was stopped in order, and no node has answered.
async fn run_until_ended(
    client: &Client,
    args: &Publish,
    source: &Source,
    may_resume: bool,
) -> Outcome<Option<Delivered>> {
    let signals = if args.reconnects() { Signals::listen_for_end()? } else { Signals::listen()? };
    keep_running(Runs { client, args, source, may_resume, signals, has_run: false }, source.backoff()).await
}

impl Restart for Runs<'_> {
    type Output = Outcome<Option<Delivered>>;

    async fn run_once(&mut self) -> ControlFlow<Self::Output, FailedRun> {
        let failed = match run(self.client, self.args, self.source, self.may_resume, &mut self.signals).await {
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

    async fn rest(&mut self, failed: FailedRun, news: News, pause: Duration) -> ControlFlow<Self::Output> {
        if failed.had_begun || news != News::Repeated {
            let text = format!("{}; it is started again in {} ms\n", failed.error, pause.as_millis());
            eprint!("{}", logs::error_text(&text));
        }
        tokio::select! {
            () = sleep(pause) => ControlFlow::Continue(()),
            () = self.signals.next() => ControlFlow::Break(stopped_between_runs(self.args)),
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
    args: &Publish,
    source: &Source,
    may_resume: bool,
    signals: &mut Signals,
) -> Outcome<Result<Option<Delivered>, FailedRun>> {
    let is_restartable = source.is_restartable();
    let (mut input, mut failed) = source.open(|text| eprintln!("{text}")).await?;
    let mut first = None;
    if is_restartable {
        // Do not start the publication until the source produces data.
        first = tokio::select! {
            chunk = input.recv() => chunk,
            () = signals.next() => return stopped_between_runs(args).map(Ok),
        };
        if first.is_none()
            && let Ok(error) = failed.try_recv()
        {
            return Ok(Err(FailedRun { error, had_begun: false }));
        }
    }
    let (begun, (chunks, queue)) = (Instant::now(), mpsc::channel(1));
    let mut publication = begin(client, args, queue);
    let has_lines = args.framing == Framing::Lines && args.is_feed() && args.is_endless();
    let mut pump = Pump { input, failed, first, chunks, has_lines, is_within_line: false };
    let stop = tokio::select! {
        answer = publication.answer() => return answer.map(|delivered| Ok(Some(delivered))),
        stop = pump.run(signals, args.is_endless() && args.framing != Framing::Bytes) => stop,
    };
    let may_come_back = is_restartable && may_resume && begun.elapsed() >= LIVE_DURATION_MIN;
    // Only the node knows whether the bytes are live video, which pauses too.
    let may_be_video = args.mode == Mode::Live && args.framing == Framing::Bytes && args.is_endless();
    match stop {
        // An aborted request would drop the objects that wait for the node.
        Stop::Failed(_) if may_come_back || args.reconnects() => publication.fail(),
        Stop::Interrupted if may_be_video => publication.fail(),
        Stop::Failed(_) | Stop::Interrupted => publication.interrupt(),
        Stop::Paused => publication.pause(),
        Stop::EndedWithinLine => {
            eprintln!("warning: the source ended in the middle of a line, which is skipped");
            publication.pause();
        }
        Stop::Ended | Stop::Refused => {}
    }
    if matches!(stop, Stop::Paused | Stop::Interrupted) {
        publication.stop();
    }
    drop(pump);
    let answer = loop {
        tokio::select! {
            answer = publication.answer() => break answer,
            () = signals.next() => {
                // A service manager signals all processes of a pipe, so the source may end just before the signal comes.
                if !matches!(stop, Stop::Ended) || !args.is_feed() || !args.is_endless() || publication.is_stopped() {
                    return Err(interrupted());
                }
                publication.stop();
            }
        }
    };
    match (stop, answer) {
        (Stop::Paused | Stop::Ended, Err(failure)) if failure.exit == Exit::Unreachable && publication.is_stopped() => {
            let message = "the node is away, and may not have passed on the last objects";
            if args.strict {
                return Err(Failure::new(Exit::Partial, message, "stop the command before its node"));
            }
            eprintln!("{message}");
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
                if is_last_line_open && timeout(LAST_LINE_PATIENCE, signals.next()).await.is_ok() {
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
                            Err(_) if self.is_within_line && since.elapsed() > LAST_LINE_PATIENCE => {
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
fn stopped_between_runs(args: &Publish) -> Outcome<Option<Delivered>> {
    if args.is_endless() { Ok(None) } else { Err(interrupted()) }
}

fn print_summary(published: &Published) {
    if io::stderr().is_terminal() {
        let amount = render::amount(published.bytes);
        eprintln!("published {} objects, {amount}, on {}", published.objects, published.track);
    }
}

/// The name of a mode.
pub(crate) const fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Live => "live",
        Mode::Reliable => "reliable",
    }
}

fn interrupted() -> Failure {
    Failure::new(Exit::Partial, "interrupted before everything was published", INCOMPLETE)
}
