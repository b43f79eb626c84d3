//! The wills of clients whose server is lost. An *orphan* is a client's [`record`] (the retained message that says where it is
//! connected) that is still open, and for which no running node has a session.
//!
//! Such a will is only presumed: the server may only be cut off, and the client may be back under another id. So **it is not
//! published while a live connection has a will on the same topic**, nor over a retained value that was written since the server
//! was last heard. `node/topics/src/machine/mqtt/wills.rs` has what else refutes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_topics::{Draft, Now, RecordState, Topic, Topics, Will, WillKind, claim_of};

use crate::{
    Server,
    record::{self, Record},
    server::migration::replicas,
};

/// Time for the clients of a lost node to connect elsewhere, before their wills are published.
const WILL_GRACE: Duration = Duration::from_secs(2);
/// Each server waits this much longer than the one before it in the order of ids, so that only one publishes a will.
const TURN: Duration = Duration::from_secs(1);
/// A server that is noticed to be lost was still running this long before, however quiet it has been.
const NOTICE_MAX: Duration = Duration::from_secs(10);

/// The orphans, by the topics of their records.
pub(crate) type Orphans = BTreeMap<Topic, Orphan>;

#[derive(Debug)]
pub(crate) struct Orphan {
    /// The stamp of the record.
    stamp: u64,
    /// When this server closes the record.
    due: Instant,
    /// When the client's server was last known to run; `None` if that was before this node's start.
    alive: Option<Instant>,
}

impl Orphan {
    /// Whether `will` would replace a value that anybody has stored since the loss of the server in `found`.
    fn is_outdated(&self, topics: &Topics, now: Now, found: &Record, will: &Draft) -> bool {
        let Some(value) = topics.value(&will.topic) else { return false };
        will.retain
            && !value.is_will()
            && value.unix_us() > self.stamp
            && (value.id().writer, value.id().epoch) != found.holder
            && self.alive.is_none_or(|at| topics.age(value) < now.at - at)
    }
}

impl Server {
    /// Returns the record `topic` and its stamp, if its node is gone or is this one, and there is no session for it here.
    fn orphan(&self, topics: &Topics, topic: &Topic) -> Option<(Record, u64)> {
        if self.client_of(topic).is_some() || !topic.as_str().starts_with(&record::prefix()) {
            return None;
        }
        let value = topics.value(topic)?;
        let found = Record::read(topics, value)?;
        let (node, epoch) = found.holder;
        (node == topics.me().0 || (found.is_open && !topics.is_running(node, epoch)))
            .then_some((found, value.unix_us()))
    }

    /// Sets or clears the time at which this server closes the record `topic` for its holder.
    pub(crate) fn review_orphan(&mut self, topics: &Topics, now: Now, topic: &Topic) {
        let orphan = self.orphan(topics, topic);
        let Some(failover) = &mut self.failover else { return };
        if failover.orphans.get(topic).map(|known| known.stamp) == orphan.as_ref().map(|(_, stamp)| *stamp) {
            return;
        }
        failover.orphans.remove(topic);
        let Some((found, stamp)) = orphan else { return };
        let turn = topics.brokers().take_while(|node| *node != topics.me().0).count() as u32;
        let delay = Duration::from_secs(found.will.as_ref().map_or(0, |(_, delay_s)| (*delay_s).into()));
        let Some(due) = now.at.checked_add(delay.max(WILL_GRACE) + TURN * turn) else { return };
        let silence = topics.silence(found.holder.0).map(|silence| silence.min(NOTICE_MAX));
        let alive = silence.and_then(|silence| now.at.checked_sub(silence));
        failover.orphans.insert(topic.clone(), Orphan { stamp, due, alive });
        self.set_timeout(due);
    }

    /// Publishes the wills of the orphans that are due, and closes their records. This node's own sessions go on from their
    /// replicas.
    pub(crate) fn close_orphans(&mut self, topics: &mut Topics, now: Now) {
        let Some(failover) = &mut self.failover else { return };
        let (due, later): (Orphans, _) =
            std::mem::take(&mut failover.orphans).into_iter().partition(|(_, orphan)| orphan.due <= now.at);
        failover.orphans = later;
        if !topics.is_caught_up() {
            // All records are reviewed again when the peers have been heard.
            failover.reviewed = None;
        }
        if let Some(next) = failover.orphans.values().map(|orphan| orphan.due).min() {
            self.set_timeout(next);
        }
        if due.is_empty() || !topics.is_caught_up() {
            return;
        }
        let live = self.live_will_topics(topics);
        let mut lost = 0_usize;
        for (topic, orphan) in due {
            let Some((found, stamp)) = self.orphan(topics, &topic) else { continue };
            let claim = claim_of(stamp);
            if let Some((will, _)) = &found.will
                && !live.contains(&will.topic)
                && !orphan.is_outdated(topics, now, &found, will)
            {
                self.presume_will(topics, now, &found, Will { record: topic.clone(), claim, kind: WillKind::Presumed });
            }
            let is_own = found.holder.0 == topics.me().0;
            let adopted = if is_own { self.adopt_replica(topics, now, &topic) } else { None };
            // A record that cannot be written is closed by the next server.
            if is_own && adopted.is_none() {
                if found.is_persistent && found.holder != topics.me() && !self.replicas.has_expired(topics, &topic) {
                    lost += 1;
                }
                let ended = RecordState::PresumedEnded.stamp(claim).max(stamp.saturating_add(1));
                let _ = record::write(topics, now, &topic, None, ended);
                replicas::remove(topics, now, &topic, true);
            } else if found.is_open {
                let closed = Record { is_open: false, will: None, ..found };
                let stamp = RecordState::PresumedClosed.stamp(claim);
                let _ = record::write(topics, now, &topic, closed.is_persistent.then_some(&closed), stamp);
            }
            if let Some(client) = adopted {
                self.expire(topics, now, &client);
            }
        }
        if lost > 0 {
            self.warn(format!("{lost} persistent sessions and their queues were lost when this node last stopped"));
        }
    }

    /// The topics of the wills of the connections on running nodes.
    fn live_will_topics(&self, topics: &Topics) -> BTreeSet<Topic> {
        let mut live = BTreeSet::new();
        for value in topics.values_below(&record::prefix()) {
            if let Some(Record { will: Some((will, _)), .. }) = Record::read(topics, value)
                && self.orphan(topics, value.topic()).is_none()
            {
                live.insert(will.topic);
            }
        }
        live
    }

    fn presume_will(&mut self, topics: &mut Topics, now: Now, found: &Record, mark: Will) {
        let Some((will, _)) = &found.will else { return };
        if let Some((client, user)) = &found.author
            && !self.access.rights(client, user).may_write(&will.topic)
        {
            return self.warn(format!(
                "the will of client {client:?} of a lost node is not published: the client may not write {:?} here",
                will.topic.as_str()
            ));
        }
        if let Err(error) = record::publish_will(topics, now, will.clone(), mark) {
            self.warn(format!("the will of a client of a lost node is not published: {error}"));
        }
    }
}
