//! A network of nodes that download from each other: links with a rate each way, a delay, disks with a rate. What
//! leaves a node leaves block by block, from one [`Serve`] after the other; what comes to a node queues before its link.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use crate::{
    bitfield::PieceSet,
    download::{Download, End, Fault, Input, Output, RequestId, topology::Topology},
    manifest::{FileEntry, MODE_FILE, Manifest},
    path::PackagePath,
    piece::{FileHashes, Piece, hashes_of_pieces},
    push::Offers,
    serve::{BLOCK_BYTES, Entry, Refused, Serve},
};

/// Bytes a second of 1 Gbit/s.
pub(super) const GBIT: f64 = 125e6;
pub(super) const MIB: u64 = 1024 * 1024;
const DELAY: Duration = Duration::from_micros(300);
/// A sender waits while this much is queued before the receiver's link.
const QUEUE: Duration = Duration::from_millis(5);

/// A package of one file with this many whole pieces. Nobody has its bytes.
pub(super) fn large_file(pieces: u32) -> Arc<Manifest> {
    let hashes = (0..pieces).map(|piece| *blake3::hash(&piece.to_be_bytes()).as_bytes()).collect();
    let hashes = hashes_of_pieces(u64::from(pieces) * MIB, hashes);
    manifest(vec![FileEntry::new(PackagePath::new("large").expect("valid"), MODE_FILE, hashes)])
}

/// A package of this many files of this many bytes.
pub(super) fn small_files(count: u32, bytes: u64) -> Arc<Manifest> {
    let hashes = || FileHashes { size: bytes, root: [0; 32], pieces: Box::default() };
    let path = |index| PackagePath::new(&format!("file{index}")).expect("valid");
    manifest((0..count).map(|index| FileEntry::new(path(index), MODE_FILE, hashes())).collect())
}

fn manifest(files: Vec<FileEntry>) -> Arc<Manifest> {
    Arc::new(Manifest::new(files).expect("valid"))
}

/// What a source does to those that ask it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Manners {
    Honest,
    /// Its pieces do not match their hashes.
    Lies,
    /// It sends more bytes than pieces have.
    Oversends,
    /// It sends pieces that nobody asked for.
    SendsUnasked,
    /// It leaves out the end of each piece.
    SendsShort,
    /// It sends nothing and says nothing.
    Stalls,
    /// It always has too much to do.
    Busy,
    /// It says that it has sent everything, and has sent nothing.
    SendsNothing,
}

pub(super) struct Node {
    pub(super) up: f64,
    pub(super) down: f64,
    pub(super) disk: f64,
    pub(super) site: usize,
    pub(super) manners: Manners,
    pub(super) alive: bool,
    pub(super) have: PieceSet,
    pub(super) download: Option<Download>,
    pub(super) offers: Option<Offers>,
    /// Bytes that left it.
    pub(super) sent: u64,
    pub(super) done: Option<Instant>,
    pub(super) quarantined: BTreeMap<PeerId, Fault>,
    /// Wrong pieces that came, by source.
    pub(super) corrupt: BTreeMap<PeerId, u32>,
    /// When bytes came: the last time, and the longest time that they did not.
    pub(super) heard: Instant,
    pub(super) longest_pause: Duration,
    /// When 99 % were stored.
    pub(super) nearly: Option<Instant>,
    /// The requests of other nodes, and the order in which those are served.
    queues: BTreeMap<usize, Queue>,
    turns: VecDeque<usize>,
    uplink_busy: bool,
    down_free: Instant,
    disk_free: Instant,
    timer: Option<Instant>,
}

/// What a node owes to another.
#[derive(Default)]
struct Queue {
    serve: Serve,
    /// The piece that is being sent, with the offset of its next block.
    begun: Option<(Entry, u32)>,
}

/// A frame of an answer.
enum Frame {
    Block { request: RequestId, piece: Piece, offset: u32, bytes: u32 },
    End { request: RequestId },
}

impl Queue {
    fn next_frame(&mut self) -> Option<Frame> {
        let (entry, offset) = self.begun.take().or_else(|| Some((self.serve.pop()?, 0)))?;
        let request = entry.request;
        let Some((manifest, selection)) = &entry.piece else { return Some(Frame::End { request }) };
        let (piece, left) = (selection.piece, selection.bytes(manifest) - offset);
        self.begun = (left > BLOCK_BYTES).then_some((entry, offset + BLOCK_BYTES));
        Some(Frame::Block { request, piece, offset, bytes: left.min(BLOCK_BYTES) })
    }

    fn cancel(&mut self, request: RequestId, piece: Piece) {
        self.serve.handle_cancel(request, piece);
        self.begun
            .take_if(|(it, _)| it.request == request && it.piece.as_ref().is_some_and(|(_, it)| it.piece == piece));
    }
}

impl Node {
    /// The next message, and which of the `ready` nodes it is for. They take turns, one block each.
    fn next_output(&mut self, ready: &[usize]) -> Option<(usize, Frame)> {
        for to in ready {
            if !self.turns.contains(to) {
                self.turns.push_back(*to);
            }
        }
        while let Some(to) = self.turns.pop_front() {
            let Some(queue) = self.queues.get_mut(&to).filter(|_| ready.contains(&to)) else { continue };
            let Some(output) = queue.next_frame() else {
                self.queues.remove(&to);
                continue;
            };
            match output {
                Frame::Block { .. } => self.turns.push_back(to),
                Frame::End { .. } => self.turns.push_front(to),
            }
            return Some((to, output));
        }
        None
    }
}

#[derive(Debug)]
enum Event {
    Uplink(usize),
    Deliver { to: usize, from: usize, message: Message },
    Written { node: usize, source: PeerId, piece: Piece, lie: bool },
    Timeout(usize),
}

#[derive(Debug, Clone)]
enum Message {
    Request(RequestId, Range<u32>),
    Cancel(RequestId, Piece),
    Block(RequestId, Piece, u32),
    End(RequestId, End),
    Has(Range<u32>),
}

/// The link between a site and the backbone.
pub(super) struct Trunk {
    rate: f64,
    /// Bytes that have passed, in both directions.
    pub(super) bytes: u64,
    /// The times at which the outbound and the inbound direction are free.
    free: [Instant; 2],
}

pub(super) struct Sim {
    /// By site. A site without one lies on the backbone.
    pub(super) trunks: BTreeMap<usize, Trunk>,
    /// The time at which the last block or end between two nodes arrives.
    arrivals: BTreeMap<(usize, usize), Instant>,
    pub(super) now: Instant,
    pub(super) start: Instant,
    pub(super) nodes: Vec<Node>,
    pub(super) manifest: Arc<Manifest>,
    pub(super) rng: fastrand::Rng,
    events: BTreeMap<(Instant, u64), Event>,
    count: u64,
}

pub(super) fn peer(node: usize) -> PeerId {
    PeerId::from_key_bytes([node as u8; 32])
}

pub(super) fn index(peer: PeerId) -> usize {
    peer.key_bytes()[0].into()
}

impl Sim {
    pub(super) fn new(manifest: Arc<Manifest>, seed: u64) -> Self {
        let (now, rng) = (Instant::now(), fastrand::Rng::with_seed(seed));
        Self {
            trunks: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            now,
            start: now,
            nodes: Vec::new(),
            manifest,
            rng,
            events: BTreeMap::new(),
            count: 0,
        }
    }

    /// A node with these pieces and this link, in bytes a second up and down.
    pub(super) fn add(&mut self, have: PieceSet, up: f64, down: f64) -> usize {
        self.nodes.push(Node {
            up,
            down,
            disk: 10.0 * GBIT,
            site: 0,
            manners: Manners::Honest,
            alive: true,
            have,
            download: None,
            offers: None,
            sent: 0,
            done: None,
            quarantined: BTreeMap::new(),
            corrupt: BTreeMap::new(),
            heard: self.now,
            longest_pause: Duration::ZERO,
            nearly: None,
            queues: BTreeMap::new(),
            turns: VecDeque::new(),
            uplink_busy: false,
            down_free: self.now,
            disk_free: self.now,
            timer: None,
        });
        self.nodes.len() - 1
    }

    pub(super) fn add_trunk(&mut self, site: usize, rate: f64) {
        self.trunks.insert(site, Trunk { rate, bytes: 0, free: [self.now; 2] });
    }

    /// The sites whose trunks lie between two nodes, each with its direction.
    fn way(&self, from: usize, to: usize) -> impl Iterator<Item = (usize, usize)> + use<> {
        let (from, to) = (self.nodes[from].site, self.nodes[to].site);
        [(from, 0), (to, 1)].into_iter().filter(move |_| from != to)
    }

    /// Whether a trunk between two nodes has a queue.
    pub(super) fn queues(&self, from: usize, to: usize) -> bool {
        let is_full =
            |(site, way): (usize, usize)| self.trunks.get(&site).is_some_and(|it| it.free[way] > self.now + QUEUE);
        self.way(from, to).any(is_full)
    }

    pub(super) fn surround(&mut self, node: usize, around: Topology) {
        if let Some(download) = &mut self.nodes[node].download {
            download.set_topology(self.now, Some(around));
            self.drive(node);
        }
    }

    /// A node that pushes shows all pieces to a target.
    pub(super) fn exempt(&mut self, pusher: usize, target: PeerId) {
        self.nodes[pusher].offers.as_mut().expect("it pushes").exempt(self.now, target);
        self.send(index(target), pusher, Message::Has(0..self.manifest.piece_count()));
        self.offer(pusher);
    }

    pub(super) fn add_full(&mut self, up: f64, down: f64) -> usize {
        self.add(PieceSet::full(self.manifest.piece_count()), up, down)
    }

    pub(super) fn add_empty(&mut self, up: f64, down: f64) -> usize {
        self.add(PieceSet::empty(self.manifest.piece_count()), up, down)
    }

    /// A node begins to download what it does not have.
    pub(super) fn download(&mut self, node: usize, window_bytes: u64) {
        let have = self.nodes[node].have.clone();
        let mut download = Download::new(self.manifest.piece_sizes(), have, window_bytes, self.rng.fork(), self.now);
        download.set_own_id(peer(node));
        self.nodes[node].download = Some(download);
        self.nodes[node].heard = self.now;
    }

    /// A node can ask another from now on.
    pub(super) fn connect(&mut self, node: usize, source: usize) {
        let offered = self.nodes[source].offers.as_ref().and_then(|offers| offers.known(&peer(node)));
        let have = offered.unwrap_or(&self.nodes[source].have).clone();
        self.input(node, Input::SourceUp { source: peer(source), have });
    }

    pub(super) fn disconnect(&mut self, node: usize, source: usize) {
        self.nodes[source].queues.remove(&node);
        self.input(node, Input::SourceDown { source: peer(source) });
    }

    pub(super) fn input(&mut self, node: usize, input: Input) {
        if let Some(download) = &mut self.nodes[node].download {
            download.handle_input(self.now, input);
            self.drive(node);
        }
    }

    /// Tells the peers of a node that pushes what it offers them.
    pub(super) fn offer(&mut self, node: usize) {
        let now = self.now;
        while let Some((to, pieces)) = self.nodes[node].offers.as_mut().and_then(|offers| offers.poll_offer(now)) {
            self.send(index(to), node, Message::Has(pieces));
        }
    }

    /// Runs until the time, or until everybody who downloads is done.
    pub(super) fn run_until(&mut self, until: Instant) {
        while self.downloading() && self.events.first_key_value().is_some_and(|((at, _), _)| *at <= until) {
            self.step();
        }
        if self.downloading() {
            self.now = self.now.max(until);
        }
    }

    /// Runs until a node has this share of the package.
    pub(super) fn run_to(&mut self, node: usize, share: f64) {
        let pieces = (f64::from(self.manifest.piece_count()) * share) as u32;
        while self.nodes[node].have.count() < pieces {
            assert!(self.step(), "nothing happens any more at {:?}", self.since_start());
        }
    }

    /// Runs until everybody is done, at most this long.
    pub(super) fn finish(&mut self, within: Duration) {
        self.run_until(self.start + within);
        // What was said at the end is heard.
        let end = self.now + 2 * DELAY;
        while self.events.first_key_value().is_some_and(|((at, _), _)| *at <= end) {
            self.step();
        }
        for (index, node) in self.nodes.iter().enumerate() {
            let Some(download) = &node.download else { continue };
            assert!(
                !node.alive || download.is_complete(),
                "node {index}: {:?} {:?}",
                download.explain(),
                download.progress()
            );
        }
    }

    /// How long it took until all were done, or takes already.
    pub(super) fn since_start(&self) -> Duration {
        let done = self.nodes.iter().filter_map(|node| node.done).max();
        done.filter(|_| !self.downloading()).unwrap_or(self.now) - self.start
    }

    pub(super) fn downloading(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.alive && node.download.as_ref().is_some_and(|download| !download.is_complete()))
    }

    fn at(&mut self, at: Instant, event: Event) {
        self.count += 1;
        self.events.insert((at, self.count), event);
    }

    fn send(&mut self, to: usize, from: usize, message: Message) {
        let bytes = match message {
            Message::Block(_, _, bytes) => f64::from(bytes),
            _ => 0.0,
        };
        let behind = matches!(message, Message::Block(..) | Message::End(..));
        let mut at = self.now + DELAY;
        if behind {
            let mut passed = at;
            for (site, way) in self.way(from, to) {
                let Some(trunk) = self.trunks.get_mut(&site) else { continue };
                trunk.bytes += bytes as u64;
                trunk.free[way] = trunk.free[way].max(at) + Duration::from_secs_f64(bytes / trunk.rate);
                passed = passed.max(trunk.free[way]);
            }
            let node = &mut self.nodes[to];
            node.down_free = at.max(node.down_free) + Duration::from_secs_f64(bytes / node.down);
            let arrival = self.arrivals.entry((from, to)).or_insert(at);
            at = passed.max(node.down_free).max(*arrival);
            *arrival = at;
        }
        self.at(at, Event::Deliver { to, from, message });
    }

    pub(super) fn step(&mut self) -> bool {
        let Some(((at, _), event)) = self.events.pop_first() else { return false };
        self.now = at;
        match event {
            Event::Uplink(node) => {
                self.nodes[node].uplink_busy = false;
                self.upload(node);
            }
            Event::Deliver { to, from, message } => {
                if self.nodes[to].alive && (self.nodes[from].alive || matches!(message, Message::Block(..))) {
                    self.deliver(to, from, message);
                }
            }
            Event::Written { node, source, piece, lie } => self.on_written(node, source, piece, lie),
            Event::Timeout(node) => {
                if self.nodes[node].timer == Some(at) {
                    self.nodes[node].timer = None;
                    if let Some(download) = &mut self.nodes[node].download {
                        download.handle_timeout(at);
                        self.drive(node);
                    }
                }
            }
        }
        true
    }

    fn deliver(&mut self, to: usize, from: usize, message: Message) {
        let manifest = self.manifest.clone();
        let (now, node, source) = (self.now, &mut self.nodes[to], peer(from));
        match message {
            Message::Request(request, pieces) => {
                assert!(pieces.clone().all(|piece| node.have.contains(Piece(piece))), "asked for what is not there");
                let answer = match node.manners {
                    Manners::SendsNothing => return self.send(from, to, Message::End(request, End::Sent)),
                    Manners::Busy => Err(Refused::Busy(Duration::from_millis(100))),
                    _ => node.queues.entry(from).or_default().serve.handle_request(request, &manifest, pieces, &[]),
                };
                match answer {
                    Ok(()) => self.upload(to),
                    Err(Refused::Busy(after)) => self.send(from, to, Message::End(request, End::Busy(after))),
                    Err(Refused::Invalid) => panic!("an honest node asks for what exists"),
                }
            }
            Message::Cancel(request, piece) => node.queues.entry(from).or_default().cancel(request, piece),
            Message::Block(request, piece, bytes) => {
                node.longest_pause = node.longest_pause.max(now - node.heard);
                node.heard = now;
                self.input(to, Input::Received { source, request, piece, bytes });
            }
            Message::End(request, end) => self.input(to, Input::Ended { source, request, end }),
            Message::Has(pieces) => {
                if let Some(offers) = &mut node.offers {
                    offers.handle_has(now, &source, pieces.clone());
                    self.offer(to);
                }
                self.input(to, Input::SourceHas { source, pieces });
            }
        }
    }

    /// Sends the next block, if the uplink is free.
    pub(super) fn upload(&mut self, from: usize) {
        let (now, manners) = (self.now, self.nodes[from].manners);
        if self.nodes[from].uplink_busy || !self.nodes[from].alive || manners == Manners::Stalls {
            return;
        }
        let is_ready = |to: &usize| {
            // Flows through a trunk share it equally: each has a block or two under way.
            let has_window = self.arrivals.get(&(from, *to)).is_none_or(|last| *last <= now + DELAY + QUEUE);
            has_window && self.nodes[*to].down_free <= now + DELAY + QUEUE
        };
        let (ready, waiting): (Vec<usize>, Vec<usize>) = self.nodes[from].queues.keys().copied().partition(is_ready);
        let mut wait = Duration::from_millis(1);
        match self.nodes[from].next_output(&ready) {
            Some((to, Frame::Block { request, piece, bytes, offset, .. })) => {
                let node = &mut self.nodes[from];
                node.sent += u64::from(bytes);
                wait = Duration::from_secs_f64(f64::from(bytes) / node.up);
                let size = self.manifest.piece_size(piece);
                if manners != Manners::SendsShort || offset + bytes < size {
                    self.send(to, from, Message::Block(request, piece, bytes));
                }
                match manners {
                    Manners::Oversends => self.send(to, from, Message::Block(request, piece, size)),
                    Manners::SendsUnasked if offset + bytes == size => {
                        self.send(to, from, Message::Block(request, piece, bytes));
                    }
                    _ => {}
                }
            }
            Some((to, Frame::End { request })) => {
                self.send(to, from, Message::End(request, End::Sent));
                wait = Duration::ZERO;
            }
            None if !waiting.is_empty() => {}
            None => return,
        }
        self.nodes[from].uplink_busy = true;
        self.at(now + wait, Event::Uplink(from));
    }

    fn on_written(&mut self, node: usize, source: PeerId, piece: Piece, lie: bool) {
        if lie {
            *self.nodes[node].corrupt.entry(source).or_default() += 1;
            return self.input(node, Input::Corrupt { source, piece });
        }
        assert!(self.nodes[node].have.insert(piece), "{piece:?} is stored twice");
        if self.nodes[node].have.count() >= self.manifest.piece_count() / 100 * 99 {
            self.nodes[node].nearly.get_or_insert(self.now);
        }
        for to in 0..self.nodes.len() {
            if to != node && (self.nodes[to].download.is_some() || self.nodes[to].offers.is_some()) {
                self.send(to, node, Message::Has(piece.0..piece.0 + 1));
            }
        }
        self.input(node, Input::Stored { source, piece });
    }

    fn drive(&mut self, node: usize) {
        while let Some(output) = self.nodes[node].download.as_mut().and_then(|download| download.poll_output(self.now))
        {
            self.check(node);
            match output {
                Output::Request { source, request, pieces } => {
                    self.send(index(source), node, Message::Request(request, pieces));
                }
                Output::Cancel { source, request, piece } => {
                    self.send(index(source), node, Message::Cancel(request, piece));
                }
                Output::Store { source, piece, .. } => {
                    let bytes = self.manifest.piece_size(piece);
                    let to = &mut self.nodes[node];
                    let at = to.disk_free.max(self.now) + Duration::from_secs_f64(f64::from(bytes) / to.disk);
                    to.disk_free = at;
                    let lie = self.nodes[index(source)].manners == Manners::Lies;
                    self.at(at, Event::Written { node, source, piece, lie });
                }
                Output::Discard { .. } => {}
                Output::Quarantine { source, fault } => {
                    self.nodes[node].quarantined.insert(source, fault);
                    self.nodes[index(source)].queues.remove(&node);
                }
                Output::Complete => self.nodes[node].done = Some(self.now),
            }
        }
        self.check(node);
        let timer = self.nodes[node].download.as_ref().and_then(Download::poll_timeout).map(|at| at.max(self.now));
        if let Some(at) = timer.filter(|_| timer != self.nodes[node].timer) {
            self.nodes[node].timer = timer;
            self.at(at, Event::Timeout(node));
        }
    }

    /// What always holds.
    fn check(&self, node: usize) {
        // It costs more than the machine itself, and what is wrong stays wrong for a while.
        if self.count.is_multiple_of(16) {
            self.nodes[node].download.as_ref().expect("it drives a download").assert_invariants();
        }
    }
}
