//! The *writer table*: which first topic levels (`a` in `a/b`) each node has written or answered, and when it went away. From it
//! [`absences`](super::absences) tells a subscriber what it may lack. There is an entry for each *epoch*, or run of a node's
//! process.
//!
//! The gossiped peer table drops the *row* of an absent node after minutes, and at a restart, so each node keeps this table on
//! disk. It has entries for its own epochs too, whose logs a crash destroys.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use banyan_gossip::PeerId;

use super::{
    Now, PeerRow, Presence, Topics,
    damage::Damage,
    follow::{EPOCHS_MAX, epochs},
    peers::Peer,
};
use crate::{
    Gap, Message, Micros, SECOND, TIME_MAX, Topic,
    advert::{Advert, Levels},
    message::Source,
    micros,
    wire::Field,
};

/// How long an absent writer is remembered. A night's outage is shorter, and a retired node is not missed for ever.
pub(super) const MEMORY: Micros = 24 * 3600 * SECOND;
/// The least and the most time by which a node's entry for its own epoch reaches beyond its last message, by default.
const REACH: (Micros, Micros) = (SECOND, 60 * SECOND);
/// Most entries of a node, and most absences of a subscription.
pub(super) const ENTRIES_MAX: usize = 4096;
/// Only this many nodes, those with the lowest ids, advertise absent writers. Otherwise each death would change all rows.
pub(super) const ADVERTISERS: usize = 16;

/// The entries for the last epochs of each writer, this node included.
#[derive(Debug, Default)]
pub(super) struct Writers {
    entries: BTreeMap<Source, WriterEntry>,
    pub(super) is_unsaved: bool,
    /// Whether the entry for this node's present epoch is among the unsaved ones.
    is_own_unsaved: bool,
    /// The number of messages so far that this entry did not cover when they were written.
    uncovered: u64,
    /// The least reach of that entry, if the driver wants it longer than [`REACH`] has it.
    least_reach: Micros,
    /// When this node wrote its first message.
    first_written: Option<Micros>,
    /// Whether a retained value was dropped for want of room. The node then stands in for nobody.
    pub(super) has_dropped: bool,
    /// The first levels of this node's stored values before its start; `None` without saved entries.
    pub(super) kept_before: Option<Levels>,
    pub(super) damage: Damage,
    /// The nodes that a listener has missed and that have not been seen since, each with when that last happened.
    pub(super) missed: BTreeMap<PeerId, Micros>,
    /// The members that are gone for good.
    pub(super) forgotten: BTreeSet<PeerId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct WriterEntry {
    pub(super) keeps: Levels,
    pub(super) writes: Levels,
    pub(super) answers: Levels,
    /// When the writer went; `None` while it is in reach. For this node's present epoch: a time after its last message.
    pub(super) gone: Option<Micros>,
    /// The time before `gone` in which this node was off. The writer may have gone at any moment of it. For this node's own
    /// epochs: the time from a message to `gone`.
    pub(super) unwatched: Micros,
    /// Whether the writer has stopped gracefully. Otherwise it may have gone on out of sight.
    pub(super) has_left: bool,
    /// The first levels below which this node has had all values of the writer at the epoch's end.
    pub(super) stood_in: Levels,
}

impl WriterEntry {
    fn levels(&self) -> Levels {
        self.keeps.with(self.writes).with(self.answers)
    }
}

impl Writers {
    /// Stores an entry. Beyond the limits, a writer's oldest epoch becomes part of its next, and the writer that has been
    /// absent longest is forgotten.
    pub(super) fn set(&mut self, source: Source, entry: WriterEntry) {
        let former = self.entries.insert(source, entry);
        self.is_unsaved |= former != Some(entry);
        if let Some((&first, &WriterEntry { writes, .. })) =
            self.entries.range(epochs(source.writer)).nth_back(EPOCHS_MAX)
        {
            self.entries.remove(&first);
            if let Some((_, next)) = self.entries.range_mut(epochs(source.writer)).next() {
                next.writes = next.writes.with(writes);
            }
        }
        if self.entries.len() > ENTRIES_MAX
            && let Some((&oldest, _)) = self.entries.iter().min_by_key(|(_, entry)| entry.gone.unwrap_or(Micros::MAX))
        {
            self.entries.remove(&oldest);
        }
    }

    /// Notes that the values are gone which this node has stored for absent writers.
    pub(super) fn stand_in_for_nobody(&mut self) {
        for entry in self.entries.values_mut() {
            self.is_unsaved |= std::mem::take(&mut entry.stood_in) != Levels::NONE;
        }
    }

    /// Removes the entry for the epoch before `source`, if that has only answered, and returns the levels of its questions. So
    /// restarts of responders do not push out the entries for dead writers.
    fn take_earlier_responder(&mut self, source: Source) -> Levels {
        let earlier = self.entries.range(*epochs(source.writer).start()..source).next_back();
        match earlier {
            Some((&earlier, &entry)) if entry.keeps.with(entry.writes) == Levels::NONE => {
                self.entries.remove(&earlier);
                entry.answers
            }
            _ => Levels::NONE,
        }
    }
}

impl Topics {
    /// Notes the `advert` in a writer's row. A row may be older than the entry, so it takes nothing away.
    /// Returns whether the entry is new.
    pub(super) fn note_row(&mut self, row: &PeerRow<'_>, advert: Advert) -> bool {
        if advert.keeps.with(advert.writes).with(advert.answers) == Levels::NONE {
            return false;
        }
        let source = Source { writer: row.peer, epoch: advert.epoch };
        if row.presence != Presence::Live && self.is_written_off(source) {
            return false;
        }
        let (known, was_noted) = (self.writers.entries.get(&source).copied(), self.has_noted(row.peer));
        let mut entry = known.unwrap_or_default();
        (entry.keeps, entry.writes) = (entry.keeps.with(advert.keeps), entry.writes.with(advert.writes));
        if row.presence != Presence::Left {
            entry.answers = entry.answers.with(advert.answers).with(self.writers.take_earlier_responder(source));
        } else if !entry.has_left {
            (entry.has_left, entry.gone) = (true, Some(self.now));
        }
        self.writers.set(source, entry);
        // A writer in a new epoch was seen, even if it has gone again before this node hears of it.
        if known.is_none() && (was_noted || row.presence == Presence::Live) {
            self.writers.missed.remove(&row.peer);
        }
        known.is_none()
    }

    /// Notes which writers have gone or returned.
    pub(super) fn review_writers(&mut self) {
        self.empty_forgotten_entries();
        let mut changed = Vec::new();
        for (source, entry) in self.writers.entries.iter().filter(|(source, _)| source.writer != self.me.writer) {
            let is_up_to_date = |peer: &Peer| entry.writes.without(peer.advert.writes) == Levels::NONE;
            let is_present = !entry.has_left
                && self.is_current(*source)
                && self.peers.get(&source.writer).is_some_and(is_up_to_date);
            let gone = if is_present { None } else { entry.gone.or(Some(self.now)) };
            // Nobody waits for the answer of a node that has left, whichever epoch has crashed before.
            let has_left = self.rows.get(&source.writer) == Some(&Presence::Left);
            let answers = if has_left { Levels::NONE } else { entry.answers };
            if (gone, answers) != (entry.gone, entry.answers) {
                let unwatched = if is_present { 0 } else { entry.unwatched };
                changed.push((*source, WriterEntry { gone, unwatched, answers, ..*entry }));
            }
        }
        for (source, entry) in changed {
            // A writer that is back may write values of which no stream tells.
            if entry.gone.is_none()
                && let Some(peer) = self.peers.get_mut(&source.writer)
            {
                peer.followed = None;
            }
            self.writers.set(source, entry);
        }
        let mut lower = self.rows.range(..self.me.writer).filter(|(_, presence)| **presence == Presence::Live);
        let is_advertiser = lower.nth(ADVERTISERS - 1).is_none();
        let mut misses = Levels::NONE;
        for (source, entry) in self.absent_entries() {
            if is_advertiser || source.writer == self.me.writer {
                misses = misses.with(entry.keeps).with(entry.writes);
            }
        }
        self.advertise(Advert { misses, ..self.advert });
    }

    /// Notes a message of this node. The entry reaches ahead, so that it is saved only now and then: by as long as the node has
    /// been writing.
    pub(super) fn note_written(&mut self, message: &Message) {
        if message.topic().is_record() {
            return;
        }
        let first = *self.writers.first_written.get_or_insert(self.now);
        let ahead = (self.now - first).clamp(REACH.0, REACH.1).max(self.writers.least_reach);
        let entry = self.writers.entries.get(&self.me).copied().unwrap_or_default();
        let writes = entry.writes.with(Levels::of(message.topic()));
        if writes != entry.writes || entry.gone < Some(self.now + ahead / 2) {
            self.writers.uncovered += u64::from(writes != entry.writes || entry.gone <= Some(self.now));
            self.writers.set(self.me, WriterEntry { writes, gone: Some(self.now + ahead), unwatched: ahead, ..entry });
            self.writers.is_own_unsaved = true;
        }
    }

    /// Notes that this node writes no more.
    pub(super) fn note_leaving(&mut self) {
        // The log's newest message may be a record, which no listener misses.
        if let Some(&entry @ WriterEntry { gone: Some(gone), .. }) = self.writers.entries.get(&self.me) {
            let early = (gone - self.log.newest).max(0);
            self.writers.set(
                self.me,
                WriterEntry { gone: Some(gone - early), unwatched: (entry.unwatched - early).max(0), ..entry },
            );
        }
    }

    /// Notes that this node has all values that it has asked the writer of `source` for, which has sent the end of its log.
    /// `is_kept` says whether the writer has heard of the levels that this node keeps.
    pub(super) fn stand_in(&mut self, source: Source, is_kept: bool) {
        let Some(client) = self.clients.get(&source.writer) else { return };
        for (id, awaited) in &client.wants {
            if let Some(interest) = self.interests.get_mut(id)
                && interest.options.values
                && awaited.is_none()
            {
                interest.stands_in.insert(source.writer, source.epoch);
            }
        }
        if let Some(entry) = self.writers.entries.get(&source) {
            let stood_in = if is_kept { client.keep } else { Levels::NONE };
            self.writers.set(source, WriterEntry { has_left: true, stood_in, ..*entry });
        }
        // At once, because only orphans are served.
        self.review_orphans();
    }

    /// The entries for epochs that their writers do not serve. A writer that has restarted speaks of its earlier epochs itself.
    pub(super) fn absent_entries(&self) -> impl Iterator<Item = (Source, &WriterEntry)> {
        let entries = self.writers.entries.iter().map(|(source, entry)| (*source, entry));
        entries.filter(|(source, entry)| {
            entry.gone.is_some_and(|gone| self.now - gone <= MEMORY)
                && self.has_restarted(*source) == (source.writer == self.me.writer)
        })
    }

    /// The first levels below which this node has seen `source` write.
    pub(super) fn noted_writes(&self, source: Source) -> Levels {
        self.writers.entries.get(&source).map_or(Levels::NONE, |entry| entry.writes)
    }

    /// Whether the writer of `source` is live in a later epoch.
    pub(super) fn has_restarted(&self, source: Source) -> bool {
        self.peers.get(&source.writer).is_some_and(|peer| peer.is_live() && source.epoch < peer.epoch)
    }

    /// The nodes that may have answered questions called `name`, and were not seen to leave, but have no row any more.
    #[must_use]
    pub fn forgotten_responders(&mut self, now: Now, name: &Topic) -> Vec<PeerId> {
        self.advance(now);
        let mut responders = Vec::new();
        for (source, entry) in self.absent_entries() {
            if entry.answers.overlaps(Levels::of(name)) && !self.rows.contains_key(&source.writer) {
                responders.push(source.writer);
            }
        }
        responders.dedup();
        responders
    }

    /// The writers and responders that have gone without stopping in good order, and are neither back nor forgotten.
    #[must_use]
    pub fn dead_writers(&self) -> Vec<PeerId> {
        let mut dead = Vec::new();
        for (source, entry) in self.absent_entries() {
            let is_last =
                self.writers.entries.range(epochs(source.writer)).next_back().is_some_and(|(last, _)| *last == source);
            let is_here = source.writer == self.me.writer || self.has_live_row(&source.writer);
            let levels = entry.keeps.with(entry.writes).with(entry.answers.without_viewer_questions());
            if is_last && !is_here && !entry.has_left && levels.overlaps(Levels::ALL.without_records()) {
                dead.push(source.writer);
            }
        }
        dead
    }

    /// For each writer the worst gap that a running listener or MQTT client has got since the last call. An uncertain gap counts
    /// only if the epoch has ended, since the messages may still come otherwise, and if it has written more than records.
    pub fn take_losses(&mut self) -> Vec<Gap> {
        let mut losses = Vec::new();
        for (writer, gap) in std::mem::take(&mut self.inbox.losses) {
            let entry = gap.ended_epoch.and_then(|epoch| self.writers.entries.get_key_value(&Source { writer, epoch }));
            if gap.is_certain || entry.is_some_and(|(source, entry)| self.has_written(*source, entry, Levels::ALL)) {
                losses.push(gap);
            }
        }
        losses
    }

    /// Lets the entries for forgotten writers name no level. One with a live row keeps its entries, since it may only be slow.
    fn empty_forgotten_entries(&mut self) {
        for (source, entry) in &mut self.writers.entries {
            if self.writers.forgotten.contains(&source.writer) && self.rows.get(&source.writer) != Some(&Presence::Live)
            {
                let empty = WriterEntry { gone: entry.gone, ..WriterEntry::default() };
                self.writers.is_unsaved |= *entry != empty;
                *entry = empty;
            }
        }
    }

    /// Whether the last noted epoch of `writer` is [written off](Self::is_written_off).
    pub(super) fn is_last_written_off(&self, writer: PeerId) -> bool {
        self.writers.entries.range(epochs(writer)).next_back().is_some_and(|(last, _)| self.is_written_off(*last))
    }

    /// Whether nothing of `source` is missed here, whatever other nodes say: its writer is forgotten, or was after that epoch.
    pub(super) fn is_written_off(&self, source: Source) -> bool {
        let mut from_then_on = self.writers.entries.range(source..=*epochs(source.writer).end());
        self.is_forgotten(&source.writer)
            || from_then_on.any(|(_, entry)| entry.levels() == Levels::NONE && !entry.has_left)
    }

    /// Whether this node has an entry for `peer`.
    #[must_use]
    pub fn has_noted(&self, peer: PeerId) -> bool {
        self.writers.entries.range(epochs(peer)).next().is_some()
    }

    /// Forgets the writers that have been absent for too long.
    pub(super) fn sweep_writers(&mut self) {
        let before = self.writers.entries.len();
        self.writers.entries.retain(|_, entry| entry.gone.is_none_or(|gone| self.now - gone <= MEMORY));
        self.writers.is_unsaved |= self.writers.entries.len() < before;
        self.review_writers();
    }

    /// Whether [`Topics::pack_writers`] has news.
    #[must_use]
    pub const fn has_unsaved_writers(&self) -> bool {
        self.writers.is_unsaved
    }

    /// Whether those news are of this node's own messages. They must be saved at once, or a crash could go unreported.
    #[must_use]
    pub const fn has_unsaved_epoch(&self) -> bool {
        self.writers.is_own_unsaved
    }

    /// A count that rises with each message whose loss by a crash would go unreported until the entries are saved again.
    #[must_use]
    pub const fn epoch_mark(&self) -> u64 {
        self.writers.uncovered
    }

    /// Lets further messages of the same first levels cause [`Topics::has_unsaved_epoch`] at most once in each `interval`.
    pub fn set_epoch_save_interval(&mut self, interval: Duration) {
        self.writers.least_reach = micros(interval).min(MEMORY) * 2;
    }

    /// The entries for writers, for [`Topics::unpack_writers`].
    pub fn pack_writers(&mut self, now: Now) -> Vec<u8> {
        self.advance(now);
        (self.writers.is_unsaved, self.writers.is_own_unsaved) = (false, false);
        let mut out = Vec::new();
        self.advert.keeps.put(&mut out, 0);
        self.damaged_levels().put(&mut out, 0);
        (self.writers.damage.at - self.now).put(&mut out, 0);
        for (source, entry) in &self.writers.entries {
            source.put(&mut out, 0);
            // Only a broker has the values of others on disk.
            let is_stored = self.mqtt.is_broker() && !self.writers.has_dropped;
            for levels in
                [entry.keeps, entry.writes, entry.answers, if is_stored { entry.stood_in } else { Levels::NONE }]
            {
                levels.put(&mut out, 0);
            }
            entry.has_left.put(&mut out, 0);
            entry.gone.map_or(TIME_MAX, |gone| gone - self.now).put(&mut out, 0);
            entry.unwatched.put(&mut out, 0);
        }
        out
    }

    /// Takes the entries that this node has packed `age` ago, before a restart. Returns `None` if they are malformed.
    pub fn unpack_writers(&mut self, now: Now, age: Duration, mut input: &[u8]) -> Option<()> {
        self.advance(now);
        let kept = Levels::take(&mut input, 0)?;
        let damaged = Levels::take(&mut input, 0)?;
        let damaged_at = self.now + (Micros::take(&mut input, 0)? - micros(age)).min(0);
        let mut entries = Vec::new();
        while !input.is_empty() {
            let source = Source::take(&mut input, 0)?;
            let mut levels = || Levels::take(&mut input, 0);
            let (keeps, writes, answers, stood_in) = (levels()?, levels()?, levels()?, levels()?);
            let has_left = bool::take(&mut input, 0)?;
            // A writer that was in reach may have run until now.
            let reach = Micros::take(&mut input, 0)?;
            let after_saving = reach.min(micros(age));
            let gone = Some(self.now - micros(age) + after_saving);
            let added = if source.writer == self.me.writer { after_saving - reach } else { after_saving.max(0) };
            let unwatched = (Micros::take(&mut input, 0)? + added).max(0);
            entries.push((source, WriterEntry { keeps, writes, answers, gone, unwatched, has_left, stood_in }));
        }
        for (source, entry) in entries {
            self.writers.set(source, entry);
        }
        self.writers.kept_before = Some(kept);
        if damaged != Levels::NONE {
            self.set_damage(Damage { levels: damaged, at: damaged_at });
        }
        self.sweep_writers();
        self.settle();
        Some(())
    }
}
