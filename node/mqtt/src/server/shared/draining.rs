//! Drains a group (a shared subscription) that has lost its last member on this node.
//!
//! The node's *share*, its weight in the rendezvous hashing of the group's messages, ends after the newest message that it has
//! assigned. But more can become its own: an older message of another writer may still be in transit, a skipped one may be
//! assigned to it when another share shrinks, and another node may forward one to it. So the group listens a little longer, and
//! forwards what it has not left to a [successor](super::assignment::succession).

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_topics::{Handle, Item, Message, Now, Topics};

use super::{
    assignment::{Assignment, GROWTH_DELAY, peers::PeerShares},
    forwarding,
};
use crate::{Server, record};

/// How long a group listens on, unless it waits for a partition to end. It covers the time in which a stream from a restarted
/// writer is opened anew.
const LINGER: Duration = Duration::from_secs(5);
/// The same on a node that stops.
const LINGER_AT_STOP: Duration = Duration::from_millis(300);
/// Most groups that listen on. Each holds a filter.
const DRAINING_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Draining {
    name: Arc<str>,
    /// The hash of the group's name, which stands for it in topics.
    pub(super) hash: String,
    listener: Handle,
    assignment: Assignment,
    /// Messages for which no recipient is known yet.
    pub(super) due: Vec<Arc<Message>>,
    since: Instant,
    /// Whether the group keeps this node's record (the retained message with its share) up to date. A later share of this node
    /// takes that over.
    has_record: bool,
}

impl Server {
    /// Takes over the `listener` and the `assignment` of the group `name`, which has no member here any more. The messages
    /// `due` wait for a new member.
    pub(super) fn begin_draining(
        &mut self,
        topics: &mut Topics,
        now: Now,
        name: &str,
        (listener, mut assignment): (Handle, Assignment),
        due: Vec<Arc<Message>>,
    ) {
        assignment.close();
        let hash = record::hash(name);
        let has_record = self.failover.is_some();
        let group = Draining { name: name.into(), hash, listener, assignment, due, since: now.at, has_record };
        let is_done = group.due.is_empty() && topics.queued(listener) == 0 && !group.assignment.awaits_healing();
        if is_done && topics.brokers().count() <= 1 {
            return self.end_draining(topics, now, &group);
        }
        if self.shared.draining.len() >= DRAINING_MAX {
            self.end_idlest_draining(topics, now);
        }
        // The rights of the recipient's members decide.
        topics.set_scopes(listener, None);
        topics.set_away(listener, false);
        self.shared.draining.push(group);
    }

    /// Forwards what has been assigned to the draining groups, and ends those whose time is over.
    pub(crate) fn review_draining(&mut self, topics: &mut Topics, now: Now) {
        let linger = if self.handover.is_stopping() { LINGER_AT_STOP } else { LINGER };
        let skipped_max = self.shared.skipped_max();
        let mut all = VecDeque::from(std::mem::take(&mut self.shared.draining));
        while let Some(mut group) = all.pop_front() {
            group.due.extend(group.assignment.review(topics, now));
            let may_assign = self.handover.is_stopping() || group.assignment.may_assign(topics, now);
            while may_assign && let Some(item) = topics.poll_item(now, group.listener) {
                if let Item::Message(message) = item
                    && group.assignment.takes(topics, now, &message, skipped_max)
                {
                    group.due.push(message);
                }
            }
            // The record is that of the group's latest share on this node.
            let later = all.iter_mut().find(|later| later.name == group.name).map(|later| &mut later.assignment);
            match later.or(self.shared.groups.get_mut(&group.name).map(|rejoined| &mut rejoined.assignment)) {
                Some(later) => {
                    later.list_takeovers_of(&group.assignment);
                    group.has_record = false;
                }
                None if group.has_record => {
                    group.assignment.write_record(topics, now, &group.hash, true);
                }
                None => {}
            }
            if let Some(rejoined) = self.shared.groups.get(&group.name) {
                for message in group.due.drain(..) {
                    rejoined.inherit(topics, &message);
                }
            }
            group.due.retain(|message| {
                !forwarding::forward_to_recipient(topics, now, (&group.hash, &group.assignment.peers), message, true)
            });
            if self.stall.is_none() {
                group.assignment.forget_skipped(now);
            }
            // A partition is noticed late, and what it has kept from this node comes after its end.
            if !may_assign || (group.assignment.awaits_healing() && !self.handover.is_stopping()) {
                group.since = now.at;
            }
            if !may_assign {
                self.set_timeout(now.at + GROWTH_DELAY);
            }
            if now.at < group.since + linger {
                self.set_timeout(group.since + linger);
                self.shared.draining.push(group);
            } else {
                self.end_draining(topics, now, &group);
            }
        }
    }

    /// Ends the draining group that has been without messages longest. Returns whether there was one.
    pub(crate) fn end_idlest_draining(&mut self, topics: &mut Topics, now: Now) -> bool {
        let Some(idlest) =
            (0..self.shared.draining.len()).min_by_key(|at| self.shared.draining[*at].assignment.newest())
        else {
            return false;
        };
        let group = self.shared.draining.remove(idlest);
        self.end_draining(topics, now, &group);
        true
    }

    /// Ends all draining groups at once, because the server stops.
    pub(crate) fn end_all_draining(&mut self, topics: &mut Topics, now: Now) {
        for group in std::mem::take(&mut self.shared.draining) {
            self.end_draining(topics, now, &group);
        }
    }

    fn end_draining(&mut self, topics: &mut Topics, now: Now, group: &Draining) {
        group.assignment.waive(topics, now, &group.hash, group.listener);
        topics.remove_listener(now, group.listener);
        self.watched.push_back((group.listener, false));
        self.abandon_messages(topics, now, (&group.name, &group.assignment.peers), &group.due);
    }

    /// Forwards `messages` of the group `name` to a node that has had members and is out of reach, or else drops them.
    pub(super) fn abandon_messages(
        &mut self,
        topics: &mut Topics,
        now: Now,
        (name, peers): (&str, &PeerShares),
        messages: &[Arc<Message>],
    ) {
        let hash = record::hash(name);
        let recipient = peers.missed_recipient();
        let mut forwarded = 0;
        let mut dropped = 0;
        for message in messages.iter().filter(|message| message.draft().qos > 0) {
            if recipient.is_some_and(|to| forwarding::forward(topics, now, (&hash, to), message)) {
                forwarded += 1;
            } else {
                dropped += 1;
            }
        }
        if forwarded > 0 {
            self.warn(format!(
                "{name:?} has no reachable member; {forwarded} messages go to a lost node, if it returns within 10 \
                 minutes"
            ));
        }
        if dropped > 0 {
            self.warn(format!("{name:?} has no member any more; {dropped} messages for it are dropped"));
        }
    }
}
