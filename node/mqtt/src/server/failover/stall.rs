//! A server that was *stalled*, as by swapping or a paused machine, finds old bytes in its sockets. Their clients may have given
//! up and gone on at another node. So it holds all input until the other servers have confirmed that it has their records (the
//! retained messages that say where each client is). The connections that these records replace end unread, and an old CONNECT
//! replaces no newer connection.

use std::time::{Duration, Instant};

use banyan_topics::{Now, RecordState, Topics};
use mqtt_proto::v5::ConnectReasonCode as Code;

use crate::{
    ConnectionId, Server,
    record::{self, Record},
    session::State,
};

/// Least time for which input is held. In it the old bytes are read, and the connections that are closed are noticed.
const HOLD_MIN: Duration = Duration::from_millis(200);
/// Longest time for which input is held. After a long stall the links to the other servers must be made anew.
const HOLD_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Stall {
    began: Instant,
    /// When the server went on, and started its read barrier.
    ended: Instant,
    /// Whether the held input is being read.
    is_released: bool,
}

impl Stall {
    pub(crate) fn holds_input(stall: Option<Self>) -> bool {
        stall.is_some_and(|stall| !stall.is_released)
    }
}

impl Server {
    /// Handles the news that this server has not run since `began`. Call it before any other input.
    pub fn handle_stall(&mut self, topics: &mut Topics, now: Now, began: Instant) {
        topics.note_stall(now);
        self.shared.handle_stall(now);
        let began = self.stall.map_or(began, |earlier| earlier.began);
        if self.failover.is_none() || !topics.awaits_brokers(now.at, began) {
            return;
        }
        self.stall = Some(Stall { began, ended: topics.start_barrier(now), is_released: false });
        self.set_timeout(now.at + HOLD_MIN);
        // The silence was this server's own.
        for connection in self.connections.values_mut() {
            if matches!(connection.state, State::Connected(_))
                && let Some(deadline) = &mut connection.deadline
            {
                *deadline = (*deadline).max(now.at + HOLD_MIN + HOLD_MAX);
            }
        }
    }

    /// Reads the input that is held, if it need wait no longer.
    pub(crate) fn review_stall(&mut self, topics: &mut Topics, now: Now) {
        let Some(Stall { began, ended, .. }) = self.stall else { return };
        let until = ended + if topics.awaits_brokers(ended, began) { HOLD_MAX } else { HOLD_MIN };
        if now.at < until {
            return self.set_timeout(until);
        }
        self.stall = Some(Stall { began, ended, is_released: true });
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            if let Some(client) = self.waiting.get(&id).map(|waiting| waiting.client.clone()) {
                if !self.is_outdated(topics, id, &client, now.at - began) {
                    continue;
                }
                self.waiting.remove(&id);
                let why = "it has connected to another node while this one was stalled";
                self.refuse(now, id, &client, (Code::ServerBusy, why));
            }
            self.read_held(topics, now, id);
        }
        self.stall = None;
        self.review_records(topics, now);
    }

    /// Whether the CONNECT of `client` is probably older than a connection that another node has had in the last `span`.
    fn is_outdated(&self, topics: &Topics, id: ConnectionId, client: &str, span: Duration) -> bool {
        let Some(value) = topics.value(&record::topic(client)) else { return false };
        if value.id().writer == topics.me().0
            || topics.age(value) > span
            || RecordState::of(value.unix_us()).is_presumed()
        {
            return false;
        }
        Record::decode(value).is_some_and(|found| found.is_open)
            || self.connections.get(&id).is_some_and(|connection| connection.is_hung_up)
    }
}
