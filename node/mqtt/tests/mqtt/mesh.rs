//! Nodes with servers in virtual time: streams with delay, a model of the peer table, disks, and faults.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_mqtt::{Access, ConnectionId, Disk, Limits, Server, Violation};
use banyan_topics::{Config, Handle, MessageId, Now, Output, PeerRow, Presence, StreamId, Tags, Topics, journal};

use crate::{device::Device, races::Moment};

/// Virtual milliseconds.
pub(crate) type Time = u64;
pub(crate) const S: Time = 1000;
pub(crate) const STEP: Time = 20;
/// Longest time that bytes take from one node to another.
pub(crate) const TRANSIT: Time = 3 * STEP;

pub(crate) struct Mesh {
    pub(crate) rng: fastrand::Rng,
    pub(crate) now: Time,
    pub(crate) nodes: Vec<Node>,
    pub(crate) devices: Vec<Device>,
    /// The devices that each publish a number in every step, by turns with QoS 1 and 2, and the next number.
    pub(crate) load: Vec<usize>,
    pub(crate) loaded: u32,
    /// The steps under load.
    pub(crate) moments: Vec<Moment>,
    /// The access with which a node starts.
    pub(crate) access: Access,
    base: Instant,
    config: Config,
    pipes: Vec<Pipe>,
    /// While tracing: the last value that was printed, by node and topic.
    traced: Option<BTreeMap<(usize, String), (MessageId, u64)>>,
    /// When a node next looks at the state of another: (time, observer, subject, whether it may find that one dead).
    looks: BTreeSet<(Time, usize, usize, bool)>,
}

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) running: Option<Running>,
    pub(crate) epoch: u64,
    /// Nodes reach each other if this is the same.
    pub(crate) island: usize,
    /// Added to its time of day, in microseconds.
    pub(crate) skew: u64,
    /// Until this time the bytes for it stay in their streams.
    pub(crate) deaf_until: Time,
    /// While it hangs: since when.
    hung: Option<Time>,
    /// The warnings of its log.
    pub(crate) warnings: Vec<String>,
    /// The other lines of its log.
    pub(crate) events: Vec<String>,
    /// What it has reported of which client.
    pub(crate) violations: BTreeSet<(Arc<str>, Violation)>,
    /// Its last values at the end of each epoch.
    pub(crate) final_values: BTreeMap<u64, BTreeMap<String, String>>,
    /// When each epoch has ended.
    pub(crate) ended: BTreeMap<u64, Time>,
    /// The bytes that it has written to its file of last values.
    pub(crate) written: usize,
    values: Vec<u8>,
    sessions: Option<Vec<u8>>,
    is_stopping: bool,
    has_left: bool,
    /// The advert with which it has left.
    last_advert: Option<Vec<u8>>,
}

pub(crate) struct Running {
    pub(crate) topics: Topics,
    pub(crate) server: Server,
    /// The open connections, each with what the server has sent and the client has not read.
    pub(crate) connections: BTreeMap<ConnectionId, Vec<u8>>,
    /// What the server had sent when it closed a connection.
    pub(crate) closed: BTreeMap<ConnectionId, Vec<u8>>,
    /// The connections that are due to be polled.
    pub(crate) due: BTreeSet<ConnectionId>,
    watched: BTreeSet<Handle>,
    advert: Option<Vec<u8>>,
    table: BTreeMap<usize, (Presence, Option<Vec<u8>>)>,
}

/// One stream. Its first end has opened it.
struct Pipe {
    /// For each end: the node, its epoch, and the stream there.
    ends: [(usize, u64, Option<StreamId>); 2],
    /// The bytes on their way to each end, with their times of arrival.
    bytes: [VecDeque<(Time, Vec<u8>)>; 2],
    /// Once it is broken: when the ends notice.
    ends_at: Option<Time>,
}

fn peer(node: usize) -> PeerId {
    PeerId::from_key_bytes([node as u8 + 1; 32])
}

impl Mesh {
    pub(crate) fn new(seed: u64, nodes: usize, config: Config) -> Self {
        let (rng, base, nodes) =
            (fastrand::Rng::with_seed(seed), Instant::now(), (0..nodes).map(|_| Node::default()).collect());
        let mut mesh = Self {
            rng,
            now: 0,
            nodes,
            devices: Vec::new(),
            load: Vec::new(),
            loaded: 0,
            moments: Vec::new(),
            access: Access::default(),
            base,
            config,
            pipes: Vec::new(),
            traced: std::env::var_os("BANYAN_TRACE").map(|_| BTreeMap::new()),
            looks: BTreeSet::new(),
        };
        (0..mesh.nodes.len()).for_each(|node| mesh.start(node));
        mesh.run(S);
        mesh
    }

    /// Prints a line of the story, if `BANYAN_TRACE` is set.
    pub(crate) fn trace(&self, line: std::fmt::Arguments<'_>) {
        if self.traced.is_some() {
            println!("{:7} {line}", self.now);
        }
    }

    fn trace_values(&mut self, node: usize) {
        let Some((traced, own)) = self.traced.as_mut().zip(self.nodes[node].running.as_ref()) else { return };
        for value in own.topics.values_below("") {
            let version = (value.id(), value.unix_us());
            if traced.insert((node, value.topic().to_string()), version) != Some(version) {
                let (writer, stamp) = (value.id().writer.key_bytes()[0] - 1, value.unix_us() - (1 << 50));
                let payload =
                    if value.topic().is_record() { "".into() } else { String::from_utf8_lossy(value.payload()) };
                println!("{:7} n{node} has {:.20} {payload} of n{writer} at {stamp}", self.now, value.topic().as_str());
            }
        }
    }

    fn clock(&self, node: usize) -> Now {
        Now {
            at: self.base + Duration::from_millis(self.now),
            unix_us: (1 << 50) + 1000 * self.now + self.nodes[node].skew,
        }
    }

    /// Calls a node if it runs and does not hang, and does what its driver would.
    pub(crate) fn with<T>(&mut self, node: usize, call: impl FnOnce(&mut Running, Now) -> T) -> Option<T> {
        if self.nodes[node].hung.is_some() {
            return None;
        }
        let now = self.clock(node);
        let result = call(self.nodes[node].running.as_mut()?, now);
        while self.drain(node, now) {}
        self.trace_values(node);
        Some(result)
    }

    /// Carries out the outputs of a node. Returns whether that may have caused more.
    fn drain(&mut self, node: usize, now: Now) -> bool {
        let Node { running: Some(own), epoch, warnings, events, violations, .. } = &mut self.nodes[node] else {
            return false;
        };
        let (mut is_woken, mut has_advertised) = (false, false);
        while let Some((handle, is_watched)) = own.server.poll_watched() {
            is_woken |= if is_watched { own.watched.insert(handle) } else { own.watched.remove(&handle) };
        }
        while let Some(output) = own.topics.poll_output() {
            match output {
                Output::Open(stream) => {
                    let ends = [(node, *epoch, Some(stream)), (usize::from(stream.peer.key_bytes()[0] - 1), 0, None)];
                    self.pipes.push(Pipe { ends, bytes: Default::default(), ends_at: None });
                }
                Output::Close(stream) => {
                    let pipes = self.pipes.iter_mut().filter(|pipe| pipe.ends.contains(&(node, *epoch, Some(stream))));
                    pipes.for_each(|pipe| _ = pipe.ends_at.get_or_insert(self.now));
                }
                Output::Wake(handle) => {
                    is_woken |= own.watched.contains(&handle);
                    own.due.extend(own.connections.keys().filter(|id| own.server.listener(**id) == Some(handle)));
                }
                Output::Advert(advert) => (own.advert, has_advertised) = (Some(advert), true),
            }
        }
        own.due.extend(std::iter::from_fn(|| own.server.poll_woken()));
        warnings.extend(std::iter::from_fn(|| own.server.poll_warning()));
        events.extend(std::iter::from_fn(|| own.server.poll_info()));
        violations.extend(std::iter::from_fn(|| own.server.poll_violation()));
        let is_busy = is_woken || !own.due.is_empty();
        if is_woken {
            own.server.handle_woken(&mut own.topics, now);
        }
        while let Some(id) = own.due.pop_first() {
            let Some(out) = own.connections.get_mut(&id) else { continue };
            if !own.server.poll_bytes(&mut own.topics, now, id, out, usize::MAX) {
                own.server.handle_closed(&mut own.topics, now, id);
                own.closed.extend(own.connections.remove_entry(&id));
            }
        }
        if has_advertised {
            self.gossip(node);
        }
        is_busy
    }

    pub(crate) fn start(&mut self, node: usize) {
        self.trace(format_args!("n{node} starts"));
        let (now, own) = (self.clock(node), &mut self.nodes[node]);
        let stored = journal::load(&own.values).expect("the format is known");
        (own.epoch, own.is_stopping, own.has_left) = (own.epoch + 1, false, false);
        let mut topics = Topics::new(peer(node), own.epoch, self.config.clone(), stored.values, now);
        topics.restore_wal(now, stored.logged);
        let mut server = Server::new(self.access.clone(), Limits::default(), now);
        server.handle_saved(Disk { saved: 0, is_failing: false });
        server.join(&mut topics, now, own.epoch > 1);
        own.sessions
            .take()
            .into_iter()
            .for_each(|saved| server.restore(&mut topics, now, &saved).expect("it is whole"));
        let (connections, closed, due, watched, table) = Default::default();
        own.running = Some(Running { topics, server, connections, closed, due, watched, advert: None, table });
        self.with(node, |_, _| ());
    }

    fn save(&mut self, node: usize) {
        let Node { running: Some(own), values: file, written, .. } = &mut self.nodes[node] else { return };
        if own.topics.has_unsaved() {
            let (records, is_all) = own.topics.take_unsaved(file.is_empty());
            if is_all {
                *file = journal::HEADER.to_vec();
            }
            let before = file.len();
            records.iter().for_each(|record| record.append(file));
            *written += file.len() - before;
        }
        own.server.handle_saved(Disk { saved: own.topics.value_mark(), is_failing: false });
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.trace(format_args!("n{node} is gone"));
        let (epoch, values) = (self.nodes[node].epoch, self.values(node));
        self.nodes[node].final_values.entry(epoch).or_insert(values);
        self.nodes[node].ended.entry(epoch).or_insert(self.now);
        self.nodes[node].running = None;
        self.gossip(node);
    }

    /// Kills a node whose machine runs on, and so closes its streams at once.
    pub(crate) fn crash(&mut self, node: usize) {
        for pipe in self.pipes.iter_mut().filter(|pipe| pipe.ends.iter().any(|(end, ..)| *end == node)) {
            pipe.ends_at = Some(self.now);
        }
        self.kill(node);
    }

    /// Makes a node end its connections and offer its sessions, unless it has done so.
    pub(crate) fn begin_to_leave(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].is_stopping, true) {
            self.with(node, |own, now| own.server.hand_over(&mut own.topics, now));
        }
    }

    /// Stops a node in good order.
    pub(crate) fn leave(&mut self, node: usize) {
        self.trace(format_args!("n{node} leaves"));
        for _ in 0..25 {
            if self.with(node, |own, _| own.server.wind_down()) == Some(false) {
                self.run(STEP);
            }
        }
        self.begin_to_leave(node);
        while self.with(node, |own, _| own.server.is_handed_over()) == Some(false) {
            self.run(STEP);
        }
        self.stop_alone(node);
    }

    /// Stops a node in good order, without handing its sessions over.
    pub(crate) fn stop_alone(&mut self, node: usize) {
        self.nodes[node].is_stopping = true;
        self.nodes[node].sessions = self.with(node, |own, now| own.server.suspend(&mut own.topics, now).0);
        self.with(node, |own, now| own.topics.leave(now));
        for _ in 0..30 {
            if self.with(node, |own, _| own.topics.is_handed_over()) == Some(false) {
                self.run(100);
            }
        }
        self.save(node);
        self.nodes[node].has_left = true;
        self.nodes[node].last_advert = self.with(node, |own, _| own.advert.clone()).flatten();
        self.kill(node);
    }

    /// Whether a node accepts clients.
    pub(crate) fn serves(&self, node: usize) -> bool {
        self.nodes[node].running.is_some() && !self.nodes[node].is_stopping
    }

    /// What any node has reported of a device.
    pub(crate) fn violations(&self, device: usize) -> Vec<Violation> {
        let all = self.nodes.iter().flat_map(|node| &node.violations);
        let own = all.filter(|(client, _)| *client == self.devices[device].hello.client_id);
        Vec::from_iter(BTreeSet::from_iter(own.map(|(_, violation)| *violation)))
    }

    /// Whether a node stores a copy of the session of `client`.
    pub(crate) fn has_copy(&self, node: usize, client: &str) -> bool {
        let topic = format!("$banyan/sessions/{}", &blake3::hash(client.as_bytes()).to_hex()[..32]);
        let Some(own) = &self.nodes[node].running else { return false };
        own.topics.value(&topic.parse().expect("a topic")).is_some_and(|copy| !copy.payload().is_empty())
    }

    /// The serial number of the session of `client` on a node.
    pub(crate) fn serial(&self, node: usize, client: &str) -> Option<u64> {
        let own = self.nodes[node].running.as_ref()?;
        own.server
            .sessions(&own.topics, self.clock(node))
            .find(|session| *session.id == *client)
            .map(|session| session.serial)
    }

    /// Moves a node to an island; 0 is the mainland.
    pub(crate) fn isolate(&mut self, node: usize, island: usize) {
        self.trace(format_args!("n{node} is on island {island}"));
        self.nodes[node].island = island;
        self.gossip(node);
    }

    /// Makes a node hang, until its peers have given it up.
    pub(crate) fn hang(&mut self, node: usize) {
        self.nodes[node].hung = Some(self.now);
        self.isolate(node, usize::MAX - node);
    }

    /// Makes a node go on that has hung.
    pub(crate) fn wake(&mut self, node: usize) {
        let length = Duration::from_millis(self.now - self.nodes[node].hung.take().expect("it hangs"));
        self.with(node, |own, now| own.server.handle_stall(&mut own.topics, now, now.at - length));
        self.isolate(node, 0);
    }

    /// Breaks one stream, as when a link is replaced.
    pub(crate) fn break_a_stream(&mut self) {
        let chosen = self.rng.usize(..self.pipes.len().max(1));
        let Some(pipe) = self.pipes.get_mut(chosen) else { return };
        pipe.ends_at.get_or_insert(self.now);
        let [(from, ..), (to, ..)] = pipe.ends;
        self.trace(format_args!("the stream of n{from} to n{to} breaks"));
    }

    fn gossip(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            for (observer, subject) in [(node, other), (other, node)] {
                self.looks.insert((self.now + self.rng.u64(..200), observer, subject, false));
                if self.nodes[subject].running.is_none() || self.nodes[observer].island != self.nodes[subject].island {
                    self.looks.insert((self.now + self.rng.u64(S..4 * S), observer, subject, true));
                }
            }
        }
    }

    fn look(&mut self, observer: usize, subject: usize, may_die: bool) {
        let of = &self.nodes[subject];
        let row = match (&of.running, of.island == self.nodes[observer].island) {
            (Some(running), true) => (Presence::Live, running.advert.clone()),
            (None, true) if of.has_left => (Presence::Left, of.last_advert.clone()),
            _ if may_die => (Presence::Dead, None),
            _ => return,
        };
        self.with(observer, |own, now| {
            let tags = Tags::new();
            own.table.insert(subject, row);
            let rows = own.table.iter();
            let rows = rows.map(|(node, (presence, advert))| PeerRow {
                peer: peer(*node),
                presence: *presence,
                tags: &tags,
                advert: advert.as_deref(),
            });
            own.topics.set_peers(now, &tags, rows);
        });
    }

    pub(crate) fn run(&mut self, duration: Time) {
        for _ in 0..duration.div_ceil(STEP) {
            // Saving comes first, so a crash between two runs loses the last step's values.
            (0..self.nodes.len()).for_each(|node| self.save(node));
            self.now += STEP;
            while let Some((_, observer, subject, may_die)) =
                self.looks.first().copied().filter(|look| look.0 <= self.now)
            {
                self.looks.pop_first();
                self.look(observer, subject, may_die);
            }
            for node in 0..self.nodes.len() {
                self.with(node, |own, now| {
                    if own.topics.poll_timeout().is_some_and(|at| at <= now.at) {
                        own.topics.handle_timeout(now);
                    }
                    own.server.handle_timeout(&mut own.topics, now);
                    own.due.extend(
                        own.connections.keys().filter(|id| own.server.deadline(**id).is_some_and(|at| at <= now.at)),
                    );
                });
            }
            let mut at = 0;
            while at < self.pipes.len() {
                if self.pump(at) { at += 1 } else { drop(self.pipes.remove(at)) }
            }
            (0..self.devices.len()).for_each(|device| self.step(device));
            for device in self.load.clone() {
                let qos = self.loaded as u8 % 2 + 1;
                let is_sent = self.publish(device, &format!("data/{qos}"), &self.loaded.to_string(), qos, false);
                self.loaded += u32::from(is_sent);
            }
            if !self.load.is_empty() {
                self.moments.push(Moment::of(self));
            }
        }
    }

    /// Moves the bytes of a stream. Returns whether it still exists.
    fn pump(&mut self, at: usize) -> bool {
        let [(from, ..), (to, _, served)] = self.pipes[at].ends;
        let runs = |mesh: &Self, (node, epoch, stream): (usize, u64, Option<StreamId>)| {
            mesh.nodes[node].running.is_some() && (stream.is_none() || mesh.nodes[node].epoch == epoch)
        };
        if !self.pipes[at].ends.iter().all(|end| runs(self, *end)) || self.nodes[from].island != self.nodes[to].island {
            let noticed = self.now + self.rng.u64(..3 * S) * self.rng.u64(..2);
            self.pipes[at].ends_at.get_or_insert(noticed);
        }
        if let Some(ends_at) = self.pipes[at].ends_at {
            if ends_at > self.now {
                return true;
            }
            for side in 0..2 {
                let end = self.pipes[at].ends[side];
                if let (node, _, Some(stream)) = end
                    && self.nodes[node].hung.is_none()
                {
                    if runs(self, end) {
                        self.with(node, |own, now| own.topics.handle_closed(now, stream));
                    }
                    self.pipes[at].ends[side].2 = None;
                }
            }
            // A node that hangs notices the end later.
            return self.pipes[at].ends.iter().any(|(.., stream)| stream.is_some());
        }
        if served.is_none() {
            let stream = self.with(to, |own, now| own.topics.accept(now, peer(from), Some(&Tags::new())));
            self.pipes[at].ends[1] = (to, self.nodes[to].epoch, stream);
        }
        for side in 0..2 {
            let (node, _, Some(stream)) = self.pipes[at].ends[side] else { continue };
            while self.pipes[at].bytes[side]
                .front()
                .is_some_and(|(arrival, _)| self.nodes[node].deaf_until.max(*arrival) <= self.now)
            {
                let bytes = self.pipes[at].bytes[side].pop_front().unwrap_or_default().1;
                self.with(node, |own, now| own.topics.handle_bytes(now, stream, &bytes));
            }
            // Small pieces, so that a fault can come between any two frames.
            for _ in 0..256 {
                let (mut bytes, enough) = (Vec::new(), self.rng.usize(1..400));
                self.with(node, |own, now| own.topics.poll_bytes(now, stream, &mut bytes, enough));
                if bytes.is_empty() {
                    break;
                }
                self.pipes[at].bytes[1 - side].push_back((self.now + self.rng.u64(..2 * STEP), bytes));
            }
        }
        true
    }

    /// The last values of a running node, without removals and records.
    pub(crate) fn values(&self, node: usize) -> BTreeMap<String, String> {
        let values = self.nodes[node].running.iter().flat_map(|own| own.topics.values_below(""));
        let values = values.filter(|value| !value.topic().is_record() && !value.payload().is_empty());
        values.map(|value| (value.topic().to_string(), String::from_utf8_lossy(value.payload()).into_owned())).collect()
    }
}
