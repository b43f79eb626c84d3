//! Session takeover across nodes: one client id is one client in the whole mesh. A connection *claims* its id by writing the
//! client's [record], a retained message that all servers have, with a greater timestamp. Each server compares its
//! sessions with the records:
//!
//! | the record says | this server |
//! |---|---|
//! | a later connection exists | drops its session, without a will if that connection has one on the same topic |
//! | the connection is open, but its node is gone | [presumes](orphans) that the client is gone too |
//! | another node has presumed so of a connection here | claims again, and retracts the will |
//! | the session lasts, but its node is gone | takes it from its [replica](replicas) when the client comes |
//!
//! No server waits for another, so both sides of a partition go on. `docs/decisions/0021-mqtt-failover.md` has the reasons.

mod orphans;
mod stall;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use banyan_topics::{
    Draft, Handle, Item, Message, Now, RecordState, STAMP_STEP, Topic, TopicError, Topics, Will, WillKind, claim_of,
};
use mqtt_proto::v5::DisconnectReasonCode as Reason;

use self::orphans::Orphans;
pub(super) use self::stall::Stall;
use crate::{
    Server,
    record::{self, Record},
    server::{
        migration::{backups, replicas},
        shared,
    },
    session::Session,
};

/// Most topics in [`Failover::wills`].
const WILLS_MAX: usize = 65_536;

/// The state of a server that shares its clients with the other servers of the mesh.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    /// The listener to all records.
    listener: Handle,
    /// The membership for which all records were last reviewed.
    reviewed: Option<u64>,
    /// The ids of the sessions here, by the topics of their records.
    clients: BTreeMap<Topic, Arc<str>>,
    orphans: Orphans,
    /// By the topic of a will: the record of the connection on another node that has last named it.
    wills: BTreeMap<Topic, Topic>,
}

impl Failover {
    /// Notes that the session of `client` is here, and returns the topic of its record.
    pub(crate) fn add_client(&mut self, client: &Arc<str>) -> Topic {
        let topic = record::topic(client);
        self.clients.insert(topic.clone(), Arc::clone(client));
        topic
    }

    /// Notes that the session with this `record` is here no longer.
    pub(crate) fn remove_client(&mut self, record: &Topic) {
        self.clients.remove(record);
    }

    fn note_will(&mut self, topics: &Topics, record: Topic) {
        if record.as_str().starts_with(&record::prefix())
            && let Some(Record { will: Some((will, _)), .. }) =
                topics.value(&record).and_then(|value| Record::decode(value))
        {
            if self.wills.len() >= WILLS_MAX {
                self.wills.clear();
            }
            self.wills.insert(will.topic, record);
        }
    }

    /// Whether a connection with the same `will` has begun on another node during the `silence` of a client here. That is the
    /// client itself under a new id. One broker would have seen its old connection end first.
    pub(crate) fn has_successor(&self, topics: &Topics, will: &Draft, silence: Duration) -> bool {
        let Some(value) = self.wills.get(&will.topic).and_then(|record| topics.value(record)) else { return false };
        let Some(Record { holder: (node, epoch), will: Some((other, _)), .. }) = Record::decode(value) else {
            return false;
        };
        let is_same = other.topic == will.topic && (other.payload == will.payload || (other.retain && will.retain));
        is_same && node != topics.me().0 && topics.is_running(node, epoch) && topics.age(value) < silence
    }
}

impl Session {
    /// Claims the client id for this session, with a stamp of at least `floor`. Does nothing without failover.
    pub(crate) fn claim(&mut self, topics: &mut Topics, now: Now, floor: u64) -> Result<(), TopicError> {
        let Some(topic) = self.raise_claim(topics, floor) else { return Ok(()) };
        self.is_open = true;
        record::write(topics, now, &topic, Some(&self.to_record(topics)), self.claimed)
    }

    /// Chooses a stamp of at least `floor` above all that is known of the client. Returns the topic of its record.
    fn raise_claim(&mut self, topics: &Topics, floor: u64) -> Option<Topic> {
        let topic = self.record.clone()?;
        let value = self.will.as_ref().map_or(0, |(will, _)| record::stamp(topics, &will.topic));
        let known = record::stamp(topics, &topic).max(value).max(self.claimed);
        self.claimed = claim_of(floor.max(known.saturating_add(2 * STAMP_STEP)).min(u64::MAX - STAMP_STEP));
        if self.serial == 0 {
            // Two nodes that are cut off from each other may choose the same stamp.
            self.serial = self.claimed ^ record::short_id(&topics.me().0);
        }
        Some(topic)
    }

    /// Records that the connection has ended and that no will is left to publish.
    pub(crate) fn close_record(&mut self, topics: &mut Topics, now: Now) {
        if self.is_open
            && let Some(topic) = &self.record
        {
            self.is_open = false;
            let stamp = RecordState::Closed.stamp(self.claimed);
            // A record that cannot be written was reported when it was claimed.
            let _ = record::write(topics, now, topic, Some(&self.to_record(topics)), stamp);
        }
    }

    /// Claims the client id for a session that has come from another node without its client.
    pub(crate) fn claim_adopted(&mut self, topics: &mut Topics, now: Now) {
        // The least stamp, which beats no connection that this node has yet to hear of.
        let Some(topic) = self.raise_claim(topics, 0) else { return };
        self.is_open = self.will.is_some();
        // A plain claim would tell other nodes to drop a will that is still on its way.
        let state = if self.is_open { RecordState::Open } else { RecordState::Adopted };
        let _ = record::write(topics, now, &topic, Some(&self.to_record(topics)), state.stamp(self.claimed));
    }

    fn to_record(&self, topics: &Topics) -> Record {
        // Another node may have other ACLs, and must not publish a will that this one forbids.
        let will = self.permitted_will().cloned().map(|(will, delay_s)| (will, delay_s.min(self.expiry_s)));
        let author = Some((Arc::clone(&self.client), self.user.clone()));
        Record { holder: topics.me(), is_open: self.is_open, is_persistent: self.expiry_s > 0, will, author }
    }

    /// Publishes a *birth*: a message of the client on the topic of its own will. A retained one is given the stamp of a new
    /// claim. So whichever node publishes the will can rank it above the birth, even if it has never seen the birth.
    pub(crate) fn publish_birth(&mut self, topics: &mut Topics, now: Now, birth: Draft) -> Result<(), TopicError> {
        if birth.retain && self.record.is_some() {
            let _ = self.claim(topics, now, now.unix_us);
            topics.put_at(now, birth, self.claimed)?;
        } else {
            let id = topics.put(now, birth)?;
            self.unclaimed_birth = topics.logged(id).map_or(now.unix_us, |birth| birth.unix_us());
        }
        Ok(())
    }
}

impl Server {
    /// Shares clients and retained values with the other servers of the mesh from now on. Call it before the first client is
    /// accepted. `expects_peers` says whether the node has had peers before; if so, clients wait briefly for them.
    pub fn join(&mut self, topics: &mut Topics, now: Now, expects_peers: bool) {
        let Some(listener) = topics.become_broker(now, expects_peers) else { return };
        self.failover = Some(Failover { listener, ..Failover::default() });
        self.watched.push_back((listener, true));
        backups::write(topics, now);
        self.serve_migrations(topics, now);
        self.accept_handovers(topics, now);
        replicas::note_all_filters(topics);
        self.recover_groups(topics, now, listener);
        self.forget_shares(topics, now);
    }

    /// Acts on the records that have changed.
    pub(crate) fn review_records(&mut self, topics: &mut Topics, now: Now) {
        let Some(failover) = &mut self.failover else { return };
        let listener = failover.listener;
        // After a stall only the held input shows which clients are still there.
        let may_retract = self.stall.is_none();
        if may_retract {
            topics.review_wills(now);
        }
        if topics.is_caught_up() && failover.reviewed.replace(topics.membership()) != Some(topics.membership()) {
            shared::review_losses(topics, now);
            let prefix = record::prefix();
            let all = topics.values_below(&prefix).filter(|value| !value.payload().is_empty());
            for topic in all.map(|value| value.topic().clone()).collect::<Vec<_>>() {
                self.review_session(topics, now, &topic);
                self.review_orphan(topics, now, &topic);
                self.review_standby(topics, now, &topic);
            }
        }
        while let Some(topic) = topics.poll_changed() {
            if let Some(record) = replicas::record_of(&topic) {
                replicas::note_filters(topics, &topic);
                self.review_standby(topics, now, &record);
                self.review_backups(topics, now, &record);
            } else {
                self.review_session(topics, now, &topic);
                self.review_orphan(topics, now, &topic);
                self.review_standby(topics, now, &topic);
                if let Some(failover) = &mut self.failover {
                    failover.note_will(topics, topic);
                }
            }
        }
        while may_retract && let Some(record) = topics.poll_contradicted() {
            self.retract_will(topics, now, &record);
        }
        // The listener makes the records come at once, but they are read as retained values.
        while let Some(item) = topics.poll_item(now, listener) {
            if let Item::Message(message) = item {
                self.take_forwarded(topics, now, &message);
            }
        }
    }

    pub(crate) fn client_of(&self, record: &Topic) -> Option<Arc<str>> {
        self.failover.as_ref()?.clients.get(record).cloned()
    }

    /// Compares the session here, if there is one, with its record.
    pub(crate) fn review_session(&mut self, topics: &mut Topics, now: Now, topic: &Topic) {
        let (Some(client), Some(value)) = (self.client_of(topic), topics.value(topic)) else { return };
        let Some(session) = self.sessions.get(&client) else { return };
        let stamp = value.unix_us();
        let found = Record::decode(value);
        // Two nodes that are cut off from each other may choose the same claim.
        let is_elsewhere = match &found {
            Some(found) => found.holder.0 != topics.me().0,
            None => value.id().writer != topics.me().0 && !RecordState::of(stamp).is_presumed(),
        };
        if claim_of(stamp) < session.claimed || (claim_of(stamp) == session.claimed && !is_elsewhere) {
            return;
        }
        // Those of groups go to other members, or are reported by themselves.
        let own = session.in_flight.iter().filter(|delivery| delivery.message.is_some() && delivery.group.is_none());
        let queued = topics.queued(session.listener) + own.count();
        if session.expiry_s > 0 && queued > 0 {
            self.warn(format!(
                "client {client:?} has begun a session on another node; the {queued} messages that have reached its queue here are dropped"
            ));
        }
        self.retire_birth(topics, now, &client, found.as_ref());
        self.abandon(topics, now, &client);
    }

    /// Publishes the will of a connection that the record `later` has replaced, if its birth would stay retained for good.
    fn retire_birth(&mut self, topics: &mut Topics, now: Now, client: &str, later: Option<&Record>) {
        let Some(session) = self.sessions.get(client) else { return };
        let Some((will, _)) = session.permitted_will() else { return };
        let is_own = |value: &Arc<Message>| value.id().writer == topics.me().0 && value.unix_us() == session.claimed;
        if !topics.value(&will.topic).is_some_and(is_own) {
            return;
        }
        match later {
            Some(Record { is_open: true, will: Some((next, _)), .. }) if next.topic == will.topic => {}
            // As a plain message, because nodes drop the will of a client that is connected.
            Some(Record { is_open: true, .. }) if will.retain => {
                // The birth was written here, so the will can be.
                let _ = topics.put_at(now, will.clone(), WillKind::Confirmed.stamp_above(session.claimed));
            }
            Some(Record { is_open: true, .. }) => {}
            _ => self.publish_will(topics, now, client),
        }
    }

    /// Refutes another node's presumption that the open connection of `record` is dead. The topics retract a retained will by
    /// themselves.
    fn retract_will(&mut self, topics: &mut Topics, now: Now, record: &Topic) {
        let Some(session) = self.client_of(record).and_then(|client| self.sessions.get_mut(&client)) else { return };
        // The will of a later connection may be ahead of its record. A new claim would outrank that record, but not the will.
        let value = session.will.as_ref().and_then(|(will, _)| topics.value(&will.topic));
        let is_superseded = value.and_then(|value| value.will()).is_some_and(|will| {
            will.record == *record && will.kind == WillKind::Confirmed && will.claim > session.claimed
        });
        if !session.is_open || is_superseded {
            return;
        }
        if let (Some((will, _)), Some(birth)) = (session.permitted_will(), &session.birth)
            && !(will.retain && birth.retain)
        {
            let birth = Draft { retain: false, qos: birth.qos.min(1), receipt: false, ..birth.clone() };
            let retraction = Will { record: record.clone(), claim: session.claimed, kind: WillKind::Retraction };
            let _ = topics.put_will(now, birth, now.unix_us, retraction);
        }
        // The claim is as low as possible. The connection may be half-open, and must not win over one that is unknown here.
        let _ = session.claim(topics, now, 0);
    }

    /// Drops a session that goes on elsewhere, and leaves its will and its record alone.
    pub(crate) fn abandon(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        session.will = None;
        if let Some((failover, topic)) = self.failover.as_mut().zip(session.record.take()) {
            failover.remove_client(&topic);
            topics.set_present(&topic, false);
        }
        self.end_session(topics, now, client, Reason::SessionTakenOver);
    }
}
