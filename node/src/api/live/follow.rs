//! A player's subscription to a track, which continues across pauses and restarts of the source.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_media::unstable::{Follower, Unplayable};
use bytes::Bytes;
use tokio::time::Instant;

use super::super::{
    error::ApiError,
    subscribe::{end_name, end_without_publisher, republish_deadline, sleep_until_deadline},
};
use crate::{Item, Node, NodeError, Start, SubscribeOptions, Subscriber};

/// The timeout for the first picture, after which the player gets an error.
pub(crate) const FIRST_PICTURE_TIMEOUT: Duration = Duration::from_secs(10);
/// Once the publisher is gone, a track counts as paused after this long without an object. The delay is needed because the
/// track's last objects may arrive after the notice that the publisher is gone.
const PAUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The objects of a track, with notices of gaps, pauses and new publications.
#[derive(Debug)]
pub(crate) struct Source {
    subscriber: Subscriber,
    /// When the publisher was lost; reset by each later object or gap. `None` while the track has a publisher.
    publisher_lost_at: Option<Instant>,
    /// Whether objects have come since the last pause.
    has_new_objects: bool,
    /// The reason why the subscription ended, as in the `banyan-end` trailer.
    pub(crate) end: &'static str,
}

#[derive(Debug)]
pub(crate) enum SourceEvent {
    Object(Bytes),
    /// Objects were lost before the next object.
    Gap,
    /// The track has no publisher, and its last object has arrived.
    Pause,
    /// Another publication begins.
    Restart,
    /// The source has taken back all that it has shown: the publication begins with an empty object.
    Clear,
    End,
}

impl SourceEvent {
    /// Passes the event on to a demuxer.
    pub(crate) fn feed(&self, follower: &mut Follower) -> Result<(), Unplayable> {
        match self {
            Self::Object(payload) => return follower.push(payload),
            Self::Pause | Self::End => return follower.flush(),
            Self::Gap => follower.lose(),
            Self::Restart => follower.restart(),
            Self::Clear => follower.black_out(),
        }
        Ok(())
    }
}

impl Source {
    pub(crate) async fn open(node: &Node, track: TrackName, from: Start) -> Result<Self, NodeError> {
        let subscriber = node.subscribe(track, SubscribeOptions { from }).await?;
        Ok(Self { subscriber, publisher_lost_at: None, has_new_objects: false, end: "shutdown" })
    }

    /// The number of publications whose end had not arrived when the next one began.
    pub(crate) fn cut_short(&self) -> u64 {
        self.subscriber.cut_short()
    }

    /// After [`SourceEvent::End`]: if the source has only paused or was interrupted, goes on waiting for it and returns `true`.
    pub(crate) fn await_return(&mut self) -> bool {
        let may_return = self.end != "shutdown" && (self.subscriber.is_paused() || self.subscriber.is_interrupted());
        if may_return {
            self.subscriber.await_next();
            self.publisher_lost_at = None;
        }
        may_return
    }

    /// The next object or notice. Cancel-safe.
    pub(crate) async fn next(&mut self) -> SourceEvent {
        loop {
            let deadline = republish_deadline(&self.subscriber, self.publisher_lost_at);
            let pause = self.publisher_lost_at.filter(|_| self.has_new_objects).map(|lost| lost + PAUSE_TIMEOUT);
            let item = tokio::select! {
                // Queued items take priority over the timeouts, however long the client has stopped reading.
                biased;
                item = self.subscriber.next() => item,
                () = sleep_until_deadline(pause) => {
                    self.has_new_objects = false;
                    return SourceEvent::Pause;
                }
                () = sleep_until_deadline(deadline) => {
                    self.end = end_without_publisher(&self.subscriber);
                    return SourceEvent::End;
                }
            };
            match item {
                Item::Object { id: 0, payload } if payload.is_empty() => {
                    self.has_new_objects = false;
                    return SourceEvent::Clear;
                }
                Item::Object { payload, .. } => {
                    self.publisher_lost_at = self.publisher_lost_at.map(|_| Instant::now());
                    self.has_new_objects = true;
                    return SourceEvent::Object(payload);
                }
                Item::Gap { .. } => {
                    self.publisher_lost_at = self.publisher_lost_at.map(|_| Instant::now());
                    return SourceEvent::Gap;
                }
                Item::Epoch { .. } => {
                    self.publisher_lost_at = None;
                    return SourceEvent::Restart;
                }
                Item::OriginLost(lost) => self.publisher_lost_at = lost.then(Instant::now),
                Item::End(end) => {
                    self.end = end_name(end);
                    return SourceEvent::End;
                }
            }
        }
    }
}

/// The error for a track that cannot be played.
pub(super) fn unplayable(track: &TrackName, error: &Unplayable) -> ApiError {
    ApiError::unplayable(format!("track {track} cannot be played so: {error}"))
}
