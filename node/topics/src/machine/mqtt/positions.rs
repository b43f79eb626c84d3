//! The positions (offsets) of a listener in the writers' logs, without its queue. A listener is a local subscriber, and a writer
//! has one log for each epoch (process run). Shared subscriptions take positions from node to node: unlike a
//! [snapshot](super::snapshot), they can be added to a listener that is running already.
//!
//! The listener then has several subscriptions with the same filters, each of which reads from its own positions. A listener gets
//! a message once, however many of its subscriptions match. A subscription that has met an older one is ended.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use banyan_gossip::PeerId;

use super::snapshot::{CLOSED, OPEN, Packer, Unpacker};
use crate::{
    Message, MessageId, Micros, SECOND, TIME_MAX, Topic, TopicError,
    inbox::Entry,
    machine::{
        Handle, Now, Subscription, Topics,
        follow::{LogPosition, Span, State},
        listeners::{Interest, Phase},
    },
    message::Source,
    micros,
    wire::Field,
};

/// Most subscriptions of one listener that go on at positions.
const SUBSCRIPTIONS_MAX: usize = 16;
/// Time in which a new subscription learns of all writers in reach.
const ADVERT_WAIT: Micros = 5 * SECOND;

/// How far a listener has read, on another node or before a restart.
#[derive(Debug, Clone, Default)]
pub struct Positions(Vec<SubscriptionPositions>);

/// How far one subscription has read.
#[derive(Debug, Clone)]
struct SubscriptionPositions {
    /// When the subscription began, on this node's clock.
    since: Micros,
    epochs: BTreeMap<Source, SavedPosition>,
}

/// The position in one epoch of one writer.
#[derive(Debug, Clone)]
struct SavedPosition {
    /// The state as in a snapshot.
    state: u64,
    /// The numbers of the messages that were read; `None` if the writer has not said where the subscription begins.
    read: Option<Range<u64>>,
}

impl SavedPosition {
    fn to_position(&self, now: Micros) -> LogPosition {
        let span = self.read.as_ref().map(|read| Span { start: read.end, next: read.end, since: now });
        LogPosition::inherited(span, self.state == CLOSED)
    }
}

impl LogPosition {
    /// Adds the messages that an ended subscription has read up to the same position, so that no later one delivers them again.
    fn absorb(&mut self, other: Option<Span>) {
        match (&mut self.span, other) {
            (Some(own), Some(other)) if other.start < own.start && own.start <= other.next => {
                (own.start, own.since) = (other.start, other.since);
            }
            (None, _) => self.span = other,
            (Some(_), _) => {}
        }
    }
}

impl Interest {
    /// The first unread number of the epoch `source`. `None` if a node is sending that, or the position may be forgotten.
    fn stranded_at(&self, source: Source) -> Option<u64> {
        match self.positions.get(&source) {
            Some(LogPosition { state: State::Idle | State::Closed, span, .. }) => {
                Some(span.map_or(0, |span| span.next))
            }
            None if !self.may_have_forgotten(source) => Some(0),
            _ => None,
        }
    }

    fn wants(&self, message: &Message) -> bool {
        message.written >= self.since && self.options.filters.iter().any(|filter| filter.matches(message.topic()))
    }
}

impl SubscriptionPositions {
    fn has_read(&self, id: MessageId) -> bool {
        matches!(self.epochs.get(&id.source()), Some(SavedPosition { read: Some(read), .. }) if read.contains(&id.number))
    }

    /// Whether the message `id` lies ahead.
    fn awaits(&self, id: MessageId) -> bool {
        match self.epochs.get(&id.source()) {
            Some(SavedPosition { state: CLOSED, .. }) => false,
            Some(SavedPosition { read: Some(read), .. }) => read.end <= id.number,
            Some(SavedPosition { read: None, .. }) | None => true,
        }
    }
}

impl Positions {
    /// The number of filters that a listener with one filter needs to go on here.
    #[must_use]
    pub const fn filters(&self) -> usize {
        self.0.len()
    }

    /// A number that changes whenever the positions pass the end of a writer's epoch.
    #[must_use]
    pub fn closed_epochs(&self) -> u64 {
        let closed = self.0.iter().flat_map(|saved| &saved.epochs).filter(|(_, epoch)| epoch.state == CLOSED);
        closed.fold(0, |sum, (source, _)| sum.wrapping_add(source.epoch))
    }

    /// Moves the positions back, so that the message `id` is read again.
    pub fn rewind(&mut self, id: MessageId) {
        for epoch in self.0.iter_mut().filter_map(|saved| saved.epochs.get_mut(&id.source())) {
            epoch.state = OPEN;
            if let Some(read) = &mut epoch.read {
                *read = read.start.min(id.number)..read.end.min(id.number);
            }
        }
    }

    /// Whether the former node has not read the message `id`, and leaves it to the next.
    #[must_use]
    pub fn leaves(&self, id: MessageId) -> bool {
        self.0.iter().any(|saved| saved.awaits(id)) && !self.0.iter().any(|saved| saved.has_read(id))
    }
}

impl Topics {
    /// Ends the wait of `listener` for retained values, so that its whole queue can be read.
    pub fn release_listener(&mut self, listener: Handle) {
        let Some(queue) = self.inbox.queues.get_mut(&listener) else { return };
        queue.holding = 0;
        for id in &queue.subscriptions {
            if let Some(interest) = self.interests.get_mut(id) {
                interest.phase = interest.phase.max(Phase::Released);
            }
        }
    }

    pub(super) fn subscriptions_of(&self, listener: Handle) -> impl Iterator<Item = (Handle, &Interest)> {
        let ids = self.inbox.queues.get(&listener).into_iter().flat_map(|queue| &queue.subscriptions);
        ids.map(|id| (*id, &self.interests[id]))
    }

    /// Whether `message` lies beyond the position of a subscription of `listener` that wants it.
    pub(super) fn lacks(&self, listener: Handle, message: &Message) -> bool {
        let readers = self.subscriptions_of(listener).filter(|(_, own)| own.wants(message));
        readers
            .filter_map(|(_, own)| own.positions.get(&message.id.source())?.span)
            .any(|span| span.next <= message.id.number)
    }

    /// The topics of the presumed wills for `listener` that this node has deferred.
    pub(super) fn undecided_for(&self, listener: Handle) -> impl Iterator<Item = &Topic> {
        let deferred_wills = self.mqtt.broker.iter().flat_map(|broker| broker.deferred_wills.values());
        deferred_wills
            .filter(move |presumed| self.subscriptions_of(listener).any(|(_, own)| own.wants(presumed)))
            .map(|presumed| presumed.topic())
    }

    /// The positions of `listener`, for the node `to`. Its subscriptions must all have the same filters.
    #[must_use]
    pub fn positions(&self, listener: Handle, to: PeerId) -> Positions {
        let mut all = Vec::new();
        for (_, interest) in self.subscriptions_of(listener) {
            let mut epochs = BTreeMap::new();
            for (source, position) in &interest.positions {
                let read = position.span_at(self.cursor(*source)).map(|span| span.start..span.next);
                epochs.insert(*source, SavedPosition { state: self.packed_state(*source, position, to), read });
            }
            all.push(SubscriptionPositions { since: interest.since, epochs });
        }
        Positions(all)
    }

    /// Appends `positions` to a snapshot.
    pub fn pack_positions(&self, positions: &Positions, packer: &mut Packer) {
        packer.number(positions.0.len() as u64);
        for saved in &positions.0 {
            packer.number((self.now - saved.since).max(0).unsigned_abs()).number(saved.epochs.len() as u64);
            for (source, epoch) in &saved.epochs {
                let mut name = Vec::new();
                source.put(&mut name, 0);
                packer.bytes(name).number(epoch.state).number(epoch.read.is_some());
                if let Some(read) = &epoch.read {
                    packer.number(read.start).number(read.end);
                }
            }
        }
    }

    /// Reads what [`Topics::pack_positions`] has written `age` ago.
    pub fn unpack_positions(&self, age: Duration, snapshot: &mut Unpacker<'_>) -> Option<Positions> {
        let count: usize = snapshot.number()?;
        if count > SUBSCRIPTIONS_MAX {
            return None;
        }
        let mut all = Vec::new();
        for _ in 0..count {
            let lasted = micros(Duration::from_micros(snapshot.number()?).saturating_add(age));
            let mut epochs = BTreeMap::new();
            for _ in 0..snapshot.number::<usize>()? {
                let source = Source::take(&mut snapshot.bytes()?, 0)?;
                let state = snapshot.number()?;
                let read = if snapshot.flag()? { Some(snapshot.number()?..snapshot.number()?) } else { None };
                epochs.insert(source, SavedPosition { state, read });
            }
            all.push(SubscriptionPositions { since: (self.now - lasted).max(-TIME_MAX), epochs });
        }
        Some(Positions(all))
    }

    /// Makes `listener` also get what is unread at `positions`. Its subscriptions must all be like
    /// `asked`.
    ///
    /// # Errors
    /// As [`Topics::subscribe`]. The listener may then go on at only some of the positions.
    pub fn subscribe_at(
        &mut self,
        now: Now,
        listener: Handle,
        asked: &Subscription,
        positions: &Positions,
    ) -> Result<(), TopicError> {
        self.advance(now);
        let result = positions.0.iter().try_for_each(|saved| self.add_subscription_at(listener, asked, saved));
        self.release_listener(listener);
        self.schedule_marker_review();
        self.settle();
        result
    }

    fn add_subscription_at(
        &mut self,
        listener: Handle,
        asked: &Subscription,
        saved: &SubscriptionPositions,
    ) -> Result<(), TopicError> {
        if self.subscriptions_of(listener).count() >= SUBSCRIPTIONS_MAX {
            return Err(TopicError::Full("subscriptions of one group"));
        }
        let id = self.add_interest(listener, asked.clone())?;
        if let Some(interest) = self.interests.get_mut(&id) {
            interest.since = saved.since;
            interest.positions =
                saved.epochs.iter().map(|(source, epoch)| (*source, epoch.to_position(self.now))).collect();
        }
        self.inbox.queues.entry(listener).and_modify(|queue| queue.is_continued = true);
        Ok(())
    }

    /// Lets `listener` catch up with `other`, which is another version of it: queues the messages of `other` that lie beyond
    /// its own positions, and goes on behind them. The messages `in_flight` have left the queue of `other`, but are not
    /// acknowledged.
    pub fn take_unread(&mut self, listener: Handle, other: Handle, in_flight: &[&Arc<Message>]) {
        let entries = self.inbox.queues.get(&other).into_iter().flat_map(|queue| &queue.entries);
        let queued = entries.filter_map(|entry| match entry {
            Entry::Message(message, true, _) => Some(message),
            _ => None,
        });
        let mut unread = Vec::new();
        for message in in_flight.iter().copied().chain(queued) {
            let mut readers = self.subscriptions_of(listener).filter(|(_, own)| own.wants(message)).peekable();
            let lacks = |own: &Interest| own.stranded_at(message.id.source()).is_some_and(|at| at <= message.id.number);
            if readers.peek().is_some() && readers.all(|(_, own)| lacks(own)) {
                unread.push(Arc::clone(message));
            }
        }
        let mut steps = Vec::new();
        for (id, own) in self.subscriptions_of(listener) {
            let alike = self.subscriptions_of(other).filter(|(_, it)| it.options.filters == own.options.filters);
            for (source, position) in alike.flat_map(|(_, it)| &it.positions) {
                if let Some((at, next)) = own.stranded_at(*source).zip(position.next_number(self.cursor(*source)))
                    && at < next
                {
                    steps.push((id, *source, next));
                }
            }
        }
        if !steps.is_empty() && self.has_lost_messages(other) {
            self.mark_lost(listener);
        }
        for (id, source, next) in steps {
            let Some(own) = self.interests.get_mut(&id) else { continue };
            let before = own.positions.remove(&source).unwrap_or_default();
            let is_closed = own.has_passed(source) || before.state == State::Closed;
            let mut position = LogPosition::inherited(Some(Span { start: next, next, since: self.now }), is_closed);
            // Messages that were skipped before stay lost, and the marker that proves it may not have been read yet.
            (position.skipped, position.is_loss_marked) = (before.skipped, before.is_loss_marked);
            own.positions.insert(source, position);
            self.due.interests.insert(id);
        }
        for message in unread {
            if !self.admit(&message) {
                continue;
            }
            self.requeue(listener, &message);
            self.woken.insert(listener);
            if message.is_retained() {
                self.merge_value(&message, 0);
                self.on_value_delivered(listener, &message);
            }
        }
    }

    /// Ends the subscriptions of `listener` that have met its oldest one.
    pub(crate) fn merge_subscriptions(&mut self, listener: Handle) {
        if !self.inbox.queues.get(&listener).is_some_and(|queue| queue.is_continued) {
            return;
        }
        let Some((oldest, _)) = self.subscriptions_of(listener).min_by_key(|(_, interest)| interest.since) else {
            return;
        };
        let met = self.subscriptions_of(listener).filter(|(id, _)| *id != oldest && self.has_met(*id, oldest));
        for id in met.map(|(id, _)| id).collect::<Vec<_>>() {
            self.retire(id);
            let ended = self.interests.get_mut(&id).map(|interest| std::mem::take(&mut interest.positions));
            let (Some(ended), Some(interest)) = (ended, self.interests.get_mut(&oldest)) else { continue };
            for (source, position) in ended {
                let own = interest.positions.entry(source).or_insert_with(|| LogPosition::in_state(State::Closed));
                own.absorb(position.span);
            }
        }
    }

    /// Whether the subscription `id` is at the same positions as the subscription `older`.
    fn has_met(&self, id: Handle, older: Handle) -> bool {
        let (interest, older) = (&self.interests[&id], &self.interests[&older]);
        let may_lack_adverts = self.now - interest.since < ADVERT_WAIT;
        for source in interest.positions.keys().chain(older.positions.keys()) {
            let (position, other) = (interest.positions.get(source), older.positions.get(source));
            let next = |position: Option<&LogPosition>| position?.next_number(self.cursor(*source));
            let is_same = match (position.map(|position| position.state), other.map(|position| position.state)) {
                (Some(State::Attached { caught_up: true }), Some(State::Attached { caught_up: true })) => true,
                (Some(State::Idle), Some(State::Idle)) => next(position) == next(other),
                (Some(State::Closed) | None, Some(State::Closed) | None) => true,
                (None, _) => !may_lack_adverts,
                (Some(_), _) => false,
            };
            if !is_same {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{Config, Filter};

    #[test]
    fn catching_up_with_another_version_keeps_the_evidence_of_skipped_messages() {
        let now = Now { at: Instant::now(), unix_us: 1 << 50 };
        let mut topics = Topics::new(PeerId::from_key_bytes([1; 32]), 1, Config::default(), Vec::new(), now);
        let source = Source { writer: PeerId::from_key_bytes([2; 32]), epoch: 1 };
        let mut listen_at = |next, skipped| {
            let listener = topics.add_listener();
            let asked = Subscription::new(vec![Filter::new("data/#").expect("it is a filter")]);
            let id = topics.subscribe(now, listener, asked).expect("there is room");
            let mut position = LogPosition::inherited(Some(Span { start: next, next, since: 0 }), false);
            position.skipped = skipped;
            topics.interests.get_mut(&id).expect("it was just made").positions.insert(source, position);
            (listener, id)
        };
        let (listener, id) = listen_at(20, 0..10);
        let (other, _) = listen_at(30, 0..0);
        topics.take_unread(listener, other, &[]);
        let position = &topics.interests[&id].positions[&source];
        assert_eq!(position.next_number(0), Some(30));
        assert!(position.has_lost(5));
    }
}
