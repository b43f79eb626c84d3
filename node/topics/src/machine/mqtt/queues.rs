//! What an MQTT session does with its listener (its delivery queue) besides reading it. The queue outlasts a connection. A
//! *reliable* subscription is one with QoS 1 or 2.

use std::{sync::Arc, time::Duration};

use crate::{
    Message,
    inbox::Entry,
    machine::{Handle, Now, Topics, listeners::Phase},
    scope::Scope,
    wire::Frame,
};

impl Topics {
    /// Changes [`Subscription::reliable`](crate::Subscription::reliable) without interrupting the subscription. With `values`,
    /// the retained values are resent.
    pub fn resubscribe(&mut self, now: Now, subscription: Handle, reliable: bool, values: bool) {
        self.advance(now);
        let Some(interest) = self.interests.get_mut(&subscription) else { return };
        interest.options.reliable = reliable;
        if values && !interest.options.values {
            // The peers have not sent their values for this subscription yet. Any that differ are delivered on arrival.
            interest.options.values = true;
            let filters = interest.options.filters.clone();
            let asked = self.clients.iter().filter(|(_, client)| client.wants.contains_key(&subscription));
            for peer in asked.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.request(peer, Frame::Want { id: subscription, filters: filters.clone(), values, absences: false });
            }
        }
        if values && self.interests[&subscription].phase != Phase::Holding {
            self.list_values(subscription);
        }
        self.settle();
    }

    /// Whether a listener waits for the retained values of a new subscription, for at most 1 s once the peers are known.
    #[must_use]
    pub fn is_holding(&self, listener: Handle) -> bool {
        self.inbox.queues.get(&listener).is_some_and(|queue| queue.holding > 0)
    }

    /// Whether a reliable subscription of this listener has certainly lost a message.
    #[must_use]
    pub fn has_lost_messages(&self, listener: Handle) -> bool {
        self.inbox.queues.get(&listener).is_some_and(|queue| queue.has_lost)
    }

    /// Like [`Topics::has_lost_messages`], and resets it.
    pub fn take_lost(&mut self, listener: Handle) -> bool {
        self.inbox.queues.get_mut(&listener).is_some_and(|queue| std::mem::take(&mut queue.has_lost))
    }

    /// Whether a reliable subscription of `listener` has lost a writer whose last messages are unknown, since the last call.
    pub fn take_maybe_lost(&mut self, listener: Handle) -> bool {
        self.inbox.queues.get_mut(&listener).is_some_and(|queue| std::mem::take(&mut queue.may_have_lost))
    }

    /// Notes that `listener` has lost a message; see [`Topics::has_lost_messages`].
    pub fn mark_lost(&mut self, listener: Handle) {
        self.inbox.queues.entry(listener).and_modify(|queue| queue.has_lost = true);
        self.woken.insert(listener);
    }

    /// Notes that `listener` has gone on from a replica on another node.
    pub fn set_replicated(&mut self, listener: Handle) {
        self.inbox.queues.entry(listener).and_modify(|queue| queue.is_replica = true);
    }

    /// The number of items that wait for a listener.
    #[must_use]
    pub fn queued(&self, listener: Handle) -> usize {
        self.inbox.queues.get(&listener).map_or(0, |queue| queue.entries.len())
    }

    /// The messages that wait for a listener, oldest first.
    pub fn queued_messages(&self, listener: Handle) -> impl Iterator<Item = &Arc<Message>> {
        let entries = self.inbox.queues.get(&listener).into_iter().flat_map(|queue| &queue.entries);
        entries.filter_map(|entry| if let Entry::Message(message, ..) = entry { Some(message) } else { None })
    }

    /// A number that grows whenever the queue of `listener` gets an item, and the size of that queue.
    #[must_use]
    pub fn queue_version(&self, listener: Handle) -> (u64, usize) {
        self.inbox.queues.get(&listener).map_or((0, 0), |queue| (queue.arrivals, queue.bytes))
    }

    /// Empties the queue of `from` up to the first message that is younger than `age`. The messages for which `is_kept` returns
    /// `true` go to the listener `to`; all other items are dropped.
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

    /// Sets whether the client of a listener is disconnected; see [`Subscription::reliable`](crate::Subscription::reliable).
    pub fn set_away(&mut self, listener: Handle, away: bool) {
        if let Some(queue) = self.inbox.queues.get_mut(&listener) {
            queue.away = away;
        }
    }

    /// Limits the messages that are queued for `listener` from now on to those in any of `scopes`; `None` lifts the limit.
    /// Other messages are left out without a gap. So are changes of retained values, but not those that begin a subscription.
    pub fn set_scopes(&mut self, listener: Handle, scopes: Option<Vec<Arc<Scope>>>) {
        if let Some(queue) = self.inbox.queues.get_mut(&listener) {
            queue.scopes = scopes;
        }
    }

    /// Drops the queued messages of `listener` for which `is_wanted` returns `false`.
    pub fn retain_queued(&mut self, listener: Handle, is_wanted: impl Fn(&Message) -> bool) {
        self.inbox.retain_messages(listener, is_wanted);
    }

    /// The number of filters that subscriptions may still add, and the limit of all.
    #[must_use]
    pub const fn free_filters(&self) -> (usize, usize) {
        (self.config.filters.saturating_sub(self.filters), self.config.filters)
    }

    /// Appends a message that another listener has received to the queue of `listener`.
    pub fn requeue(&mut self, listener: Handle, message: &Arc<Message>) {
        self.inbox.push_message(message, std::iter::once((listener, message.draft.qos > 0)));
    }
}
