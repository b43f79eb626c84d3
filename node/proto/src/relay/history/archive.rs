//! What a node remembers of a track besides its current ring: earlier publications, and where its followers wait.

use std::{collections::BTreeMap, time::Instant};

use super::{
    Extent, Held, Holdings, Position,
    holdings::{PAIRS_MAX, PUBLICATIONS_MAX},
};
use crate::relay::{
    Mode, Track,
    epochs::{Line, PlaceId},
    track::ReaderKind,
};

/// The memory that an empty ring and its state take, roughly.
const LINE_BYTES: usize = 2 * 1024;

/// The reason why a follower waits, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// The follower has read everything that this node knows of.
    Newer,
    /// A later publication is known. Other members may know of objects or publications before it.
    Successor,
    /// Objects exist that this node lacks.
    Hole,
}

/// A follower's wait, and the answer to its earlier waits.
#[derive(Debug, Default)]
struct Waiter {
    wait: Option<(Need, Position)>,
    /// No member in reach holds an object before this position that this node lacks.
    searched: Option<Position>,
}

/// A publication other than the current one, or what other members say of the current one.
#[derive(Debug)]
struct Past<L> {
    extent: Extent,
    /// The ring, as long as the node keeps any of its objects.
    line: Option<L>,
}

/// The earlier publications of a track at one node.
#[derive(Debug)]
pub(crate) struct Archive<L> {
    publications: BTreeMap<u64, Past<L>>,
    waiters: BTreeMap<PlaceId, Waiter>,
    /// The position from which a ring is protected for a waiting follower.
    pub(crate) wanted: Option<Position>,
    /// The memory of the rings in `publications`, as of the last [`Archive::trim`].
    memory: usize,
}

impl<L> Default for Archive<L> {
    fn default() -> Self {
        Self { publications: BTreeMap::new(), waiters: BTreeMap::new(), wanted: None, memory: 0 }
    }
}

impl<L: Line> Archive<L> {
    // --- Publications ------------------------------------------------------------------------

    /// Records that the publication `epoch` has at least this `extent`.
    pub(crate) fn learn(&mut self, epoch: u64, extent: Extent) {
        let past = self.publications.entry(epoch).or_insert(Past { extent, line: None });
        past.extent = past.extent.merge(extent);
        if self.publications.len() > PUBLICATIONS_MAX {
            self.publications.pop_first();
        }
    }

    /// Stores the ring of a publication that is not the current one.
    pub(crate) fn store(&mut self, line: L) {
        self.learn(line.epoch(), line.with(|track| track.extent()));
        if let Some(past) = self.publications.get_mut(&line.epoch()) {
            past.line = Some(line);
        }
    }

    /// Forgets a publication that becomes the current one. Its tree knows more than the members that told of it.
    pub(crate) fn forget(&mut self, epoch: u64) {
        self.publications.remove(&epoch);
    }

    pub(crate) fn line(&self, epoch: u64) -> Option<&L> {
        self.publications.get(&epoch)?.line.as_ref()
    }

    /// The extent of a publication, by this node's ring of it and by what other members have told.
    pub(crate) fn extent(&self, epoch: u64, line: Option<&L>) -> Extent {
        let own = line.map(|line| line.with(|track| track.extent())).unwrap_or_default();
        match self.publications.get(&epoch) {
            Some(past) => own.merge(past.extent),
            None => own,
        }
    }

    /// The first remembered publication after `epoch`.
    pub(crate) fn after(&self, epoch: u64) -> Option<u64> {
        self.publications.range(epoch.checked_add(1)?..).next().map(|(epoch, _)| *epoch)
    }

    pub(crate) fn newest(&self) -> Option<u64> {
        self.publications.last_key_value().map(|(epoch, _)| *epoch)
    }

    /// The memory of the earlier publications' rings.
    pub(crate) const fn memory(&self) -> usize {
        self.memory
    }

    /// Whether any earlier publication has a [`Keep`](super::Keep) and a ring.
    pub(crate) fn keeps_any(&self) -> bool {
        self.publications.values().flat_map(|past| &past.line).any(|line| line.with(|track| track.keep().is_some()))
    }

    /// Evicts from the earlier publications, so that all rings of the track together take no more than one ring may. That
    /// is `share` bytes, and `extra` more for kept publications. A ring that is being read stays as it is.
    pub(crate) fn trim(&mut self, now: Instant, current: Option<&L>, share: usize, extra: usize) {
        let size = |track: &mut Track| (track.ring().memory(), track.ring().payload_bytes());
        let (current_memory, mut newer_bytes) = current.map(|line| line.with(size)).unwrap_or_default();
        self.memory = 0;
        for past in self.publications.values_mut().rev() {
            let Some(line) = &past.line else { continue };
            let used = current_memory + self.memory;
            let stays = line.with(|track| {
                past.extent = past.extent.merge(track.extent());
                let room = if track.keep().is_some() { share.saturating_add(extra) } else { share };
                track.readers(ReaderKind::Local) > 0 || track.trim(now, room.saturating_sub(used), newer_bytes)
            });
            if stays {
                let (memory, bytes) = line.with(size);
                self.memory += memory + LINE_BYTES;
                newer_bytes += bytes;
            } else {
                past.line = None;
            }
        }
    }

    /// The answer to a member that asks for this node's holdings. The newest publications come first.
    pub(crate) fn holdings(&self, now: Instant, current: Option<&L>) -> Holdings {
        let mut all: Vec<Held> = Vec::new();
        all.extend(current.map(|line| line.with(|track| track.held(now, line.epoch()))));
        for (epoch, past) in self.publications.iter().rev() {
            if current.is_some_and(|line| line.epoch() == *epoch) {
                continue;
            }
            let mut held = match &past.line {
                Some(line) => line.with(|track| track.held(now, *epoch)),
                None => Held {
                    epoch: *epoch,
                    extent: past.extent,
                    mode: Mode::default(),
                    keep: None,
                    spans: Vec::new(),
                    ages_ms: Vec::new(),
                },
            };
            held.extent = held.extent.merge(past.extent);
            all.push(held);
        }
        all.truncate(PUBLICATIONS_MAX);
        let mut room = PAIRS_MAX;
        for held in &mut all {
            held.spans.truncate(room);
            held.ages_ms.truncate(room - held.spans.len());
            room -= held.spans.len() + held.ages_ms.len();
        }
        Holdings(all)
    }

    // --- Followers ---------------------------------------------------------------------------

    /// Records what a follower waits for. Returns whether other members must now be asked.
    pub(super) fn set_wait(&mut self, place: PlaceId, wait: Option<(Need, Position)>) -> bool {
        let before = std::mem::replace(&mut self.waiters.entry(place).or_default().wait, wait);
        before != wait && wait.is_some_and(|(need, _)| need > Need::Newer)
    }

    /// Whether other members were searched, for this follower, for everything before `position`.
    pub(super) fn is_searched(&self, place: PlaceId, position: Position) -> bool {
        self.waiters.get(&place).is_some_and(|waiter| waiter.searched >= Some(position))
    }

    /// Forgets a follower's wait and searches.
    pub(crate) fn remove_waiter(&mut self, place: PlaceId) {
        self.waiters.remove(&place);
    }

    /// The strongest need among the waiting followers, and the earliest position at which one waits.
    pub(crate) fn wait(&self) -> Option<(Need, Position)> {
        let waits = self.waiters.values().filter_map(|waiter| waiter.wait);
        waits.reduce(|(need, at), (other_need, other_at)| (need.max(other_need), at.min(other_at)))
    }

    /// Tells the waiting followers that everything before `position` was searched for.
    pub(crate) fn set_searched(&mut self, position: Position) {
        for waiter in self.waiters.values_mut().filter(|waiter| waiter.wait.is_some()) {
            waiter.searched = Some(position);
        }
    }
}
