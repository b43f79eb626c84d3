//! Decides which wills of MQTT clients a broker delivers.
//!
//! When a broker is lost, another node publishes the wills of its clients. Such a will is only *presumed*, because its server may
//! just be cut off. The client's *record* (a retained message with the state of its connection, which is identified by a
//! timestamp, the *claim*) can refute it: the server still runs, the server has ended the connection itself, or the client has
//! connected again.
//!
//! A broker neither delivers a refuted will nor makes it a retained value. It writes the topic's present value once more, ranked
//! just above the will. This *retraction* reaches only the listeners that may have got the will.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Draft, Message, MessageId, RECORDS_MAX, RecordState, Topic, TopicError, Will, WillKind, claim_of,
    machine::{Now, Topics},
    values::{RetractedBy, WillHistory},
};

/// Whether this node takes a will for true.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Credibility {
    Believed,
    /// The client's server seems to run. It will refute the presumed will, unless it has died a moment ago.
    Doubted,
    Refuted,
}

impl Topics {
    /// Writes a will or its retraction, with `stamp` for the time of day.
    ///
    /// # Errors
    /// [`TopicError`]: nothing was written.
    pub fn put_will(&mut self, now: Now, draft: Draft, stamp: u64, will: Will) -> Result<MessageId, TopicError> {
        let id = self.write(now, draft, stamp, Some(Box::new(will.clone())))?;
        // A session that resumes here later gets the presumed will from the log, and must not get another node's as well.
        if let Some(record) = self.values.get_mut(&will.record).filter(|_| will.is_presumed()) {
            let delivered = &mut record.wills.get_or_insert_default().delivered_will;
            *delivered = delivered.filter(|(claim, _)| *claim == will.claim).or(Some((will.claim, id)));
        }
        Ok(id)
    }

    fn credibility(&self, message: &Message, will: &Will) -> Credibility {
        let (Some(broker), Some(record)) = (&self.mqtt.broker, self.value(&will.record)) else {
            return Credibility::Believed;
        };
        if message.id.source() == self.me || will.is_retraction() || record.stamp < will.claim {
            return Credibility::Believed;
        }
        let server = record.id.source();
        // A connection here is no fact once another node has claimed its client: the server is about to drop it.
        if broker.present.contains(&will.record) && server == self.me {
            return Credibility::Refuted;
        }
        let state = RecordState::of(record.stamp);
        // Two nodes may choose the same claim during a partition. Only the one whose record has won can confirm the will.
        let is_same_connection = claim_of(record.stamp) == will.claim && state != RecordState::Adopted;
        let is_presumed = will.is_presumed() || (is_same_connection && server.writer != message.id.writer);
        // A record may overtake the log. If the will's own writer knows of a later connection, that began after the will.
        if !is_presumed || server == message.id.source() {
            return Credibility::Believed;
        }
        match state {
            // An adopted session has no connection, and its record no longer says how the last one ended.
            RecordState::Adopted => Credibility::Believed,
            _ if !is_same_connection => Credibility::Refuted,
            RecordState::Closed | RecordState::Ended => Credibility::Refuted,
            RecordState::Open if server == self.me => Credibility::Refuted,
            RecordState::Open if self.is_running(server.writer, server.epoch) => Credibility::Doubted,
            _ => Credibility::Believed,
        }
    }

    /// Whether to deliver a message of a log. Only a will or a retraction may be left out.
    pub(crate) fn admit(&mut self, message: &Message) -> bool {
        let Some(will) = &message.will else { return true };
        if self.credibility(message, will) != Credibility::Believed {
            self.note_contradiction(&will.record, will.claim);
            return false;
        }
        let is_own = message.id.source() == self.me;
        let is_late = !is_own && self.is_overtaken(message, will);
        let Some(record) = self.values.get_mut(&will.record) else { return true };
        let WillHistory { delivered_will: delivered, earlier_presumed, retracted, .. } =
            &mut **record.wills.get_or_insert_default();
        let is_repeated = delivered.is_some_and(|(claim, id)| claim == will.claim && id != message.id);
        if will.is_retraction() {
            if is_repeated {
                *delivered = None;
            }
            let was_presumed_earlier = earlier_presumed.take_if(|claim| *claim == will.claim).is_some();
            let by = if message.is_retained() { RetractedBy::Value } else { RetractedBy::Birth };
            let follows_value = by == RetractedBy::Birth && *retracted == Some((will.claim, RetractedBy::Value));
            let is_admitted = is_repeated || was_presumed_earlier || follows_value;
            if is_admitted {
                *retracted = Some((will.claim, by));
            }
            return is_admitted;
        }
        if is_late || (is_repeated && (!is_own || will.is_presumed())) {
            return false;
        }
        *delivered = Some((will.claim, message.id));
        true
    }

    /// Whether `value` is a retraction, and the listeners here have got something newer in its place: the client's last message.
    pub(crate) fn is_retracted_by_birth(&self, value: &Message) -> bool {
        let Some(will) = value.will.as_ref().filter(|will| will.is_retraction()) else { return false };
        let wills = self.values.get(&will.record).and_then(|record| record.wills.as_ref());
        wills.is_some_and(|wills| wills.retracted == Some((will.claim, RetractedBy::Birth)))
    }

    /// Whether a third node has had the client since its will, or has replaced the will as a retained value.
    fn is_overtaken(&self, message: &Message, will: &Will) -> bool {
        let source = message.id.source();
        if let Some(record) = self.value(&will.record)
            && record.id.source() != source
            && claim_of(record.stamp) > will.claim
            && RecordState::of(record.stamp) != RecordState::Adopted
        {
            return true;
        }
        message.is_retained()
            && self.value(message.topic()).is_some_and(|value| {
                value.id.source() != source && value.will.is_none() && value.rank() > message.rank()
            })
    }

    /// Whether a message must not be stored as retained now, because it is a presumed will that this broker does not believe.
    pub(crate) fn defers(&mut self, message: &Arc<Message>) -> bool {
        let Some(will) = &message.will else { return self.defers_closing(message) };
        if !self.would_win(message) || self.credibility(message, will) == Credibility::Believed {
            return false;
        }
        let Some(broker) = &mut self.mqtt.broker else { return false };
        if broker.deferred_wills.len() >= RECORDS_MAX {
            return false;
        }
        if broker.deferred_wills.get(message.topic()).is_none_or(|other| other.rank() < message.rank()) {
            broker.deferred_wills.insert(message.topic().clone(), Arc::clone(message));
        }
        self.wake_broker();
        self.note_contradiction(&will.record, will.claim);
        true
    }

    /// Whether `message` is another node's attempt to close the record of a connection whose server still runs.
    fn defers_closing(&mut self, message: &Message) -> bool {
        if self.mqtt.broker.is_none() || !message.is_closing_record() {
            return false;
        }
        let Some(open) = self.value(message.topic()) else { return false };
        let server = open.id.source();
        let is_presumed = claim_of(message.stamp) == open.stamp
            && RecordState::of(message.stamp).is_presumed()
            && server.writer != message.id.writer;
        if !is_presumed || !self.is_running(server.writer, server.epoch) {
            return false;
        }
        self.note_contradiction(message.topic(), open.stamp);
        true
    }

    fn would_win(&self, message: &Message) -> bool {
        self.value(message.topic()).is_none_or(|value| value.rank() < message.rank())
    }

    /// Tells the server here, if another node has taken its connection `claim` for dead.
    fn note_contradiction(&mut self, record: &Topic, claim: u64) {
        if self.value(record).is_some_and(|open| open.stamp == claim && open.id.source() == self.me)
            && let Some(broker) = &mut self.mqtt.broker
        {
            broker.contradicted.insert(record.clone());
            self.wake_broker();
        }
    }

    /// The next open record of this node that another node has taken for that of a dead connection.
    pub fn poll_contradicted(&mut self) -> Option<Topic> {
        self.mqtt.broker.as_mut()?.contradicted.pop_first()
    }

    /// Decides on the retained wills that were deferred, and repeats outranked wills. Call it when the broker's listener is
    /// woken.
    pub fn review_wills(&mut self, now: Now) {
        self.repeat_outranked(now);
        let Some(broker) = &mut self.mqtt.broker else { return };
        // A retraction repeats the value here, which must be the newest.
        if broker.deferred_wills.is_empty() || !broker.is_caught_up {
            return;
        }
        for (topic, presumed) in std::mem::take(&mut broker.deferred_wills) {
            let Some(will) = &presumed.will else { continue };
            if !self.would_win(&presumed) {
                continue;
            }
            match self.credibility(&presumed, will) {
                Credibility::Doubted => {
                    if let Some(broker) = &mut self.mqtt.broker {
                        broker.deferred_wills.insert(topic, presumed);
                    }
                }
                Credibility::Refuted => self.retract(now, &presumed, will),
                Credibility::Believed => {
                    // Listeners get it as a value, so this node's own presumed will would be a repetition.
                    self.admit(&presumed);
                    self.merge_value(&presumed, 0);
                }
            }
        }
    }

    /// Whether the retained value on the topic of `presumed` is a will with the same payload, or another node's presumption of
    /// `will`.
    fn holds_same_will(&self, presumed: &Message, will: &Will) -> bool {
        let Some(value) = self.value(presumed.topic()) else { return false };
        let Some(held) = value.will.as_ref().filter(|held| !held.is_retraction()) else { return false };
        let is_same_presumption = held.is_presumed() && held.record == will.record && held.claim == will.claim;
        is_same_presumption || value.payload() == presumed.payload()
    }

    fn retract(&mut self, now: Now, presumed: &Message, will: &Will) {
        // Repeating that will corrects nobody. It would make a presumed will look confirmed, or outrank a birth that is still
        // on its way here.
        if self.holds_same_will(presumed, will) {
            return;
        }
        let former = match self.value(presumed.topic()) {
            Some(value) if !value.is_void(self.now) => Draft {
                expiry_s: value.draft.expiry_s.map(|seconds| seconds.saturating_sub(self.age_s(value))),
                ..value.draft.clone()
            },
            _ => Draft::new(presumed.topic().clone(), Bytes::new()),
        };
        let draft = Draft { retain: true, receipt: false, qos: former.qos.min(1), client: None, ..former };
        let retraction = Will { kind: WillKind::Retraction, ..will.clone() };
        // Where the rules forbid this node the topic, they have forbidden the will of its client too.
        let _ = self.put_will(now, draft, retraction.kind.stamp_above(presumed.stamp), retraction);
    }
}
