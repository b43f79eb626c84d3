//! The archive of a track at one node: the order of its publications, the ring buffers of earlier ones, and the positions at
//! which its durable subscribers (those that read on across restarts of the publisher) wait.
//!
//! Epochs, the numbers of publications, order them only as well as the clocks agree: an origin that has not heard of the
//! previous publication relies on its own clock. So each node keeps the publications in the order in which it saw them begin,
//! and takes the order of the others from the *members* (other nodes on the track) that report them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::sort;

use super::{
    Extent, Held, Holdings, Position,
    holdings::{PAIRS_MAX, PUBLICATIONS_MAX},
};
use crate::relay::{
    Mode, Track,
    epochs::{Buffer, SubscriberId},
    track::ReaderKind,
};

/// The memory that an empty ring and its state take, roughly.
const EMPTY_RING_BYTES: usize = 2 * 1024;

/// The reason why a durable subscriber waits, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// The subscriber has read everything that this node knows of.
    Newer,
    /// A later publication is known. Other members may know of publications before it.
    Successor,
    /// Objects exist that this node lacks, or may exist at the end of a publication that has broken off.
    Hole,
}

/// A durable subscriber's position and wait, and the answers to its earlier waits.
#[derive(Debug, Default)]
struct Waiter {
    /// The subscriber's position after its last step.
    position: Option<Position>,
    wait: Option<(Need, Position)>,
    /// Whether the subscriber wants only what members hold, and nothing from the publisher's *store*, its own copy on disk.
    skips_store: bool,
    /// In this publication, no reachable member holds an object below this id that this node lacks.
    searched: Option<Position>,
    /// The position at which the subscriber waited when the last search ended.
    answered: Option<Position>,
    /// When that search asked the origin of the position's publication, and the origin's next id then.
    origin_next: Option<(Instant, u64)>,
}

/// A publication that this node knows of.
#[derive(Debug)]
struct Known<B> {
    epoch: u64,
    /// The number of publications that this node had heard of before.
    serial: u64,
    /// The latest time at which the publication may have begun; `None` if that is longer ago than an `Instant` reaches.
    began: Option<Instant>,
    /// The uncertainty of `began`: how much earlier it may have been. A member's answer ages in transit, by seconds if either
    /// node was frozen.
    uncertainty: Duration,
    /// Whether a member has said that it holds objects of the publication.
    is_offered: bool,
    /// See [`Keep::repeats`](super::Keep::repeats), if a member has reported it.
    repeats: Option<Position>,
    /// The known length. For the current publication, only what other members have reported.
    extent: Extent,
    /// The ring of an earlier publication, as long as the node keeps any of its objects.
    buffer: Option<B>,
}

impl<B> Known<B> {
    /// Whether this publication has begun before `other`. Where the times leave that open, the epochs decide.
    fn precedes(&self, other: &Self) -> bool {
        let earliest = |known: &Self| known.began?.checked_sub(known.uncertainty);
        if self.began < earliest(other) {
            true
        } else if other.began < earliest(self) {
            false
        } else {
            self.epoch < other.epoch
        }
    }
}

/// The publications of a track at one node.
#[derive(Debug)]
pub(crate) struct Archive<B> {
    /// The oldest first. The current publication is among them.
    publications: Vec<Known<B>>,
    /// The number of publications that this node has heard of so far.
    pub(super) heard: u64,
    /// The epochs that rows (the nodes' entries in the gossiped peer table) named at the last search, those of dead peers too.
    pub(crate) in_rows: BTreeSet<u64>,
    waiters: BTreeMap<SubscriberId, Waiter>,
    /// The position from which a ring is protected for a waiting durable subscriber.
    pub(crate) wanted: Option<Position>,
    /// The publication that the tree follows, if its origin is alive and has not ended it.
    pub(crate) live: Option<u64>,
    /// Whether a durable subscriber waits for a member that is out of reach.
    pub(crate) awaits_holder: bool,
    /// The memory of the rings in `publications`, as of the last [`Archive::trim`].
    memory: usize,
}

impl<B> Default for Archive<B> {
    fn default() -> Self {
        Self {
            publications: Vec::new(),
            heard: 0,
            in_rows: BTreeSet::new(),
            waiters: BTreeMap::new(),
            wanted: None,
            live: None,
            awaits_holder: false,
            memory: 0,
        }
    }
}

impl<B: Buffer> Archive<B> {
    // --- Publications ------------------------------------------------------------------------

    fn index_of(&self, epoch: u64) -> Option<usize> {
        self.publications.iter().rposition(|known| known.epoch == epoch)
    }

    /// Adds a publication at one of the indexes `first..=last`, chosen by the time of its beginning. Returns the index.
    fn insert(
        &mut self,
        epoch: u64,
        began: Option<Instant>,
        uncertainty: Duration,
        first: usize,
        last: usize,
    ) -> usize {
        let serial = self.heard;
        self.heard += 1;
        let new = Known {
            epoch,
            serial,
            began,
            uncertainty,
            is_offered: false,
            repeats: None,
            extent: Extent::default(),
            buffer: None,
        };
        let earlier = self.publications[first..last].iter().take_while(|known| known.precedes(&new)).count();
        self.publications.insert(first + earlier, new);
        first + earlier
    }

    fn forget_surplus(&mut self) {
        let surplus = self.publications.len().saturating_sub(PUBLICATIONS_MAX);
        self.publications.drain(..surplus);
    }

    /// Records the publication that becomes the current one. Data from its tree overrides what members have reported.
    pub(crate) fn set_current(&mut self, epoch: u64, began: Option<Instant>, has_ended: bool) {
        if let Some(index) = self.index_of(epoch) {
            self.publications[index].extent = Extent::default();
            self.publications[index].buffer = None;
            return;
        }
        let last = self.publications.len();
        self.insert(epoch, began, Duration::ZERO, if has_ended { 0 } else { last }, last);
        self.forget_surplus();
    }

    /// Adds the publications that a member knows of, in that member's order. `asked` is the time of the request. The length of
    /// the publication `running` is not taken from the member, since it arrives through the tree.
    pub(crate) fn learn(&mut self, now: Instant, asked: Instant, holdings: &Holdings, running: Option<u64>) {
        let uncertainty = now.saturating_duration_since(asked);
        let mut first = 0;
        for (count, held) in holdings.0.iter().enumerate().rev() {
            let index = self.index_of(held.epoch).unwrap_or_else(|| {
                let newer = holdings.0[..count].iter().rev().find_map(|newer| self.index_of(newer.epoch));
                let last = newer.unwrap_or(self.publications.len()).max(first);
                self.insert(held.epoch, now.checked_sub(Duration::from_millis(held.age_ms)), uncertainty, first, last)
            });
            self.publications[index].is_offered |= !held.spans.is_empty();
            if let Some(repeats) = held.keep.and_then(|keep| keep.repeats()) {
                self.publications[index].repeats = Some(repeats);
            }
            first = first.max(index + 1);
            if Some(held.epoch) != running {
                self.publications[index].extent = self.publications[index].extent.merge(held.extent);
            }
        }
        self.forget_surplus();
    }

    /// Stores the ring of a publication that is not the current one.
    pub(crate) fn store(&mut self, buffer: B) {
        let (extent, oldest_arrival) = buffer.with(|track| (track.extent(), track.ring().holds_since()));
        let index = match (self.index_of(buffer.epoch()), oldest_arrival) {
            (Some(index), _) => index,
            (None, Some(began)) => self.insert(buffer.epoch(), Some(began), Duration::ZERO, 0, self.publications.len()),
            (None, None) => return,
        };
        let known = &mut self.publications[index];
        known.extent = known.extent.merge(extent);
        known.buffer = Some(buffer);
        self.forget_surplus();
    }

    pub(crate) fn buffer(&self, epoch: u64) -> Option<&B> {
        self.publications[self.index_of(epoch)?].buffer.as_ref()
    }

    /// The position from which the publication `epoch` repeats an earlier one, as members have reported it.
    pub(crate) fn repeats(&self, epoch: u64) -> Option<Position> {
        self.publications[self.index_of(epoch)?].repeats
    }

    /// The extent of a publication, by this node's ring of it and by what other members have reported.
    pub(crate) fn extent(&self, epoch: u64, buffer: Option<&B>) -> Extent {
        let own = buffer.map(|buffer| buffer.with(|track| track.extent())).unwrap_or_default();
        match self.index_of(epoch) {
            Some(index) => own.merge(self.publications[index].extent),
            None => own,
        }
    }

    /// Whether this node knows of publications, but not of `epoch`.
    pub(crate) fn has_forgotten(&self, epoch: u64) -> bool {
        !self.publications.is_empty() && self.index_of(epoch).is_none()
    }

    /// Whether this node knows of both publications, and `earlier` comes first.
    pub(super) fn precedes(&self, earlier: u64, later: u64) -> bool {
        matches!((self.index_of(earlier), self.index_of(later)), (Some(earlier), Some(later)) if earlier < later)
    }

    /// The publications before `epoch` that may have objects, and are not among the first `heard` that this node has heard of.
    pub(super) fn new_before(&self, epoch: u64, heard: u64) -> impl Iterator<Item = u64> {
        let before = self.publications[..self.index_of(epoch).unwrap_or(0)].iter();
        let news = before.filter(move |known| known.serial >= heard);
        news.filter(|known| known.extent.next > 0 || known.extent.ending.is_none()).map(|known| known.epoch)
    }

    /// Whether rows name an epoch between `earlier` and `later`, that no reachable member has reported.
    pub(super) fn has_unreported_between(&self, earlier: u64, later: u64) -> bool {
        self.in_rows.iter().any(|epoch| self.is_stranger_between(*epoch, earlier, later))
    }

    /// Whether `epoch` lies between `earlier` and `later`, and no reachable member has reported it.
    pub(crate) fn is_stranger_between(&self, epoch: u64, earlier: u64, later: u64) -> bool {
        earlier < epoch && epoch < later && self.index_of(epoch).is_none()
    }

    /// Whether the publication `epoch` has begun at `time` or later.
    pub(super) fn has_begun_since(&self, epoch: u64, time: Option<Instant>) -> bool {
        self.index_of(epoch).is_some_and(|index| self.publications[index].began >= time)
    }

    /// Whether another member has offered objects of the publication `epoch`.
    pub(super) fn is_offered(&self, epoch: u64) -> bool {
        self.index_of(epoch).is_some_and(|index| self.publications[index].is_offered)
    }

    /// The publications after `epoch`, the oldest first.
    ///
    /// If no node remembers `epoch`, only the epoch numbers can decide. The result is then the newest publications, going back
    /// for as long as their epochs descend towards `epoch`.
    pub(crate) fn after(&self, epoch: u64) -> impl Iterator<Item = u64> {
        let first = match self.index_of(epoch) {
            _ if epoch == Position::FIRST.epoch() => 0,
            Some(index) => index + 1,
            None => {
                let mut newer = u64::MAX;
                let is_earlier =
                    |known: &Known<B>| known.epoch < epoch || known.epoch > std::mem::replace(&mut newer, known.epoch);
                self.publications.iter().rposition(is_earlier).map_or(0, |index| index + 1)
            }
        };
        self.publications[first..].iter().map(|known| known.epoch)
    }

    /// Whether a later publication has taken the place of `epoch`. `served` is the publication that the tree follows.
    pub(crate) fn is_superseded(&self, epoch: u64, served: Option<u64>) -> bool {
        match (self.live, self.index_of(epoch)) {
            (Some(live), _) => live != epoch,
            (None, Some(index)) => index + 1 < self.publications.len(),
            (None, None) => served.is_some_and(|served| served != epoch),
        }
    }

    /// The memory of the earlier publications' rings.
    pub(crate) const fn memory(&self) -> usize {
        self.memory
    }

    /// Whether any earlier publication has a [`Keep`](super::Keep) and a ring.
    pub(crate) fn keeps_any(&self) -> bool {
        self.publications
            .iter()
            .flat_map(|known| &known.buffer)
            .any(|buffer| buffer.with(|track| track.keep().is_some()))
    }

    /// The position after the last stored object of each publication that this node still keeps.
    pub(crate) fn kept_ends(&self, now: Instant, current: Option<&B>) -> Vec<Position> {
        let mut ends = Vec::new();
        for buffer in self.publications.iter().flat_map(|known| &known.buffer).chain(current) {
            if let Some((_, end)) = buffer.with(|track| track.kept_range(now)) {
                ends.push(Position::new(buffer.epoch(), end));
            }
        }
        ends
    }

    /// Evicts from the earlier publications, so that all rings of the track together take no more than one ring may. That
    /// is `share` bytes, and `extra` more for those that are still kept. A ring that is being read stays as it is.
    pub(crate) fn trim(&mut self, now: Instant, current: Option<&B>, share: usize, extra: usize) {
        let size = |track: &mut Track| (track.ring().memory(), track.ring().payload_bytes());
        let (current_memory, mut newer_bytes) = current.map(|buffer| buffer.with(size)).unwrap_or_default();
        self.memory = 0;
        for past in self.publications.iter_mut().rev() {
            let Some(buffer) = &past.buffer else { continue };
            let used = current_memory + self.memory;
            let stays = buffer.with(|track| {
                past.extent = past.extent.merge(track.extent());
                let room = if track.is_still_kept(now, newer_bytes) { share.saturating_add(extra) } else { share };
                track.readers(ReaderKind::Local) > 0 || track.trim(now, room.saturating_sub(used), newer_bytes)
            });
            if stays {
                let (memory, bytes) = buffer.with(size);
                self.memory += memory + EMPTY_RING_BYTES;
                newer_bytes += bytes;
            } else {
                past.buffer = None;
            }
        }
    }

    /// The answer to a member that asks for this node's holdings. The newest publications come first.
    pub(crate) fn holdings(&self, now: Instant, current: Option<&B>) -> Holdings {
        let mut all: Vec<Held> = Vec::new();
        for known in self.publications.iter().rev() {
            let buffer = current.filter(|buffer| buffer.epoch() == known.epoch).or(known.buffer.as_ref());
            let mut held = match buffer {
                Some(buffer) => buffer.with(|track| track.held(now, known.epoch)),
                None => Held::without_objects(known.epoch, known.extent, Mode::default(), None),
            };
            held.extent = held.extent.merge(known.extent);
            held.age_ms = known.began.map_or(u64::MAX, |began| crate::age_ms(now, began));
            all.push(held);
        }
        let mut room = PAIRS_MAX;
        for held in &mut all {
            held.spans.truncate(room);
            held.ages_ms.truncate(room - held.spans.len());
            room -= held.spans.len() + held.ages_ms.len();
        }
        Holdings(all)
    }

    // --- Durable subscribers -----------------------------------------------------------------

    /// Records what a durable subscriber waits for. Returns whether other members must now be asked.
    pub(super) fn set_wait(&mut self, subscriber: SubscriberId, wait: Option<(Need, Position)>) -> bool {
        let before = std::mem::replace(&mut self.waiters.entry(subscriber).or_default().wait, wait);
        before != wait && wait.is_some_and(|(need, _)| need > Need::Newer)
    }

    pub(crate) fn position(&self, subscriber: SubscriberId) -> Option<Position> {
        self.waiters.get(&subscriber)?.position
    }

    pub(super) fn set_position(&mut self, subscriber: SubscriberId, position: Position, skips_store: bool) {
        let waiter = self.waiters.entry(subscriber).or_default();
        (waiter.position, waiter.skips_store) = (Some(position), skips_store);
    }

    /// The holes at which subscribers wait that accept objects from the publisher's store.
    pub(crate) fn holes_for_store(&self) -> impl Iterator<Item = Position> {
        let waits = self.waiters.values().filter(|waiter| !waiter.skips_store).filter_map(|waiter| waiter.wait);
        waits.filter(|(need, _)| *need == Need::Hole).map(|(_, at)| at)
    }

    /// For each durable subscriber that has no reader in the publication `current`, because it is in an earlier one or at a hole:
    /// the objects that it has yet to read before `current`, and its next id in `current`.
    pub(crate) fn backlogs(&self, current: u64) -> Vec<(u64, u64)> {
        let Some(end) = self.index_of(current) else { return Vec::new() };
        let mut backlogs = Vec::new();
        for waiter in self.waiters.values() {
            let Some(position) = waiter.position else { continue };
            let is_searching = waiter.wait.is_some_and(|(need, _)| need > Need::Newer);
            match self.index_of(position.epoch) {
                Some(index) if index < end => {
                    let mut unread = self.publications[index].extent.next.saturating_sub(position.id);
                    for later in &self.publications[index + 1..end] {
                        unread = unread.saturating_add(later.extent.next);
                    }
                    backlogs.push((unread, 0));
                }
                Some(index) if index == end && is_searching => backlogs.push((0, position.id)),
                None if is_searching => backlogs.push((0, 0)),
                _ => {}
            }
        }
        backlogs
    }

    /// Whether other members were searched, for this subscriber, for the objects of a publication up to `position`.
    pub(super) fn is_searched(&self, subscriber: SubscriberId, position: Position) -> bool {
        let searched = self.waiters.get(&subscriber).and_then(|waiter| waiter.searched);
        searched.is_some_and(|searched| searched.epoch == position.epoch && searched.id >= position.id)
    }

    /// Whether other members were asked what follows at `position`, while this subscriber waited there.
    pub(super) fn is_answered(&self, subscriber: SubscriberId, position: Position) -> bool {
        self.waiters.get(&subscriber).is_some_and(|waiter| waiter.answered == Some(position))
    }

    /// The next id at the origin of the publication at `position`, if the origin was asked at `since` or later.
    pub(super) fn origin_next(&self, subscriber: SubscriberId, position: Position, since: Instant) -> Option<u64> {
        let waiter = self.waiters.get(&subscriber)?;
        let (asked, next) = waiter.origin_next?;
        (waiter.answered == Some(position) && asked >= since).then_some(next)
    }

    /// Whether a durable subscriber waits within a publication, for its next object or its end.
    pub(crate) fn is_object_awaited(&self) -> bool {
        self.waiters.values().any(|waiter| waiter.wait.is_some_and(|(_, at)| at.id().is_some()))
    }

    /// Forgets a durable subscriber's wait and searches.
    pub(crate) fn remove_waiter(&mut self, subscriber: SubscriberId) {
        self.waiters.remove(&subscriber);
    }

    /// The distinct waits of the durable subscribers, the earliest position first.
    pub(crate) fn waits(&self) -> Vec<(Need, Position)> {
        let mut waits: Vec<_> = self.waiters.values().filter_map(|waiter| waiter.wait).collect();
        sort::by_key(&mut waits, |(need, at)| (self.index_of(at.epoch), *at, *need));
        waits.dedup();
        waits
    }

    /// Ends the `wait` of every durable subscriber that has it. The search has covered that publication's objects below
    /// `searched_to`.
    pub(crate) fn answer(&mut self, wait: (Need, Position), searched_to: u64, origin_next: Option<(Instant, u64)>) {
        let (need, at) = wait;
        for waiter in self.waiters.values_mut().filter(|waiter| waiter.wait == Some(wait)) {
            if need == Need::Hole {
                waiter.searched = Some(Position::new(at.epoch, searched_to));
            }
            if need > Need::Newer {
                waiter.answered = Some(at);
                waiter.origin_next = origin_next;
            }
        }
    }
}
