//! Shared subscriptions: `$share/GROUP/FILTER`. Each message goes to one connected member of the group, on whichever node.
//!
//! The [seats] say to which node a message falls. That node hands it to its members in turn, or
//! [passes](passing) it on if they do not take it.

mod leaving;
mod passing;
mod seats;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{Draft, Filter, Handle, Item, Message, Now, TopicError, Topics};

use self::seats::{GROWTH_DELAY, SHRINK_MAX, Seats, rivals};
pub(super) use self::{
    leaving::Leaving,
    seats::{losses::review as review_losses, succession::Succession},
};
use crate::{
    Server, record,
    session::{Delivery, Session, Subscription},
};

/// A member is passed over while this many messages for it are unsent.
const UNSENT_MAX: usize = 8;
/// The members of a node count as absent when none has had room for this long.
const STALL: Duration = Duration::from_secs(2);
/// Most messages of a group that are passed at once, and the pause after them. A backlog must not flood the log.
const PASSES: (usize, Duration) = (256, Duration::from_millis(100));
/// Skipped messages that all groups together remember; 72 bytes each.
const SKIPPED_MAX: usize = 1 << 18;

/// The members on this node of one group with one filter.
#[derive(Debug)]
pub(crate) struct Group {
    listener: Handle,
    /// The topic level that stands for the group.
    pub(crate) level: String,
    filter: Box<str>,
    members: BTreeSet<Arc<str>>,
    pub(crate) seats: Seats,
    /// The member that got the last message.
    last: Arc<str>,
    /// Messages that fall to this node, and wait for a member with room.
    due: VecDeque<Arc<Message>>,
    /// A listener without subscriptions. Its queue has messages that are this node's for good: passed to it, brought by
    /// a session, or divided early.
    inherited: Handle,
    /// Since when a message has waited in vain for a member.
    stuck: Option<Instant>,
    /// When the next messages may be passed on.
    next_pass: Instant,
    /// If messages were lost: how many others are still to be handed out before the sessions of the members break.
    ending: Option<usize>,
    /// Whether the session of the member that has left last was broken or replaced. Its client is about to subscribe again.
    expects_member: bool,
}

pub(crate) type Groups = BTreeMap<Arc<str>, Group>;

/// What waits for a group, and goes with the session of a member.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) messages: Vec<Arc<Message>>,
    /// Only one member carries it, and none to or from version 0.2.0.
    pub(crate) succession: Option<Succession>,
}

/// The backlogs of groups, by the names of these.
pub(crate) type Backlogs = BTreeMap<Arc<str>, Backlog>;

/// Who gets a message that has fallen to this node.
enum Choice {
    /// The connected member with this client id.
    Connected(Arc<str>),
    /// The absent member with this listener. No connected member may read the message, and none is to wait behind it.
    Absent(Handle),
    /// The message waits for a member to connect, or to have room.
    Later,
    /// No member may read the message.
    Nobody,
}

/// The filter of a shared subscription; `None` if `name` is an ordinary filter.
pub(crate) fn split(name: &str) -> Option<&str> {
    Some(name.strip_prefix("$share/")?.split_once('/').map_or("", |(_, filter)| filter))
}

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
        // The whole name is checked too, which bounds the name of the group.
        let filter = Filter::new(name).and_then(|_| Filter::new(split(name).unwrap_or_default()))?;
        let asked = banyan_topics::Subscription {
            since,
            values: false,
            synced: false,
            reliable: true,
            ..banyan_topics::Subscription::new(vec![filter])
        };
        if let Some(group) = self.groups.get(name) {
            if let Some(succession) = &succession
                && topics.subscribe_at(now, group.listener, &asked, succession.positions()).is_err()
            {
                topics.set_broken(group.listener);
            }
        } else {
            let group = Group::new(topics, now, name, asked, succession.as_ref())?;
            self.watched.push_back((group.listener, true));
            self.groups.insert(name.into(), group);
        }
        if let Some((group, session)) = self.groups.get_mut(name).zip(self.sessions.get_mut(client)) {
            group.members.insert(Arc::clone(client));
            session.shared.insert(name.into(), subscription);
            if let Some(succession) = succession {
                if succession.has_lost {
                    topics.set_broken(group.listener);
                }
                group.due.extend(group.seats.succeed(topics, now, succession));
            }
        }
        self.count_members(topics, now, name);
        Ok(())
    }

    pub(crate) fn leave_group(&mut self, topics: &mut Topics, now: Now, client: &str, name: &str) {
        if let Some(group) = self.groups.get_mut(name) {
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
            if let Some(group) = self.groups.get_mut(name) {
                group.expects_member = group.members.len() == 1 && (session.ending.is_some() || goes_on_elsewhere);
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
                match self.groups.get_mut(name) {
                    Some(group) => group.due.push_front(Arc::clone(message)),
                    // The member has unsubscribed, and was the last one here.
                    None => self.pass_without_members(topics, now, &record::level(name), message),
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
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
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

    /// Whether a group of `session` has yet to reach its writers, or its other nodes.
    pub(crate) fn is_joining(groups: &Groups, topics: &Topics, now: Now, session: &Session) -> bool {
        let mut own = session.shared.keys().filter_map(|name| groups.get(name));
        own.any(|group| topics.is_holding(group.listener) || group.seats.is_growing(now))
    }

    fn count_members(&mut self, topics: &mut Topics, now: Now, name: &str) {
        let skipped_max = self.skipped_max();
        let Some(group) = self.groups.get_mut(name) else { return };
        let members = group.members.iter().filter_map(|client| self.sessions.get(client));
        topics.set_scopes(group.listener, members.clone().map(|session| session.rights.read_scope()).collect());
        let is_away = members.clone().all(|session| session.connection.is_none());
        topics.set_away(group.listener, is_away);
        if !group.members.is_empty() {
            group
                .seats
                .set_qos_1(members.clone().all(|member| member.shared.get(name).is_some_and(|own| own.qos == 1)));
        }
        if members.clone().any(has_room) {
            group.stuck = None;
        }
        group.due.extend(group.seats.review(topics, now));
        let may_drain = group.members.is_empty() && group.seats.may_divide(topics, now);
        if may_drain && group.seats.rivals.is_vacant() {
            // No node in reach takes what the seat would give up. One behind a cut must find these messages within the seat.
            group.divide(topics, now, Duration::ZERO, skipped_max);
        }
        group.update_seat(topics, now, &self.sessions, self.failover.is_some());
        if group.members.is_empty()
            && let Some(mut group) = self.groups.remove(name)
        {
            let mut unpassed = Vec::new();
            if may_drain {
                group.divide(topics, now, Duration::ZERO, skipped_max);
            }
            while let Some(message) = group.next_divided(topics, now) {
                if !group.pass(topics, now, &message, true) {
                    unpassed.push(message);
                }
            }
            if may_drain && !group.expects_member {
                self.abandon_messages(topics, now, (name, &group.seats.rivals), &std::mem::take(&mut unpassed));
            }
            topics.remove_listener(now, group.inherited);
            self.begin_leaving(topics, now, name, (group.listener, group.seats), unpassed);
        }
        self.set_timeout(now.at);
    }

    /// Takes what waits for the groups of `client`, to be packed with its session for the node `to`. If that is another
    /// node, a group that has other members here is left alone. Otherwise its first member takes all.
    pub(crate) fn take_backlogs(&mut self, topics: &mut Topics, now: Now, client: &str, to: PeerId) -> Backlogs {
        let is_restart = to == topics.me().0;
        let skipped_max = self.skipped_max();
        let mut backlogs = Backlogs::new();
        for name in self.sessions.get(client).iter().flat_map(|session| session.shared.keys()) {
            if let Some(group) = self.groups.get_mut(name)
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
            let Some(group) = self.groups.get(name) else { continue };
            for message in &backlog.messages {
                group.inherit(topics, message);
            }
        }
    }

    /// Removes the records of groups that this node had before it was restarted.
    pub(crate) fn forget_shares(&mut self, topics: &mut Topics, now: Now) {
        let prefix = rivals::prefix();
        // A final record expires by itself.
        let own =
            topics.values_below(&prefix).filter(|value| value.id().writer == topics.me().0 && rivals::is_open(value));
        for topic in own.map(|value| value.topic().clone()).collect::<Vec<_>>() {
            let _ = topics.put(now, Draft { retain: true, qos: 0, ..Draft::new(topic, Default::default()) });
        }
    }

    /// The skipped messages that one group may remember.
    pub(crate) fn skipped_max(&self) -> usize {
        SKIPPED_MAX / (self.groups.len() + self.leaving.len()).max(1)
    }

    /// Hands the messages of the group `name` to its members, as far as they have room.
    pub(crate) fn share_out(&mut self, topics: &mut Topics, now: Now, name: &Arc<str>) {
        let skipped_max = self.skipped_max();
        if self.groups.get_mut(name).is_some_and(|group| group.notice_loss(topics)) {
            self.warn(format!(
                "the members of {name:?} have lost messages of QoS 1 or 2; their sessions end when the others are delivered"
            ));
        }
        let Some(group) = self.groups.get_mut(name) else { return };
        group.due.extend(group.seats.review(topics, now));
        let mut passed = 0;
        let mut again = group.seats.pause(topics, now).map(|left| now.at + left);
        let may_divide = group.seats.may_divide(topics, now);
        while may_divide && let Some(message) = group.next(topics, now, skipped_max) {
            match group.choose(&self.sessions, &message) {
                Choice::Connected(client) => {
                    if let Some(session) = self.sessions.get_mut(&client) {
                        let kind = self.policy.kind_of(topics, &message);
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
                        group.next_pass
                    } else {
                        group.next_pass.max(stalls)
                    };
                    if now.at < from {
                        again = Some(from);
                    } else if group.pass(topics, now, &message, false) {
                        group.count_handed_out();
                        passed += 1;
                        if passed == PASSES.0 {
                            group.next_pass = now.at + PASSES.1;
                        }
                        continue;
                    }
                    group.due.push_front(message);
                    break;
                }
                Choice::Nobody => {}
            }
            group.count_handed_out();
        }
        if may_divide {
            // An older message can go to no other node any more.
            group.divide(topics, now, SHRINK_MAX, skipped_max);
            if self.stall.is_none() {
                group.seats.forget_skipped(now);
            }
            if topics.queued(group.listener) > 0 {
                again.get_or_insert(now.at + SHRINK_MAX / 5);
            }
        }
        if group.ending.is_some_and(|left| left == 0 || group.waiting(topics) == 0) {
            group.ending = None;
            for member in group.members.iter().filter_map(|client| self.sessions.get(client)) {
                topics.set_broken(member.listener);
            }
        }
        if group.stuck.is_some()
            && group.due.is_empty()
            && group.members.iter().filter_map(|client| self.sessions.get(client)).any(has_room)
        {
            group.stuck = None;
        }
        group.update_seat(topics, now, &self.sessions, self.failover.is_some());
        let missed: Vec<_> = std::iter::from_fn(|| group.seats.rivals.poll_missed()).collect();
        for node in missed {
            self.warn(format!(
                "{name:?} has members on the lost node {node}; if that has crashed, messages may be lost"
            ));
        }
        if let Some(at) = again {
            self.set_timeout(at);
        }
    }

    /// Shares out the messages of all groups, and wakes the members that wait for SUBACK.
    pub(crate) fn review_groups(&mut self, topics: &mut Topics, now: Now) {
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.share_out(topics, now, &name);
        }
        if self.groups.values().any(|group| group.seats.is_growing(now)) {
            self.set_timeout(now.at + GROWTH_DELAY / 3);
        }
        self.woken.append(&mut self.awaiting_peers);
    }
}

/// Whether a member is connected, and can be given another message.
fn has_room(member: &Session) -> bool {
    member.connection.is_some()
        && member.ending.is_none()
        && member.in_flight.iter().rev().take_while(|delivery| !delivery.sent).count() < UNSENT_MAX
}

impl Group {
    /// A group without members, which subscribes to `asked`. It goes on at the positions of `succession`, if there is one.
    fn new(
        topics: &mut Topics,
        now: Now,
        name: &str,
        mut asked: banyan_topics::Subscription,
        succession: Option<&Succession>,
    ) -> Result<Self, TopicError> {
        let level = record::level(name);
        // What is older than this node's last seat in the group has been served.
        if let Some(record) = seats::last_record(topics, &level) {
            asked.since = asked.since.min(topics.age(record));
        }
        let listener = topics.add_listener();
        let (listens_from, subscribed) = match succession {
            Some(succession) => (succession.until, topics.subscribe_at(now, listener, &asked, succession.positions())),
            None => {
                let since_us = u64::try_from(asked.since.as_micros()).unwrap_or(u64::MAX);
                (now.unix_us.saturating_sub(since_us), topics.subscribe(now, listener, asked).map(drop))
            }
        };
        subscribed.inspect_err(|_| topics.remove_listener(now, listener))?;
        Ok(Self {
            listener,
            seats: Seats::new(topics, now, &level, listens_from),
            level,
            filter: split(name).unwrap_or_default().into(),
            members: BTreeSet::new(),
            last: "".into(),
            due: VecDeque::new(),
            inherited: topics.add_listener(),
            stuck: None,
            next_pass: now.at,
            ending: None,
            expects_member: false,
        })
    }

    fn connected(&self, sessions: &BTreeMap<Arc<str>, Session>) -> usize {
        self.members.iter().filter_map(|client| sessions.get(client)?.connection).count()
    }

    /// Sets this node's seat to its members that take messages, and writes the record if the server `has_failover`.
    fn update_seat(
        &mut self,
        topics: &mut Topics,
        now: Now,
        sessions: &BTreeMap<Arc<str>, Session>,
        has_failover: bool,
    ) {
        let is_stalled = self.stuck.is_some_and(|since| since + STALL <= now.at);
        let taking = if is_stalled { 0 } else { self.connected(sessions) };
        // Members without any right, such as those of a removed user, must not draw the messages of another node's members.
        let mut members = self.members.iter().filter_map(|client| sessions.get(client));
        let has_seat = members.any(|member| self.seats.rivals.is_vacant() || member.rights.may_read_some(&self.filter));
        self.seats.set_own(topics, now, has_seat.then_some(taking));
        if has_failover {
            self.seats.write_record(topics, now, &self.level, self.members.is_empty());
        }
    }

    /// Passes `message` to another node; see [`Rivals::heir`](rivals::Rivals::heir). Returns whether it is passed.
    fn pass(&self, topics: &mut Topics, now: Now, message: &Arc<Message>, must_leave: bool) -> bool {
        passing::pass_to_heir(topics, now, (&self.level, &self.seats.rivals), message, must_leave)
    }

    /// Takes a message that had fallen to another node, or to this one before a restart.
    pub(crate) fn inherit(&self, topics: &mut Topics, message: &Arc<Message>) {
        topics.requeue(self.inherited, message);
    }

    /// Handles the end of a [stall](super::Stall) of this node, which was no fault of the members.
    pub(crate) const fn handle_stall(&mut self, now: Now) {
        self.stuck = None;
        self.seats.note_reunion(now);
    }

    /// The number of items in the group's queues.
    fn waiting(&self, topics: &Topics) -> usize {
        self.due.len() + topics.queued(self.inherited) + topics.queued(self.listener)
    }

    /// Sets `ending` if the group has lost a message of QoS 1 or 2. Returns whether that is news.
    fn notice_loss(&mut self, topics: &mut Topics) -> bool {
        let has_lost_inherited = topics.take_broken(self.inherited);
        let is_news = (topics.take_broken(self.listener) || has_lost_inherited) && self.ending.is_none();
        if is_news {
            self.ending = Some(self.waiting(topics));
        }
        is_news
    }

    fn count_handed_out(&mut self) {
        self.ending = self.ending.map(|left| left.saturating_sub(1));
    }

    /// Empties the group's queues, and leaves what it has not read to the node `to`.
    fn take_backlog(&mut self, topics: &mut Topics, now: Now, to: PeerId, skipped_max: usize) -> Backlog {
        let me = topics.me().0;
        topics.release_listener(self.listener);
        self.due.extend(self.seats.review(topics, now));
        let messages = std::iter::from_fn(|| self.next(topics, now, skipped_max)).collect();
        self.notice_loss(topics);
        let mut succession = self.seats.cede(me, now, topics.positions(self.listener, to));
        succession.has_lost = self.ending.is_some();
        Backlog { messages, succession: Some(succession) }
    }

    fn choose(&self, sessions: &BTreeMap<Arc<str>, Session>, message: &Message) -> Choice {
        let in_turn = self.members.range::<str, _>((Bound::Excluded(&*self.last), Bound::Unbounded));
        let mut absent_reader = None;
        let mut has_busy_reader = false;
        let mut has_connected = false;
        for session in in_turn.chain(&self.members).filter_map(|client| sessions.get(client)) {
            has_connected |= session.connection.is_some();
            if !session.rights.may_read(message.topic()) {
                continue;
            }
            if session.connection.is_none() {
                absent_reader.get_or_insert(session.listener);
            } else if has_room(session) {
                return Choice::Connected(Arc::clone(&session.client));
            } else {
                has_busy_reader = true;
            }
        }
        match absent_reader {
            _ if has_busy_reader || !has_connected => Choice::Later,
            Some(listener) => Choice::Absent(listener),
            None => Choice::Nobody,
        }
    }

    /// Divides the messages that are at least `age` old, although no member has room for them.
    fn divide(&mut self, topics: &mut Topics, now: Now, age: Duration, skipped_max: usize) {
        topics.sift_queued(now, (self.listener, self.inherited), age, |topics, message| {
            self.seats.takes(topics, now, message, skipped_max)
        });
    }

    /// The next message that has fallen to this node already.
    fn next_divided(&mut self, topics: &mut Topics, now: Now) -> Option<Arc<Message>> {
        if let Some(message) = self.due.pop_front() {
            return Some(message);
        }
        while let Some(item) = topics.poll_item(now, self.inherited) {
            if let Item::Message(message) = item {
                return Some(message);
            }
        }
        None
    }

    /// The next message that falls to this node.
    fn next(&mut self, topics: &mut Topics, now: Now, skipped_max: usize) -> Option<Arc<Message>> {
        if let Some(message) = self.next_divided(topics, now) {
            return Some(message);
        }
        loop {
            if let Item::Message(message) = topics.poll_item(now, self.listener)?
                && self.seats.takes(topics, now, &message, skipped_max)
            {
                return Some(message);
            }
        }
    }
}
