//! `banyan publish`: standard input, a file, datagrams, a camera or a program → track.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    ops::ControlFlow,
    time::Duration,
};

use banyan_api::{cutter::Cutter, framing::Framing, logs, query};
use banyan_gossip::TrackName;
use banyan_video::ingest::restart::{FailedRun, News, Restart, is_permanent, keep_running};
use bytes::Bytes;
use clap::{Args, builder::ArgPredicate};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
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
    uplink,
};
use crate::{
    Keep,
    relay::{Integrity, Mode, memory::RINGS_BYTES_MAX},
    views::{Published, delivery::Delivered},
};

#[derive(Debug, Args)]
#[command(after_help = PUBLISH_EXAMPLES)]
pub(crate) struct Publish {
    /// The track: A-Z a-z 0-9 . _ / -
    pub(crate) track: TrackName,
    /// What to publish: a file, rtsp://HOST/PATH of a camera, udp://IP:PORT for MPEG-TS that is sent there, or - for standard
    /// input [default: -]
    #[arg(value_name = "SOURCE", conflicts_with = "program")]
    pub(crate) source: Option<OsString>,
    /// A program whose output is published; if it ends with an error it is started again, with --receivers only if it
    /// has written nothing
    #[arg(last = true, value_name = "PROGRAM")]
    pub(crate) program: Vec<OsString>,
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    /// What is an object: what was read at once, a line, or what a 4-byte big-endian length says
    #[arg(long, value_name = "bytes|lines|length", default_value = "bytes")]
    pub(crate) framing: Framing,
    /// What happens to subscribers that cannot keep up: they skip, or the publisher waits
    #[arg(long, value_name = "live|reliable", default_value = "live", default_value_if("receivers", ArgPredicate::IsPresent, "reliable"), value_parser = query::parse_mode)]
    pub(crate) mode: Mode,
    /// Whether the objects are signed, so that no relay can change them unnoticed
    #[arg(long, value_name = "signed|none", default_value = "none", value_parser = query::parse_integrity)]
    pub(crate) integrity: Integrity,
    /// Largest object of bytes framing [default: 64KiB, where streams of video and sound are cut so that late viewers can begin]
    #[arg(long, value_name = "N", value_parser = query::parse_object_size)]
    pub(crate) object_size: Option<usize>,
    /// Let the members of the track keep its objects for at least this long, or at least this much of them, for subscribers
    /// that come back: 10m, 2h, 100MB
    #[arg(long, value_name = "TIME|SIZE", value_parser = query::parse_keep)]
    pub(crate) keep: Option<Keep>,
    /// Go on after the node's restart, as the same publication; the command holds what it has read meanwhile
    #[arg(long, conflicts_with = "receivers")]
    pub(crate) reconnect: bool,
    #[command(flatten)]
    pub(crate) play: Play,
    #[command(flatten)]
    pub(crate) delivery: Receivers,
}

const PUBLISH_EXAMPLES: &str = "EXAMPLES:
  banyan publish cam/front video.ts
  banyan publish film film.mp4 --play --loop
  banyan publish cam/front udp://0.0.0.0:5000
  banyan publish cam/front 'rtsp://user:password@camera/1'
  banyan publish cam/front -- ffmpeg -f v4l2 -i /dev/video0 -c:v libx264 -f mpegts -
  tail -f app.log | banyan publish logs/app --framing lines
  tail -F app.log | banyan publish logs/app --framing lines --mode reliable --keep 10m --reconnect
  banyan publish models/new --mode reliable < model.bin
  banyan publish images/new disk.img --receivers 20
  curl --unix-socket \"$XDG_RUNTIME_DIR/banyan/default.sock\" -T - http://banyan/v1/tracks/cam/front/publish";

/// The hint for a publication that has not ended normally.
const INCOMPLETE: &str = "subscribers that have got a part are told that it is incomplete; publish it again";

/// The minimum run time for a restartable source to count as live. If a live source fails, the request ends with a trailer,
/// and the node decides whether to pause or interrupt the track. An earlier failure aborts the request.
const LIVE_DURATION_MIN: Duration = Duration::from_secs(3);

/// Why reading from the source stopped.
enum Stop {
    /// The source has ended.
    Ended,
    /// Reading the source failed.
    Failed(io::Error),
    /// A signal came.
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

/// Publishes a source until it ends. After a signal or a read error, subscribers are told that the track is incomplete. A
/// failed program or camera is restarted, and each run is a new publication.
pub(crate) async fn publish(args: Publish) -> Outcome {
    let client = Client::new(args.at.path())?;
    let source = args.play.apply(Source::new(args.source.as_ref(), &args.program)?)?;
    let track = &args.track;
    if args.reconnect && args.integrity == Integrity::Signed {
        return Err(Failure::usage(
            "a signed publication cannot be resumed",
            "leave out --reconnect or --integrity signed",
        ));
    }
    if args.keep.and_then(|keep| keep.bytes()).is_some_and(|bytes| bytes > RINGS_BYTES_MAX as u64) {
        eprintln!(
            "warning: a node keeps at most {} of all its tracks together",
            render::amount(RINGS_BYTES_MAX as u64)
        );
    }
    source.check_exists()?;
    args.delivery.wait(&client, track).await?;
    // A second run would begin from the start, and receivers would append it to the first.
    let may_resume = !(args.delivery.are_counted() && source.is_program());
    tokio::select! {
        delivered = run_until_ended(&client, &args, &source, may_resume) => {
            let delivered = delivered?;
            print_summary(&delivered.published);
            if args.reconnect && args.mode == Mode::Live {
                // Subscribers of a live track come and go, and none is owed the whole of it.
                return Ok(());
            }
            args.delivery.report(&delivered)
        }
        never = uplink::warn_publisher(&client, track) => match never {},
        never = super::lag::warn_of_holdups(&client, track, args.mode) => match never {},
    }
}

/// Begins one publication of the data from `chunks`.
fn begin(client: &Client, args: &Publish, chunks: mpsc::Receiver<Bytes>) -> Publication<Delivered> {
    let integrity = if args.integrity == Integrity::Signed { "signed" } else { "none" };
    let mut path = format!("/v1/tracks/{}/publish?mode={}&integrity={integrity}", args.track, mode_name(args.mode));
    match args.keep.map(|keep| (keep.time(), keep.bytes())) {
        Some((Some(time), _)) => path += &format!("&keep={}ms", time.as_millis()),
        Some((None, Some(bytes))) => path += &format!("&keep={bytes}B"),
        Some((None, None)) | None => {}
    }
    if args.reconnect {
        let cutter = Cutter::new(args.framing, args.object_size);
        return reconnect::publish(
            client.clone(),
            path + "&framing=length&reconnect=true",
            (cutter, args.keep),
            chunks,
        );
    }
    let object_size = args.object_size.map_or_else(String::new, |bytes| format!("&object_size={bytes}"));
    client.deliver(&format!("{path}&framing={}{object_size}{}", args.framing, args.delivery.query()), chunks)
}

/// Publishes a source, restarting it after each failure if it is restartable. Unless `may_resume` is set, a failure
/// after the first data is final.
async fn run_until_ended(client: &Client, args: &Publish, source: &Source, may_resume: bool) -> Outcome<Delivered> {
    let signals = if args.reconnect { Signals::listen_for_end()? } else { Signals::listen()? };
    keep_running(Runs { client, args, source, may_resume, signals, has_run: false }, source.backoff()).await
}

impl Restart for Runs<'_> {
    type Output = Outcome<Delivered>;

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
            () = self.signals.next() => ControlFlow::Break(Err(interrupted())),
        }
    }
}

/// An error that ends the command before anything was published.
fn cannot_read(error: &io::Error) -> Failure {
    let (exit, hint) = match error.kind() {
        io::ErrorKind::PermissionDenied => (Exit::Denied, "write them before the host: USER:PASSWORD@HOST"),
        io::ErrorKind::NotFound => (Exit::NotFound, "the manual of the camera names the path"),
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
) -> Outcome<Result<Delivered, FailedRun>> {
    let is_restartable = source.is_restartable();
    let (mut input, mut failed) = source.open(|text| eprintln!("{text}")).await?;
    let mut first = None;
    if is_restartable {
        // Do not start the publication until the source produces data.
        first = tokio::select! {
            chunk = input.recv() => chunk,
            () = signals.next() => return Err(interrupted()),
        };
        if first.is_none()
            && let Ok(error) = failed.try_recv()
        {
            return Ok(Err(FailedRun { error, had_begun: false }));
        }
    }
    let (begun, (chunks, queue)) = (Instant::now(), mpsc::channel(1));
    let mut publication = begin(client, args, queue);
    let forwarded = async {
        let mut next = first;
        loop {
            let chunk = match next.take() {
                Some(chunk) => chunk,
                None => match input.recv().await {
                    Some(chunk) => chunk,
                    None => return failed.try_recv().map_or(Stop::Ended, Stop::Failed),
                },
            };
            if chunks.send(chunk).await.is_err() {
                return Stop::Refused;
            }
        }
    };
    let stop = tokio::select! {
        answer = publication.answer() => return answer.map(Ok),
        () = signals.next() => Stop::Interrupted,
        stop = forwarded => stop,
    };
    let may_come_back = is_restartable && may_resume && begun.elapsed() >= LIVE_DURATION_MIN;
    match stop {
        // An aborted request would drop the objects that wait for the node.
        Stop::Failed(_) if may_come_back || args.reconnect => publication.fail(),
        Stop::Failed(_) | Stop::Interrupted => publication.interrupt(),
        Stop::Ended | Stop::Refused => {}
    }
    drop(chunks);
    let answer = tokio::select! {
        answer = publication.answer() => answer,
        () = signals.next() => return Err(interrupted()),
    };
    match stop {
        Stop::Ended | Stop::Refused => answer.map(Ok),
        Stop::Interrupted => Err(interrupted()),
        Stop::Failed(error) if !may_resume => Err(Failure::new(Exit::Partial, error.to_string(), INCOMPLETE)),
        Stop::Failed(error) if is_restartable => Ok(Err(FailedRun { error, had_begun: true })),
        Stop::Failed(error) => Err(Failure::internal(format!("cannot read the source: {error}"), INCOMPLETE)),
    }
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
