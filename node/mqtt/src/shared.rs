//! Shared subscriptions: `$share/GROUP/FILTER`. Each message goes to one connected member of the group, on whichever node.
//!
//! Every node with members gets every message, and tells the others in a record how many of its members are connected. From
//! these counts and the message's id all nodes compute the same node, which hands the message to its members in turn.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    sync::Arc,
};

use banyan_topics::{Draft, Filter, Handle, Item, Message, Now, RECORDS, Topic, TopicError, Topics};

use crate::{
    Server, record,
    session::{Delivery, Session, Subscription},
};

/// A member is passed over while this many messages for it are unsent.
const UNSENT_MAX: usize = 8;

/// The members on this node of one group with one filter.
#[derive(Debug)]
pub(crate) struct Group {
    listener: Handle,
    /// The beginning of the topics of the group's records. Each node adds its id.
    prefix: String,
    members: BTreeSet<Arc<str>>,
    /// The number of connected members, as last told to the other nodes.
    connected: u32,
    /// The member that got the last message.
    last: Arc<str>,
    /// Messages that fall to this node, and wait for a member with room.
    due: VecDeque<Arc<Message>>,
}

pub(crate) type Groups = BTreeMap<Arc<str>, Group>;

/// The filter of a shared subscription; `None` if `name` is an ordinary filter.
pub(crate) fn split(name: &str) -> Option<&str> {
    Some(name.strip_prefix("$share/")?.split_once('/').map_or("", |(_, filter)| filter))
}

fn prefix() -> String {
    format!("{RECORDS}groups/")
}

impl Server {
    pub(crate) fn join_group(
        &mut self,
        topics: &mut Topics,
        now: Now,
        client: &Arc<str>,
        name: &str,
        subscription: Subscription,
    ) -> Result<(), TopicError> {
        if !self.groups.contains_key(name) {
            // The whole name is checked too, which bounds the name of the group.
            let filter = Filter::new(name).and_then(|_| Filter::new(split(name).unwrap_or_default()))?;
            let asked = banyan_topics::Subscription {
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
                connected: 0,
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

    /// Takes an ended session out of its groups. The other members here get what it has not acknowledged, unless that has QoS 2
    /// and may have arrived.
    pub(crate) fn leave_groups(&mut self, topics: &mut Topics, now: Now, client: &str, session: &Session) {
        for Delivery { message, group, .. } in
            session.in_flight.iter().rev().filter(|delivery| delivery.qos < 2 || !delivery.dup)
        {
            if let Some((message, group)) =
                message.as_ref().zip(group.as_ref().and_then(|name| self.groups.get_mut(name)))
            {
                group.due.push_front(Arc::clone(message));
            }
        }
        session.shared.keys().for_each(|name| self.leave_group(topics, now, client, name));
    }

    /// Updates the groups of a client that has connected or disconnected.
    pub(crate) fn review_groups_of(&mut self, topics: &mut Topics, now: Now, client: &str) {
        let names: Vec<_> =
            self.sessions.get(client).iter().flat_map(|session| session.shared.keys().cloned()).collect();
        names.iter().for_each(|name| self.count_members(topics, now, name));
    }

    /// Whether a group of `session` has yet to reach its writers.
    pub(crate) fn is_joining(groups: &Groups, topics: &Topics, session: &Session) -> bool {
        session.shared.keys().filter_map(|name| groups.get(name)).any(|group| topics.is_holding(group.listener))
    }

    fn count_members(&mut self, topics: &mut Topics, now: Now, name: &str) {
        let Some(group) = self.groups.get_mut(name) else { return };
        let members = group.members.iter().filter_map(|client| self.sessions.get(client));
        let connected = members.filter(|session| session.connection.is_some()).count() as u32;
        if std::mem::replace(&mut group.connected, connected) != connected
            && self.failover.is_some()
            && let Ok(topic) = Topic::new(&format!("{}{}", group.prefix, topics.me().0))
        {
            let payload = if connected > 0 { connected.to_be_bytes().to_vec() } else { Vec::new() };
            // A record that cannot be written was reported when the client connected.
            let _ = topics.put(now, Draft { retain: true, qos: 0, ..Draft::new(topic, payload.into()) });
        }
        topics.set_away(group.listener, connected == 0);
        if group.members.is_empty() {
            topics.remove_listener(now, group.listener);
            self.watched.push_back((group.listener, false));
            self.groups.remove(name);
        }
        self.set_timeout(now.at);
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
        let Some(group) = self.groups.get_mut(name) else { return };
        let seats = group.seats(topics);
        while let Some(message) = group.due.pop_front().or_else(|| group.next(topics, now, &seats)) {
            let in_turn = group.members.range::<str, _>((Bound::Excluded(&*group.last), Bound::Unbounded));
            let mut readers = in_turn.chain(&group.members).filter_map(|client| self.sessions.get_key_value(client));
            let mut readers =
                readers.by_ref().filter(|(_, session)| session.rights.may_read(message.topic())).peekable();
            if readers.peek().is_none() {
                continue;
            }
            let has_room = |session: &Session| {
                session.in_flight.iter().rev().take_while(|delivery| !delivery.sent).count() < UNSENT_MAX
            };
            let Some((client, _)) = readers.find(|(_, session)| session.connection.is_some() && has_room(session))
            else {
                return group.due.push_front(message);
            };
            group.last = Arc::clone(client);
            if let Some(session) = self.sessions.get_mut(&group.last) {
                let is_late = self.limits.is_late(topics, &message);
                session.enqueue_shared(message, name, is_late);
                self.woken.extend(session.connection);
            }
        }
    }

    /// Shares out the messages of all groups, and wakes the members that wait for SUBACK.
    pub(crate) fn review_groups(&mut self, topics: &mut Topics, now: Now) {
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.share_out(topics, now, &name);
        }
        self.woken.append(&mut self.joining);
    }
}

impl Group {
    /// For each running node with connected members, in the same order everywhere: whether it is this one, and their number.
    fn seats(&self, topics: &Topics) -> Vec<(bool, u64)> {
        let others = topics.values_below(&self.prefix).filter_map(|value| {
            let (id, count) = (value.id(), u32::from_be_bytes(*value.payload().first_chunk()?));
            (id.writer != topics.me().0 && topics.is_running(id.writer, id.epoch)).then_some((id.writer, count))
        });
        let all: BTreeMap<_, _> = others.chain([(topics.me().0, self.connected)]).collect();
        all.into_iter().map(|(node, count)| (node == topics.me().0, count.into())).collect()
    }

    /// The next message that falls to this node. While no member is connected anywhere, messages stay in the queue.
    fn next(&self, topics: &mut Topics, now: Now, seats: &[(bool, u64)]) -> Option<Arc<Message>> {
        let total = Some(seats.iter().map(|(_, count)| count).sum::<u64>()).filter(|total| *total > 0)?;
        let first: u64 = seats.iter().take_while(|(is_own, _)| !is_own).map(|(_, count)| count).sum();
        loop {
            let Item::Message(message) = topics.poll_item(now, self.listener)? else { continue };
            // Multiplying by the golden ratio spreads any regular series of numbers evenly.
            let spread = message.id().number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let seat = ((u128::from(spread) * u128::from(total)) >> 64) as u64;
            if (first..first + u64::from(self.connected)).contains(&seat) {
                return Some(message);
            }
        }
    }
}
