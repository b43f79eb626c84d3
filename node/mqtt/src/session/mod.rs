//! The state of a connection and of a session. A session may outlive its connection.
//!
//! For failover a session has a [record](crate::record), a retained message that tells other servers where it is, and a
//! *replica*, a stored snapshot from which it resumes after a crash.

pub(crate) mod acks;
pub(crate) mod visits;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Bound,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_topics::{Draft, Filter, Handle, Message, Topic};
use bytes::BytesMut;
use mqtt_proto::{Protocol, v5::Packet};

use self::{acks::Acks, visits::Visits};
use crate::{
    access::{Login, Origin, Rights, User},
    codec,
};

/// Least delay of a will after its session has moved. The client may be waiting for its CONNACK.
const MOVED_WILL_DELAY: Duration = Duration::from_secs(1);

/// Identifies a connection. Ids are not reused.
pub type ConnectionId = u64;

/// Why a message is sent to a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryKind {
    Live,
    /// Live, but too old for QoS 0.
    Late,
    /// A retained value that answers a SUBSCRIBE. Only these have the RETAIN flag of their own accord.
    First,
    /// A retained value that corrects what the client has got so far. It may be a duplicate, so it never has QoS 2.
    Correction,
}

/// Why a message is not sent to a client that has subscribed to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DropReason {
    TooLate,
    TooLarge,
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) origin: Origin,
    /// Kept so that the client can be checked again when the passwords change.
    pub(crate) login: Login,
    /// Whether the client is a bridge: it is not sent its own messages, and is sent the RETAIN flag as it was published.
    pub(crate) is_bridge: bool,
    pub(crate) input: BytesMut,
    /// The number of bytes still to come of a packet that is too large, and is discarded.
    pub(crate) skipping: usize,
    pub(crate) acks: Acks,
    /// When the topics of `$SYS` are due, and whether they answer a SUBSCRIBE.
    pub(crate) status_due: Option<(Instant, bool)>,
    /// Unsent responses. Unsent messages are queued in the session instead.
    pub(crate) output: Vec<u8>,
    pub(crate) version: Option<Protocol>,
    pub(crate) state: State,
    /// When the connection times out unless data arrives; in [`State::Refused`], when the refusal is sent.
    pub(crate) deadline: Option<Instant>,
    /// When bytes last came from the client.
    pub(crate) heard: Instant,
    /// Whether another server may have taken packets of this session of which this one knows nothing.
    pub(crate) is_unconfirmed: bool,
    /// Whether the client has closed the connection while its input was held. What it has sent is still to be read.
    pub(crate) is_hung_up: bool,
    /// The kinds of dropped messages that the log has named for this connection.
    pub(crate) logged_drops: BTreeSet<DropReason>,
    /// The longest silence that the client is allowed.
    pub(crate) keep_alive: Option<Duration>,
    /// The client's limit on unacknowledged messages. The next two fields are its limits on packet size and topic aliases.
    pub(crate) in_flight_max: usize,
    pub(crate) packet_bytes_max: usize,
    pub(crate) aliases_max: usize,
    pub(crate) aliases_in: BTreeMap<u16, Topic>,
    pub(crate) aliases_out: BTreeMap<Topic, u16>,
    /// Encoded SUBACK packets, held back until the subscriptions have reached their writers, and the answers that follow them.
    pub(crate) subacks: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    /// The server waits for CONNECT.
    New,
    /// CONNECT is accepted, and waits for the retained values of peers or for the session to come from another node.
    Waiting,
    /// The connection is bound to the session with this client id.
    Connected(Arc<str>),
    /// The password was wrong. The answer is delayed, which slows guessing.
    Refused,
    /// The connection closes once `output` is sent.
    Closing,
}

impl Connection {
    pub(crate) fn new(origin: Origin, now: Instant, deadline: Instant) -> Self {
        Self {
            origin,
            login: Login::default(),
            is_bridge: false,
            skipping: 0,
            acks: Acks::default(),
            status_due: None,
            input: BytesMut::new(),
            output: Vec::new(),
            version: None,
            state: State::New,
            deadline: Some(deadline),
            heard: now,
            is_unconfirmed: false,
            is_hung_up: false,
            logged_drops: BTreeSet::new(),
            keep_alive: None,
            in_flight_max: 0,
            packet_bytes_max: usize::MAX,
            aliases_max: 0,
            aliases_in: BTreeMap::new(),
            aliases_out: BTreeMap::new(),
            subacks: Vec::new(),
        }
    }

    pub(crate) fn is_v5(&self) -> bool {
        self.version == Some(Protocol::V500)
    }

    pub(crate) fn send(&mut self, packet: impl Into<Packet>) {
        codec::write(&packet.into(), self.version.unwrap_or(Protocol::V311), &mut self.output);
    }

    /// Sends a packet that must not overtake a SUBACK.
    pub(crate) fn send_in_turn(&mut self, packet: impl Into<Packet>) {
        let out = if self.subacks.is_empty() { &mut self.output } else { &mut self.subacks };
        codec::write(&packet.into(), self.version.unwrap_or(Protocol::V311), out);
    }

    /// Names the client for the log, with its address and user.
    pub(crate) fn describe(&self, client: &str) -> String {
        let short = |name: &str| name.chars().take(64).collect::<String>();
        let user = self.login.user.as_ref().map(|user| format!(", user {:?}", short(user))).unwrap_or_default();
        format!("client {:?} ({}{user})", short(client), self.origin.address)
    }
}

#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) client: Arc<str>,
    pub(crate) listener: Handle,
    pub(crate) connection: Option<ConnectionId>,
    /// Seconds for which the session outlives its connection; `u32::MAX` means forever.
    pub(crate) expiry_s: u32,
    /// When the client last connected or disconnected.
    pub(crate) since: Instant,
    /// How long the client had been away when the session came here, from another node or from before a restart.
    pub(crate) earlier_absence: Duration,
    /// Whether the session has come from another node, and its client has not connected here yet.
    pub(crate) has_moved: bool,
    pub(crate) user: User,
    /// Whether the session has passed to `user` from one with other rights to read.
    pub(crate) has_changed_user: bool,
    /// The present rights of `user`.
    pub(crate) rights: Rights,
    /// The topic of the client's record; `None` without failover.
    pub(crate) record: Option<Topic>,
    /// The timestamp with which the session has last *claimed* its client id in the record.
    pub(crate) claimed: u64,
    /// The timestamp of the last `birth` that came without a claim. The next holder claims above it, or the birth would seem to
    /// be a later write, which keeps the will back.
    pub(crate) unclaimed_birth: u64,
    pub(crate) visits: Visits,
    /// Distinguishes the session from other sessions of its client. It stays the same when the session moves.
    pub(crate) serial: u64,
    /// Whether the record says that the connection is open.
    pub(crate) is_open: bool,
    /// The last message of this connection on the topic of its will.
    pub(crate) birth: Option<Draft>,
    /// The will message, and its delay in seconds.
    pub(crate) will: Option<(Draft, u32)>,
    /// The subscriptions without wildcards. Those with wildcards are in `wild`.
    exact: BTreeMap<Filter, Subscription>,
    wild: BTreeMap<Filter, Subscription>,
    /// The shared subscriptions, by their whole names. Their handles are unused.
    pub(crate) shared: BTreeMap<Arc<str>, Subscription>,
    /// Packet ids of the client's QoS 2 messages that have been published and still await PUBREL.
    pub(crate) unreleased: BTreeSet<u16>,
    /// Messages to the client that are not acknowledged yet, oldest first; the last ones may be unsent.
    pub(crate) in_flight: VecDeque<Delivery>,
    pub(crate) last_packet_id: u16,
    /// Counts the client's packets, its deliveries and the ends of its connections, each of which outdates the session's replica.
    pub(crate) edits: u64,
    pub(crate) replicated: Option<Replicated>,
    /// Whether a subscription was added or changed since a SUBACK last had the replica written.
    pub(crate) has_new_subscription: bool,
    /// The mark at which that replica is on disk, and when the other servers were asked to confirm it.
    pub(crate) subscribed: Option<(u64, Instant)>,
    /// Whether the session goes on from a replica that is older than the client's last connection, until the client is back.
    pub(crate) is_outdated: bool,
    /// When the client came back to such a session, as an instant and the time before that instant. The client may already have
    /// got the messages that are older.
    pub(crate) duplicates_before: Option<(Instant, Duration)>,
}

/// What was last written of a session's replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replicated {
    pub(crate) at: Instant,
    /// The session's claim, its edits, whether the replica is partial, and the version of its queue.
    pub(crate) version: [u64; 4],
    /// The [closed epochs](banyan_topics::Positions::closed_epochs) of the replica's positions.
    pub(crate) epochs: u64,
    /// How much of the queue the replica has, in bytes.
    pub(crate) queue_bytes: usize,
    /// When the rate limit has paid off the whole replicas that were written so far.
    pub(crate) paid: Instant,
    /// The key of the last whole replica, and the number of increments that have followed it.
    pub(crate) base: u64,
    pub(crate) increments: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Subscription {
    pub(crate) handle: Handle,
    pub(crate) qos: u8,
    pub(crate) no_local: bool,
    pub(crate) retain_as_published: bool,
    pub(crate) id: Option<u32>,
}

/// A message on its way to a client.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// `None` after PUBREC: only PUBREL and PUBCOMP are left.
    pub(crate) message: Option<Arc<Message>>,
    pub(crate) packet_id: u16,
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    pub(crate) subscription_ids: Vec<u32>,
    /// The shared subscription through which the message came.
    pub(crate) group: Option<Arc<str>>,
    /// Whether the packet was sent on the current connection. `dup` is whether it was ever sent.
    pub(crate) sent: bool,
    pub(crate) dup: bool,
}

impl Session {
    pub(crate) const fn new(client: Arc<str>, listener: Handle, since: Instant) -> Self {
        Self {
            client,
            listener,
            connection: None,
            expiry_s: 0,
            since,
            earlier_absence: Duration::ZERO,
            has_moved: false,
            user: User::Unknown,
            has_changed_user: false,
            rights: Rights::All,
            record: None,
            claimed: 0,
            unclaimed_birth: 0,
            visits: Visits::new(),
            serial: 0,
            is_open: false,
            birth: None,
            shared: BTreeMap::new(),
            will: None,
            exact: BTreeMap::new(),
            wild: BTreeMap::new(),
            unreleased: BTreeSet::new(),
            in_flight: VecDeque::new(),
            last_packet_id: 0,
            edits: 0,
            replicated: None,
            has_new_subscription: false,
            subscribed: None,
            is_outdated: false,
            duplicates_before: None,
        }
    }

    /// The subscription map for `filter`: the one with wildcards or the one without.
    pub(crate) fn subscriptions(&mut self, filter: &str) -> &mut BTreeMap<Filter, Subscription> {
        if filter.contains(['+', '#']) { &mut self.wild } else { &mut self.exact }
    }

    pub(crate) fn subscription_count(&self) -> usize {
        self.exact.len() + self.wild.len() + self.shared.len()
    }

    pub(crate) fn all_subscriptions(&self) -> impl Iterator<Item = (&str, &Subscription)> {
        let own = self.exact.iter().chain(&self.wild).map(|(filter, options)| (filter.as_str(), options));
        own.chain(self.shared.iter().map(|(name, options)| (&**name, options)))
    }

    /// Whether the session has a subscription below `$SYS`.
    pub(crate) fn reads_status(&self) -> bool {
        let from = (Bound::Included("$SYS/"), Bound::Excluded("$SYS0"));
        [&self.exact, &self.wild].iter().any(|filters| filters.range::<str, _>(from).next().is_some())
    }

    pub(crate) fn matching<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = &'a Subscription> {
        let wild = self.wild.iter().filter(|(filter, _)| filter.matches(topic)).map(|(_, subscription)| subscription);
        self.exact.get(topic.as_str()).into_iter().chain(wild)
    }

    /// How long the client has been away.
    pub(crate) fn absence(&self, now: Instant) -> Duration {
        match self.connection {
            Some(_) => Duration::ZERO,
            None => self.earlier_absence + now.saturating_duration_since(self.since),
        }
    }

    /// Returns `[when the will message is due, when the session expires]`.
    pub(crate) fn deadlines(&self) -> [Option<Instant>; 2] {
        if self.connection.is_some() {
            return [None; 2];
        }
        let will = self.will.as_ref().and_then(|(_, delay_s)| {
            let delay = Duration::from_secs((*delay_s).into());
            let least = if self.has_moved { MOVED_WILL_DELAY } else { Duration::ZERO };
            self.since.checked_add(delay.saturating_sub(self.earlier_absence).max(least))
        });
        if self.expiry_s == u32::MAX {
            return [will, None];
        }
        [will, self.since.checked_add(Duration::from_secs(self.expiry_s.into()).saturating_sub(self.earlier_absence))]
    }
}
