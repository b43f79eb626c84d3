//! Shared subscriptions: `$share/GROUP/FILTER`. Each message goes to one connected member of the group, on whichever node.
//!
//! The [assignment] says to which node a message goes, by each node's *share*: its weight in rendezvous hashing. That node hands
//! it to its members in turn, or [forwards](forwarding) it if they do not take it.
//!
//! The state is [`Shared`]. The rest of the server sees no group and no share, and calls:
//!
//! | when | what |
//! |---|---|
//! | a client subscribes or unsubscribes | `join_group`, [`Shared::is_joining`], `leave_group` |
//! | a member comes, goes, or has other rights | `review_groups_of`, `return_unsent`, `return_to_groups`, `leave_groups`, `review_all_members` |
//! | a member has room, or the server is woken | `dispatch`, `review_groups`, `review_draining` |
//! | a session moves, or is saved | `take_backlogs`, `add_backlogs` |
//! | a round of replicas is due, or the server starts or stops | `review_group_replicas`, `write_group_replicas_of`, `recover_groups`, `write_last_group_replicas` |
//! | a forwarded message arrives, or the other servers change | `take_forwarded`, [`review_losses`] |
//! | filters run short | [`Shared::draining_count`], `end_idlest_draining` |
//! | the server starts, stalls or stops | `forget_shares`, [`Shared::handle_stall`], `end_all_draining` |

mod assignment;
mod draining;
mod forwarding;
mod members;
mod replicas;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{Filter, Handle, Item, Message, Now, TopicError, Topics};

use self::{assignment::Assignment, draining::Draining, replicas::Replicated};
pub(super) use self::{
    assignment::{losses::review as review_losses, succession::Succession},
    replicas::is_partial_replica,
};
use crate::{record, server::Violation, session::Session};

/// A member is passed over while this many messages for it are unsent.
const UNSENT_MAX: usize = 8;
/// The members of a node count as absent when none has had room for this long.
const STALL: Duration = Duration::from_secs(2);
/// Skipped messages that all groups together remember; 72 bytes each.
const SKIPPED_MAX: usize = 1 << 18;

/// The shared subscriptions of one server.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// The groups with members on this node, by their whole names.
    groups: BTreeMap<Arc<str>, Group>,
    /// The groups that listen on without members, oldest first.
    draining: Vec<Draining>,
    /// The groups that have a [replica](replicas), by their whole names.
    replicated: BTreeMap<Arc<str>, Replicated>,
}

/// The members on this node of one group with one filter.
#[derive(Debug)]
struct Group {
    listener: Handle,
    /// The hash of the group's name, which stands for it in topics.
    hash: String,
    filter: Box<str>,
    members: BTreeSet<Arc<str>>,
    assignment: Assignment,
    /// The member that got the last message.
    last: Arc<str>,
    /// Messages that are assigned to this node, and wait for a member with room.
    due: VecDeque<Arc<Message>>,
    /// A listener without subscriptions. Its queue has messages that are this node's for good: forwarded to it, brought by
    /// a session, or assigned early.
    inherited: Handle,
    /// Since when a message has waited in vain for a member.
    stuck: Option<Instant>,
    /// When the next messages may be forwarded.
    next_forward: Instant,
    /// Whether the session of the member that has left last was replaced. Its client is about to subscribe again.
    expects_member: bool,
    /// Whether the group goes on from its [replica](replicas) after a crash, and no member has joined it yet.
    is_recovered: bool,
}

/// What waits for a group, and goes with the session of a member.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) messages: Vec<Arc<Message>>,
    /// Only one member carries it.
    pub(crate) succession: Option<Succession>,
}

/// The backlogs of groups, by the names of these.
pub(crate) type Backlogs = BTreeMap<Arc<str>, Backlog>;

/// Who gets a message that has been assigned to this node.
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

impl Shared {
    /// Whether a group of `session` has yet to reach its writers, or its other nodes.
    pub(crate) fn is_joining(&self, topics: &Topics, now: Now, session: &Session) -> bool {
        let mut own = session.shared.keys().filter_map(|name| self.groups.get(name));
        own.any(|group| topics.is_holding(group.listener) || group.assignment.is_growing(now))
    }

    /// The skipped messages that one group may remember.
    fn skipped_max(&self) -> usize {
        SKIPPED_MAX / (self.groups.len() + self.draining.len()).max(1)
    }

    /// The number of groups that are [`draining`]. Each holds a filter.
    pub(crate) const fn draining_count(&self) -> usize {
        self.draining.len()
    }

    /// Handles the end of a [stall](super::Stall) of this node, which was no fault of the members.
    pub(crate) fn handle_stall(&mut self, now: Now) {
        for group in self.groups.values_mut() {
            group.stuck = None;
            group.assignment.note_healing(now);
        }
    }
}

/// What a group with the whole `name` subscribes to.
fn subscription(name: &str, since: Duration) -> Result<banyan_topics::Subscription, TopicError> {
    // The whole name is checked too, which bounds the name of the group.
    let filter = Filter::new(name).and_then(|_| Filter::new(split(name).unwrap_or_default()))?;
    Ok(banyan_topics::Subscription { filters: vec![filter], since, values: false, synced: false, reliable: true })
}

/// Whether a member is connected, and can be given another message.
fn has_room(member: &Session) -> bool {
    member.connection.is_some()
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
        let hash = record::hash(name);
        // What is older than this node's last share in the group has been served.
        let last = assignment::last_record(topics, &hash);
        let claimed = last.map_or(asked.since, |record| asked.since.min(topics.age(record)));
        // The claim goes by stamps and the subscription by ages, which differ a little. So the subscription should begin earlier,
        // and it can if a final record tells which of the older messages this node has taken.
        if !last.is_some_and(|record| assignment::share::is_final(record)) {
            asked.since = claimed;
        }
        let listener = topics.add_listener();
        let (listens_from, subscribed) = match succession {
            Some(succession) => (succession.until, topics.subscribe_at(now, listener, &asked, succession.positions())),
            None => {
                let since_us = u64::try_from(claimed.as_micros()).unwrap_or(u64::MAX);
                (now.unix_us.saturating_sub(since_us), topics.subscribe(now, listener, asked).map(drop))
            }
        };
        subscribed.inspect_err(|_| topics.remove_listener(now, listener))?;
        Ok(Self {
            listener,
            assignment: Assignment::new(topics, now, &hash, listens_from),
            hash,
            filter: split(name).unwrap_or_default().into(),
            members: BTreeSet::new(),
            last: "".into(),
            due: VecDeque::new(),
            inherited: topics.add_listener(),
            stuck: None,
            next_forward: now.at,
            expects_member: false,
            is_recovered: false,
        })
    }

    fn connected(&self, sessions: &BTreeMap<Arc<str>, Session>) -> usize {
        self.members.iter().filter_map(|client| sessions.get(client)?.connection).count()
    }

    /// Sets this node's share to its members that take messages, and writes the record if the server `has_failover`.
    fn update_share(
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
        let has_share = self.is_recovered
            || members.any(|member| self.assignment.peers.is_vacant() || member.rights.may_read_some(&self.filter));
        self.assignment.set_own(topics, now, has_share.then_some(taking));
        if has_failover {
            self.assignment.write_record(topics, now, &self.hash, self.members.is_empty() && !self.is_recovered);
        }
    }

    /// Forwards `message` to another node; see [`PeerShares::recipient`](assignment::peers::PeerShares::recipient). Returns
    /// whether it is forwarded.
    fn forward(&self, topics: &mut Topics, now: Now, message: &Arc<Message>, must_leave: bool) -> bool {
        forwarding::forward_to_recipient(topics, now, (&self.hash, &self.assignment.peers), message, must_leave)
    }

    /// Takes a message that had been assigned to another node, or to this one before a restart.
    fn inherit(&self, topics: &mut Topics, message: &Arc<Message>) {
        topics.requeue(self.inherited, message);
    }

    /// What the group has lost since the last call.
    fn take_loss(&self, topics: &mut Topics) -> Option<Violation> {
        let loss = Violation::take_loss(topics, self.listener, true);
        if topics.take_lost(self.inherited) { Some(Violation::Lost) } else { loss }
    }

    /// Empties the group's queues, and leaves what it has not read to the node `to`.
    fn take_backlog(&mut self, topics: &mut Topics, now: Now, to: PeerId, skipped_max: usize) -> Backlog {
        let me = topics.me().0;
        topics.release_listener(self.listener);
        self.due.extend(self.assignment.review(topics, now));
        let messages = std::iter::from_fn(|| self.next(topics, now, skipped_max)).collect();
        let mut succession = self.assignment.cede(me, now, topics.positions(self.listener, to));
        succession.has_lost = self.take_loss(topics) == Some(Violation::Lost);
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

    /// Assigns the messages that are at least `age` old, although no member has room for them.
    fn assign(&mut self, topics: &mut Topics, now: Now, age: Duration, skipped_max: usize) {
        topics.sift_queued(now, (self.listener, self.inherited), age, |topics, message| {
            self.assignment.takes(topics, now, message, skipped_max)
        });
    }

    /// The next message that has been assigned to this node already.
    fn next_assigned(&mut self, topics: &mut Topics, now: Now) -> Option<Arc<Message>> {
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

    /// The next message that is assigned to this node.
    fn next(&mut self, topics: &mut Topics, now: Now, skipped_max: usize) -> Option<Arc<Message>> {
        if let Some(message) = self.next_assigned(topics, now) {
            return Some(message);
        }
        loop {
            if let Item::Message(message) = topics.poll_item(now, self.listener)?
                && self.assignment.takes(topics, now, &message, skipped_max)
            {
                return Some(message);
            }
        }
    }
}
