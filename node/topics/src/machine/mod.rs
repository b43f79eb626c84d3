//! The state machine of one node.
//!
//! A node has two roles on separate streams. As a *client* it opens a stream to a peer, subscribes and asks (`peers.rs`,
//! `follow.rs`, `receive.rs`); as a *server* it sends its log, retained values, copies and answers (`serve.rs`, `offers.rs`). It
//! is also its own client, over a loopback stream without encoding, so that local and remote messages take the same path.
//!
//! A *listener* is a local subscriber, a *question* is a request, and an *epoch* is one run of a node's process. A node gossips
//! an [advert](crate::advert) of its topics in its *row*, its entry in the peer table. What only MQTT servers need is in
//! [`mqtt`].

mod absences;
mod damage;
mod follow;
mod forgotten;
mod io;
mod listeners;
mod mqtt;
mod offers;
mod past_logs;
mod peers;
mod questions;
mod receive;
mod retained;
mod serve;
mod timers;
mod writers;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_tree::{Right, Rules};

pub use self::{
    io::{Handle, Now, Output, PeerRow, Presence, Stats, StreamId, Tags},
    listeners::Subscription,
    mqtt::{Packer, Positions, SharedMessages, Unpacker},
    questions::{Answer, Outcome, Question},
};
use self::{
    listeners::Interest,
    mqtt::{Mqtt, Wal},
    offers::Copies,
    peers::{Client, Peer},
    questions::Questions,
    serve::Served,
    writers::Writers,
};
use crate::{
    Config, Draft, LARGE_PAYLOAD_BYTES_MAX, MILLISECOND, Message, MessageId, Micros, PROPERTIES_BYTES_MAX, SECOND,
    STAMP_STEP, TIME_MAX, Topic, TopicError, Will,
    advert::{Advert, Levels},
    inbox::Inbox,
    log::Log,
    message::Source,
    micros,
    trie::Trie,
    values::Values,
    wire::{FRAME_BYTES_MAX, Frame, LARGE_FRAME_BYTES_MAX, Malformed},
};

/// Interval of the timer while work is pending.
const TICK: Micros = 100 * MILLISECOND;
/// Time for readers to see a new first topic level in this node's row and subscribe. A leaving writer waits this long.
const ADVERT_PROPAGATION: Micros = SECOND;

/// Topics and questions of one node.
///
/// To drive it: call a method that takes `&mut self`, then take outputs from [`Topics::poll_output`] until there are
/// none. Call [`Topics::handle_timeout`] at [`Topics::poll_timeout`]. The driver pulls the bytes of a stream: after
/// [`Output::Wake`] with the stream's handle, call [`Topics::poll_bytes`] whenever the stream has room, until it yields
/// nothing. So a slow peer needs only a cursor into the log, not a queue.
#[derive(Debug)]
pub struct Topics {
    config: Config,
    /// This node, and its epoch.
    me: Source,
    rules: Arc<Rules>,
    started: Instant,
    /// The instant of the last call, and the time since `started`.
    at: Instant,
    now: Micros,
    unix_us: u64,
    /// The time of day that the last message was given.
    last_stamp: u64,
    next_handle: Handle,
    outputs: VecDeque<Output>,
    woken: BTreeSet<Handle>,
    stats: Stats,

    log: Log,
    /// The number of the next message written on this node.
    head: u64,
    /// By message number: (the handle that waits for acknowledgements, the nodes that have acknowledged the message).
    receipts: BTreeMap<u64, (Handle, Vec<PeerId>)>,
    values: Values,
    wal: Wal,
    copies: Copies,
    advert: Advert,
    /// When a first level was last added to `advert.writes`.
    advert_grew: Micros,
    leaving: bool,
    /// When this node's last stall has ended.
    stalled: Micros,

    /// The known nodes. This node itself has an entry here, and in `clients` and `served`.
    peers: BTreeMap<PeerId, Peer>,
    clients: BTreeMap<PeerId, Client>,
    served: BTreeMap<PeerId, Served>,
    /// The presence of all other nodes with a row, also of those that are not in `peers`.
    rows: BTreeMap<PeerId, Presence>,
    /// The number of live rows of other nodes, and when there first was one.
    live_rows: usize,
    first_met: Option<Micros>,
    /// If this node has had peers, or was told of some: those whose ids it knows, and whose rows have not come.
    expected_peers: Option<Vec<PeerId>>,
    /// Whether the only bootstrap address leads to this node itself.
    is_own_bootstrap: bool,
    writers: Writers,

    inbox: Inbox,
    interests: BTreeMap<u64, Interest>,
    trie: Trie,
    /// The first topic levels that the listeners' filters may match. `filters` is the number of those filters.
    wanted: Levels,
    filters: usize,
    /// Ended subscriptions as (end time, id), oldest first.
    /// They are kept because they record which copies and values this node has.
    retired: VecDeque<(Micros, u64)>,
    retired_trie: Trie,
    retired_filters: usize,
    questions: Questions,
    mqtt: Mqtt,
    due: Due,
}

/// Work that is pending.
#[derive(Debug, Default)]
struct Due {
    /// Subscriptions to process now. Those in `timed` are processed at the next tick.
    interests: BTreeSet<u64>,
    timed: BTreeSet<u64>,
    /// Listeners with pending retained values.
    pending: BTreeSet<Handle>,
    streams: bool,
    /// Whether a writer may have been lost or may have returned.
    losses: bool,
    /// Whether the set of orphaned values (those whose writers no longer serve them) may have changed.
    orphans: bool,
    tick: Option<Micros>,
    push_values: Option<Micros>,
    /// The earliest time for the next `push_values`.
    next_push: Micros,
    sweep: Option<Micros>,
    sweeps: u64,
}

impl Topics {
    /// Creates the state machine. `epoch` must exceed that of every earlier start; `stored` holds the retained values from disk.
    #[must_use]
    pub fn new(me: PeerId, epoch: u64, config: Config, stored: Vec<Arc<Message>>, now: Now) -> Self {
        let mut topics = Self {
            config,
            me: Source { writer: me, epoch },
            rules: Arc::default(),
            started: now.at,
            at: now.at,
            now: 0,
            unix_us: now.unix_us,
            last_stamp: 0,
            // Start from the epoch, so that ids differ after a restart: programs may still hold old question ids.
            // Stay below 2^53, up to which JSON numbers are exact.
            next_handle: epoch.wrapping_mul(1024) % (1 << 52),
            outputs: VecDeque::new(),
            woken: BTreeSet::new(),
            stats: Stats::default(),
            log: Log::default(),
            head: 0,
            receipts: BTreeMap::new(),
            values: Values::default(),
            wal: Wal::default(),
            copies: Copies::default(),
            advert: Advert { epoch, ..Advert::default() },
            advert_grew: -TIME_MAX,
            leaving: false,
            stalled: -TIME_MAX,
            rows: BTreeMap::new(),
            live_rows: 0,
            first_met: None,
            expected_peers: None,
            is_own_bootstrap: false,
            writers: Writers::default(),
            peers: BTreeMap::new(),
            clients: BTreeMap::new(),
            served: BTreeMap::new(),
            inbox: Inbox::default(),
            interests: BTreeMap::new(),
            trie: Trie::default(),
            wanted: Levels::NONE,
            filters: 0,
            retired: VecDeque::new(),
            retired_trie: Trie::default(),
            retired_filters: 0,
            questions: Questions::default(),
            mqtt: Mqtt::default(),
            due: Due::default(),
        };
        topics.open_loopback();
        topics.restore(stored);
        topics.settle();
        topics
    }

    /// This node, and its epoch.
    #[must_use]
    pub const fn me(&self) -> (PeerId, u64) {
        (self.me.writer, self.me.epoch)
    }

    /// Applies these rules to every message, value and question from now on.
    pub fn set_rules(&mut self, rules: Arc<Rules>) {
        self.rules = rules;
    }

    /// Writes a message, without waiting for any reader.
    /// If the draft asks for acknowledgements, [`Topics::receipts`] lists them.
    ///
    /// # Errors
    /// [`TopicError`]: nothing was written.
    pub fn put(&mut self, now: Now, draft: Draft) -> Result<MessageId, TopicError> {
        let replaced = draft.retain.then(|| self.values.get(&draft.topic)).flatten();
        // Messages of one instant get ascending stamps, by which MQTT servers divide them. A clock that is set back is obeyed.
        let is_near = self.last_stamp.saturating_sub(now.unix_us) < SECOND.unsigned_abs() / 10;
        self.last_stamp = if is_near { now.unix_us.max(self.last_stamp + 1) } else { now.unix_us };
        let stamp = self.last_stamp.max(replaced.map_or(0, |entry| entry.message.stamp.saturating_add(2 * STAMP_STEP)));
        self.put_at(now, draft, stamp)
    }

    /// Like [`Topics::put`], but with `stamp` for the time of day. A retained value loses to one with a later stamp.
    ///
    /// # Errors
    /// [`TopicError`]: nothing was written.
    pub fn put_at(&mut self, now: Now, draft: Draft, stamp: u64) -> Result<MessageId, TopicError> {
        self.write(now, draft, stamp, None)
    }

    fn write(&mut self, now: Now, draft: Draft, stamp: u64, will: Option<Box<Will>>) -> Result<MessageId, TopicError> {
        self.advance(now);
        self.check(Right::Publish, "write", &draft.topic)?;
        if draft.payload.len() > LARGE_PAYLOAD_BYTES_MAX || draft.properties.len() > PROPERTIES_BYTES_MAX {
            return Err(TopicError::TooLarge);
        }
        if draft.receipt && self.receipts.len() >= self.config.questions {
            return Err(TopicError::Full("writers that wait for receipts"));
        }
        let id = MessageId { writer: self.me.writer, epoch: self.me.epoch, number: self.head };
        let message = Message { id, draft, stamp, written: self.now, lag: 0, will };
        if message.is_retained() {
            self.store_own(&Arc::new(message.clone()))?;
        }
        if message.draft.receipt {
            let handle = self.handle();
            self.receipts.insert(id.number, (handle, Vec::new()));
        }
        self.head += 1;
        self.log.insert(&message);
        self.append_to_wal(&message);
        self.note_written(&message);
        if !message.topic().is_record() {
            self.stats.written += 1;
            self.stats.written_bytes += message.payload().len() as u64;
        }
        if self.advert.writes != self.log.levels {
            self.advertise(Advert { writes: self.log.levels, ..self.advert });
        }
        let is_read_here = self.wake_readers(&message);
        // Most messages of a flood only pass through, and leave nothing to settle.
        if is_read_here || message.is_retained() || self.due.streams || self.due.sweep.is_none() {
            self.settle();
        }
        self.note_unread(now, &message);
        self.trim_log();
        Ok(id)
    }

    /// For this node's message `number`: (the handle that each acknowledgement wakes, the other nodes that have
    /// acknowledged).
    #[must_use]
    pub fn receipts(&self, number: u64) -> Option<(Handle, &[PeerId])> {
        self.receipts.get(&number).map(|(handle, nodes)| (*handle, &nodes[..]))
    }

    /// Stops collecting acknowledgements of this node's message `number`.
    pub fn forget_receipts(&mut self, number: u64) {
        self.receipts.remove(&number);
    }

    /// Handles bytes received on a stream. A protocol violation closes the stream.
    pub fn handle_bytes(&mut self, now: Now, stream: StreamId, bytes: &[u8]) {
        self.advance(now);
        if self.read_frames(stream, bytes).is_err() {
            self.stats.broken_streams += 1;
            self.close(stream);
        }
        self.settle();
    }

    fn read_frames(&mut self, stream: StreamId, mut bytes: &[u8]) -> Result<(), Malformed> {
        let bytes_max = if stream.serving { FRAME_BYTES_MAX } else { LARGE_FRAME_BYTES_MAX };
        loop {
            // Any frame may close the stream.
            let decoder = if stream.serving {
                self.served
                    .get_mut(&stream.peer)
                    .filter(|served| served.stream == stream)
                    .map(|served| &mut served.decoder)
            } else {
                self.clients
                    .get_mut(&stream.peer)
                    .filter(|client| client.stream == stream)
                    .map(|client| client.hear(self.now))
            };
            let Some(decoder) = decoder else { break };
            decoder.push(std::mem::take(&mut bytes));
            let Some(frame) = decoder.next(bytes_max, self.now)? else { break };
            if stream.serving { self.on_request(stream.peer, frame)? } else { self.on_reply(stream.peer, frame)? }
        }
        Ok(())
    }

    /// Appends whole frames for a stream to `out`, until `out` has `enough` bytes or nothing is left to send.
    pub fn poll_bytes(&mut self, now: Now, stream: StreamId, out: &mut Vec<u8>, enough: usize) {
        self.advance(now);
        let before = out.len();
        if !self.is_open(stream) {
            return;
        }
        if stream.serving {
            self.put_replies(stream.peer, out, enough);
        }
        while !stream.serving && out.len() < enough {
            let Some(frame) = self.next_request(stream.peer) else { break };
            frame.encode(out, self.now);
        }
        self.stats.sent_bytes += (out.len() - before) as u64;
    }

    fn next_request(&mut self, peer: PeerId) -> Option<Frame> {
        self.clients.get_mut(&peer)?.out.pop()
    }

    /// Handles a stream that has ended or could not be opened.
    pub fn handle_closed(&mut self, now: Now, stream: StreamId) {
        self.advance(now);
        self.close(stream);
        self.settle();
    }

    fn is_open(&self, stream: StreamId) -> bool {
        let open = if stream.serving {
            self.served.get(&stream.peer).map(|served| served.stream)
        } else {
            self.clients.get(&stream.peer).map(|client| client.stream)
        };
        open == Some(stream)
    }

    fn close(&mut self, stream: StreamId) {
        if !self.is_open(stream) {
            return;
        }
        self.outputs.push_back(Output::Close(stream));
        if stream.serving {
            self.served.remove(&stream.peer);
            self.on_peer_unserved(stream.peer);
            self.drop_questions_of(stream.peer);
        } else {
            self.on_client_closed(stream.peer);
        }
    }

    /// Stops accepting messages, and tells the readers where the log ends.
    pub fn leave(&mut self, now: Now) {
        self.advance(now);
        self.leaving = true;
        self.note_leaving();
        self.schedule_tick();
        self.push_values();
        self.woken.extend(self.served.values().map(|served| served.stream.handle));
    }

    /// After [`Topics::leave`]: whether every connected reader has confirmed the end of the log.
    #[must_use]
    pub fn is_handed_over(&self) -> bool {
        let others = || self.served.values().filter(|served| served.stream.peer != self.me.writer);
        self.advert.writes.with(self.advert.keeps) == Levels::NONE
            || (self.may_end() && others().all(Served::has_ended))
    }

    const fn may_end(&self) -> bool {
        self.leaving && self.now >= self.advert_grew + ADVERT_PROPAGATION
    }

    /// The next action for the driver.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front().or_else(|| self.woken.pop_first().map(Output::Wake))
    }

    /// When [`Topics::handle_timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let timers = [self.due.tick, self.due.push_values, self.due.sweep, self.questions.deadline()];
        let at = timers.into_iter().flatten().min()?;
        Some(self.started + Duration::from_micros(at.unsigned_abs()))
    }

    /// The counters and current usage.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let followed = self.served.values().filter(|served| served.has_subscriptions());
        let read = self.clients.values().filter(|client| !client.wants.is_empty());
        let me = self.me.writer;
        let own = usize::from(self.mqtt.is_broker());
        Stats {
            gaps: self.inbox.gaps,
            missed: self.inbox.missed,
            listeners: self.inbox.queues.len() - own,
            filters: self.filters.saturating_sub(own),
            queued_bytes: self.inbox.bytes,
            readers: followed.filter(|served| served.stream.peer != me).count(),
            writers: read.filter(|client| client.stream.peer != me).count(),
            log_messages: self.log.len(),
            log_bytes: self.log.bytes,
            copies_bytes: self.copies.bytes,
            stored_values: self.values.durable.count,
            cached_values: self.values.cached.count,
            responders: self.questions.responders.values().filter(|responder| !responder.name.is_record()).count(),
            ..self.stats
        }
    }

    fn advance(&mut self, now: Now) {
        // All messages of one read come with the same instant.
        if std::mem::replace(&mut self.at, now.at) != now.at {
            self.now = self.now.max(micros(now.at.saturating_duration_since(self.started)));
        }
        self.unix_us = now.unix_us;
    }

    const fn handle(&mut self) -> Handle {
        self.next_handle += 1;
        self.next_handle
    }

    fn schedule_tick(&mut self) {
        self.due.tick.get_or_insert(self.now + TICK);
    }

    fn allows(&self, right: Right, topic: &Topic, peer: &PeerId) -> bool {
        self.allows_name(right, topic.as_str(), peer)
    }

    fn allows_name(&self, right: Right, topic: &str, peer: &PeerId) -> bool {
        self.rules.is_empty() || self.rules.allow_name(right, topic, peer, self.tags_of(peer))
    }

    fn tags_of(&self, peer: &PeerId) -> Option<&Tags> {
        self.peers.get(peer).map(|known| &known.tags)
    }

    /// Checks that this node is not leaving, and that the access rules give it `right` to `topic`.
    fn check(&self, right: Right, action: &'static str, topic: &Topic) -> Result<(), TopicError> {
        if self.leaving {
            return Err(TopicError::Shutdown);
        }
        let forbidden = || TopicError::Forbidden { action, name: topic.to_string() };
        self.allows(right, topic, &self.me.writer).then_some(()).ok_or_else(forbidden)
    }

    fn advertise(&mut self, advert: Advert) {
        if advert == self.advert {
            return;
        }
        if advert.writes != self.advert.writes {
            self.advert_grew = self.now;
        }
        self.writers.is_unsaved |= advert.keeps != self.advert.keeps;
        self.advert = advert;
        self.peers.entry(self.me.writer).or_default().advert = advert;
        self.outputs.retain(|output| !matches!(output, Output::Advert(_)));
        self.outputs.push_back(Output::Advert(advert.encode()));
        self.due.streams = true;
        self.review_interests();
    }

    fn review_interests(&mut self) {
        self.due.interests.extend(self.interests.keys());
    }

    /// Does the pending work and delivers the frames of the loopback stream, until no work is left.
    fn settle(&mut self) {
        let me = self.me.writer;
        loop {
            if std::mem::take(&mut self.due.losses) {
                self.review_losses();
            }
            if std::mem::take(&mut self.due.streams) {
                self.review_streams();
            }
            while let Some(id) = self.due.interests.pop_first() {
                self.advance_subscription(id);
            }
            self.send_go();
            // Both ends are this node, so there are no protocol errors to handle.
            while let Some(frame) = self.next_request(me) {
                let _ = self.on_request(me, frame);
            }
            while let Some(frame) = self.next_own_reply() {
                let _ = self.on_reply(me, frame);
            }
            let is_quiet = self.clients.get(&me).is_none_or(|own| own.out.is_empty());
            if is_quiet && !self.due.losses && !self.due.streams && self.due.interests.is_empty() {
                break;
            }
        }
        self.inbox.trim(self.config.queue_bytes);
        let has_data = self.head > 0 || self.values.changes > 0 || self.advert.misses != Levels::NONE;
        if has_data || self.clients.len() > 1 || !self.interests.is_empty() {
            self.due.sweep.get_or_insert(self.now + micros(self.config.log_age) / timers::SWEEPS_PER_LOG_AGE);
        }
    }
}
