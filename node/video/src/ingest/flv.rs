//! The track of a stream that is pushed as FLV tags, by an encoder or a browser. It is published as MPEG-TS.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_media::{
    FlvToTs,
    remux::{FlvError, Kind},
};
use banyan_runtime::{Node, NodeError};
use banyan_system::logging;
use bytes::Bytes;
use tokio::time::timeout;

use super::live_track::{LiveTrack, PauseReason};

/// The maximum wait for the end of a screen share to reach its receivers, before the clearing publication replaces it.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// A pushed stream and its track.
#[derive(Debug)]
pub struct Publication {
    pub(crate) track: TrackName,
    live: LiveTrack,
    remuxer: FlvToTs,
    /// How many entries of `remuxer.left_out()` have already been logged.
    left_out_logged: usize,
}

impl Publication {
    /// Publishes `track`. Dropping the result interrupts the publication.
    pub async fn begin(node: &Node, track: TrackName) -> Result<Self, NodeError> {
        let live = LiveTrack::begin(node, track.clone()).await?;
        Ok(Self { track, live, remuxer: FlvToTs::default(), left_out_logged: 0 })
    }

    /// Marks the stream as a screen share, whose pictures no node shows once it has lost its publisher.
    pub fn into_share(mut self, title: &str) -> Self {
        self.remuxer.mark_as_share(title);
        self
    }

    /// The publication's epoch: its number, which grows when the publisher restarts.
    pub fn epoch(&self) -> u64 {
        self.live.epoch()
    }

    /// Adds the body of a tag.
    pub fn take(&mut self, kind: Kind, time_ms: u32, body: &Bytes) -> Result<(), FlvError> {
        self.remuxer.take(kind, time_ms, body)
    }

    /// The decoder configuration and the newest key frame that were published.
    pub fn key_frame(&self) -> Option<(Bytes, Bytes)> {
        self.remuxer.key_frame()
    }

    /// Publishes the pending output.
    pub async fn forward(&mut self) -> Result<(), NodeError> {
        for name in &self.remuxer.left_out()[self.left_out_logged..] {
            logging::warn!(track = %self.track, "left out of a pushed stream: {name}");
            self.left_out_logged += 1;
        }
        let out = self.remuxer.output();
        if !out.is_empty() {
            self.live.push(out.into()).await?;
        }
        Ok(())
    }

    /// Publishes the rest, and pauses the track rather than finishing it: the source may restart or reconnect.
    pub async fn end(mut self, reason: PauseReason) {
        // The last frames may have arrived together with the end of the stream.
        let _ = self.flush().await;
        let _ = self.live.pause(reason).await;
    }

    /// Like [`Self::end`], and clears what was shown: another publication follows, of one empty object. It replaces the stored
    /// objects on every node, and players [clear their screens](crate::source::SourceEvent::Clear) at it.
    ///
    /// # Errors
    /// [`NodeError`], above all if another source has the track by now.
    pub async fn end_and_clear(mut self, node: &Node, reason: PauseReason) -> Result<(), NodeError> {
        // Recorders want the last frames.
        self.flush().await?;
        // Screens do not wait for this: each node clears a screen share as soon as it has paused.
        let ending = self.live.close(reason).await?.deliver_within(END_TIMEOUT, true);
        if let Ok(Err(error)) = timeout(END_TIMEOUT, ending).await {
            return Err(error);
        }
        let mut clearing = node.publish(self.track, super::live_track::live()).await?;
        clearing.send(Bytes::new()).await?;
        clearing.pause().await
    }

    /// Flushes the remuxer and forwards its output.
    async fn flush(&mut self) -> Result<(), NodeError> {
        self.remuxer.flush();
        self.forward().await
    }
}
