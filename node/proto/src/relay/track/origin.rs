//! The publisher's side of a track: what may be published, and how it ends.
//!
//! On a reliable track, the publisher stays within a window beyond the *stable mark*, the id below which all subscribers have
//! consumed everything. Unacknowledged objects wait in the ring buffer. An *orphan* is a node that has lost its parent.

use std::time::{Duration, Instant};

use super::{Integrity, Mode, Track};
use crate::relay::{
    epochs::{ORPHAN_WAIT_MAX, YOUNG},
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

    /// Like `may_publish`, but the window grows while a lost reader stalls the stable mark, as long as the ring has room.
    #[must_use]
    pub fn may_publish_at(&self, now: Instant, length: usize) -> bool {
        // Do not grow the window while a subscriber is awaited: the stable mark then stalls although no reader is lost. Nor
        // grow it for a full-speed publisher, which waits anyway.
        if self.awaited || self.at_full_speed {
            self.may_publish(length)
        } else {
            self.has_room(length, self.window.bytes_at(now))
        }
    }

    fn has_room(&self, length: usize, window: usize) -> bool {
        if self.ring.tail_bytes() >= TAIL_BYTES_MAX || self.forming && self.at_full_speed {
            return false;
        }
        let fits = |bytes, most| bytes == 0 || bytes + length <= most;
        let kept = if self.awaited { self.ring.bytes() } else { 0 };
        let kept_max = if self.first_child_deadline.is_some() { FIRST_BYTES } else { self.config.window_bytes };
        self.mode == Mode::Live || fits(self.unstable_bytes(), window.min(self.window_room())) && fits(kept, kept_max)
    }

    /// The memory for the window: the ring's share, and the window's extension unless the node is short of ring memory.
    const fn window_room(&self) -> usize {
        let share = self.ring.share();
        if share < self.config.ring.bytes_max { share } else { share + self.window.extension_bytes() }
    }

    /// Lets the window exceed [`TrackConfig::window_bytes`](super::TrackConfig::window_bytes) on a long, fast path, as far as
    /// the other nodes' rings allow. Call it after [`Track::set_keep`], and not if the publisher may resume: it replays no more
    /// than the usual window.
    ///
    /// It has no effect on a signed track, whose ring evicts whole signed groups, or on one with a retention, whose slow
    /// subscribers use the same reserve of the ring.
    pub fn extend_window(&mut self) {
        if self.integrity == Integrity::None && self.keep().is_none() {
            self.window.extend(self.config.ring.window_bytes_max());
        }
    }

    /// Publishes the next object. Returns its id.
    pub fn publish(&mut self, now: Instant, payload: &[u8]) -> u64 {
        self.publish_marked(now, payload, Mark::Plain)
    }

    /// Publishes the next object with a `mark` for late readers. Returns its id.
    pub fn publish_marked(&mut self, now: Instant, payload: &[u8], mark: Mark) -> u64 {
        let id = self.ring.next().id;
        self.queue_begun_objects();
        self.ring.publish_in_chunks(now, payload, self.chunk_bytes());
        self.marks.published(mark, id, &self.ring);
        self.counters.bytes += payload.len() as u64;
        self.counters.objects += 1;
        self.follow_acks();
        if self.mode == Mode::Reliable {
            let under_way = self.unstable_bytes();
            self.window.on_published(now, id, payload.len(), under_way);
        }
        id
    }

    /// Tells the window about the track's path. `links` is whether the track crosses links between machines, and `levels` is
    /// the number of relay levels. While the track still waits for a lost child, `links == false` is ignored: that subtree will
    /// come back.
    pub fn set_path(&mut self, links: bool, levels: u8) {
        if links || self.lost_claims.is_empty() {
            self.window.set_path(links, levels);
        }
    }

    /// Sets whether the publisher sends at full speed, and so waits for acknowledgements. If so, acknowledgements
    /// are sent sooner.
    pub const fn set_at_full_speed(&mut self, at_full_speed: bool) {
        self.at_full_speed = at_full_speed;
    }

    /// Limits the ring to `bytes`, apart from objects that readers still need. If that is less than the ring's
    /// own limit, it limits a reliable track's window too.
    pub fn set_share(&mut self, bytes: usize) {
        self.ring.set_share(bytes);
    }

    /// Whether the publisher sends at full speed; see [`Track::set_at_full_speed`].
    #[must_use]
    pub const fn is_at_full_speed(&self) -> bool {
        self.at_full_speed
    }

    /// The bytes published so far, for estimating the track's rate. A header is not counted before its first video frame: it
    /// would make the video look like a low-rate track.
    #[must_use]
    pub fn bytes_for_rate(&self) -> u64 {
        if self.marks.awaits_first_start() { 0 } else { self.counters.bytes }
    }

    /// Ends the publication normally; nothing is published after this.
    pub fn finish(&mut self) {
        self.unsuspend();
        self.end = Some(self.ring.next().id);
    }

    /// Ends the publication with a pause: the source may come back, and readers wait for the next publication.
    pub fn pause(&mut self) {
        self.finish();
        self.paused = true;
    }

    /// Ends the publication as interrupted; see [`Track::is_interrupted`]. On a signed track, sign everything first.
    pub fn interrupt(&mut self, now: Instant) {
        let next = self.ring.next().id;
        // Cannot fail: the gap starts at the next id.
        let _ = self.ring.push_gap(now, next, next.saturating_add(1));
        self.gap_end = Some(self.ring.next().id);
        self.finish();
        self.follow_acks();
    }

    /// Sets whether the origin awaits a node that subscribed before the publication began and has not joined the tree yet.
    /// During that wait the first object is kept, and a reliable track publishes only as much as fits into the ring.
    pub fn set_awaited(&mut self, awaited: bool) {
        self.awaited = awaited;
        self.update_retention(self.acked());
    }

    /// Whether this node publishes a reliable track, and some reader has not acknowledged the first object. Such a child may
    /// yet need another parent, so it is [awaited](Track::set_awaited) like a subscriber without one.
    #[must_use]
    pub fn awaits_first_ack(&self) -> bool {
        self.origin && self.mode == Mode::Reliable && self.acked() == 0 && self.newest() > 0
    }

    /// How long after the publication's start this node may [await](Track::set_awaited) subscribers. The origin of a reliable
    /// track waits as long as it would for an orphan. Its announced stable mark makes the relays wait just as long.
    #[must_use]
    pub fn await_max(&self) -> Duration {
        if self.origin && self.mode == Mode::Reliable { ORPHAN_WAIT_MAX } else { YOUNG }
    }

    /// The stable mark for children: 0 while a subscriber is awaited. Any relay may become that subscriber's parent, so
    /// every relay must get and keep the first object.
    pub(in crate::relay) const fn announced_stable(&self) -> u64 {
        if self.awaited { 0 } else { self.stable }
    }

    /// Limits a reliable track that awaits subscribers to the initial window. The limit ends when the first child arrives,
    /// or at `until`. Without readers nothing else slows the publisher, and all children would then be sent megabytes at
    /// once.
    pub const fn expect_child(&mut self, until: Instant) {
        self.first_child_deadline = Some(until);
    }

    /// Sets whether the tree is being built; returns whether the value changed. During that time a full-speed publisher
    /// must wait. Otherwise control messages would queue behind its objects.
    pub const fn set_forming(&mut self, forming: bool) -> bool {
        std::mem::replace(&mut self.forming, forming) != forming
    }

    /// Sets whether some node has lost its parent, or contact with it; returns whether that changed. Meanwhile the stable mark is
    /// frozen, so every ring keeps the objects that the orphan needs.
    pub fn set_orphans(&mut self, orphans: bool) -> bool {
        let is_news = std::mem::replace(&mut self.orphans, orphans) != orphans;
        self.follow_acks();
        is_news
    }

    /// Whether any wait of the publisher is due to orphans (nodes that have lost their parent) rather than to slow links.
    /// Always `false` for a track that is published at full speed.
    #[must_use]
    pub const fn waits_for_orphans(&self) -> bool {
        self.orphans && !self.at_full_speed
    }

    /// Whether a subscriber that has not joined the tree yet is awaited; see [`Track::set_awaited`].
    #[must_use]
    pub const fn is_awaited(&self) -> bool {
        self.awaited
    }

    /// The next group of chunks that the origin of a signed track must sign.
    #[must_use]
    pub fn next_group(&self) -> Option<Group> {
        self.ring.next_group()
    }

    /// Advances the origin's stable mark to the lowest acknowledgement, and updates which objects the ring keeps.
    pub(super) fn follow_acks(&mut self) {
        let acked = self.acked();
        if self.origin && (!self.orphans || self.has_store()) && acked > self.stable {
            self.stable = acked;
            self.stable_bytes = self.ring.appended() - self.ring.bytes_from(acked) as u64;
        }
        self.update_retention(acked);
    }

    /// Bytes in the origin's ring that are not stable yet.
    fn unstable_bytes(&self) -> usize {
        usize::try_from(self.ring.appended() - self.stable_bytes).unwrap_or(usize::MAX)
    }
}
