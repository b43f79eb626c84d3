//! `banyan publish`: standard input, a file, datagrams, a camera or a program → track.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    path::PathBuf,
    sync::{Arc, Mutex},
};

use banyan_api::{framing::Framing, logs, query};
use banyan_gossip::TrackName;
use banyan_proto::relay::{Integrity, Mode, memory::RINGS_BYTES_MAX};
use banyan_system::lock;
use clap::Args;

use super::{
    args::NodeSelector,
    play::Play,
    receivers::Receivers,
    reconnect::{Absence, Standby},
    render, tail, uplink,
};
use crate::{
    Keep,
    client::{
        Failure, Outcome,
        reconnect::{News, Tell},
        runs::{Plan, mode_name, run_until_ended},
        source::Source,
    },
    views::Published,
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
    /// A program whose output is published. It is restarted if it fails before it has written anything; on a live
    /// track or a feed without --receivers, also later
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
    /// (reliable) [default: reliable; live for cameras, audio and video, except with --receivers]
    #[arg(long, value_name = "live|reliable", value_parser = query::parse_mode)]
    pub(crate) mode: Option<Mode>,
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
    /// Also exit with code 9 if objects might be missing, or if a subscriber of a feed, or a late one, lacks some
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

    /// The mode, unless it depends on the first bytes of `source`.
    fn mode(&self, source: &Source) -> Option<Mode> {
        if self.mode.is_some() {
            self.mode
        } else if self.delivery.receivers.is_some() {
            Some(Mode::Reliable)
        } else if source.is_live() {
            Some(Mode::Live)
        } else if self.framing == Framing::Bytes {
            None
        } else {
            Some(Mode::Reliable)
        }
    }
}

const PUBLISH_EXAMPLES: &str = "EXAMPLES:
  banyan publish cam/front video.ts
  banyan publish film film.mp4 --play --loop
  banyan publish cam/front udp://0.0.0.0:5000
  banyan publish cam/front 'rtsp://user:password@camera/1'
  banyan publish cam/front -- ffmpeg -f v4l2 -i /dev/video0 -c:v libx264 -f mpegts -
  banyan publish logs/app --follow /var/log/app.log
  ./prices | banyan publish prices --framing lines --keep 10m --reconnect
  banyan publish models/new < model.bin
  ./sensor | banyan publish speed --framing lines --mode live
  banyan publish images/new disk.img --receivers 20
  curl --unix-socket \"$XDG_RUNTIME_DIR/banyan/default.sock\" -T - http://banyan/v1/tracks/cam/front/publish";

/// Publishes a source until it ends. A signal pauses an endless track; otherwise, and after a read error, subscribers are told
/// that the track is incomplete. A failed program or camera is restarted, and each run is a new publication.
pub(crate) async fn publish(args: Publish) -> Outcome {
    let client = args.at.client()?;
    let source = args.play.apply(Source::new(args.source.as_ref(), &args.program)?)?;
    let track = &args.track;
    let mode = args.mode(&source);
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
        let target =
            format!("{}&mode={}&framing=lines&stored=true", request_target(&args), mode_name(mode.unwrap_or_default()));
        return tokio::select! {
            outcome = tail::publish_log(&client, &args, path, target) => outcome,
            never = super::lag::warn_of_holdups(&client, track, mode.unwrap_or_default()) => match never {},
        };
    }
    source.check_exists()?;
    args.delivery.wait(&client, track).await?;
    let plan = Plan {
        target: request_target(&args),
        mode,
        keep: args.keep,
        framing: args.framing,
        object_bytes: args.object_size,
        receivers: args.delivery.receivers,
        reconnects: args.reconnects(),
        is_standby: args.standby,
        is_strict: args.strict,
        tell: print_news(),
        say: |text| eprintln!("{text}"),
    };
    tokio::select! {
        delivered = run_until_ended(&client, plan, &source) => {
            let Some(delivered) = delivered? else { return Ok(()) };
            print_summary(&delivered);
            args.delivery.report(&delivered, args.reconnects() || args.keep.is_some(), args.strict)
        }
        never = uplink::warn_publisher(&client, track) => match never {},
        never = super::lag::warn_of_holdups(&client, track, mode.unwrap_or_default()) => match never {},
    }
}

/// The path of a request, with the integrity and the retention as its query.
fn request_target(args: &Publish) -> String {
    let integrity = if args.integrity == Integrity::Signed { "signed" } else { "none" };
    let mut path = format!("/v1/tracks/{}/publish?integrity={integrity}", args.track);
    match args.keep.map(|keep| (keep.time(), keep.bytes())) {
        Some((Some(time), _)) => path += &format!("&keep={}ms", time.as_millis()),
        Some((None, Some(bytes))) => path += &format!("&keep={bytes}B"),
        Some((None, None)) | None => {}
    }
    path
}

fn print_news() -> Tell {
    let waits = Mutex::new((Absence::default(), Standby::default()));
    Arc::new(move |news| {
        let (absence, standby) = &mut *lock(&waits);
        match news {
            News::NodeAway(failure) => absence.begin(failure),
            News::StandingBy(failure) => standby.begin(failure),
            News::Accepted => {
                absence.end();
                standby.end();
            }
            News::Restarting(error, pause) => {
                let text = format!("{error}; it is started again in {} ms\n", pause.as_millis());
                eprint!("{}", logs::error_text(&text));
            }
            News::Warning(text) => eprintln!("warning: {text}"),
        }
    })
}

fn print_summary(published: &Published) {
    if io::stderr().is_terminal() {
        let amount = render::amount(published.bytes);
        eprintln!("published {} objects, {amount}, on {}", published.objects, published.track);
        if published.receivers.as_ref().is_some_and(Vec::is_empty) {
            eprintln!("nobody was subscribed; --receivers N waits for subscribers");
        }
    }
}
