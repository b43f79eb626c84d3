//! Drives the *planner* (the [`Download`] state machine) with the events of its sources and of the place where the pieces go.
//! Its caller chooses the sources.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use banyan_library::{
    bitfield::{ExtentSet, PieceSet},
    download::{Download, End, Input, Output, Progress, RequestId, WINDOW_BYTES},
    manifest::Manifest,
    piece::{Piece, Selection},
    wire::FOLLOW_SELECTIONS_MAX,
};
use banyan_system::{lock, logging};
use tokio::{sync::mpsc, time::sleep_until};

use super::{
    Exchange,
    client::{Attachment, Command, EVENT_QUEUE_MAX, SourceEvent},
    cut_through::{CutThrough, Received},
};
use crate::library::{error::LibraryError, jobs::Traffic};

/// Maximum number of queued events that are handled before the planner runs again.
const EVENT_BATCH_MAX: usize = 64;

/// Verifies and stores the pieces of a download.
pub(super) trait Sink {
    /// Queues a piece. [`Self::results`] tells what becomes of it.
    fn store(&mut self, received: Received);
    /// Keeps the work going, and waits until pieces were stored or found corrupt. Cancel-safe.
    async fn results(&mut self) -> Result<Vec<Input>, LibraryError>;
}

/// A running download. Dropping it releases its sources.
pub(super) struct Fetcher {
    exchange: Arc<Exchange>,
    /// Identifies the download on the streams that it shares with others.
    id: u64,
    pub(super) manifest: Arc<Manifest>,
    /// The first of the pieces of which some extents are here.
    partial: Arc<[Selection]>,
    pub(super) planner: Download,
    events: mpsc::Sender<(PeerId, SourceEvent)>,
    inbox: mpsc::Receiver<(PeerId, SourceEvent)>,
    pub(super) sources: BTreeMap<PeerId, mpsc::Sender<Command>>,
    /// The sources that misbehaved; they are not used again.
    pub(super) left_out: BTreeSet<PeerId>,
    /// Received pieces that wait for the planner to store or discard them.
    pieces: BTreeMap<(PeerId, RequestId, Piece), Received>,
    /// The pieces that the planner has decided to store.
    accepted: Vec<Received>,
    pub(super) cut_through: Arc<CutThrough>,
    /// When bytes last arrived.
    pub(super) received_at: tokio::time::Instant,
    /// The pieces that have arrived since the caller last took this.
    pub(super) traffic: Traffic,
}

impl Fetcher {
    /// A download of the extents of `manifest` that `have` lacks. The `deferred` pieces will not be whole when it ends.
    pub(super) fn new(exchange: &Arc<Exchange>, manifest: Arc<Manifest>, have: ExtentSet, deferred: PieceSet) -> Self {
        let stored = manifest.whole_pieces(&have);
        let size = |piece| match stored.contains(piece) {
            true => manifest.piece_size(piece),
            false => Selection::missing(&manifest, piece, &have).bytes(&manifest),
        };
        let sizes = (0..stored.len()).map(Piece).map(size);
        let mut planner = Download::new(sizes, stored.clone(), WINDOW_BYTES, fastrand::Rng::new(), Instant::now());
        planner.set_own_id(exchange.cx.me);
        let missing = stored.missing().map(|piece| Selection::missing(&manifest, piece, &have));
        let partial = missing.filter(|selection| !selection.is_whole()).take(FOLLOW_SELECTIONS_MAX).collect();
        let cut_through = Arc::new(CutThrough::new(have, deferred, exchange.news.clone()));
        lock(&exchange.running).cut_through.insert(manifest.id(), Arc::clone(&cut_through));
        // Peers may have followed the package already.
        exchange.announce();
        let (events, inbox) = mpsc::channel(EVENT_QUEUE_MAX);
        Self {
            exchange: Arc::clone(exchange),
            id: fastrand::u64(..),
            manifest,
            partial,
            planner,
            events,
            inbox,
            sources: BTreeMap::new(),
            left_out: BTreeSet::new(),
            pieces: BTreeMap::new(),
            accepted: Vec::new(),
            cut_through,
            received_at: tokio::time::Instant::now(),
            traffic: Traffic::default(),
        }
    }

    /// Fetches until all pieces are in `sink`. Cancel-safe.
    pub(super) async fn run(&mut self, sink: &mut impl Sink) -> Result<(), LibraryError> {
        let mut now = Instant::now();
        loop {
            self.carry_out(now);
            for received in self.accepted.drain(..) {
                sink.store(received);
            }
            if self.planner.is_complete() {
                return Ok(());
            }
            let due = self.planner.poll_timeout().unwrap_or_else(|| Instant::now() + Duration::from_hours(1));
            tokio::select! {
                biased;
                results = sink.results() => {
                    now = Instant::now();
                    for input in results? {
                        if let Input::Stored { piece, .. } = input {
                            self.cut_through.on_stored(piece);
                        }
                        self.planner.handle_input(now, input);
                    }
                }
                () = sleep_until(due.into()) => {
                    now = Instant::now();
                    self.planner.handle_timeout(now);
                }
                Some((peer, event)) = self.inbox.recv() => {
                    now = Instant::now();
                    self.on_event(now, peer, event);
                    for _ in 0..EVENT_BATCH_MAX {
                        let Ok((peer, event)) = self.inbox.try_recv() else { break };
                        self.on_event(now, peer, event);
                    }
                }
            }
        }
    }

    /// The planner's progress, with the extents that were left out of its pieces.
    pub(super) fn progress(&self) -> Progress {
        let progress = self.planner.progress();
        let bytes = self.manifest.bytes();
        Progress { bytes, stored_bytes: bytes - (progress.bytes - progress.stored_bytes), ..progress }
    }

    /// Fetches from `peers` from now on, and from no others.
    pub(super) fn set_sources(&mut self, now: Instant, peers: BTreeSet<PeerId>) {
        let gone: Vec<PeerId> = self.sources.keys().filter(|peer| !peers.contains(peer)).copied().collect();
        for peer in gone {
            self.detach(&peer, Command::Detach(self.id));
            self.planner.handle_input(now, Input::SourceDown { source: peer });
        }
        let new: Vec<PeerId> = peers.into_iter().filter(|peer| !self.sources.contains_key(peer)).collect();
        for peer in new {
            let commands = self.exchange.source(peer);
            let attachment = Attachment {
                manifest: Arc::clone(&self.manifest),
                events: self.events.clone(),
                offer: None,
                partial: Arc::clone(&self.partial),
                cut_through: Some(Arc::clone(&self.cut_through)),
            };
            if commands.try_send(Command::Attach(self.id, attachment)).is_ok() {
                self.sources.insert(peer, commands);
            }
        }
    }

    /// Carries out the planner's pending outputs.
    pub(super) fn carry_out(&mut self, now: Instant) {
        while let Some(output) = self.planner.poll_output(now) {
            match output {
                Output::Request { source, request, pieces } => {
                    let missing = |piece| Selection::missing(&self.manifest, Piece(piece), &self.cut_through.had);
                    let selections: Vec<Selection> = pieces.map(missing).collect();
                    self.cut_through.on_requested(source, &selections);
                    if !self.send_command(source, Command::Pieces(self.id, request, selections)) {
                        let end = End::Busy(Duration::ZERO);
                        self.planner.handle_input(now, Input::Ended { source, request, end });
                    }
                }
                Output::Cancel { source, request, piece } => {
                    self.cut_through.end(source, |other| other == piece);
                    // If the cancellation cannot be queued, the only harm is that an unneeded piece arrives.
                    self.send_command(source, Command::Cancel(self.id, request, piece));
                }
                Output::Store { source, request, piece } => match self.pieces.remove(&(source, request, piece)) {
                    Some(received) => self.accepted.push(received),
                    None => self.planner.handle_input(now, Input::Corrupt { source, piece }),
                },
                Output::Discard { source, request, piece } => drop(self.pieces.remove(&(source, request, piece))),
                Output::Quarantine { source, fault } => {
                    logging::warn!(package = self.manifest.id().short(), peer = %source, %fault, "dropped a source");
                    self.left_out.insert(source);
                    self.detach(&source, Command::LeaveOut(self.id));
                }
                Output::Complete => {}
            }
        }
        // Drop the complete pieces that the planner neither stores nor discards.
        self.pieces.clear();
    }

    /// Queues `command` for `source`. Returns whether it was queued.
    fn send_command(&self, source: PeerId, command: Command) -> bool {
        let taken = self.sources.get(&source).is_some_and(|commands| commands.try_send(command).is_ok());
        if !taken {
            logging::debug!(peer = %source, "a source takes no more requests");
        }
        taken
    }

    fn on_event(&mut self, now: Instant, source: PeerId, event: SourceEvent) {
        if !self.sources.contains_key(&source) {
            return;
        }
        match event {
            SourceEvent::Up(have) => self.planner.handle_input(now, Input::SourceUp { source, have }),
            SourceEvent::Has(ranges) => {
                for (first, end) in ranges {
                    self.planner.handle_input(now, Input::SourceHas { source, pieces: first..end });
                }
            }
            // The source may just be committing its own download.
            // It is attached again if it still advertises the package.
            SourceEvent::Down => {
                self.planner.handle_input(now, Input::SourceDown { source });
                // Its complete pieces are stored first.
                self.carry_out(now);
                self.detach(&source, Command::Detach(self.id));
            }
            SourceEvent::Block { request, piece, traffic, whole, connections } => {
                self.planner.set_connections(&source, connections);
                self.exchange.cx.pace.note_moved(traffic.wire_bytes);
                self.traffic += traffic;
                self.received_at = tokio::time::Instant::now();
                if let Some(whole) = whole {
                    self.pieces.insert((source, request, piece), *whole);
                }
                let bytes = traffic.plain_bytes as u32;
                self.planner.handle_input(now, Input::Received { source, request, piece, bytes });
            }
            SourceEvent::Ended(request, end) => self.planner.handle_input(now, Input::Ended { source, request, end }),
            // A fetch pushes nothing, so it ignores push states.
            SourceEvent::Push(_) => {}
            SourceEvent::Misbehaved(reason) => {
                logging::debug!(peer = %source, reason, "a source broke the protocol");
                self.planner.handle_input(now, Input::Misbehaved { source });
            }
        }
    }

    fn detach(&mut self, peer: &PeerId, command: Command) {
        self.pieces.retain(|(source, ..), _| source != peer);
        self.cut_through.end(*peer, |_| true);
        if let Some(commands) = self.sources.remove(peer) {
            let _ = commands.try_send(command);
        }
    }
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        self.cut_through.set_in_ring(false);
        lock(&self.exchange.running).cut_through.retain(|_, other| !Arc::ptr_eq(other, &self.cut_through));
        while let Some(peer) = self.sources.keys().next().copied() {
            self.detach(&peer, Command::Detach(self.id));
        }
    }
}
