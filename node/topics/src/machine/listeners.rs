//! Listeners and their subscriptions. A *listener* is a local subscriber with one delivery queue, such as a program or an MQTT
//! session. A *value* is a topic's retained message, and an *epoch* is one run of a writer's process.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_tree::Right;

use super::{
    Handle, Now, Topics,
    follow::{LogPosition, Offer},
};
use crate::{
    Filter, Item, Message, Micros, SUBSCRIPTION_FILTERS_MAX, Topic, TopicError,
    advert::Levels,
    inbox::{Entry, Queue},
    legacy,
    message::Source,
    micros,
    wire::{Absence, Frame},
};

/// Most filters of ended subscriptions that are remembered.
const RETIRED_FILTERS_MAX: usize = 4096;

/// What a listener subscribes to. The default has no filter and no option.
#[derive(Debug, Clone, Default)]
pub struct Subscription {
    /// The filters. A message that matches several of them is delivered once.
    pub filters: Vec<Filter>,
    /// Maximum age of the past messages that are delivered first.
    pub since: Duration,
    /// Whether to deliver [`Item::Value`].
    pub values: bool,
    /// Whether to deliver [`Item::Synced`].
    pub synced: bool,
    /// Whether messages with a QoS above 0 are queued while the listener's client is disconnected.
    pub reliable: bool,
}

impl Subscription {
    /// Creates a subscription that delivers the retained values, then all new messages.
    #[must_use]
    pub const fn new(filters: Vec<Filter>) -> Self {
        Self { filters, since: Duration::ZERO, values: true, synced: true, reliable: false }
    }
}

/// A subscription with its state.
#[derive(Debug, Default)]
pub(super) struct Interest {
    pub(super) listener: Handle,
    pub(super) options: Subscription,
    pub(super) levels: Levels,
    pub(super) created: Micros,
    /// The subscription gets the messages written from this time on.
    pub(super) since: Micros,
    pub(super) phase: Phase,
    pub(super) positions: BTreeMap<Source, LogPosition>,
    /// Copies that other nodes offer, keyed by (writer and epoch, holder).
    pub(super) offers: BTreeMap<(Source, PeerId), Offer>,
    /// Writers that have been reported to the listener as refused.
    pub(super) refused: Vec<PeerId>,
    /// The reports of nodes on absent writers, until the subscription is synced.
    pub(super) absences: BTreeMap<Source, Absence>,
    /// The reports of nodes on their own [damaged](super::damage) values, until then too. The flag is set for a certain loss.
    pub(super) damages: BTreeMap<(PeerId, bool), Absence>,
    /// The peers that have made their reports, each with its epoch and its time of arrival then.
    pub(super) reported: BTreeMap<PeerId, (u64, Micros)>,
    /// The writers that have stopped, and of whose last epoch this subscription has got all matching values.
    pub(super) stands_in: BTreeMap<PeerId, u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum Phase {
    /// Retained values are being collected, and the listener gets nothing yet.
    #[default]
    Holding,
    /// The listener has received the retained values that arrived in time; others may follow.
    Released,
    Synced,
    Retired,
}

impl Topics {
    /// A new listener without subscriptions.
    pub fn add_listener(&mut self) -> Handle {
        let listener = self.handle();
        self.inbox.queues.insert(listener, Queue::default());
        listener
    }

    /// Ends a listener and its subscriptions.
    pub fn remove_listener(&mut self, now: Now, listener: Handle) {
        self.advance(now);
        let ids = self.inbox.queues.get(&listener).map(|queue| queue.subscriptions.clone()).unwrap_or_default();
        ids.into_iter().for_each(|id| self.retire(id));
        self.inbox.remove(listener);
        self.settle();
    }

    /// Adds a subscription to a listener.
    ///
    /// # Errors
    /// [`TopicError`]: the access rules forbid a filter without wildcards, or a limit is reached.
    pub fn subscribe(&mut self, now: Now, listener: Handle, asked: Subscription) -> Result<Handle, TopicError> {
        self.advance(now);
        let id = self.add_interest(listener, asked)?;
        self.settle();
        Ok(id)
    }

    pub(super) fn add_interest(&mut self, listener: Handle, asked: Subscription) -> Result<Handle, TopicError> {
        if asked.filters.is_empty() {
            return Filter::new("").map(|_| listener);
        }
        for topic in asked.filters.iter().filter_map(|filter| Topic::new(filter.as_str()).ok()) {
            self.check(Right::Subscribe, "read", &topic)?;
        }
        if asked.filters.len() > SUBSCRIPTION_FILTERS_MAX || self.filters + asked.filters.len() > self.config.filters {
            return Err(TopicError::Full("filters"));
        }
        let levels = Levels::matching_any(&asked.filters);
        let is_read = |id: &PeerId| self.peers[id].advert.writes.with(self.peers[id].advert.keeps).overlaps(levels);
        let nodes = self.writers_of(levels).filter(is_read).count();
        if nodes > self.config.peers {
            return Err(TopicError::TooManyNodes { nodes, limit: self.config.peers });
        }
        let id = self.handle();
        let queue = self.inbox.queues.get_mut(&listener).ok_or(TopicError::Shutdown)?;
        queue.subscriptions.insert(id);
        queue.holding += 1;
        queue.keeps_gaps |= asked.synced && !asked.since.is_zero();
        asked.filters.iter().for_each(|filter| self.trie.insert(filter, id));
        self.filters += asked.filters.len();
        self.due.streams |= asked.synced || self.wanted.with(levels) != self.wanted;
        self.wanted = self.wanted.with(levels);
        // Advance the clock, so that a message just written here is older than the subscription even on a coarse clock.
        self.now += 1;
        let interest = Interest {
            listener,
            levels,
            created: self.now,
            since: self.now - micros(asked.since),
            options: asked,
            ..Interest::default()
        };
        self.interests.insert(id, interest);
        self.due.interests.insert(id);
        Ok(id)
    }

    /// Ends a subscription. Items already queued for its listener are kept.
    pub fn unsubscribe(&mut self, now: Now, subscription: Handle) {
        self.advance(now);
        self.retire(subscription);
        self.settle();
    }

    pub(super) fn retire(&mut self, id: u64) {
        let Some(interest) = self.interests.get_mut(&id).filter(|interest| interest.phase != Phase::Retired) else {
            return;
        };
        if let Some(queue) = self.inbox.queues.get_mut(&interest.listener) {
            queue.subscriptions.remove(&id);
            queue.unlisted.remove(&id);
            queue.holding -= usize::from(interest.phase == Phase::Holding);
            self.woken.insert(interest.listener);
        }
        interest.phase = Phase::Retired;
        interest.offers.clear();
        interest.absences.clear();
        interest.damages.clear();
        interest.reported.clear();
        for (peer, client) in &mut self.clients {
            if client.wants.remove(&id).is_some() {
                interest.detach(*peer, client.cursor);
                client.out.push(Frame::Unwant { id });
                self.woken.insert(client.stream.handle);
            }
        }
        for filter in &interest.options.filters {
            self.trie.remove(filter, id);
            self.retired_trie.insert(filter, id);
        }
        self.filters -= interest.options.filters.len();
        self.retired_filters += interest.options.filters.len();
        self.retired.push_back((self.now, id));
        while self.retired_filters > RETIRED_FILTERS_MAX {
            self.forget_retired();
        }
    }

    /// The subscriptions, also ended ones, that match all topics of `filter`.
    pub(super) fn covering_interests(&self, filter: &Filter) -> impl Iterator<Item = &Interest> {
        let ids = [&self.trie, &self.retired_trie].into_iter().flat_map(|trie| trie.covering(filter.as_str()));
        ids.filter_map(|id| self.interests.get(&id))
    }

    /// Forgets the oldest ended subscription.
    pub(super) fn forget_retired(&mut self) {
        let Some((_, id)) = self.retired.pop_front() else { return };
        let Some(interest) = self.interests.remove(&id) else { return };
        interest.options.filters.iter().for_each(|filter| self.retired_trie.remove(filter, id));
        self.retired_filters -= interest.options.filters.len();
    }

    /// The next item for `listener`. The listener's handle is woken when there may be more items.
    pub fn poll_item(&mut self, now: Now, listener: Handle) -> Option<Item> {
        self.poll_delivery(now, listener).map(|(item, _)| item)
    }

    /// Like [`Topics::poll_item`], but also says whether the item is one of the retained values with which a subscription begins.
    /// Any other [`Item::Value`] is a correction.
    pub fn poll_delivery(&mut self, now: Now, listener: Handle) -> Option<(Item, bool)> {
        self.advance(now);
        let mut has_listed = false;
        while let Some(queue) = self.inbox.queues.get_mut(&listener).filter(|queue| queue.holding == 0) {
            if !queue.unlisted.is_empty() && !matches!(queue.entries.front(), Some(Entry::Value { .. })) {
                // A scan of all values takes milliseconds, so yield to other tasks between two scans.
                if std::mem::replace(&mut has_listed, true) {
                    self.woken.insert(listener);
                    return None;
                }
                let (id, with_removals) = queue.unlisted.pop_first()?;
                self.queue_values(id, with_removals);
                continue;
            }
            let entry = self.inbox.pop(listener);
            let is_first = matches!(entry, Some(Entry::Value { is_first: true, .. }));
            let item = match entry {
                Some(Entry::Message(message, ..)) => Item::Message(message),
                Some(Entry::Value { topic, version, .. }) => {
                    let value = self.values.get(&topic).map(|entry| &entry.message);
                    let is_wanted = |value: &&Arc<Message>| {
                        let is_unchanged = Entry::version_of(value) == version || legacy::is_version_of(value, version);
                        // A duplicate of a will replaces that will without another entry in the queue.
                        (is_unchanged || value.is_will()) && self.allows(Right::Subscribe, &topic, &self.me.writer)
                    };
                    let Some(value) = value.filter(is_wanted) else { continue };
                    Item::Value(Arc::clone(value))
                }
                Some(Entry::Gap(gap)) => Item::Gap(*gap),
                Some(Entry::Notice(item)) => *item,
                None => {
                    let queue = self.inbox.queues.get_mut(&listener)?;
                    if !std::mem::take(&mut queue.stale) {
                        return None;
                    }
                    queue.unlisted.extend(queue.subscriptions.iter().map(|id| (*id, true)));
                    continue;
                }
            };
            if !matches!(&item, Item::Message(message) | Item::Value(message) if message.is_expired(self.now)) {
                return Some((item, is_first));
            }
        }
        None
    }

    /// The time since a message was written.
    #[must_use]
    pub fn age(&self, message: &Message) -> Duration {
        self.elapsed(message.written)
    }

    pub(super) fn elapsed(&self, since: Micros) -> Duration {
        Duration::from_micros((self.now - since).max(0).unsigned_abs())
    }

    /// [`Topics::age`] in whole seconds.
    #[must_use]
    pub fn age_s(&self, message: &Message) -> u32 {
        self.age(message).as_secs().try_into().unwrap_or(u32::MAX)
    }

    pub(super) fn queue_notice(&mut self, listener: Handle, item: Item) {
        self.inbox.push(listener, Entry::Notice(Box::new(item)), false);
        self.woken.insert(listener);
    }
}
