//! A publication whose publisher has a [store](Keep::is_stored) of its objects, such as a log file.
//!
//! Such a publication outlives its publisher's process, and its objects wait in the store while nobody would get them.

use std::time::Instant;

use super::Track;
use crate::relay::history::Keep;

impl Track {
    /// Whether the publisher has a store.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.keep().is_some_and(|keep| keep.is_stored())
    }

    /// Whether the publisher should leave its next object in the store: nobody reads the track, or half of the history has not
    /// reached a named subscriber. The other half covers what lies in buffers when that subscriber or the publisher is killed.
    #[must_use]
    pub fn awaits_follower(&self) -> bool {
        let Some(keep) = self.keep().filter(Keep::is_stored) else { return false };
        self.readers.is_empty()
            || self
                .needed
                .is_some_and(|(_, before)| self.ring.appended().wrapping_sub(before) > keep.replay_bytes() / 2)
    }

    /// Sets the first object that must not expire; see
    /// [`NamedSubscribers::needed`](crate::relay::history::NamedSubscribers::needed).
    pub fn set_needed(&mut self, id: Option<u64>) {
        self.needed = None;
        if let (Some(id), true) = (id, self.is_stored()) {
            self.needed = Some((id, self.ring.appended().wrapping_sub(self.ring.bytes_from(id) as u64)));
        }
        self.update_retention(self.acked());
    }

    /// Suspends the publication: the publisher or its node stops gracefully, and the publication may continue later. The notice
    /// travels down the tree after the last object.
    pub const fn suspend(&mut self) {
        self.paused |= self.end.is_none();
    }

    /// Whether the publication [is suspended](Track::suspend), so that its publisher's absence is expected.
    #[must_use]
    pub const fn is_suspended(&self) -> bool {
        self.paused && self.end.is_none()
    }

    /// Whether the publication is suspended, and loses nothing if it never goes on. A publisher without a store may have died
    /// with objects while its node was stopped.
    pub(in crate::relay) fn waits_in_store(&self) -> bool {
        self.is_suspended() && self.is_stored()
    }

    /// Whether a reader that leaves the publication now may miss its last objects.
    #[must_use]
    pub fn is_cut_short(&self) -> bool {
        self.end.is_none() && !self.waits_in_store()
    }

    /// Ends the suspension. A parent says anew on each stream whether the publication is suspended.
    pub const fn unsuspend(&mut self) {
        self.paused &= self.end.is_some();
    }

    /// Turns the origin's track into that of an ordinary subscriber or relay.
    pub const fn resign(&mut self) {
        self.origin = false;
        self.needed = None;
    }

    /// Whether a publisher whose replay is in `replayed` can continue this track.
    #[must_use]
    pub fn may_adopt(&self, replayed: &Self) -> bool {
        let next = self.ring.next();
        let is_alike = (self.mode, self.integrity) == (replayed.mode, replayed.integrity);
        is_alike && self.end.is_none() && next.chunk == 0 && next.id <= replayed.ring.next().id
    }

    /// Makes this node the origin, and adds what `replayed` has beyond this ring buffer. The readers keep their positions.
    pub fn adopt(&mut self, now: Instant, mut replayed: Self) {
        self.resign();
        self.set_keep(replayed.keep());
        self.set_awaited(true);
        let held = replayed.held(now, 0);
        self.fill(now, &replayed.kept_from(self.ring.next().id, usize::MAX), &held);
        // Cannot fail: the gap starts at the next id. It is empty unless the replay was.
        let _ = self.ring.push_gap(now, self.ring.next().id, replayed.ring.next().id);
        self.origin = true;
        self.store = replayed.store.take();
        self.stable_bytes = self.ring.appended() - self.ring.bytes_from(self.stable) as u64;
        self.unsuspend();
        self.follow_acks();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::{
        Frame, Mark, Mode, Start, TrackConfig,
        track::{Assembler, Read, ReaderKind},
    };

    fn stored() -> Option<Keep> {
        Some(Keep::for_bytes(1).stored())
    }

    #[test]
    fn objects_wait_in_the_store_while_nobody_would_get_them() {
        let now = Instant::now();
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Live);
        assert!(!track.awaits_follower());
        track.set_keep(stored());
        assert!(track.awaits_follower());
        track.open_reader(now, ReaderKind::Child, Start::Oldest);
        track.set_needed(Some(0));
        let mut published = 0;
        while !track.awaits_follower() {
            published = track.publish(now, &[0; 1 << 20]) + 1;
        }
        assert_eq!((published, track.ring().oldest()), (16, 0));
        track.set_needed(Some(2));
        assert!(!track.awaits_follower());
    }

    #[test]
    fn a_stalled_reader_is_waited_for_only_when_the_history_would_no_longer_serve_it() {
        let now = Instant::now();
        let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
        track.set_keep(Some(Keep::for_bytes(40 << 20)));
        let (reader, _) = track.open_reader(now, ReaderKind::Local, Start::Oldest);
        let mut published = 0;
        while published < 99 && track.may_publish(1 << 20) {
            published = track.publish(now, &[0; 1 << 20]) + 1;
            track.handle_timeout(now);
        }
        assert!((24..=40).contains(&published), "{published}");
        assert!(matches!(track.read(reader), Read::Frame(Frame::Chunk(chunk)) if chunk.id == 0));
    }

    #[test]
    fn a_reader_gets_each_object_once_wherever_the_replay_of_the_next_publisher_begins() {
        for seed in banyan_testkit::fresh_seeds(1) {
            let now = Instant::now();
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut track = Track::new_origin(TrackConfig::default(), Mode::Reliable);
            track.set_keep(stored());
            let (reader, _) = track.open_reader(now, ReaderKind::Local, Start::Oldest);
            for _ in 0..20 {
                let next = track.ring().next().id;
                let (first, end) = (rng.u64(..=next), next + rng.u64(..5));
                let mut replayed = Track::new_resumed_origin(TrackConfig::default(), Mode::Reliable, first);
                replayed.set_keep(stored());
                for id in first..end {
                    replayed.replay(now, id, &id.to_be_bytes(), Mark::Plain);
                }
                track.suspend();
                assert!(track.is_suspended() && track.may_adopt(&replayed), "seed {seed}");
                track.adopt(now, replayed);
                assert_eq!((track.is_suspended(), track.publish(now, &end.to_be_bytes())), (false, end), "seed {seed}");
            }
            let (mut assembler, mut got) = (Assembler::default(), Vec::new());
            while let Read::Frame(Frame::Chunk(chunk)) = track.read(reader) {
                got.extend(assembler.take(&chunk).map(|(_, payload)| payload.to_vec()));
            }
            assert!(got.into_iter().eq((0..track.ring().next().id).map(|id| id.to_be_bytes().to_vec())), "seed {seed}");
            assert!(!track.may_adopt(&Track::new_resumed_origin(TrackConfig::default(), Mode::Reliable, 0)));
        }
    }
}
