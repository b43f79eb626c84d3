//! Decides which absent writers are reported to a listener (a local subscriber), because it may lack their messages or retained
//! values. Reports are per *epoch*: one run of a writer's process. An [`Interest`] is a subscription with its state.
//!
//! A new subscription collects the [writer tables](super::writers) of this node and of some peers, as [`Absence`]s.
//! [`Topics::missed_writers`] judges them. A writer that has stopped gracefully is not missed if a node *stands in* for it: one
//! that has read it to its end.
//!
//! A missed writer is only a warning for a listener that keeps running: a loss is certain only if the writer itself says so,
//! after its restart. For one that ends at [`Item::Synced`](crate::Item::Synced), it is a failure unless some node was receiving
//! the writer's values until it was lost.

use std::time::Duration;

use banyan_gossip::{PeerId, sort};

use super::{
    Now, Presence, Topics,
    damage::UNSURE,
    follow::{State, epochs},
    listeners::{Interest, Phase},
    peers::Peer,
    writers::{ENTRIES_MAX, WriterEntry},
};
use crate::{
    Filter, Gap, GapReason, TIME_MAX, Topic,
    advert::{Advert, Levels},
    message::Source,
    micros,
    wire::Absence,
};

/// The values that a stream from a writer has kept up to date.
#[derive(Debug, Clone, Default)]
pub(super) struct Followed {
    epoch: u64,
    /// All values below these first levels.
    levels: Levels,
    /// The values of these subscriptions.
    interests: Vec<u64>,
}

/// The writers that a subscription has not reached. The fields are those of [`Item::Synced`](crate::Item::Synced).
#[derive(Debug, Default)]
pub(super) struct Missed {
    pub(super) unreached: Vec<PeerId>,
    pub(super) missing: Vec<PeerId>,
}

impl Missed {
    fn add(&mut self, writer: PeerId, is_missing: bool) {
        self.unreached.push(writer);
        if is_missing {
            self.missing.push(writer);
        }
    }
}

impl Topics {
    /// This node's reports on the absent writers that `filters` may concern.
    pub(super) fn absences(&self, filters: &[Filter]) -> Vec<Absence> {
        let levels = Levels::matching_any(filters);
        let mut absences = Vec::new();
        for (source, entry) in self.absent_entries() {
            if !entry.keeps.overlaps(levels.without_records()) && !self.has_written(source, entry, levels) {
                continue;
            }
            let is_covered = |filter: &Filter| self.has_values(source, entry, filter);
            let gone = entry.gone.unwrap_or(self.now);
            let ended = if entry.has_left { gone } else { TIME_MAX };
            absences.push(Absence {
                source,
                keeps: entry.keeps,
                writes: entry.writes,
                gone,
                seen: gone - entry.unwatched,
                quiet: self.quiet_since(source, filters).unwrap_or(ended),
                has_stand_in: entry.has_left && !self.writers.has_dropped && filters.iter().all(is_covered),
                was_followed: !entry.has_left && self.has_followed(source, entry.keeps, filters),
            });
        }
        absences
    }

    /// Whether `source` has written other messages than records (the internal ones of MQTT brokers) below the first topic
    /// `levels`. A node's entries for itself have no records, so there a first level that shares their bit is not mistaken for
    /// them.
    pub(super) fn has_written(&self, source: Source, entry: &WriterEntry, levels: Levels) -> bool {
        entry.writes.overlaps(if source.writer == self.me.writer { levels } else { levels.without_records() })
    }

    /// Whether this node has every value that the writer of `source` has had for `filter`.
    fn has_values(&self, source: Source, entry: &WriterEntry, filter: &Filter) -> bool {
        if !entry.keeps.without(entry.stood_in).overlaps(Levels::matching(filter)) {
            return true;
        }
        self.covering_interests(filter).any(|interest| interest.stands_in.get(&source.writer) == Some(&source.epoch))
    }

    /// What the open stream from `writer` keeps up to date; `None` without one, or before its first answer.
    pub(super) fn following(&self, writer: &PeerId) -> Option<Followed> {
        let client = self.clients.get(writer)?;
        let mut interests = Vec::new();
        for (id, awaited) in &client.wants {
            if awaited.is_none() && self.interests.get(id).is_some_and(|interest| interest.options.values) {
                interests.push(*id);
            }
        }
        Some(Followed { epoch: client.epoch?, levels: client.keep, interests })
    }

    /// Whether this node was receiving the values of `source` for `filters` for as long as it could. They lie below `keeps`.
    fn has_followed(&self, source: Source, keeps: Levels, filters: &[Filter]) -> bool {
        let followed = self.following(&source.writer).or_else(|| self.peers.get(&source.writer)?.followed.clone());
        let followed = followed.filter(|it| it.epoch == source.epoch && !self.writers.has_dropped).unwrap_or_default();
        filters.iter().all(|filter| {
            let mut covering =
                [&self.trie, &self.retired_trie].into_iter().flat_map(|trie| trie.covering(filter.as_str()));
            !keeps.without(followed.levels).overlaps(Levels::matching(filter))
                || covering.any(|id| followed.interests.contains(&id))
        })
    }

    /// Handles what `sender` says of an absent writer. Its values for subscription `id` have come before.
    pub(super) fn on_absence(&mut self, sender: PeerId, id: u64, mut absence: Absence) {
        let is_credible = self.may_speak_for(&sender, &absence.source.writer, id);
        if !is_credible {
            (absence.quiet, absence.has_stand_in, absence.was_followed) = (TIME_MAX, false, false);
        }
        let Some(mut interest) = self.interests.remove(&id) else { return };
        let is_own = sender == absence.source.writer;
        let is_missed = if !interest.is_told_of_absences() || !is_own && self.is_written_off(absence.source) {
            false
        } else if is_own && absence.keeps != Levels::NONE {
            // The writer speaks of values that it has lost.
            interest.damages.insert((sender, absence.source.epoch != UNSURE), absence);
            false
        } else if is_own {
            self.has_restarted(absence.source)
        } else if interest.is_syncing() {
            interest.add_absence(absence);
            false
        } else {
            is_credible && absence.seen > interest.created && self.is_unseen(absence.source, interest.levels)
        };
        if is_missed && interest.may_lack(&absence) {
            // The epoch ends like any other: with its saved log, with copies, or with a gap.
            let is_certain = is_own && absence.seen > interest.since;
            self.add_ended_epoch(&mut interest, absence.source, is_certain);
            self.due.interests.insert(id);
        }
        if is_missed
            && is_own
            && let Some(position) = interest.positions.get_mut(&absence.source)
            && !(position.is_short || position.has_copies)
            && absence.seen > if position.span.is_some() { position.lost.unwrap_or(self.now) } else { interest.since }
        {
            // A gap that was reported as possible is reported again, as certain.
            (position.is_short, position.gap_reported) = (true, false);
            self.due.interests.insert(id);
        }
        self.interests.insert(id, interest);
    }

    /// Handles the `advert` of an epoch that `writer` has begun and ended while this node was out of reach. Running listeners get
    /// its copies, or a gap. An MQTT session waits for the writer's log instead.
    pub(super) fn on_unseen_epoch(&mut self, writer: PeerId, advert: Advert) {
        let Some(peer) = self.peers.get_mut(&writer) else { return };
        peer.note_over(self.now, advert.epoch);
        let source = Source { writer, epoch: advert.epoch };
        for (id, interest) in &mut self.interests {
            if interest.is_told_of_absences() && advert.writes.overlaps(interest.levels) && !interest.has_passed(source)
            {
                interest.positions.entry(source).or_default();
                self.due.interests.insert(*id);
            }
        }
    }

    /// The writers whose values or past messages `interest` may lack, including the `silent` ones, which are not known to be
    /// absent. Ends its collecting of absences.
    pub(super) fn missed_writers(&mut self, interest: &mut Interest, silent: Vec<PeerId>) -> Missed {
        let mut missed = Missed::default();
        for writer in silent {
            let is_followed = self.peers.get(&writer).is_some_and(|peer| {
                let source = Source { writer, epoch: peer.advert.epoch };
                self.has_followed(source, peer.advert.keeps, &interest.options.filters)
            });
            missed.add(writer, interest.has_history() || !is_followed);
        }
        for absence in self.absences(&interest.options.filters) {
            interest.add_absence(absence);
        }
        let absences = std::mem::take(&mut interest.absences);
        for (source, absence) in &absences {
            // Only the last epoch has the writer's present values.
            let is_last = absences.range(epochs(source.writer)).next_back().is_some_and(|(last, _)| last == source);
            let lacks_values = is_last && !absence.has_stand_in;
            if is_last && absence.has_stand_in && interest.options.values {
                interest.stands_in.insert(source.writer, source.epoch);
            }
            if self.is_asked(*source, interest.levels) {
                continue;
            }
            // A dead writer may be writing behind a partition, or may have written in an epoch that nobody has seen.
            let is_dead = self.is_dead(&source.writer);
            let lacks_past = interest.has_history() && interest.may_lack(absence);
            let lacks_values = lacks_values && !self.has_newer_values(interest, absence);
            if is_dead || lacks_past || lacks_values {
                missed.add(source.writer, interest.has_history() || (lacks_values && !absence.was_followed));
            }
        }
        // A node that is alone does not know who has become a writer meanwhile.
        let unheard = self.unheard_peers();
        if !unheard.is_empty() && !self.has_only_new_values(interest) {
            let may_be_only_node = self.is_own_bootstrap && self.missed_peers().is_empty();
            let is_missing = !may_be_only_node && (interest.has_history() || !self.has_value_for_each_filter(interest));
            for peer in unheard {
                missed.add(peer, is_missing);
            }
        }
        self.drop_forgotten(&mut missed.unreached);
        missed.missing.retain(|writer| missed.unreached.contains(writer));
        missed.unreached.extend(self.damaged_writers(interest));
        for writers in [&mut missed.unreached, &mut missed.missing] {
            sort::ascending(writers);
            writers.dedup();
        }
        missed
    }

    /// The writers that are out of reach, and whose messages of the last `time` a listener with `filters` has not got to
    /// their end. A listener gets their messages or a gap only later, so one that ends now may lack messages.
    pub fn lost_writers(&mut self, now: Now, filters: &[Filter], time: Duration) -> Vec<PeerId> {
        self.advance(now);
        let levels = Levels::matching_any(filters);
        let start = self.now - micros(time);
        let mut lost = self.unheard_peers();
        for (source, entry) in self.absent_entries() {
            let is_recent = self.is_dead(&source.writer) || entry.gone > Some(start);
            let is_asked = self.is_asked(source, levels.without_records());
            if is_recent && !entry.has_left && self.has_written(source, entry, levels) && !is_asked {
                lost.push(source.writer);
            }
        }
        let is_meant = |interest: &&Interest| interest.phase != Phase::Retired && interest.options.filters == filters;
        if let Some(interest) =
            self.interests.values().filter(is_meant).min_by_key(|interest| interest.since.abs_diff(start))
        {
            // A stream ends before the peer table shows it, and an epoch that has just ended waits for copies.
            for (source, position) in &interest.positions {
                let is_cut_off = position.span.is_some() || !self.is_current(*source);
                if position.state == State::Idle
                    && !position.gap_reported
                    && is_cut_off
                    && !self.is_written_off(*source)
                {
                    lost.push(source.writer);
                }
            }
        }
        self.drop_forgotten(&mut lost);
        sort::ascending(&mut lost);
        lost.dedup();
        lost
    }

    /// The running writers that may have lost values which `interest` lacks. A certain loss is told as a gap too.
    fn damaged_writers(&mut self, interest: &mut Interest) -> Vec<PeerId> {
        let mut writers = Vec::new();
        for ((writer, is_certain), damage) in std::mem::take(&mut interest.damages) {
            if self.has_newer_values(interest, &damage) {
                continue;
            }
            if is_certain {
                self.report_gap(interest, Gap::certain(writer, None, GapReason::Damaged));
            }
            writers.push(writer);
        }
        writers
    }

    /// The peers that a node has not met since its start, while it has met none. A new node knows no id but its own.
    fn unheard_peers(&self) -> Vec<PeerId> {
        match self.missed_peers() {
            [] if self.is_alone() => vec![self.me.writer],
            former => former.iter().copied().filter(|peer| !self.is_last_written_off(*peer)).collect(),
        }
    }

    /// Whether `source` has written below `levels` out of this node's sight, and its writer is not here to contradict.
    fn is_unseen(&self, source: Source, levels: Levels) -> bool {
        !self.noted_writes(source).overlaps(levels) && !self.has_live_row(&source.writer)
    }

    /// Whether `node` is live in the peer table.
    #[must_use]
    pub fn has_live_row(&self, node: &PeerId) -> bool {
        self.rows.get(node) == Some(&Presence::Live)
    }

    fn is_dead(&self, writer: &PeerId) -> bool {
        self.rows.get(writer) == Some(&Presence::Dead)
    }

    /// Whether the writer of `source` is asked itself for `levels`. The peer table may be older than what others know.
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
            value.is_some_and(|value| value.written > absence.gone.min(absence.quiet))
        };
        interest.options.filters.iter().filter(is_concerned).all(is_replaced)
    }

    fn has_value_for_each_filter(&self, interest: &Interest) -> bool {
        let has_value = |filter: &Filter| self.values_below(filter.prefix()).any(|value| filter.matches(value.topic()));
        interest.options.filters.iter().all(has_value)
    }

    /// Whether each filter of `interest` has a value, and all of them were written since this node's start.
    fn has_only_new_values(&self, interest: &Interest) -> bool {
        interest.options.filters.iter().all(|filter| {
            let values = self.values_below(filter.prefix()).filter(|value| filter.matches(value.topic()));
            values.map(|value| value.written).min() >= Some(0)
        })
    }
}

impl Interest {
    /// Whether the subscription runs, and has asked for reports on absent writers. Those of MQTT sessions have not.
    pub(super) fn is_told_of_absences(&self) -> bool {
        self.options.synced && self.phase != Phase::Retired
    }

    /// Whether the listener waits for this subscription's [`Item::Synced`](crate::Item::Synced).
    pub(super) fn is_syncing(&self) -> bool {
        self.options.synced && self.phase < Phase::Synced
    }

    /// Whether the subscription has asked for past messages.
    pub(super) const fn has_history(&self) -> bool {
        self.since < self.created
    }

    /// Whether `peer` has yet to speak of absent epochs. It has come or restarted after the subscription's start, so it may know
    /// some that have ended unseen.
    pub(super) fn awaits_report(&self, id: &PeerId, peer: &Peer) -> bool {
        (peer.over_at > self.since || peer.arrived > self.created)
            && self.reported.get(id) < Some(&(peer.advert.epoch, peer.arrived))
    }

    /// Merges `absence` with what others have said of the same epoch. The later `gone` counts, since a node may have lost sight
    /// of a writer that went on.
    fn add_absence(&mut self, absence: Absence) {
        if let Some(known) = self.absences.get_mut(&absence.source) {
            known.keeps = known.keeps.with(absence.keeps);
            known.writes = known.writes.with(absence.writes);
            known.gone = known.gone.max(absence.gone);
            known.quiet = known.quiet.min(absence.quiet);
            known.has_stand_in |= absence.has_stand_in;
            known.was_followed |= absence.was_followed;
        } else if self.absences.len() < ENTRIES_MAX {
            self.absences.insert(absence.source, absence);
        }
    }

    /// Whether the subscription asks for messages that the absent epoch may have, and has neither got them nor a gap.
    fn may_lack(&self, absence: &Absence) -> bool {
        let position = self.positions.get(&absence.source);
        self.since < absence.gone.min(absence.quiet)
            && absence.writes.overlaps(self.levels)
            && !position.is_some_and(|position| position.state == State::Closed || position.gap_reported)
    }
}
