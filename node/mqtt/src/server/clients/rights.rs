//! Keeps the rights of all sessions in step with the settings of access, whether their clients are connected or away.
//!
//! | a right is checked | by |
//! |---|---|
//! | when a message is queued | the allowed topics of the session's queue, or of its shared subscription's |
//! | when a message is delivered | `Session::enqueue`, and [`Server::withhold`] for what has left the queue |
//! | when a will is sent | `Server::publish_will`, and `Server::presume_will` for the clients of a lost node |

use std::collections::VecDeque;

use banyan_topics::{Draft, Now, Topics};
use mqtt_proto::v5::DisconnectReasonCode as Reason;

use crate::{
    Access, Server,
    access::User,
    session::{Delivery, Session},
};

impl Server {
    /// Replaces the settings of access. All sessions get their new rights. A client that could not connect any more is
    /// disconnected, and its will is not sent.
    pub fn set_access(&mut self, topics: &mut Topics, now: Now, access: Access) {
        self.access = access;
        let mut refused = Vec::new();
        for session in self.sessions.values_mut() {
            let had_will = session.permitted_will().is_some();
            let mut user = session.user.clone();
            if let Some((id, connection)) = session.connection.and_then(|id| self.connections.get_key_value(&id)) {
                if let Ok(admitted) = self.access.admit(&connection.login, connection.origin) {
                    user = admitted;
                } else {
                    session.will = None;
                    refused.push(*id);
                }
            }
            let is_other_user = user != session.user;
            session.set_user(topics, &self.access, user);
            // The client's record, which other servers read, has the will and its user only while the will is permitted.
            let has_will = session.permitted_will().is_some();
            if has_will != had_will || (has_will && is_other_user) {
                // A record that cannot be written was reported when the client connected.
                let _ = session.claim(topics, now, 0);
            }
        }
        for standby in self.replicas.standby_sessions() {
            standby.set_user(topics, &self.access, standby.user.clone());
        }
        for id in refused {
            self.disconnect(topics, now, id, Some(Reason::NotAuthorized));
        }
        for client in self.sessions.keys().cloned().collect::<Vec<_>>() {
            self.withhold(topics, now, &client);
        }
        self.review_all_members(topics, now);
    }

    /// Returns whether `user` may resume the session of `client`. A user with other rights may, and what it may not read is
    /// dropped. So the next such user may not: that is how the former one learns of the loss.
    pub(crate) fn transfer_session(&mut self, client: &str, user: &User) -> bool {
        let Some(session) = self.sessions.get_mut(client) else { return true };
        if session.user == *user
            || session.user == User::Unknown
            || session.rights.read_scope() == self.access.rights(client, user).read_scope()
        {
            return true;
        }
        let had_changed_user = std::mem::replace(&mut session.has_changed_user, true);
        let outcome = if had_changed_user { "is ended" } else { "loses the messages that this one may not read" };
        self.warn(format!("client {client:?} reconnected as a user with other permissions; its session {outcome}"));
        !had_changed_user
    }

    /// Takes back the unsent deliveries that a connected `client` may not read. Those of a group return to the group.
    pub(crate) fn withhold(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        if session.connection.is_none() {
            return;
        }
        let (kept, withheld): (VecDeque<Delivery>, _) =
            std::mem::take(&mut session.in_flight).into_iter().partition(|delivery| {
                delivery.sent
                    || delivery.message.as_ref().is_none_or(|message| session.rights.may_read(message.topic()))
            });
        session.in_flight = kept;
        self.return_to_groups(topics, now, &withheld);
    }
}

impl Session {
    /// Gives the session the rights that `user` has under `access`.
    pub(crate) fn set_user(&mut self, topics: &mut Topics, access: &Access, user: User) {
        let former = std::mem::replace(&mut self.rights, access.rights(&self.client, &user));
        // An older replica would read again, by the new rights, what the former ones have kept out.
        self.edits += u64::from(former.read_scope() != self.rights.read_scope());
        self.user = user;
        topics.set_scopes(self.listener, self.rights.read_scope().map(|scope| vec![scope]));
    }

    /// The will and its delay in seconds, if the client may write the will's topic at present.
    pub(crate) fn permitted_will(&self) -> Option<&(Draft, u32)> {
        self.will.as_ref().filter(|(will, _)| self.rights.may_write(&will.topic))
    }
}
