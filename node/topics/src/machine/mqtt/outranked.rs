//! A retained will that is outranked by an earlier write.
//!
//! Retained messages are last-writer-wins by timestamp. A will ranks just above the retained value that its server knows, so that
//! it loses to a later connection on any node. A write that was still on its way to that server outranks the will too, although
//! it came first. The server then publishes the will again, above that write.

use std::sync::Arc;

use crate::{
    Draft, Message, Micros, RECORDS, RECORDS_MAX, RecordState, WillKind, claim_of,
    machine::{Now, Topics},
};

impl Topics {
    /// Called when a retained value has replaced `old`. Remembers a will that this node has published for a client of its own.
    pub(super) fn note_outranked(&mut self, old: &Arc<Message>, by: &Message) {
        let is_own_will =
            old.id.source() == self.me && old.will.as_ref().is_some_and(|will| will.kind == WillKind::Confirmed);
        if is_own_will
            && !by.is_will()
            && by.written < old.written
            && let Some(broker) = &mut self.mqtt.broker
            && broker.outranked.len() < RECORDS_MAX
        {
            broker.outranked.insert(old.topic().clone(), Arc::clone(old));
            self.wake_broker();
        }
    }

    /// Publishes the outranked wills again, unless their clients are back.
    pub(super) fn repeat_outranked(&mut self, now: Now) {
        // The client may have reconnected, and the record (the brokers' shared state of it) may be on its way.
        let Some(broker) = self.mqtt.broker.as_mut().filter(|broker| broker.is_caught_up) else { return };
        for (topic, message) in std::mem::take(&mut broker.outranked) {
            let (Some(will), Some(value)) = (&message.will, self.value(&topic).cloned()) else { continue };
            let Some(published) = self.first_published(&message) else { continue };
            if !value.is_will() && value.written < published && !self.is_birth(&value) {
                let draft = Draft { receipt: false, ..message.draft.clone() };
                // The will was written here before, so only a change of the rules can refuse it.
                let _ = self.put_will(now, draft, will.kind.stamp_above(value.stamp), (**will).clone());
            }
        }
    }

    /// When this node first published the will `message`. `None` if its client has connected since.
    fn first_published(&mut self, message: &Message) -> Option<Micros> {
        let will = message.will.as_ref()?;
        let record = self.values.get_mut(&will.record)?;
        if claim_of(record.message.stamp) > will.claim {
            return None;
        }
        let first = &mut record.wills.get_or_insert_default().outranked_will;
        first.take_if(|(claim, _)| *claim != will.claim);
        Some(first.get_or_insert((will.claim, message.written)).1)
    }

    /// Whether a connection has written `value` on the topic of its own will: it may be the same device under another id. Such a
    /// *birth* has the stamp of that connection's record.
    fn is_birth(&self, value: &Message) -> bool {
        let mut records = self.values.below(RECORDS, None).map(|entry| &entry.message);
        RecordState::of(value.stamp) == RecordState::Open
            && records.any(|record| record.stamp == value.stamp && record.id.source() == value.id.source())
    }
}
