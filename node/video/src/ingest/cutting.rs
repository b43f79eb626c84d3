//! Publishes the objects that a cutter splits off a byte stream, and builds live media tracks on that.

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
pub enum Parting {
    /// Somebody has stopped the source.
    Meant,
    /// The source has failed, or fallen silent.
    Lost,
}

/// A publisher that takes its objects from a cutter.
#[derive(Debug)]
pub struct Inlet {
    /// The publisher, by which the owner ends the publication.
    pub publisher: Publisher,
    /// The number of objects published.
    pub objects: u64,
    /// Their payload bytes.
    pub bytes: u64,
}

impl Inlet {
    /// An inlet that has published nothing yet.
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

    /// Says that the coming pause of live media is [`Parting::Lost`], by an empty last object. Players skip it.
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
    inlet: Inlet,
    cutter: Cutter,
}

impl LiveTrack {
    pub(super) async fn begin(node: &Node, track: TrackName) -> Result<Self, NodeError> {
        let publisher = node.publish(track, live()).await?.interrupt_on_drop();
        Ok(Self { inlet: Inlet::new(publisher), cutter: Cutter::new(OBJECT_BYTES) })
    }

    /// Adds the next bytes of the stream, and publishes the objects that are whole.
    pub(super) async fn push(&mut self, chunk: Bytes) -> Result<(), NodeError> {
        self.cutter.push(chunk);
        while let Some(piece) = self.cutter.next_piece() {
            self.inlet.send(piece).await?;
        }
        Ok(())
    }

    /// The publication's epoch.
    pub(super) fn epoch(&self) -> u64 {
        self.inlet.publisher.epoch()
    }

    /// Publishes the rest, and returns the publisher for its end.
    pub(super) async fn close(mut self, parting: Parting) -> Result<Publisher, NodeError> {
        while let Some(piece) = self.cutter.finish() {
            self.inlet.send(piece).await?;
        }
        if parting == Parting::Lost {
            self.inlet.mark_source_lost().await?;
        }
        Ok(self.inlet.publisher)
    }

    /// Publishes the rest, and pauses the track rather than finishing it: the source may restart or reconnect.
    pub(super) async fn pause(self, parting: Parting) -> Result<(), NodeError> {
        self.close(parting).await?.pause().await
    }
}
