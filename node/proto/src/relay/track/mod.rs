//! One epoch of a track at one node: the ring, its readers, and what is owed to them.
//!
//! How a reliable track loses nothing: each node tells its parent below which id it and all below
//! it have consumed everything (an acknowledgement, the minimum over its readers). The origin takes
//! the minimum of all as *stable* and tells it down the tree. Every ring keeps what is not stable,
//! and the origin publishes at most [`TrackConfig::window_bytes`] beyond stable. So whatever an
//! orphan still needs is in the ring of whichever parent it finds. A child that vanishes keeps its
//! claim for [`TrackConfig::hold`], the time it has to turn up elsewhere; one that falls silent on an open stream, likewise.
//! The origin waits longer for one that says that it is still looking ([`Track::set_orphans`]).
//!
//! A live track waits for nobody: rings keep the recent past, and a reader that falls behind it gets a gap. So does a
//! child whose link is slower than the track.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use self::readers::{Hold, Reader};
pub use super::assembler::Assembler;
use super::{
    Integrity, Mode,
    frame::{self, Chunk},
    marks::{Marks, StartPoint},
    ring::{Position, Push, Ring, RingConfig},
    seal::Seal,
    window::Window,
};
pub use readers::{Owner, Read, ReaderId, ReaderKind, Start};

pub(crate) mod backlog;
mod origin;
mod readers;

/// How a track is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrackConfig {
    /// The ring.
    pub ring: RingConfig,
    /// Most bytes of a reliable track that may be published and not yet stable; how many it are follows the delay (see
    /// [`Window`]). An object larger than that is published when everything before it is stable.
    pub window_bytes: usize,
    /// Time for which a lost reader keeps its claim on a reliable track.
    pub hold: Duration,
    /// A reader of a reliable track that consumes nothing of what is there for this long is cut off.
    pub laggard: Duration,
    /// The lag at which a reader of a live track skips to the newest start point. On a track without start points, a
    /// child that keeps lagging by more skips to the newest object.
    pub behind_max: Duration,
}

impl Default for TrackConfig {
    fn default() -> Self {
        Self {
            ring: RingConfig::default(),
            window_bytes: RingConfig::default().bytes_max,
            hold: Duration::from_millis(1_500),
            laggard: Duration::from_secs(30),
            behind_max: Duration::from_secs(2),
        }
    }
}

/// A change of the delivering parent, for measuring the gap of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Switch {
    /// The ticket of the parent that delivered first after another.
    pub ticket: u64,
    /// From the last chunk of the former parent to the first of this one.
    pub gap: Duration,
}

/// Counters since the start of the epoch.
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

/// One epoch of a track at one node.
#[derive(Debug)]
pub struct Track {
    config: TrackConfig,
    mode: Mode,
    integrity: Integrity,
    /// Whether this node publishes it.
    origin: bool,
    ring: Ring,
    marks: Marks,
    /// The id after the last object, once the end is known.
    end: Option<u64>,
    /// The id after the last gap.
    gap_end: Option<u64>,
    /// The end is a pause.
    paused: bool,
    /// A node that followed the track before it began has no parent yet.
    awaited: bool,
    /// A node has lost its parent and seeks another, so nothing more becomes stable.
    orphans: bool,
    /// The tree is being built.
    forming: bool,
    /// End of the origin's wait for its first child.
    expects_child: Option<Instant>,
    readers: BTreeMap<ReaderId, Reader>,
    next_reader: u64,
    /// Claims of lost readers.
    holds: Vec<Hold>,
    stable: u64,
    /// Bytes that the origin has published below `stable`, headers included.
    stable_bytes: u64,
    window: Window,
    hurried: bool,
    counters: Counters,
    last_stored: Option<(Instant, u64)>,
    /// For each recent parent's stream: its ticket, and the id after its newest object.
    brought: VecDeque<(u64, u64)>,
    switch: Option<Switch>,
}

/// Parents whose streams are told apart: one, another on trial, and what is on its way from former ones.
const PARENTS_MAX: usize = 4;
/// Factor on [`RingConfig::age_min`] for a reliable track. A live reader has no use for old objects, but a node that was frozen
/// until its links timed out needs all of them, and takes another second to connect.
const RELIABLE_AGES: u32 = 2;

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

    /// As [`Track::new_origin`], for a signed track. The caller of [`Track::publish`] must seal each
    /// [`Track::next_group`].
    #[must_use]
    pub fn new_signing_origin(config: TrackConfig, mode: Mode) -> Self {
        Self::with_role(config, mode, Integrity::Signed, 0, true)
    }

    fn with_role(config: TrackConfig, mode: Mode, integrity: Integrity, from: u64, origin: bool) -> Self {
        let age_min = config.ring.age_min.saturating_mul(if mode == Mode::Reliable { RELIABLE_AGES } else { 1 });
        let ring = RingConfig { age_min, ..config.ring };
        let ring = match integrity {
            Integrity::Signed => Ring::new_signed(ring, from),
            Integrity::None => Ring::new(ring, from),
        };
        let mut track = Self {
            config,
            mode,
            integrity,
            origin,
            ring,
            marks: Marks::default(),
            end: None,
            gap_end: None,
            paused: false,
            awaited: false,
            orphans: false,
            forming: false,
            expects_child: None,
            readers: BTreeMap::new(),
            next_reader: 0,
            holds: Vec::new(),
            stable: from,
            stable_bytes: 0,
            window: Window::new(config.window_bytes),
            hurried: false,
            counters: Counters::default(),
            last_stored: None,
            brought: VecDeque::new(),
            switch: None,
        };
        track.keep(from);
        track
    }

    /// The treatment of readers that cannot keep up.
    #[must_use]
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Whether its origin signs it.
    #[must_use]
    pub const fn integrity(&self) -> Integrity {
        self.integrity
    }

    /// The ring, to look at.
    #[must_use]
    pub const fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The id after the last object, once the end is known.
    #[must_use]
    pub const fn end(&self) -> Option<u64> {
        self.end
    }

    /// Whether the publisher was interrupted: more was to come. Such a track ends with a gap of one object. Every node passes
    /// that on, also one that knows no other end than that of a complete track, and its subscribers know that something is
    /// missing.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.end.is_some() && self.end == self.gap_end
    }

    /// Whether the source has stopped and may come back. Everything up to the end was published.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.paused && self.end.is_some()
    }

    /// The start points for late readers.
    #[must_use]
    pub const fn marks(&self) -> &Marks {
        &self.marks
    }

    /// Below this id everyone has consumed everything.
    #[must_use]
    pub const fn stable(&self) -> u64 {
        self.stable
    }

    /// Counters since the start of the epoch.
    #[must_use]
    pub const fn counters(&self) -> Counters {
        self.counters
    }

    /// The id after the newest object of which anything may be believed.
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

    /// The last change of the delivering parent, taken.
    pub fn take_switch(&mut self) -> Option<Switch> {
        self.switch.take()
    }

    // --- From the parent -------------------------------------------------------------------

    /// Takes a chunk from the parent of this ticket. `position` is its place in that stream.
    pub fn push(&mut self, now: Instant, ticket: u64, position: Position, chunk: Chunk) -> Push {
        let (count, completed, end) = (u64::from(chunk.count), u64::from(chunk.completed()), chunk.end());
        // Only a run may be stored of which some is here already.
        let known = self.ring.next().id.saturating_sub(position.id).min(count);
        let appended = self.ring.appended();
        let pushed = self.ring.push(now, position, chunk);
        if pushed != Push::Skipped {
            self.note_brought(ticket, end);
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
            }
            Push::Duplicate => self.counters.duplicates += completed,
            Push::Skipped => {}
        }
        pushed
    }

    fn note_brought(&mut self, ticket: u64, next: u64) {
        match self.brought.iter_mut().find(|(known, _)| *known == ticket) {
            Some((_, brought)) => *brought = (*brought).max(next),
            None => {
                if self.brought.len() == PARENTS_MAX {
                    self.brought.pop_front();
                }
                self.brought.push_back((ticket, next));
            }
        }
    }

    /// For each recent parent's stream: its ticket, and the id after its newest object, duplicates included.
    pub fn brought(&self) -> impl Iterator<Item = (u64, u64)> {
        self.brought.iter().copied()
    }

    /// Takes a piece of the header from the parent, which sends it before the objects if they begin after it.
    pub fn take_header(&mut self, chunk: &Chunk) {
        // Nobody vouches for it on a signed track.
        if self.integrity == Integrity::None {
            self.marks.take_header(chunk);
        }
    }

    /// The parent begins its stream by naming the newest start point.
    pub(super) fn announce_start(&mut self, id: u64) {
        if self.integrity == Integrity::None {
            self.marks.announce(id);
        }
    }

    /// The parent says that a reader can begin with an object.
    pub fn take_start(&mut self, start: StartPoint) {
        self.marks.take_start(start, &self.ring);
        self.keep(self.acked());
    }

    /// The parent says that the track ends with a pause.
    pub const fn set_paused(&mut self) {
        self.paused = true;
    }

    /// Takes a gap from the parent. Returns what is missing now, if anything is.
    ///
    /// # Errors
    /// [`Push::Skipped`] if the gap does not follow what is here.
    pub fn push_gap(&mut self, now: Instant, from: u64, to: u64) -> Result<Option<(u64, u64)>, Push> {
        let missing = self.ring.push_gap(now, from, to)?;
        self.after_cut();
        if let Some((from, to)) = missing {
            self.gap_end = Some(to);
            self.counters.missing += to - from;
        }
        Ok(missing)
    }

    /// Takes a seal that was verified for these chunks, or that this node has made.
    ///
    /// # Errors
    /// [`Push::Skipped`] if the group does not follow what is here.
    pub fn seal(&mut self, now: Instant, seal: Seal, chunks: &[Chunk]) -> Result<(), Push> {
        if self.ring.seal(now, seal, chunks) == Push::Skipped {
            return Err(Push::Skipped);
        }
        if seal.last {
            self.end = Some(seal.upto.id);
        }
        self.after_cut();
        self.follow_acks();
        Ok(())
    }

    /// Drops what is not sealed, from this place on.
    pub fn drop_from(&mut self, place: Position) {
        self.ring.drop_from(place);
        self.after_cut();
    }

    /// Drops the unsealed tail, because its sender has lied.
    pub fn drop_tail(&mut self) {
        self.ring.drop_tail();
        self.after_cut();
    }

    /// Schedules a retraction for each reader that has read dropped chunks.
    fn after_cut(&mut self) {
        let Some(cut) = self.ring.take_cut() else {
            return;
        };
        for reader in self.readers.values_mut() {
            if reader.cursor.go_back(cut) {
                reader.retract = Some(reader.retract.map_or(cut.position, |before| before.min(cut.position)));
            }
        }
    }

    /// The parent says that the track ends before `id`.
    pub fn set_end(&mut self, id: u64) {
        self.end = Some(id.max(self.ring.newest()));
    }

    /// The parent says that everything below `id` was consumed by everyone.
    pub fn set_stable(&mut self, id: u64) {
        self.stable = self.stable.max(id);
        self.keep(self.acked());
    }

    /// Stable may have passed readers here whose subtree moved and lagged behind: nobody but this
    /// node may still hold what they need.
    fn keep(&mut self, acked: u64) {
        let from = match self.mode {
            _ if self.awaited => 0,
            Mode::Reliable => self.stable.min(acked),
            Mode::Live => u64::MAX,
        };
        self.ring.keep_from(from);
        self.ring.set_start(self.marks.newest(&self.ring).unwrap_or(u64::MAX));
    }
}
