//! The readers of a track (children and local subscribers): their positions in its ring buffer, and how slow ones are handled.
//!
//! A reader has a *claim* if the publisher of a reliable track waits for it. An object is *stable* once all subscribers have
//! consumed it. A *start point* is an object at which a viewer can begin, such as a key frame.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use self::{catch_up::CatchUp, pace::Pace};
use super::{Integrity, Mode, StartPoint, Track, backlog::Backlog};
use crate::relay::{
    frame::{Chunk, Frame},
    marks::Marks,
    ring::{Cursor, Position, Ring, Shift},
};

pub(super) mod catch_up;
mod claims;
mod pace;
pub(super) mod progress;

/// Deferred (low-priority) children are paused while any other child lags behind the newest object by more than this.
const DEFER_LAG: Duration = Duration::from_millis(100);

/// Where a reader starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// At the newest start point, or at the next object if the track has none.
    Latest,
    /// At the newest start point, or at the newest object if the track has none.
    Newest,
    /// At the oldest stored object.
    Oldest,
    /// At the first object that is not stable; a relay needs these objects to adopt the children of a failed relay.
    Stable,
    /// At this object.
    Id(u64),
    /// At this object, preceded by the track's header if it has one.
    Late(u64),
}

/// The id of a reader of a track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReaderId(u64);

/// The owner of a child's claim: a peer, and the instance of its process. A restarted peer knows nothing of its former
/// subtree.
pub type Owner = (PeerId, u64);

/// The kind of a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReaderKind {
    /// A child, which stands for its whole subtree.
    Child,
    /// A subscriber at this node.
    Local,
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Read {
    /// The next frame: a chunk or a gap.
    Frame(Frame),
    /// Nothing more for now.
    Wait,
    /// Nothing follows: the track ended.
    Ended,
    /// The reader held up the track for too long.
    CutOff,
}

#[derive(Debug)]
pub(super) struct Reader {
    pub(super) kind: ReaderKind,
    /// The owner of the claim, if that peer may reconnect.
    owner: Option<Owner>,
    pub(super) cursor: Cursor,
    opened: Instant,
    /// The reader has consumed the objects below this id.
    acked: u64,
    /// The highest acknowledgement received. A child that moves here may acknowledge objects that it got from its former
    /// parent. Those objects count as acknowledged only once the cursor has passed them.
    highest_ack: u64,
    /// Whether the child has a new parent. It gets no more objects from this node, but keeps its claim until it leaves.
    has_moved: bool,
    /// Whether `acked` grew during a read since the last timeout check.
    advanced_in_read: bool,
    /// Time at which `acked` last grew, or the reader had nothing left to consume.
    progress_at: Instant,
    cut_off: bool,
    /// Whether the reader's claim is suspended, because the child has been silent for too long.
    lapsed: bool,
    /// Whether the reader has begun in the retained history of a publication, and has not reached the newest object yet. Until
    /// then it has no claim: the publisher and the other readers do not wait for it.
    is_catching_up: bool,
    /// Whether the reader is a local one that the history would serve for another two windows. Nobody waits for it meanwhile.
    is_exempt: bool,
    /// Whether the reader never has a claim; see [`Track::set_passive`].
    is_passive: bool,
    /// Whether the reader has low priority, and gets only the bandwidth that the other children leave.
    deferred: bool,
    /// The position of a retraction that must still be sent to the reader.
    pub(super) retract: Option<Position>,
    /// Whether the reader must get the track's header before its next object.
    wants_header: bool,
    /// The id of the reader's first object, or of the target of its last skip.
    first_id: u64,
    /// The id after the last header that the reader received.
    header_end: u64,
    /// Chunks to deliver before reading on: the header, and the chunk that follows it.
    queued_chunks: VecDeque<Chunk>,
    /// The object to which the reader must skip.
    skip_to: Option<u64>,
    /// Whether the reader has got only a part of its last object.
    is_in_object: bool,
    backlog: Backlog,
    pace: Pace,
    catch_up: CatchUp,
}

/// The claim of a lost reader.
#[derive(Debug)]
pub(super) struct LostClaim {
    owner: Option<Owner>,
    /// The id below which the lost reader had consumed everything.
    acked: u64,
    since: Instant,
    /// Whether the reader has left gracefully, and so is not about to come back.
    has_left: bool,
}

impl Reader {
    const fn has_claim(&self) -> bool {
        !self.cut_off && !self.lapsed && !self.is_catching_up && !self.is_passive
    }

    /// Whether the reader skips objects although a track of this `mode` would wait for it. That does not count as a loss at the
    /// node.
    pub(super) fn skips_by_choice(&self, mode: Mode) -> bool {
        self.is_passive && mode == Mode::Reliable
    }

    /// Whether the publisher waits for the reader.
    const fn is_waited_for(&self) -> bool {
        self.has_claim() && !self.is_exempt
    }

    /// Whether the reader has moved to another parent, and nothing more is sent to it.
    const fn is_parked(&self) -> bool {
        self.has_moved && self.is_at_boundary()
    }

    /// The id from which this node must still send objects to the reader.
    fn unsent(&self) -> u64 {
        if self.is_parked() { u64::MAX } else { self.cursor.id() }
    }

    /// Raises `acked` to `highest_ack`, as far as no such objects are unsent. Returns whether it grew.
    fn advance_acked(&mut self) -> bool {
        let acked = self.highest_ack.min(self.unsent());
        let grew = acked > self.acked;
        self.acked = self.acked.max(acked);
        grew
    }

    /// Whether the reader has no partial object or group of objects without its signature, so that sending may pause here.
    const fn is_at_boundary(&self) -> bool {
        !self.is_in_object && self.cursor.is_between_groups()
    }

    /// Whether the reader is a lagging child that must acknowledge before it gets more.
    const fn must_ack_first(&self) -> bool {
        self.backlog.is_full() && self.is_at_boundary()
    }

    /// Carries out a pending skip, and returns the gap. On a track without start points, the current object is finished
    /// first. Otherwise a slow link might never deliver a complete object.
    fn skip(&mut self, ring: &Ring, marks: &Marks) -> Option<Frame> {
        let is_verifying = self.cursor.is_verifying();
        let may_skip = self.is_at_boundary() || !marks.is_empty() && !is_verifying;
        let to = self.skip_to.take_if(|_| may_skip).filter(|_| !is_verifying || self.backlog.is_slow())?;
        let (cursor, to) = if is_verifying { ring.group_cursor(to, false) } else { (ring.cursor(to), to) };
        let from = self.cursor.id();
        if to <= from {
            return None;
        }
        if let Some((first, end)) = marks.header_at(to).map(|header| header.ids())
            && self.first_id <= first
            && end <= from
        {
            self.header_end = end;
        }
        (self.cursor, self.first_id, self.wants_header) = (cursor, to, self.kind == ReaderKind::Local);
        Some(Frame::Gap { from, to })
    }

    /// Inserts the header before the reader's first chunk, unless the reader already has that header.
    fn with_header(&mut self, frame: Option<Frame>, marks: &Marks) -> Option<Frame> {
        let Some(Frame::Chunk(chunk)) = frame else {
            return frame;
        };
        self.wants_header = false;
        if let Some(header) = marks.header_at(chunk.id).filter(|header| header.ids().1 != self.header_end) {
            self.header_end = header.ids().1;
            self.queued_chunks.extend(header.chunks().iter().cloned());
        }
        self.queued_chunks.push_back(chunk);
        self.queued_chunks.pop_front().map(Frame::Chunk)
    }
}

impl Track {
    /// Adds a reader. Returns its id and the first object id that it may get.
    pub fn open_reader(&mut self, now: Instant, kind: ReaderKind, start: Start) -> (ReaderId, u64) {
        // Every reader must see the gap at the end of an interrupted track.
        let newest = self.newest() - u64::from(self.is_interrupted());
        let start_point = self.marks.start_for_new_reader(&self.ring);
        let id = match start {
            Start::Latest => start_point.unwrap_or(newest),
            Start::Newest => start_point.unwrap_or_else(|| self.newest_whole()),
            Start::Oldest => self.oldest_start(),
            Start::Stable => match self.mode {
                Mode::Reliable => self.announced_stable().max(self.ring.oldest()).min(newest),
                Mode::Live => newest,
            },
            Start::Id(id) | Start::Late(id) => id,
        };
        let (cursor, id) = match kind {
            ReaderKind::Child => self.ring.group_cursor(id, matches!(start, Start::Id(_))),
            ReaderKind::Local => (self.ring.cursor(id), id),
        };
        let name = ReaderId(self.next_reader);
        self.next_reader += 1;
        // A child's subtree may not have consumed the objects that the child already has. Until its first acknowledgement,
        // assume that it needs everything that is not stable.
        let acked = match (kind, self.mode) {
            (ReaderKind::Child, Mode::Reliable) => id.min(self.stable),
            _ => id,
        };
        let history_end = match self.mode {
            Mode::Reliable => self.announced_stable(),
            Mode::Live => newest,
        };
        let reader = Reader {
            kind,
            owner: None,
            cursor,
            opened: now,
            acked,
            highest_ack: acked,
            has_moved: false,
            advanced_in_read: false,
            progress_at: now,
            cut_off: false,
            lapsed: false,
            is_catching_up: self.keep().is_some() && id < history_end,
            is_exempt: false,
            is_passive: false,
            deferred: false,
            retract: None,
            wants_header: kind == ReaderKind::Local && !matches!(start, Start::Id(_)),
            first_id: id,
            header_end: 0,
            queued_chunks: VecDeque::new(),
            skip_to: None,
            is_in_object: false,
            backlog: Backlog::default(),
            pace: Pace::default(),
            catch_up: CatchUp::default(),
        };
        self.readers.insert(name, reader);
        self.first_child_deadline.take_if(|_| kind == ReaderKind::Child);
        self.update_retention(self.acked());
        (name, id)
    }

    /// The id of a reader's next object.
    pub(crate) fn reader_id(&self, name: ReaderId) -> u64 {
        self.readers.get(&name).map_or(0, |reader| reader.cursor.id())
    }

    /// The first object that the ring must keep for readers that nobody waits for: those that are exempt, catch up, or are
    /// about to.
    pub(super) fn needed_for_catching_up(&self) -> u64 {
        if self.has_store() {
            return self.first_begun();
        }
        let mut needed = self.wanted.unwrap_or(u64::MAX);
        if self.keep().is_some() {
            for reader in self.readers.values().filter(|reader| !reader.cut_off && !reader.is_passive) {
                if reader.is_catching_up || reader.is_exempt {
                    needed = needed.min(reader.cursor.id());
                }
            }
        }
        needed
    }

    /// Keeps every reader at its object after a hole of the ring was filled.
    pub(super) fn shift_cursors(&mut self, shift: Shift) {
        for reader in self.readers.values_mut() {
            reader.cursor.shift(shift);
        }
    }

    /// The start for [`Start::Oldest`]: the oldest start point of a live track whose beginning is evicted, otherwise
    /// the oldest object.
    fn oldest_start(&self) -> u64 {
        let oldest = self.ring.oldest();
        let start = || self.marks.oldest(&self.ring).filter(|_| self.mode == Mode::Live && oldest > 0);
        start().unwrap_or(oldest)
    }

    /// The newest object that is held whole; if there is none, the next one.
    fn newest_whole(&self) -> u64 {
        let next = self.ring.verified().id.saturating_sub(u64::from(self.is_interrupted()));
        next.saturating_sub(1).max(self.ring.oldest()).min(next)
    }

    /// Resolves `start` for a child. Returns
    /// `(resolved start, first object for the child's late readers)`. That object is the newest start point, or
    /// else the next new object.
    #[must_use]
    pub fn late_start(&self, start: Start) -> (Start, u64) {
        let newest = self.newest();
        let point = self.marks.start_for_new_reader(&self.ring).filter(|point| *point <= newest);
        let late = point.unwrap_or(newest);
        let begin = point.unwrap_or_else(|| self.newest_whole());
        let start = match (start, self.mode) {
            (Start::Stable, Mode::Live) => Start::Id(begin),
            (Start::Stable, Mode::Reliable) => Start::Id(begin.min(self.announced_stable().max(self.ring.oldest()))),
            (start, _) => start,
        };
        (start, late)
    }

    /// The newest start point that the reader has already read. `None` unless it is newer than `told`, the last one announced.
    #[must_use]
    pub fn start_to_announce(&self, name: ReaderId, told: Option<u64>) -> Option<StartPoint> {
        if self.marks.is_empty() {
            return None;
        }
        let start = self.marks.between(told, self.readers.get(&name)?.cursor.id())?;
        // On a signed track no signature covers the header's copy, so announce only start points without a header.
        (self.integrity == Integrity::None || start.header.0 == start.header.1).then_some(start)
    }

    /// Sets whether a child is deferred (has low priority). On a live track, such a child gets nothing while another child lags.
    pub fn set_deferred(&mut self, name: ReaderId, deferred: bool) {
        if let Some(reader) = self.readers.get_mut(&name) {
            reader.deferred = deferred;
        }
    }

    /// Whether any child is deferred.
    #[must_use]
    pub fn has_deferred(&self) -> bool {
        self.readers.values().any(|reader| reader.deferred)
    }

    /// Whether the reader is deferred and must wait because another child lags.
    fn waits_for_others(&self, name: ReaderId) -> bool {
        let deferred = self.mode == Mode::Live && self.readers.get(&name).is_some_and(|reader| reader.deferred);
        let first = |reader: &&Reader| reader.kind == ReaderKind::Child && !reader.deferred && !reader.cut_off;
        deferred && self.readers.values().filter(first).any(|reader| self.ring.lags(&reader.cursor) > DEFER_LAG)
    }

    /// Returns a reader's next frame. A run (a batch of small objects) is returned whole, but a live subscriber gets single
    /// objects, since it may have to skip the rest of a run. For an unknown `name` the result is [`Read::CutOff`].
    pub fn read(&mut self, name: ReaderId) -> Read {
        if !self.has_store() {
            return self.read_ring(name);
        }
        let read = self.read_from_store(name).unwrap_or_else(|| self.read_ring(name));
        self.note_sent(name, &read);
        read
    }

    fn read_ring(&mut self, name: ReaderId) -> Read {
        if self.waits_for_others(name) {
            return Read::Wait;
        }
        let Some(reader) = self.readers.get_mut(&name).filter(|reader| !reader.cut_off) else {
            return Read::CutOff;
        };
        if let Some(place) = reader.retract.take() {
            return Read::Frame(Frame::Retract(place));
        }
        if let Some(chunk) = reader.queued_chunks.pop_front() {
            return Read::Frame(Frame::Chunk(chunk));
        }
        if reader.must_ack_first() || reader.is_parked() {
            return Read::Wait;
        }
        if self.mode == Mode::Live && !self.marks.is_empty() && self.ring.has_lost(&reader.cursor) {
            reader.skip_to = self.marks.newest(&self.ring);
        }
        let skipped = reader.skip(&self.ring, &self.marks);
        let is_live_child = (reader.kind, self.mode) == (ReaderKind::Child, Mode::Live);
        let arrived = is_live_child.then(|| self.ring.waits_since(&reader.cursor)).flatten();
        let frame = match (reader.kind, self.mode) {
            _ if skipped.is_some() => skipped,
            (ReaderKind::Local, Mode::Live) => self.ring.read_single(&mut reader.cursor),
            // A whole run would overshoot the window.
            _ if reader.backlog.has_window() => self.ring.read_single(&mut reader.cursor),
            _ => self.ring.read(&mut reader.cursor),
        };
        let frame = if reader.wants_header { reader.with_header(frame, &self.marks) } else { frame };
        reader.is_catching_up &= frame.is_some();
        match frame {
            Some(frame) => {
                match &frame {
                    Frame::Chunk(chunk) => {
                        reader.is_in_object = !chunk.last;
                        if let Some(arrived) = arrived {
                            reader.backlog.on_sent(chunk.end(), chunk.wire.len(), arrived);
                        }
                    }
                    Frame::Gap { .. } => reader.is_in_object = false,
                    _ => {}
                }
                if reader.advance_acked() {
                    reader.advanced_in_read = true;
                    self.follow_acks();
                }
                Read::Frame(frame)
            }
            None if self.end.is_some_and(|end| reader.cursor.id() >= end) && self.ring.may_end() => Read::Ended,
            None => Read::Wait,
        }
    }

    /// Records that a reader has consumed everything below `id`. Stale ids are ignored, and unread objects do not count as
    /// consumed.
    pub fn ack(&mut self, now: Instant, name: ReaderId, id: u64) {
        self.skip_if_slow(now, name);
        let Some(reader) = self.readers.get_mut(&name) else {
            return;
        };
        if (reader.kind, self.mode) == (ReaderKind::Child, Mode::Live) {
            reader.backlog.on_ack(now, id, self.ring.waits_since(&reader.cursor), self.config.behind_max);
        }
        reader.catch_up.on_ack(id);
        reader.highest_ack = reader.highest_ack.max(id);
        if reader.advance_acked() {
            reader.progress_at = now;
            self.follow_acks();
            self.update_window(now);
        }
    }

    /// How far a subscriber may fall behind before it skips. `None` if the track is reliable, or keeps its objects for readers.
    #[must_use]
    pub fn max_delay(&self) -> Option<Duration> {
        if self.mode == Mode::Live && self.keep().is_none() { Some(self.config.behind_max) } else { None }
    }

    /// Lets a local subscriber skip to the newest object if its [`Pace`] says so. With start points, `skip_behind` decides.
    fn skip_if_slow(&mut self, now: Instant, name: ReaderId) {
        let Some(limit) = self.max_delay() else { return };
        let newest = self.newest_whole();
        if let Some(reader) = self.readers.get_mut(&name)
            && reader.kind == ReaderKind::Local
            && self.marks.is_empty()
            && reader.pace.must_skip(now, self.ring.lags(&reader.cursor), limit)
        {
            reader.skip_to = Some(newest);
        }
    }

    /// As [`Track::ack`], for a child that [has moved](Frame::Moved). Only a reliable track stops feeding it.
    pub(in crate::relay) fn ack_and_park(&mut self, now: Instant, name: ReaderId, id: u64) {
        if let Some(reader) = self.readers.get_mut(&name).filter(|_| self.mode == Mode::Reliable) {
            reader.has_moved = true;
        }
        self.ack(now, name, id);
    }

    /// Whether the reader is a slow child that must acknowledge before it gets more.
    #[must_use]
    pub fn waits_for_ack(&self, name: ReaderId) -> bool {
        self.readers.get(&name).is_some_and(|it| it.must_ack_first() || it.is_window_full(self.config.window_bytes))
    }

    /// Reports the stable mark to the window, which measures the delay from publishing to stability.
    fn update_window(&mut self, now: Instant) {
        if self.origin && self.mode == Mode::Reliable {
            self.window.on_stable(now, self.stable);
        }
    }

    /// Whether every reader has read all stored objects.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.readers.values().all(|reader| reader.cut_off || reader.is_passive || reader.unsent() >= self.ring.newest())
    }

    /// The time for which a reader's next entry has been waiting.
    #[must_use]
    pub fn behind(&self, now: Instant, name: ReaderId) -> Duration {
        let reader = self.readers.get(&name).filter(|reader| !reader.is_parked());
        let since = reader.and_then(|reader| self.ring.waits_since(&reader.cursor));
        since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// The age of the oldest stored object, which bounds a reader's lag on a live track. `None` on a reliable track,
    /// because its ring keeps the objects that readers still need.
    #[must_use]
    pub fn reach(&self, now: Instant) -> Option<Duration> {
        let since = self.ring.holds_since().filter(|_| self.mode == Mode::Live)?;
        Some(now.saturating_duration_since(since))
    }

    /// Whether neither this node nor its subtree still needs objects below `id` from a parent.
    #[must_use]
    pub fn has_consumed(&self, id: u64) -> bool {
        self.mode == Mode::Live || self.acked() >= id
    }

    /// Makes lagging readers skip to the newest start point. Without start points, only slow children skip, to the newest
    /// object. Time before a reader was opened does not count as lag: a child that has changed its parent starts behind, and
    /// then catches up. Returns whether a blocked child may receive data again.
    fn skip_behind(&mut self, now: Instant) -> bool {
        let (start, newest, limit) = (self.marks.newest(&self.ring), self.newest_whole(), self.config.behind_max);
        // A run has the arrival time of its newest object, so a growing run would hide the lag.
        if self.readers.values().any(|reader| reader.backlog.has_window() || reader.kind == ReaderKind::Local) {
            self.ring.close_open_run();
        }
        let mut is_released = false;
        for reader in self.readers.values_mut() {
            is_released |= reader.backlog.expire(now, limit);
            let (to, limit) = match start {
                Some(start) => (start, limit),
                // Skip at half of the lag limit; the data in flight accounts for the other half.
                None if self.marks.is_empty() && reader.backlog.is_slow() => (newest, limit / 2),
                None => continue,
            };
            let since = self.ring.waits_since(&reader.cursor).map(|since| since.max(reader.opened));
            if reader.cursor.id() < to && since.is_some_and(|since| now.saturating_duration_since(since) > limit) {
                reader.skip_to = Some(to);
                if reader.backlog.is_slow() {
                    reader.backlog.on_skip(now);
                }
            }
        }
        is_released
    }

    /// Expires claims, cuts off stalled readers, and evicts old objects. Call it often: the publisher may be waiting for a
    /// claim. Returns whether readers or the parent must be notified.
    pub fn handle_timeout(&mut self, now: Instant) -> bool {
        let before = (self.lost_claims.len(), self.readers.values().filter(|reader| reader.cut_off).count());
        self.expire_claims(now);
        self.ring.evict(now);
        self.pieces.note(now, self.counters.bytes);
        if self.mode == Mode::Live {
            return self.skip_behind(now);
        }
        let has_exempted = self.exempt_readers();
        let (newest, stall_timeout, has_store) = (self.newest(), self.config.stall_timeout, self.has_store());
        for reader in self.readers.values_mut() {
            if reader.acked >= newest || std::mem::take(&mut reader.advanced_in_read) {
                reader.progress_at = now;
            }
            // A child may be waiting for its own stalled readers, so it gets twice the timeout.
            let timeout = if reader.kind == ReaderKind::Child { 2 * stall_timeout } else { stall_timeout };
            let may_hold_up = !has_store && !reader.is_exempt && !reader.is_passive;
            reader.cut_off |= may_hold_up && now.saturating_duration_since(reader.progress_at) > timeout;
        }
        self.follow_acks();
        self.update_window(now);
        self.first_child_deadline.take_if(|until| *until <= now).is_some()
            || has_exempted
            || before != (self.lost_claims.len(), self.readers.values().filter(|reader| reader.cut_off).count())
    }
}
