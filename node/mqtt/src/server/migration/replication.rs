//! When the [replica](super::replicas) of a session (its snapshot for crash recovery) is written, and how much of it.
//!
//! Every replica goes to the disk of every server, and long queues would wear out an SD card. So **each session is paced by its
//! own size**, and the queue of a client that is away is written whole only now and then. In between come *increments*:
//! replicas that have only what the queue has gained. An increment's *key* is the hash of its whole replica plus its own
//! number, so a reader applies only those that belong together, up to the first that it lacks.
//!
//! The writers' logs supply what a replica lacks. A replica does not wait once a writer has restarted, so that it needs few of
//! them.

use std::time::Duration;

use banyan_gossip::PeerId;
use banyan_topics::{Message, Now, Packer, Topic, Topics};

use super::{backups, replicas};
use crate::{
    server::shared::{self, Backlogs},
    session::{Delivery, Replicated, Session},
};

/// The version of the format, and its first number.
pub(super) const VERSION: u64 = 3;
/// The age at which an unchanged replica is renewed, so that the writers still know what has followed its positions.
pub(crate) const RENEWAL: Duration = Duration::from_secs(600);
/// A session may write whole replicas at 500 bytes a second, after a burst of 2 MB.
const WHOLE_COST_PER_BYTE: Duration = Duration::from_millis(2);
const WHOLE_CREDIT: Duration = Duration::from_secs(4000);
/// Beyond that, the pause for each byte of the queue: before an increment, and before a whole replica where none is possible.
const INCREMENT_PAUSE_PER_BYTE: Duration = Duration::from_micros(5);
pub(crate) const WHOLE_PAUSE_PER_BYTE: Duration = Duration::from_micros(50);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The reader of a replica. Every server gets it, so it has only what the rules let a node without tags or rights read.
pub(crate) const NOBODY: PeerId = PeerId::from_key_bytes([0; 32]);
/// Most increments of one whole replica.
const INCREMENTS_MAX: u64 = 512;
/// The most bytes of a queue that a replica has: always, and if there is room. The writers' logs must supply the rest.
const SHORT_QUEUE_BYTES: usize = 64 << 10;
const QUEUE_BYTES_MAX: usize = 8 << 20;
/// An increment begins with these bytes, with which no backup begins, and then its key.
const MARK: [u8; 2] = [0; 2];
pub(super) const PREFIX_BYTES: usize = MARK.len() + size_of::<u64>();

/// The key of `value`, if it is an increment.
pub(super) fn key_of(value: &Message) -> Option<u64> {
    Some(u64::from_le_bytes(*value.payload().strip_prefix(&MARK)?.first_chunk()?))
}

pub(super) fn key_of_whole(replica: &[u8]) -> u64 {
    blake3::hash(replica).as_bytes().first_chunk().map_or(0, |key| u64::from_le_bytes(*key))
}

/// The most bytes of a queue that a replica may have, in place of one with `former_bytes`.
pub(crate) fn room(topics: &Topics, former_bytes: usize) -> usize {
    (former_bytes + topics.room_for_long_replicas()).clamp(SHORT_QUEUE_BYTES, QUEUE_BYTES_MAX)
}

impl Session {
    /// Whether `value` is an increment of the replica that this session has written last.
    pub(super) fn has_increment(&self, value: &Message) -> bool {
        self.replicated.zip(key_of(value)).is_some_and(|(last, key)| key.wrapping_sub(last.base) <= last.increments)
    }

    /// Writes or removes the replica of a session of this server, if that is out of date.
    pub(super) fn update_replica(&mut self, topics: &mut Topics, now: Now, is_urgent: bool) {
        let Some(record) = self.record.clone() else { return };
        if self.expiry_s > 0 {
            self.write_replica(topics, now, &record, None, is_urgent);
        } else {
            self.replicated = None;
            replicas::remove(topics, now, &record, true);
        }
    }

    /// Writes the replica or an increment if one is due, and returns the stamp of a new whole replica. A standby names the
    /// session's `holder`.
    pub(super) fn write_replica(
        &mut self,
        topics: &mut Topics,
        now: Now,
        record: &Topic,
        holder: Option<PeerId>,
        is_urgent: bool,
    ) -> Option<u64> {
        let (topic, (me, epoch)) = (replicas::topic_of(record)?, topics.me());
        let (arrivals, queued_bytes) = topics.queue_version(self.listener);
        let bytes_max = room(topics, self.replicated.map_or(0, |last| last.queue_bytes));
        let version = [self.claimed, self.edits, (queued_bytes > bytes_max).into(), arrivals];
        let is_replaced = holder.is_none() && topics.value(&topic).is_some_and(|replica| replica.id().writer != me);
        let last = self.replicated.filter(|_| !is_replaced);
        if last.is_some_and(|last| last.version == version && now.at < last.at + RENEWAL) {
            return None;
        }
        let queue_bytes = queued_bytes.min(bytes_max);
        let in_flight_bytes: usize = self.in_flight.iter().map(Delivery::bytes).sum();
        let size = |queue_bytes: usize| u32::try_from(queue_bytes + in_flight_bytes).unwrap_or(u32::MAX);
        let paid = last.map_or(now.at, |last| last.paid) + WHOLE_COST_PER_BYTE * size(queue_bytes);
        let epochs = topics.positions(self.listener, NOBODY).closed_epochs();
        let mut may_be_increment = false;
        if let Some(last) = last.filter(|_| paid > now.at + WHOLE_CREDIT) {
            may_be_increment =
                self.connection.is_none() && last.version[..3] == version[..3] && last.increments < INCREMENTS_MAX;
            let pause = if may_be_increment { INCREMENT_PAUSE_PER_BYTE } else { WHOLE_PAUSE_PER_BYTE };
            // Neither a burst nor a queue that has been delivered waits for long.
            let pause = pause * size(queue_bytes.min(last.queue_bytes));
            if !is_urgent && epochs == last.epochs && now.at < last.at + pause.min(PAUSE_MAX) {
                return None;
            }
        }
        let paid = paid.clamp(now.at, now.at + WHOLE_CREDIT);
        for (bytes_max, may_be_increment) in [(bytes_max, may_be_increment), (SHORT_QUEUE_BYTES, false), (0, false)] {
            let out = Packer::for_replica(bytes_max, may_be_increment);
            let out = self.pack_replica(topics, now, holder.unwrap_or(me), queued_bytes > bytes_max, out);
            let queue_bytes = queue_bytes.min(bytes_max);
            if let Some(last) = last.filter(|_| out.is_increment()) {
                let increments = last.increments + 1;
                let bytes = [&MARK[..], &last.base.wrapping_add(increments).to_le_bytes(), &out.finish()].concat();
                let topic = Topic::new(&format!("{topic}/{me}/{epoch}/{increments}")).ok()?;
                if topics.put_replica(now, topic, bytes.into(), true).is_ok() {
                    self.replicated = Some(Replicated { at: now.at, version, epochs, queue_bytes, increments, ..last });
                    return None;
                }
                continue;
            }
            let bytes = out.finish();
            let base = key_of_whole(&bytes);
            let mut outdated = backups::values(topics, record);
            outdated.retain(|value| self.has_increment(value));
            self.replicated = Some(Replicated { at: now.at, version, epochs, queue_bytes, paid, base, increments: 0 });
            let is_written = topics.put_replica(now, topic.clone(), bytes.into(), holder.is_none()).is_ok();
            backups::remove(topics, now, &outdated);
            if is_written {
                return topics.value(&topic).map(|replica| replica.unix_us());
            }
        }
        replicas::remove(topics, now, record, true);
        None
    }

    fn pack_replica(&self, topics: &mut Topics, now: Now, holder: PeerId, is_partial: bool, mut out: Packer) -> Packer {
        let lacks_deliveries = self.in_flight.iter().any(|sent| sent.qos > 0 && !sent.travels(topics, NOBODY));
        out.number(VERSION).number(self.claimed).bytes(holder.key_bytes());
        let mut filters = Packer::default();
        for (name, _) in self.all_subscriptions().filter(|(_, subscription)| subscription.qos > 0) {
            filters.bytes(shared::split(name).unwrap_or(name));
        }
        out.number(self.connection.is_some()).number(is_partial).bytes(filters.finish());
        out.number(lacks_deliveries).bytes(&*self.client);
        self.user.pack(&mut out);
        self.pack(topics, now, NOBODY, &Backlogs::new(), &mut out);
        out
    }
}
