//! The publisher's side of a track: what may be published, and how it ends.

use std::time::Instant;

use super::{Mode, Track};
use crate::relay::{
    marks::Mark,
    seal::{Group, TAIL_BYTES_MAX},
    window::FIRST_BYTES,
};

impl Track {
    /// Whether an object of `length` bytes may be published now.
    #[must_use]
    pub fn may_publish(&self, length: usize) -> bool {
        self.has_room(length, self.window.bytes())
    }

    /// The same at this time: a reader that has gone holds nobody up while there is room for what it may still need.
    #[must_use]
    pub fn may_publish_at(&self, now: Instant, length: usize) -> bool {
        // A tree that is still forming stands still without anybody having gone; and a publisher that waits anyway has no pace to keep.
        if self.awaited || self.hurried {
            self.may_publish(length)
        } else {
            self.has_room(length, self.window.bytes_at(now))
        }
    }

    fn has_room(&self, length: usize, window: usize) -> bool {
        if self.ring.tail_bytes() >= TAIL_BYTES_MAX || self.forming && self.hurried {
            return false;
        }
        let fits = |bytes, most| bytes == 0 || bytes + length <= most;
        let kept = if self.awaited { self.ring.bytes() } else { 0 };
        let kept_max = if self.expects_child.is_some() { FIRST_BYTES } else { self.config.window_bytes };
        self.mode == Mode::Live || fits(self.owed_bytes(), window.min(self.ring.share())) && fits(kept, kept_max)
    }

    /// Publishes the next object. Returns its id.
    pub fn publish(&mut self, now: Instant, payload: &[u8]) -> u64 {
        self.publish_marked(now, payload, Mark::Plain)
    }

    /// The same, and says what the object is to a reader who comes late.
    pub fn publish_marked(&mut self, now: Instant, payload: &[u8], mark: Mark) -> u64 {
        let id = self.ring.next().id;
        self.ring.publish(now, payload);
        self.marks.published(mark, id, &self.ring);
        self.counters.bytes += payload.len() as u64;
        self.counters.objects += 1;
        self.follow_acks();
        if self.mode == Mode::Reliable {
            let under_way = self.owed_bytes();
            self.window.on_published(now, id, payload.len(), under_way);
        }
        id
    }

    /// Says where the track goes: whether to other machines, and over how many levels of relays.
    pub fn set_way(&mut self, links: bool, levels: u8) {
        self.window.set_way(links, levels);
    }

    /// Sets whether the publisher waits for acknowledgements, which are then sent sooner.
    pub const fn set_hurried(&mut self, hurried: bool) {
        self.hurried = hurried;
    }

    /// Limits the ring to `bytes`, apart from objects that are owed. The window of a reliable track has the same limit.
    pub fn set_share(&mut self, bytes: usize) {
        self.ring.set_share(bytes);
    }

    /// See [`Track::set_hurried`].
    #[must_use]
    pub const fn is_hurried(&self) -> bool {
        self.hurried
    }

    /// The origin's end: nothing is published after this.
    pub fn finish(&mut self) {
        self.end = Some(self.ring.next().id);
    }

    /// Ends the publication with a pause: the source may come back, and readers wait for the next publication.
    pub fn pause(&mut self) {
        self.paused = true;
        self.finish();
    }

    /// The origin's end if its publisher was interrupted; see [`Track::is_interrupted`]. On a signed track everything has to be
    /// sealed before.
    pub fn interrupt(&mut self, now: Instant) {
        let next = self.ring.next().id;
        // It follows what is here.
        let _ = self.ring.push_gap(now, next, next.saturating_add(1));
        self.gap_end = Some(self.ring.next().id);
        self.finish();
        self.follow_acks();
    }

    /// Says whether somebody who followed the track before it began has no place in its tree yet. As long as that is so, the
    /// first object is kept, and no more of a reliable track is published than can be kept with it.
    pub fn set_awaited(&mut self, awaited: bool) {
        self.awaited = awaited;
        self.keep(self.acked());
    }

    /// Followers are on their way: until the first is here, or until then, no more of an awaited reliable track is published than
    /// the first window. Without a reader nothing else holds the publisher back, and all children would be sent megabytes at once.
    pub const fn expect_child(&mut self, until: Instant) {
        self.expects_child = Some(until);
    }

    /// Says whether the tree is being built. A publisher that would fill all links waits meanwhile: each step of building
    /// would queue behind its objects. Returns whether that is news.
    pub const fn set_forming(&mut self, forming: bool) -> bool {
        std::mem::replace(&mut self.forming, forming) != forming
    }

    /// Says whether somebody who had a place in the tree looks for another. Meanwhile nothing more becomes stable, so every ring
    /// keeps what it needs. Returns whether that is news.
    pub fn set_orphans(&mut self, orphans: bool) -> bool {
        let is_news = std::mem::replace(&mut self.orphans, orphans) != orphans;
        self.follow_acks();
        is_news
    }

    /// Whether any wait of the publisher is due to orphans (nodes that have lost their parent) rather than to slow links.
    /// Always `false` for a track that is published at full speed.
    #[must_use]
    pub const fn waits_for_orphans(&self) -> bool {
        self.orphans && !self.hurried
    }

    /// See [`Track::set_awaited`].
    #[must_use]
    pub const fn is_awaited(&self) -> bool {
        self.awaited
    }

    /// The next group that the origin of a signed track must seal.
    #[must_use]
    pub fn next_group(&self) -> Option<Group> {
        self.ring.next_group()
    }

    /// At the origin, stable is what all readers have acknowledged.
    pub(super) fn follow_acks(&mut self) {
        let acked = self.acked();
        if self.origin && !self.orphans && acked > self.stable {
            self.stable = acked;
            self.stable_bytes = self.ring.appended() - self.ring.bytes_from(acked) as u64;
        }
        self.keep(acked);
    }

    /// Bytes in the origin's ring that somebody may still need.
    fn owed_bytes(&self) -> usize {
        usize::try_from(self.ring.appended() - self.stable_bytes).unwrap_or(usize::MAX)
    }
}
