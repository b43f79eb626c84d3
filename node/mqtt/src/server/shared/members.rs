//! Clients join and leave their groups (shared subscriptions), and are handed the groups' messages in turn. A node's *share* is
//! its weight in the rendezvous hashing that assigns each message to a node, and follows from its members.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Now, TopicError, Topics};

use super::{
    Backlogs, Choice, Group, STALL, Succession,
    assignment::{GROWTH_DELAY, SHRINK_MAX, share},
    has_room,
};
use crate::{
    Server, record,
    session::{Delivery, Session, Subscription},
};

/// Most messages of a group that are forwarded at once, and the pause after them. A backlog must not flood the log.
const FORWARD_BATCH: (usize, Duration) = (256, Duration::from_millis(100));

impl Server {
    /// Adds `client` to the group `name`. The group goes on at the positions of `succession`. Without one, a group that is new on
    /// this node gets the messages of the time `since` too.
    pub(crate) fn join_group(
        &mut self,
        topics: &mut Topics,
        now: Now,
        client: &Arc<str>,
        (name, subscription): (&str, Subscription),
        since: Duration,
        succession: Option<Succession>,
    ) -> Result<(), TopicError> {
        let asked = super::subscription(name, since)?;
        if let Some(group) = self.shared.groups.get(name) {
            if let Some(succession) = &succession
                && topics.subscribe_at(now, group.listener, &asked, succession.positions()).is_err()
            {
                topics.mark_lost(group.listener);
            }
        } else {
            let group = Group::new(topics, now, name, asked, succession.as_ref())?;
            self.watched.push_back((group.listener, true));
            self.shared.groups.insert(name.into(), group);
        }
        if let Some((group, session)) = self.shared.groups.get_mut(name).zip(self.sessions.get_mut(client)) {
            group.members.insert(Arc::clone(client));
            group.is_recovered = false;
            let old = session.shared.insert(name.into(), subscription);
            session.has_new_subscription |= old.is_none_or(|old| old.qos != subscription.qos);
            if let Some(succession) = succession {
                if succession.has_lost {
                    topics.mark_lost(group.listener);
                }
                group.due.extend(group.assignment.succeed(topics, now, succession));
            }
        }
        self.count_members(topics, now, name);
        Ok(())
    }

    pub(crate) fn leave_group(&mut self, topics: &mut Topics, now: Now, client: &str, name: &str) {
        if let Some(group) = self.shared.groups.get_mut(name) {
            group.members.remove(client);
        }
        self.count_members(topics, now, name);
    }

    /// Takes an ended session out of its groups.
    pub(crate) fn leave_groups(&mut self, topics: &mut Topics, now: Now, client: &str, session: &Session) {
        let unanswered =
            session.in_flight.iter().filter(|delivery| delivery.group.is_some() && delivery.may_have_arrived());
        let count = unanswered.count();
        if count > 0 {
            self.warn(format!(
                "client {client:?} has left {count} messages of QoS 2 for a group unacknowledged; no other member may get them"
            ));
        }
        self.return_to_groups(topics, now, &session.in_flight);
        let goes_on_elsewhere = self.failover.is_some() && session.record.is_none();
        for name in session.shared.keys() {
            if let Some(group) = self.shared.groups.get_mut(name) {
                group.expects_member = group.members.len() == 1 && goes_on_elsewhere;
            }
            self.leave_group(topics, now, client, name);
        }
    }

    /// Gives a member's unacknowledged `deliveries` to the other members, except those that have QoS 2 and may have arrived.
    pub(crate) fn return_to_groups(&mut self, topics: &mut Topics, now: Now, deliveries: &VecDeque<Delivery>) {
        for delivery in deliveries.iter().rev() {
            if let Delivery { message: Some(message), group: Some(name), .. } = delivery
                && !delivery.may_have_arrived()
            {
                match self.shared.groups.get_mut(name) {
                    Some(group) => group.due.push_front(Arc::clone(message)),
                    // The member has unsubscribed, and was the last one here.
                    None => self.forward_without_members(topics, now, &record::hash(name), message),
                }
            }
        }
    }

    /// Gives the messages that were never sent to a member who has just been disconnected back to its groups.
    pub(crate) fn return_unsent(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        let (unsent, kept) = std::mem::take(&mut session.in_flight)
            .into_iter()
            .partition(|delivery| delivery.group.is_some() && !delivery.dup);
        session.in_flight = kept;
        self.return_to_groups(topics, now, &unsent);
    }

    /// Updates all groups, because the rights of their members have changed.
    pub(crate) fn review_all_members(&mut self, topics: &mut Topics, now: Now) {
        for name in self.shared.groups.keys().cloned().collect::<Vec<_>>() {
            self.count_members(topics, now, &name);
        }
    }

    /// Updates the groups of a client that has connected or disconnected.
    pub(crate) fn review_groups_of(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let Some(session) = self.sessions.get(client) else { return };
        for name in session.shared.keys().cloned().collect::<Vec<_>>() {
            self.count_members(topics, now, &name);
        }
    }

    pub(super) fn count_members(&mut self, topics: &mut Topics, now: Now, name: &str) {
        let skipped_max = self.shared.skipped_max();
        let Some(group) = self.shared.groups.get_mut(name).filter(|group| !group.is_recovered) else { return };
        let members = group.members.iter().filter_map(|client| self.sessions.get(client));
        topics.set_scopes(group.listener, members.clone().map(|session| session.rights.read_scope()).collect());
        let is_away = members.clone().all(|session| session.connection.is_none());
        topics.set_away(group.listener, is_away);
        if !group.members.is_empty() {
            group
                .assignment
                .set_qos_1(members.clone().all(|member| member.shared.get(name).is_some_and(|own| own.qos == 1)));
        }
        if members.clone().any(has_room) {
            group.stuck = None;
        }
        group.due.extend(group.assignment.review(topics, now));
        let may_drain = group.members.is_empty() && group.assignment.may_assign(topics, now);
        if may_drain && group.assignment.peers.is_vacant() {
            // No node in reach takes what the share would give up. One behind a partition must find these messages within the
            // share.
            group.assign(topics, now, Duration::ZERO, skipped_max);
        }
        group.update_share(topics, now, &self.sessions, self.failover.is_some());
        if group.members.is_empty()
            && let Some(mut group) = self.shared.groups.remove(name)
        {
            let mut remaining = Vec::new();
            if may_drain {
                group.assign(topics, now, Duration::ZERO, skipped_max);
            }
            while let Some(message) = group.next_assigned(topics, now) {
                if !group.forward(topics, now, &message, true) {
                    remaining.push(message);
                }
            }
            if may_drain && !group.expects_member {
                self.abandon_messages(topics, now, (name, &group.assignment.peers), &std::mem::take(&mut remaining));
            }
            topics.remove_listener(now, group.inherited);
            self.begin_draining(topics, now, name, (group.listener, group.assignment), remaining);
        }
        self.set_timeout(now.at);
    }

    /// Takes what waits for the groups of `client`, to be packed with its session for the node `to`. If that is another
    /// node, a group that has other members here is left alone. Otherwise its first member takes all.
    pub(crate) fn take_backlogs(&mut self, topics: &mut Topics, now: Now, client: &str, to: PeerId) -> Backlogs {
        let is_restart = to == topics.me().0;
        let skipped_max = self.shared.skipped_max();
        let mut backlogs = Backlogs::new();
        for name in self.sessions.get(client).iter().flat_map(|session| session.shared.keys()) {
            if let Some(group) = self.shared.groups.get_mut(name)
                && group.members.first().is_some_and(|first| **first == *client)
                && (is_restart || group.members.len() == 1)
            {
                backlogs.insert(Arc::clone(name), group.take_backlog(topics, now, to, skipped_max));
            }
        }
        backlogs
    }

    /// Gives the groups here what has come with the session of a member.
    pub(crate) fn add_backlogs(&self, topics: &mut Topics, backlogs: &Backlogs) {
        for (name, backlog) in backlogs {
            let Some(group) = self.shared.groups.get(name) else { continue };
            for message in &backlog.messages {
                group.inherit(topics, message);
            }
        }
    }

    /// Removes the records of groups that this node had before it was restarted.
    pub(crate) fn forget_shares(&mut self, topics: &mut Topics, now: Now) {
        let prefix = share::prefix();
        // A final record expires by itself.
        let own =
            topics.values_below(&prefix).filter(|value| value.id().writer == topics.me().0 && share::is_open(value));
        for topic in own.map(|value| value.topic().clone()).collect::<Vec<_>>() {
            let _ = topics.put(now, Draft::record(topic, Default::default()));
        }
    }

    /// Hands the messages of the group `name` to its members, as far as they have room.
    pub(crate) fn dispatch(&mut self, topics: &mut Topics, now: Now, name: &Arc<str>) {
        let skipped_max = self.shared.skipped_max();
        if let Some(group) = self.shared.groups.get(name)
            && !group.is_recovered
            && let Some(loss) = group.take_loss(topics)
        {
            group.members.clone().iter().for_each(|member| self.report(member, loss));
        }
        let Some(group) = self.shared.groups.get_mut(name) else { return };
        group.due.extend(group.assignment.review(topics, now));
        let mut forwarded = 0;
        let mut again = group.assignment.pause(topics, now).map(|left| now.at + left);
        let may_assign = group.assignment.may_assign(topics, now);
        while may_assign && let Some(message) = group.next(topics, now, skipped_max) {
            match group.choose(&self.sessions, &message) {
                Choice::Connected(client) => {
                    if let Some(session) = self.sessions.get_mut(&client) {
                        let kind = self.limits.kind_of(topics, &message);
                        session.enqueue_shared(message, name, kind);
                        self.woken.extend(session.connection);
                    }
                    group.last = client;
                    group.stuck = None;
                }
                Choice::Absent(listener) => topics.requeue(listener, &message),
                Choice::Later => {
                    let stalls = *group.stuck.get_or_insert(now.at) + STALL;
                    let from = if group.connected(&self.sessions) == 0 {
                        group.next_forward
                    } else {
                        group.next_forward.max(stalls)
                    };
                    if now.at < from {
                        again = Some(from);
                    } else if group.forward(topics, now, &message, false) {
                        forwarded += 1;
                        if forwarded == FORWARD_BATCH.0 {
                            group.next_forward = now.at + FORWARD_BATCH.1;
                        }
                        continue;
                    }
                    group.due.push_front(message);
                    break;
                }
                Choice::Nobody => {}
            }
        }
        if may_assign {
            // An older message can go to no other node any more.
            group.assign(topics, now, SHRINK_MAX, skipped_max);
            if self.stall.is_none() {
                group.assignment.forget_skipped(now);
            }
            if topics.queued(group.listener) > 0 {
                again.get_or_insert(now.at + SHRINK_MAX / 5);
            }
        }
        if group.stuck.is_some()
            && group.due.is_empty()
            && group.members.iter().filter_map(|client| self.sessions.get(client)).any(has_room)
        {
            group.stuck = None;
        }
        group.update_share(topics, now, &self.sessions, self.failover.is_some());
        let missed: Vec<_> = std::iter::from_fn(|| group.assignment.peers.poll_missed()).collect();
        for node in missed {
            self.warn(format!(
                "{name:?} has members on the lost node {node}; if that has crashed, messages may be lost"
            ));
        }
        if let Some(at) = again {
            self.set_timeout(at);
        }
    }

    /// Dispatches the messages of all groups, and wakes the members that wait for SUBACK.
    pub(crate) fn review_groups(&mut self, topics: &mut Topics, now: Now) {
        for name in self.shared.groups.keys().cloned().collect::<Vec<_>>() {
            self.dispatch(topics, now, &name);
        }
        if self.shared.groups.values().any(|group| group.assignment.is_growing(now)) {
            self.set_timeout(now.at + GROWTH_DELAY / 3);
        }
        self.woken.append(&mut self.awaiting_peers);
    }
}
