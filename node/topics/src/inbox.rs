//! The delivery queues of this node's listeners (its local subscribers, such as a program or an MQTT session).
//!
//! One size limit covers all queues; a message that is in several queues counts once. Above the limit the slowest consumer loses
//! its oldest messages, and gets a [`Gap`] in their place. An *epoch* is one run of a writer's process.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use banyan_gossip::PeerId;

use crate::{Handle, Message, Micros, Topic, message::Source, scope::Scope};

/// Memory per queue entry, including the queue's spare capacity.
const ENTRY_BYTES: usize = 96;
/// Capacity that an empty queue keeps until the next sweep, so that it need not grow again for each burst.
const SPARE_ENTRIES_MAX: usize = 512;
/// Most writers whose gaps wait to become problems of the node.
const LOSSES_MAX: usize = 1024;

/// An item delivered to a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Item {
    /// A message. Each is delivered once, and the messages of one writer are delivered in order.
    Message(Arc<Message>),
    /// The retained value of a topic. Sent when the subscription starts. Also sent whenever the delivered messages would
    /// leave the listener with a different value than the rest of the mesh. An empty payload means that the value was
    /// removed.
    Value(Arc<Message>),
    /// All initial retained values and requested past messages have been delivered. Sent once.
    Synced {
        /// Nodes that may have more values or messages, but could not be reached, or have lost values by a damaged file.
        unreached: Vec<PeerId>,
        /// Those of `unreached` for which no other node could answer. Unless this is empty, what was delivered is incomplete, and
        /// a program that reads only up to here should fail.
        missing: Vec<PeerId>,
    },
    /// Messages are lost, or may be.
    Gap(Gap),
    /// This node does not read from this writer for now: the writer has too many readers, or this node has too many writers.
    Refused(PeerId),
}

/// Messages of one writer that a listener will not get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// The node on which the messages were written.
    pub writer: PeerId,
    /// The number of lost messages that match the listener's filters. `None` if unknown; the number may then be 0.
    pub count: Option<u64>,
    /// Why the messages are lost.
    pub reason: GapReason,
    /// Whether something of the writer is known to be lost. Otherwise nobody knows what the writer wrote last.
    pub is_certain: bool,
    /// The epoch of a lost writer, if it is known to have ended.
    pub ended_epoch: Option<u64>,
    /// Whether the listener has asked for the past, and has got nothing of that epoch. It may have had it all before.
    pub is_of_past: bool,
}

impl Gap {
    pub(crate) const fn certain(writer: PeerId, count: Option<u64>, reason: GapReason) -> Self {
        Self { writer, count, reason, is_certain: true, ended_epoch: None, is_of_past: false }
    }

    /// The gap at the end of the epoch `source`.
    pub(crate) fn of_lost_writer(source: Source, has_ended: bool, is_of_past: bool, is_certain: bool) -> Self {
        let ended_epoch = has_ended.then_some(source.epoch);
        Self { writer: source.writer, count: None, reason: GapReason::WriterLost, is_certain, ended_epoch, is_of_past }
    }

    /// Adds a gap with the same writer and reason.
    fn absorb(&mut self, other: Self) {
        self.count = self.count.zip(other.count).map(|(own, other)| own.saturating_add(other));
        self.is_certain |= other.is_certain;
        self.ended_epoch = self.ended_epoch.zip(other.ended_epoch).map(|(own, other)| own.max(other));
        self.is_of_past &= other.is_of_past;
    }
}

/// Why messages are missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum GapReason {
    /// The messages were evicted from the log before this node could read them.
    Expired,
    /// The listener did not read its queue in time.
    Slow,
    /// The writer has crashed or stays away, and no other node has all of its messages.
    WriterLost,
    /// This node has no room for more retained values.
    Full,
    /// The writer's file of retained values was damaged, so a value may be missing or old.
    Damaged,
}

impl GapReason {
    /// The reason's name in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::Slow => "slow",
            Self::WriterLost => "writer_lost",
            Self::Full => "full",
            Self::Damaged => "damaged",
        }
    }
}

/// The timestamp in [`Queue::ahead`] of a topic whose listener has since got an older value.
pub(crate) const FALLEN_BACK: u64 = 0;

/// Counts the queues that hold one message.
pub(crate) type RefCount = Arc<()>;

#[derive(Debug)]
pub(crate) enum Entry {
    /// A message, and whether its delivery must be reliable; dropping such a message sets [`Queue::has_lost`].
    /// The last queue to release the [`RefCount`] subtracts the message's size from the total.
    Message(Arc<Message>, bool, Option<RefCount>),
    /// The retained value of a topic, with its [version](Entry::version_of). Skipped on dequeue if the value has changed since.
    /// `is_first` says that it begins a subscription; otherwise it is a correction.
    Value {
        topic: Topic,
        version: (u64, u64),
        is_first: bool,
    },
    Gap(Box<Gap>),
    Notice(Box<Item>),
}

/// The queue and state of one listener.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) entries: VecDeque<Entry>,
    pub(crate) bytes: usize,
    /// The number of entries that were ever added, and of wills and reliable messages that were left out.
    pub(crate) arrivals: u64,
    /// The number of entries at the front that the last replica of the queue has; 0 once the front has changed.
    pub(crate) replicated: usize,
    /// Gaps for the entries that were dropped from the front. They are delivered before `entries`.
    gaps: BTreeMap<(PeerId, GapReason), Gap>,
    notices: VecDeque<Item>,
    pub(crate) subscriptions: BTreeSet<u64>,
    /// Whether the subscriptions all have the same filters, and differ only in their positions; see `machine/mqtt/positions.rs`.
    pub(crate) is_continued: bool,
    /// The number of subscriptions that still wait for their retained values. The listener gets nothing until this number is 0.
    pub(crate) holding: usize,
    /// Topics whose retained value the listener may lack, each with the earliest time to send the value.
    pub(crate) pending: BTreeMap<Topic, Micros>,
    /// The topics of which the listener has had a newer value on another node than this node has, each with that value's stamp.
    /// The stamp is [`FALLEN_BACK`] once a log has given the listener an older value here.
    pub(crate) ahead: BTreeMap<Topic, u64>,
    /// Whether the listener goes on from a replica. Its original may have had values of which the replica knows nothing.
    pub(crate) is_replica: bool,
    /// Whether a retained value was dropped. If so, all retained values are resent once the queue is empty.
    pub(crate) stale: bool,
    /// Subscriptions whose retained values will be queued at the listener's next read. The flag says whether to include removals.
    pub(crate) unlisted: BTreeMap<u64, bool>,
    /// Whether the listener's client is disconnected. If so, only messages for reliable subscriptions are queued.
    pub(crate) away: bool,
    /// If set, a message is queued only if one of these scopes has its topic.
    pub(crate) scopes: Option<Vec<Arc<Scope>>>,
    /// Whether a message for a reliable subscription was lost.
    pub(crate) has_lost: bool,
    /// Whether such a message may have been lost with its writer.
    pub(crate) may_have_lost: bool,
    /// Whether gaps concern this listener alone, and not its node: while it reads the past, or if it reads only records.
    pub(crate) keeps_gaps: bool,
}

/// All listeners.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    pub(crate) queues: BTreeMap<Handle, Queue>,
    pub(crate) bytes: usize,
    /// The number of certain gaps reported to listeners. `missed` is the sum of their known message counts.
    pub(crate) gaps: u64,
    pub(crate) missed: u64,
    /// For each writer the worst gap that a listener has got, until the driver takes them.
    pub(crate) losses: BTreeMap<PeerId, Gap>,
}

impl Inbox {
    /// Queues `message` for `listeners`, given as (listener, whether its delivery must be reliable).
    pub(crate) fn push_message(
        &mut self,
        message: &Arc<Message>,
        listeners: impl ExactSizeIterator<Item = (Handle, bool)>,
    ) {
        let (ref_count, before) = ((listeners.len() > 1).then(RefCount::default), self.bytes);
        for (listener, reliable) in listeners {
            let Some(queue) = self.queues.get_mut(&listener) else { continue };
            if queue.takes(message, reliable) {
                queue.add(Entry::Message(Arc::clone(message), reliable, ref_count.clone()), false);
                self.bytes += ENTRY_BYTES;
            } else if reliable {
                // The replica must move past it, or a log could supply it later, when the scopes are wider.
                queue.arrivals += 1;
            }
        }
        if self.bytes > before {
            self.bytes += message.weight();
        }
    }

    pub(crate) fn push_gap(&mut self, listener: Handle, gap: Gap) {
        match self.queues.get_mut(&listener).and_then(|queue| queue.entries.back_mut()) {
            Some(Entry::Gap(last)) if (last.writer, last.reason) == (gap.writer, gap.reason) => last.absorb(gap),
            _ => self.push(listener, Entry::Gap(Box::new(gap)), false),
        }
    }

    pub(crate) fn push(&mut self, listener: Handle, entry: Entry, in_front: bool) {
        let Some(queue) = self.queues.get_mut(&listener) else { return };
        queue.add(entry, in_front);
        self.bytes += ENTRY_BYTES;
    }

    /// The next entry of a listener.
    pub(crate) fn pop(&mut self, listener: Handle) -> Option<Entry> {
        let queue = self.queues.get_mut(&listener)?;
        let entry = if let Some((_, gap)) = queue.gaps.pop_first() {
            Entry::Gap(Box::new(gap))
        } else if let Some(notice) = queue.notices.pop_front() {
            Entry::Notice(Box::new(notice))
        } else {
            queue.pop(&mut self.bytes)?
        };
        if let Entry::Gap(gap) = &entry {
            self.gaps += u64::from(gap.is_certain);
            self.missed = self.missed.saturating_add(gap.count.unwrap_or(0));
            // A damaged file is a problem of the writer's node.
            let is_loss = !queue.keeps_gaps && !gap.is_of_past && gap.reason != GapReason::Damaged;
            if is_loss && self.losses.len() < LOSSES_MAX {
                let worst = self.losses.entry(gap.writer).or_insert(**gap);
                if !worst.is_certain {
                    *worst = **gap;
                }
            }
        }
        if matches!(&entry, Entry::Notice(notice) if matches!(**notice, Item::Synced { .. })) {
            queue.keeps_gaps = false;
        }
        Some(entry)
    }

    /// Moves the first entry of the listener `from` to the end of the queue of `to`, or drops it. A shared message stays shared.
    pub(crate) fn move_first(&mut self, from: Handle, to: Option<Handle>) {
        let mut left = self.bytes;
        let Some(entry) = self.queues.get_mut(&from).and_then(|queue| queue.pop(&mut left)) else { return };
        match to.and_then(|to| self.queues.get_mut(&to)) {
            Some(queue) => queue.add(entry, false),
            None => self.bytes = left,
        }
    }

    pub(crate) fn remove(&mut self, listener: Handle) {
        if let Some(mut queue) = self.queues.remove(&listener) {
            while queue.pop(&mut self.bytes).is_some() {}
        }
    }

    pub(crate) fn retain_messages(&mut self, listener: Handle, is_wanted: impl Fn(&Message) -> bool) {
        let Some(queue) = self.queues.get_mut(&listener) else { return };
        for _ in 0..queue.entries.len() {
            if matches!(queue.entries.front(), Some(Entry::Message(message, ..)) if !is_wanted(message)) {
                queue.pop(&mut self.bytes);
            } else {
                queue.entries.rotate_left(1);
            }
        }
    }

    /// Frees the spare capacity that bursts have left in the queues.
    pub(crate) fn sweep(&mut self) {
        self.queues.values_mut().for_each(|queue| queue.entries.shrink_to(2 * queue.entries.len()));
    }

    /// Drops the oldest entries of the longest queues until all fit into `bytes_max`. Reliable messages go last.
    pub(crate) fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let Some(queue) = self.queues.values_mut().max_by_key(|queue| queue.bytes).filter(|queue| queue.bytes > 0)
            else {
                return;
            };
            // An eighth at a time, so that the search for the longest queue is rare.
            let (goal, least) = (queue.bytes - queue.bytes.div_ceil(8), queue.bytes - queue.bytes.div_ceil(64));
            queue.drop_unreliable(goal, &mut self.bytes);
            // A queue that is nearly all reliable would otherwise be searched again for each new message.
            if queue.bytes <= least {
                continue;
            }
            while queue.bytes > goal {
                let Some(entry) = queue.pop(&mut self.bytes) else { return };
                queue.drop_entry(entry);
            }
        }
    }
}

impl Queue {
    fn add(&mut self, entry: Entry, in_front: bool) {
        self.bytes += entry.weight();
        self.arrivals += 1;
        if in_front {
            self.replicated = 0;
            self.entries.push_front(entry);
        } else {
            self.entries.push_back(entry);
        }
    }

    fn takes(&self, message: &Message, reliable: bool) -> bool {
        (reliable || !self.away) && self.is_in_scope(message.topic())
    }

    pub(crate) fn is_in_scope(&self, topic: &Topic) -> bool {
        self.scopes.as_ref().is_none_or(|scopes| scopes.iter().any(|scope| scope.contains(topic)))
    }

    fn pop(&mut self, total_bytes: &mut usize) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.replicated = 0;
        if self.entries.is_empty() {
            self.entries.shrink_to(SPARE_ENTRIES_MAX);
        }
        self.bytes -= entry.weight();
        *total_bytes -= match &entry {
            Entry::Message(.., ref_count)
                if ref_count.as_ref().is_none_or(|ref_count| Arc::strong_count(ref_count) == 1) =>
            {
                entry.weight()
            }
            _ => ENTRY_BYTES,
        };
        Some(entry)
    }

    /// Drops the oldest entries other than reliable messages, until the queue has `goal` bytes.
    fn drop_unreliable(&mut self, goal: usize, total_bytes: &mut usize) {
        let mut spared = Vec::new();
        while let Some(front) = self.entries.front().filter(|_| self.bytes > goal) {
            if matches!(front, Entry::Message(_, true, _)) {
                spared.extend(self.entries.pop_front());
            } else if let Some(entry) = self.pop(total_bytes) {
                self.drop_entry(entry);
            }
        }
        spared.into_iter().rev().for_each(|entry| self.entries.push_front(entry));
    }

    fn drop_entry(&mut self, entry: Entry) {
        let gap = match entry {
            Entry::Message(message, reliable, _) => {
                self.stale |= message.is_retained();
                self.has_lost |= reliable;
                Gap::certain(message.id.writer, Some(1), GapReason::Slow)
            }
            Entry::Gap(gap) => *gap,
            Entry::Value { .. } => {
                self.stale = true;
                return;
            }
            Entry::Notice(notice) => {
                if !self.notices.contains(&notice) {
                    self.notices.push_back(*notice);
                }
                return;
            }
        };
        self.gaps.entry((gap.writer, gap.reason)).and_modify(|earlier| earlier.absorb(gap)).or_insert(gap);
    }
}

impl Entry {
    /// The (timestamp, message number) of a retained value. All removals are one version, because a removal that replaces another
    /// is no change, and causes no entry of its own.
    pub(crate) fn version_of(value: &Message) -> (u64, u64) {
        if value.payload().is_empty() { (0, 0) } else { (value.stamp, value.id.number) }
    }

    pub(crate) fn value(message: &Message, is_first: bool) -> Self {
        Self::Value { topic: message.topic().clone(), version: Self::version_of(message), is_first }
    }

    pub(crate) fn weight(&self) -> usize {
        ENTRY_BYTES + if let Self::Message(message, ..) = self { message.weight() } else { 0 }
    }
}
