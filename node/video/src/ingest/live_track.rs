//! Publishes a byte stream of video or audio as a live track, split into objects at the points where a player can start.

use banyan_gossip::TrackName;
use banyan_media::{Cutter, Piece};
use banyan_proto::relay::Mode;
use banyan_runtime::{Node, NodeError, PublishOptions, Publisher};
use bytes::Bytes;

/// Largest object of live media, in bytes.
const OBJECT_BYTES: usize = 64 * 1024;

/// The options of a camera or an encoder, which cannot wait for a subscriber.
pub(super) fn live() -> PublishOptions {
    PublishOptions { mode: Mode::Live, ..PublishOptions::default() }
}

/// Why live media pauses. Players wait for its return in both cases, but only a lost source leaves a gap in a recording.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseReason {
    /// Somebody has stopped the source.
    Stopped,
    /// The source has failed, or fallen silent.
    Lost,
}

/// A publisher that counts the objects that it sends.
#[derive(Debug)]
pub struct CountingPublisher {
    /// The publisher, by which the owner ends the publication.
    pub publisher: Publisher,
    /// The number of objects published.
    pub objects: u64,
    /// Their payload bytes.
    pub bytes: u64,
}

impl CountingPublisher {
    /// Wraps `publisher`, and counts from zero.
    pub const fn new(publisher: Publisher) -> Self {
        Self { publisher, objects: 0, bytes: 0 }
    }

    /// Publishes one object.
    pub async fn send(&mut self, Piece { payload, mark }: Piece) -> Result<(), NodeError> {
        let length = payload.len() as u64;
        self.publisher.send_marked(payload, mark).await?;
        self.objects += 1;
        self.bytes += length;
        Ok(())
    }

    /// Says that the coming pause of live media is [`PauseReason::Lost`], by an empty last object. Players skip it.
    pub async fn mark_source_lost(&mut self) -> Result<(), NodeError> {
        // An empty first object would clear the viewers' screens.
        if self.objects > 0 {
            self.publisher.send(Bytes::new()).await?;
        }
        Ok(())
    }
}

/// A live track of video or sound, cut at its start points. Dropping it interrupts the publication.
#[derive(Debug)]
pub(super) struct LiveTrack {
    output: CountingPublisher,
    cutter: Cutter,
}

impl LiveTrack {
    pub(super) async fn begin(node: &Node, track: TrackName) -> Result<Self, NodeError> {
        let publisher = node.publish(track, live()).await?.interrupt_on_drop();
        Ok(Self { output: CountingPublisher::new(publisher), cutter: Cutter::new(OBJECT_BYTES) })
    }

    /// Adds the next bytes of the stream, and publishes the objects that are whole.
    pub(super) async fn push(&mut self, chunk: Bytes) -> Result<(), NodeError> {
        self.cutter.push(chunk);
        while let Some(piece) = self.cutter.next_piece() {
            self.output.send(piece).await?;
        }
        Ok(())
    }

    /// The publication's epoch: its number, which grows when the publisher restarts.
    pub(super) fn epoch(&self) -> u64 {
        self.output.publisher.epoch()
    }

    /// Publishes the rest, and returns the publisher for its end.
    pub(super) async fn close(mut self, reason: PauseReason) -> Result<Publisher, NodeError> {
        while let Some(piece) = self.cutter.finish() {
            self.output.send(piece).await?;
        }
        if reason == PauseReason::Lost {
            self.output.mark_source_lost().await?;
        }
        Ok(self.output.publisher)
    }

    /// Publishes the rest, and pauses the track rather than finishing it: the source may restart or reconnect.
    pub(super) async fn pause(self, reason: PauseReason) -> Result<(), NodeError> {
        self.close(reason).await?.pause().await
    }
}
