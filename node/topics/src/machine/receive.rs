//! Handles the frames received on streams that this node opened: messages, copies, and their control frames.
//!
//! A *source* is one writer's log in one epoch (process run). A *holder* is a third node that replays its copies of such a log.
//! An *interest* is a local subscription, and a *listener* is the queue that it delivers to.

use std::sync::Arc;

use banyan_gossip::PeerId;
use banyan_tree::Right;

use super::{
    Handle, Topics,
    follow::{LogPosition, Offer, Span, State},
    listeners::Phase,
    mqtt::END_MARK,
    peers::PEERS_MAX,
};
use crate::{
    Gap, GapReason, Message, Micros, TIME_MAX, Topic,
    message::Source,
    wire::{Frame, Malformed, Sourceless},
};

/// Most offers that one subscription keeps.
const OFFERS_MAX: usize = 16_384;
/// Maximum number of acknowledgements per writer that are resent on a new stream.
const ACKS_MAX: usize = 1024;

/// How a message or a loss notice arrived, which determines the subscriptions that get it.
#[derive(Debug, Clone, Copy)]
enum Via {
    /// From the writer's log: for all subscriptions that follow the log.
    Log,
    /// From a holder's copies: only for the subscription with this id.
    Replay(u64),
}

impl Topics {
    pub(super) fn on_reply(&mut self, peer: PeerId, mut frame: Frame) -> Result<(), Malformed> {
        let Some(client) = self.clients.get(&peer) else { return Ok(()) };
        let source = match (&frame, client.epoch) {
            (Frame::Clock { epoch, .. }, known) => Source { writer: peer, epoch: known.unwrap_or(*epoch) },
            (Frame::Refused {}, _) => {
                let stream = client.stream;
                self.peers.entry(peer).or_default().refused = true;
                self.close(stream);
                return Ok(());
            }
            (_, Some(epoch)) => Source { writer: peer, epoch },
            (_, None) => return Err(Malformed),
        };
        let cursor = client.cursor;
        if let Frame::Message { message } = &mut frame {
            message.set_source(source);
        }
        let end = match &frame {
            Frame::Message { message: Sourceless(message) } => Some((message.id.number, message.id.number + 1)),
            Frame::Lost { first, end, .. } => Some((*first, *end)),
            Frame::Forgotten { end, .. } | Frame::Progress { end } | Frame::End { end, .. } => Some((*end, *end)),
            Frame::Seek { was, to } => Some((*was, *to)),
            _ => None,
        };
        if end.is_some_and(|(first, end)| first < cursor || (end < first && !matches!(frame, Frame::Seek { .. }))) {
            return Err(Malformed);
        }
        if let Frame::Message { message: Sourceless(message) } | Frame::Value { message } = &frame
            && peer != self.me.writer
        {
            self.compare_clocks(message);
        }
        match frame {
            Frame::Clock { clock, .. } => self.on_clock(peer, source.epoch, clock),
            Frame::Seek { was, to } if to < was => self.on_rewind(source, was),
            Frame::Started { id, from, unsure } => self.on_started(id, source, State::Asked, from, unsure),
            Frame::Message { message } => self.on_message(peer, &message.0, Via::Log),
            Frame::Lost { first, end, topic, is_lossy } => self.on_lost(source, first..end, &topic, is_lossy, Via::Log),
            Frame::Forgotten { end, lossy } => self.on_forgotten(source, cursor, end, lossy),
            Frame::CaughtUp { id } => {
                if let Some(position) =
                    self.position_mut(id, source).filter(|position| matches!(position.state, State::Attached { .. }))
                {
                    position.state = State::Attached { caught_up: true };
                    self.due.interests.insert(id);
                }
            }
            Frame::End { end, withholds, is_kept } => {
                self.on_end(source, end);
                // A leaving node takes no values.
                if !withholds && !self.leaving && !self.lacks_log(source) {
                    self.stand_in(source, is_kept);
                }
                // The writer waits for this, and sends the end again behind the messages that are asked for later.
                if !self.lacks_log(source) {
                    self.request(peer, Frame::EndSeen {});
                }
            }
            Frame::Value { message } => self.on_value(source, &message),
            Frame::Listed { id: END_MARK } => self.on_end_mark(peer),
            Frame::Listed { id } => self.on_listed(source, id),
            Frame::Absent { id, absence } => self.on_absence(peer, id, absence),
            Frame::Withheld { source } => self.copies.mark_incomplete(source),
            Frame::Answer { id, outcome, payload } => self.on_answer(peer, id, outcome, payload),
            other => self.on_holder_reply(peer, other),
        }
        if let (Some((_, end)), Some(client)) = (end, self.clients.get_mut(&peer)) {
            client.cursor = end;
        }
        Ok(())
    }

    fn on_holder_reply(&mut self, holder: PeerId, frame: Frame) {
        let replaying = State::Replaying { holder, untrusted: false };
        match frame {
            Frame::Offer { id, source, start, end, since, newest, clock, is_wal, is_log } => {
                let offset = clock - self.now;
                let since = if start == 0 { Micros::MIN } else { since - offset };
                let is_log = is_log && holder == source.writer;
                let offer = Offer { start, end, since, newest: newest - offset, offset, received: self.now, is_log };
                let is_known = self.peers.contains_key(&source.writer) || self.peers.len() < PEERS_MAX;
                let is_credible = self.may_speak_for(&holder, &source.writer, id);
                let Some(interest) = self.interests.get_mut(&id).filter(|interest| interest.phase != Phase::Retired)
                else {
                    return;
                };
                let is_closed = interest.positions.get(&source).is_some_and(|position| position.state == State::Closed);
                // Any other subscription would take a write-ahead log for all that was written, and report no gap.
                let is_enough = !is_wal || (interest.options.reliable && self.wal.covers(&interest.options.filters));
                if is_known && is_credible && is_enough && !is_closed && interest.offers.len() < OFFERS_MAX {
                    self.peers.entry(source.writer).or_default();
                    interest.offers.insert((source, holder), offer);
                    self.due.interests.insert(id);
                }
            }
            Frame::Resumed { id, source, from, unsure } => self.on_started(id, source, replaying, from, unsure),
            Frame::Copy { id, message } => {
                let is_trusted = self.trusts(&holder, message.topic());
                let Some(position) =
                    self.position_mut(id, message.id.source()).filter(|position| position.state == replaying)
                else {
                    return;
                };
                if !is_trusted {
                    position.state = State::Replaying { holder, untrusted: true };
                } else if position.span.is_some_and(|span| span.next <= message.id.number) {
                    self.on_message(holder, &message, Via::Replay(id));
                    self.replayed_to(id, message.id.source(), message.id.number + 1);
                }
            }
            Frame::CopyLost { id, source, first, end, topic, is_lossy }
                if self.position_mut(id, source).is_some_and(|position| position.state == replaying) =>
            {
                if first < end && self.trusts(&holder, &topic) {
                    self.on_lost(source, first..end, &topic, is_lossy, Via::Replay(id));
                    self.replayed_to(id, source, end);
                } else if let Some(position) = self.position_mut(id, source) {
                    position.state = State::Replaying { holder, untrusted: true };
                }
            }
            Frame::Replayed { id, source, end, last } => {
                let is_complete = last && !self.is_current(source);
                let Some(position) = self.position_mut(id, source) else { return };
                let State::Replaying { holder: asked, untrusted } = position.state else { return };
                if asked != holder {
                    return;
                }
                position.state =
                    if (position.replays_log || is_complete) && !untrusted { State::Closed } else { State::Idle };
                if !untrusted {
                    self.replayed_to(id, source, end);
                    if is_complete {
                        self.on_end(source, end);
                    }
                }
                self.due.interests.insert(id);
                self.due.losses = true;
                self.offer_again();
            }
            _ => {}
        }
    }

    /// Whether to accept copies of `topic` from `holder`. Copies are unsigned, so the holder needs the right to write the topic.
    pub(super) fn trusts(&self, holder: &PeerId, topic: &Topic) -> bool {
        *holder == self.me.writer || self.allows(Right::Publish, topic, holder)
    }

    /// Whether `holder` may move the position of subscription `id` in the log of `writer`. A false position skips messages
    /// without a gap, so the holder needs the writer's right to publish on all topics of the subscription.
    pub(super) fn may_speak_for(&self, holder: &PeerId, writer: &PeerId, id: u64) -> bool {
        let tagged = |peer| (peer, self.tags_of(peer));
        let mut filters = self.interests.get(&id).into_iter().flat_map(|interest| &interest.options.filters);
        *holder == self.me.writer
            || filters.all(|filter| self.rules.allow_proxy(filter.prefix(), tagged(writer), tagged(holder)))
    }

    fn position_mut(&mut self, id: u64, source: Source) -> Option<&mut LogPosition> {
        self.interests.get_mut(&id)?.positions.get_mut(&source)
    }

    fn replayed_to(&mut self, id: u64, source: Source, end: u64) {
        if let Some(LogPosition { span: Some(span), gap_reported, .. }) =
            self.position_mut(id, source).filter(|position| position.span.is_some())
        {
            *gap_reported &= end <= span.next;
            span.next = span.next.max(end);
        }
    }

    /// Saves the positions of the subscriptions that follow the log.
    /// Called when the writer moves the stream's cursor back from `was`, for a new subscription.
    fn on_rewind(&mut self, source: Source, was: u64) {
        for position in self.interests.values_mut().filter_map(|interest| interest.positions.get_mut(&source)) {
            position.span = position.span_at(was);
        }
    }

    /// Handles the notice that a writer or holder starts sending at message `from`.
    /// Ignored unless the position is in state `asked`.
    fn on_started(&mut self, id: u64, source: Source, asked: State, from: u64, unsure: bool) {
        let now = self.now;
        let Some(interest) = self.interests.get_mut(&id) else { return };
        let Some(position) = interest.positions.get_mut(&source).filter(|position| position.state == asked) else {
            return;
        };
        let has_hole = position.span.map_or(unsure, |span| from > span.next);
        // Without a position it is unknown whether the earlier messages are of the subscription's time.
        let has_skipped = position.span.is_some();
        if has_hole {
            position.skipped = position.span.map_or(0, |span| span.next)..from;
        }
        if has_hole || position.span.is_none() {
            let since = if has_hole { now } else { interest.since };
            position.span = Some(Span { start: from, next: from, since: if from == 0 { -TIME_MAX } else { since } });
        }
        if asked == State::Asked {
            (position.state, position.gap_reported) = (State::Attached { caught_up: false }, false);
        } else {
            position.has_copies = true;
        }
        let gap = if asked == State::Asked || position.replays_log {
            Gap::certain(source.writer, None, GapReason::Expired)
        } else {
            Gap::of_lost_writer(source, position.over.is_some(), !has_skipped && interest.has_history(), has_skipped)
        };
        if has_hole {
            let (listener, reliable) = (interest.listener, interest.options.reliable);
            self.queue_gap(listener, reliable, gap);
        }
        if source != self.me {
            self.copies.change(source, &self.config, |_| ());
        }
    }

    fn on_end(&mut self, source: Source, end: u64) {
        self.copies.note_end(source, end);
        let peer = self.peers.entry(source.writer).or_default();
        if source != self.me && peer.end.is_none_or(|(epoch, _)| epoch < source.epoch) {
            peer.end = Some((source.epoch, end));
            peer.note_over(self.now, source.epoch);
            self.on_peers_changed();
        }
    }

    /// Whether a subscription has yet to get the log of `source` from its writer.
    fn lacks_log(&self, source: Source) -> bool {
        let ids = self.clients.get(&source.writer).into_iter().flat_map(|client| client.wants.keys());
        let mut positions = ids.filter_map(|id| self.interests.get(id)?.positions.get(&source));
        positions.any(|position| matches!(position.state, State::Idle | State::Asked))
    }

    pub(super) fn cursor(&self, source: Source) -> u64 {
        self.clients.get(&source.writer).map_or(0, |client| client.cursor)
    }

    /// The listeners that lack some of the messages `numbers` of a topic.
    fn route(&self, source: Source, numbers: &std::ops::Range<u64>, topic: &Topic, via: Via) -> Vec<Route> {
        let cursor = self.cursor(source);
        let mut routes = Vec::new();
        self.trie.any(topic.as_str(), &mut |id| {
            let Some(interest) = self.interests.get(&id) else { return false };
            let Some(position) = interest.positions.get(&source) else { return false };
            let Some(Span { start, next, .. }) = position.span_at(cursor) else { return false };
            let is_meant = next < numbers.end
                && match via {
                    Via::Log => matches!(position.state, State::Attached { .. }),
                    Via::Replay(replayed) => replayed == id,
                };
            routes.push(Route {
                listener: interest.listener,
                count: if is_meant { numbers.end.saturating_sub(next.max(numbers.start)) } else { 0 },
                had: next.min(numbers.end).saturating_sub(start.max(numbers.start)),
                reliable: is_meant && interest.options.reliable,
                values: is_meant && interest.options.values,
            });
            false
        });
        routes.sort_unstable_by_key(|route| route.listener);
        routes.dedup_by(|other, route| {
            let is_same = other.listener == route.listener;
            if is_same {
                (route.count, route.had) = (route.count.max(other.count), route.had.max(other.had));
                (route.reliable, route.values) = (route.reliable || other.reliable, route.values || other.values);
            }
            is_same
        });
        routes.retain_mut(|route| {
            route.count = route.count.min(numbers.end.saturating_sub(numbers.start) - route.had);
            route.count > 0
        });
        routes
    }

    fn on_message(&mut self, from: PeerId, message: &Arc<Message>, via: Via) {
        let (source, number) = (message.id.source(), message.id.number);
        if source != self.me && !self.allows(Right::Publish, message.topic(), &source.writer) {
            return self.copies.mark_incomplete(source);
        }
        if from != self.me.writer {
            if !message.topic().is_record() {
                self.stats.received += 1;
                self.stats.received_bytes += message.payload().len() as u64;
                self.stats.recovered += u64::from(matches!(via, Via::Replay(_)));
            }
            self.copies.change(source, &self.config, |log| log.insert(message));
            if self.takes_value(message) {
                self.merge_value(message, if matches!(via, Via::Log) { source.epoch } else { 0 });
            }
        }
        if !self.admit(message) {
            // The replicas of sessions must move past it, since another node may not know that it repeats a will.
            self.inbox.queues.values_mut().for_each(|queue| queue.arrivals += 1);
            return;
        }
        let routes = self.route(source, &(number..number + 1), message.topic(), via);
        let listeners = routes.iter().map(|route| (route.listener, route.reliable && message.draft.qos > 0));
        self.inbox.push_message(message, listeners);
        for route in &routes {
            self.woken.insert(route.listener);
            if route.values && message.is_retained() {
                self.on_value_delivered(route.listener, message);
            }
        }
        if !routes.is_empty() {
            self.acknowledge(message);
        }
    }

    pub(super) fn acknowledge(&mut self, message: &Message) {
        let crate::MessageId { writer, epoch, number } = message.id;
        let is_wanted = message.draft.receipt && writer != self.me.writer;
        let Some(peer) = is_wanted.then(|| self.peers.get_mut(&writer)).flatten() else { return };
        if peer.acks.len() == ACKS_MAX {
            peer.acks.pop_front();
        }
        peer.acks.push_back((epoch, number));
        if self.clients.get(&writer).is_some_and(|client| client.epoch == Some(epoch)) {
            self.request(writer, Frame::Ack { number });
        }
    }

    fn on_lost(&mut self, source: Source, numbers: std::ops::Range<u64>, topic: &Topic, is_lossy: bool, via: Via) {
        if source != self.me {
            // When they were written is unknown.
            let times = [-TIME_MAX, self.now];
            self.copies.change(source, &self.config, |log| log.insert_run(&numbers, topic, is_lossy, times));
        }
        for route in self.route(source, &numbers, topic, via) {
            let gap = Gap::certain(source.writer, Some(route.count), GapReason::Expired);
            self.queue_gap(route.listener, route.reliable && !is_lossy, gap);
        }
    }

    fn on_forgotten(&mut self, source: Source, cursor: u64, end: u64, lossy: u64) {
        let mut listeners = Vec::new();
        for interest in self.interests.values_mut() {
            let Some(position) = interest.positions.get_mut(&source) else { continue };
            if matches!(position.state, State::Attached { .. })
                && let Some(at) = position.next_number(cursor).filter(|at| *at < end)
            {
                position.span = Some(Span { start: end, next: end, since: self.now });
                listeners.push((interest.listener, interest.options.reliable && end - at > lossy));
            }
        }
        for (listener, reliable) in listeners {
            self.queue_gap(listener, reliable, Gap::certain(source.writer, None, GapReason::Expired));
        }
    }
}

/// A listener that still needs some of the received messages.
#[derive(Debug, Clone, Copy)]
struct Route {
    listener: Handle,
    count: u64,
    /// How many of the messages a subscription of the listener has delivered already.
    had: u64,
    /// Whether any of the listener's receiving subscriptions is reliable. `values` is whether any of them wants retained values.
    reliable: bool,
    values: bool,
}
