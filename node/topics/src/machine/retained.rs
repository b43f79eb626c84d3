//! Retained messages, called *values* here: storing them, and keeping each listener's (local subscriber's) view of them equal to
//! the node's. An [`Interest`] is a subscription with its state, and an *epoch* is one run of a writer's process.
//!
//! A value can reach a node twice: as a message in its writer's log, and in a separate frame. A listener should get it once.
//! So a changed value is marked as *pending* for each listener. The mark is cleared when the log delivers that message;
//! if the log will not, an [`Item::Value`](crate::Item) is sent instead. Delivering a superseded message marks the value again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use banyan_gossip::sort;
use banyan_tree::Right;

use super::{
    ADVERT_PROPAGATION, Handle, Topics,
    follow::State,
    listeners::{Interest, Phase},
};
use crate::{
    Gap, GapReason, MILLISECOND, Message, MessageId, Micros, OLD_REMOVALS_BYTES_MAX, RecordState, TIME_MAX, Topic,
    TopicError,
    advert::{Advert, Levels},
    claim_of,
    inbox::{Entry, FALLEN_BACK},
    journal::Record,
    message::Source,
    micros,
    values::{Class, Merged},
};

/// Least interval at which changed retained values are sent to nodes that do not get them from the log.
/// Changes of one topic within it are sent as one.
pub(super) const PUSH_INTERVAL: Micros = 250 * MILLISECOND;
/// A listener that got an outdated message gets the current value after this delay. More outdated messages often follow,
/// and one correction then covers them all.
const CORRECTION_DELAY: Micros = 250 * MILLISECOND;

impl Topics {
    pub(super) fn restore(&mut self, stored: Vec<Arc<Message>>) {
        let mut keeps = Levels::NONE;
        for message in stored {
            let age = self.age_of_stored(&message);
            keeps = keeps.with(Levels::of(message.topic()));
            self.values.remove(message.topic());
            let entry =
                self.values.insert(Arc::new(Message { written: -age, lag: 0, ..Arc::unwrap_or_clone(message) }), true);
            if entry.message.topic().is_record() && RecordState::of(entry.message.stamp).is_presumed() {
                entry.wills.get_or_insert_default().earlier_presumed = Some(claim_of(entry.message.stamp));
            }
        }
        self.advertise(Advert { keeps, ..self.advert });
        self.review_orphans();
    }

    /// The age of `message` if its writer's clock agrees with this node's.
    fn age_of_stamp(&self, message: &Message) -> Micros {
        self.unix_us.saturating_sub(message.stamp).min(TIME_MAX.unsigned_abs()) as Micros
    }

    /// The age of a message from the file.
    pub(super) fn age_of_stored(&self, message: &Message) -> Micros {
        (self.age_of_stamp(message) - message.lag).max(0)
    }

    /// `value` as it is saved: with its lag, so that its age outlasts a restart.
    pub(super) fn record_of(&self, value: &Arc<Message>) -> Record {
        let lag = (self.age_of_stamp(value) - (self.now - value.written)).max(0);
        Record { message: Arc::clone(value), lag, is_logged: false }
    }

    /// The retained value of `topic`, which may be a removal.
    #[must_use]
    pub fn value(&self, topic: &Topic) -> Option<&Arc<Message>> {
        self.values.get(topic).map(|entry| &entry.message)
    }

    /// The retained values of the topics that begin with `prefix`, with removals.
    pub fn values_below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Arc<Message>> {
        self.values.below(prefix, None).map(|entry| &entry.message)
    }

    /// The first levels of which this node wants all retained values.
    pub(super) const fn kept(&self) -> Levels {
        if self.mqtt.is_broker() { Levels::ALL } else { self.advert.keeps }
    }

    /// The number of changes of retained values and of the write-ahead log so far.
    /// All these changes are on disk once a save completes that began at this count or later.
    #[must_use]
    pub const fn value_mark(&self) -> u64 {
        self.values.changes + self.wal.appended()
    }

    /// Whether the file of retained values is out of date.
    #[must_use]
    pub fn has_unsaved(&self) -> bool {
        self.values.needs_rewrite || !self.values.unsaved.is_empty() || self.wal.has_unsaved()
    }

    /// Returns the unsaved values and messages of the write-ahead log, and whether they are the full set. The full set must
    /// replace the file; `all` forces it.
    pub fn take_unsaved(&mut self, all: bool) -> (Vec<Record>, bool) {
        let all = std::mem::take(&mut self.values.needs_rewrite) || all;
        let unsaved = std::mem::take(&mut self.values.unsaved);
        let mut records = self.take_wal_records(all);
        let entries: Vec<_> = if all {
            self.values.below("", None).filter(|entry| entry.durable).collect()
        } else {
            unsaved.iter().filter_map(|topic| self.values.get(topic)).collect()
        };
        records.extend(entries.into_iter().map(|entry| self.record_of(&entry.message)));
        (records, all)
    }

    pub(super) fn store_own(&mut self, message: &Arc<Message>) -> Result<(), TopicError> {
        if !self.values.has_room(message, true, &self.config) {
            // Make room by dropping the records of removals, which matter less than a new value.
            self.values.sweep_void(message.topic(), self.now);
        }
        if !self.values.has_room(message, true, &self.config) {
            return Err(TopicError::Full("last values"));
        }
        self.merge_value(message, self.me.epoch);
        Ok(())
    }

    /// Handles a retained value that `sender` has sent in a separate frame, outside the log.
    pub(super) fn on_value(&mut self, sender: Source, message: &Arc<Message>) {
        let (topic, writer) = (message.topic(), message.id.writer);
        let is_wanted = self.kept().overlaps(Levels::of(topic)) || !self.trie.covering(topic.as_str()).is_empty();
        // Values are not signed: the sender itself must have the right to write the topic.
        let is_trusted =
            self.allows(Right::Publish, topic, &sender.writer) && self.allows(Right::Publish, topic, &writer);
        if !(is_wanted && is_trusted && self.takes_value(message)) {
            return;
        }
        if self.merge_value(message, if writer == sender.writer { sender.epoch } else { 0 }) {
            return self.acknowledge(message);
        }
        for listener in self.value_listeners(message, None, Phase::Holding) {
            self.queue_gap(listener, false, Gap::certain(writer, Some(1), GapReason::Full));
        }
    }

    /// Whether another node's message may become a retained value here. A leaving node has packed its persistent listeners
    /// already, so it takes no value: those listeners get the value as a change after the next start.
    pub(super) fn takes_value(&self, message: &Message) -> bool {
        message.is_retained() && !self.leaving
    }

    /// Merges a retained value; returns `false` if there was no room.
    /// `writer_epoch` is the writer's epoch, or 0 if another node sent it.
    pub(super) fn merge_value(&mut self, message: &Arc<Message>, writer_epoch: u64) -> bool {
        if self.defers(message) {
            return true;
        }
        let (topic, writer) = (message.topic(), message.id.writer);
        let was_orphan = self.values.get(topic).is_some_and(|entry| entry.orphan);
        let merged = self.values.merge(message, writer == self.me.writer, &self.config);
        self.writers.has_dropped |= matches!(merged, Merged::Dropped);
        let writer_epoch = self.values.get(topic).map_or(writer_epoch, |entry| entry.writer_epoch.max(writer_epoch));
        let orphan = writer != self.me.writer && !self.is_current(Source { writer, epoch: writer_epoch });
        let Some(entry) = self.values.get_mut(topic).filter(|entry| entry.message.id == message.id) else {
            return !matches!(merged, Merged::Dropped);
        };
        let (durable, is_won) = (entry.durable, matches!(merged, Merged::Won(_)));
        // A known value becomes an orphan (no live writer) only in `review_orphans`, which also forwards the value.
        (entry.writer_epoch, entry.orphan) = (writer_epoch, orphan && (is_won || was_orphan));
        if entry.orphan != was_orphan || (is_won && orphan) {
            self.due.orphans = true;
            self.schedule_tick();
        }
        let Merged::Won(old) = merged else { return true };
        self.on_value_kept(message, old.as_ref());
        if durable && (!self.mqtt.is_broker() || writer == self.me.writer) {
            self.advertise(Advert { keeps: self.advert.keeps.with(Levels::of(topic)), ..self.advert });
        }
        if message.will.is_some() && message.id.source() == self.me {
            // At once, so that it is ahead of the record which says that the will has been published.
            self.push_values();
        } else if writer == self.me.writer || orphan {
            self.due.push_values.get_or_insert(self.now.max(self.due.next_push));
        }
        let is_repeated = old.as_ref().is_some_and(|old| old.is_duplicate_of(message));
        if !is_repeated && (!message.is_void(self.now) || old.as_ref().is_some_and(|old| !old.is_void(self.now))) {
            for listener in self.value_listeners(message, old.as_deref(), Phase::Released) {
                self.mark_pending(listener, topic, self.now);
            }
        } else if is_repeated {
            self.correct_listeners_ahead(message);
        }
        true
    }

    /// `duplicate` repeats the value here. It is news to a listener that has had another value in between, on another node.
    /// A session that resumes from a replica cannot tell whether its client has got the will that a retraction undoes.
    fn correct_listeners_ahead(&mut self, duplicate: &Message) {
        let is_retraction = duplicate.will.as_ref().is_some_and(|will| will.is_retraction());
        for listener in self.value_listeners(duplicate, None, Phase::Released) {
            let Some(queue) = self.inbox.queues.get_mut(&listener) else { continue };
            if queue.ahead.get(duplicate.topic()).is_some_and(|stamp| *stamp < duplicate.stamp) {
                // A listener that has fallen back still lacks the value that it has had, which may come after this duplicate.
                if queue.ahead.get(duplicate.topic()) != Some(&FALLEN_BACK) {
                    queue.ahead.remove(duplicate.topic());
                }
                self.mark_pending(listener, duplicate.topic(), self.now);
            } else if queue.is_replica && is_retraction {
                self.mark_pending(listener, duplicate.topic(), self.now);
            }
        }
    }

    /// The listeners with a matching subscription that wants values and has reached `phase`. Those that have got `value` on
    /// another node are left out, unless they may have got the `old` value or an older one here since.
    fn value_listeners(&self, value: &Message, old: Option<&Message>, phase: Phase) -> Vec<Handle> {
        let interests = self.trie.covering(value.topic().as_str()).into_iter().filter_map(|id| self.interests.get(&id));
        let is_new = |interest: &Interest, value: &Message| {
            interest.positions.get(&value.id.source()).is_none_or(|position| value.id.number >= position.inherited)
        };
        // A node delivers a retraction only if it has delivered the will. So a listener may be past one that it has never got.
        let is_retraction = old.is_some() && value.will.as_ref().is_some_and(|will| will.is_retraction());
        // It may also be past a presumed will that its former node has deferred. If it had got the will, it would be `ahead`.
        let may_have_missed_will = |interest: &Interest| {
            let ahead = self.inbox.queues.get(&interest.listener).and_then(|queue| queue.ahead.get(value.topic()));
            value.will.as_ref().is_some_and(|will| will.is_presumed()) && ahead.is_none_or(|stamp| *stamp < value.stamp)
        };
        // The positions of a replica may be those of another side of a partition, where its client has not been.
        let may_be_behind = |interest: &Interest| {
            let queue = self.inbox.queues.get(&interest.listener);
            queue
                .is_some_and(|it| it.ahead.get(value.topic()) == Some(&FALLEN_BACK) || (it.is_replica && old.is_some()))
        };
        interests
            .filter(|interest| interest.options.values && interest.phase >= phase)
            .filter(|interest| {
                let is_news = is_new(interest, value) || old.is_some_and(|old| is_new(interest, old));
                is_news || is_retraction || may_have_missed_will(interest) || may_be_behind(interest)
            })
            .map(|interest| interest.listener)
            .collect()
    }

    pub(super) fn mark_pending(&mut self, listener: Handle, topic: &Topic, due: Micros) {
        if let Some(queue) = self.inbox.queues.get_mut(&listener)
            && queue.is_in_scope(topic)
        {
            queue.pending.insert(topic.clone(), due);
            self.due.pending.insert(listener);
            self.schedule_tick();
        }
    }

    /// Updates the pending retained values of `listener` after the log has delivered a retained message to it.
    pub(crate) fn on_value_delivered(&mut self, listener: Handle, message: &Message) {
        if let Some(queue) = self.inbox.queues.get_mut(&listener)
            && let Some(stamp) = queue.ahead.get_mut(message.topic())
            && message.stamp < *stamp
        {
            *stamp = FALLEN_BACK;
        }
        if !self.leaving
            && self.values.get(message.topic()).is_some_and(|entry| !entry.message.is_duplicate_of(message))
        {
            self.mark_pending(listener, message.topic(), self.now + CORRECTION_DELAY);
        } else if let Some(queue) = self.inbox.queues.get_mut(&listener) {
            queue.pending.remove(message.topic());
        }
    }

    /// Whether a subscription will still get this message from a log.
    fn expects(&self, interest: &Interest, message: &Message) -> bool {
        let source = message.id.source();
        let Some(position) = interest.positions.get(&source) else {
            // A broker gets the first value below a first level before the gossip that makes it follow the writer's log.
            let is_fresh = message.written >= interest.since && self.now - message.written < ADVERT_PROPAGATION;
            return is_fresh && self.is_current(source);
        };
        let is_served = match position.state {
            State::Idle => self.is_current(source) && !self.is_silent(&source.writer, interest.created),
            State::Asked | State::Attached { .. } | State::Replaying { .. } => true,
            State::Closed => false,
        };
        is_served
            && position
                .next_number(self.cursor(source))
                .map_or(message.written >= interest.since, |at| message.id.number >= at)
    }

    /// Queues the pending retained values of `listener` that are due by `due` and that no log will deliver.
    pub(super) fn send_pending_values(&mut self, listener: Handle, due: Micros) {
        let Some(queue) = self.inbox.queues.get_mut(&listener) else { return };
        let mut pending = std::mem::take(&mut queue.pending);
        pending.retain(|topic, at| {
            let Some(value) = self.values.get(topic).map(|entry| &entry.message) else { return false };
            let interests = self.trie.covering(topic.as_str()).into_iter().filter_map(|id| self.interests.get(&id));
            let mut own = interests.filter(|interest| interest.listener == listener);
            if *at > due || own.clone().any(|interest| self.expects(interest, value)) {
                return true;
            }
            if self.is_retracted_by_birth(value) {
                return false;
            }
            // A node that has just started may learn of a value only after the subscription that it precedes.
            let is_first = !value.is_will()
                && !value.is_void(self.now)
                && own.all(|interest| value.written < interest.since && interest.options.values);
            self.inbox.push(listener, Entry::value(value, is_first), false);
            self.woken.insert(listener);
            false
        });
        if !pending.is_empty() {
            self.due.pending.insert(listener);
            self.schedule_tick();
        }
        self.inbox.queues.entry(listener).and_modify(|queue| queue.pending = pending);
    }

    /// Queues the retained values for subscription `id`. If no [`Item::Synced`](crate::Item) must follow, the scan for the
    /// values waits until the listener reads. So a client cannot trigger more scans than it consumes.
    pub(super) fn list_values(&mut self, id: u64) {
        let Some(interest) = self.interests.get(&id).filter(|interest| interest.options.values) else { return };
        if interest.options.synced {
            self.queue_values(id, false);
        } else if let Some(queue) = self.inbox.queues.get_mut(&interest.listener) {
            queue.unlisted.entry(id).or_default();
            self.woken.insert(interest.listener);
        }
    }

    /// Inserts the retained values that match subscription `id` at the front of its listener's queue.
    pub(super) fn queue_values(&mut self, id: u64, with_removals: bool) {
        let Some(interest) = self.interests.get(&id).filter(|interest| interest.options.values) else { return };
        let Some(queue) = self.inbox.queues.get(&interest.listener) else { return };
        let queued = queue.entries.iter().filter_map(|entry| match entry {
            Entry::Message(message, ..) if message.is_retained() => Some((message.topic(), message.id)),
            _ => None,
        });
        let queued: BTreeMap<&Topic, MessageId> = queued.collect();
        let (mut now, mut later) = (BTreeMap::new(), Vec::new());
        for filter in &interest.options.filters {
            let values = self.values.below(filter.prefix(), None).map(|entry| &entry.message);
            for value in values.filter(|value| filter.matches(value.topic())) {
                match queued.get(value.topic()) {
                    Some(last) if *last == value.id => {}
                    Some(_) => later.push(value.topic().clone()),
                    None if value.is_void(self.now) && !with_removals => {}
                    None if self.expects(interest, value) => later.push(value.topic().clone()),
                    None => drop(now.insert(value.topic(), Entry::value(value, !with_removals))),
                }
            }
        }
        let listener = interest.listener;
        for (topic, entry) in now.into_iter().rev() {
            self.inbox.queues.entry(listener).and_modify(|queue| _ = queue.pending.remove(topic));
            self.inbox.push(listener, entry, true);
        }
        later.iter().for_each(|topic| self.mark_pending(listener, topic, self.now));
        self.woken.insert(listener);
    }

    /// Marks the retained values that their writers no longer serve as orphans.
    /// Advertises the topics that this node serves for lost writers.
    pub(super) fn review_orphans(&mut self) {
        let (mut holds, mut changed) = (self.copies.lost_levels(), Vec::new());
        for entry in self.values.below("", None).filter(|entry| entry.message.id.writer != self.me.writer) {
            let orphan = !self.is_current(Source { writer: entry.message.id.writer, epoch: entry.writer_epoch });
            if orphan {
                holds = holds.with(Levels::of(entry.message.topic()));
            }
            if orphan != entry.orphan {
                changed.push((entry.message.is_closing_record(), entry.message.topic().clone(), orphan));
            }
        }
        sort::by_key(&mut changed, |(is_closing, ..)| *is_closing);
        for (_, topic, orphan) in changed {
            self.values.get_mut(&topic).into_iter().for_each(|entry| entry.orphan = orphan);
            if orphan {
                self.values.touch(&topic);
                self.due.push_values = Some(self.now);
            }
        }
        self.advertise(Advert { holds, ..self.advert });
    }

    /// Drops cached values for which this node no longer receives updates, and the oldest removals.
    ///
    /// A removal is what keeps a returning node from bringing the old value back, and a node may be off for any time. So age
    /// alone drops none, except among the records, of which every connection leaves one.
    pub(super) fn sweep_values(&mut self) {
        let (before, kept, now) = (self.values.len(), self.kept(), self.now);
        // The stamp alone is no age: a will has about that of the value before it.
        let age = |value: &Message| self.age_of_stamp(value).min(now - value.written);
        let mut old: Vec<_> = self.values.below("", None).map(|entry| &entry.message).collect();
        old.retain(|value| value.is_void(now) && age(value) > micros(self.config.removal_age));
        // Every ended MQTT session leaves removals, which must not push out those of users' values.
        sort::by_key(&mut old, |value| (Class::of(value.topic()) != Class::Value, age(value)));
        let (mut bytes, mut forgotten) = (0, BTreeSet::new());
        for removal in old {
            let is_kept = Class::of(removal.topic()) != Class::Record;
            bytes += if is_kept { removal.weight() } else { 0 };
            if !is_kept || bytes > OLD_REMOVALS_BYTES_MAX {
                forgotten.insert(removal.topic().clone());
            }
        }
        self.values.sweep(|entry| {
            let topic = entry.message.topic();
            let is_read =
                || [&self.trie, &self.retired_trie].iter().any(|trie| !trie.covering(topic.as_str()).is_empty());
            forgotten.contains(topic) || !(entry.durable || kept.overlaps(Levels::of(topic)) || is_read())
        });
        self.due.orphans |= self.values.len() < before;
    }
}
