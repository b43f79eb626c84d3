//! Sources that a node publishes by itself, for as long as it runs.

use std::{io, net::SocketAddr, ops::ControlFlow, time::Duration};

use banyan_gossip::TrackName;
use banyan_runtime::{Node, NodeError, cameras::Camera};
use banyan_system::logging;
use bytes::Bytes;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    input::{self, Input},
    live_track::{LiveTrack, PauseReason},
    restart::{ErrorChange, FailedRun, Restart, RestartPauses, keep_running},
};
use crate::rtsp::RtspAddress;

/// A source that is silent for this long counts as gone. Cameras have a shorter timeout of their own.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(7);

/// A camera or a sender of MPEG-TS that is published as a live track, and restarted whenever it fails.
///
/// The track pauses while the source is away, and each run is a new publication. Attempts are at most a second apart, or a
/// minute after a wrong password or an unsupported codec. A source that stays away is a problem of the node.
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
        self.publish_until(node, CancellationToken::new()).await;
    }

    /// As [`Self::publish`], but pauses the track and returns when `stop` is cancelled.
    pub async fn publish_until(self, node: Node, stop: CancellationToken) {
        let runs = Runs { source: &self, node: &node, camera: node.cameras().add(&self.track), stop };
        tokio::select! {
            () = keep_running(runs, RestartPauses::of_camera()) => {}
            () = node.closed() => {}
        }
    }

    async fn open(&self) -> io::Result<Input> {
        let warn_user: fn(&str) = |text| logging::warn!("{text}");
        let input = match &self.address {
            Address::Rtsp(address) => input::camera(address.clone(), warn_user),
            Address::Udp(address) => match input::udp(*address).await {
                Ok(input) => input,
                // The kind is left out, so that no failure to bind counts as permanent.
                Err(error) => return Err(io::Error::other(format!("cannot read udp://{address}: {error}"))),
            },
        };
        Ok(input::with_playback_warnings(input, warn_user))
    }
}

/// The runs of a source on a node.
struct Runs<'a> {
    source: &'a PermanentSource,
    node: &'a Node,
    camera: Camera,
    stop: CancellationToken,
}

impl Restart for Runs<'_> {
    type Output = ();

    async fn run_once(&mut self) -> ControlFlow<(), FailedRun> {
        let failed = match self.stop.run_until_cancelled(self.source.open()).await {
            Some(Ok(input)) => self.publish(input).await,
            Some(Err(error)) => Some(FailedRun { error, had_begun: false }),
            None => None,
        };
        failed.map_or(ControlFlow::Break(()), ControlFlow::Continue)
    }

    async fn rest(
        &mut self,
        FailedRun { error, had_begun }: FailedRun,
        change: ErrorChange,
        pause: Duration,
    ) -> ControlFlow<()> {
        let what = if had_begun { "the source has gone" } else { "the source does not come" };
        if had_begun || change == ErrorChange::First {
            logging::info!(track = %self.source.track, "{what}: {error}");
        }
        self.camera.set_down(format!("{what}: {error}"));
        match self.stop.run_until_cancelled(sleep(pause)).await {
            Some(()) => ControlFlow::Continue(()),
            None => ControlFlow::Break(()),
        }
    }
}

impl Runs<'_> {
    /// Publishes the source until it fails. `None` if it was told to stop.
    async fn publish(&self, (mut chunks, failure): Input) -> Option<FailedRun> {
        let track = &self.source.track;
        let mut had_begun = false;
        while let Some(first) = self.stop.run_until_cancelled(chunks.recv()).await? {
            let live = match LiveTrack::begin(self.node, track.clone()).await {
                Ok(live) => live,
                Err(error) => return Some(FailedRun { error: io::Error::other(error), had_begun }),
            };
            had_begun = true;
            logging::info!(%track, "the source is connected");
            self.camera.set_up();
            if let Err(error) = self.forward(live, first, &mut chunks).await {
                return Some(FailedRun { error: io::Error::other(error), had_begun });
            }
            if !chunks.is_closed() && !self.stop.is_cancelled() {
                logging::info!(%track, "the source has gone: no data is arriving");
                self.camera.set_down("the source has gone: no data is arriving");
            }
        }
        let error = self.stop.run_until_cancelled(failure).await?;
        Some(FailedRun { error: error.unwrap_or_else(|_| io::ErrorKind::UnexpectedEof.into()), had_begun })
    }

    /// Publishes `chunks` until they end or time out, or the source is told to stop. Then pauses the track.
    async fn forward(
        &self,
        mut live: LiveTrack,
        first: Bytes,
        chunks: &mut mpsc::Receiver<Bytes>,
    ) -> Result<(), NodeError> {
        live.push(first).await?;
        while let Some(Ok(Some(chunk))) = self.stop.run_until_cancelled(timeout(SILENCE_TIMEOUT, chunks.recv())).await {
            live.push(chunk).await?;
        }
        live.pause(if self.stop.is_cancelled() { PauseReason::Stopped } else { PauseReason::Lost }).await
    }
}
