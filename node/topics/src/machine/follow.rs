//! Decides where a subscription gets the messages of each writer: from the writer, from a node with copies, or not at all.
//!
//! A writer starts a new log in each *epoch* (run of its process), and a subscription (an [`Interest`]) has a [`LogPosition`] in
//! each. The epochs of a writer are read one after the other. Each position has one *provider* at a time: the writer, or a
//! *holder*: another reader that has kept copies of the messages. So each message is delivered once and in order.

use banyan_gossip::PeerId;

use super::{
    Topics,
    absences::Missed,
    listeners::{Interest, Phase},
    peers::{MEETING_WAIT, Peer},
};
use crate::{
    Gap, Item, Micros, SECOND, TIME_MAX,
    message::Source,
    micros,
    wire::{Frame, Start},
};

/// Longest time that a new subscription keeps its listener waiting for retained values, once the peer table is up to date.
const VALUES_WAIT_MAX: Micros = SECOND;
/// Time for other nodes to notice that an epoch has ended, and to offer their copies.
const OFFER_GRACE: Micros = 3 * SECOND;
/// The same if there is no third node, so that only this one can have copies.
const OWN_OFFER_GRACE: Micros = SECOND / 2;
/// How long to wait before accepting copies that would leave a gap. Meanwhile the writer may return with all messages.
const GAP_WAIT_MAX: Micros = 30 * SECOND;
/// A measured clock offset is used for this long.
const OFFSET_LIFE: Micros = SECOND;
/// Most closed epochs of one writer that a subscription remembers, unless the replica of a session may need their positions.
pub(super) const EPOCHS_MAX: usize = 16;

/// The position of one subscription in one epoch of one writer.
#[derive(Debug, Default)]
pub(super) struct LogPosition {
    pub(super) state: State,
    /// The range of messages received so far. `None` until the sending node has converted the start time to a message number.
    pub(super) span: Option<Span>,
    /// When the writer became unavailable. `over` is when this node learned that the epoch has ended.
    pub(super) lost: Option<Micros>,
    pub(super) over: Option<Micros>,
    /// When a provider was asked for this epoch, or could have been; `None` while an earlier epoch is being read.
    asked: Option<Micros>,
    /// Whether the listener has been notified that the messages after this position may be lost.
    pub(super) gap_reported: bool,
    /// Whether the writer has said that it went on writing after `lost`, and whether copies have come, which may have it all.
    pub(super) is_short: bool,
    pub(super) has_copies: bool,
    /// The messages before this number were delivered before the listener was moved here.
    pub(super) inherited: u64,
    /// Whether the copies that were last asked for are [the writer's own log](Offer::is_log).
    pub(super) replays_log: bool,
    /// The messages that were skipped because the copies begin behind them.
    pub(super) skipped: std::ops::Range<u64>,
    /// Whether an unread marker (`mqtt/unread.rs`) of this epoch has shown that the listener has lost a message.
    pub(super) is_loss_marked: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Idle,
    /// The writer was asked for its log.
    Asked,
    /// The writer is sending its log. The position is `span.next` or the stream's cursor, whichever is greater.
    Attached { caught_up: bool },
    /// `holder` is sending its copies. `untrusted` is set once the access rules forbid a copy; later copies are then ignored.
    Replaying { holder: PeerId, untrusted: bool },
    /// No more messages of this epoch will be delivered.
    Closed,
}

/// A range of message numbers, `start..next`. This node has every matching message in it, or a record of its loss.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) start: u64,
    pub(super) next: u64,
    /// No matching message before `start` was written at or after this time.
    pub(super) since: Micros,
}

/// Copies that a holder has offered; see [`Frame::Offer`]. Times are on the local clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Offer {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) since: Micros,
    pub(super) newest: Micros,
    /// The holder's clock minus the local clock.
    pub(super) offset: Micros,
    pub(super) received: Micros,
    /// Whether the copies are the writer's own log, which it has kept across a restart. Nobody has more.
    pub(super) is_log: bool,
}

impl LogPosition {
    pub(super) fn in_state(state: State) -> Self {
        Self { state, ..Self::default() }
    }

    /// Whether the marked message `number` has not come and is not expected any more, or lies behind skipped ones. A marker names
    /// only one message of an absence.
    pub(super) fn has_lost(&self, number: u64) -> bool {
        let is_given_up = self.state == State::Closed || (self.state == State::Idle && self.gap_reported);
        (!self.skipped.is_empty() && self.skipped.start <= number)
            || (is_given_up && self.span.is_none_or(|span| span.next <= number))
    }

    /// The position of a subscription that comes from a snapshot.
    pub(super) fn inherited(span: Option<Span>, is_closed: bool) -> Self {
        let state = if is_closed { State::Closed } else { State::Idle };
        Self { state, span, inherited: span.map_or(0, |span| span.next), ..Self::default() }
    }

    /// The number of the next message to deliver, if known. `cursor` is the log cursor of the stream to the writer.
    pub(super) fn next_number(&self, cursor: u64) -> Option<u64> {
        let is_attached = matches!(self.state, State::Attached { .. });
        self.span.map(|span| if is_attached { span.next.max(cursor) } else { span.next })
    }

    /// The span, extended to [`LogPosition::next_number`].
    pub(super) fn span_at(&self, cursor: u64) -> Option<Span> {
        Some(Span { next: self.next_number(cursor)?, ..self.span? })
    }
}

/// All epochs of a writer.
pub(super) const fn epochs(writer: PeerId) -> std::ops::RangeInclusive<Source> {
    Source { writer, epoch: 0 }..=Source { writer, epoch: u64::MAX }
}

impl Interest {
    /// Stops reading from `peer` for this subscription, and saves the positions reached.
    /// `cursor` is that of the peer's stream.
    pub(super) fn detach(&mut self, peer: PeerId, cursor: u64) {
        self.offers.retain(|(_, holder), _| *holder != peer);
        for (source, position) in &mut self.positions {
            let provider = match position.state {
                State::Asked | State::Attached { .. } => source.writer,
                State::Replaying { holder, .. } => holder,
                State::Idle | State::Closed => continue,
            };
            if provider == peer {
                position.span = position.span_at(cursor);
                position.state = State::Idle;
            }
        }
    }

    fn offered_log(&self, source: Source) -> Option<&Offer> {
        self.offers.get(&(source, source.writer)).filter(|offer| offer.is_log)
    }

    fn has_later_position(&self, source: Source) -> bool {
        self.positions.range(epochs(source.writer)).next_back().is_some_and(|(last, _)| *last > source)
    }

    /// Whether the position in `source`, which the subscription lacks, may have been closed and forgotten.
    pub(super) fn may_have_forgotten(&self, source: Source) -> bool {
        self.has_passed(source) && self.positions.range(source..=*epochs(source.writer).end()).count() >= EPOCHS_MAX
    }

    /// Whether the subscription has begun a later epoch of the same writer. Messages of `source` would then be out of order.
    pub(super) fn has_passed(&self, source: Source) -> bool {
        let mut later = self.positions.range(epochs(source.writer)).filter(|(other, _)| **other > source);
        later.any(|(_, position)| position.span.is_some() || position.state != State::Idle)
    }
}

/// The findings of one pass over a subscription.
#[derive(Debug, Default)]
struct Review {
    /// Whether [`Item::Synced`] must still wait for a pending transfer.
    syncing: bool,
    /// Whether a peer is still sending retained values.
    listing: bool,
    /// Whether a node with copies has yet to respond.
    offering: bool,
    /// Whether the subscription needs another pass at the next tick.
    timed: bool,
    unreached: Vec<PeerId>,
    refused: Vec<PeerId>,
}

impl Topics {
    /// Advances subscription `id`: registers it at peers, requests missing messages, and updates its phase.
    pub(super) fn advance_subscription(&mut self, id: u64) {
        if self.interests.get(&id).is_none_or(|interest| interest.phase == Phase::Retired) {
            return;
        }
        let mut interest = self.interests.remove(&id).expect("it was just found");
        // A node that has just started or woken does not know all writers yet, and may have stale values.
        let waits_from =
            if interest.options.synced { interest.created.max(self.fresh_rows_due()) } else { interest.created };
        let is_early = self.now < waits_from;
        let mut review = Review { listing: is_early, offering: is_early, ..Review::default() };
        self.register(id, &mut interest, &mut review);
        self.add_departed_epochs(&mut interest);
        self.add_offered_epochs(&mut interest);
        let mut busy = None;
        for source in interest.positions.keys().copied().collect::<Vec<_>>() {
            self.note_if_over(&mut interest, source);
            if busy == Some(source.writer) {
                interest.positions.entry(source).and_modify(|position| position.asked = None);
            } else if !self.advance_position(id, &mut interest, source, &mut review) {
                busy = Some(source.writer);
            }
        }
        let (listener, phase) = (interest.listener, interest.phase);
        // A retained value would overtake the past messages that a peer has yet to offer.
        let awaits_past = interest.is_syncing() && interest.has_history() && review.listing;
        let is_overdue = self.now - waits_from >= VALUES_WAIT_MAX && !awaits_past;
        let is_released = !(review.listing || review.syncing) || is_overdue;
        interest.phase = match (is_released, review.listing || review.syncing) {
            (false, _) => phase,
            (true, true) => phase.max(Phase::Released),
            (true, false) => Phase::Synced,
        };
        let reported = std::mem::replace(&mut interest.refused, review.refused.clone());
        let (reached, tells_synced) = (interest.phase, interest.options.synced);
        let is_synced_now = reached == Phase::Synced && phase != reached && tells_synced;
        let missed = if is_synced_now { Some(self.missed_writers(&mut interest, review.unreached)) } else { None };
        self.interests.insert(id, interest);
        for writer in review.refused.into_iter().filter(|writer| !reported.contains(writer)) {
            self.queue_notice(listener, Item::Refused(writer));
        }
        if phase == Phase::Holding && reached != phase {
            self.list_values(id);
            self.inbox.queues.entry(listener).and_modify(|queue| queue.holding -= 1);
            self.woken.insert(listener);
        }
        if let Some(Missed { unreached, missing }) = missed {
            self.due.streams = true;
            self.send_pending_values(listener, TIME_MAX);
            self.queue_notice(listener, Item::Synced { unreached, missing });
        }
        if review.timed || reached != Phase::Synced {
            self.due.timed.insert(id);
            self.schedule_tick();
        }
        self.merge_subscriptions(listener);
    }

    /// Sends the subscription to every peer that may have matching data, and creates its position in each writer's log.
    fn register(&mut self, id: u64, interest: &mut Interest, review: &mut Review) {
        let mut fresh = Vec::new();
        for (peer_id, peer) in self.peers.iter().filter(|(_, peer)| peer.is_live()) {
            let names_absent = interest.options.synced && peer.advert.misses.overlaps(interest.levels);
            if !names_absent && !peer.advert.offers().overlaps(interest.levels) {
                continue;
            }
            let is_writer = peer.advert.writes.with(peer.advert.keeps).overlaps(interest.levels);
            let source = Source { writer: *peer_id, epoch: peer.advert.epoch };
            // The news that an epoch has ended may overtake its advert.
            let has_ended_since = source.epoch <= peer.over && peer.over_at > interest.since;
            if peer.advert.writes.overlaps(interest.levels) && (self.is_current(source) || has_ended_since) {
                interest.positions.entry(source).or_default();
            }
            if is_writer && (peer.refused || !peer.selected) {
                review.refused.push(*peer_id);
                review.unreached.push(*peer_id);
            }
            if !peer.selected {
                continue;
            }
            let client = self.clients.get(peer_id).filter(|client| client.epoch.is_some());
            let asked = match client.map(|client| client.wants.get(&id)) {
                Some(Some(None)) => continue,
                Some(Some(Some(asked))) => *asked,
                Some(None) => {
                    fresh.push(*peer_id);
                    self.now
                }
                None => interest.created,
            };
            // A peer refuses the streams of a starting node until that node is in its peer table.
            let is_meeting = interest.is_syncing() && self.now < MEETING_WAIT;
            if self.is_silent(peer_id, asked) && !is_meeting {
                // Only the peer itself can speak of its earlier epochs.
                review.unreached.extend((is_writer || (names_absent && interest.has_history())).then_some(*peer_id));
            } else {
                review.listing = true;
                review.offering |= names_absent || peer.advert.holds.overlaps(interest.levels);
            }
        }
        for peer in fresh {
            self.clients.entry(peer).and_modify(|client| _ = client.wants.insert(id, Some(self.now)));
            let (filters, values) = (interest.options.filters.clone(), interest.options.values);
            self.request(peer, Frame::Want { id, filters, values, absences: interest.options.synced });
        }
    }

    /// Creates a position in the last epoch of each writer that has left since the subscription was made.
    fn add_departed_epochs(&self, interest: &mut Interest) {
        for (writer, peer) in &self.peers {
            let Some((advert, at)) = peer.departure else { continue };
            let source = Source { writer: *writer, epoch: advert.epoch };
            if at > interest.created && advert.writes.overlaps(interest.levels) && !interest.has_passed(source) {
                interest.positions.entry(source).or_default();
            }
        }
    }

    /// Creates a position for each epoch that holders offer copies of, if the subscription has missed messages of that epoch.
    fn add_offered_epochs(&mut self, interest: &mut Interest) {
        let is_news = |source: &Source, offer: &Offer| {
            // While a writer is live, do not believe other nodes that claim a later epoch for it.
            let is_doubtful = self.peers.get(&source.writer).is_some_and(|peer| {
                source.epoch > peer.epoch && self.is_current(Source { epoch: peer.epoch, ..*source })
            });
            // A copy seems younger than it is, by its time in transit.
            let newest = interest.offered_log(*source).unwrap_or(offer).newest;
            newest >= interest.since && !interest.positions.contains_key(source) && !is_doubtful
        };
        let news = interest.offers.iter().filter(|((source, _), offer)| is_news(source, offer));
        for source in news.map(|((source, _), _)| *source).collect::<Vec<_>>() {
            self.add_ended_epoch(interest, source, true);
        }
    }

    /// Creates a position in an epoch that has ended. If it is too late for the epoch's messages, they are a gap, which
    /// `is_certain` if the epoch is known to have messages of the subscription's time.
    pub(super) fn add_ended_epoch(&mut self, interest: &mut Interest, source: Source, is_certain: bool) {
        if interest.positions.contains_key(&source) || interest.may_have_forgotten(source) {
            return;
        }
        let has_passed = interest.has_passed(source);
        let state = if has_passed { State::Closed } else { State::Idle };
        interest.positions.insert(source, LogPosition::in_state(state));
        if has_passed {
            if interest.options.reliable && interest.offered_log(source).is_some() {
                self.mark_lost(interest.listener);
            }
            self.report_gap(interest, Gap::of_lost_writer(source, true, interest.has_history(), is_certain));
        }
    }

    /// Notes when the epoch `source` was known to have ended. The waits for copies of several epochs thus run at the same time.
    fn note_if_over(&self, interest: &mut Interest, source: Source) {
        let is_over = self.peers.get(&source.writer).is_some_and(|peer| source.epoch <= peer.over)
            || interest.has_later_position(source);
        if let Some(position) = interest.positions.get_mut(&source) {
            position.over = is_over.then(|| position.over.unwrap_or(self.now));
        }
    }

    /// Advances the subscription in the epoch `source`. Returns whether that epoch is closed, so that the next may begin.
    fn advance_position(&mut self, id: u64, interest: &mut Interest, source: Source, review: &mut Review) -> bool {
        let now = self.now;
        let Some(position) = interest.positions.get_mut(&source) else { return true };
        position.lost = (!self.is_current(source)).then(|| position.lost.unwrap_or(now));
        let asked = *position.asked.get_or_insert(now);
        let provider = match position.state {
            State::Closed => return true,
            State::Attached { caught_up: true } => return false,
            State::Asked | State::Attached { .. } => source.writer,
            State::Replaying { holder, .. } => holder,
            State::Idle => return self.find_provider(id, interest, source, review),
        };
        if self.is_silent(&provider, asked) {
            review.unreached.push(source.writer);
        } else {
            review.syncing = true;
        }
        false
    }

    /// Requests the epoch `source` from its writer or a holder, or gives up on it. Returns whether the epoch was closed.
    fn find_provider(&mut self, id: u64, interest: &mut Interest, source: Source, review: &mut Review) -> bool {
        let LogPosition { span, lost, over, gap_reported, is_short, has_copies, .. } = interest.positions[&source];
        let direct = self.clients.get(&source.writer);
        if direct.is_some_and(|client| client.epoch == Some(source.epoch) && client.wants.contains_key(&id)) {
            self.follow(id, interest, source, review);
            return false;
        }
        let end = self.peers.get(&source.writer).and_then(|peer| peer.end).filter(|(epoch, _)| *epoch == source.epoch);
        let own_offer = interest.offered_log(source);
        let end = end.map(|(_, end)| end).or(own_offer.map(|offer| offer.end));
        let is_earlier = span.is_none() && own_offer.is_some_and(|offer| offer.newest < interest.since);
        if is_earlier || span.zip(end).is_some_and(|(span, end)| span.next >= end) {
            interest.close(source, self.wal.epochs_to_remember());
            return true;
        }
        if over.is_some() && interest.options.reliable && self.awaits_session_replicas() {
            (review.timed, review.syncing) = (true, true);
            return false;
        }
        let writers =
            usize::from(source.writer != self.me.writer && self.peers.get(&source.writer).is_some_and(Peer::is_live));
        let grace = if self.first_met.is_some() && self.live_rows <= writers { OWN_OFFER_GRACE } else { OFFER_GRACE };
        let is_settled = over.is_some_and(|since| self.now - since >= grace) && !review.offering;
        // A listener that asks for the past takes what there is. A resumed session must get all of it, so it waits.
        let takes_any = span.is_none() && interest.has_history() && !interest.options.reliable && !review.offering;
        let offers = interest.offers.iter().filter(|((of, _), offer)| {
            *of == source && span.map_or(offer.newest >= interest.since, |span| offer.end > span.next)
        });
        let is_whole = |offer: &Offer| span.map_or(offer.since <= interest.since, |span| offer.start <= span.next);
        let best =
            offers.max_by_key(|(_, offer)| (is_whole(offer), is_whole(offer).then_some(offer.end), !offer.start));
        if let Some((&(_, holder), &offer)) = best {
            // Copies of an earlier epoch may still be offered, and could not be delivered behind these.
            let is_next = span.is_some() || !review.offering;
            if (is_whole(&offer) && is_next) || is_settled || takes_any || self.now - offer.received >= GAP_WAIT_MAX {
                interest.offers.remove(&(source, holder));
                let position = interest.positions.entry(source).or_default();
                position.state = State::Replaying { holder, untrusted: false };
                position.replays_log = offer.is_log;
                position.asked = Some(self.now);
                let start = span.map_or(Start::Time(interest.since + offer.offset), |span| Start::Number(span.next));
                self.request(holder, Frame::Replay { id, source, start });
                review.syncing = true;
                return false;
            }
            review.timed = true;
        }
        let is_followed = interest.has_later_position(source);
        let is_late = lost.is_some_and(|since| self.now - since >= micros(self.config.log_age));
        if (is_settled || is_late) && !gap_reported {
            interest.positions.entry(source).or_default().gap_reported = true;
            let is_of_past = span.is_none() && interest.has_history();
            self.report_gap(interest, Gap::of_lost_writer(source, over.is_some(), is_of_past, is_short && !has_copies));
        }
        // The writer may return with its saved log, until a later epoch begins. An MQTT session does not wait for that.
        let is_closed = is_settled && (is_followed || !interest.options.synced);
        if is_closed {
            interest.close(source, self.wal.epochs_to_remember());
        }
        review.timed |= over.is_some() && !is_settled;
        review.syncing |= over.is_some() && !is_settled;
        is_closed
    }

    /// Asks the writer for its log.
    fn follow(&mut self, id: u64, interest: &mut Interest, source: Source, review: &mut Review) {
        let asked = interest.positions[&source].asked.unwrap_or(interest.created);
        if self.is_silent(&source.writer, asked) && interest.phase != Phase::Synced {
            review.unreached.push(source.writer);
        } else {
            review.syncing = true;
        }
        let (Some(client), Some(position)) =
            (self.clients.get_mut(&source.writer), interest.positions.get_mut(&source))
        else {
            return;
        };
        let (offset, measured) = client.offset;
        let start = match position.span {
            Some(span) => Start::Number(span.next),
            // The subscription is older than this epoch. Wait, because copies of the previous epoch may still be offered.
            None if interest.since + offset < 0 && review.offering => {
                review.timed = true;
                return;
            }
            None if self.now - measured > OFFSET_LIFE && source != self.me => {
                review.timed = true;
                if !std::mem::replace(&mut client.pinged, true) {
                    self.request(source.writer, Frame::Ping {});
                }
                return;
            }
            None => Start::Time(interest.since + offset),
        };
        (position.state, client.needs_go) = (State::Asked, true);
        self.request(source.writer, Frame::Follow { id, start });
    }

    pub(super) fn report_gap(&mut self, interest: &Interest, gap: Gap) {
        self.queue_gap(interest.listener, interest.options.reliable, gap);
    }

    pub(super) fn queue_gap(&mut self, listener: super::Handle, reliable: bool, gap: Gap) {
        if reliable {
            self.on_reliable_gap(listener, gap.reason);
        }
        self.inbox.push_gap(listener, gap);
        self.woken.insert(listener);
    }
}

impl Interest {
    /// Closes `source`, and forgets all but the last `remembered` closed epochs of its writer.
    fn close(&mut self, source: Source, remembered: usize) {
        self.positions.entry(source).or_default().state = State::Closed;
        self.offers.retain(|(of, _), _| *of != source);
        // All epochs before a closed one are closed too.
        let closed: Vec<Source> =
            self.positions.range(*epochs(source.writer).start()..=source).map(|(of, _)| *of).collect();
        for old in &closed[..closed.len().saturating_sub(remembered)] {
            self.positions.remove(old);
        }
    }
}
