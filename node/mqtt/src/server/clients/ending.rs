//! The ends of connections and sessions, and the wills that follow from them. Other servers learn of an end from the client's
//! [`record`], a retained message that all of them have.

use std::sync::Arc;

use banyan_topics::{Now, RecordState, Topics, Will, WillKind};
use mqtt_proto::v5::{Disconnect, DisconnectReasonCode as Reason};

use crate::{ConnectionId, Server, record, server::migration::replicas, session::State};

impl Server {
    /// Ends a connection, and tells a client of version 5 the reason.
    pub(crate) fn disconnect(&mut self, topics: &mut Topics, now: Now, id: ConnectionId, reason: Option<Reason>) {
        if self.waiting.remove(&id).is_some() {
            // Another connection of the client may wait behind this one.
            self.set_timeout(now.at);
        }
        let Some(connection) = self.connections.get_mut(&id) else { return };
        self.woken.insert(id);
        self.unauthenticated.insert(id);
        connection.deadline = None;
        connection.status_due = None;
        connection.input = bytes::BytesMut::new();
        let client = match (std::mem::replace(&mut connection.state, State::Closing), reason) {
            (State::Connected(client), _) => client,
            (State::New, Some(reason)) => {
                let address = connection.origin.address;
                return self.warn(format!("{address} has sent no valid CONNECT, and is disconnected: {reason:?}"));
            }
            _ => return,
        };
        let Some(session) = self.sessions.get_mut(&client) else { return };
        connection.acknowledge(session, self.disk);
        session.connection = None;
        session.since = now.at;
        session.birth = None;
        session.edits += 1;
        if reason.is_some()
            && let (Some(failover), Some((will, _))) = (&self.failover, &session.will)
            && failover.has_successor(topics, will, now.at - connection.heard)
        {
            session.will = None;
        }
        topics.set_away(session.listener, true);
        if let Some(record) = &session.record {
            topics.set_present(record, false);
        }
        if let Some(reason) = reason {
            connection.send(Disconnect::new(reason));
        }
        let who = connection.describe(&client);
        match reason {
            None => self.info(format!("{who} has disconnected")),
            Some(Reason::ServerShuttingDown) => {}
            Some(reason) => self.warn(format!("{who} is disconnected: {reason:?}")),
        }
        self.return_unsent(topics, now, &client);
        self.review_groups_of(topics, now, &client);
        self.expire(topics, now, &client);
    }

    /// For a disconnected `client`: publishes its will if that is due, and removes its session if that has expired.
    pub(crate) fn expire(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get(client).filter(|session| session.connection.is_none()) else { return };
        let [will, expiry] = session.deadlines();
        if expiry.is_some_and(|at| at <= now.at) {
            return self.end_session(topics, now, client, Reason::AdministrativeAction);
        }
        if session.will.is_none() || will.is_some_and(|at| at <= now.at) {
            self.close_with_will(topics, now, client);
        }
        for at in [will, expiry].into_iter().flatten() {
            if at > now.at {
                self.set_timeout(at);
            }
        }
    }

    /// Publishes the will of `client`, if it has one, and records that none is left.
    fn close_with_will(&mut self, topics: &mut Topics, now: Now, client: &str) {
        self.publish_will(topics, now, client);
        if let Some(session) = self.sessions.get_mut(client) {
            session.close_record(topics, now);
        }
    }

    pub(crate) fn publish_will(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        let Some((mut will, _)) = session.will.take() else { return };
        if !session.rights.may_write(&will.topic) {
            let topic = will.topic.as_str();
            return self
                .warn(format!("the will of client {client:?} is not published: the client may not write {topic:?}"));
        }
        will.client = Some(session.listener);
        let published = match &session.record {
            Some(record) => {
                let mark = Will { record: record.clone(), claim: session.claimed, kind: WillKind::Confirmed };
                record::publish_will(topics, now, will, mark)
            }
            None => topics.put(now, will).map(drop),
        };
        if let Err(error) = published {
            self.warn(format!("the will of client {client:?} is not published: {error}"));
        }
    }

    /// Removes the session of `client`, closes its connection with `reason`, and publishes its will message.
    pub(crate) fn end_session(&mut self, topics: &mut Topics, now: Now, client: &str, reason: Reason) {
        if let Some(id) = self.sessions.get(client).and_then(|session| session.connection) {
            self.disconnect(topics, now, id, Some(reason));
        }
        self.publish_will(topics, now, client);
        let Some(session) = self.sessions.remove(client) else { return };
        topics.remove_listener(now, session.listener);
        self.leave_groups(topics, now, client, &session);
        if let Some((failover, topic)) = self.failover.as_mut().zip(session.record) {
            failover.remove_client(&topic);
            // A record that cannot be written was reported when it was claimed.
            let _ = record::write(topics, now, &topic, None, RecordState::Ended.stamp(session.claimed));
            replicas::remove(topics, now, &topic, true);
        }
    }

    pub(crate) fn disconnect_all(&mut self, topics: &mut Topics, now: Now) {
        self.review_records(topics, now);
        // All are away at once, also for each other's wills.
        for session in self.sessions.values() {
            topics.set_away(session.listener, true);
        }
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            let is_connected = self.listener(id).is_some();
            self.disconnect(topics, now, id, is_connected.then_some(Reason::ServerShuttingDown));
        }
    }

    /// Ends all connections, and publishes all wills. Returns the bytes for [`Server::restore`], which may be none, and the
    /// number of persistent sessions in them.
    pub fn suspend(&mut self, topics: &mut Topics, now: Now) -> (Vec<u8>, usize) {
        // All wills come first, so that they are in the queues that are packed.
        self.disconnect_all(topics, now);
        let clients: Vec<Arc<str>> = self.sessions.keys().cloned().collect();
        for client in &clients {
            self.close_with_will(topics, now, client);
        }
        self.write_replicas(topics, now, true);
        self.write_last_group_replicas(topics, now);
        while self.drop_standby(topics, now) {}
        let saved = self.save(topics, now, &clients);
        for client in &clients {
            self.forget_packed(topics, now, client);
        }
        self.end_all_draining(topics, now);
        self.stop_migrations(topics, now);
        self.end_handover(topics, now);
        self.failover = None;
        (saved, clients.len())
    }
}
