//! A player's subscription to a track, which continues across pauses and restarts of the source.
//!
//! The pictures of a screen share are shown only while it has a publisher. Its node clears them when it stops, but that node may
//! be gone or cut off. So every other node clears them too.
//!
//! The last pictures of a source that has failed are not shown to a new viewer, who would mistake them for live video.
//!
//! An *epoch* is the number of a publication, which grows when the publisher restarts.

use std::time::Duration;

use banyan_gossip::TrackName;
use banyan_media::{TrackDemuxer, Unplayable, is_share};
use banyan_runtime::{
    End, Item, Node, NodeError, Start, SubscribeOptions, Subscriber,
    ending::{end_name, end_without_publisher, republish_deadline, sleep_until_deadline},
    video::Reading,
};
use bytes::Bytes;
use tokio::time::{Instant, timeout};

/// The timeout for the first picture, after which the player gets an error.
pub const FIRST_PICTURE_TIMEOUT: Duration = Duration::from_secs(10);
/// Once the publisher is gone, a track counts as paused after this long without an object. The delay is needed because the
/// track's last objects may arrive after the notice that the publisher is gone.
const PAUSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum delay of a new viewer by the check of how a publication has ended.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// The objects of a track, with notices of gaps, pauses and new publications.
#[derive(Debug)]
pub struct Source {
    subscriber: Subscriber,
    /// When the publisher was lost; reset by each later object or gap. `None` while the track has a publisher.
    publisher_lost_at: Option<Instant>,
    /// Whether objects have come since the last pause.
    has_new_objects: bool,
    visibility: Visibility,
    /// Whether no object has been passed on since the last [`SourceEvent::Clear`].
    is_cleared: bool,
    /// The reason why the subscription ended, as in the `banyan-end` trailer.
    pub end: &'static str,
    /// The one publication that may be passed on, if the viewer is a guest.
    only_epoch: Option<u64>,
    /// The publication whose source had failed before the viewer came. Nothing of it is passed on.
    failed_epoch: Option<u64>,
    /// The id of the newest object.
    pub(crate) id: u64,
    _reading: Reading,
}

/// What a subscription passes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Visibility {
    /// Everything, also of a share that has lost its publisher.
    Recording,
    /// A publication that is not known as a share.
    Stream,
    Share,
    /// A [`SourceEvent::Clear`] is due.
    Withdrawing,
    /// Nothing until the share has a publisher again.
    Withdrawn,
}

/// An object of a track, or a notice.
#[derive(Debug)]
pub enum SourceEvent {
    /// The payload of the next object. An empty one says that the [source is lost](crate::ingest::live_track::PauseReason::Lost).
    Object(Bytes),
    /// Objects were lost before the next object.
    Gap,
    /// The track has no publisher, and its last object has arrived.
    Pause,
    /// Another publication begins.
    Restart,
    /// The source has withdrawn its pictures, so viewers must clear their screens: the publication begins with an empty object,
    /// or a share has lost its publisher.
    Clear,
    /// The subscription has ended, for the reason in [`Source::end`].
    End,
}

impl SourceEvent {
    /// Passes the event on to a demuxer.
    pub fn feed(&self, demuxer: &mut TrackDemuxer) -> Result<(), Unplayable> {
        match self {
            Self::Object(payload) => return demuxer.push(payload),
            Self::Pause | Self::End => return demuxer.flush(),
            Self::Gap => demuxer.handle_loss(),
            Self::Restart => demuxer.restart(),
            Self::Clear => demuxer.black_out(),
        }
        Ok(())
    }
}

impl Source {
    /// Subscribes to `track`.
    pub async fn open(node: &Node, track: TrackName, from: Start) -> Result<Self, NodeError> {
        let reading = node.video().add_reader(&track);
        let subscriber = node.subscribe(track, SubscribeOptions { from }).await?;
        Ok(Self {
            subscriber,
            publisher_lost_at: None,
            has_new_objects: false,
            visibility: Visibility::Stream,
            is_cleared: false,
            end: "shutdown",
            only_epoch: None,
            failed_epoch: None,
            id: 0,
            _reading: reading,
        })
    }

    /// Subscribes to `track` for a viewer. If its source has failed, the viewer gets nothing until that is back.
    pub(crate) async fn open_for_viewer(node: &Node, track: TrackName, from: Start) -> Result<Self, NodeError> {
        let mut source = Self::open(node, track.clone(), from).await?;
        source.subscriber.set_passive();
        source.failed_epoch = timeout(LOOK_TIMEOUT, failed_epoch(node, track)).await.unwrap_or(None);
        Ok(source)
    }

    /// With an `epoch`, the subscription shows only that publication, and ends at the first picture of a later one.
    pub(crate) const fn only(mut self, epoch: Option<u64>) -> Self {
        self.only_epoch = epoch;
        self
    }

    /// Makes the subscription pass on every object.
    pub(crate) const fn for_recording(mut self) -> Self {
        self.visibility = Visibility::Recording;
        self
    }

    /// Whether the newest object is of a share.
    pub fn is_share(&self) -> bool {
        self.visibility == Visibility::Share
    }

    /// The epoch of the newest object.
    pub fn epoch(&self) -> u64 {
        self.subscriber.epoch().unwrap_or(0)
    }

    /// The number of publications whose end had not arrived when the next one began.
    pub fn cut_short(&self) -> u64 {
        self.subscriber.cut_short()
    }

    /// Whether the newest object may not be the last one of its publication.
    pub fn lacks_end(&self) -> bool {
        self.subscriber.lacks_end()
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
    pub async fn next(&mut self) -> SourceEvent {
        if self.visibility == Visibility::Withdrawing {
            self.visibility = Visibility::Withdrawn;
            return self.clear();
        }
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
            #[deny(clippy::wildcard_enum_match_arm)]
            match item {
                Item::Object { id: 0, payload } if payload.is_empty() => {
                    if !self.is_cleared {
                        return self.clear();
                    }
                }
                Item::Object { .. } if self.failed_epoch == Some(self.epoch()) => {}
                Item::Object { id, payload } => {
                    self.id = id;
                    match self.only_epoch {
                        Some(epoch) if self.epoch() < epoch => continue,
                        Some(epoch) if self.epoch() > epoch => {
                            self.end = end_name(End::Complete);
                            return SourceEvent::End;
                        }
                        _ => {}
                    }
                    if self.visibility == Visibility::Stream && is_share(&payload) {
                        self.visibility = Visibility::Share;
                    }
                    match self.visibility {
                        Visibility::Recording | Visibility::Stream => {}
                        Visibility::Share if self.subscriber.lacks_publisher() => return self.withdraw(),
                        Visibility::Withdrawn if self.subscriber.lacks_publisher() => continue,
                        Visibility::Share | Visibility::Withdrawing | Visibility::Withdrawn => {
                            self.visibility = Visibility::Share
                        }
                    }
                    self.publisher_lost_at = self.publisher_lost_at.map(|_| Instant::now());
                    self.has_new_objects = true;
                    self.is_cleared = false;
                    return SourceEvent::Object(payload);
                }
                Item::Gap { .. } => {
                    self.publisher_lost_at = self.publisher_lost_at.map(|_| Instant::now());
                    return SourceEvent::Gap;
                }
                Item::Epoch { .. } => {
                    self.publisher_lost_at = None;
                    if self.visibility != Visibility::Recording {
                        self.visibility = Visibility::Stream;
                    }
                    return SourceEvent::Restart;
                }
                Item::OriginLost(lost) => {
                    self.publisher_lost_at = lost.then(Instant::now);
                    if lost && self.visibility == Visibility::Share {
                        return self.withdraw();
                    }
                }
                Item::End(end) => {
                    self.end = end_name(end);
                    return SourceEvent::End;
                }
                _ => continue,
            }
        }
    }

    /// The restart empties the demuxers, so that no picture of theirs comes after the clearing.
    const fn withdraw(&mut self) -> SourceEvent {
        self.visibility = Visibility::Withdrawing;
        SourceEvent::Restart
    }

    const fn clear(&mut self) -> SourceEvent {
        self.is_cleared = true;
        self.has_new_objects = false;
        SourceEvent::Clear
    }
}

/// The newest publication of `track`, if that has ended with the [mark of a lost
/// source](crate::ingest::live_track::PauseReason::Lost).
async fn failed_epoch(node: &Node, track: TrackName) -> Option<u64> {
    let tracks = node.known_tracks().await.ok()?.tracks;
    let known = tracks.iter().find(|known| known.track == track.as_str())?;
    let mut epoch = match known.state.as_str() {
        "ended" => Some(known.epoch),
        // The origin has withdrawn since, but a subscriber here holds the last pictures.
        "waiting" if known.here.as_ref().is_some_and(|here| here.mode.is_some()) => None,
        _ => return None,
    };
    // The mark comes after the pictures, so the viewer's own subscription would find it too late.
    let _reading = node.video().add_reader(&track);
    let mut subscriber = node.subscribe(track, SubscribeOptions { from: Start::Newest }).await.ok()?;
    subscriber.set_passive();
    loop {
        let item = subscriber.next().await;
        let current = subscriber.epoch()?;
        if *epoch.get_or_insert(current) != current {
            return None;
        }
        match item {
            Item::Object { id: 1.., payload } if payload.is_empty() => return Some(current),
            Item::Object { .. } | Item::Gap { .. } => {}
            _ => return None,
        }
    }
}
