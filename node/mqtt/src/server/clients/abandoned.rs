//! Evicts the sessions of disconnected clients when a limit is reached, longest absent first, and removes one on request.

use std::sync::Arc;

use banyan_topics::{Now, Topics};
use mqtt_proto::v5::{ConnectReasonCode as Code, DisconnectReasonCode as Reason};

use crate::{Server, record, server::Violation};

/// Absent sessions leave one in this many of the node's filters free, for listeners that are no MQTT clients.
pub(crate) const FREE_SHARE: usize = 64;

impl Server {
    /// At the limit of sessions, ends the one that has been away longest.
    pub(crate) fn make_room(&mut self, topics: &mut Topics, now: Now) -> Result<(), Code> {
        if self.sessions.len() >= self.limits.sessions && !self.evict(topics, now, "sessions", 0) {
            return Err(Code::QuotaExceeded);
        }
        Ok(())
    }

    /// Ends the shared subscriptions that have no member here, the standbys of other nodes' sessions, and then the sessions that
    /// have been away longest, until the node has room for `count` more filters.
    pub(crate) fn make_room_for_filters(&mut self, topics: &mut Topics, now: Now, count: usize) {
        loop {
            let (free, limit) = topics.free_filters();
            if free < count && count <= limit && self.end_idlest_draining(topics, now) {
                continue;
            }
            // The filters of draining groups become free by themselves.
            let is_enough = free + self.shared.draining_count() >= count + limit / FREE_SHARE;
            if count > limit || is_enough || !(self.drop_standby(topics, now) || self.evict(topics, now, "filters", 1))
            {
                return;
            }
        }
    }

    /// Ends the session that has been away longest among those with at least `filters`. Returns whether there was one.
    fn evict(&mut self, topics: &mut Topics, now: Now, limit: &str, filters: usize) -> bool {
        let away = self
            .sessions
            .values()
            .filter(|session| session.connection.is_none() && session.subscription_count() >= filters);
        let Some(oldest) = away.max_by_key(|session| session.absence(now.at)) else { return false };
        let client = Arc::clone(&oldest.client);
        let queued = topics.queued(oldest.listener) + oldest.in_flight.len();
        self.warn(format!(
            "the limit of {limit} is reached: the session of client {client:?} is ended, with {queued} messages"
        ));
        if queued > 0 {
            self.report(&client, Violation::Lost);
        }
        self.end_session(topics, now, &client, Reason::QuotaExceeded);
        true
    }

    /// Ends the session of `client` and its connection, as if it had expired. Returns whether there was one.
    pub fn remove_session(&mut self, topics: &mut Topics, now: Now, client: &str) -> bool {
        self.review_records(topics, now);
        let is_standby = self.replicas.standbys().any(|standby| *standby.client == *client);
        if is_standby && self.adopt_replica(topics, now, &record::topic(client)).is_some() {
            self.claim_moved(topics, now, client, true);
        }
        let is_here = self.sessions.contains_key(client);
        if is_here {
            self.end_session(topics, now, client, Reason::AdministrativeAction);
            self.info(format!("the session of client {client:?} is removed"));
        }
        is_here
    }
}
