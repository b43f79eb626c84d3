//! The *replica* of a persistent session: its [snapshot](super::snapshot) as a retained value, and so on every server's disk.
//!
//! **When a session's node has lost it, or cannot be asked for it, the session goes on from its replica.** The replica has
//! positions in the writers' logs, which supply what was written later. Logs are short, so one server keeps a *standby* of each
//! such session: it collects the messages and renews the replica. A standby leaves the client's [`record`] (the retained message
//! that says where the session is) alone, since the session's node may only be cut off. Any server removes a replica whose
//! session it knows to be over.
//!
//! A replica also names the session's *durable filters*. Every server keeps the messages that it writes for them in its
//! write-ahead log, so they outlive a crash however old the replica is. A SUBACK therefore waits until the replica is on disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{
    Filter, Handle, Message, Now, RecordState, SESSION_REPLICAS, STAMP_STEP, Topic, Topics, Unpacker, claim_of,
};
use bytes::Bytes;

use super::{
    backups,
    replication::{self, PAUSE_MAX, RENEWAL, VERSION},
    snapshot::Unpacked,
};
use crate::{
    ConnectionId, Server,
    access::{Access, User},
    legacy,
    record::{self, Record},
    server::{clients::FREE_SHARE, shared},
    session::{Session, State},
};

/// The time between two rounds of replicas, which leaves a change time to reach the other servers within a second.
const ROUND: Duration = Duration::from_millis(800);
/// Longest wait of a SUBACK for other servers, as for the retained values of a subscription.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);
/// The packet ids that a session skips when it goes on from a replica: 65,536 by the golden ratio, so that repeated leaps stay
/// apart.
const PACKET_ID_LEAP: u16 = 40_503;

/// The state of a server's replicas.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// When the next round is due.
    due: Option<Instant>,
    /// The standbys, by the topics of their records.
    standbys: BTreeMap<Topic, Standby>,
    /// The records of the sessions of this node's earlier runs that have expired here.
    expired: BTreeSet<Topic>,
}

impl Replicas {
    pub(crate) fn standbys(&self) -> impl Iterator<Item = &Session> {
        self.standbys.values().map(|standby| &standby.unpacked.session)
    }

    pub(crate) fn standby_sessions(&mut self) -> impl Iterator<Item = &mut Session> {
        self.standbys.values_mut().map(|standby| &mut standby.unpacked.session)
    }

    pub(super) fn standby_of(&mut self, record: &Topic) -> Option<&mut Session> {
        Some(&mut self.standbys.get_mut(record)?.unpacked.session)
    }

    /// Whether the session that has `record` has no replica because it has expired, and so is not lost. Other nodes than its own
    /// remove the replica of a persistent session for no other reason.
    pub(crate) fn has_expired(&self, topics: &Topics, record: &Topic) -> bool {
        let Some(topic) = topic_of(record) else { return false };
        let (Some(value), Some(replica)) = (topics.value(record), topics.value(&topic)) else { return false };
        let Some(found) = Record::decode(value) else { return false };
        // An older removal is that of an earlier session.
        let is_removed = replica.payload().is_empty() && replica.unix_us() >= claim_of(value.unix_us());
        is_removed && (replica.id().writer != found.holder.0 || self.expired.contains(record))
    }
}

#[derive(Debug)]
struct Standby {
    unpacked: Unpacked,
    /// The node that has had the session.
    holder: PeerId,
    /// The stamp of the replica that the standby was read from, or has written.
    stamp: u64,
}

pub(super) fn topic_of(record: &Topic) -> Option<Topic> {
    Topic::new(&format!("{SESSION_REPLICAS}{}", record.as_str().strip_prefix(&record::prefix())?)).ok()
}

/// The topic of the client's record, if `topic` is that of a replica or a backup.
pub(crate) fn record_of(topic: &Topic) -> Option<Topic> {
    Topic::new(&(record::prefix() + topic.as_str().strip_prefix(SESSION_REPLICAS)?.split('/').next()?)).ok()
}

/// Removes the replica and the backups of the session that has `record`. Unless that `is_authoritative`, any later replica of the
/// session's own node wins.
pub(crate) fn remove(topics: &mut Topics, now: Now, record: &Topic, is_authoritative: bool) {
    if let Some(topic) = topic_of(record)
        && topics.value(&topic).is_some_and(|replica| !replica.payload().is_empty())
    {
        // Where records cannot be written there is no replica either.
        let _ = topics.put_replica(now, topic, Bytes::new(), is_authoritative);
    }
    backups::remove(topics, now, &backups::values(topics, record));
}

/// Tells the topics of the durable filters in the replica `topic`, which has changed.
pub(crate) fn note_filters(topics: &mut Topics, topic: &Topic) {
    let Some(replica) = topics.value(topic) else { return };
    let mut filters = Vec::new();
    let mut is_partial = shared::is_partial_replica(replica);
    // Backups, increments and the replicas of groups have further levels.
    if !topic.as_str()[SESSION_REPLICAS.len()..].contains('/')
        && let Some(head) = Head::read(&mut Unpacker::new(replica.payload(), Duration::ZERO))
    {
        let mut names = Unpacker::new(head.filters, Duration::ZERO);
        while let Some(name) = names.text() {
            filters.extend(Filter::new(name).ok());
        }
        is_partial = head.is_partial;
    }
    topics.set_durable_filters(topic, filters, is_partial);
}

/// Tells the topics of the durable filters in all replicas.
pub(crate) fn note_all_filters(topics: &mut Topics) {
    for topic in topics.values_below(SESSION_REPLICAS).map(|replica| replica.topic().clone()).collect::<Vec<_>>() {
        note_filters(topics, &topic);
    }
}

/// Whether the replica `topic` is removed, or `record` says that its session no longer lasts. A new session's replica may be
/// ahead of its record.
fn is_left_over(topics: &Topics, record: &Topic, topic: &Topic) -> bool {
    let (Some(value), Some(replica)) = (topics.value(record), topics.value(topic)) else { return false };
    let claimed = StoredReplica::of(topics, replica).map_or(0, |replica| replica.claimed);
    replica.payload().is_empty()
        || (claimed <= value.unix_us() && Record::decode(value).is_none_or(|found| !found.is_persistent))
}

impl Server {
    /// Schedules the next round of replicas, unless one is scheduled.
    pub(crate) fn schedule_replicas(&mut self, now: Now) {
        let due = *self.replicas.due.get_or_insert(now.at + ROUND);
        self.set_timeout(due);
    }

    /// Writes the replica for the SUBACKs that wait on a connection. Returns whether they need wait for it no longer.
    pub(crate) fn store_subscriptions(&mut self, topics: &mut Topics, now: Now, id: ConnectionId) -> bool {
        let waiting = self.connections.get(&id).filter(|connection| !connection.subacks.is_empty());
        let Some(State::Connected(client)) = waiting.map(|connection| connection.state.clone()) else { return true };
        // The subscriptions that come while one replica is on its way share the next.
        if self.awaits_replica(topics, now, id, &client) {
            return false;
        }
        let Some(session) = self.sessions.get_mut(&client) else { return true };
        if !std::mem::take(&mut session.has_new_subscription) || session.expiry_s == 0 || session.record.is_none() {
            return true;
        }
        session.update_replica(topics, now, true);
        self.write_group_replicas_of(topics, now, &client);
        // The writers must know the filters before the client counts on them. A read barrier behind the replica confirms that.
        topics.push_values();
        let subscribed = (topics.value_mark(), topics.start_barrier(now));
        self.sessions.entry(Arc::clone(&client)).and_modify(|session| session.subscribed = Some(subscribed));
        self.awaited = self.awaited.max(subscribed.0);
        !self.awaits_replica(topics, now, id, &client)
    }

    /// Whether the replica with the last subscription of `client` has yet to reach the disk or the other servers. If so, the
    /// connection `id` is woken when that may have changed.
    fn awaits_replica(&mut self, topics: &Topics, now: Now, id: ConnectionId, client: &str) -> bool {
        let Some((mark, called)) = self.sessions.get(client).and_then(|session| session.subscribed) else {
            return false;
        };
        // A client without its subscriptions is worse off than one that may lose them in a crash.
        if mark > self.disk.saved && !self.disk.is_failing {
            self.unsaved.insert(id);
            return true;
        }
        let until = called + CONFIRMATION_WAIT;
        if now.at < until && topics.is_barrier_pending(called) {
            self.awaiting_peers.insert(id);
            self.set_timeout(until);
            return true;
        }
        false
    }

    /// Writes the replicas that are out of date, if a round is due.
    pub(crate) fn review_replicas(&mut self, topics: &mut Topics, now: Now) {
        if self.replicas.due.take_if(|due| *due <= now.at).is_some() {
            for record in self.replicas.standbys.keys().cloned().collect::<Vec<_>>() {
                self.review_standby(topics, now, &record);
            }
            let persistent = self.sessions.values().filter(|session| session.expiry_s > 0);
            for client in persistent.map(|session| Arc::clone(&session.client)).collect::<Vec<_>>() {
                self.review_violations(topics, &client);
            }
            self.write_replicas(topics, now, false);
            self.review_group_replicas(topics, now);
            let has_work = !self.replicas.standbys.is_empty()
                || self.shared.has_replicas()
                || self.sessions.values().any(|session| session.expiry_s > 0);
            self.replicas.due = has_work.then(|| now.at + ROUND);
        }
        if let Some(due) = self.replicas.due {
            self.set_timeout(due);
        }
    }

    /// Writes the replicas that are out of date. Unless that `is_urgent`, those of long queues may wait.
    pub(crate) fn write_replicas(&mut self, topics: &mut Topics, now: Now, is_urgent: bool) {
        for session in self.sessions.values_mut() {
            let Some(record) = session.record.clone() else { continue };
            // Until the peers are heard, the session may have to yield to another node's, which needs the backups.
            let mut others = if topics.is_caught_up() { backups::values(topics, &record) } else { Vec::new() };
            others.retain(|value| !session.has_increment(value));
            if !others.is_empty() {
                // They may have come before the session did.
                session.take_from_backups(topics, now, &self.access, &record);
            }
            session.update_replica(topics, now, is_urgent || !others.is_empty());
            others.retain(|value| topics.value(value.topic()) == Some(value));
            backups::remove(topics, now, &others);
        }
        for (record, standby) in &mut self.replicas.standbys {
            if let Some(stamp) =
                standby.unpacked.session.write_replica(topics, now, record, Some(standby.holder), is_urgent)
            {
                standby.stamp = stamp;
            }
        }
    }

    /// Makes or drops the standby of the session that has `record`, and removes its replica if the session is over.
    pub(crate) fn review_standby(&mut self, topics: &mut Topics, now: Now, record: &Topic) {
        let Some(topic) = topic_of(record) else { return };
        if is_left_over(topics, record, &topic) {
            remove(topics, now, record, false);
        }
        let me = topics.me().0;
        let found = topics.value(record).and_then(|value| Record::decode(value));
        // A newer replica may be on its way.
        let is_wanted = (topics.is_caught_up() || self.replicas.standbys.contains_key(record))
            && self.client_of(record).is_none()
            && found.is_some_and(|Record { holder: (holder, _), is_persistent, .. }| {
                is_persistent && (holder == me || (!topics.has_broker(holder) && topics.brokers().next() == Some(me)))
            });
        let is_current = |standby: &Standby| {
            standby.stamp == record::stamp(topics, &topic)
                && standby.unpacked.session.claimed == claim_of(record::stamp(topics, record))
        };
        let mut standby = self.replicas.standbys.remove(record);
        if let Some(old) = standby.take_if(|standby| !is_wanted || !is_current(standby)) {
            topics.remove_listener(now, old.unpacked.session.listener);
        }
        if is_wanted && standby.is_none() && self.replicas.standbys.len() < self.limits.sessions {
            standby = self.read_replica(topics, now, record);
        }
        let Some(standby) = standby else { return };
        let has_expired = standby.unpacked.session.deadlines()[1].is_some_and(|expiry| expiry <= now.at);
        if has_expired {
            remove(topics, now, record, false);
            if standby.holder == me {
                self.replicas.expired.insert(record.clone());
            }
        }
        let (free, limit) = topics.free_filters();
        if has_expired || free < limit / FREE_SHARE {
            return topics.remove_listener(now, standby.unpacked.session.listener);
        }
        self.replicas.standbys.insert(record.clone(), standby);
        self.schedule_replicas(now);
    }

    /// Drops a standby, and returns whether there was one. Its replica stays.
    pub(crate) fn drop_standby(&mut self, topics: &mut Topics, now: Now) -> bool {
        let Some((_, standby)) = self.replicas.standbys.pop_first() else { return false };
        topics.remove_listener(now, standby.unpacked.session.listener);
        true
    }

    /// Makes the replica of the session that has `record` a session of this server. Returns its client, if there is a usable
    /// replica.
    pub(crate) fn adopt_replica(&mut self, topics: &mut Topics, now: Now, record: &Topic) -> Option<Arc<str>> {
        // Without failover no replica is kept current, or removed.
        self.failover.as_ref()?;
        let Standby { unpacked, holder, .. } =
            self.replicas.standbys.remove(record).or_else(|| self.read_replica(topics, now, record))?;
        let client = Arc::clone(&unpacked.session.client);
        // The session's groups begin with what its node cannot have read. That node has the earlier messages when it returns.
        let since = topics.unserved_for(holder);
        self.adopt(topics, now, unpacked, since)?;
        self.info(format!("the session of client {client:?} resumes from its replica"));
        Some(client)
    }

    fn read_replica(&self, topics: &mut Topics, now: Now, record: &Topic) -> Option<Standby> {
        let value = topics.value(record)?;
        let (holder, claim) =
            (Record::decode(value).filter(|found| found.is_persistent)?.holder.0, claim_of(value.unix_us()));
        let is_adopted = RecordState::of(value.unix_us()) == RecordState::Adopted;
        let value = topics.value(&topic_of(record)?)?;
        let (stamp, mut replica) = (value.unix_us(), StoredReplica::of(topics, value)?);
        // An adoption makes the least claim, so the client has not connected in between.
        let is_handed_over = is_adopted && claim.saturating_sub(replica.claimed) <= 2 * STAMP_STEP;
        // Otherwise the client may have used the session on a node whose replica has lost to an older one, or that writes none.
        if replica.holder != holder && !is_handed_over {
            let own = backups::all(topics, record).into_iter().find(|it| (it.holder, it.claimed) == (holder, claim));
            replica = own.unwrap_or(replica);
        }
        let mut unpacked = replica.unpack(topics, now, &self.access, record)?;
        let session = &mut unpacked.session;
        if replica.was_connected || replica.claimed < claim {
            session.note_later_use(replica.age);
        }
        session.claimed = claim;
        session.take_from_backups(topics, now, &self.access, record);
        Some(Standby { unpacked, holder, stamp })
    }
}

/// The beginning of a replica.
struct Head<'a> {
    claimed: u64,
    holder: PeerId,
    was_connected: bool,
    /// Whether the queue is longer than the replica, and the writers' logs must supply its end.
    is_partial: bool,
    /// The durable filters, as a sequence of byte strings.
    filters: &'a [u8],
}

impl<'a> Head<'a> {
    fn read(input: &mut Unpacker<'a>) -> Option<Self> {
        let version: u64 = input.number().filter(|version| [VERSION, legacy::REPLICA_VERSION].contains(version))?;
        let claimed = input.number()?;
        let holder = PeerId::from_key_bytes(input.bytes()?.try_into().ok()?);
        let mut head = Self { claimed, holder, was_connected: input.flag()?, is_partial: false, filters: &[] };
        if version == VERSION {
            head.is_partial = input.flag()?;
            head.filters = input.bytes()?;
        }
        Some(head)
    }
}

/// A replica of which only the beginning has been read.
#[derive(Debug)]
pub(super) struct StoredReplica {
    writer: PeerId,
    age: Duration,
    bytes: Bytes,
    claimed: u64,
    /// The node that has had the session.
    holder: PeerId,
    pub(super) was_connected: bool,
}

impl StoredReplica {
    fn of(topics: &Topics, value: &Message) -> Option<Self> {
        Self::read(value.id().writer, topics.age(value), value.payload().clone())
    }

    /// Reads what the node `writer` has packed `age` ago.
    pub(super) fn read(writer: PeerId, age: Duration, bytes: Bytes) -> Option<Self> {
        let Head { claimed, holder, was_connected, .. } = Head::read(&mut Unpacker::of_replica(&bytes, age, None))?;
        Some(Self { writer, age, bytes, claimed, holder, was_connected })
    }

    /// The increments that follow this replica without a hole.
    fn increments(&self, topics: &Topics, record: &Topic) -> Vec<Self> {
        let keyed = backups::values(topics, record).into_iter().filter_map(|it| Some((replication::key_of(&it)?, it)));
        let mut by_key: BTreeMap<_, _> = keyed.collect();
        let base = if by_key.is_empty() { 0 } else { replication::key_of_whole(&self.bytes) };
        let next = |number| {
            let value = by_key.remove(&base.wrapping_add(number))?;
            Self::read(value.id().writer, topics.age(&value), value.payload().slice(replication::PREFIX_BYTES..))
        };
        (1..).map_while(next).collect()
    }

    /// Reads up to the snapshot. Returns that, whether deliveries are left out, the client and its user.
    fn open(&self, earlier: Option<Handle>) -> Option<(Unpacker<'_>, bool, Arc<str>, User)> {
        let mut input = Unpacker::of_replica(&self.bytes, self.age, earlier);
        Head::read(&mut input)?;
        let (lacks_deliveries, client, user) = (input.flag()?, input.text()?.into(), User::unpack(&mut input)?);
        Some((input, lacks_deliveries, client, user))
    }

    /// Reads the session with its increments, if it is that of `record`, and no limit or rule forbids it here.
    pub(super) fn unpack(&self, topics: &mut Topics, now: Now, access: &Access, record: &Topic) -> Option<Unpacked> {
        let increments = self.increments(topics, record);
        let mut parts: Vec<&Self> = std::iter::once(self).chain(&increments).collect();
        // Checked first, so that no listener is left behind.
        if !parts.iter().all(|it| it.open(None).is_some_and(|(_, _, client, _)| record::topic(&client) == *record)) {
            return None;
        }
        let (last, mut earlier) = (parts.pop()?, None);
        for part in parts {
            earlier = Some(topics.unpack_earlier(now, part.writer, &mut part.open(earlier)?.0)?);
        }
        let (mut input, lacks_deliveries, client, user) = last.open(earlier)?;
        // The replica's positions lie before the messages that the client's rights have kept out of its queue since.
        let rights = access.rights(&client, &user);
        input.set_scopes(rights.read_scope().map(|scope| vec![scope]));
        let mut unpacked = Unpacked::read(topics, now, (&client, last.writer), last.age, &mut input)?;
        let session = &mut unpacked.session;
        if unpacked.refused > 0 {
            topics.remove_listener(now, session.listener);
            return None;
        }
        session.set_user(topics, access, session.user.clone());
        // A standby joins no group, but its replicas must name them.
        session.shared.extend(unpacked.shared.iter().cloned());
        if lacks_deliveries {
            topics.mark_lost(session.listener);
        }
        Some(unpacked)
    }
}

impl Session {
    /// Notes that the client has used the session after this replica of it was made, `age` ago.
    fn note_later_use(&mut self, age: Duration) {
        self.is_outdated = true;
        // Either side may since have given these packet ids to other messages, which would pass for repeats.
        self.unreleased.clear();
        self.last_packet_id = self.last_packet_id.wrapping_add(PACKET_ID_LEAP);
        // The replica would have been renewed if the node had run for longer.
        self.earlier_absence = age.saturating_sub(RENEWAL + PAUSE_MAX);
    }
}
