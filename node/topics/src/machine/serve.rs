//! The serving side of streams that peers opened: their subscriptions, and the sending of the log and the retained values.
//!
//! A stream has one cursor into the log, so a message is sent once however many subscriptions match it. If a subscription
//! starts before the cursor, the cursor moves back. The other subscriptions then skip the messages that they already have.
//!
//! A [`Want`] is a subscription of the peer. An *orphan* is a retained value that this node serves because its writer cannot.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use banyan_gossip::PeerId;
use banyan_tree::Right;

use super::{Now, Presence, StreamId, Tags, Topics, offers::Replays, peers::PEERS_MAX, retained::PUSH_INTERVAL};
use crate::{
    Filter, Message, RECORDS, Topic,
    advert::Levels,
    log::{LogEntry, Step},
    message::Source,
    trie::Trie,
    values::Entry,
    wire::{Absence, Decoder, Frame, Malformed, Outbox, Sourceless, Start},
};

/// Maximum number of values scanned in one poll. The stream then yields to other tasks and is woken again.
const SCAN_STEPS_MAX: usize = 4096;

/// A stream that a peer has opened.
#[derive(Debug, Default)]
pub(super) struct Served {
    pub(super) stream: StreamId,
    pub(super) decoder: Decoder,
    pub(super) out: Outbox,
    refused: bool,
    pub(super) wants: BTreeMap<u64, Want>,
    trie: Trie,
    filters: usize,
    /// The start positions of `Follow` requests, by subscription id. They take effect at the next [`Frame::Go`].
    staged: BTreeMap<u64, Start>,
    /// The number of the next log message to examine. `reported_cursor` is its value as last reported to the peer.
    cursor: u64,
    reported_cursor: u64,
    pub(super) progress_due: bool,
    /// Messages before this number may have been evicted before they were sent.
    lost_before: u64,
    /// (Message number, subscription id), ascending. A subscription has caught up when the cursor reaches its message number.
    catching_up: VecDeque<(u64, u64)>,
    keep: Levels,
    scans: VecDeque<Scan>,
    /// The number of values scanned so far in this poll.
    scanned: usize,
    /// The sequence numbers of the retained-value changes that must still be sent.
    changes: std::ops::Range<u64>,
    /// (Change number, subscription id), ascending.
    /// A subscription has all its retained values once the scans and all changes before its change number are sent.
    listing: VecDeque<(u64, u64)>,
    pub(super) replays: Replays,
    withheld: bool,
    /// `Some(false)` once the end of the log has been sent, and `Some(true)` once the peer has confirmed it.
    ended: Option<bool>,
}

#[derive(Debug)]
pub(super) struct Want {
    pub(super) filters: Vec<Filter>,
    /// Whether all matching retained values have been sent, or are being sent.
    has_values: bool,
    /// The absent writers that are yet to be named, as they were before the retained values were sent.
    absences: Vec<Absence>,
    /// `Some((start, from))` if the subscription follows the log. It began at message `start`. If the stream's cursor
    /// moves back for another subscription, this one needs only the messages from `from` on.
    follows: Option<(u64, u64)>,
}

/// The next item that a stream sends.
enum Reply<'a> {
    Frame(Frame),
    /// A message of this node's log. Only the loopback stream needs it decoded.
    Logged(LogEntry<'a>),
}

/// A pass over the retained values.
#[derive(Debug)]
struct Scan {
    of: Scope,
    after: Option<Topic>,
}

#[derive(Debug)]
enum Scope {
    Filter(u64, Filter),
    /// The topics whose first level is in `new` but not in `old`: either the [closing records](Message::is_closing_record) of
    /// MQTT clients, which must come last, or all others.
    Levels {
        new: Levels,
        old: Levels,
        is_closing: bool,
    },
}

impl Served {
    pub(super) fn has_subscriptions(&self) -> bool {
        !self.wants.is_empty()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.refused || self.ended == Some(true)
    }

    /// Whether some subscription follows the log, matches `topic` and satisfies `predicate(start, from)`; see
    /// `Want::follows`.
    fn follows(&self, topic: &str, predicate: impl Fn(u64, u64) -> bool) -> bool {
        let follows = |id| self.wants.get(&id).and_then(|want| want.follows);
        self.trie.any(topic, &mut |id| follows(id).is_some_and(|(start, from)| predicate(start, from)))
    }

    /// Returns the frame that tells the peer that access rules have withheld a message; only once per stream.
    fn withhold(&mut self, source: Source) -> Option<Frame> {
        (!std::mem::replace(&mut self.withheld, true)).then_some(Frame::Withheld { source })
    }

    fn unwant(&mut self, id: u64) {
        let Some(want) = self.wants.remove(&id) else { return };
        want.filters.iter().for_each(|filter| self.trie.remove(filter, id));
        self.filters -= want.filters.len();
        self.staged.remove(&id);
        self.catching_up.retain(|(_, of)| *of != id);
        self.listing.retain(|(_, of)| *of != id);
        self.scans.retain(|scan| !matches!(scan.of, Scope::Filter(of, _) if of == id));
        self.replays.forget(id);
    }
}

impl Topics {
    /// Accepts a stream that `peer` has opened, replacing any earlier one. `tags` are the peer's tags.
    pub fn accept(&mut self, now: Now, peer: PeerId, tags: Option<&Tags>) -> StreamId {
        self.advance(now);
        if let Some(old) = self.served.get(&peer).map(|served| served.stream) {
            self.close(old);
        }
        if let Some(tags) = tags.filter(|_| !self.peers.contains_key(&peer) && self.peers.len() < PEERS_MAX) {
            let known = self.peers.entry(peer).or_default();
            (known.tags, known.presence) = (tags.clone(), Some(Presence::Live));
        }
        self.serve(peer)
    }

    pub(super) fn serve(&mut self, peer: PeerId) -> StreamId {
        let stream = StreamId { peer, serving: true, handle: self.handle() };
        // The count includes the loopback stream.
        let refused = self.served.values().filter(|served| !served.refused).count() > self.config.peers;
        self.stats.refused_streams += u64::from(refused);
        let mut out = Outbox::default();
        out.push(if refused { Frame::Refused {} } else { Frame::Clock { epoch: self.me.epoch, clock: self.now } });
        let changes = self.values.changes..self.values.changes;
        let served = Served {
            stream,
            out,
            refused,
            cursor: self.head,
            reported_cursor: self.head,
            changes,
            ..Served::default()
        };
        self.served.insert(peer, served);
        self.woken.insert(stream.handle);
        stream
    }

    pub(super) fn on_request(&mut self, peer: PeerId, frame: Frame) -> Result<(), Malformed> {
        let Some(served) = self.served.get_mut(&peer).filter(|served| !served.refused) else { return Ok(()) };
        if served.out.is_overfull() {
            return Err(Malformed);
        }
        self.woken.insert(served.stream.handle);
        match frame {
            Frame::Ping {} => served.out.push(Frame::Clock { epoch: self.me.epoch, clock: self.now }),
            Frame::Want { id, filters, values, absences } => {
                let absences = if absences {
                    self.absences(&filters).into_iter().chain(self.damage_report(&filters)).collect()
                } else {
                    Vec::new()
                };
                return self.on_want(peer, id, Want { filters, has_values: false, absences, follows: None }, values);
            }
            Frame::Unwant { id } => served.unwant(id),
            Frame::Follow { id, start } if served.wants.get(&id).is_some_and(|want| want.follows.is_none()) => {
                served.staged.insert(id, start);
            }
            Frame::Go {} => self.on_go(peer),
            Frame::Keep { levels } if served.keep.with(levels) != served.keep => {
                let scope = |is_closing| Scope::Levels { new: levels, old: served.keep, is_closing };
                served.scans.extend([false, true].map(scope).map(|of| Scan { of, after: None }));
                served.keep = served.keep.with(levels);
            }
            Frame::Replay { id, source, start } => return self.on_replay(peer, id, source, start),
            Frame::Ack { number } => {
                if let Some((handle, nodes)) =
                    self.receipts.get_mut(&number).filter(|(_, nodes)| !nodes.contains(&peer))
                {
                    nodes.push(peer);
                    self.woken.insert(*handle);
                }
            }
            Frame::EndSeen {} => served.ended = served.ended.map(|_| true),
            Frame::Ask { id, name, payload, timeout } => self.on_ask(peer, id, name, payload, timeout),
            _ => {}
        }
        Ok(())
    }

    /// Registers a subscription. A known `id` may be sent again to request the retained values.
    fn on_want(&mut self, peer: PeerId, id: u64, want: Want, values: bool) -> Result<(), Malformed> {
        let Some(served) = self.served.get_mut(&peer) else { return Ok(()) };
        if !served.wants.contains_key(&id) {
            served.filters += want.filters.len();
            // A broker has two filters of its own beyond its limit.
            if served.filters > self.config.filters + 2 {
                return Err(Malformed);
            }
            want.filters.iter().for_each(|filter| served.trie.insert(filter, id));
            served.wants.insert(id, want);
            served.listing.push_back((self.values.changes, id));
            served.replays.want(id);
        }
        served.changes.end = self.values.changes;
        if !values || served.wants[&id].has_values || peer == self.me.writer {
            return Ok(());
        }
        for filter in &served.wants[&id].filters {
            // Skip the scan if a subscription with a broader filter already has these values, and no scan is still running.
            let is_listed = |other: &u64| served.wants.get(other).is_some_and(|want| want.has_values);
            if !served.scans.is_empty() || !served.trie.covering(filter.as_str()).iter().any(is_listed) {
                served.scans.push_back(Scan { of: Scope::Filter(id, filter.clone()), after: None });
            }
        }
        served.wants.entry(id).and_modify(|want| want.has_values = true);
        Ok(())
    }

    fn on_go(&mut self, peer: PeerId) {
        let Some(served) = self.served.get_mut(&peer) else { return };
        let staged = std::mem::take(&mut served.staged).into_iter();
        let starts: Vec<_> = staged
            .filter_map(|(id, start)| {
                Some((id, self.log.resolve(start, self.head, Some(&served.wants.get(&id)?.filters))))
            })
            .collect();
        let was = served.cursor;
        served.ended = None;
        served.cursor = starts.iter().map(|(_, (from, _))| *from).fold(was, u64::min);
        served.reported_cursor = served.cursor;
        served.out.push(Frame::Seek { was, to: served.cursor });
        if served.cursor < was {
            for (_, from) in served.wants.values_mut().filter_map(|want| want.follows.as_mut()) {
                *from = was.max(*from);
            }
        }
        for (id, (from, unsure)) in starts {
            served.wants.entry(id).and_modify(|want| want.follows = Some((from, from)));
            served.out.push(Frame::Started { id, from, unsure });
            served.catching_up.push_back((self.head, id));
        }
    }

    /// Wakes the caught-up streams that subscribe to the new `message`.
    /// The other caught-up streams advance their cursors past it.
    /// Returns whether the loopback stream has yet to pass it.
    pub(super) fn wake_readers(&mut self, message: &Message) -> bool {
        let mut is_read_here = false;
        for served in self.served.values_mut() {
            if served.cursor == message.id.number {
                if served.follows(message.topic().as_str(), |_, _| true) {
                    self.woken.insert(served.stream.handle);
                } else {
                    served.cursor += 1;
                }
            }
            is_read_here |= served.cursor <= message.id.number && served.stream.peer == self.me.writer;
        }
        is_read_here
    }

    /// Sends the changed retained values on every stream now, without waiting for the usual interval.
    pub fn push_values(&mut self) {
        self.due.next_push = self.now + PUSH_INTERVAL;
        for served in self.served.values_mut().filter(|served| served.changes.start < self.values.changes) {
            served.changes.end = self.values.changes;
            self.woken.insert(served.stream.handle);
        }
    }

    /// Appends frames for `peer` to `out`, until `out` has `enough` bytes or nothing is left to send.
    pub(super) fn put_replies(&mut self, peer: PeerId, out: &mut Vec<u8>, enough: usize) {
        self.with_served(peer, |topics, served| {
            while out.len() < enough {
                match topics.next_reply(served) {
                    Some(Reply::Frame(frame)) => frame.encode(out, topics.now),
                    Some(Reply::Logged(message)) => message.put_frame(out, topics.now),
                    None => break,
                }
            }
        });
    }

    /// The next frame of the loopback stream.
    pub(super) fn next_own_reply(&mut self) -> Option<Frame> {
        self.with_served(self.me.writer, |topics, served| match topics.next_reply(served)? {
            Reply::Frame(frame) => Some(frame),
            Reply::Logged(message) => Some(Frame::Message { message: Sourceless(message.decode(topics.me)) }),
        })?
    }

    fn with_served<T>(&mut self, peer: PeerId, call: impl FnOnce(&Self, &mut Served) -> T) -> Option<T> {
        let mut all = std::mem::take(&mut self.served);
        let result = all.get_mut(&peer).map(|served| {
            let result = call(self, served);
            if std::mem::take(&mut served.scanned) >= SCAN_STEPS_MAX {
                self.woken.insert(served.stream.handle);
            }
            result
        });
        self.served = all;
        result
    }

    fn next_reply(&self, served: &mut Served) -> Option<Reply<'_>> {
        let frame = (served.out.pop())
            .or_else(|| self.next_offer(served))
            .or_else(|| self.next_value(served))
            .or_else(|| self.next_copy(served));
        frame.map(Reply::Frame).or_else(|| self.next_of_log(served))
    }

    fn next_value(&self, served: &mut Served) -> Option<Frame> {
        let peer = served.stream.peer;
        let is_served = |entry: &Entry| {
            (entry.orphan || entry.message.id.writer == self.me.writer)
                && self.allows(Right::Subscribe, entry.message.topic(), &peer)
        };
        while let Some(scan) = served.scans.front_mut() {
            let (prefix, wants): (&str, &dyn Fn(&Message) -> bool) = match &scan.of {
                Scope::Filter(_, filter) => (filter.prefix(), &|value| filter.matches(value.topic())),
                Scope::Levels { new, old, is_closing } => (if *is_closing { RECORDS } else { "" }, &|value| {
                    let level = Levels::of(value.topic());
                    new.overlaps(level) && !old.overlaps(level) && value.is_closing_record() == *is_closing
                }),
            };
            for entry in self.values.below(prefix, scan.after.as_ref()) {
                let is_found = wants(&entry.message) && is_served(entry);
                served.scanned += 1;
                if is_found || served.scanned >= SCAN_STEPS_MAX {
                    scan.after = Some(entry.message.topic().clone());
                    return is_found.then(|| Frame::Value { message: Arc::clone(&entry.message) });
                }
            }
            served.scans.pop_front();
        }
        while !served.changes.is_empty() {
            let entry =
                self.values.changed_from(served.changes.start).filter(|entry| entry.change < served.changes.end);
            let Some(entry) = entry.filter(|_| peer != self.me.writer) else {
                served.changes.start = served.changes.end;
                break;
            };
            let (topic, id) = (entry.message.topic(), entry.message.id);
            let is_in_log = id.source() == self.me && served.follows(topic.as_str(), |start, _| start <= id.number);
            if is_in_log && id.number >= served.cursor {
                // The log will deliver this value unless the message is evicted first.
                // Wait until the cursor has passed the message.
                served.changes.start = entry.change;
                break;
            }
            served.changes.start = entry.change + 1;
            let is_wanted = served.keep.overlaps(Levels::of(topic)) || !served.trie.covering(topic.as_str()).is_empty();
            if is_wanted && is_served(entry) && !(is_in_log && id.number >= served.lost_before) {
                return Some(Frame::Value { message: Arc::clone(&entry.message) });
            }
        }
        let (_, id) = served.listing.front().copied().filter(|(change, _)| *change <= served.changes.start)?;
        if let Some(absence) = served.wants.get_mut(&id).and_then(|want| want.absences.pop()) {
            return Some(Frame::Absent { id, absence });
        }
        served.listing.pop_front();
        Some(Frame::Listed { id })
    }

    fn next_of_log(&self, served: &mut Served) -> Option<Reply<'_>> {
        let before = served.cursor;
        loop {
            if let Some((_, id)) = served.catching_up.front().copied().filter(|(at, _)| *at <= served.cursor) {
                served.catching_up.pop_front();
                return Some(Reply::Frame(Frame::CaughtUp { id }));
            }
            let Some(step) = (served.cursor < self.head).then(|| self.log.step(served.cursor)).flatten() else { break };
            let (end, topic, reply) = match step {
                Step::Message(message) => (message.number() + 1, Some(message.topic()), Reply::Logged(message)),
                Step::Lost { first, end, topic, is_lossy } => {
                    (end, Some(topic), Reply::Frame(Frame::Lost { first, end, topic: Topic::known(topic), is_lossy }))
                }
                Step::Forgotten { end, lossy } => (end, None, Reply::Frame(Frame::Forgotten { end, lossy })),
            };
            served.cursor = end;
            if matches!(reply, Reply::Frame(_)) {
                served.lost_before = served.lost_before.max(end);
            }
            if topic.is_some_and(|topic| !served.follows(topic, |_, from| from < end)) {
                continue;
            }
            if topic.is_none_or(|topic| self.allows_name(Right::Subscribe, topic, &served.stream.peer)) {
                served.reported_cursor = end;
                return Some(reply);
            }
            if let Some(frame) = served.withhold(self.me) {
                return Some(Reply::Frame(frame));
            }
        }
        // The cursor has advanced, so changed values that waited for it may be due now.
        let value = (served.cursor > before).then(|| self.next_value(served)).flatten();
        value.or_else(|| self.next_position(served)).map(Reply::Frame)
    }

    /// The frame that tells a reader who has the whole log where that ends, if it is due.
    fn next_position(&self, served: &mut Served) -> Option<Frame> {
        if self.may_end() && served.ended.is_none() && !served.refused {
            (served.ended, served.reported_cursor) = (Some(false), self.head);
            let is_withheld = |entry: &Entry| {
                entry.message.id.writer == self.me.writer
                    && !self.allows(Right::Subscribe, entry.message.topic(), &served.stream.peer)
            };
            let withholds =
                self.has_lost_values() || (!self.rules.is_empty() && self.values.below("", None).any(is_withheld));
            return Some(Frame::End { end: self.head, withholds, is_kept: served.keep != Levels::NONE });
        }
        let is_news = std::mem::take(&mut served.progress_due) && served.has_subscriptions();
        (is_news && std::mem::replace(&mut served.reported_cursor, served.cursor) < served.cursor)
            .then_some(Frame::Progress { end: served.cursor })
    }
}
