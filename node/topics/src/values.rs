//! The store of retained messages: each topic's last *value*, as far as this node knows. It is a map of last-writer-wins
//! registers, so merging is commutative, and all nodes end with the same values.
//!
//! The store also has *records*, the retained messages in which MQTT brokers share their state. They have limits of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use crate::{
    CACHED_VALUES_BYTES_MAX, Config, Message, MessageId, Micros, RECORDS_BYTES_MAX, RECORDS_MAX, SECOND,
    SESSION_REPLICAS_BYTES_MAX, Topic,
};

/// The beginning of the topics of the records that are replicas of MQTT sessions.
pub const SESSION_REPLICAS: &str = "$banyan/sessions/";

/// Retained values, and the order in which they changed.
#[derive(Debug, Default)]
pub(crate) struct Values {
    entries: BTreeMap<Topic, Entry>,
    by_change: BTreeMap<u64, Topic>,
    /// The number of the next change.
    pub(crate) changes: u64,
    pub(crate) durable: Usage,
    pub(crate) cached: Usage,
    records: Usage,
    pub(crate) session_replicas: Usage,
    /// Whether the values of all topics are durable.
    keeps_all: bool,
    /// The topics whose values are stored on disk and have changed since the last save.
    pub(crate) unsaved: BTreeSet<Topic>,
    /// Whether the file must be rewritten, because it contains an entry that was dropped.
    pub(crate) needs_rewrite: bool,
    next_sweep: Micros,
    /// The number of removals stored since the last sweep.
    removals: usize,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) message: Arc<Message>,
    /// The sequence number of the entry's latest change; changes are sent to peers in this order.
    pub(crate) change: u64,
    /// Whether the value is saved to disk: on a broker, or if the topic was ever written on this node.
    pub(crate) durable: bool,
    /// The epoch (process run) in which the writer itself last sent this value; 0 if it never did.
    pub(crate) writer_epoch: u64,
    /// Whether the writer may be unable to serve this value, in which case this node serves it.
    pub(crate) orphan: bool,
    pub(crate) wills: Option<Box<WillHistory>>,
}

/// What this node remembers of the wills of one client. It is kept beside the client's record. A *claim* is the timestamp that
/// identifies one connection, and a *presumed* will is one that another node has published for a lost broker.
#[derive(Debug, Default)]
pub(crate) struct WillHistory {
    /// The claim of the connection whose will was delivered last, and that message.
    pub(crate) delivered_will: Option<(u64, MessageId)>,
    /// The claim of a connection whose presumed will may have been delivered before this node's start.
    pub(crate) earlier_presumed: Option<u64>,
    /// The claim of the connection whose presumed will was last retracted here, and how.
    pub(crate) retracted: Option<(u64, RetractedBy)>,
    /// The claim of a connection whose will this node has repeated, and when it first published that will.
    pub(crate) outranked_will: Option<(u64, Micros)>,
}

/// The message that has retracted a presumed will. A client with a retained will and a birth that is not retained causes both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetractedBy {
    /// The topic's former retained value.
    Value,
    /// The client's last message on that topic, which is newer than that value.
    Birth,
}

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

/// The durable values that share a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Value,
    Record,
    SessionReplica,
}

impl Class {
    pub(crate) fn of(topic: &Topic) -> Self {
        match topic.is_record() {
            false => Self::Value,
            true if topic.as_str().starts_with(SESSION_REPLICAS) => Self::SessionReplica,
            true => Self::Record,
        }
    }
}

/// The result of a merge.
#[derive(Debug)]
pub(crate) enum Merged {
    /// The message is now the retained value. The field is the value that it replaced.
    Won(Option<Arc<Message>>),
    /// The message is the current value, or an older one.
    Known,
    /// There is no room for the message; any older value of its topic has been removed.
    Dropped,
}

impl Values {
    /// Makes all values durable from now on, as far as there is room.
    pub(crate) fn keep_all(&mut self, config: &Config) {
        self.keeps_all = true;
        let cached = self.entries.values().filter(|entry| !entry.durable).map(|entry| Arc::clone(&entry.message));
        for message in cached.collect::<Vec<_>>() {
            self.remove(message.topic());
            self.merge(&message, false, config);
        }
    }

    fn usage(&mut self, topic: &Topic, durable: bool) -> &mut Usage {
        match Class::of(topic) {
            _ if !durable => &mut self.cached,
            Class::Value => &mut self.durable,
            Class::Record => &mut self.records,
            Class::SessionReplica => &mut self.session_replicas,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn get(&self, topic: &Topic) -> Option<&Entry> {
        self.entries.get(topic)
    }

    pub(crate) fn get_mut(&mut self, topic: &Topic) -> Option<&mut Entry> {
        self.entries.get_mut(topic)
    }

    /// The entries whose topics begin with `prefix`, in order, after the topic `after`.
    pub(crate) fn below<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&Topic>,
    ) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let from = after.map_or(Bound::Included(prefix), |topic| Bound::Excluded(topic.as_str()));
        let entries = self.entries.range::<str, _>((from, Bound::Unbounded));
        entries.take_while(move |(topic, _)| topic.as_str().starts_with(prefix)).map(|(_, entry)| entry)
    }

    /// The entry with the first change at or after `change`.
    pub(crate) fn changed_from(&self, change: u64) -> Option<&Entry> {
        self.by_change.range(change..).next().and_then(|(_, topic)| self.entries.get(topic))
    }

    /// Whether `message` fits the limits for durable or cached values when it replaces the topic's current value.
    pub(crate) fn has_room(&self, message: &Message, durable: bool, config: &Config) -> bool {
        let (usage, count_max, bytes_max) = match Class::of(message.topic()) {
            _ if !durable => (self.cached, config.cached_values, CACHED_VALUES_BYTES_MAX),
            Class::Value => (self.durable, config.values, config.values_bytes),
            Class::Record => (self.records, RECORDS_MAX, RECORDS_BYTES_MAX),
            Class::SessionReplica => (self.session_replicas, RECORDS_MAX, SESSION_REPLICAS_BYTES_MAX),
        };
        let old =
            self.get(message.topic()).filter(|entry| entry.durable == durable).map(|entry| entry.message.weight());
        old.is_some_and(|old| old >= message.weight())
            || (usage.count + usize::from(old.is_none()) <= count_max
                && usage.bytes + message.weight() - old.unwrap_or(0) <= bytes_max)
    }

    /// Stores `message` if it outranks the topic's current value. `own` says whether it was written on this node.
    pub(crate) fn merge(&mut self, message: &Arc<Message>, own: bool, config: &Config) -> Merged {
        let old = self.get(message.topic());
        if old.is_some_and(|old| old.message.rank() >= message.rank()) {
            return Merged::Known;
        }
        let was_durable = old.is_some_and(|old| old.durable);
        let is_kept = own || was_durable || self.keeps_all;
        if is_kept && !self.has_room(message, true, config) {
            self.sweep_void(message.topic(), message.written);
        }
        let durable = is_kept && self.has_room(message, true, config);
        let fits = durable || self.has_room(message, false, config);
        self.needs_rewrite |= was_durable && !durable;
        let wills = self.get_mut(message.topic()).and_then(|entry| entry.wills.take());
        let old = self.remove(message.topic());
        if !fits {
            return Merged::Dropped;
        }
        self.insert(Arc::clone(message), durable).wills = wills;
        if durable && message.payload().is_empty() {
            self.removals += 1;
        }
        if durable {
            self.unsaved.insert(message.topic().clone());
        }
        Merged::Won(old)
    }

    /// Inserts the value of a topic that has none, ignoring the limits.
    pub(crate) fn insert(&mut self, message: Arc<Message>, durable: bool) -> &mut Entry {
        let usage = self.usage(message.topic(), durable);
        (usage.count, usage.bytes) = (usage.count + 1, usage.bytes + message.weight());
        let (topic, change) = (message.topic().clone(), self.changes);
        self.changes += 1;
        self.by_change.insert(change, topic.clone());
        self.entries.entry(topic).or_insert(Entry {
            message,
            change,
            durable,
            writer_epoch: 0,
            orphan: false,
            wills: None,
        })
    }

    /// Marks the value of `topic` as changed, so that it is sent to peers again.
    pub(crate) fn touch(&mut self, topic: &Topic) {
        let Some(entry) = self.entries.get_mut(topic) else { return };
        self.by_change.remove(&entry.change);
        entry.change = self.changes;
        self.by_change.insert(entry.change, topic.clone());
        self.changes += 1;
    }

    pub(crate) fn remove(&mut self, topic: &Topic) -> Option<Arc<Message>> {
        let entry = self.entries.remove(topic)?;
        self.by_change.remove(&entry.change);
        self.unsaved.remove(topic);
        let usage = self.usage(topic, entry.durable);
        (usage.count, usage.bytes) = (usage.count - 1, usage.bytes - entry.message.weight());
        Some(entry.message)
    }

    /// Drops the removals and expired values among the entries stored on disk that share a limit with `beside`.
    /// Runs at most once a second, unless new removals are a thousandth of the entries.
    pub(crate) fn sweep_void(&mut self, beside: &Topic, now: Micros) {
        if self.next_sweep <= now || self.removals > self.entries.len() / 1000 {
            (self.next_sweep, self.removals) = (now + SECOND, 0);
            self.sweep(|entry| {
                entry.durable && Class::of(entry.message.topic()) == Class::of(beside) && entry.message.is_void(now)
            });
        }
    }

    /// Removes the entries for which `should_remove` returns `true`.
    pub(crate) fn sweep(&mut self, should_remove: impl Fn(&Entry) -> bool) {
        let gone = self.entries.values().filter(|entry| should_remove(entry));
        for (topic, durable) in gone.map(|entry| (entry.message.topic().clone(), entry.durable)).collect::<Vec<_>>() {
            self.remove(&topic);
            self.needs_rewrite |= durable;
        }
    }
}
