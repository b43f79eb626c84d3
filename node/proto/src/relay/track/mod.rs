//! One publication of a track at one node: the ring buffer of its recent objects, its readers, and the objects that they still
//! need.
//!
//! A reliable track avoids loss by aggregated cumulative acknowledgements: each node acknowledges to its parent the id below
//! which it and its subtree have consumed everything (the minimum over its readers). The origin's minimum is the *stable* mark,
//! which it sends down the tree. Every ring keeps the objects that are not stable, and the origin publishes at most one
//! [`Window`] beyond the mark. So any parent that an *orphan* (a node that has lost its parent) finds has the objects that it
//! needs. A child that disconnects or falls silent keeps its *claim* (its unacknowledged objects) for [`TrackConfig::hold`], so
//! that it can reattach elsewhere. The origin waits longer for a child that is still seeking a parent according to the gossiped
//! peer table, and while none of its readers answers ([`Track::set_orphans`]).
//!
//! A live track waits for no reader. Rings keep only recent objects, and a reader gets a gap for objects that were evicted.
//! A child whose link is slower than the track also gets gaps.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use self::readers::{LostClaim, Reader, catch_up::Store};
pub use super::assembler::Assembler;
use super::{
    Framing, Integrity, Mode,
    frame::{self, Chunk},
    marks::{Marks, StartPoint},
    ring::{Position, Push, Retention, Ring, RingConfig},
    seal::Seal,
    window::Window,
};
pub use readers::catch_up::StoredObjects;
pub(crate) use readers::progress::Progress;
pub use readers::{Owner, Read, ReaderId, ReaderKind, Start};

pub(crate) mod backlog;
mod history;
mod origin;
mod pieces;
mod readers;
mod stored;

/// The buffer limits and timeouts of a track.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrackConfig {
    /// The limits of the ring.
    pub ring: RingConfig,
    /// Upper limit on a reliable track's bytes that are published but not stable; the actual window adapts to the delay (see
    /// [`Window`]). A larger object is published once everything before it is stable.
    pub window_bytes: usize,
    /// Time for which a lost reader keeps its claim on a reliable track. An origin without other readers waits longer.
    pub hold: Duration,
    /// A reader of a reliable track is cut off if it consumes nothing for this long although objects are available.
    pub stall_timeout: Duration,
    /// The lag at which a reader of a live track skips to the newest start point (key frame). If the track has no start points,
    /// a child that stays above this lag skips to the newest object.
    pub behind_max: Duration,
}

impl Default for TrackConfig {
    fn default() -> Self {
        Self {
            ring: RingConfig::default(),
            window_bytes: RingConfig::default().bytes_max,
            hold: Duration::from_millis(1_500),
            stall_timeout: Duration::from_secs(30),
            behind_max: Duration::from_secs(2),
        }
    }
}

impl TrackConfig {
    /// How long a child that has moved keeps the stream from its former parent open without acknowledging anything new. Giving
    /// up freezes the child's claim for [`Self::hold`], so the child first outlasts the claim of a lost node in its own subtree.
    #[must_use]
    pub const fn drain_timeout(&self) -> Duration {
        self.hold.saturating_mul(2)
    }
}

/// A change of the parent that delivers the objects. Used to measure how long the loss of a parent interrupted the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Switch {
    /// The ticket of the new parent: the number that it issued when it accepted this node.
    pub ticket: u64,
    /// The time from the former parent's last chunk to the new parent's first chunk.
    pub gap: Duration,
}

/// Counters since the start of the publication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Objects received or published.
    pub objects: u64,
    /// Payload bytes received or published.
    pub bytes: u64,
    /// Objects that came again and were dropped.
    pub duplicates: u64,
    /// Objects reported as missing.
    pub missing: u64,
}

/// One publication of a track at one node.
#[derive(Debug)]
pub struct Track {
    config: TrackConfig,
    mode: Mode,
    integrity: Integrity,
    framing: Option<Framing>,
    /// Whether this node publishes the track.
    origin: bool,
    ring: Ring,
    marks: Marks,
    /// The id after the last object, once the end is known.
    end: Option<u64>,
    /// The id after the last gap.
    gap_end: Option<u64>,
    /// Whether the track's end is only a pause, so that the publisher may resume. If there is no end, it means that the
    /// publication is suspended.
    paused: bool,
    /// Whether a node that subscribed before the publication began has no parent yet.
    awaited: bool,
    /// Whether some node has lost its parent, or contact with it; the stable mark is then frozen.
    orphans: bool,
    /// Whether the tree is still being built.
    forming: bool,
    /// End of the origin's wait for its first child.
    first_child_deadline: Option<Instant>,
    readers: BTreeMap<ReaderId, Reader>,
    next_reader: u64,
    /// Claims of lost readers.
    lost_claims: Vec<LostClaim>,
    /// The object at which a durable subscriber waits for a fetch.
    wanted: Option<u64>,
    /// The first object that a named subscriber needs, and the bytes that were appended before it.
    needed: Option<(u64, u64)>,
    /// Set if this node is or was the origin, and its publisher serves the objects that the ring lacks.
    store: Option<Store>,
    stable: u64,
    /// Bytes that the origin has published below `stable`, headers included.
    stable_bytes: u64,
    window: Window,
    /// Whether the publisher sends at full speed, and so waits for acknowledgements.
    at_full_speed: bool,
    counters: Counters,
    pieces: pieces::Pieces,
    /// The arrival time of the last stored chunk, and the ticket of the stream that delivered it.
    last_stored: Option<(Instant, u64)>,
    /// For each recent parent's stream: its ticket, and the id after its newest object.
    stream_ends: VecDeque<(u64, u64)>,
    switch: Option<Switch>,
}

/// Number of parent streams that are tracked: the current one, one that is being tried as its replacement, and former ones with
/// data still in flight.
const PARENTS_MAX: usize = 4;
/// Multiplies [`RingConfig::age_min`] for a reliable track. A live reader has no use for old objects, but a reliable reader
/// needs them all. Its node may be frozen until its links time out, and then take another second to reconnect.
const RELIABLE_AGE_FACTOR: u32 = 2;

impl Track {
    /// A track that comes from a parent, and whose first object is to be `from`.
    #[must_use]
    pub fn new(config: TrackConfig, mode: Mode, from: u64) -> Self {
        Self::with_role(config, mode, Integrity::None, from, false)
    }

    /// As [`Track::new`], for a track that its origin signs.
    #[must_use]
    pub fn new_signed(config: TrackConfig, mode: Mode, from: u64) -> Self {
        Self::with_role(config, mode, Integrity::Signed, from, false)
    }

    /// A track that this node publishes, from object 0 on.
    #[must_use]
    pub fn new_origin(config: TrackConfig, mode: Mode) -> Self {
        Self::with_role(config, mode, Integrity::None, 0, true)
    }

    /// As [`Track::new_origin`], for a signed track. The caller of [`Track::publish`] must sign (*seal*) each
    /// [`Track::next_group`].
    #[must_use]
    pub fn new_signing_origin(config: TrackConfig, mode: Mode) -> Self {
        Self::with_role(config, mode, Integrity::Signed, 0, true)
    }

    fn with_role(config: TrackConfig, mode: Mode, integrity: Integrity, from: u64, origin: bool) -> Self {
        let age_min = config.ring.age_min.saturating_mul(if mode == Mode::Reliable { RELIABLE_AGE_FACTOR } else { 1 });
        let ring = RingConfig { age_min, ..config.ring };
        let mut ring = match integrity {
            Integrity::Signed => Ring::new_signed(ring, from),
            Integrity::None => Ring::new(ring, from),
        };
        ring.set_retention(Retention::Small);
        let mut track = Self {
            config,
            mode,
            integrity,
            framing: None,
            origin,
            ring,
            marks: Marks::default(),
            end: None,
            gap_end: None,
            paused: false,
            awaited: false,
            orphans: false,
            forming: false,
            first_child_deadline: None,
            readers: BTreeMap::new(),
            next_reader: 0,
            lost_claims: Vec::new(),
            wanted: None,
            needed: None,
            store: None,
            stable: from,
            stable_bytes: 0,
            window: Window::new(config.window_bytes),
            at_full_speed: false,
            counters: Counters::default(),
            pieces: pieces::Pieces::default(),
            last_stored: None,
            stream_ends: VecDeque::new(),
            switch: None,
        };
        track.update_retention(from);
        track
    }

    /// How readers that cannot keep up are handled.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Whether the origin signs the track's objects.
    #[must_use]
    pub const fn integrity(&self) -> Integrity {
        self.integrity
    }

    /// See [`Terms::framing`](super::Terms::framing).
    #[must_use]
    pub const fn framing(&self) -> Option<Framing> {
        self.framing
    }

    /// Sets the framing of the publication's source. Call it before a reader is opened.
    pub const fn set_framing(&mut self, framing: Option<Framing>) {
        self.framing = framing;
    }

    /// Read-only access to the ring.
    #[must_use]
    pub const fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The id after the last object, once the end is known.
    #[must_use]
    pub const fn end(&self) -> Option<u64> {
        self.end
    }

    /// Whether the publisher was interrupted before the end. Such a track ends with a gap of one object.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.end.is_some() && self.end == self.gap_end
    }

    /// Whether the publisher has paused and may resume. All objects before the end were published.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.paused && self.end.is_some()
    }

    /// The start points for late readers.
    #[must_use]
    pub const fn marks(&self) -> &Marks {
        &self.marks
    }

    /// The stable mark: all subscribers have consumed the objects below this id.
    #[must_use]
    pub const fn stable(&self) -> u64 {
        self.stable
    }

    /// Counters since the start of the publication.
    #[must_use]
    pub const fn counters(&self) -> Counters {
        self.counters
    }

    /// The id after the newest object that is at least partly stored and, on a signed track, verified.
    #[must_use]
    pub fn newest(&self) -> u64 {
        match self.integrity {
            Integrity::None => self.ring.newest(),
            Integrity::Signed => {
                let place = self.ring.verified();
                place.id + u64::from(place.chunk > 0)
            }
        }
    }

    /// Number of readers of a kind.
    #[must_use]
    pub fn readers(&self, kind: ReaderKind) -> usize {
        self.readers.values().filter(|reader| reader.kind == kind).count()
    }

    /// Returns and clears the last change of the delivering parent.
    pub fn take_switch(&mut self) -> Option<Switch> {
        self.switch.take()
    }

    // --- From the parent -------------------------------------------------------------------

    /// Stores a chunk from the parent stream with `ticket`. `position` is the chunk's position in the track.
    pub fn push(&mut self, now: Instant, ticket: u64, position: Position, chunk: Chunk) -> Push {
        let (count, completed, end) = (u64::from(chunk.count), u64::from(chunk.completed()), chunk.end());
        // Count the objects that the ring already has. Only a run (a batch of small objects) can be partly new and partly
        // duplicate.
        let known = self.ring.next().id.saturating_sub(position.id).min(count);
        let appended = self.ring.appended();
        let pushed = self.ring.push(now, position, chunk);
        if pushed != Push::Skipped {
            self.record_stream_end(ticket, end);
        }
        match pushed {
            Push::Stored => {
                let headers = (count - known) * frame::HEADER_BYTES as u64;
                self.counters.bytes += self.ring.appended() - appended - headers;
                self.counters.objects += completed.saturating_sub(known);
                self.counters.duplicates += known;
                if let Some((before, _)) = self.last_stored.filter(|(_, from)| *from != ticket) {
                    self.switch = Some(Switch { ticket, gap: now.saturating_duration_since(before) });
                }
                self.last_stored = Some((now, ticket));
                self.unsuspend();
            }
            Push::Duplicate => self.counters.duplicates += completed,
            Push::Skipped => {}
        }
        pushed
    }

    fn record_stream_end(&mut self, ticket: u64, next: u64) {
        match self.stream_ends.iter_mut().find(|(known, _)| *known == ticket) {
            Some((_, stream_ends)) => *stream_ends = (*stream_ends).max(next),
            None => {
                if self.stream_ends.len() == PARENTS_MAX {
                    self.stream_ends.pop_front();
                }
                self.stream_ends.push_back((ticket, next));
            }
        }
    }

    /// For each recent parent's stream: its ticket, and the id after its newest object, duplicates included.
    pub fn stream_ends(&self) -> impl Iterator<Item = (u64, u64)> {
        self.stream_ends.iter().copied()
    }

    /// Adds a header chunk, which the parent sends first if the stream starts after the header.
    pub fn take_header(&mut self, chunk: &Chunk) {
        // On a signed track no seal covers this copy, so ignore it.
        if self.integrity == Integrity::None {
            self.marks.take_header(chunk);
        }
    }

    /// Records the newest start point, which the parent announces at the start of its stream.
    pub(super) fn announce_start(&mut self, id: u64) {
        if self.integrity == Integrity::None {
            self.marks.announce(id);
        }
    }

    /// Records a start point from the parent.
    pub fn take_start(&mut self, start: StartPoint) {
        self.marks.take_start(start, &self.ring);
        self.update_retention(self.acked());
    }

    /// Records that the track's end is only a pause.
    pub const fn set_paused(&mut self) {
        self.paused = true;
    }

    /// Records a gap from the parent. Returns the range of objects that are really missing, if any.
    ///
    /// # Errors
    /// [`Push::Skipped`] if objects are missing between the stored ones and the gap.
    pub fn push_gap(&mut self, now: Instant, from: u64, to: u64) -> Result<Option<(u64, u64)>, Push> {
        let missing = self.ring.push_gap(now, from, to)?;
        self.schedule_retractions();
        if let Some((from, to)) = missing {
            self.gap_end = Some(to);
            self.counters.missing += to - from;
        }
        Ok(missing)
    }

    /// Stores the `seal` of `chunks`. The caller must have verified or created the seal.
    ///
    /// # Errors
    /// [`Push::Skipped`] if the group does not begin where the sealed data ends.
    pub fn seal(&mut self, now: Instant, seal: Seal, chunks: &[Chunk]) -> Result<(), Push> {
        if self.ring.seal(now, seal, chunks) == Push::Skipped {
            return Err(Push::Skipped);
        }
        if seal.last {
            self.end = Some(seal.upto.id);
        }
        self.schedule_retractions();
        self.follow_acks();
        Ok(())
    }

    /// Drops the unsealed chunks from `place` on.
    pub fn drop_from(&mut self, place: Position) {
        self.ring.drop_from(place);
        self.schedule_retractions();
    }

    /// Drops all unsealed chunks, for example because their sender forged data.
    pub fn drop_tail(&mut self) {
        self.ring.drop_tail();
        self.schedule_retractions();
    }

    /// Schedules a retraction for each reader that has read dropped chunks.
    fn schedule_retractions(&mut self) {
        let Some(cut) = self.ring.take_cut() else {
            return;
        };
        for reader in self.readers.values_mut() {
            if reader.cursor.go_back(cut) {
                reader.retract = Some(reader.retract.map_or(cut.position, |before| before.min(cut.position)));
            }
        }
    }

    /// Records that the track ends before `id`.
    pub fn set_end(&mut self, id: u64) {
        self.end = Some(id.max(self.ring.newest()));
    }

    /// Records the parent's stable mark: all subscribers have consumed the objects below `id`.
    pub fn set_stable(&mut self, id: u64) {
        self.stable = self.stable.max(id);
        self.update_retention(self.acked());
    }

    /// Tells the ring which objects to keep. Objects from `acked` on are kept even if they are stable. A subtree that moved
    /// here may lag behind the stable mark, and this node may hold the last copy of those objects.
    fn update_retention(&mut self, acked: u64) {
        let from = match self.mode {
            _ if self.awaited => 0,
            Mode::Reliable => self.stable.min(acked),
            Mode::Live => u64::MAX,
        };
        let named = self.needed.map_or(u64::MAX, |(id, _)| id);
        self.ring.keep_from(from.min(named).min(self.needed_for_catching_up()));
        self.ring.set_start(self.marks.newest(&self.ring).unwrap_or(u64::MAX));
    }
}
