//! The positions of a subscription in the writers' logs, without its queue. Unlike a [parcel](super::parcel), they can be added to
//! a subscription that is running already.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use banyan_gossip::PeerId;

use super::{
    Handle, Now, Subscription, Topics,
    follow::{Place, Span, State},
    listeners::Phase,
    parcel::{CLOSED, CUT_BY_STOP, Packer, Unpacker},
    peers::Peer,
};
use crate::{MessageId, Micros, TIME_MAX, TopicError, message::Source, micros, wire::Field};

/// How far a subscription has read, on another node or before a restart.
#[derive(Debug, Clone, Default)]
pub struct Positions {
    /// When the subscription began, on this node's clock.
    since: Micros,
    marks: BTreeMap<Source, Mark>,
    /// The writers from which the former node goes on reading for a while.
    kept: BTreeSet<PeerId>,
}

/// The position in one epoch of one writer.
#[derive(Debug, Clone, Copy)]
struct Mark {
    /// The state as in a parcel.
    state: u64,
    next: Option<u64>,
    is_caught_up: bool,
}

impl Mark {
    fn place(self, now: Micros) -> Place {
        let span = self.next.map(|next| Span { start: next, next, since: now });
        let mut place = Place::inherited(span, self.state == CLOSED);
        place.was_cut_by_stop = self.state == CUT_BY_STOP;
        place
    }
}

impl Positions {
    /// Whether the former node has not read the message `id`, and leaves it to the next.
    #[must_use]
    pub fn leaves(&self, id: MessageId) -> bool {
        if self.kept.contains(&id.writer) {
            return false;
        }
        match self.marks.get(&id.source()) {
            Some(mark) => mark.state != CLOSED && mark.next <= Some(id.number),
            None => true,
        }
    }
}

impl Topics {
    /// Ends the wait of `listener` for last values, so that its whole queue can be read.
    #[doc(hidden)]
    pub fn release_listener(&mut self, listener: Handle) {
        let Some(queue) = self.inbox.queues.get_mut(&listener) else { return };
        queue.holding = 0;
        for id in &queue.subscriptions {
            if let Some(interest) = self.interests.get_mut(id) {
                interest.phase = interest.phase.max(Phase::Released);
            }
        }
    }

    fn only_subscription(&self, listener: Handle) -> Option<Handle> {
        self.inbox.queues.get(&listener)?.subscriptions.first().copied()
    }

    /// The positions of the one subscription of `listener`, for the node `to`. With `reads_on`, this node goes on reading from the
    /// writers that are in reach.
    #[doc(hidden)]
    #[must_use]
    pub fn positions(&self, listener: Handle, to: PeerId, reads_on: bool) -> Option<Positions> {
        let interest = self.interests.get(&self.only_subscription(listener)?)?;
        let mut positions = Positions { since: interest.since, ..Positions::default() };
        for (source, place) in &interest.places {
            let mark = Mark {
                state: self.packed_state(*source, place, to),
                next: place.position(self.cursor(*source)),
                is_caught_up: place.state == State::Attached { caught_up: true },
            };
            positions.marks.insert(*source, mark);
        }
        if reads_on {
            for writer in interest.places.keys().map(|source| source.writer).chain(self.keepers()) {
                if writer == self.me.writer || self.peers.get(&writer).is_some_and(Peer::is_live) {
                    positions.kept.insert(writer);
                }
            }
        }
        Some(positions)
    }

    /// Appends `positions` to a parcel.
    #[doc(hidden)]
    pub fn pack_positions(&self, positions: &Positions, packer: &mut Packer) {
        packer.number((self.now - positions.since).max(0).unsigned_abs()).number(positions.marks.len() as u64);
        for (source, mark) in &positions.marks {
            let mut name = Vec::new();
            source.put(&mut name, 0);
            packer.bytes(name).number(mark.state).number(mark.is_caught_up);
            packer.number(mark.next.map_or(0, |next| next.saturating_add(1)));
        }
        packer.number(positions.kept.len() as u64);
        for writer in &positions.kept {
            packer.bytes(writer.key_bytes());
        }
    }

    /// Reads what [`Topics::pack_positions`] has written `age` ago.
    #[doc(hidden)]
    pub fn unpack_positions(&self, age: Duration, parcel: &mut Unpacker<'_>) -> Option<Positions> {
        let lasted = micros(Duration::from_micros(parcel.number()?).saturating_add(age));
        let mut positions = Positions { since: (self.now - lasted).max(-TIME_MAX), ..Positions::default() };
        for _ in 0..parcel.number::<usize>()? {
            let source = Source::take(&mut parcel.bytes()?, 0)?;
            let mark = Mark {
                state: parcel.number()?,
                is_caught_up: parcel.flag()?,
                next: parcel.number::<u64>()?.checked_sub(1),
            };
            positions.marks.insert(source, mark);
        }
        for _ in 0..parcel.number::<usize>()? {
            positions.kept.insert(PeerId::from_key_bytes(parcel.bytes()?.try_into().ok()?));
        }
        Some(positions)
    }

    /// Like [`Topics::subscribe`], but goes on at `positions`.
    ///
    /// # Errors
    /// As [`Topics::subscribe`].
    #[doc(hidden)]
    pub fn subscribe_at(
        &mut self,
        now: Now,
        listener: Handle,
        asked: Subscription,
        positions: &Positions,
    ) -> Result<Handle, TopicError> {
        self.advance(now);
        let id = self.add_interest(listener, asked)?;
        if let Some(interest) = self.interests.get_mut(&id) {
            interest.since = positions.since;
            interest.places = positions.marks.iter().map(|(source, mark)| (*source, mark.place(self.now))).collect();
        }
        self.schedule_notes();
        self.settle();
        Ok(id)
    }

    /// Makes the one subscription of `listener` also get what is unread at `positions`. The listener
    /// [is broken](Topics::is_broken) if it has begun a log behind such messages.
    #[doc(hidden)]
    pub fn merge_positions(&mut self, now: Now, listener: Handle, positions: &Positions) {
        self.advance(now);
        let Some(id) = self.only_subscription(listener) else { return };
        let Some(interest) = self.interests.get_mut(&id) else { return };
        if interest.since <= positions.since {
            return;
        }
        interest.since = positions.since;
        let mut has_hole = false;
        for (source, mark) in &positions.marks {
            let place = interest.places.entry(*source).or_default();
            // What the former node has read is no loss, although this subscription has skipped it.
            place.skipped.start = place.skipped.start.max(mark.next.unwrap_or(0));
            let is_followed = mark.is_caught_up || positions.kept.contains(&source.writer);
            match (place.span, place.state) {
                (Some(span), _) => {
                    has_hole |= mark.state != CLOSED && !is_followed && span.start > mark.next.unwrap_or(0);
                }
                // The writer has just started. This subscription needs its log from the beginning.
                (None, State::Idle) if mark.is_caught_up && interest.phase != Phase::Holding => {}
                (None, State::Idle | State::Closed) => *place = mark.place(self.now),
                (None, _) => has_hole |= mark.state != CLOSED && !is_followed,
            }
        }
        if has_hole {
            self.set_broken(listener);
        }
        self.due.interests.insert(id);
        self.schedule_notes();
        self.settle();
    }
}
