//! The *replica* of a group (a shared subscription): what waits for it on this node and its positions in the writers' logs,
//! stored as a retained value.
//!
//! A group with a persistent member has one. Only its own node reads it, after a crash, and then goes on as its own
//! [successor](super::assignment::succession). It does not know when it has crashed, so its former share (its weight in the
//! assignment of messages) counts until the start, except for the messages that other nodes list as taken over.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_topics::{Handle, Message, Now, Packer, Positions, SESSION_REPLICAS, Topic, Topics, Unpacker};
use bytes::Bytes;

use super::{Group, Shared, Succession, assignment, forwarding};
use crate::{
    Server, record,
    server::migration::replication::{self, NOBODY, PAUSE_MAX, RENEWAL, WHOLE_PAUSE_PER_BYTE},
};

/// The version of the format, and its first number.
const VERSION: u64 = 1;

/// The name, which no group has, under which a removal marks an orderly stop.
const STOP: &str = "stop";

/// What was last written of a group's replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replicated {
    at: Instant,
    /// The arrivals in the group's queues, the number of its waiting messages, and the weight of its share.
    version: [u64; 3],
    /// The [closed epochs](Positions::closed_epochs) of the replica's positions.
    epochs: u64,
    bytes: usize,
}

/// What follows [`SESSION_REPLICAS`] in the topics of all replicas of groups. They share the limit of the replicas of sessions.
const GROUPS: &str = "groups/";

/// The beginning of the topics of this node's replicas.
fn prefix(topics: &Topics) -> String {
    format!("{SESSION_REPLICAS}{GROUPS}{}/", topics.me().0)
}

/// Reads the beginning of a replica, and returns whether the replica lacks waiting messages.
fn read_head(input: &mut Unpacker<'_>) -> Option<bool> {
    input.number().filter(|version: &u64| *version == VERSION)?;
    input.flag()
}

/// Whether the retained value `replica` is that of a group which lacks waiting messages.
pub(crate) fn is_partial_replica(replica: &Message) -> bool {
    replica.topic().as_str().strip_prefix(SESSION_REPLICAS).is_some_and(|rest| rest.starts_with(GROUPS))
        && read_head(&mut Unpacker::new(replica.payload(), Duration::ZERO)) == Some(true)
}

/// Writes the replica of the group `name`; no bytes remove it. Returns whether it is written.
fn put(topics: &mut Topics, now: Now, name: &str, bytes: Bytes) -> bool {
    let topic = Topic::new(&(prefix(topics) + &record::hash(name)));
    topic.and_then(|topic| topics.put_replica(now, topic, bytes, true)).is_ok()
}

impl Shared {
    /// Whether a group has a replica, which must be renewed or removed in time.
    pub(crate) fn has_replicas(&self) -> bool {
        !self.replicated.is_empty()
    }
}

impl Group {
    /// The positions before the messages that are not assigned yet.
    fn assigned_until(&self, topics: &Topics) -> Positions {
        let mut positions = topics.positions(self.listener, NOBODY);
        for message in topics.queued_messages(self.listener) {
            positions.rewind(message.id());
        }
        positions
    }

    /// The replica of this group, with as many of the `waiting` messages as fit into `bytes_max`. The `positions` are moved
    /// back before the others.
    fn pack(
        &self,
        topics: &Topics,
        now: Now,
        name: &str,
        waiting: &[Arc<Message>],
        bytes_max: usize,
        mut positions: Positions,
    ) -> Bytes {
        let mut out = Packer::default();
        let is_partial = waiting.iter().map(|message| message.weight()).sum::<usize>() > bytes_max;
        out.number(VERSION).number(is_partial).bytes(name);
        let mut bytes = 0;
        for message in waiting {
            bytes += message.weight();
            if bytes <= bytes_max && topics.may_read(NOBODY, message.topic()) {
                out.number(true);
                topics.pack_message(message, &mut out);
            } else {
                positions.rewind(message.id());
            }
        }
        out.number(false);
        self.assignment.snapshot(topics.me().0, positions).pack(topics, now, &mut out);
        out.finish().into()
    }

    /// Continues the group in `replica`, without members. Returns `None` if the replica is malformed, or a limit forbids the
    /// group.
    fn recover(topics: &mut Topics, now: Now, replica: &Message) -> Option<(Arc<str>, Self)> {
        let age = topics.age(replica);
        let mut input = Unpacker::new(replica.payload(), age);
        read_head(&mut input)?;
        let name = input.text()?;
        let mut waiting = Vec::new();
        while input.flag()? {
            waiting.push(topics.unpack_message(&mut input)?);
        }
        let mut succession = Succession::unpack(topics, now, age, &mut input)?;
        let record = assignment::last_record(topics, &record::hash(name));
        succession.end_after_crash(topics, now, record.map(Arc::as_ref));
        let asked = super::subscription(name, Duration::ZERO).ok()?;
        let mut group = Self::new(topics, now, name, asked, Some(&succession)).ok()?;
        group.is_recovered = true;
        group.due.extend(group.assignment.succeed(topics, now, succession));
        topics.set_away(group.listener, true);
        for message in &waiting {
            group.inherit(topics, message);
        }
        Some((name.into(), group))
    }
}

impl Server {
    /// Continues the groups that this node has had when it crashed. `listener` is that to all records.
    pub(crate) fn recover_groups(&mut self, topics: &mut Topics, now: Now, listener: Handle) {
        let prefix = prefix(topics);
        let own = topics.values_below(&prefix).filter(|replica| replica.id().writer == topics.me().0).cloned();
        let (removals, replicas): (Vec<_>, Vec<_>) = own.partition(|replica| replica.payload().is_empty());
        // Other nodes forward messages to this one until they notice the crash, also for a group that has just ended.
        let stop = prefix + &record::hash(STOP);
        let last_removal =
            removals.iter().min_by_key(|removal| (topics.age(removal), removal.topic().as_str() != stop));
        let last_ended = last_removal.filter(|removal| removal.topic().as_str() != stop);
        if let Some(since) =
            replicas.iter().map(|replica| topics.age(replica)).max().or(last_ended.map(|it| topics.age(it)))
        {
            forwarding::replay(topics, now, listener, since);
        }
        for replica in replicas {
            let Some((name, group)) = Group::recover(topics, now, &replica) else {
                self.warn("the messages that waited for a shared subscription are lost: a limit forbids it now".into());
                // A later start would deliver them out of their time.
                let _ = topics.put_replica(now, replica.topic().clone(), Bytes::new(), true);
                continue;
            };
            self.watched.push_back((group.listener, true));
            let epochs = group.assigned_until(topics).closed_epochs();
            let replicated = Replicated { at: now.at, version: [0; 3], epochs, bytes: replica.payload().len() };
            self.shared.replicated.insert(Arc::clone(&name), replicated);
            self.shared.groups.insert(name, group);
            self.schedule_replicas(now);
        }
    }

    /// Ends the recovered groups whose members are elsewhere or gone, and writes or removes the replicas that are out of date.
    pub(crate) fn review_group_replicas(&mut self, topics: &mut Topics, now: Now) {
        for name in self.shared.groups.keys().chain(self.shared.replicated.keys()).cloned().collect::<Vec<_>>() {
            if let Some(group) = self.shared.groups.get_mut(&name)
                && group.is_recovered
                && group.assignment.may_assign(topics, now)
                && !self.replicas.standbys().any(|standby| standby.shared.contains_key(&name))
            {
                group.is_recovered = false;
                self.count_members(topics, now, &name);
            }
            self.update_group_replica(topics, now, &name, false);
        }
    }

    /// Writes the replicas of the groups of `client` at once.
    pub(crate) fn write_group_replicas_of(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get(client).filter(|session| session.record.is_some()) else { return };
        for name in session.shared.keys().cloned().collect::<Vec<_>>() {
            self.update_group_replica(topics, now, &name, true);
        }
    }

    /// Handles an orderly stop. A group with members is saved with their sessions, so its replica would repeat its messages.
    pub(crate) fn write_last_group_replicas(&mut self, topics: &mut Topics, now: Now) {
        for name in std::mem::take(&mut self.shared.replicated).into_keys() {
            if self.shared.groups.get(&name).is_some_and(|group| group.is_recovered) {
                self.update_group_replica(topics, now, &name, true);
            } else {
                put(topics, now, &name, Bytes::new());
            }
        }
        if self.failover.is_some() && topics.values_below(&prefix(topics)).next().is_some() {
            put(topics, now, STOP, Bytes::new());
        }
    }

    /// Writes or removes the replica of the group `name`. Unless that `is_urgent`, a long one waits as that of a session does.
    fn update_group_replica(&mut self, topics: &mut Topics, now: Now, name: &Arc<str>, is_urgent: bool) {
        let members = |group: &Group| group.members.iter().filter_map(|client| self.sessions.get(client)).collect();
        let group = self.shared.groups.get(name);
        let members: Vec<_> = group.map(members).unwrap_or_default();
        let Some(group) = group.filter(|group| group.is_recovered || members.iter().any(|member| member.expiry_s > 0))
        else {
            if self.shared.replicated.remove(name).is_some() {
                put(topics, now, name, Bytes::new());
            }
            return;
        };
        // A member's own replica may be older than this one, or missing, so its unacknowledged messages are here too.
        let in_flight = members.iter().flat_map(|member| &member.in_flight);
        let in_flight = in_flight.filter(|delivery| delivery.group.as_ref() == Some(name));
        let handed = in_flight.filter_map(|delivery| delivery.message.as_ref()).chain(&group.due);
        let (arrivals, _) = topics.queue_version(group.listener);
        let (inherited, inherited_bytes) = topics.queue_version(group.inherited);
        let count = handed.clone().count() + topics.queued(group.inherited) + topics.queued(group.listener);
        let version = [arrivals + inherited, count as u64, group.assignment.weight().into()];
        let last = self.shared.replicated.get(name).copied();
        if last.is_some_and(|last| last.version == version && now.at < last.at + RENEWAL) {
            return;
        }
        let positions = group.assigned_until(topics);
        let epochs = positions.closed_epochs();
        if let Some(last) = last {
            let pause = WHOLE_PAUSE_PER_BYTE * u32::try_from(last.bytes.min(inherited_bytes)).unwrap_or(u32::MAX);
            if !is_urgent && epochs == last.epochs && now.at < last.at + pause.min(PAUSE_MAX) {
                return;
            }
        }
        let waiting = handed.chain(topics.queued_messages(group.inherited));
        let waiting: Vec<_> = waiting.filter(|message| message.draft().qos > 0).cloned().collect();
        for bytes_max in [replication::room(topics, last.map_or(0, |last| last.bytes)), 0] {
            let replica = group.pack(topics, now, name, &waiting, bytes_max, positions.clone());
            self.shared
                .replicated
                .insert(Arc::clone(name), Replicated { at: now.at, version, epochs, bytes: replica.len() });
            if put(topics, now, name, replica) {
                break;
            }
        }
    }
}
