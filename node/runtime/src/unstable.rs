//! Methods of released types for the other crates of this workspace only. They may change in any release.
//!
//! They are in traits, so that programs do not see them. Most call the private method of the same name.

use std::{path::PathBuf, sync::Arc, time::Duration};

use banyan_files::library::Library;
use banyan_gossip::TrackName;
use banyan_proto::{
    mesh::unstable::Tally,
    relay::{Mode, Track},
    unstable::history::Keep,
    views::{
        self, Tracks,
        delivery::Delivery,
        lag::Lag,
        standing::{PeerList, StatusReport},
    },
};
use banyan_system::problems::Problems;
use banyan_transport::keys::KeyError;

use crate::{
    Admission, Builder, Condition, Followed, Follower, Node, NodeError, Publisher, Subscriber,
    cameras::Cameras,
    core::{figures::Figures, standing::Standing},
    delivery::ledger::Account,
    meters::Meters,
    resumable::Publishing,
    topics::{Hub, Settings},
    video::VideoStatus,
};

/// More methods of [`Node`].
pub trait NodeExt {
    /// An empty ring for a `Resumption` whose first object is `first`.
    fn resumed_track(
        &self,
        mode: Mode,
        keep: Option<Keep>,
        first: u64,
    ) -> impl Future<Output = Result<Track, NodeError>> + Send;

    /// How far each member of a track is behind. All nodes are queried, which takes at most 1.5 s, or 3 s in a crowd.
    fn lag(&self, track: &TrackName) -> impl Future<Output = Result<Lag, NodeError>> + Send;

    /// The members that were last found to hold up this node's publication. No node is queried.
    fn known_holders(&self, track: &TrackName) -> impl Future<Output = Result<Lag, NodeError>> + Send;

    /// Pauses the stored publication `epoch`, which has `objects`. Returns what its named followers lack of them.
    fn pause_stored(
        &self,
        track: &TrackName,
        epoch: u64,
        objects: u64,
    ) -> impl Future<Output = Result<Lag, NodeError>> + Send;

    /// The node's topics.
    fn hub(&self) -> &Arc<Hub>;

    /// The node's list of problems.
    fn problems(&self) -> &Problems;

    /// The node's permanent sources.
    fn cameras(&self) -> &Cameras;

    /// Who watches at this node, and what it records.
    fn video(&self) -> &VideoStatus;

    /// The peers in the local peer table, without a census.
    fn known_peers(&self) -> impl Future<Output = Option<Vec<views::Peer>>> + Send;

    /// The tracks that this node knows without asking: its own, and those that rows list.
    fn known_tracks(&self) -> impl Future<Output = Result<Tracks, NodeError>> + Send;

    /// The sites and the links between them: of the whole mesh, or of one track.
    fn sites(
        &self,
        track: Option<&TrackName>,
    ) -> impl Future<Output = Result<banyan_proto::views::sites::Sites, NodeError>> + Send;

    /// The current values of the gauges in the metrics.
    fn figures(&self) -> impl Future<Output = Result<Figures, NodeError>> + Send;

    /// The node's counters.
    fn meters(&self) -> &Meters;

    /// Publishes a track in any of the ways that `Publishing` describes.
    fn publish_as(
        &self,
        track: TrackName,
        publishing: Publishing,
    ) -> impl Future<Output = Result<Publisher, NodeError>> + Send;

    /// The library, to send something: that needs no shared folder.
    fn sender(&self) -> Library;

    /// How the node and its tracks are doing.
    fn standing(&self) -> impl Future<Output = Result<Standing, NodeError>> + Send;

    /// As `Node::status`, with the counts of suspected and lost peers, and the node's problems.
    fn status_report(&self) -> impl Future<Output = Result<StatusReport, NodeError>> + Send;

    /// As `Node::peers`, with each peer's version and age, and with the dead peers that the table has forgotten.
    fn peer_list(&self) -> impl Future<Output = Result<PeerList, NodeError>> + Send;

    /// Waits until at least `wanted` receivers wait for `track`, and returns them. Returns `None` at once if `wanted` is 0.
    fn wait_for_receivers(
        &self,
        track: &TrackName,
        wanted: usize,
    ) -> impl Future<Output = Result<Option<Tally>, NodeError>> + Send;

    /// A description of the unmet part of `condition`; `None` if the condition is met.
    fn missing(&self, condition: &Condition) -> impl Future<Output = Result<Option<String>, NodeError>> + Send;
}

impl NodeExt for Node {
    fn resumed_track(
        &self,
        mode: Mode,
        keep: Option<Keep>,
        first: u64,
    ) -> impl Future<Output = Result<Track, NodeError>> + Send {
        Self::resumed_track(self, mode, keep, first)
    }

    fn lag(&self, track: &TrackName) -> impl Future<Output = Result<Lag, NodeError>> + Send {
        Self::lag(self, track)
    }

    fn known_holders(&self, track: &TrackName) -> impl Future<Output = Result<Lag, NodeError>> + Send {
        Self::known_holders(self, track)
    }

    fn pause_stored(
        &self,
        track: &TrackName,
        epoch: u64,
        objects: u64,
    ) -> impl Future<Output = Result<Lag, NodeError>> + Send {
        Self::pause_stored(self, track, epoch, objects)
    }

    fn hub(&self) -> &Arc<Hub> {
        Self::hub(self)
    }

    fn problems(&self) -> &Problems {
        Self::problems(self)
    }

    fn cameras(&self) -> &Cameras {
        &self.cameras
    }

    fn video(&self) -> &VideoStatus {
        Self::video(self)
    }

    fn known_peers(&self) -> impl Future<Output = Option<Vec<views::Peer>>> + Send {
        Self::known_peers(self)
    }

    fn known_tracks(&self) -> impl Future<Output = Result<Tracks, NodeError>> + Send {
        Self::known_tracks(self)
    }

    fn sites(
        &self,
        track: Option<&TrackName>,
    ) -> impl Future<Output = Result<banyan_proto::views::sites::Sites, NodeError>> + Send {
        Self::sites(self, track)
    }

    fn figures(&self) -> impl Future<Output = Result<Figures, NodeError>> + Send {
        Self::figures(self)
    }

    fn meters(&self) -> &Meters {
        Self::meters(self)
    }

    fn publish_as(
        &self,
        track: TrackName,
        publishing: Publishing,
    ) -> impl Future<Output = Result<Publisher, NodeError>> + Send {
        Self::publish_as(self, track, publishing)
    }

    fn sender(&self) -> Library {
        Self::sender(self)
    }

    fn standing(&self) -> impl Future<Output = Result<Standing, NodeError>> + Send {
        Self::standing(self)
    }

    fn status_report(&self) -> impl Future<Output = Result<StatusReport, NodeError>> + Send {
        Self::status_report(self)
    }

    fn peer_list(&self) -> impl Future<Output = Result<PeerList, NodeError>> + Send {
        Self::peer_list(self)
    }

    fn wait_for_receivers(
        &self,
        track: &TrackName,
        wanted: usize,
    ) -> impl Future<Output = Result<Option<Tally>, NodeError>> + Send {
        Self::wait_for_receivers(self, track, wanted)
    }

    fn missing(&self, condition: &Condition) -> impl Future<Output = Result<Option<String>, NodeError>> + Send {
        Self::missing(self, condition)
    }
}

/// More methods of [`Admission`].
pub trait AdmissionExt {
    /// Reads the key file again. Returns whether the keys have changed.
    fn reload(&self) -> Result<bool, KeyError>;
}

impl AdmissionExt for Admission {
    fn reload(&self) -> Result<bool, KeyError> {
        Self::reload(self)
    }
}

/// More methods of [`Publisher`].
pub trait PublisherExt {
    /// Starts recording the track's receivers, in addition to those already in `waiting`.
    fn observe(self, waiting: Option<Tally>) -> Self;

    /// As `deliver`, but gives up after `patience` without progress. With `pauses`, the track is paused rather than completed.
    fn deliver_within(
        self,
        patience: Duration,
        pauses: bool,
    ) -> impl Future<Output = Result<Delivery, NodeError>> + Send;

    /// As `Publisher::finish`. After a short publication, also checks that no other publisher has taken the receivers.
    fn finish_unrivalled(self) -> impl Future<Output = Result<(), NodeError>> + Send;
}

impl PublisherExt for Publisher {
    fn observe(self, waiting: Option<Tally>) -> Self {
        Self::observe(self, waiting)
    }

    fn deliver_within(
        self,
        patience: Duration,
        pauses: bool,
    ) -> impl Future<Output = Result<Delivery, NodeError>> + Send {
        Self::deliver_within(self, patience, pauses)
    }

    fn finish_unrivalled(self) -> impl Future<Output = Result<(), NodeError>> + Send {
        Self::finish_unrivalled(self)
    }
}

/// More methods of [`Subscriber`].
pub trait SubscriberExt {
    /// How far it may fall behind the current publication before it skips; `None` if it never does.
    fn max_delay(&self) -> Option<Duration>;

    /// A handle by which the subscriber tells how many objects have reached their destination.
    fn written(&self) -> crate::delivery::ledger::Written;

    /// The number of publications that this subscriber left for a newer one before their end arrived. The subscriber
    /// missed at least one object of each.
    fn cut_short(&self) -> u64;

    /// Resumes an ended subscription, to wait for the next publication.
    fn await_next(&mut self);

    /// Makes the delivery count as failed unless it is confirmed; see `Account::need_confirmation`.
    fn need_confirmation(&mut self);

    /// Unsubscribes, and returns the subscriber's entry in the delivery ledger. The entry stays open until it is confirmed
    /// or dropped.
    fn into_account(self) -> Account;

    /// The number of objects missed because the subscriber started after them; see `Account::skipped`.
    fn skipped(&self) -> u64;

    /// The epoch of the current publication.
    fn epoch(&self) -> Option<u64>;

    /// Whether the current publication has lost its publisher. `Item::OriginLost` says so only after the stored objects.
    fn lacks_publisher(&self) -> bool;

    /// Whether the current publication is reliable.
    fn is_reliable(&self) -> bool;

    /// Whether the current publication has start points for late readers.
    fn has_start_points(&self) -> bool;

    /// Whether a publication is being read whose end has not arrived.
    fn lacks_end(&self) -> bool;

    /// Whether the current publication was interrupted, so that another may continue the track.
    fn is_interrupted(&self) -> bool;

    /// Whether a gap that ends at `to` includes the object that stands for an interruption.
    fn is_interrupted_at(&self, to: u64) -> bool;

    /// Whether the current publication's source has paused and may come back.
    fn is_paused(&self) -> bool;
}

impl SubscriberExt for Subscriber {
    fn max_delay(&self) -> Option<Duration> {
        Self::max_delay(self)
    }

    fn written(&self) -> crate::delivery::ledger::Written {
        Self::written(self)
    }

    fn cut_short(&self) -> u64 {
        Self::cut_short(self)
    }

    fn await_next(&mut self) {
        Self::await_next(self);
    }

    fn need_confirmation(&mut self) {
        Self::need_confirmation(self);
    }

    fn into_account(self) -> Account {
        Self::into_account(self)
    }

    fn skipped(&self) -> u64 {
        Self::skipped(self)
    }

    fn epoch(&self) -> Option<u64> {
        Self::epoch(self)
    }

    fn lacks_publisher(&self) -> bool {
        Self::lacks_publisher(self)
    }

    fn is_reliable(&self) -> bool {
        Self::is_reliable(self)
    }

    fn has_start_points(&self) -> bool {
        Self::has_start_points(self)
    }

    fn lacks_end(&self) -> bool {
        Self::lacks_end(self)
    }

    fn is_interrupted(&self) -> bool {
        Self::is_interrupted(self)
    }

    fn is_interrupted_at(&self, to: u64) -> bool {
        Self::is_interrupted_at(self, to)
    }

    fn is_paused(&self) -> bool {
        Self::is_paused(self)
    }
}

pub use crate::follower::WrittenPosition;

/// More methods of [`Follower`].
pub trait FollowerExt {
    /// How far it may fall behind the current publication before it skips; `None` if it never does.
    fn max_delay(&self) -> Option<Duration>;

    /// A handle by which the follower tells how many objects have reached their destination.
    fn written(&self) -> crate::delivery::ledger::Written;

    /// A handle by which a named follower tells how far it has written.
    fn written_position(&self) -> WrittenPosition;

    /// Makes each publication count as undelivered until `Follower::confirm` is called after its end.
    fn need_confirmation(&mut self);

    /// Confirms that the publication which has just ended has reached its final destination.
    fn confirm(&self);

    /// The next item, if one is available without waiting.
    fn next_ready(&mut self) -> Result<Option<Followed>, NodeError>;
}

impl FollowerExt for Follower {
    fn max_delay(&self) -> Option<Duration> {
        Self::max_delay(self)
    }

    fn written(&self) -> crate::delivery::ledger::Written {
        Self::written(self)
    }

    fn need_confirmation(&mut self) {
        Self::need_confirmation(self);
    }

    fn written_position(&self) -> WrittenPosition {
        Self::written_position(self)
    }

    fn confirm(&self) {
        Self::confirm(self);
    }

    fn next_ready(&mut self) -> Result<Option<Followed>, NodeError> {
        Self::next_ready(self)
    }
}

/// The settings of a [`Builder`] that only the command line has.
pub trait BuilderExt {
    /// The program to run when something that was pushed is in place.
    fn library_on_arrival(self, program: Option<PathBuf>) -> Self;

    /// The folder that takes what is sent to this node.
    fn library_inbox(self, folder: Option<PathBuf>) -> Self;

    /// The settings of topics.
    fn topics(self, settings: Settings) -> Self;
}

impl BuilderExt for Builder {
    fn library_on_arrival(self, program: Option<PathBuf>) -> Self {
        Self { library_on_arrival: program, ..self }
    }

    fn library_inbox(self, folder: Option<PathBuf>) -> Self {
        Self { library_inbox: folder, ..self }
    }

    fn topics(self, settings: Settings) -> Self {
        Self { topics: settings, ..self }
    }
}
