//! The objects of a track for a player, however often its source pauses or starts again.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_media::unstable::Unplayable;
use bytes::Bytes;
use tokio::time::Instant;

use super::super::{
    error::ApiError,
    subscribe::{end_name, expiry, given_up, gives_up},
};
use crate::{Item, Node, Start, SubscribeOptions, Subscriber};

/// How long a player waits for the first picture before it is told that there is none.
pub(super) const FIRST_PICTURE_TIMEOUT: Duration = Duration::from_secs(10);
/// An unpublished track counts as paused after this long without an object. Its last objects may arrive after the news
/// that the publisher is gone.
const PAUSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The objects of a track, with notices of gaps, pauses and new publications.
#[derive(Debug)]
pub(super) struct Source {
    subscriber: Subscriber,
    /// The time since which the track has had no publisher.
    lost: Option<Instant>,
    /// Whether objects have come since the last pause.
    has_run: bool,
    /// The reason why the subscription ended, as in the `banyan-end` trailer.
    pub(super) end: &'static str,
}

#[derive(Debug)]
pub(super) enum Turn {
    Object(Bytes),
    /// Something is missing before the next object.
    Gap,
    /// Nobody publishes the track, and its last object has come.
    Pause,
    /// Another publication begins.
    Anew,
    End,
}

impl Source {
    pub(super) async fn open(node: &Node, track: TrackName, from: Start) -> Result<Self, ApiError> {
        let subscriber = node.subscribe(track, SubscribeOptions { from }).await?;
        Ok(Self { subscriber, lost: None, has_run: false, end: "shutdown" })
    }

    /// The next object or notice. Cancel-safe.
    pub(super) async fn next(&mut self) -> Turn {
        loop {
            let deadline = gives_up(&self.subscriber, self.lost);
            let pause = self.lost.filter(|_| self.has_run).map(|lost| lost + PAUSE_TIMEOUT);
            let item = tokio::select! {
                // What is there goes first, however long the client has paused.
                biased;
                item = self.subscriber.next() => item,
                () = expiry(pause) => {
                    self.has_run = false;
                    return Turn::Pause;
                }
                () = expiry(deadline) => {
                    self.end = given_up(&self.subscriber);
                    return Turn::End;
                }
            };
            match item {
                Item::Object { payload, .. } => {
                    self.lost = self.lost.map(|_| Instant::now());
                    self.has_run = true;
                    return Turn::Object(payload);
                }
                Item::Gap { .. } => {
                    self.lost = self.lost.map(|_| Instant::now());
                    return Turn::Gap;
                }
                Item::Epoch { .. } => {
                    self.lost = None;
                    return Turn::Anew;
                }
                Item::OriginLost(lost) => self.lost = lost.then(Instant::now),
                Item::End(end) => {
                    self.end = end_name(end);
                    return Turn::End;
                }
            }
        }
    }
}

/// The error for a track that cannot be played.
pub(super) fn unplayable(track: &TrackName, error: &Unplayable) -> ApiError {
    ApiError::unplayable(format!("track {track} cannot be played so: {error}"))
}
