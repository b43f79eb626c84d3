//! `banyan subscribe`: track → standard output, or an [address](super::cast).

use std::{fmt::Write as _, path::PathBuf, time::Duration};

use banyan_api::{
    framing::Framing,
    query,
    records::{Record, RecordReader},
};
use banyan_gossip::TrackName;
use clap::Args;
use http_body_util::BodyExt;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::{
    args::NodeSelector,
    client::Client,
    ending::{subscription_outcome, warn_of_late_start},
    exit::Outcome,
    follow,
    notices::Notices,
    output::Output,
    waiting,
};
use crate::From;

#[derive(Debug, Args)]
#[command(after_help = SUBSCRIBE_EXAMPLES)]
pub(crate) struct Subscribe {
    /// The track, which need not be published yet
    pub(crate) track: TrackName,
    /// Send it as MPEG-TS to this address instead of standard output: udp://IP:PORT, also multicast; add ?ttl=N to
    /// cross N networks [default: 1]
    #[cfg(feature = "video")]
    #[arg(value_name = "TO", conflicts_with_all = ["from", "framing", "follow", "position"], value_parser = super::cast::Target::new)]
    pub(crate) to: Option<super::cast::Target>,
    #[command(flatten)]
    pub(crate) at: NodeSelector,
    /// Where to start: the next object (for video, the newest key frame), the newest object at once, the oldest still
    /// held, or an object id
    #[arg(long, value_name = "latest|newest|oldest|ID", default_value = "latest", value_parser = query::parse_from)]
    pub(crate) from: From,
    /// How to write objects: payloads, lines, or 8-byte id + 4-byte length + payload
    #[arg(long, value_name = "bytes|lines|length", default_value = "bytes")]
    pub(crate) framing: Framing,
    /// End after this long without an object: 10s, 500ms, 2m [default: wait for ever]
    #[arg(long, value_name = "TIME", value_parser = query::parse_timeout)]
    pub(crate) timeout: Option<Duration>,
    /// Go on with the next object after the node's restart, and after the publisher's absence or end
    #[arg(long)]
    pub(crate) follow: bool,
    /// Follow, and note in this file how far the output has come; the next run goes on from there, whatever --from says
    #[arg(long, value_name = "FILE")]
    pub(crate) position: Option<PathBuf>,
}

const SUBSCRIBE_EXAMPLES: &str = "EXAMPLES:
  banyan subscribe cam/front > video.ts
  banyan subscribe logs/app --framing lines | grep error
  banyan subscribe logs/app --framing lines --position app.pos >> app.log
  banyan subscribe cam/front --from oldest --timeout 5
  banyan subscribe cam/front udp://239.0.0.1:5000

EXIT CODES:
  0 the publisher came to the end of the track and all was delivered,
  6 no object came within --timeout, 9 objects are missing (of a reliable
  track in bytes framing, also its beginning), or the publisher was
  interrupted and did not come back. With --follow a signal ends the
  command: 0 the output has no known gap up to where it stops (newer objects
  may exist), 9 it has one, or may have";

/// Writes a track to standard output until it ends.
pub(crate) async fn subscribe(args: Subscribe) -> Outcome {
    #[cfg(feature = "video")]
    if let Some(target) = &args.to {
        return super::cast::cast(&args.at, &args.track, args.timeout, target).await;
    }
    let client = Client::new(args.at.path())?;
    if args.follow || args.position.is_some() {
        return follow::follow(&args, &client).await;
    }
    let waiting = AbortOnDropHandle::new(tokio::spawn(waiting::print_hint(client.clone(), args.track.to_string())));
    let (written, confirmation) = oneshot::channel();
    let mut stream = client.stream_confirmed(&path(&args), confirmation).await?;
    // A node of an earlier version sends no records. Its chunks are in the framing already.
    let has_records = stream.has_records();
    let mut output = Output::new(if has_records { args.framing } else { Framing::Bytes }, None);
    let mut notices = Notices::new(args.track.clone());
    let mut records = RecordReader::default();
    let mut trailers = None;
    while output.flush().await {
        let frame = tokio::select! {
            biased;
            frame = stream.body.frame() => frame,
            () = notices.say_when_due() => continue,
            () = output.failed() => break,
        };
        let Some(frame) = frame else { break };
        match frame.map_err(|error| client.connection_lost(&error))?.into_data() {
            Ok(chunk) if has_records => records.push(chunk),
            Ok(chunk) => output.write(0, chunk).await,
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
        waiting.abort();
        while let Some(record) = records.next_record().map_err(|_| client.not_understood())? {
            match record {
                Record::Object { id, payload } => output.write(id, payload).await,
                Record::Notice(notice) => notices.tell(notice.kind),
            }
        }
    }
    drop(notices);
    if !output.finish().await? {
        return Ok(());
    }
    let _ = written.send(());
    stream.closed().await;
    let trailers = trailers.unwrap_or_default();
    warn_of_late_start(&trailers);
    subscription_outcome(&trailers)
}

/// The value of `from` in a query.
pub(super) fn from_name(from: From) -> String {
    match from {
        From::Latest => "latest".to_owned(),
        From::Newest => "newest".to_owned(),
        From::Oldest => "oldest".to_owned(),
        From::Id(id) => id.to_string(),
    }
}

fn path(args: &Subscribe) -> String {
    let from = from_name(args.from);
    let mut path = format!("/v1/tracks/{}/subscribe?from={from}&framing={}", args.track, args.framing);
    if let Some(timeout) = args.timeout {
        write!(path, "&timeout={}", timeout.as_secs_f64()).expect("a string takes everything");
    }
    path
}
