//! Shared subscriptions: `$share/GROUP/FILTER`. Each message goes to one connected member of the group, on whichever node.
//!
//! The [seats](crate::seats) say to which node a message falls. That node hands it to its members in turn.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use banyan_topics::{Draft, Filter, Handle, Item, Message, Now, RECORDS, Topic, TopicError, Topics};

use crate::{
    Server, record,
    seats::{GROWTH_DELAY, Seats},
    session::{Delivery, Session, Subscription},
};

/// A member is passed over while this many messages for it are unsent.
const UNSENT_MAX: usize = 8;
/// Skipped messages that all groups together remember; 56 bytes each.
const SKIPPED_MAX: usize = 1 << 18;
/// The record of a node that has no members any more counts as a removal after this many seconds.
const LAST_RECORD_S: u32 = 60;

/// The members on this node of one group with one filter.
#[derive(Debug)]
pub(crate) struct Group {
    listener: Handle,
    /// The beginning of the topics of the group's records. Each node adds its id.
    prefix: String,
    members: BTreeSet<Arc<str>>,
    seats: Seats,
    /// The member that got the last message.
    last: Arc<str>,
    /// Messages that fall to this node, and wait for a member with room.
    due: VecDeque<Arc<Message>>,
}

pub(crate) type Groups = BTreeMap<Arc<str>, Group>;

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

fn prefix() -> String {
    format!("{RECORDS}groups/")
}

impl Server {
    /// Adds `client` to the group `name`. A group that is new on this node gets the messages of the time `since` too.
    pub(crate) fn join_group(
        &mut self,
        topics: &mut Topics,
        now: Now,
        client: &Arc<str>,
        (name, subscription): (&str, Subscription),
        since: Duration,
    ) -> Result<(), TopicError> {
        if !self.groups.contains_key(name) {
            // The whole name is checked too, which bounds the name of the group.
            let filter = Filter::new(name).and_then(|_| Filter::new(split(name).unwrap_or_default()))?;
            let asked = banyan_topics::Subscription {
                since,
                values: false,
                synced: false,
                reliable: true,
                ..banyan_topics::Subscription::new(vec![filter])
            };
            let listener = topics.add_listener();
            topics.subscribe(now, listener, asked).inspect_err(|_| topics.remove_listener(now, listener))?;
            self.watched.push_back((listener, true));
            let prefix = format!("{}{}/", prefix(), record::level(name));
            let group = Group {
                listener,
                prefix,
                members: BTreeSet::new(),
                seats: Seats::default(),
                last: "".into(),
                due: VecDeque::new(),
            };
            self.groups.insert(name.into(), group);
        }
        self.groups.get_mut(name).map(|group| group.members.insert(Arc::clone(client)));
        self.sessions.get_mut(client).map(|session| session.shared.insert(name.into(), subscription));
        self.count_members(topics, now, name);
        Ok(())
    }

    pub(crate) fn leave_group(&mut self, topics: &mut Topics, now: Now, client: &str, name: &str) {
        self.groups.get_mut(name).map(|group| group.members.remove(client));
        self.count_members(topics, now, name);
    }

    /// Takes an ended session out of its groups.
    pub(crate) fn leave_groups(&mut self, topics: &mut Topics, now: Now, client: &str, session: &Session) {
        self.return_to_groups(&session.in_flight);
        session.shared.keys().for_each(|name| self.leave_group(topics, now, client, name));
    }

    /// Gives a member's unacknowledged `deliveries` to the other members here, except those that have QoS 2 and may have arrived.
    pub(crate) fn return_to_groups(&mut self, deliveries: &VecDeque<Delivery>) {
        for Delivery { message, group, .. } in
            deliveries.iter().rev().filter(|delivery| delivery.qos < 2 || !delivery.dup)
        {
            if let Some((message, group)) =
                message.as_ref().zip(group.as_ref().and_then(|name| self.groups.get_mut(name)))
            {
                group.due.push_front(Arc::clone(message));
            }
        }
    }

    /// Updates all groups, because the rights of their members have changed.
    pub(crate) fn review_all_members(&mut self, topics: &mut Topics, now: Now) {
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.count_members(topics, now, &name);
        }
    }

    /// Updates the groups of a client that has connected or disconnected.
    pub(crate) fn review_groups_of(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let names: Vec<_> =
            self.sessions.get(client).iter().flat_map(|session| session.shared.keys().cloned()).collect();
        names.iter().for_each(|name| self.count_members(topics, now, name));
    }

    /// Whether a group of `session` has yet to reach its writers, or its other nodes.
    pub(crate) fn is_joining(groups: &Groups, topics: &Topics, now: Now, session: &Session) -> bool {
        let mut own = session.shared.keys().filter_map(|name| groups.get(name));
        own.any(|group| topics.is_holding(group.listener) || group.seats.is_growing(now))
    }

    fn count_members(&mut self, topics: &mut Topics, now: Now, name: &str) {
        let Some(group) = self.groups.get_mut(name) else { return };
        let members = group.members.iter().filter_map(|client| self.sessions.get(client));
        topics.set_scopes(group.listener, members.clone().map(|session| session.rights.read_scope()).collect());
        let connected = members.filter(|session| session.connection.is_some()).count();
        let is_empty = group.members.is_empty();
        group.due.extend(group.seats.review(topics, now, &group.prefix));
        if let Some(record) = group.seats.set_own(now, (!is_empty).then_some(connected))
            && self.failover.is_some()
            && let Ok(topic) = Topic::new(&format!("{}{}", group.prefix, topics.me().0))
        {
            let expiry_s = is_empty.then_some(LAST_RECORD_S);
            // A record that cannot be written was reported when the client connected.
            let _ = topics.put(now, Draft { retain: true, qos: 0, expiry_s, ..Draft::new(topic, record) });
        }
        topics.set_away(group.listener, connected == 0);
        if is_empty {
            let left = std::iter::from_fn(|| group.next(topics, now, 0));
            let dropped = left.filter(|message| message.draft().qos > 0).count();
            topics.remove_listener(now, group.listener);
            self.watched.push_back((group.listener, false));
            self.groups.remove(name);
            if dropped > 0 {
                self.warn(format!("{name:?} has no member here any more; {dropped} messages for it are dropped"));
            }
        }
        self.set_timeout(now.at);
    }

    /// Moves what waits for the groups of `client` into its own queue, so that it is packed with the session. A group that
    /// `keeps_others` and has other members here is left alone.
    pub(crate) fn take_shares(&mut self, topics: &mut Topics, now: Now, client: &str, keeps_others: bool) {
        let Some(session) = self.sessions.get(client) else { return };
        for name in session.shared.keys() {
            let group = self.groups.get_mut(name).filter(|group| !keeps_others || group.members.len() == 1);
            let Some(group) = group else { continue };
            while let Some(message) = group.next(topics, now, 0) {
                topics.requeue(session.listener, &message);
            }
        }
    }

    /// Removes the records of groups that this node had before it was restarted.
    pub(crate) fn forget_shares(&mut self, topics: &mut Topics, now: Now) {
        let prefix = prefix();
        let own = topics
            .values_below(&prefix)
            .filter(|value| value.id().writer == topics.me().0 && !value.payload().is_empty());
        for topic in own.map(|value| value.topic().clone()).collect::<Vec<_>>() {
            let _ = topics.put(now, Draft { retain: true, qos: 0, ..Draft::new(topic, Default::default()) });
        }
    }

    /// Hands the messages of the group `name` to its members, as far as they have room.
    pub(crate) fn share_out(&mut self, topics: &mut Topics, now: Now, name: &Arc<str>) {
        let skipped_max = SKIPPED_MAX / self.groups.len().max(1);
        if self.groups.get(name).is_some_and(|group| topics.take_broken(group.listener)) {
            self.warn(format!("the members of {name:?} have lost messages of QoS 1 or 2"));
        }
        let Some(group) = self.groups.get_mut(name) else { return };
        group.due.extend(group.seats.review(topics, now, &group.prefix));
        while let Some(message) = group.next(topics, now, skipped_max) {
            match group.choose(&self.sessions, &message) {
                Choice::Connected(client) => {
                    if let Some(session) = self.sessions.get_mut(&client) {
                        let is_late = self.policy.is_late(topics, &message);
                        session.enqueue_shared(message, name, is_late);
                        self.woken.extend(session.connection);
                    }
                    group.last = client;
                }
                Choice::Absent(listener) => topics.requeue(listener, &message),
                Choice::Later => return group.due.push_front(message),
                Choice::Nobody => {}
            }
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
        self.woken.append(&mut self.joining);
    }
}

impl Group {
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
            } else if session.in_flight.iter().rev().take_while(|delivery| !delivery.sent).count() < UNSENT_MAX {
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

    /// The next message that falls to this node.
    fn next(&mut self, topics: &mut Topics, now: Now, skipped_max: usize) -> Option<Arc<Message>> {
        self.due.pop_front().or_else(|| {
            loop {
                let Item::Message(message) = topics.poll_item(now, self.listener)? else { continue };
                if self.seats.takes(topics, now, &message, skipped_max) {
                    return Some(message);
                }
            }
        })
    }
}
