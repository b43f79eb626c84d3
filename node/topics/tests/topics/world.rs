//! Nodes, streams with delay and flow control, a model of the peer table, disks, and faults.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_topics::{
    Config, Draft, Handle, Item, MessageId, Now, Output, PeerRow, Presence, StreamId, Subscription, Tags, Topic,
    TopicError, Topics,
    journal::{self, Loaded},
};

/// Virtual microseconds.
pub(crate) type Time = u64;
pub(crate) const MS: Time = 1000;
pub(crate) const S: Time = 1000 * MS;
/// Bytes that a stream takes at once, and has in flight in each direction.
const WINDOW: usize = 16 * 1024;

pub(crate) struct World {
    pub(crate) rng: fastrand::Rng,
    pub(crate) now: Time,
    /// The tags of every node.
    pub(crate) tags: Tags,
    pub(crate) nodes: Vec<Node>,
    pub(crate) listeners: Vec<Listener>,
    /// Every message that was written, in order.
    pub(crate) written: Vec<Written>,
    /// The longest time in transit.
    pub(crate) delay: Time,
    /// The share of deliveries in which one byte is changed.
    pub(crate) noise: f64,
    base: Instant,
    config: Config,
    events: BTreeMap<(Time, u64), Event>,
    serial: u64,
    pipes: BTreeMap<End, Pipe>,
}

pub(crate) struct Node {
    pub(crate) topics: Option<Topics>,
    pub(crate) epoch: u64,
    /// Nodes reach each other if this is the same.
    pub(crate) island: usize,
    /// Bytes a second, and the bytes sent so far.
    pub(crate) uplink: u64,
    pub(crate) sent: u64,
    pub(crate) disk: Vec<u8>,
    /// The notes on writers that it had when it went, and when that was.
    pub(crate) writers: (Vec<u8>, Time),
    pub(crate) adverts: usize,
    busy_until: Time,
    head: u64,
    pub(crate) advert: Option<Vec<u8>>,
    has_left: bool,
    is_forgotten: bool,
    /// Added to its time of day.
    skew: u64,
    timer: Option<Time>,
    table: BTreeMap<usize, Row>,
}

struct Row {
    presence: Presence,
    advert: Option<Vec<u8>>,
    /// The epoch, and the messages written in it, when the row was made.
    made: (u64, u64),
}

pub(crate) struct Listener {
    pub(crate) node: usize,
    /// `None` once it has ended.
    pub(crate) handle: Option<Handle>,
    pub(crate) asked: Subscription,
    pub(crate) created: Time,
    pub(crate) items: Vec<Item>,
    pub(crate) paused: bool,
    /// By writer and epoch: how many messages the rows that its node has seen account for.
    pub(crate) advertised: BTreeMap<(PeerId, u64), u64>,
}

pub(crate) struct Written {
    pub(crate) id: MessageId,
    pub(crate) draft: Draft,
    pub(crate) at: Time,
}

/// One end of a stream: the node, its epoch, and the stream's handle there.
type End = (usize, u64, Handle);

/// One direction of a stream.
struct Pipe {
    stream: StreamId,
    to: End,
    in_flight: usize,
    last_arrival: Time,
    /// A partition has swallowed bytes, so nothing more arrives.
    is_cut: bool,
}

enum Event {
    Timer(usize),
    Dial(End, StreamId),
    Arrive(End, Vec<u8>),
    Break(End, StreamId),
    /// A node's table gets the present state of another node; it finds that one dead only if the flag is set.
    Look(usize, usize, bool),
}

pub(crate) fn peer(node: usize) -> PeerId {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&(node as u64).to_be_bytes());
    PeerId::from_key_bytes(key)
}

pub(crate) fn index(peer: PeerId) -> usize {
    u64::from_be_bytes(*peer.key_bytes().first_chunk().expect("a key is longer")) as usize
}

pub(crate) fn draft(topic: &str, payload: &str, retain: bool) -> Draft {
    Draft { retain, ..Draft::new(Topic::new(topic).expect("a topic"), payload.as_bytes().to_vec().into()) }
}

pub(crate) fn filters(filters: &[&str]) -> Subscription {
    Subscription::new(filters.iter().map(|filter| filter.parse().expect("a filter")).collect())
}

impl World {
    pub(crate) fn new(seed: u64, nodes: usize, config: Config) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let node = |_| Node {
            topics: None,
            epoch: 0,
            island: 0,
            uplink: 125_000_000,
            sent: 0,
            disk: journal::HEADER.to_vec(),
            writers: (Vec::new(), 0),
            adverts: 0,
            busy_until: 0,
            head: 0,
            advert: None,
            has_left: false,
            is_forgotten: false,
            skew: rng.u64(..20 * MS),
            timer: None,
            table: BTreeMap::new(),
        };
        let nodes: Vec<Node> = (0..nodes).map(node).collect();
        let mut world = Self {
            delay: [MS, 5 * MS, 50 * MS][rng.usize(..3)],
            rng,
            now: 0,
            tags: Tags::new(),
            nodes,
            listeners: Vec::new(),
            written: Vec::new(),
            noise: 0.0,
            base: Instant::now(),
            config,
            events: BTreeMap::new(),
            serial: 0,
            pipes: BTreeMap::new(),
        };
        (0..world.nodes.len()).for_each(|node| world.start(node));
        world.run(S);
        world
    }

    fn clock(&self, node: usize) -> Now {
        Now { at: self.base + Duration::from_micros(self.now), unix_us: (1 << 50) + self.now + self.nodes[node].skew }
    }

    /// Calls a running node, and carries out what it wants.
    pub(crate) fn with<T>(&mut self, node: usize, call: impl FnOnce(&mut Topics, Now) -> T) -> T {
        let now = self.clock(node);
        let result = call(self.nodes[node].topics.as_mut().expect("the node runs"), now);
        self.drain(node);
        result
    }

    pub(crate) fn put(&mut self, node: usize, draft: Draft) -> Result<MessageId, TopicError> {
        self.nodes[node].head += 1;
        let result = self.with(node, |topics, now| topics.put(now, draft.clone()));
        self.nodes[node].head -= u64::from(result.is_err());
        self.written.extend(result.iter().map(|id| Written { id: *id, draft: draft.clone(), at: self.now }));
        result
    }

    pub(crate) fn listen(&mut self, node: usize, asked: Subscription) -> usize {
        let added = self.with(node, |topics, _| topics.add_listener());
        let handle = Some(added);
        let (created, items, advertised) = (self.now, Vec::new(), BTreeMap::new());
        self.listeners.push(Listener { node, handle, asked: asked.clone(), created, items, paused: false, advertised });
        self.with(node, |topics, now| topics.subscribe(now, added, asked)).expect("it subscribes");
        self.note_rows(node);
        self.listeners.len() - 1
    }

    pub(crate) fn unlisten(&mut self, listener: usize) {
        if let Some(handle) = self.listeners[listener].handle.take() {
            self.with(self.listeners[listener].node, |topics, now| topics.remove_listener(now, handle));
        }
    }

    pub(crate) fn pause(&mut self, listener: usize, paused: bool) {
        self.listeners[listener].paused = paused;
        self.read(listener);
        self.drain(self.listeners[listener].node);
    }

    fn read(&mut self, listener: usize) {
        let now = self.clock(self.listeners[listener].node);
        let Listener { node, handle: Some(handle), items, paused: false, .. } = &mut self.listeners[listener] else {
            return;
        };
        let topics = self.nodes[*node].topics.as_mut().expect("a listener's node runs");
        items.extend(std::iter::from_fn(|| topics.poll_item(now, *handle)));
    }

    pub(crate) fn start(&mut self, node: usize) {
        let (now, config, own) = (self.clock(node), self.config.clone(), &mut self.nodes[node]);
        let Loaded { values: stored, damaged, truncated, .. } = journal::load(&own.disk).expect("it is known");
        own.disk = journal::HEADER.to_vec();
        (own.epoch, own.head, own.has_left, own.advert, own.timer) = (own.epoch + 1, 0, false, None, None);
        let topics = own.topics.insert(Topics::new(peer(node), own.epoch, config, stored, now));
        for record in topics.take_unsaved(true).0 {
            record.append(&mut own.disk);
        }
        let (writers, saved) = &own.writers;
        if !writers.is_empty() {
            topics.unpack_writers(now, Duration::from_micros(self.now - saved), writers).expect("they are whole");
        }
        if damaged || truncated {
            topics.note_damaged_values(now, true);
        }
        own.table.clear();
        own.is_forgotten = false;
        self.drain(node);
        self.gossip(node);
    }

    /// Writes the changed last values to the node's disk.
    pub(crate) fn save(&mut self, node: usize) {
        let (records, all) = self.with(node, |topics, _| topics.take_unsaved(false));
        if all {
            self.nodes[node].disk = journal::HEADER.to_vec();
        }
        for record in records {
            record.append(&mut self.nodes[node].disk);
        }
    }

    /// Changes a byte of a record on the disk of a node that is off, or cuts the file within a record.
    pub(crate) fn damage(&mut self, node: usize) {
        let disk = &mut self.nodes[node].disk;
        if disk.len() <= journal::HEADER.len() {
            return;
        }
        let at = self.rng.usize(journal::HEADER.len()..disk.len());
        if self.rng.bool() && journal::load(&disk[..at]).is_ok_and(|loaded| loaded.truncated) {
            disk.truncate(at);
        } else {
            disk[at] = disk[at].wrapping_add(1);
        }
    }

    pub(crate) fn kill(&mut self, node: usize) {
        let now = self.clock(node);
        if let Some(mut topics) = self.nodes[node].topics.take() {
            self.nodes[node].writers = (topics.pack_writers(now), self.now);
        }
        self.listeners.iter_mut().filter(|listener| listener.node == node).for_each(|listener| listener.handle = None);
        let ends: Vec<End> = self.pipes.keys().filter(|end| end.0 == node).copied().collect();
        // A killed process closes its connections; a host without power does not.
        let delay = if self.rng.bool() { 0 } else { self.rng.u64(..4 * S) };
        ends.into_iter().for_each(|end| self.close(end, delay));
        self.gossip(node);
    }

    pub(crate) fn leave(&mut self, node: usize) {
        self.with(node, Topics::leave);
        for _ in 0..30 {
            if !self.with(node, |topics, _| topics.is_handed_over()) {
                self.run(100 * MS);
            }
        }
        self.save(node);
        self.nodes[node].has_left = true;
        self.kill(node);
    }

    /// Moves a node to an island; 0 is the mainland.
    pub(crate) fn isolate(&mut self, node: usize, island: usize) {
        self.nodes[node].island = island;
        let parted = self.pipes.iter().filter(|(end, pipe)| !pipe.is_cut && !self.reaches(end.0, pipe.to.0));
        for (end, stream) in parted.map(|(end, pipe)| (*end, pipe.stream)).collect::<Vec<_>>() {
            self.pipes.entry(end).and_modify(|pipe| pipe.is_cut = true);
            let after = self.rng.u64(S..4 * S);
            self.schedule(after, Event::Break(end, stream));
        }
        self.gossip(node);
    }

    /// Breaks one stream, as when a link is replaced.
    pub(crate) fn break_a_stream(&mut self) {
        let chosen = self.rng.usize(..self.pipes.len().max(1));
        if let Some((end, stream)) = self.pipes.iter().nth(chosen).map(|(end, pipe)| (*end, pipe.stream)) {
            self.schedule(0, Event::Break(end, stream));
        }
    }

    /// Removes the row of `node`, which is off, from all tables. So it is after 15 minutes, or when all others have restarted.
    pub(crate) fn forget(&mut self, node: usize) {
        self.nodes[node].is_forgotten = true;
        for observer in 0..self.nodes.len() {
            self.nodes[observer].table.remove(&node);
            self.pass_table(observer);
        }
    }

    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.nodes[node].topics.is_some()
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[from].island == self.nodes[to].island
    }

    fn gossip(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            for (observer, subject) in [(node, other), (other, node)] {
                let (soon, late) = (self.rng.u64(MS..200 * MS), self.rng.u64(S..5 * S));
                self.schedule(soon, Event::Look(observer, subject, false));
                if !(self.is_up(subject) && self.reaches(observer, subject)) {
                    self.schedule(late, Event::Look(observer, subject, true));
                }
            }
        }
    }

    fn look(&mut self, observer: usize, subject: usize, may_die: bool) {
        let (of, is_reached) = (&self.nodes[subject], self.reaches(observer, subject));
        let presence = match (is_reached && self.is_up(subject), is_reached && of.has_left) {
            (true, _) => Presence::Live,
            _ if of.is_forgotten => return,
            (_, true) => Presence::Left,
            _ if may_die => Presence::Dead,
            _ => return,
        };
        let row = Row {
            presence,
            advert: of.advert.clone().filter(|_| presence != Presence::Dead),
            made: (of.epoch, of.head),
        };
        if !self.is_up(observer) {
            return;
        }
        let table = &mut self.nodes[observer].table;
        let is_blank =
            self.tags.is_empty() && row.advert.is_none() && table.get(&subject).is_none_or(|old| old.advert.is_none());
        let old = table.insert(subject, row);
        if !(is_blank && old.is_none_or(|old| old.presence == presence)) {
            self.pass_table(observer);
        }
    }

    fn pass_table(&mut self, node: usize) {
        let (now, own, tags) = (self.clock(node), &mut self.nodes[node], &self.tags);
        let Some(topics) = &mut own.topics else { return };
        let rows = own.table.iter().map(|(node, row)| PeerRow {
            peer: peer(*node),
            presence: row.presence,
            tags,
            advert: row.advert.as_deref(),
        });
        topics.set_peers(now, tags, rows);
        self.note_rows(node);
        self.drain(node);
    }

    fn note_rows(&mut self, node: usize) {
        for listener in self.listeners.iter_mut().filter(|listener| listener.node == node && listener.handle.is_some())
        {
            let rows = self.nodes[node].table.iter().filter(|(_, row)| row.presence == Presence::Live);
            listener.advertised.extend(rows.map(|(writer, row)| ((peer(*writer), row.made.0), row.made.1)));
        }
    }

    fn schedule(&mut self, after: Time, event: Event) {
        self.serial += 1;
        self.events.insert((self.now + after, self.serial), event);
    }

    fn runs(&self, end: End) -> bool {
        self.is_up(end.0) && self.nodes[end.0].epoch == end.1
    }

    pub(crate) fn run(&mut self, duration: Time) {
        let until = self.now + duration;
        while let Some(next) = self.events.first_entry().filter(|next| next.key().0 <= until) {
            let ((at, _), event) = next.remove_entry();
            self.now = at;
            match event {
                Event::Timer(node) if self.is_up(node) && self.nodes[node].timer == Some(at) => {
                    self.nodes[node].timer = None;
                    self.with(node, Topics::handle_timeout);
                }
                Event::Dial(end, stream) if self.runs(end) => self.dial(end, stream),
                Event::Arrive(from, bytes) => self.arrive(from, bytes),
                Event::Break(end, stream) if self.runs(end) => {
                    self.with(end.0, |topics, now| topics.handle_closed(now, stream));
                    self.close(end, 0);
                }
                Event::Look(observer, subject, may_die) => self.look(observer, subject, may_die),
                _ => {}
            }
        }
        self.now = until;
    }

    fn dial(&mut self, end: End, stream: StreamId) {
        let to = index(stream.peer);
        if !(self.is_up(to) && self.reaches(end.0, to)) {
            let after = if self.reaches(end.0, to) { 0 } else { 2500 * MS };
            return self.schedule(after, Event::Break(end, stream));
        }
        let now = self.clock(to);
        let served = self.nodes[to].topics.as_mut().expect("it runs").accept(now, peer(end.0), Some(&self.tags));
        let other = (to, self.nodes[to].epoch, served.handle);
        let pipe = |stream, to| Pipe { stream, to, in_flight: 0, last_arrival: 0, is_cut: false };
        self.pipes.extend([(end, pipe(stream, other)), (other, pipe(served, end))]);
        self.drain(to);
        self.pump(end);
    }

    fn arrive(&mut self, from: End, mut bytes: Vec<u8>) {
        let Some(pipe) = self.pipes.get_mut(&from).filter(|pipe| !pipe.is_cut) else { return };
        pipe.in_flight -= bytes.len();
        let to = pipe.to;
        if self.noise > 0.0 && self.rng.f64() < self.noise {
            let at = self.rng.usize(..bytes.len());
            bytes[at] = self.rng.u8(..);
        }
        if let Some(stream) = self.pipes.get(&to).map(|pipe| pipe.stream) {
            self.with(to.0, |topics, now| topics.handle_bytes(now, stream, &bytes));
        }
        self.pump(from);
        self.drain(from.0);
    }

    /// What is in flight is lost.
    fn close(&mut self, end: End, delay: Time) {
        let Some(pipe) = self.pipes.remove(&end) else { return };
        if let Some(other) = self.pipes.get(&pipe.to).filter(|other| !other.is_cut).map(|other| other.stream) {
            self.schedule(delay + self.delay, Event::Break(pipe.to, other));
        }
    }

    fn pump(&mut self, end: End) {
        let now = self.clock(end.0);
        while let Some(pipe) = self.pipes.get_mut(&end).filter(|pipe| pipe.in_flight < WINDOW) {
            let (node, mut bytes) = (&mut self.nodes[end.0], Vec::new());
            let Some(topics) = &mut node.topics else { return };
            topics.poll_bytes(now, pipe.stream, &mut bytes, self.rng.usize(1..WINDOW));
            if bytes.is_empty() {
                return;
            }
            node.sent += bytes.len() as u64;
            node.busy_until = node.busy_until.max(self.now) + bytes.len() as u64 * S / node.uplink;
            pipe.in_flight += bytes.len();
            pipe.last_arrival = pipe.last_arrival.max(node.busy_until + self.rng.u64(50..self.delay));
            let after = pipe.last_arrival - self.now;
            self.schedule(after, Event::Arrive(end, bytes));
        }
    }

    fn drain(&mut self, node: usize) {
        let epoch = self.nodes[node].epoch;
        while let Some(output) = self.nodes[node].topics.as_mut().and_then(Topics::poll_output) {
            match output {
                Output::Open(stream) => {
                    let after = self.rng.u64(100..4 * self.delay);
                    self.schedule(after, Event::Dial((node, epoch, stream.handle), stream));
                }
                Output::Close(stream) => self.close((node, epoch, stream.handle), 0),
                Output::Wake(handle) => {
                    self.pump((node, epoch, handle));
                    let is_woken = |listener: &Listener| listener.node == node && listener.handle == Some(handle);
                    self.listeners.iter().position(is_woken).into_iter().for_each(|listener| self.read(listener));
                }
                Output::Advert(advert) => {
                    self.nodes[node].advert = Some(advert);
                    self.nodes[node].adverts += 1;
                    for other in (0..self.nodes.len()).filter(|other| *other != node) {
                        let after = self.rng.u64(MS..200 * MS);
                        self.schedule(after, Event::Look(other, node, false));
                    }
                }
            }
        }
        let due = self.nodes[node].topics.as_ref().and_then(Topics::poll_timeout);
        let due = due.map(|at| ((at - self.base).as_micros() as Time).max(self.now));
        if let Some(at) = due.filter(|at| self.nodes[node].timer.is_none_or(|set| *at < set)) {
            self.nodes[node].timer = Some(at);
            self.schedule(at - self.now, Event::Timer(node));
        }
    }
}
