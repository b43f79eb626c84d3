//! A node's notes on writers, so that a listener is told whose values and past messages it may lack.
//!
//! The peer table forgets an absent node after minutes, and at a restart. So each node notes the first levels of every writer
//! itself, and the driver keeps these notes on disk. A node also notes its own epochs, whose logs a crash destroys.
//!
//! A new subscription collects the notes of this node and of some peers, as [`Absence`]s. [`Topics::missed_writers`] judges them.
//! A writer that has stopped in good order is not missed if a node *stands in* for it: one that has read it to its end.

use std::{collections::BTreeMap, time::Duration};

use banyan_gossip::PeerId;

use super::{
    Now, PeerRow, Presence, Topics,
    follow::{EPOCHS_MAX, State, epochs},
    listeners::{Interest, Phase},
    peers::Peer,
};
use crate::{
    Filter, Message, Micros, SECOND, TIME_MAX, Topic,
    advert::{Advert, Levels},
    message::Source,
    micros,
    wire::{Absence, Field},
};

/// How long an absent writer is remembered. A night's outage is shorter, and a retired node is not missed for ever.
const MEMORY: Micros = 24 * 3600 * SECOND;
/// The least and the most time by which a node's note on its own epoch reaches beyond its last message.
const REACH: (Micros, Micros) = (SECOND, 60 * SECOND);
/// Most notes of a node, and most absences of a subscription.
const NOTES_MAX: usize = 4096;
/// Only this many nodes, those with the lowest ids, advertise absent writers. Otherwise each death would change all rows.
pub(super) const ADVERTISERS: usize = 16;

/// The notes on the last epochs of each writer, this node included.
#[derive(Debug, Default)]
pub(super) struct Writers {
    notes: BTreeMap<Source, Note>,
    is_unsaved: bool,
    /// When this node wrote its first message.
    first_written: Option<Micros>,
    /// Whether a last value was dropped for want of room. The node then stands in for nobody.
    pub(super) has_dropped: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Note {
    keeps: Levels,
    writes: Levels,
    /// When the writer went; `None` while it is in reach. For this node's present epoch: a time after its last message.
    gone: Option<Micros>,
    /// Whether the writer has stopped in good order. Otherwise it may have gone on out of sight.
    has_left: bool,
    /// The first levels below which this node has had all values of the writer at the epoch's end.
    stood_in: Levels,
}

impl Writers {
    /// Stores a note. Beyond the limit, the writer that has been absent longest is forgotten.
    fn set(&mut self, source: Source, note: Note) {
        let former = self.notes.insert(source, note);
        self.is_unsaved |= former != Some(note);
        if let Some((&first, _)) = self.notes.range(epochs(source.writer)).nth_back(EPOCHS_MAX) {
            self.notes.remove(&first);
        }
        if self.notes.len() > NOTES_MAX
            && let Some((&oldest, _)) = self.notes.iter().min_by_key(|(_, note)| note.gone.unwrap_or(Micros::MAX))
        {
            self.notes.remove(&oldest);
        }
    }
}

impl Topics {
    /// Notes the `advert` in a writer's row. A row may be older than the note, so it takes nothing away.
    pub(super) fn note_row(&mut self, row: &PeerRow<'_>, advert: Advert) {
        if advert.keeps.with(advert.writes) == Levels::NONE {
            return;
        }
        let source = Source { writer: row.peer, epoch: advert.epoch };
        let mut note = self.writers.notes.get(&source).copied().unwrap_or_default();
        (note.keeps, note.writes) = (note.keeps.with(advert.keeps), note.writes.with(advert.writes));
        if row.presence == Presence::Left && !note.has_left {
            (note.has_left, note.gone) = (true, Some(self.now));
        }
        self.writers.set(source, note);
    }

    /// Notes which writers have gone or returned.
    pub(super) fn review_writers(&mut self) {
        let mut changed = Vec::new();
        for (source, note) in self.writers.notes.iter().filter(|(source, _)| source.writer != self.me.writer) {
            let is_up_to_date = |peer: &Peer| note.writes.without(peer.advert.writes) == Levels::NONE;
            let is_present =
                !note.has_left && self.is_current(*source) && self.peers.get(&source.writer).is_some_and(is_up_to_date);
            if is_present == note.gone.is_some() {
                changed.push((*source, Note { gone: (!is_present).then_some(self.now), ..*note }));
            }
        }
        for (source, note) in changed {
            self.writers.set(source, note);
        }
        let mut lower = self.rows.range(..self.me.writer).filter(|(_, presence)| **presence == Presence::Live);
        let is_advertiser = lower.nth(ADVERTISERS - 1).is_none();
        let mut misses = Levels::NONE;
        for (source, note) in self.absent_notes() {
            if is_advertiser || source.writer == self.me.writer {
                misses = misses.with(note.keeps).with(note.writes);
            }
        }
        self.advertise(Advert { misses, ..self.advert });
    }

    /// Notes a message of this node. The note reaches ahead, so that it is saved only now and then: by as long as the node has
    /// been writing.
    pub(super) fn note_written(&mut self, message: &Message) {
        if message.topic().is_record() {
            return;
        }
        let first = *self.writers.first_written.get_or_insert(self.now);
        let ahead = (self.now - first).clamp(REACH.0, REACH.1);
        let note = self.writers.notes.get(&self.me).copied().unwrap_or_default();
        let writes = note.writes.with(Levels::of(message.topic()));
        if writes != note.writes || note.gone < Some(self.now + ahead / 2) {
            self.writers.set(self.me, Note { writes, gone: Some(self.now + ahead), ..note });
        }
    }

    /// Notes that this node writes no more.
    pub(super) fn note_leaving(&mut self) {
        if let Some(note) = self.writers.notes.get(&self.me) {
            self.writers.set(self.me, Note { gone: note.gone.min(Some(self.log.newest)), ..*note });
        }
    }

    /// Notes that this node has all values that it has asked the writer of `source` for, which has sent the end of its log.
    /// `is_kept` says whether the writer has heard of the levels that this node keeps.
    pub(super) fn stand_in(&mut self, source: Source, is_kept: bool) {
        let Some(client) = self.clients.get(&source.writer) else { return };
        for (id, awaited) in &client.wants {
            if let Some(interest) = self.interests.get_mut(id)
                && interest.asked.values
                && awaited.is_none()
            {
                interest.stands_in.insert(source.writer, source.epoch);
            }
        }
        if let Some(note) = self.writers.notes.get(&source) {
            let stood_in = if is_kept { client.keep } else { Levels::NONE };
            self.writers.set(source, Note { has_left: true, stood_in, ..*note });
        }
        // At once, because only orphans are served.
        self.review_orphans();
    }

    /// The notes on epochs that their writers do not serve. A writer that has restarted speaks of its earlier epochs itself.
    fn absent_notes(&self) -> impl Iterator<Item = (Source, &Note)> {
        let notes = self.writers.notes.iter().map(|(source, note)| (*source, note));
        notes.filter(|(source, note)| {
            note.gone.is_some_and(|gone| self.now - gone <= MEMORY)
                && self.has_restarted(*source) == (source.writer == self.me.writer)
        })
    }

    /// Whether the writer of `source` is live in a later epoch.
    fn has_restarted(&self, source: Source) -> bool {
        self.peers.get(&source.writer).is_some_and(|peer| peer.is_live() && source.epoch < peer.epoch)
    }

    /// This node's reports on the absent writers that `filters` may concern.
    pub(super) fn absences(&self, filters: &[Filter]) -> Vec<Absence> {
        let levels = Levels::matching_any(filters);
        let mut absences = Vec::new();
        for (source, note) in self.absent_notes().filter(|(_, note)| note.keeps.with(note.writes).overlaps(levels)) {
            let is_covered = |filter: &Filter| self.has_values(source, note, filter);
            let gone = note.gone.unwrap_or(self.now);
            let ended = if note.has_left { gone } else { TIME_MAX };
            absences.push(Absence {
                source,
                keeps: note.keeps,
                writes: note.writes,
                gone,
                quiet: self.quiet_since(source, filters).unwrap_or(ended),
                has_stand_in: note.has_left && !self.writers.has_dropped && filters.iter().all(is_covered),
            });
        }
        absences
    }

    /// Whether this node has every value that the writer of `source` has had for `filter`.
    fn has_values(&self, source: Source, note: &Note, filter: &Filter) -> bool {
        if !note.keeps.without(note.stood_in).overlaps(Levels::matching(filter)) {
            return true;
        }
        self.covering_interests(filter).any(|interest| interest.stands_in.get(&source.writer) == Some(&source.epoch))
    }

    /// Handles what `sender` says of an absent writer. Its values for subscription `id` have come before.
    pub(super) fn on_absence(&mut self, sender: PeerId, id: u64, mut absence: Absence) {
        if !self.may_speak_for(&sender, &absence.source.writer, id) {
            (absence.quiet, absence.has_stand_in) = (TIME_MAX, false);
        }
        let Some(mut interest) = self.interests.remove(&id) else { return };
        if sender != absence.source.writer {
            if interest.is_syncing() {
                interest.add_absence(absence);
            }
        } else if self.has_restarted(absence.source) && interest.phase != Phase::Retired && interest.may_lack(&absence)
        {
            // The writer speaks of an earlier epoch. That ends like any other: with its saved log, with copies, or with a gap.
            self.place_ended(&mut interest, absence.source);
            self.due.interests.insert(id);
        }
        self.interests.insert(id, interest);
    }

    /// The writers out of reach whose values or past messages `interest` may lack. Ends its collecting of absences.
    pub(super) fn missed_writers(&self, interest: &mut Interest) -> Vec<PeerId> {
        for absence in self.absences(&interest.asked.filters) {
            interest.add_absence(absence);
        }
        let absences = std::mem::take(&mut interest.absences);
        let mut missed = Vec::new();
        for (source, absence) in &absences {
            // Only the last epoch has the writer's present values.
            let is_last = absences.range(epochs(source.writer)).next_back().is_some_and(|(last, _)| last == source);
            let lacks_values = is_last && !absence.has_stand_in;
            if is_last && absence.has_stand_in && interest.asked.values {
                interest.stands_in.insert(source.writer, source.epoch);
            }
            if self.is_asked(*source, interest.levels) {
                continue;
            }
            // A dead writer may be writing behind a cut, or may have written in an epoch that nobody has seen.
            let is_dead = self.rows.get(&source.writer) == Some(&Presence::Dead);
            let lacks_past = interest.has_history() && interest.may_lack(absence);
            if is_dead || lacks_past || (lacks_values && !self.has_newer_values(interest, absence)) {
                missed.push(source.writer);
            }
        }
        // A node that is alone since its start does not know who has become a writer meanwhile. A new one knows no id but its own.
        if self.is_alone() && !self.has_only_new_values(interest) {
            match self.missed_peers() {
                [] => missed.push(self.me.writer),
                former => missed.extend(former),
            }
        }
        missed
    }

    /// Whether the writer of `source` is asked itself for `levels`. A live row may be older than what others know of the writer.
    fn is_asked(&self, source: Source, levels: Levels) -> bool {
        let has_levels = |peer: &Peer| peer.advert.epoch == source.epoch && peer.advert.offers().overlaps(levels);
        self.has_restarted(source)
            || self.peers.get(&source.writer).is_some_and(|peer| peer.is_live() && has_levels(peer))
    }

    /// Whether each filter that the absent writer's values concern is one topic, with a value that was written after it went.
    fn has_newer_values(&self, interest: &Interest, absence: &Absence) -> bool {
        let is_concerned = |filter: &&Filter| absence.keeps.overlaps(Levels::matching(filter));
        let is_replaced = |filter: &Filter| {
            let value = Topic::new(filter.as_str()).ok().and_then(|topic| self.value(&topic));
            value.is_some_and(|value| value.born > absence.gone.min(absence.quiet))
        };
        interest.asked.filters.iter().filter(is_concerned).all(is_replaced)
    }

    /// Whether each filter of `interest` has a value, and all of them were written since this node's start.
    fn has_only_new_values(&self, interest: &Interest) -> bool {
        interest.asked.filters.iter().all(|filter| {
            let values = self.values_below(filter.prefix()).filter(|value| filter.matches(value.topic()));
            values.map(|value| value.born).min() >= Some(0)
        })
    }

    /// Forgets the writers that have been absent for too long.
    pub(super) fn sweep_writers(&mut self) {
        let before = self.writers.notes.len();
        self.writers.notes.retain(|_, note| note.gone.is_none_or(|gone| self.now - gone <= MEMORY));
        self.writers.is_unsaved |= self.writers.notes.len() < before;
        self.review_writers();
    }

    /// Whether [`Topics::pack_writers`] has news.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_unsaved_writers(&self) -> bool {
        self.writers.is_unsaved
    }

    /// The notes on writers, for [`Topics::unpack_writers`]. The next ones may be packed only after `pause`.
    #[doc(hidden)]
    pub fn pack_writers(&mut self, now: Now, pause: Duration) -> Vec<u8> {
        self.advance(now);
        self.writers.is_unsaved = false;
        let mut out = Vec::new();
        for (source, note) in &self.writers.notes {
            source.put(&mut out, 0);
            // Only a keeper has the values of others on disk.
            let is_stored = self.keeper.is_some() && !self.writers.has_dropped;
            for levels in [note.keeps, note.writes, if is_stored { note.stood_in } else { Levels::NONE }] {
                levels.put(&mut out, 0);
            }
            note.has_left.put(&mut out, 0);
            let unsaved = if *source == self.me && !self.leaving { micros(pause) } else { 0 };
            note.gone.map_or(TIME_MAX, |gone| (gone + unsaved - self.now).min(TIME_MAX)).put(&mut out, 0);
        }
        out
    }

    /// Takes the notes that this node has packed `age` ago, before a restart. Returns `None` if they are malformed.
    #[doc(hidden)]
    pub fn unpack_writers(&mut self, now: Now, age: Duration, mut input: &[u8]) -> Option<()> {
        self.advance(now);
        let mut notes = Vec::new();
        while !input.is_empty() {
            let source = Source::take(&mut input, 0)?;
            let mut levels = || Levels::take(&mut input, 0);
            let (keeps, writes, stood_in) = (levels()?, levels()?, levels()?);
            let has_left = bool::take(&mut input, 0)?;
            // A writer that was in reach may have run until now.
            let gone = self.now + (Micros::take(&mut input, 0)? - micros(age)).min(0);
            notes.push((source, Note { keeps, writes, gone: Some(gone), has_left, stood_in }));
        }
        for (source, note) in notes {
            self.writers.set(source, note);
        }
        self.sweep_writers();
        self.settle();
        Some(())
    }
}

impl Interest {
    /// Whether the listener waits for this subscription's [`Item::Synced`](crate::Item::Synced).
    pub(super) fn is_syncing(&self) -> bool {
        self.asked.synced && self.phase < Phase::Synced
    }

    /// Whether the subscription has asked for past messages.
    pub(super) const fn has_history(&self) -> bool {
        self.since < self.created
    }

    /// Merges `absence` with what others have said of the same epoch. The later `gone` counts, since a node may have lost sight of
    /// a writer that went on.
    fn add_absence(&mut self, absence: Absence) {
        if let Some(known) = self.absences.get_mut(&absence.source) {
            known.keeps = known.keeps.with(absence.keeps);
            known.writes = known.writes.with(absence.writes);
            known.gone = known.gone.max(absence.gone);
            known.quiet = known.quiet.min(absence.quiet);
            known.has_stand_in |= absence.has_stand_in;
        } else if self.absences.len() < NOTES_MAX {
            self.absences.insert(absence.source, absence);
        }
    }

    /// Whether the subscription asks for messages that the absent epoch may have, and has neither got them nor a gap.
    fn may_lack(&self, absence: &Absence) -> bool {
        let place = self.places.get(&absence.source);
        self.since < absence.gone.min(absence.quiet)
            && absence.writes.overlaps(self.levels)
            && !place.is_some_and(|place| place.state == State::Closed || place.gap_reported)
    }
}
