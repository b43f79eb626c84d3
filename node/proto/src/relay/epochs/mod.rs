//! The successive publications of a track at one node: which one is stored, where the stream from the parent (the *pull*)
//! starts, and which ones local subscribers have yet to read.
//!
//! An *epoch* is the number of a publication, which grows when the publisher restarts. Each has its own ring buffer of recent
//! objects. A *durable subscriber* keeps reading from one publication to the next.
//!
//! A subscriber that joined before a publication began gets the whole publication, with a gap if the beginning was evicted.
//! A later subscriber chooses its start. If the publication has already ended, that subscriber waits for the next one,
//! unless it asks for the stored objects.

pub(super) mod shared;
#[cfg(test)]
pub(super) mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::Label;

use super::{
    Mode, Start, Track,
    history::{Archive, Digest, Position, SubscriberReport},
    memory::RINGS_BYTES_MAX,
    ring::RingConfig,
    track::ReaderId,
};

/// Maximum number of epochs queued for a slow subscriber. Each keeps its ring in memory.
const QUEUED_EPOCHS_MAX: usize = 4;

/// A publication younger than this is pulled from its beginning, and its objects are kept for nodes that are still joining. So
/// a node that finds its parent late still gets the first object.
pub const YOUNG: Duration = Duration::from_secs(5);
/// Maximum time that the origin of a reliable track waits for a node without a parent: an orphan, which has lost its parent, or
/// a subscriber that has not joined yet.
pub(crate) const ORPHAN_WAIT_MAX: Duration = Duration::from_secs(10);

/// A shared handle to the ring buffer and readers (the [`Track`]) of one epoch of a track.
pub trait Buffer: Clone {
    /// The epoch.
    fn epoch(&self) -> u64;
    /// Calls `act` with the epoch's track.
    fn with<T>(&self, act: impl FnOnce(&mut Track) -> T) -> T;
    /// Adds a local reader.
    fn open(&self, now: Instant, start: Start) -> ReaderId;
    /// Removes a local reader, which may advance the acknowledgement.
    fn close(&self, now: Instant, reader: ReaderId);
    /// Records that a local reader has consumed the objects below `id`, which may advance the acknowledgement.
    fn ack(&self, now: Instant, reader: ReaderId, id: u64) {
        self.with(|track| track.ack(now, reader, id));
    }
}

/// The facts about a publication that are known before its first object arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Publication {
    /// The epoch.
    pub epoch: u64,
    /// The publication's age.
    pub age: Duration,
    /// Whether it has ended already.
    pub ended: bool,
}

/// The first objects for readers that join a running publication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Late {
    /// The default first object; see [`Start::Latest`].
    pub latest: u64,
    /// The first object for readers that want the newest one at once; see [`Start::Newest`].
    pub newest: u64,
}

/// The id of a local subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriberId(u64);

/// A local subscriber.
#[derive(Debug)]
struct LocalSubscriber<B> {
    wants: Start,
    joined: Instant,
    /// The epochs that the subscriber has yet to read, the current one first.
    buffers: VecDeque<(B, ReaderId)>,
    /// The number of epochs that the subscriber did not read to their end.
    cut_short: u64,
    /// Whether the subscriber is a durable subscriber with a position. It opens its own readers. `buffers` then only holds the
    /// beginnings of new publications for it.
    has_position: bool,
    /// Whether its readers are [passive](Track::set_passive).
    is_passive: bool,
}

impl<B: Buffer> LocalSubscriber<B> {
    fn open(&self, now: Instant, buffer: &B, start: Start) -> ReaderId {
        let reader = buffer.open(now, start);
        if self.is_passive {
            buffer.with(|track| track.set_passive(reader));
        }
        reader
    }
}

/// A named local subscriber.
#[derive(Debug)]
struct Named {
    name: Label,
    /// How far it has written, if it reports that.
    written: Option<Position>,
    digest: Option<Digest>,
}

/// The epochs of a track at one node.
#[derive(Debug)]
pub struct Epochs<B> {
    buffer: Option<B>,
    /// The number of times that `buffer` was set. An epoch that becomes the current one gets a new ring.
    pub(crate) generation: u64,
    /// The publication that the tree follows, and when its age was reported. No other epoch gets a ring.
    following: Option<(Publication, Instant)>,
    /// Whether a young publication is pulled from its beginning only for local subscribers, and not for future children.
    skips_beginning: bool,
    /// Whether durable subscribers can fetch from other members the objects that the next pull does not deliver.
    may_fetch: bool,
    pub(crate) archive: Archive<B>,
    /// The memory for the track's rings: the ordinary share, and the extra for *kept* publications, those with a retention.
    room: (usize, usize),
    subscribers: BTreeMap<SubscriberId, LocalSubscriber<B>>,
    names: BTreeMap<SubscriberId, Named>,
    next_subscriber: u64,
}

impl<B> Default for Epochs<B> {
    fn default() -> Self {
        Self {
            buffer: None,
            generation: 0,
            following: None,
            skips_beginning: false,
            may_fetch: false,
            archive: Archive::default(),
            room: (RingConfig::default().bytes_max, RINGS_BYTES_MAX),
            subscribers: BTreeMap::new(),
            names: BTreeMap::new(),
            next_subscriber: 0,
        }
    }
}

impl<B: Buffer> Epochs<B> {
    /// The shared state of the current epoch.
    #[must_use]
    pub const fn buffer(&self) -> Option<&B> {
        self.buffer.as_ref()
    }

    /// The number of local subscribers.
    #[must_use]
    pub fn subscribers(&self) -> usize {
        self.subscribers.len()
    }

    // --- Epochs ------------------------------------------------------------------------------

    /// Records the publication that the tree now follows. The epoch may decrease if the previous epoch's origin is gone.
    pub const fn follow(&mut self, now: Instant, publication: Publication) {
        self.following = Some((publication, now));
    }

    /// Sets whether the next pull [may skip the beginning](crate::mesh::Mesh::may_skip_beginning) of a young publication.
    pub const fn set_skips_beginning(&mut self, skips: bool) {
        self.skips_beginning = skips;
    }

    /// The age of the followed publication, if there is one.
    #[must_use]
    pub fn age(&self, now: Instant) -> Option<Duration> {
        let (publication, at) = self.following?;
        Some(publication.age.saturating_add(now.saturating_duration_since(at)))
    }

    /// Whether the followed publication began less than [`YOUNG`] ago.
    #[must_use]
    pub fn is_young(&self, now: Instant) -> bool {
        self.age(now).is_some_and(|age| age < YOUNG)
    }

    /// Whether the subscriber joined before the followed publication began.
    fn joined_before_start(&self, local: &LocalSubscriber<B>) -> bool {
        let Some((publication, at)) = self.following else { return false };
        at.checked_duration_since(local.joined).is_some_and(|waited| waited >= publication.age)
    }

    /// A subscriber's start in the followed publication; `None` if it waits for the next one.
    fn start_in(&self, local: &LocalSubscriber<B>, begin: Late, mode: Mode) -> Option<Start> {
        let ended = self.following.is_some_and(|(publication, _)| publication.ended);
        let seen_another = !local.buffers.is_empty();
        let start = match local.wants {
            _ if local.has_position => self.joined_before_start(local).then_some(Start::Id(0))?,
            Start::Id(id) if !seen_another => Start::Id(id),
            // Start at 0 even if no node still has the first objects. Missing objects are reported as a gap.
            _ if self.joined_before_start(local) => Start::Id(0),
            Start::Latest if !seen_another && ended => return None,
            Start::Latest if !seen_another => Start::Late(begin.latest),
            Start::Newest if !seen_another => Start::Late(begin.newest),
            _ => Start::Oldest,
        };
        Some(from_zero_if_finite(start, mode, ended))
    }

    /// Where a pull of `epoch` starts. If this node already stores the epoch, the pull continues after the stored objects.
    /// Otherwise it starts early enough for all local subscribers and for children. A node that only relays requests everything
    /// that the parent holds, since its children may be orphans.
    #[must_use]
    pub fn start_of(&self, now: Instant, epoch: u64) -> Start {
        if let Some(buffer) = self.buffer.as_ref().filter(|buffer| buffer.epoch() == epoch) {
            // Request a partly received object again; its duplicate chunks are dropped. On a signed track, also request the
            // data whose signature has not arrived, because a parent's signatures are verified against the chunks that the same
            // parent sent.
            return buffer.with(|track| Start::Id(track.ring().verified().id));
        }
        let young = self.is_young(now) && !self.skips_beginning;
        let wanted = self.subscribers.values().map(|local| match local.wants {
            // A subscriber that has read an earlier epoch gets the next epoch from its beginning.
            _ if young || !local.buffers.is_empty() => Start::Oldest,
            _ if local.has_position && (!self.may_fetch || self.joined_before_start(local)) => Start::Oldest,
            _ if local.has_position => Start::Stable,
            Start::Latest | Start::Newest if self.joined_before_start(local) => Start::Oldest,
            Start::Latest => Start::Stable,
            // Do not start at the requested id: it may be in the future, and other readers would have to wait for it.
            Start::Id(_) => Start::Oldest,
            wants => wants,
        });
        wanted.reduce(earlier).unwrap_or(Start::Oldest)
    }

    /// The id after the last object of the stored header of `epoch`; 0 if there is no header. The id is sent to a parent.
    #[must_use]
    pub fn known_header(&self, epoch: u64) -> u64 {
        let buffer = self.buffer.as_ref().filter(|buffer| buffer.epoch() == epoch);
        buffer.map_or(0, |buffer| buffer.with(|track| track.marks().known_header()))
    }

    /// Returns the buffer of `epoch`, and creates it with `buffer` if needed; see [`Epochs::begin`]. Returns `None` if the tree
    /// now follows another epoch. The calling pull is then about to be stopped.
    pub fn buffer_of(&mut self, now: Instant, epoch: u64, late: Late, buffer: impl FnOnce() -> B) -> Option<&B> {
        if self.following.is_none_or(|(publication, _)| publication.epoch != epoch) {
            return None;
        }
        if self.buffer.as_ref().is_none_or(|buffer| buffer.epoch() != epoch) {
            self.set_current_buffer(now, buffer(), late);
        }
        self.buffer.as_ref()
    }

    /// Begins an epoch that this node publishes. Readers for the local subscribers are opened at once, so that they miss
    /// nothing.
    pub fn begin(&mut self, now: Instant, buffer: B) {
        self.follow(now, Publication { epoch: buffer.epoch(), age: Duration::ZERO, ended: false });
        self.set_current_buffer(now, buffer, Late::default());
    }

    /// Continues an epoch that this node has published before its restart, and that began `age` ago.
    pub fn resume(&mut self, now: Instant, buffer: B, age: Duration) {
        let next = buffer.with(|track| track.newest());
        self.follow(now, Publication { epoch: buffer.epoch(), age, ended: false });
        self.set_current_buffer(now, buffer, Late { latest: next, newest: next.saturating_sub(1) });
    }

    /// Makes `buffer` the current epoch, and opens readers on it for the local subscribers.
    fn set_current_buffer(&mut self, now: Instant, buffer: B, late: Late) {
        let mode = buffer.with(|track| track.mode());
        let starts = self.subscribers.iter().filter_map(|(id, local)| Some((*id, self.start_in(local, late, mode)?)));
        for (id, start) in starts.collect::<Vec<_>>() {
            let Some(local) = self.subscribers.get_mut(&id) else { continue };
            // If the queue of epochs is full, evict the second entry: the first is being read.
            if local.buffers.len() == QUEUED_EPOCHS_MAX
                && let Some((skipped, reader)) = local.buffers.remove(1)
            {
                skipped.close(now, reader);
                local.cut_short += 1;
            }
            local.buffers.push_back((buffer.clone(), local.open(now, &buffer, start)));
        }
        let began = now.checked_sub(self.age(now).unwrap_or_default());
        let has_ended = self.following.is_some_and(|(publication, _)| publication.ended);
        self.archive.set_current(buffer.epoch(), began, has_ended);
        self.generation += 1;
        if let Some(former) = self.buffer.replace(buffer) {
            self.archive.store(former);
        }
        self.set_room(now, self.room.0, self.room.1);
    }

    // --- History -----------------------------------------------------------------------------

    /// Sets whether members will serve the objects that durable subscribers lack. If not, the next pull asks for all that the
    /// parent has.
    pub const fn set_may_fetch(&mut self, may_fetch: bool) {
        self.may_fetch = may_fetch;
    }

    /// The ring of the current or of an earlier publication.
    #[must_use]
    pub fn stored(&self, epoch: u64) -> Option<&B> {
        match &self.buffer {
            Some(buffer) if buffer.epoch() == epoch => Some(buffer),
            _ => self.archive.buffer(epoch),
        }
    }

    /// The position in an earlier publication from which the publication `epoch` repeats it, if it does.
    #[must_use]
    pub fn repeats(&self, epoch: u64) -> Option<Position> {
        // A ring learns its retention only after its first objects, but a durable subscriber has asked the members before it
        // starts on that ring.
        self.archive.repeats(epoch).or_else(|| self.stored(epoch)?.with(|track| track.keep())?.repeats())
    }

    /// Whether other nodes have reported a publication that has begun after the current one, and has a greater epoch.
    #[must_use]
    pub fn has_successor(&self) -> bool {
        self.buffer
            .as_ref()
            .is_some_and(|buffer| self.archive.after(buffer.epoch()).any(|later| later > buffer.epoch()))
    }

    /// Whether a durable subscriber waits within a publication, even if this node has nothing of it.
    #[must_use]
    pub fn is_object_awaited(&self) -> bool {
        self.archive.is_object_awaited()
    }

    /// Whether a durable subscriber waits for objects that only an unreachable node may have.
    #[must_use]
    pub const fn awaits_holder(&self) -> bool {
        self.archive.awaits_holder
    }

    /// Stores the ring of a publication that had ended before this node took part in the track again.
    pub fn remember(&mut self, buffer: B) {
        if self.stored(buffer.epoch()).is_none() {
            self.archive.store(buffer);
        }
    }

    /// The memory of the track's rings, and whether any of them is of a kept publication.
    #[must_use]
    pub fn memory(&self) -> (usize, bool) {
        let current =
            self.buffer.as_ref().map(|buffer| buffer.with(|track| (track.ring().memory(), track.keep().is_some())));
        let (memory, is_kept) = current.unwrap_or_default();
        (memory + self.archive.memory(), is_kept || self.archive.keeps_any())
    }

    /// Limits all rings of the track together to `share` bytes, and to `extra` more for kept publications. Earlier publications
    /// are evicted first.
    pub fn set_room(&mut self, now: Instant, share: usize, extra: usize) {
        self.room = (share, extra);
        if let Some(buffer) = &self.buffer {
            buffer.with(|track| track.set_room(share.saturating_add(extra), 0));
        }
        self.archive.trim(now, self.buffer.as_ref(), share, extra);
    }

    /// Protects the objects from `position` on in their ring, for a durable subscriber that is about to read them.
    pub(crate) fn set_wanted(&mut self, position: Option<Position>) {
        let before = std::mem::replace(&mut self.archive.wanted, position);
        for (position, id) in [(before, None), (position, position.and_then(|position| position.id()))] {
            if let Some(buffer) = position.and_then(|position| self.stored(position.epoch())) {
                buffer.with(|track| track.set_wanted(id));
            }
        }
    }

    // --- Local subscribers -------------------------------------------------------------------

    /// Adds a local subscriber. It skips an ended publication that is older than `latest`, the newest epoch known to this node.
    /// Otherwise it would end with that publication, and mistake outdated objects for the track's newest.
    pub fn join(&mut self, now: Instant, wants: Start, latest: Option<u64>) -> SubscriberId {
        let late = |buffer: &B| {
            let (mode, ended) = buffer.with(|track| (track.mode(), track.end().is_some()));
            (wants != Start::Latest || !ended).then(|| from_zero_if_finite(wants, mode, ended))
        };
        let buffers =
            self.buffer.iter().filter_map(|buffer| Some((buffer.clone(), buffer.open(now, late(buffer)?)))).collect();
        let local = self.add_subscriber(now, wants, buffers);
        if let Some(buffer) = &self.buffer
            && Some(buffer.epoch()) < latest
            && buffer.with(|track| track.end().is_some())
        {
            self.leave(now, local);
        }
        local
    }

    /// Adds a durable subscriber that has a position.
    pub(crate) fn join_at_position(&mut self, now: Instant) -> SubscriberId {
        let local = self.add_subscriber(now, Start::Latest, VecDeque::new());
        self.set_has_position(local);
        local
    }

    fn add_subscriber(&mut self, joined: Instant, wants: Start, buffers: VecDeque<(B, ReaderId)>) -> SubscriberId {
        let local = LocalSubscriber { wants, joined, buffers, cut_short: 0, has_position: false, is_passive: false };
        let id = SubscriberId(self.next_subscriber);
        self.next_subscriber += 1;
        self.subscribers.insert(id, local);
        id
    }

    /// Makes a local subscriber's readers [passive](Track::set_passive), now and in later publications.
    pub fn set_passive(&mut self, id: SubscriberId) {
        let Some(local) = self.subscribers.get_mut(&id) else { return };
        local.is_passive = true;
        for (buffer, reader) in &local.buffers {
            buffer.with(|track| track.set_passive(*reader));
        }
    }

    /// Opens a reader for a durable subscriber.
    pub(crate) fn open_for(&self, now: Instant, id: SubscriberId, buffer: &B, start: Start) -> ReaderId {
        match self.subscribers.get(&id) {
            Some(local) => local.open(now, buffer, start),
            None => buffer.open(now, start),
        }
    }

    /// Records that a durable subscriber has found its first position.
    pub(crate) fn set_has_position(&mut self, id: SubscriberId) {
        if let Some(local) = self.subscribers.get_mut(&id) {
            local.has_position = true;
        }
    }

    /// Gives a durable subscriber a name, under which the origin remembers it.
    pub fn set_name(&mut self, id: SubscriberId, name: Label) {
        self.names.insert(id, Named { name, written: None, digest: None });
    }

    /// Sets the position up to which a named subscriber has written its output. That is reported to the origin instead of its
    /// read position.
    pub fn set_written(&mut self, id: SubscriberId, position: Position) {
        if let Some(named) = self.names.get_mut(&id) {
            named.written = Some(position);
        }
    }

    /// Sets the digest of what a named subscriber was given, which is reported with its position.
    pub fn set_digest(&mut self, id: SubscriberId, digest: Digest) {
        if let Some(named) = self.names.get_mut(&id) {
            named.digest = Some(digest);
        }
    }

    /// The report of each named subscriber. Of several with one name, the one that is furthest behind counts.
    pub(crate) fn named_reports(&self) -> BTreeMap<Label, SubscriberReport> {
        let mut reports = BTreeMap::<Label, SubscriberReport>::new();
        for (id, Named { name, written, digest }) in &self.names {
            if let Some(position) = written.or(self.archive.position(*id))
                && reports.get(name).is_none_or(|other| position < other.position)
            {
                reports.insert(name.clone(), SubscriberReport { name: name.clone(), position, digest: *digest });
            }
        }
        reports
    }

    /// Transfers ownership of a durable subscriber's first reader to the caller.
    pub(crate) fn take_reader(&mut self, id: SubscriberId) -> Option<(B, ReaderId)> {
        self.subscribers.get_mut(&id)?.buffers.pop_front()
    }

    /// Whether a reader waits for a durable subscriber at the beginning of `epoch`.
    pub(crate) fn has_reader(&self, id: SubscriberId, epoch: u64) -> bool {
        self.subscribers.get(&id).is_some_and(|local| local.buffers.iter().any(|(buffer, _)| buffer.epoch() == epoch))
    }

    /// Closes the readers that wait for a durable subscriber, up to that of `epoch`.
    pub(crate) fn close_readers_up_to(&mut self, now: Instant, id: SubscriberId, epoch: u64) {
        while self.has_reader(id, epoch)
            && let Some((buffer, reader)) = self.take_reader(id)
        {
            buffer.close(now, reader);
        }
    }

    /// Removes a local subscriber.
    pub fn part(&mut self, now: Instant, id: SubscriberId) {
        self.archive.remove_waiter(id);
        self.names.remove(&id);
        for (buffer, reader) in self.subscribers.remove(&id).into_iter().flat_map(|local| local.buffers) {
            buffer.close(now, reader);
        }
    }

    /// The epoch and the reader that a local subscriber uses now.
    #[must_use]
    pub fn current(&self, id: SubscriberId) -> Option<&(B, ReaderId)> {
        self.subscribers.get(&id)?.buffers.front()
    }

    /// Whether a newer epoch waits for a local subscriber.
    #[must_use]
    pub fn has_newer(&self, id: SubscriberId) -> bool {
        self.subscribers.get(&id).is_some_and(|local| local.buffers.len() > 1)
    }

    /// The epoch that a local subscriber would read after its current one.
    #[must_use]
    pub fn newer(&self, id: SubscriberId) -> Option<&B> {
        self.subscribers.get(&id)?.buffers.get(1).map(|(buffer, _)| buffer)
    }

    /// Closes a local subscriber's current epoch, so that it moves on to the next.
    pub fn leave(&mut self, now: Instant, id: SubscriberId) {
        if let Some(local) = self.subscribers.get_mut(&id)
            && let Some((buffer, reader)) = local.buffers.pop_front()
        {
            local.cut_short += u64::from(buffer.with(|track| track.is_cut_short()));
            buffer.close(now, reader);
        }
    }

    /// The number of epochs that a local subscriber skipped or left before their end. In each of these epochs it missed at
    /// least one object; the exact number is unknown.
    #[must_use]
    pub fn cut_short(&self, id: SubscriberId) -> u64 {
        self.subscribers.get(&id).map_or(0, |local| local.cut_short)
    }
}

/// Turns `Start::Oldest` into object 0 for a reliable or ended track, so that evicted objects are reported as a gap. On a
/// running live track, `Oldest` only asks for whatever is still stored.
const fn from_zero_if_finite(start: Start, mode: Mode, ended: bool) -> Start {
    match (start, mode, ended) {
        (Start::Oldest, Mode::Reliable, _) | (Start::Oldest, _, true) => Start::Id(0),
        _ => start,
    }
}

const fn earlier(a: Start, b: Start) -> Start {
    match (a, b) {
        (Start::Oldest, _) | (_, Start::Oldest) => Start::Oldest,
        (Start::Id(a), Start::Id(b)) => Start::Id(if a < b { a } else { b }),
        (Start::Id(id), _) | (_, Start::Id(id)) => Start::Id(id),
        (other, _) => other,
    }
}
