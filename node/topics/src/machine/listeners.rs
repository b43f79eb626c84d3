//! Listeners and their subscriptions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_tree::Right;

use super::{
    Handle, Now, Topics,
    follow::{Offer, Place},
};
use crate::{
    Filter, Item, Message, Micros, SUBSCRIPTION_FILTERS_MAX, Topic, TopicError,
    advert::Levels,
    inbox::{Entry, Queue},
    message::Source,
    micros,
    scope::Scope,
    wire::{Absence, Added, Frame},
};

/// Most filters of ended subscriptions that are remembered.
const RETIRED_FILTERS_MAX: usize = 4096;

/// What a listener subscribes to.
#[derive(Debug, Clone)]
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
    /// Creates a subscription that delivers the last values, then all new messages.
    #[must_use]
    pub const fn new(filters: Vec<Filter>) -> Self {
        Self { filters, since: Duration::ZERO, values: true, synced: true, reliable: false }
    }
}

/// A subscription with its state.
#[derive(Debug)]
pub(super) struct Interest {
    pub(super) listener: Handle,
    pub(super) asked: Subscription,
    pub(super) levels: Levels,
    pub(super) created: Micros,
    /// The subscription gets the messages written from this time on.
    pub(super) since: Micros,
    pub(super) phase: Phase,
    pub(super) places: BTreeMap<Source, Place>,
    /// Copies that other nodes offer, keyed by (writer and epoch, holder).
    pub(super) offers: BTreeMap<(Source, PeerId), Offer>,
    /// Writers that have been reported to the listener as refused.
    pub(super) refused: Vec<PeerId>,
    /// The reports of nodes on absent writers, until the subscription is synced.
    pub(super) absences: BTreeMap<Source, Absence>,
    /// The reports of nodes on their own [damaged](super::damage) values.
    pub(super) damages: BTreeMap<PeerId, Absence>,
    /// The peers that have made their reports, each with its epoch and its time of arrival then.
    pub(super) reported: BTreeMap<PeerId, (u64, Micros)>,
    /// The nodes that [`Item::Synced`] has named, until they return.
    pub(super) unreached: Vec<PeerId>,
    /// The writers that have stopped, and of whose last epoch this subscription has got all matching values.
    pub(super) stands_in: BTreeMap<PeerId, u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Last values are being collected, and the listener gets nothing yet.
    Holding,
    /// The listener has received the last values that arrived in time; others may follow.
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
            asked,
            phase: Phase::Holding,
            places: BTreeMap::new(),
            offers: BTreeMap::new(),
            refused: Vec::new(),
            absences: BTreeMap::new(),
            damages: BTreeMap::new(),
            reported: BTreeMap::new(),
            unreached: Vec::new(),
            stands_in: BTreeMap::new(),
        };
        self.interests.insert(id, interest);
        self.due.interests.insert(id);
        Ok(id)
    }

    /// Changes [`Subscription::reliable`] without interrupting the subscription. With `values`, the last values are resent.
    pub fn resubscribe(&mut self, now: Now, subscription: Handle, reliable: bool, values: bool) {
        self.advance(now);
        let Some(interest) = self.interests.get_mut(&subscription) else { return };
        interest.asked.reliable = reliable;
        if values && !interest.asked.values {
            // The peers have not sent their values for this subscription yet. Any that differ are delivered on arrival.
            interest.asked.values = true;
            let filters = interest.asked.filters.clone();
            let peers: Vec<PeerId> = self
                .clients
                .iter()
                .filter(|(_, client)| client.wants.contains_key(&subscription))
                .map(|(id, _)| *id)
                .collect();
            for peer in peers {
                self.request(
                    peer,
                    Frame::Want { id: subscription, filters: filters.clone(), values, absences: Added(0) },
                );
            }
        }
        if values && self.interests[&subscription].phase != Phase::Holding {
            self.list_values(subscription);
        }
        self.settle();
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
        interest.unreached.clear();
        for (peer, client) in &mut self.clients {
            if client.wants.remove(&id).is_some() {
                interest.detach(*peer, client.cursor);
                client.out.push(Frame::Unwant { id });
                self.woken.insert(client.stream.handle);
            }
        }
        for filter in &interest.asked.filters {
            self.trie.remove(filter, id);
            self.retired_trie.insert(filter, id);
        }
        self.filters -= interest.asked.filters.len();
        self.retired_filters += interest.asked.filters.len();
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
        interest.asked.filters.iter().for_each(|filter| self.retired_trie.remove(filter, id));
        self.retired_filters -= interest.asked.filters.len();
    }

    /// Whether a listener waits for the last values of a new subscription, which takes 1 s at most once the node has fresh rows.
    #[must_use]
    pub fn is_holding(&self, listener: Handle) -> bool {
        self.inbox.queues.get(&listener).is_some_and(|queue| queue.holding > 0)
    }

    /// Whether a reliable subscription of this listener has certainly lost a message.
    #[must_use]
    pub fn is_broken(&self, listener: Handle) -> bool {
        self.inbox.queues.get(&listener).is_some_and(|queue| queue.broken)
    }

    /// Like [`Topics::is_broken`], and resets it.
    pub fn take_broken(&mut self, listener: Handle) -> bool {
        self.inbox.queues.get_mut(&listener).is_some_and(|queue| std::mem::take(&mut queue.broken))
    }

    /// The number of items that wait for a listener.
    #[must_use]
    pub fn queued(&self, listener: Handle) -> usize {
        self.inbox.queues.get(&listener).map_or(0, |queue| queue.entries.len())
    }

    /// Empties the queue of `from` up to the first message that is younger than `age`. The messages for which `is_kept` returns
    /// `true` go to the listener `to`; all other items are dropped.
    #[doc(hidden)]
    pub fn sift_queued(
        &mut self,
        now: Now,
        (from, to): (Handle, Handle),
        age: Duration,
        mut is_kept: impl FnMut(&Self, &Message) -> bool,
    ) {
        self.advance(now);
        while let Some(first) = self.inbox.queues.get(&from).and_then(|queue| queue.entries.front()) {
            match first {
                Entry::Message(message, ..) if self.age(message) < age => return,
                Entry::Message(message, ..) if is_kept(self, message) => self.inbox.move_first(from, Some(to)),
                _ => self.inbox.move_first(from, None),
            }
        }
    }

    /// Sets whether the client of a listener is disconnected; see [`Subscription::reliable`].
    pub fn set_away(&mut self, listener: Handle, away: bool) {
        if let Some(queue) = self.inbox.queues.get_mut(&listener) {
            queue.away = away;
        }
    }

    /// Limits the messages that are queued for `listener` from now on to those in any of `scopes`; `None` lifts the limit.
    /// Other messages are left out without a gap. Last values are not concerned.
    #[doc(hidden)]
    pub fn set_scopes(&mut self, listener: Handle, scopes: Option<Vec<Arc<Scope>>>) {
        if let Some(queue) = self.inbox.queues.get_mut(&listener) {
            queue.scopes = scopes;
        }
    }

    /// The next item for `listener`. The listener's handle is woken when there may be more items.
    pub fn poll_item(&mut self, now: Now, listener: Handle) -> Option<Item> {
        self.poll_delivery(now, listener).map(|(item, _)| item)
    }

    /// Like [`Topics::poll_item`], but also says whether the item is one of the last values with which a subscription begins.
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
                        // A twin replaces a value without another entry. Version 0.2.0 has saved removals like other values.
                        ([Entry::version_of(value), (value.stamp, value.id.number)].contains(&version)
                            || value.is_will())
                            && self.allows(Right::Subscribe, &topic, &self.me.writer)
                    };
                    let Some(value) = value.filter(is_wanted) else { continue };
                    Item::Value(Arc::clone(value))
                }
                Some(Entry::Gap(gap)) => Item::Gap(*gap),
                Some(Entry::Note(item)) => *item,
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
        Duration::from_micros((self.now - message.born).max(0).unsigned_abs())
    }

    /// [`Topics::age`] in whole seconds.
    #[must_use]
    pub fn age_s(&self, message: &Message) -> u32 {
        self.age(message).as_secs().try_into().unwrap_or(u32::MAX)
    }

    /// Drops the queued messages of `listener` for which `is_wanted` returns `false`.
    #[doc(hidden)]
    pub fn retain_queued(&mut self, listener: Handle, is_wanted: impl Fn(&Message) -> bool) {
        self.inbox.retain_messages(listener, is_wanted);
    }

    /// The number of filters that subscriptions may still add, and the limit of all.
    #[doc(hidden)]
    #[must_use]
    pub const fn free_filters(&self) -> (usize, usize) {
        (self.config.filters.saturating_sub(self.filters), self.config.filters)
    }

    /// Appends a message that another listener has received to the queue of `listener`.
    pub fn requeue(&mut self, listener: Handle, message: &Arc<Message>) {
        self.inbox.push_message(message, std::iter::once((listener, message.draft.qos > 0)));
    }

    pub(super) fn note(&mut self, listener: Handle, item: Item) {
        self.inbox.push(listener, Entry::Note(Box::new(item)), false);
        self.woken.insert(listener);
    }
}
