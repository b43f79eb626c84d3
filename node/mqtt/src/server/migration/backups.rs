//! At its start, a node backs up the [replicas](super::replicas) that it has written: the stored snapshots of its sessions. Each
//! backup is a retained value of its own. A `record` argument is the topic that identifies a client.
//!
//! Another node may have started earlier, and have resumed a session from an older replica. Its next replica then replaces this
//! node's, which alone has the messages in between. So **a session takes from each backup the messages that it has not read.**
//! Its node then removes the backups.

use std::{sync::Arc, time::Duration};

use banyan_topics::{Message, Now, Packer, SESSION_REPLICAS, Topic, Topics, Unpacker};
use bytes::Bytes;

use super::replicas::{StoredReplica, topic_of};
use crate::{Server, access::Access, session::Session};

/// Backs up the replicas that this node has written in earlier runs, if there are other servers.
pub(crate) fn write(topics: &mut Topics, now: Now) {
    if !topics.misses_broker() {
        return;
    }
    let me = topics.me().0;
    let is_own_replica = |value: &&Arc<Message>| {
        let is_backup = value.topic().as_str()[SESSION_REPLICAS.len()..].contains('/');
        value.id().writer == me && !value.payload().is_empty() && !is_backup
    };
    for replica in topics.values_below(SESSION_REPLICAS).filter(is_own_replica).cloned().collect::<Vec<_>>() {
        let mut out = Packer::default();
        out.number(u64::try_from(topics.age(&replica).as_micros()).unwrap_or(u64::MAX)).bytes(replica.payload());
        if let Ok(topic) = Topic::new(&format!("{}/{me}", replica.topic())) {
            // Without room for it, a session may lose its messages.
            let _ = topics.put_replica(now, topic, out.finish().into(), true);
        }
    }
}

/// The backups of the client that has `record`, and the increments of its replicas.
pub(super) fn values(topics: &Topics, record: &Topic) -> Vec<Arc<Message>> {
    let Some(topic) = topic_of(record) else { return Vec::new() };
    topics.values_below(&format!("{topic}/")).filter(|value| !value.payload().is_empty()).cloned().collect()
}

/// The backups of the client that has `record`.
pub(super) fn all(topics: &Topics, record: &Topic) -> Vec<StoredReplica> {
    let read = |value: Arc<Message>| {
        let mut input = Unpacker::new(value.payload(), Duration::ZERO);
        let age = Duration::from_micros(input.number()?).saturating_add(topics.age(&value));
        StoredReplica::read(value.id().writer, age, value.payload().slice_ref(input.bytes()?))
    };
    // An increment reads as an empty backup, which is none.
    values(topics, record).into_iter().filter_map(read).collect()
}

/// Removes backups and increments.
pub(super) fn remove(topics: &mut Topics, now: Now, values: &[Arc<Message>]) {
    for backup in values {
        // Where records cannot be written there is no backup either.
        let _ = topics.put_replica(now, backup.topic().clone(), Bytes::new(), false);
    }
}

impl Server {
    /// Lets the session here that has `record`, or else its standby, take from its backups.
    pub(crate) fn review_backups(&mut self, topics: &mut Topics, now: Now, record: &Topic) {
        let session = match self.client_of(record) {
            Some(client) => self.sessions.get_mut(&client),
            None => self.replicas.standby_of(record),
        };
        if let Some(session) = session {
            session.take_from_backups(topics, now, &self.access, record);
        }
    }
}

impl Session {
    /// Queues the messages of this session's backups that it has not read.
    pub(super) fn take_from_backups(&self, topics: &mut Topics, now: Now, access: &Access, record: &Topic) {
        // A client that was connected may have got them.
        for backup in all(topics, record).into_iter().filter(|backup| !backup.was_connected) {
            let Some(other) = backup.unpack(topics, now, access, record) else { continue };
            if other.session.serial == self.serial {
                // The backup's positions lie behind its unacknowledged messages too, so no log supplies those later.
                let own = other.session.in_flight.iter().filter(|delivery| delivery.group.is_none());
                let in_flight: Vec<_> = own.filter_map(|delivery| delivery.message.as_ref()).collect();
                topics.take_unread(self.listener, other.session.listener, &in_flight);
            }
            topics.remove_listener(now, other.session.listener);
        }
    }
}
