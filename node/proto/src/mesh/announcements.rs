//! Announcements: an origin's signed proof that it began a publication. Each parent passes it to its children, with the
//! publication's age.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{Announcement, PeerId, TrackName};
use banyan_tree::{Message, Source, Tree};

use super::{Control, Mesh, Output};
use crate::relay::Terms;

/// A track's announcements. Holds at most two: one for the publication that this node follows, and one
/// for the publication that a peer offered last.
pub(super) type Announcements = BTreeMap<Source, DatedAnnouncement>;

/// The announcement and the age of a publication.
#[derive(Debug, Clone, Copy)]
pub(super) struct DatedAnnouncement {
    announcement: Announcement,
    /// The publication's age, and the local time at which that age was recorded. Clocks of two nodes are never compared.
    age: (Duration, Instant),
}

impl DatedAnnouncement {
    pub(super) fn age(&self, now: Instant) -> Duration {
        let (age, at) = self.age;
        age.saturating_add(now.saturating_duration_since(at))
    }

    pub(super) fn terms(&self) -> Option<Terms> {
        Terms::from_bits(self.announcement.terms)
    }
}

/// A publication's mode and integrity setting as signed by its origin, or the defaults if there is no announcement.
pub(super) fn signed_terms(announcement: Option<&DatedAnnouncement>) -> Terms {
    announcement.and_then(DatedAnnouncement::terms).unwrap_or_default()
}

impl Mesh {
    /// Signs and stores the announcement for this node's publication, which began `age` ago.
    pub(super) fn sign_announcement(
        &mut self,
        now: Instant,
        track: &TrackName,
        epoch: u64,
        terms: Terms,
        age: Duration,
    ) {
        let announcement = Announcement::sign(&*self.keys, &self.config.mesh, track, epoch, terms.bits());
        let known = DatedAnnouncement { announcement, age: (age, now) };
        self.announcements.insert(track.clone(), [(Source { epoch, origin: self.me }, known)].into());
    }

    /// Wraps a tree message for sending; an `Accept` gets the publication's announcement and age.
    pub(super) fn with_announcement(&self, now: Instant, track: TrackName, message: Message) -> Control {
        let known = match &message {
            Message::Accept { source, .. } => self.announcement_of(&track, *source),
            _ => None,
        };
        let age = known.map(|known| known.age(now));
        let age_ms = age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Control::Tree { track, message, announcement: known.map(|known| known.announcement), age_ms }
    }

    fn announcement_of(&self, track: &TrackName, source: Source) -> Option<&DatedAnnouncement> {
        self.announcements.get(track)?.get(&source)
    }

    /// How long ago a publication began, if that is known.
    pub(super) fn age_of(&self, now: Instant, track: &TrackName, source: Source) -> Option<Duration> {
        Some(self.announcement_of(track, source)?.age(now))
    }

    pub(super) fn terms_of(&self, track: &TrackName, source: Source) -> Terms {
        signed_terms(self.announcement_of(track, source))
    }

    /// Verifies and stores the announcement of an `Accept`. Returns whether the message may be passed to the tree.
    pub(super) fn verify_announcement(
        &mut self,
        now: Instant,
        from: PeerId,
        track: &TrackName,
        message: &Message,
        announcement: Option<Announcement>,
        age_ms: Option<u64>,
    ) -> bool {
        let Message::Accept { source, .. } = message else {
            return true;
        };
        let Some(tree) = self.trees.get(track) else {
            return true;
        };
        let known = self.announcement_of(track, *source).copied();
        let is_signed = announcement.is_some_and(|announcement| {
            known.is_some_and(|known| known.announcement == announcement)
                || Terms::from_bits(announcement.terms).is_some()
                    && announcement.is_of(&*self.keys, &self.config.mesh, track, source.epoch, &source.origin)
        });
        let announcement = match announcement {
            Some(announcement) if is_signed => announcement,
            _ => {
                self.on_forgery(now, track, from);
                return false;
            }
        };
        // Keep the greater of the reported and the known age: transit delay only makes an age too low.
        let reported = Duration::from_millis(age_ms.unwrap_or(0));
        let age = (known.map_or(reported, |known| known.age(now).max(reported)), now);
        let followed = Tree::source(tree);
        let announcements = self.announcements.entry(track.clone()).or_default();
        announcements.retain(|source, _| Some(*source) == followed);
        announcements.insert(*source, DatedAnnouncement { announcement, age });
        true
    }

    /// Handles a forgery: `peer` offered or forwarded data that the origin has not signed. Emits an event and informs all
    /// trees.
    pub(super) fn on_forgery(&mut self, now: Instant, track: &TrackName, peer: PeerId) {
        self.outputs.push_back(Output::Event(super::Event::Forgery(track.clone(), peer)));
        self.all_trees(now, || banyan_tree::Input::Forged { peer });
    }
}
