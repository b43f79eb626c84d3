//! A *snapshot*: listeners as bytes, to be continued on another node or after a restart.
//!
//! A listener is the subscriber behind an MQTT session: its queue, and for each subscription its position in each writer's log.
//! The node that unpacks it asks the writers for what follows these positions, so no message is lost or repeated on the way. A
//! *replica* is a snapshot that is taken while the session goes on, to survive a crash.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use banyan_gossip::PeerId;
use banyan_tree::Right;

use super::unread::NOTICE_MAX;
use crate::{
    Filter, Message, MessageId, Micros, TIME_MAX, Topic,
    inbox::{Entry, RefCount},
    machine::{
        Handle, Now, Subscription, Topics,
        follow::{LogPosition, Span, State},
        listeners::Phase,
    },
    message::Source,
    micros,
    scope::Scope,
    wire::{Field, put_slice, take_slice},
};

/// The kinds of queue entries in a snapshot.
const END: u64 = 0;
const MESSAGE: u64 = 1;
const RELIABLE_MESSAGE: u64 = 2;
const CORRECTION: u64 = 3;
const FIRST_VALUE: u64 = 4;

/// The states of a position in a snapshot. Any other number means the first.
pub(super) const OPEN: u64 = 0;
pub(super) const CLOSED: u64 = 1;

/// The number of reserved fields before the entries of a queue. They are written as 0, and ignored.
const RESERVED_FIELDS: usize = 3;

/// Writes a snapshot, or any other sequence of numbers and byte strings.
#[derive(Debug, Default)]
pub struct Packer {
    out: Vec<u8>,
    /// The messages written so far, each with its index. A message that waits for many listeners is written once.
    written: BTreeMap<MessageId, u64>,
    /// If set, a snapshot has only the indexes of its messages, and the messages are collected here.
    apart: Option<Vec<(u64, Vec<u8>)>>,
    /// Set for the replica of a listener that goes on: the most bytes of its queue.
    replicated_bytes_max: Option<usize>,
    /// Whether the replica leaves out the part of the queue that the last one has.
    is_increment: bool,
}

/// The messages of a snapshot, or of several snapshots that refer to them, each with the count of its queues.
#[derive(Debug, Default)]
pub struct SharedMessages(BTreeMap<u64, (Arc<Message>, Weak<()>)>);

impl Packer {
    /// A packer of several snapshots that can each be read without the others. Their messages are kept apart from them.
    #[must_use]
    pub fn with_messages_apart() -> Self {
        Self { apart: Some(Vec::new()), ..Self::default() }
    }

    /// A packer of the replica of a listener. Its positions lie before the messages beyond `queue_bytes_max`, which logs must
    /// supply. If the queue has only grown since the last replica, and it `may_be_increment`, it has only the new part.
    #[must_use]
    pub fn for_replica(queue_bytes_max: usize, may_be_increment: bool) -> Self {
        Self { replicated_bytes_max: Some(queue_bytes_max), is_increment: may_be_increment, ..Self::default() }
    }

    /// Whether the listener that was packed has only the new part of its queue.
    #[must_use]
    pub const fn is_increment(&self) -> bool {
        self.is_increment
    }

    /// Ends a snapshot, and begins the next. Returns the snapshot, and with their indexes the messages that no earlier one has
    /// had.
    pub fn take_snapshot(&mut self) -> (Vec<u8>, Vec<(u64, Vec<u8>)>) {
        (std::mem::take(&mut self.out), self.apart.as_mut().map(std::mem::take).unwrap_or_default())
    }

    /// Appends a number.
    pub fn number(&mut self, number: impl Into<u64>) -> &mut Self {
        number.into().put(&mut self.out, 0);
        self
    }

    /// Appends a byte string.
    pub fn bytes(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        put_slice(bytes.as_ref(), &mut self.out);
        self
    }

    /// All that was appended.
    #[must_use]
    pub fn finish(self) -> Vec<u8> {
        self.out
    }
}

/// Reads what a [`Packer`] has written. Every method returns `None` for bytes that are malformed.
#[derive(Debug, Default)]
pub struct Unpacker<'a> {
    input: &'a [u8],
    age: Micros,
    read: SharedMessages,
    /// Whether the snapshot has only the indexes of its messages.
    has_messages_apart: bool,
    is_replica: bool,
    /// The scopes of the listener in the snapshot.
    scopes: Option<Vec<Arc<Scope>>>,
    /// For an increment: the listener that has the earlier parts of the queue.
    earlier: Option<Handle>,
    /// For how long the node of the snapshot may have lacked the values of another.
    uninformed: Micros,
}

impl<'a> Unpacker<'a> {
    /// Reads `input`, which was packed `age` ago.
    #[must_use]
    pub fn new(input: &'a [u8], age: Duration) -> Self {
        Self { input, age: micros(age), ..Self::default() }
    }

    /// Reads a snapshot of [`Packer::for_replica`]. An increment continues the listener of [`Topics::unpack_earlier`].
    #[must_use]
    pub fn of_replica(input: &'a [u8], age: Duration, earlier: Option<Handle>) -> Self {
        Self { is_replica: true, earlier, ..Self::new(input, age) }
    }

    /// Gives the listener in the snapshot its [scopes](Topics::set_scopes) before it catches up.
    pub fn set_scopes(&mut self, scopes: Option<Vec<Arc<Scope>>>) {
        self.scopes = scopes;
    }

    /// Reads a snapshot of [`Packer::with_messages_apart`].
    #[must_use]
    pub fn with_messages(input: &'a [u8], age: Duration, messages: SharedMessages) -> Self {
        Self { read: messages, has_messages_apart: true, ..Self::new(input, age) }
    }

    /// Returns the messages, for the next snapshot.
    #[must_use]
    pub fn into_messages(self) -> SharedMessages {
        self.read
    }

    /// The next number.
    pub fn number<T: TryFrom<u64>>(&mut self) -> Option<T> {
        u64::take(&mut self.input, 0)?.try_into().ok()
    }

    /// The next number, as a flag.
    pub fn flag(&mut self) -> Option<bool> {
        Some(self.number::<u64>()? != 0)
    }

    /// The next byte string.
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        take_slice(&mut self.input, usize::MAX)
    }

    /// The next byte string, as UTF-8.
    pub fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// Whether everything has been read.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.input.is_empty()
    }

    fn field<T: Field>(&mut self) -> Option<T> {
        T::take(&mut self.input, 0)
    }

    /// Reads a message, and returns it with the count of its queues.
    fn message(&mut self, now: Micros) -> Option<&mut (Arc<Message>, Weak<()>)> {
        let index = self.number()?;
        if !self.has_messages_apart && index == self.read.0.len() as u64 {
            self.read.0.insert(index, (Field::take(&mut self.input, now - self.age)?, Weak::new()));
        }
        self.read.0.get_mut(&index)
    }
}

/// FNV-1a with 64 bits.
fn hash(topic: &Topic) -> u64 {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    topic.as_str().bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

impl Topics {
    /// Whether the rules allow `node` to read `topic`.
    #[must_use]
    pub fn may_read(&self, node: PeerId, topic: &Topic) -> bool {
        self.allows(Right::Subscribe, topic, &node)
    }

    /// Appends a message to a snapshot.
    pub fn pack_message(&self, message: &Arc<Message>, packer: &mut Packer) {
        let next = packer.written.len() as u64;
        let index = *packer.written.entry(message.id).or_insert(next);
        packer.number(index);
        if index != next {
            return;
        }
        match &mut packer.apart {
            Some(apart) => {
                let mut bytes = Vec::new();
                message.put(&mut bytes, self.now);
                apart.push((index, bytes));
            }
            None => message.put(&mut packer.out, self.now),
        }
    }

    /// Adds a message of [`Packer::take_snapshot`], which was packed `age` ago, to `messages`. A malformed one is left out.
    pub fn unpack_apart(
        &mut self,
        now: Now,
        age: Duration,
        index: u64,
        mut bytes: &[u8],
        messages: &mut SharedMessages,
    ) {
        self.advance(now);
        if let Some(message) = Field::take(&mut bytes, self.now - micros(age)) {
            messages.0.insert(index, (message, Weak::new()));
        }
    }

    /// Reads what [`Topics::pack_message`] has written.
    pub fn unpack_message(&self, snapshot: &mut Unpacker<'_>) -> Option<Arc<Message>> {
        snapshot.message(self.now).map(|(message, _)| Arc::clone(message))
    }

    /// Appends `listener` to a snapshot for the node `to`. That is this node itself if it is about to restart.
    pub fn pack_listener(&mut self, now: Now, listener: Handle, to: PeerId, packer: &mut Packer) {
        self.advance(now);
        let unlisted = self.inbox.queues.get_mut(&listener).map(|queue| std::mem::take(&mut queue.unlisted));
        unlisted.into_iter().flatten().for_each(|(id, with_removals)| self.queue_values(id, with_removals));
        let empty = Default::default();
        let queue = self.inbox.queues.get(&listener).unwrap_or(&empty);
        let is_replica = packer.replicated_bytes_max.is_some();
        let (mut fitting, mut bytes, mut has_lost) = (0, 0, queue.has_lost);
        // For each writer, the first message for which the replica has no room.
        let mut left_out: BTreeMap<Source, &Message> = BTreeMap::new();
        for entry in &queue.entries {
            bytes += entry.weight();
            let fits = packer.replicated_bytes_max.is_none_or(|max| bytes <= max);
            fitting += usize::from(fits);
            if is_replica && let Entry::Message(message, true, _) = entry {
                has_lost |= !self.may_read(to, message.topic());
                if !fits {
                    left_out.entry(message.id.source()).or_insert(message);
                }
            }
        }
        let has_position =
            |source| queue.subscriptions.iter().any(|id| self.interests[id].positions.contains_key(source));
        has_lost |= !left_out.keys().all(has_position);
        packer.number(has_lost).number(queue.stale);
        // For how long this node may have lacked the values of another.
        (if self.misses_broker() { micros(self.config.log_age) } else { 0 }).put(&mut packer.out, 0);
        (0..RESERVED_FIELDS).for_each(|_| Micros::put(&0, &mut packer.out, 0));
        let skipped = if packer.is_increment { queue.replicated } else { 0 };
        packer.is_increment = skipped > 0;
        for entry in queue.entries.iter().take(fitting).skip(skipped) {
            match entry {
                Entry::Message(message, reliable, _) if self.may_read(to, message.topic()) => {
                    packer.number(if *reliable { RELIABLE_MESSAGE } else { MESSAGE });
                    self.pack_message(message, packer);
                }
                Entry::Value { topic, version, is_first } if self.may_read(to, topic) => {
                    packer.number(if *is_first { FIRST_VALUE } else { CORRECTION }).bytes(topic.as_str());
                    packer.number(version.0).number(version.1);
                }
                _ => {}
            }
        }
        // The positions are past a presumed will that this node has yet to decide on.
        let pending: Vec<&Topic> =
            queue.pending.keys().chain(self.undecided_for(listener).filter(|_| is_replica)).collect();
        packer.number(END).number(pending.len() as u64);
        pending.iter().for_each(|topic| topic.put(&mut packer.out, 0));
        packer.number(queue.subscriptions.len() as u64);
        for (id, interest) in queue.subscriptions.iter().map(|id| (id, &self.interests[id])) {
            let asked = &interest.options;
            packer.number(*id).number(asked.values).number(asked.reliable).number(interest.phase == Phase::Holding);
            asked.filters.put(&mut packer.out, 0);
            (self.now - interest.since).put(&mut packer.out, 0);
            packer.number(interest.positions.len() as u64);
            for (source, position) in &interest.positions {
                source.put(&mut packer.out, 0);
                let next = position.next_number(self.cursor(*source));
                let (state, next) = match left_out.get(source) {
                    None => (self.packed_state(*source, position, to), next),
                    // Without a position the subscription begins at its own time.
                    Some(first) if first.written < interest.since => (OPEN, None),
                    Some(first) => (OPEN, next.map(|next| next.min(first.id.number))),
                };
                packer.number(state).number(next.map_or(0, |next| next.saturating_add(1)));
            }
        }
        // After a restart the node has the same values again, and another node may have newer ones.
        let known =
            if is_replica || to == self.me.writer { BTreeMap::new() } else { self.listed_values(listener, false) };
        packer.number(known.len() as u64);
        for (hash, value) in &known {
            let ahead = queue.ahead.get(value.topic()).copied().unwrap_or(0);
            packer.number(*hash).number(value.stamp.max(ahead));
        }
        if is_replica {
            self.inbox.queues.entry(listener).and_modify(|queue| queue.replicated = fitting.max(skipped));
        }
    }

    pub(super) fn packed_state(&self, source: Source, position: &LogPosition, to: PeerId) -> u64 {
        // The listener has all that this node has written, and after a restart that epoch (process run) is over.
        if position.state == State::Closed || (to == self.me.writer && source == self.me) { CLOSED } else { OPEN }
    }

    /// The retained values that `listener` has got or will get, by the hashes of their topics.
    fn listed_values(&self, listener: Handle, only_reliable: bool) -> BTreeMap<u64, Arc<Message>> {
        let filters = self
            .subscriptions_of(listener)
            .map(|(_, interest)| interest)
            .filter(|interest| interest.options.values && interest.phase != Phase::Holding)
            .filter(|interest| interest.options.reliable || !only_reliable)
            .flat_map(|interest| &interest.options.filters);
        let values =
            filters.flat_map(|filter| self.values_below(filter.prefix()).filter(|value| filter.matches(value.topic())));
        values.map(|value| (hash(value.topic()), Arc::clone(value))).collect()
    }

    /// Resends `listener` the retained values that another node, which has served its client since `age` ago, may have lacked.
    pub fn correct_values(&mut self, listener: Handle, age: Duration) {
        let since = self.now - micros(age.saturating_add(self.config.log_age));
        for value in self.listed_values(listener, false).into_values().filter(|value| value.written > since) {
            self.mark_pending(listener, value.topic(), self.now);
        }
    }

    /// Reads the stamps of the retained values that the listener has had on `from`, and marks the newer ones here as pending.
    fn unpack_values(&mut self, listener: Handle, from: PeerId, snapshot: &mut Unpacker<'_>) -> Option<()> {
        let known = (0..snapshot.number::<usize>()?).map(|_| snapshot.number().zip(snapshot.number()));
        let known: BTreeMap<u64, u64> = known.collect::<Option<_>>()?;
        if snapshot.is_replica {
            // The message of a later value may be lost with the log of its writer.
            for value in self.listed_values(listener, true).into_values() {
                // An earlier will may not have reached the node of the replica before that lost the writer.
                let is_missed = value.is_will()
                    && value.written > self.now - snapshot.age - snapshot.uninformed - NOTICE_MAX
                    && self.lacks(listener, &value);
                if value.draft.qos > 0 && (value.written > self.now - snapshot.age || is_missed) {
                    self.mark_pending(listener, value.topic(), self.now);
                }
            }
        } else if from != self.me.writer {
            for (topic, value) in self.listed_values(listener, false) {
                match known.get(&topic) {
                    Some(stamp) if *stamp > value.stamp => {
                        self.inbox.queues.get_mut(&listener)?.ahead.insert(value.topic().clone(), *stamp);
                    }
                    Some(stamp) if *stamp == value.stamp => {}
                    None if value.is_void(self.now) => {}
                    Some(_) | None => self.mark_pending(listener, value.topic(), self.now),
                }
            }
        }
        Some(())
    }

    /// Continues a listener that the node `from` has packed. Returns its handle, and a map from each subscription's handle at
    /// `from` to its new one. A subscription that a limit or a rule forbids has no new handle. Returns `None` if the snapshot is
    /// malformed.
    pub fn unpack_listener(
        &mut self,
        now: Now,
        from: PeerId,
        snapshot: &mut Unpacker<'_>,
    ) -> Option<(Handle, BTreeMap<Handle, Option<Handle>>)> {
        self.advance(now);
        let listener = snapshot.earlier.unwrap_or_else(|| self.add_listener());
        let handles = self.unpack_queue(listener, from, snapshot).and_then(|()| {
            let count: usize = snapshot.number()?;
            let handles = (0..count).map(|_| self.unpack_subscription(listener, snapshot)).collect::<Option<_>>()?;
            self.unpack_values(listener, from, snapshot).map(|()| handles)
        });
        if handles.is_none() {
            self.remove_listener(now, listener);
        }
        self.schedule_marker_review();
        self.settle();
        Some((listener, handles?))
    }

    /// Reads only the queue of a replica that an increment follows, and returns a listener with it. Removes that on failure.
    pub fn unpack_earlier(&mut self, now: Now, from: PeerId, snapshot: &mut Unpacker<'_>) -> Option<Handle> {
        self.advance(now);
        let listener = snapshot.earlier.unwrap_or_else(|| self.add_listener());
        if self.unpack_queue(listener, from, snapshot).is_none() {
            self.remove_listener(now, listener);
        }
        self.inbox.queues.get_mut(&listener)?.pending.clear();
        Some(listener)
    }

    fn unpack_queue(&mut self, listener: Handle, from: PeerId, snapshot: &mut Unpacker<'_>) -> Option<()> {
        let (mut has_lost, stale) = (snapshot.flag()?, snapshot.flag()?);
        snapshot.uninformed = snapshot.field::<Micros>()?.clamp(0, TIME_MAX);
        for _ in 0..RESERVED_FIELDS {
            snapshot.field::<Micros>()?;
        }
        loop {
            let entry = match snapshot.number()? {
                END => break,
                kind @ (MESSAGE | RELIABLE_MESSAGE) => {
                    let (message, shared) = snapshot.message(self.now)?;
                    // Messages are not signed, so the same holds as for copies.
                    if !self.trusts(&from, message.topic()) {
                        has_lost |= kind == RELIABLE_MESSAGE;
                        continue;
                    }
                    let queued = shared.upgrade().unwrap_or_else(|| {
                        self.inbox.bytes += message.weight();
                        RefCount::default()
                    });
                    *shared = Arc::downgrade(&queued);
                    Entry::Message(Arc::clone(message), kind == RELIABLE_MESSAGE, Some(queued))
                }
                kind @ (CORRECTION | FIRST_VALUE) => Entry::Value {
                    topic: snapshot.field()?,
                    version: (snapshot.number()?, snapshot.number()?),
                    is_first: kind == FIRST_VALUE,
                },
                _ => return None,
            };
            match &entry {
                Entry::Message(message, ..) if snapshot.is_replica => self.learn_from_replica(message),
                // The node of the replica had an older value. This entry will be skipped, but may have been meant as a
                // correction.
                Entry::Value { topic, version: (stamp, _), is_first: false }
                    if snapshot.is_replica
                        && self.value(topic).is_some_and(|value| Entry::version_of(value).0 > *stamp) =>
                {
                    self.mark_pending(listener, topic, self.now);
                }
                _ => {}
            }
            self.inbox.push(listener, entry, false);
        }
        for _ in 0..snapshot.number::<usize>()? {
            self.mark_pending(listener, &snapshot.field()?, self.now);
        }
        let queue = self.inbox.queues.get_mut(&listener)?;
        (queue.has_lost, queue.stale, queue.away) = (has_lost, stale, true);
        queue.scopes = snapshot.scopes.take();
        queue.is_replica = snapshot.is_replica;
        Some(())
    }

    /// Takes note of a recent message in the queue of a replica, which this node may not have read. It would otherwise deliver a
    /// second presumption of the same will, or "correct" a value to the older one that it has.
    fn learn_from_replica(&mut self, message: &Arc<Message>) {
        if self.age(message) > self.config.log_age {
            return;
        }
        if message.will.as_ref().is_some_and(|will| will.is_presumed()) {
            self.admit(message);
        }
        if self.takes_value(message) {
            self.merge_value(message, 0);
        }
    }

    /// Returns the old handle, and the new one unless a limit or a rule forbids the subscription.
    fn unpack_subscription(
        &mut self,
        listener: Handle,
        snapshot: &mut Unpacker<'_>,
    ) -> Option<(Handle, Option<Handle>)> {
        let (old, values, reliable, is_holding) =
            (snapshot.number()?, snapshot.flag()?, snapshot.flag()?, snapshot.flag()?);
        let filters: Vec<Filter> = snapshot.field()?;
        let since = Duration::from_micros((snapshot.field::<Micros>()?.max(0) + snapshot.age).unsigned_abs());
        let mut positions = BTreeMap::new();
        for _ in 0..snapshot.number::<usize>()? {
            let (source, state, next) =
                (snapshot.field()?, snapshot.number::<u64>()?, snapshot.number::<u64>()?.checked_sub(1));
            // `add_interest` advances the clock by 1.
            let span = next.map(|next| Span { start: next, next, since: self.now + 1 });
            positions.insert(source, LogPosition::inherited(span, state == CLOSED));
        }
        let Ok(id) = self.add_interest(listener, Subscription { filters, since, values, synced: false, reliable })
        else {
            return Some((old, None));
        };
        let interest = self.interests.get_mut(&id)?;
        interest.positions = positions;
        if !is_holding {
            interest.phase = Phase::Released;
            self.inbox.queues.get_mut(&listener)?.holding -= 1;
        }
        Some((old, Some(id)))
    }
}
