//! `banyan subscribe`: track → standard output, a file, a program, or an [address](crate::client::cast).

use std::{ffi::OsString, path::PathBuf, str::FromStr, time::Duration};

use banyan_api::{
    framing::Framing,
    query,
    records::{NoticeKind, Record, RecordReader},
};
use banyan_gossip::{Label, TrackName};
use banyan_system::platform::console;
use clap::Args;
use tokio::{sync::oneshot, task::yield_now};
use tokio_util::task::AbortOnDropHandle;

use super::{args::NodeSelector, collect, follow, notices::Notices, output::StdoutTarget, waiting};
#[cfg(feature = "video")]
use crate::client::cast;
use crate::{
    Start,
    client::{
        Client, Failure, Outcome, Progress,
        output::{Layout, Output},
        trailers::{late_start, subscription_outcome},
    },
};

#[derive(Debug, Args)]
#[command(after_help = SUBSCRIBE_EXAMPLES)]
pub(crate) struct Subscribe {
    /// The track, which need not be published yet; a trailing slash selects all tracks with that prefix
    pub(crate) track: Wanted,
    /// Send the track as MPEG-TS to this unicast or multicast address instead of standard output: udp://IP:PORT; add
    /// ?ttl=N to set the TTL [default: 1]
    #[cfg(feature = "video")]
    #[arg(value_name = "TO", conflicts_with_all = ["from", "framing", "follow", "position", "output", "name", "program"], value_parser = cast::Target::new)]
    pub(crate) to: Option<cast::Target>,
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    /// Where to start: latest (the next object; for video, the newest key frame), newest (the most recent object),
    /// oldest (the oldest retained object), or an object id [default: latest; oldest with --output or a prefix]
    #[arg(long, value_name = "latest|newest|oldest|ID", value_parser = query::parse_from)]
    pub(crate) from: Option<Start>,
    /// How to write objects: payloads only (bytes), one per line (lines), or 8-byte id + 4-byte length + payload
    /// (length) [default: as they were published; lines for a program, or a prefix without --output]
    #[arg(long, value_name = "bytes|lines|length")]
    pub(crate) framing: Option<Framing>,
    /// Exit if no object arrives for this long: 10s, 500ms, 2m [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = query::parse_timeout)]
    pub(crate) timeout: Option<Duration>,
    /// Keep following the track when the node restarts, or when the publisher disconnects or ends
    #[arg(long)]
    pub(crate) follow: bool,
    /// Follow the track, and save the offset in this checkpoint file; the next run resumes from it and ignores --from.
    /// Standard output must not be a pipe: name the program after --
    #[arg(long, value_name = "FILE")]
    pub(crate) position: Option<PathBuf>,
    /// Follow the track and append to this file, writing each line once even across crashes; for a prefix, write into
    /// this folder. SIGHUP reopens the file
    #[arg(long, value_name = "PATH")]
    pub(crate) output: Option<PathBuf>,
    /// Follow as a durable subscriber with this name; the publisher's node remembers it and reports when it is absent
    /// [default with --output: the node's label]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<Label>,
    /// Also exit with code 9 if objects might be missing
    #[arg(long)]
    pub(crate) strict: bool,
    /// Follow the track and pipe it to a program, which acknowledges each line by writing a line; only acknowledged
    /// lines advance --position
    #[arg(last = true, value_name = "PROGRAM", conflicts_with = "output")]
    pub(crate) program: Vec<OsString>,
}

/// The tracks that a subscriber wants.
#[derive(Debug, Clone)]
pub(crate) enum Wanted {
    One(TrackName),
    Below(TrackName),
}

impl FromStr for Wanted {
    type Err = <TrackName as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_suffix('/') {
            Some(prefix) => prefix.parse().map(Self::Below),
            None => text.parse().map(Self::One),
        }
    }
}

impl Subscribe {
    /// Whether the subscriber collects logs, which changes where it starts.
    const fn collects(&self) -> bool {
        self.output.is_some() || matches!(self.track, Wanted::Below(_))
    }

    pub(super) fn start(&self) -> Start {
        self.from.unwrap_or(if self.collects() { Start::Oldest } else { Start::Latest })
    }

    pub(super) const fn layout(&self) -> Layout {
        match (self.framing, &self.track) {
            (Some(framing), _) => Layout::Framed(framing),
            (None, Wanted::Below(_)) => Layout::Log,
            (None, Wanted::One(_)) if self.program.is_empty() => Layout::Source,
            (None, Wanted::One(_)) => Layout::Lines,
        }
    }

    pub(super) const fn may_write_lines(&self) -> bool {
        matches!(self.framing, None | Some(Framing::Lines))
    }

    fn follows(&self) -> bool {
        self.follow
            || self.position.is_some()
            || self.output.is_some()
            || self.name.is_some()
            || !self.program.is_empty()
    }
}

const SUBSCRIBE_EXAMPLES: &str = "EXAMPLES:
  banyan subscribe cam/front > video.ts
  banyan subscribe logs/app | grep error
  banyan subscribe logs/app --output app.log
  banyan subscribe logs/ --output /var/log/hosts
  banyan subscribe orders --position orders.pos -- ./book-orders
  banyan subscribe cam/front --from oldest --timeout 5
  banyan subscribe cam/front udp://239.0.0.1:5000

EXIT CODES:
  0 the publisher came to the end of the track and all was delivered,
  6 no object came within --timeout, 9 objects are missing (of a reliable
  track, also its beginning), or the publisher was interrupted. With --follow
  a signal ends the command: 0 the output has no known gap up to where it
  stops (newer objects may exist), 9 it has one, or with --strict may have";

/// Writes a track until it ends, or follows it.
pub(crate) async fn subscribe(args: Subscribe) -> Outcome {
    #[cfg(feature = "video")]
    if let Some(target) = &args.to {
        let Wanted::One(track) = &args.track else {
            return Err(Failure::usage(
                "only one track can be sent to an address",
                "give one track, without a trailing slash",
            ));
        };
        let client = args.at.client()?;
        let hint = waiting::print_hint(client.clone(), track.to_string());
        return cast::cast(&client, track, args.timeout, target, hint).await;
    }
    // There is no way to know how much of a pipe its reader has processed.
    if args.position.is_some() && args.output.is_none() && args.program.is_empty() && console::is_output_piped() {
        return Err(Failure::usage(
            "with a pipe, --position would pass lines that its reader has not handled",
            "put the program after --, where it acknowledges each line; or write a file with --output",
        ));
    }
    let client = args.at.client()?;
    let track = match &args.track {
        Wanted::Below(prefix) => return collect::collect(&args, &client, prefix).await,
        Wanted::One(track) if args.follows() => return follow::follow(&args, &client, track).await,
        Wanted::One(track) => track.clone(),
    };
    // The connection's task hands over one chunk at a time. Waking another task is free, but waking the main future takes two
    // system calls.
    let writing = banyan_system::spawn(async move { write_track(&args, &client, &track).await });
    writing.await.unwrap_or_else(|error| Err(Failure::bug(format!("the subscription failed: {error}"))))
}

/// Writes a track to standard output until it ends.
async fn write_track(args: &Subscribe, client: &Client, track: &TrackName) -> Outcome {
    let waiting = AbortOnDropHandle::new(banyan_system::spawn(waiting::print_hint(client.clone(), track.to_string())));
    let (written, confirmation) = oneshot::channel();
    let mut output = Output::new(args.layout(), StdoutTarget::new(None, false)?)?;
    let mut stream =
        client.stream_confirmed(&path(args, track), confirmation, Progress::new(output.progress())).await?;
    let mut notices = Notices::new(track.clone());
    let mut records = RecordReader::default();
    while output.is_gathering() || output.flush().await {
        let chunk = tokio::select! {
            biased;
            chunk = stream.chunk() => chunk,
            () = notices.print_when_due() => continue,
            () = output.failed() => break,
            // No further chunk has arrived.
            () = yield_now(), if output.is_gathering() => {
                output.flush().await;
                continue;
            }
        };
        if chunk.is_err() && output.is_gathering() && output.flush().await {
            output.written().await;
        }
        waiting.abort();
        let Some(chunk) = chunk? else { break };
        records.push(chunk);
        while let Some(record) = records.next_record().map_err(|_| client.not_understood())? {
            match record {
                Record::Object { id, payload } => output.write(id, payload).await,
                Record::Notice(notice) => match notice.kind {
                    NoticeKind::Framing { framing } => output.set_source(framing),
                    kind => notices.record(kind),
                },
            }
        }
    }
    let verdict = notices.verdict(args.strict);
    drop(notices);
    output.flush().await;
    if !output.finish().await? {
        // The reader wants no more, but what it has got may have holes.
        return verdict;
    }
    let _ = written.send(());
    stream.closed().await;
    let skipped = late_start(&stream.trailers);
    if skipped > 0 {
        eprintln!("warning: the track began before this subscription, which lacks its first {skipped} objects");
    }
    subscription_outcome(&stream.trailers)
}

/// The value of `from` in a query.
pub(super) fn from_name(from: Start) -> String {
    match from {
        Start::Latest => "latest".to_owned(),
        Start::Newest => "newest".to_owned(),
        Start::Oldest => "oldest".to_owned(),
        Start::Id(id) => id.to_string(),
    }
}

fn path(args: &Subscribe, track: &TrackName) -> String {
    let from = args.from.map(|from| format!("from={}", from_name(from)));
    let framing = args.framing.map(|framing| format!("framing={framing}"));
    let timeout = args.timeout.map(|timeout| format!("timeout={}", timeout.as_secs_f64()));
    let query: Vec<String> = [from, framing, timeout].into_iter().flatten().collect();
    format!("/v1/tracks/{track}/subscribe?{}", query.join("&"))
}
