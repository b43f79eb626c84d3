//! `banyan subscribe`: track → standard output, or an [address](super::cast).

use std::{fmt::Write as _, io, time::Duration};

use banyan_gossip::TrackName;
use clap::Args;
use http_body_util::BodyExt;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::{
    args::NodeSelector,
    client::Client,
    ending::{subscription_outcome, warn_of_late_start},
    exit::{Failure, Outcome},
    pipe::Stdout,
    waiting,
};
use crate::{
    From,
    api::{framing::Framing, query},
};

#[derive(Debug, Args)]
#[command(after_help = SUBSCRIBE_EXAMPLES)]
pub(crate) struct Subscribe {
    /// The track, which need not be published yet
    pub(crate) track: TrackName,
    /// Send it as MPEG-TS to this address instead of standard output: udp://IP:PORT, also multicast; add ?ttl=N to
    /// cross N networks [default: 1]
    #[cfg(feature = "video")]
    #[arg(value_name = "TO", conflicts_with_all = ["from", "framing"], value_parser = super::cast::Target::new)]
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
}

const SUBSCRIBE_EXAMPLES: &str = "EXAMPLES:
  banyan subscribe cam/front > video.ts
  banyan subscribe logs/app --framing lines | grep error
  banyan subscribe cam/front --from oldest --timeout 5
  banyan subscribe cam/front udp://239.0.0.1:5000

EXIT CODES:
  0 the publisher came to the end of the track and all was delivered,
  6 no object came within --timeout, 9 objects are missing (of a reliable
  track in bytes framing, also its beginning), or the publisher was
  interrupted and did not come back";

/// Writes a track to standard output until it ends.
pub(crate) async fn subscribe(args: Subscribe) -> Outcome {
    #[cfg(feature = "video")]
    if let Some(target) = &args.to {
        return super::cast::cast(&args.at, &args.track, args.timeout, target).await;
    }
    let client = Client::new(args.at.path())?;
    let waiting = AbortOnDropHandle::new(tokio::spawn(waiting::print_hint(client.clone(), args.track.to_string())));
    let (written, confirmation) = oneshot::channel();
    let mut stream = client.stream_confirmed(&path(&args), confirmation).await?;
    let stdout = Stdout::new();
    let mut trailers = None;
    while let Some(frame) = stream.body.frame().await {
        match frame.map_err(|error| client.connection_lost(&error))?.into_data() {
            Ok(chunk) => {
                waiting.abort();
                if !stdout.write(chunk).await {
                    break;
                }
            }
            Err(frame) => trailers = frame.into_trailers().ok(),
        }
    }
    match stdout.finish().await {
        Ok(()) => {
            let _ = written.send(());
            stream.closed().await;
            let trailers = trailers.unwrap_or_default();
            warn_of_late_start(&trailers);
            subscription_outcome(&trailers)
        }
        // The reader closed the pipe, which is a normal way to stop.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(Failure::internal(
            format!("cannot write to standard output: {error}"),
            "what was written is incomplete",
        )),
    }
}

fn path(args: &Subscribe) -> String {
    let from = match args.from {
        From::Latest => "latest".to_owned(),
        From::Newest => "newest".to_owned(),
        From::Oldest => "oldest".to_owned(),
        From::Id(id) => id.to_string(),
    };
    let mut path = format!("/v1/tracks/{}/subscribe?from={from}&framing={}", args.track, args.framing);
    if let Some(timeout) = args.timeout {
        write!(path, "&timeout={}", timeout.as_secs_f64()).expect("a string takes everything");
    }
    path
}
