//! The write-ahead log: the messages of this node that a *durable filter* matches, on their way to the disk.
//!
//! The *replica* of a persistent MQTT session (its stored snapshot) has positions in the writers' logs, and names the filters
//! that it reads with QoS 1 or 2. All brokers have all replicas, so a writer knows which of its messages a session needs, even
//! one whose node is off. It saves those in the [file of retained values](crate::journal). After a crash it offers them as the
//! log of its earlier epoch (process run), to the subscriptions whose filters are durable, and the sessions read on from their
//! positions.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    Draft, Filter, Handle, Message, Micros, RECORDS, Topic,
    journal::Record,
    log::Log,
    machine::{Now, Topics, follow},
    message::Source,
    micros,
    trie::Trie,
};

/// Most epochs in the log. Its size limits it too, but each epoch costs a returning session a round trip.
const EPOCHS_MAX: usize = 256;

/// The durable filters, and the messages that they have matched.
#[derive(Debug, Default)]
pub(in crate::machine) struct Wal {
    /// By the topic of a session's replica: its id in `trie`, and its filters.
    filters: BTreeMap<Topic, (Handle, Vec<Filter>)>,
    trie: Trie,
    /// The replicas whose positions may be of any age.
    partial: BTreeSet<Topic>,
    /// When a broker was last found out of reach, until it has had time to catch up.
    missed_broker: Option<Micros>,
    /// Oldest first, across epochs.
    messages: VecDeque<Arc<Message>>,
    bytes: usize,
    /// A stand-in with the id and the time of the last message that was evicted. It tells a reader that it comes too late.
    evicted: Option<Arc<Message>>,
    /// The number of the newest `messages` that are not saved.
    unsaved: usize,
    /// The number of messages that this epoch has appended.
    appended: u64,
    /// The bytes appended since the replicas of this node's sessions were last renewed for their sake.
    turnover: usize,
}

/// The topic of [`Wal::evicted`]. No durable filter matches a record.
fn evicted_topic() -> Topic {
    Topic::known(&format!("{RECORDS}evicted"))
}

impl Wal {
    pub(in crate::machine) const fn appended(&self) -> u64 {
        self.appended
    }

    pub(in crate::machine) const fn has_unsaved(&self) -> bool {
        self.unsaved > 0
    }

    /// Whether a session relies on the logs for messages of any age, so that they evict only by size.
    pub(in crate::machine) fn keeps_old_messages(&self) -> bool {
        !self.partial.is_empty() || self.missed_broker.is_some()
    }

    /// How many closed epochs of a writer a subscription must remember. A partial replica goes back to any epoch of the log.
    pub(in crate::machine) fn epochs_to_remember(&self) -> usize {
        if self.partial.is_empty() { follow::EPOCHS_MAX } else { EPOCHS_MAX }
    }

    /// Whether durable filters match all that `filters` match.
    pub(in crate::machine) fn covers(&self, filters: &[Filter]) -> bool {
        filters.iter().all(|filter| self.trie.any(filter.as_str(), &mut |_| true))
    }

    fn push(&mut self, message: Arc<Message>) {
        self.bytes += message.weight();
        self.messages.push_back(message);
    }

    fn evict(&mut self) {
        let Some(message) = self.messages.pop_front() else { return };
        self.bytes -= message.weight();
        let draft = Draft::new(evicted_topic(), Bytes::new());
        self.evicted = Some(Arc::new(Message { draft, will: None, ..*message }));
    }
}

impl Topics {
    /// Sets the durable filters of the session whose replica has the topic `replica`. If the replica `is_partial`, its
    /// positions may be of any age, and the logs keep their messages for as long as they have room.
    pub fn set_durable_filters(&mut self, replica: &Topic, filters: Vec<Filter>, is_partial: bool) {
        let id = self.handle();
        let wal = &mut self.wal;
        if is_partial {
            wal.partial.insert(replica.clone());
        } else {
            wal.partial.remove(replica);
        }
        if wal.filters.get(replica).is_some_and(|(_, known)| *known == filters) {
            return;
        }
        if let Some((old_id, old)) = wal.filters.remove(replica) {
            for filter in &old {
                wal.trie.remove(filter, old_id);
            }
        }
        for filter in &filters {
            wal.trie.insert(filter, id);
        }
        if !filters.is_empty() {
            wal.filters.insert(replica.clone(), (id, filters));
        }
    }

    /// Whether a persistent session needs the messages of QoS 1 and 2 on `topic`. They count in [`Topics::value_mark`].
    #[must_use]
    pub fn is_durable(&self, topic: &Topic) -> bool {
        self.wal.trie.any(topic.as_str(), &mut |_| true) && !topic.is_record()
    }

    /// Appends a message that this node has just written, if a session needs it.
    pub(in crate::machine) fn append_to_wal(&mut self, message: &Message) {
        if message.draft.qos == 0 || !self.is_durable(message.topic()) {
            return;
        }
        let mut own = message.clone();
        // The payload may be a slice of a large buffer.
        own.draft.payload = Bytes::copy_from_slice(message.payload());
        self.wal.push(Arc::new(own));
        self.wal.unsaved += 1;
        self.wal.appended += 1;
        self.wal.turnover += message.weight();
        if self.wal.turnover > self.config.copies_bytes / 4 {
            // The replica of an idle session must move past what will be evicted, or the session would seem to have lost it.
            self.wal.turnover = 0;
            for queue in self.inbox.queues.values_mut() {
                queue.arrivals += 1;
            }
        }
        self.trim_wal();
    }

    /// Notes whether a broker is out of reach. Its sessions and groups read on from their positions however late it returns.
    pub(in crate::machine) fn sweep_wal(&mut self) {
        if !self.wal.filters.is_empty() && self.misses_broker() {
            self.wal.missed_broker = Some(self.now);
        }
        self.wal.missed_broker.take_if(|at| self.now - *at > micros(self.config.log_age));
        self.trim_wal();
    }

    /// Evicts what does not fit among the copies after a restart, and what every session's replica has passed.
    fn trim_wal(&mut self) {
        // The replica of an idle session is renewed after one `log_age`. The time for which this node was off does not count.
        let age_max = if self.wal.keeps_old_messages() { Micros::MAX } else { 2 * micros(self.config.log_age) };
        while let Some(oldest) = self.wal.messages.front()
            && (self.wal.bytes > self.config.copies_bytes || self.now - oldest.written.max(0) > age_max)
        {
            self.wal.evict();
        }
        if self.wal.unsaved > self.wal.messages.len() {
            // The file would have a hole.
            self.wal.unsaved = self.wal.messages.len();
            self.values.needs_rewrite = true;
        }
    }

    /// The records that are not saved yet, or `all`.
    pub(in crate::machine) fn take_wal_records(&mut self, all: bool) -> Vec<Record> {
        let unsaved = std::mem::take(&mut self.wal.unsaved);
        let saved = if all { 0 } else { self.wal.messages.len() - unsaved };
        let messages = self.wal.evicted.iter().filter(|_| all).chain(self.wal.messages.range(saved..));
        messages.map(|message| Record { is_logged: true, ..self.record_of(message) }).collect()
    }

    /// Takes the write-ahead log of earlier epochs from the file. Call it before anything is written or unpacked.
    pub fn restore_wal(&mut self, now: Now, stored: Vec<Arc<Message>>) {
        self.advance(now);
        let me = self.me;
        let own = stored.into_iter().filter(|message| message.id.writer == me.writer && message.id.epoch < me.epoch);
        let mut epochs: BTreeMap<Source, Vec<Arc<Message>>> = BTreeMap::new();
        for message in own {
            let written = self.now - self.age_of_stored(&message);
            let message = Arc::new(Message { written, lag: 0, ..Arc::unwrap_or_clone(message) });
            epochs.entry(message.id.source()).or_default().push(message);
        }
        let surplus = epochs.len().saturating_sub(EPOCHS_MAX);
        for message in epochs.into_values().skip(surplus).flatten() {
            if message.topic().is_record() {
                self.wal.evicted = Some(message);
            } else {
                self.wal.push(message);
            }
        }
        self.trim_wal();
        let mut logs: BTreeMap<Source, (Log, u64)> = BTreeMap::new();
        for message in &self.wal.messages {
            let source = message.id.source();
            let (log, end) = logs.entry(source).or_insert_with(|| match &self.wal.evicted {
                Some(last) if last.id.source() == source => {
                    (Log::with_horizon(last.id.number.saturating_add(1), last.written + 1), 0)
                }
                _ => (Log::default(), 0),
            });
            log.insert(message);
            *end = message.id.number.saturating_add(1);
        }
        for (source, (log, end)) in logs {
            self.add_past_log(source, log, end, true);
        }
    }
}
