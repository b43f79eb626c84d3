//! Sources that a node publishes by itself, for as long as it runs.

use std::{io, net::SocketAddr, ops::ControlFlow, time::Duration};

use banyan_gossip::TrackName;
use banyan_runtime::{Node, NodeError};
use banyan_system::logging;
use bytes::Bytes;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    cutting::{LiveTrack, Parting},
    input::{self, Input},
    restart::{FailedRun, News, Restart, RestartPauses, is_permanent, keep_running},
};
use crate::rtsp::RtspAddress;

/// A source that is silent for this long counts as gone. Cameras have a shorter timeout of their own.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(7);

/// A camera or a sender of MPEG-TS that is published as a live track, and restarted whenever it fails.
///
/// The track pauses while the source is away, and each run is a new publication. Attempts are at most a second apart, or a
/// minute after a wrong password or an unsupported codec. Each start and stop is logged, but not every failed attempt.
#[derive(Debug, Clone)]
pub struct PermanentSource {
    track: TrackName,
    address: Address,
}

#[derive(Debug, Clone)]
enum Address {
    Rtsp(RtspAddress),
    Udp(SocketAddr),
}

impl PermanentSource {
    /// The camera at `address`, as `track`.
    #[must_use]
    pub const fn camera(track: TrackName, address: RtspAddress) -> Self {
        Self { track, address: Address::Rtsp(address) }
    }

    /// The MPEG-TS that is sent to `address`, as `track`. The address may be a multicast group.
    #[must_use]
    pub const fn udp(track: TrackName, address: SocketAddr) -> Self {
        Self { track, address: Address::Udp(address) }
    }

    /// Publishes the source until `node` has left the mesh. Dropping the future interrupts the publication.
    pub async fn publish(self, node: Node) {
        tokio::select! {
            () = keep_running(Runs { source: &self, node: &node }, RestartPauses::of_camera()) => {}
            () = node.closed() => {}
        }
    }

    async fn open(&self) -> io::Result<Input> {
        let say: fn(&str) = |text| logging::warn!("{text}");
        let input = match &self.address {
            Address::Rtsp(address) => input::camera(address.clone(), say),
            Address::Udp(address) => match input::udp(*address).await {
                Ok(input) => input,
                // The kind is left out, so that no failure to bind counts as permanent.
                Err(error) => return Err(io::Error::other(format!("cannot read udp://{address}: {error}"))),
            },
        };
        Ok(input::with_playback_warnings(input, say))
    }
}

/// The runs of a source on a node.
struct Runs<'a> {
    source: &'a PermanentSource,
    node: &'a Node,
}

impl Restart for Runs<'_> {
    type Output = ();

    async fn run_once(&mut self) -> ControlFlow<(), FailedRun> {
        ControlFlow::Continue(match self.source.open().await {
            Ok(input) => self.publish(input).await,
            Err(error) => FailedRun { error, had_begun: false },
        })
    }

    async fn rest(&mut self, failed: FailedRun, news: News, pause: Duration) -> ControlFlow<()> {
        let FailedRun { error, had_begun } = failed;
        if !had_begun && (news == News::First || news == News::Changed && is_permanent(&error)) {
            logging::warn!(track = %self.source.track, "the source does not come, and is tried again and again: {error}");
        }
        sleep(pause).await;
        ControlFlow::Continue(())
    }
}

impl Runs<'_> {
    /// Publishes the source until it fails.
    async fn publish(&self, (mut chunks, failure): Input) -> FailedRun {
        let track = &self.source.track;
        let mut had_begun = false;
        while let Some(first) = chunks.recv().await {
            let live = match LiveTrack::begin(self.node, track.clone()).await {
                Ok(live) => live,
                Err(error) => return FailedRun { error: io::Error::other(error), had_begun },
            };
            had_begun = true;
            logging::info!(%track, "the source has come");
            if let Err(error) = forward(live, first, &mut chunks).await {
                logging::warn!(%track, "the source cannot be published: {error}");
                return FailedRun { error: io::Error::other(error), had_begun };
            }
            if !chunks.is_closed() {
                logging::warn!(%track, "the source has gone: nothing comes any more");
            }
        }
        let error = failure.await.unwrap_or_else(|_| io::ErrorKind::UnexpectedEof.into());
        if had_begun {
            logging::warn!(%track, "the source has gone: {error}");
        }
        FailedRun { error, had_begun }
    }
}

/// Publishes `chunks` until they end or time out.
async fn forward(mut live: LiveTrack, first: Bytes, chunks: &mut mpsc::Receiver<Bytes>) -> Result<(), NodeError> {
    live.push(first).await?;
    while let Ok(Some(chunk)) = timeout(SILENCE_TIMEOUT, chunks.recv()).await {
        live.push(chunk).await?;
    }
    live.pause(Parting::Lost).await
}
