//! One client id is one client in the whole mesh. Each server compares its sessions with the [records](crate::record):
//!
//! | the record says | this server |
//! |---|---|
//! | a later connection exists | drops its session, without a will |
//! | the connection has ended, but it is open here | claims again, and takes the will back |
//! | the connection is open, but its node is gone | publishes the will after a pause, unless another server has |
//!
//! No server waits for another, so both sides of a partition go on. `docs/decisions/0021-mqtt-failover.md` has the reasons.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_topics::{Draft, Handle, Now, STAMP_STEP, Topic, TopicError, Topics};
use mqtt_proto::v5::DisconnectReasonCode as Reason;

use crate::{
    Server,
    record::{self, DISCONNECTED, ENDED, Record, claim_of},
    session::Session,
    visits,
};

/// Time for the clients of a lost node to connect elsewhere, before their wills are published.
const WILL_GRACE: Duration = Duration::from_secs(2);
/// Each server waits this much longer than the one before it in the order of ids, so that only one publishes a will.
const TURN: Duration = Duration::from_secs(1);

/// The state of a server that shares its clients with the other servers of the mesh.
#[derive(Debug)]
pub(crate) struct Failover {
    /// The listener to all records.
    listener: Handle,
    /// The membership for which all records were last reviewed.
    reviewed: Option<u64>,
    /// The ids of the sessions here, by the topics of their records.
    pub(crate) clients: BTreeMap<Topic, Arc<str>>,
    /// Open records that no running node has a session for: their stamps, and when to close them.
    orphans: BTreeMap<Topic, (u64, Instant)>,
}

impl Session {
    /// Claims the client id for this session, with a stamp of at least `floor`. Does nothing without failover.
    pub(crate) fn claim(&mut self, topics: &mut Topics, now: Now, floor: u64) -> Result<(), TopicError> {
        let Some(topic) = &self.record else { return Ok(()) };
        let value = self.will.as_ref().map_or(0, |(will, _)| record::stamp(topics, &will.topic));
        let known = record::stamp(topics, topic).max(value).max(self.claimed);
        self.claimed = claim_of(floor.max(known.saturating_add(2 * STAMP_STEP)).min(u64::MAX - STAMP_STEP));
        if self.serial == 0 {
            // Two nodes that are cut off from each other may choose the same stamp.
            self.serial = self.claimed ^ record::word(&topics.me().0);
        }
        self.is_open = true;
        record::write(topics, now, topic, Some(&self.to_record(topics)), self.claimed)
    }

    /// Records that the connection has ended and that no will is left to publish.
    pub(crate) fn close_record(&mut self, topics: &mut Topics, now: Now) {
        if let Some(topic) = self.record.as_ref().filter(|_| std::mem::take(&mut self.is_open)) {
            // A record that cannot be written was reported when it was claimed.
            let _ = record::write(topics, now, topic, Some(&self.to_record(topics)), self.claimed + DISCONNECTED);
        }
    }

    fn to_record(&self, topics: &Topics) -> Record {
        // Nodes of version 0.2.0 publish any will that a record has.
        let will = self.permitted_will().cloned().map(|(will, delay_s)| (will, delay_s.min(self.expiry_s)));
        let author = Some((Arc::clone(&self.client), self.user.clone()));
        Record { holder: topics.me(), is_open: self.is_open, lasts: self.expiry_s > 0, will, author }
    }

    /// Publishes a *birth*: a message of the client on the topic of its own will. A retained one is given the stamp of a new
    /// claim. So whichever node publishes the will can rank it above the birth, even if it has never seen the birth.
    pub(crate) fn publish_birth(
        &mut self,
        topics: &mut Topics,
        now: Now,
        birth: Draft,
        floor: u64,
    ) -> Result<(), TopicError> {
        if birth.retain && self.record.is_some() {
            let _ = self.claim(topics, now, floor);
            topics.put_at(now, birth, self.claimed).map(drop)
        } else {
            topics.put(now, birth).map(drop)
        }
    }
}

impl Server {
    /// Shares clients and last values with the other servers of the mesh from now on. Call it before the first client is
    /// accepted. `expects_peers` says whether the node has had peers before; if so, clients wait briefly for them.
    pub fn join(&mut self, topics: &mut Topics, now: Now, expects_peers: bool) {
        let Some(listener) = topics.keep_all(now, expects_peers) else { return };
        self.failover = Some(Failover { listener, reviewed: None, clients: BTreeMap::new(), orphans: BTreeMap::new() });
        self.watched.push_back((listener, true));
        self.offer_sessions(topics, now);
        self.forget_shares(topics, now);
    }

    /// Acts on the records that have changed.
    pub(crate) fn review_records(&mut self, topics: &mut Topics, now: Now) {
        let Some(failover) = &mut self.failover else { return };
        let listener = failover.listener;
        if topics.is_informed() && failover.reviewed.replace(topics.membership()) != Some(topics.membership()) {
            let prefix = record::prefix();
            let all = topics.values_below(&prefix).filter(|value| !value.payload().is_empty());
            for topic in all.map(|value| value.topic().clone()).collect::<Vec<_>>() {
                self.review_session(topics, now, &topic);
                self.review_orphan(topics, now, &topic);
            }
        }
        while let Some(topic) = topics.poll_changed() {
            if let Some(record) = visits::record_of(&topic) {
                self.review_visits(topics, now, &record);
            } else {
                self.review_session(topics, now, &topic);
                self.review_orphan(topics, now, &topic);
            }
        }
        // The listener only makes the records come at once; they are read as last values.
        while topics.poll_item(now, listener).is_some() {}
    }

    fn client_of(&self, record: &Topic) -> Option<Arc<str>> {
        self.failover.as_ref()?.clients.get(record).cloned()
    }

    /// Compares the session here, if there is one, with its record.
    pub(crate) fn review_session(&mut self, topics: &mut Topics, now: Now, topic: &Topic) {
        let (Some(client), Some(value)) = (self.client_of(topic), topics.value(topic)) else { return };
        let Some(session) = self.sessions.get_mut(&client) else { return };
        let (stamp, is_elsewhere) =
            (value.unix_us(), Record::decode(value).is_some_and(|found| found.holder.0 != topics.me().0));
        if claim_of(stamp) > session.claimed || (claim_of(stamp) == session.claimed && is_elsewhere) {
            let queued = topics.queued(session.listener) + session.in_flight.len();
            // The later connection has ended without a word on the topic of the will, so the birth here is still the value.
            let birth = session.will.as_ref().and_then(|(will, _)| topics.value(&will.topic));
            let is_due = Record::decode(value).is_none_or(|found| !found.is_open)
                && birth.is_some_and(|birth| birth.id().writer == topics.me().0 && birth.unix_us() == session.claimed);
            if session.expiry_s > 0 && queued > 0 {
                self.warn(format!(
                    "client {client:?} has begun a session on another node; {queued} messages for it are dropped here"
                ));
            }
            if is_due {
                self.publish_will(topics, now, &client);
            }
            return self.abandon(topics, now, &client);
        }
        let is_closed = stamp > session.claimed;
        if session.connection.is_none() {
            session.will.take_if(|_| is_closed);
            return;
        }
        let is_published = session.permitted_will().is_some_and(|(will, _)| {
            let Some(value) = topics.value(&will.topic) else { return false };
            // A will that has been on a disk has lost its mark, and is known by its rank just above the birth.
            let follows_birth = session.birth.as_ref().is_some_and(|birth| birth.retain)
                && (1..STAMP_STEP).contains(&value.unix_us().wrapping_sub(session.claimed));
            value.is_will_of(topic) || (follows_birth && *value.payload() == will.payload)
        });
        if is_closed || is_published {
            self.take_will_back(topics, now, &client, is_closed);
        }
    }

    /// Undoes a will that another node has published for a client that is connected here. `is_closed` says that the other
    /// node has taken this very connection for dead.
    fn take_will_back(&mut self, topics: &mut Topics, now: Now, client: &str, is_closed: bool) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        session.birth.take_if(|birth| !session.rights.may_write(&birth.topic));
        let before = || {
            let (will, _) = session.permitted_will().filter(|(will, _)| will.retain)?;
            Some(topics.value_before_will(&will.topic)?.draft().clone())
        };
        // The least stamp will do. The connection may be half-open, and must not beat one that this node has yet to hear of.
        session.birth =
            session.birth.clone().or_else(before).map(|birth| Draft { qos: birth.qos.min(1), receipt: false, ..birth });
        if session.birth.as_ref().is_none_or(|birth| !birth.retain) {
            let _ = session.claim(topics, now, 0);
        }
        if let Some(birth) = session.birth.clone() {
            let _ = session.publish_birth(topics, now, birth, 0);
        }
        // Only the client knows how it announces itself, and it does so when it connects.
        if let Some(id) =
            session.connection.filter(|_| is_closed && session.birth.is_none() && session.permitted_will().is_some())
        {
            session.will = None;
            self.warn(format!(
                "another node has published the will of client {client:?}, which is made to connect again"
            ));
            self.disconnect(topics, now, id, Some(Reason::AdministrativeAction));
        }
    }

    /// Ends a session that was resumed without confirmation, if the client turns out to have had another one meanwhile.
    fn review_visits(&mut self, topics: &mut Topics, now: Now, record: &Topic) {
        let Some(client) = self.client_of(record) else { return };
        let connection = self.sessions.get(&client).and_then(|session| self.connections.get(&session.connection?));
        if connection.is_some_and(|connection| connection.is_unconfirmed) {
            self.end_if_forked(topics, now, &client);
        }
    }

    /// Ends the session of `client` if the client has had another one, whose messages this one would repeat.
    pub(crate) fn end_if_forked(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get(client) else { return };
        if session.record.as_ref().is_some_and(|record| !visits::all(topics, record).is_subset(&session.visits)) {
            self.warn(format!("client {client:?} has had another session meanwhile, so its older one is ended"));
            self.end_session(topics, now, client, Reason::SessionTakenOver);
        }
    }

    /// Drops a session that goes on elsewhere, and leaves its will and its record alone.
    pub(crate) fn abandon(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        session.will = None;
        if let Some((failover, topic)) = self.failover.as_mut().zip(session.record.take()) {
            failover.clients.remove(&topic);
            topics.set_present(&topic, false);
        }
        self.end_session(topics, now, client, Reason::SessionTakenOver);
    }

    /// Returns the record `topic` and its stamp, if its node is gone or is this one, and there is no session for it here.
    fn orphan(&self, topics: &Topics, topic: &Topic) -> Option<(Record, u64)> {
        let value = topics.value(topic).filter(|_| self.client_of(topic).is_none())?;
        let found = Record::read(topics, value).filter(|_| topic.as_str().starts_with(&record::prefix()))?;
        let (node, epoch) = found.holder;
        (node == topics.me().0 || (found.is_open && !topics.is_running(node, epoch)))
            .then_some((found, value.unix_us()))
    }

    /// Sets or clears the time at which this server closes the record `topic` in its holder's stead.
    pub(crate) fn review_orphan(&mut self, topics: &Topics, now: Now, topic: &Topic) {
        let orphan = self.orphan(topics, topic);
        let Some(failover) = &mut self.failover else { return };
        let Some((found, stamp)) = orphan else {
            failover.orphans.remove(topic);
            return;
        };
        if failover.orphans.get(topic).is_none_or(|(known, _)| *known != stamp) {
            let turn = topics.keepers().take_while(|node| *node != topics.me().0).count() as u32;
            let delay = Duration::from_secs(found.will.map_or(0, |(_, delay_s)| delay_s.into()));
            let Some(due) = now.at.checked_add(delay.max(WILL_GRACE) + TURN * turn) else { return };
            failover.orphans.insert(topic.clone(), (stamp, due));
            self.set_timeout(due);
        }
    }

    /// Publishes the wills of orphaned records that are due, and closes those records.
    pub(crate) fn close_orphans(&mut self, topics: &mut Topics, now: Now) {
        let Some(failover) = &mut self.failover else { return };
        let (due, later): (BTreeMap<_, _>, _) =
            std::mem::take(&mut failover.orphans).into_iter().partition(|(_, (_, at))| *at <= now.at);
        failover.orphans = later;
        if !topics.is_informed() {
            // All records are reviewed again when the peers have been heard.
            failover.reviewed = None;
        }
        failover.orphans.values().map(|(_, at)| *at).min().into_iter().for_each(|at| self.set_timeout(at));
        let mut lost = 0;
        for topic in due.into_keys() {
            let Some((found, stamp)) = self.orphan(topics, &topic).filter(|_| topics.is_informed()) else { continue };
            let (claim, is_own) = (claim_of(stamp).min(u64::MAX - STAMP_STEP), found.holder.0 == topics.me().0);
            match (&found.will, &found.author) {
                (Some((will, _)), Some((client, user))) if !self.access.rights(client, user).may_write(&will.topic) => {
                    self.warn(format!(
                        "the will of client {client:?} of a lost node is not published: the client may not write {:?} here",
                        will.topic.as_str()
                    ));
                }
                (Some((will, _)), _) => {
                    if let Err(error) = record::publish_will(topics, now, will.clone(), &topic, claim) {
                        self.warn(format!("the will of a client of a lost node is not published: {error}"));
                        continue;
                    }
                }
                (None, _) => {}
            }
            lost += usize::from(is_own && found.lasts && found.holder != topics.me());
            let closed = Some(Record { is_open: false, will: None, ..found }).filter(|closed| closed.lasts && !is_own);
            let _ =
                record::write(topics, now, &topic, closed.as_ref(), claim + if is_own { ENDED } else { DISCONNECTED });
        }
        if lost > 0 {
            self.warn(format!("{lost} lasting sessions and their queues were lost when this node last stopped"));
        }
    }
}
