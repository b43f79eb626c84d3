//! Pushing a package: offers it to the targets, tracks their progress, and lets them install it together.
//!
//! The targets form a *ring*: each piece is offered to one of them, and the others fetch it from their neighbours. A *round*
//! serves all targets that lack the package, in *waves* of as many as can be served at a time.

mod late_receivers;
mod own;
mod transfer;
mod verdict;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, sort};
use banyan_library::{
    Availability, Recipient, Signal, Subject, TARGETS_MAX, TargetTable, Topology,
    bitfield::PieceSet,
    catalog::Holding,
    manifest::Manifest,
    push::{Offers, Targets},
    wire::{OFFER_PEERS_MAX, Offer, PushState},
};
use banyan_proto::views::library::{JobView, SourceView};
use banyan_system::text::some_of;
use tokio::{
    sync::{mpsc, watch},
    time::{MissedTickBehavior, interval},
};

use super::{
    Sender, Transfer,
    targets::{self, Absent},
};
use crate::library::{
    error::LibraryError,
    exchange::{Attachment, Command, EVENT_QUEUE_MAX, PushReceiver, SourceEvent},
    jobs::{Job, Kind},
    meters::{Reading, Stage},
    packages::{Held, Selector},
    port::Rows,
    receiver::IncomingPush,
};

/// The interval between progress reports.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of nodes listed in a message; `banyan library jobs ID` shows all targets.
const NAMED_MAX: usize = 20;
/// Maximum number of queued events that are handled before more pieces are offered.
const EVENT_BATCH_MAX: usize = 64;

impl Sender {
    pub(crate) async fn push(
        self: &Arc<Self>,
        selector: &Selector,
        to: &Targets,
        activate_when: Option<u8>,
    ) -> Result<JobView, LibraryError> {
        let Rows { rows: live, without_library, .. } = self.cx.port.current_rows().await?;
        let (peers, mut absent) = targets::select(to, &live, &self.cx.port.peers().await.unwrap_or_default());
        let complete = [Some(Holding::Complete), Some(Holding::Installed)];
        let found = self.packages.find(selector, |version| complete.contains(&version.here))?;
        let package = found.version.package;
        let (_, _, local) = self.packages.find_local(package)?;
        // The target `all` means only the nodes that share a folder.
        absent.retain(|absent| *to != Targets::All || !without_library.contains(&absent.peer));
        let inventory = self.packages.inventory();
        let Some(Held::Complete { manifest, .. }) = inventory.held.get(&package).cloned() else {
            let damage = local.damage().unwrap_or_default();
            return Err(LibraryError::Damaged(format!("{} is not what was fetched: {damage}", found.name)));
        };
        if !inventory.is_served(package) {
            return Err(LibraryError::NotFound(format!(
                "{} is not offered to others: see --library-allow",
                found.name
            )));
        }
        if peers.is_empty() {
            let why = join_clauses(absent.iter().map(Absent::describe));
            return Err(LibraryError::NotFound(format!("no other node with a shared folder matches{why}")));
        }
        // The targets that wait for each other all need their links at once.
        if peers.len() > TARGETS_MAX && activate_when.is_some() {
            let text = format!("{} nodes match, but --activate-when takes at most {TARGETS_MAX}", peers.len());
            return Err(LibraryError::Busy(text));
        }
        let subject = Subject::of_title(&local.title.name, &local.title.version);
        let job = self.jobs.begin(Kind::Push, package, subject, None)?;
        job.set_bytes(0, manifest.bytes() * peers.len() as u64);
        let mut targets = TargetTable::new(activate_when);
        for peer in peers {
            targets.add(peer, Availability::Able, None);
        }
        for Absent { peer, label, availability, .. } in absent {
            targets.add(peer, availability, label);
        }
        let push = Push::new(Arc::clone(self), Arc::clone(&job), manifest, targets);
        self.cx.spawn(Push { activate_when, ..push }.run());
        Ok(job.view())
    }
}

/// Joins the first `NAMED_MAX` clauses, each preceded by a semicolon, and adds the number of omitted ones.
fn join_clauses(clauses: impl Iterator<Item = String>) -> String {
    let clauses: Vec<String> = clauses.collect();
    let more = (clauses.len() > NAMED_MAX).then(|| format!("and {} more", clauses.len() - NAMED_MAX));
    clauses.into_iter().take(NAMED_MAX).chain(more).flat_map(|clause| ["; ".to_owned(), clause]).collect()
}

struct Push {
    sender: Arc<Sender>,
    job: Arc<Job>,
    manifest: Arc<Manifest>,
    /// The percentage of targets that must have the package before any installs it; `None`: no installation.
    activate_when: Option<u8>,
    targets: TargetTable,
    /// The queues of the targets that have an offer of the present round.
    commands: BTreeMap<PeerId, mpsc::Sender<Command>>,
    /// The offer of a transfer to this node itself, until that has ended.
    own: Option<IncomingPush>,
    /// Whether this node is a target, and its source lies where the copy would.
    is_source_in_place: bool,
    /// The paths that some target of a transfer has not got with the rest, each with the reason.
    left_out: BTreeMap<String, String>,
    /// Set if this is the push of something that this node sends.
    transfer: Option<Arc<Transfer>>,
    /// During a round: the pieces offered to each target. The server reads them.
    offers: Option<watch::Sender<Offers>>,
    /// The meters at the start of the work for the present wave, if that has begun.
    begun: Option<Reading>,
}

impl Push {
    /// A push that installs nothing, and is not that of a transfer.
    fn new(sender: Arc<Sender>, job: Arc<Job>, manifest: Arc<Manifest>, targets: TargetTable) -> Self {
        Self {
            sender,
            job,
            manifest,
            activate_when: None,
            targets,
            commands: BTreeMap::new(),
            own: None,
            is_source_in_place: false,
            left_out: BTreeMap::new(),
            transfer: None,
            offers: None,
            begun: None,
        }
    }

    async fn run(mut self) {
        let result = self.round().await;
        self.end(result);
    }

    fn end(&self, result: Result<(), LibraryError>) {
        self.report_progress();
        self.note_outcome(result.is_ok());
        self.job.end(result);
    }

    /// Offers the package to the targets that are expected to get it, and follows them until each has it or has dropped out.
    async fn round(&mut self) -> Result<(), LibraryError> {
        loop {
            self.wave().await?;
            if self.targets.pending().next().is_none() {
                return Ok(());
            }
        }
    }

    /// The part of a round for as many targets as can be served at a time.
    async fn wave(&mut self) -> Result<(), LibraryError> {
        let (bytes, done) = (self.manifest.bytes(), self.targets.values().filter(|target| target.is_done()).count());
        self.job.set_bytes(bytes * done as u64, bytes * (done + self.targets.pending().count()) as u64);
        let meters = Arc::clone(&self.sender.cx.meters);
        let begun = self.begun.take().unwrap_or_else(|| meters.read());
        let (me, mut wave) = (self.sender.cx.me, self.targets.begin_round(Instant::now()));
        if wave.contains(&me) {
            wave.retain(|peer| *peer != me);
            self.offer_to_self().await;
        }
        let offers = Offers::new(self.manifest.piece_sizes(), wave.iter().copied());
        let offers = self.offers.insert(watch::Sender::new(offers));
        self.sender.exchange.set_offers(&self.job, Some(offers.subscribe()));
        let (events, mut inbox) = mpsc::channel(EVENT_QUEUE_MAX);
        let result = meters.time_task(Stage::Schedule, self.follow(wave, &events, &mut inbox)).await;
        drop(inbox);
        if let Some(own) = self.own.take() {
            own.withdraw();
        }
        let answered = self.targets.end_round(result.is_err());
        self.send_signals();
        self.commands.clear();
        self.sender.exchange.set_offers(&self.job, None);
        if let Some(offers) = self.offers.take() {
            let offers = offers.borrow();
            for (peer, target) in self.targets.iter_mut().filter(|(peer, _)| **peer != me) {
                target.bytes = offers.have_bytes(peer);
            }
        }
        self.collect_reports(&answered, &begun).await;
        result
    }

    /// The offer for a target that may also fetch from the other targets `peers`.
    fn offer(&self, peers: Vec<PeerId>) -> Offer {
        let (name, version) = (self.job.name.clone(), self.job.version.clone());
        Offer { package: self.manifest.id(), name, version, install: self.activate_when.is_some(), peers }
    }

    /// Offers the package to the target `peer`.
    fn attach(&mut self, peer: PeerId, events: &mpsc::Sender<(PeerId, SourceEvent)>) {
        // The ring is in the order of the ids: the target with the next higher id is the nearest upstream.
        let others = self.targets.range(peer..).skip(1).chain(self.targets.range(..peer));
        let ring = others.filter(|(other, target)| target.is_in_wave() && **other != self.sender.cx.me);
        let offer = self.offer(ring.map(|(other, _)| *other).take(OFFER_PEERS_MAX).collect());
        let (manifest, events) = (Arc::clone(&self.manifest), events.clone());
        let attached =
            Attachment { manifest, events, offer: Some(Arc::new(offer)), partial: Arc::default(), cut_through: None };
        let commands = self.sender.exchange.source(peer);
        if commands.try_send(Command::Attach(self.job.id, attached)).is_ok() {
            self.targets.handle_attached(peer);
            self.commands.insert(peer, commands);
        }
    }

    /// Sends the targets the signals that are pending for them.
    fn send_signals(&mut self) {
        while let Some((peer, signal)) = self.targets.poll_signal() {
            let command = match signal {
                Signal::Install => Command::Install(self.job.id),
                Signal::Withdraw => Command::Withdraw(self.job.id),
                Signal::Detach => Command::Detach(self.job.id),
            };
            if let Some(commands) = self.commands.get(&peer) {
                // A failed send means that the target is unreachable.
                let _ = commands.try_send(command);
            }
        }
    }

    async fn follow(
        &mut self,
        wave: Vec<PeerId>,
        events: &mpsc::Sender<(PeerId, SourceEvent)>,
        inbox: &mut mpsc::Receiver<(PeerId, SourceEvent)>,
    ) -> Result<(), LibraryError> {
        for peer in wave {
            self.attach(peer, events);
        }
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.exempt_far().await;
        loop {
            tokio::select! {
                error = self.job.interrupted() => return Err(error),
                Some((peer, event)) = inbox.recv() => {
                    self.on_event(peer, event);
                    for _ in 0..EVENT_BATCH_MAX {
                        let Ok((peer, event)) = inbox.try_recv() else { break };
                        self.on_event(peer, event);
                    }
                    self.offer_pieces();
                }
                _ = tick.tick() => {
                    self.check_transfer()?;
                    self.follow_own_offer()?;
                    self.save_done().await;
                    self.give_up_lost();
                    self.exempt_far().await;
                    self.offer_pieces();
                    self.report_progress();
                }
            }
            let decided = self.targets.decide();
            self.send_signals();
            if let Some(result) = decided {
                return result.map_err(|count| self.failure_error(count));
            }
        }
    }

    /// Offers all pieces at once to the targets in other sites, which are behind slow links.
    async fn exempt_far(&self) {
        // A check for saturated links may mistake a busy link for a slow one, so none is made while the ring keeps up.
        let is_keeping_up = self.offers.as_ref().is_some_and(|offers| offers.borrow().is_keeping_up());
        let Some(peers) = self.sender.cx.port.positions(!is_keeping_up).await else { return };
        let ring = self.targets.iter().filter(|(peer, target)| target.is_in_wave() && **peer != self.sender.cx.me);
        let targets: Vec<PeerId> = ring.map(|(peer, _)| *peer).collect();
        let far = Topology { me: self.sender.cx.me, peers, pusher: None }.exempt(&targets);
        self.change_offers(|offers| far.into_iter().for_each(|peer| offers.exempt(Instant::now(), peer)));
    }

    fn give_up_lost(&mut self) {
        for peer in &self.targets.handle_timeout(Instant::now()) {
            self.change_offers(|offers| offers.handle_out(peer));
        }
    }

    /// Offers more pieces to the targets.
    fn offer_pieces(&self) {
        let (mut count, connections) = (0, self.sender.exchange.connections());
        self.change_offers(|offers| {
            offers.set_connections(connections);
            count = std::iter::from_fn(|| offers.poll_offer(Instant::now())).count();
        });
        if count > 0 {
            self.sender.exchange.announce();
        }
    }

    fn change_offers(&self, change: impl FnOnce(&mut Offers)) {
        if let Some(offers) = &self.offers {
            offers.send_modify(change);
        }
    }

    fn on_event(&mut self, peer: PeerId, event: SourceEvent) {
        if !self.targets.contains_key(&peer) {
            return;
        }
        let Some(offers) = &self.offers else { return };
        let now = Instant::now();
        offers.send_modify(|offers| match event {
            SourceEvent::Push(reported) => {
                if matches!(reported, PushState::Refused(_) | PushState::Failed(_)) {
                    offers.handle_out(&peer);
                } else if !offers.is_up(&peer) {
                    offers.handle_up(now, peer, PieceSet::empty(self.manifest.piece_count()));
                }
                self.targets.handle_state(peer, reported);
            }
            SourceEvent::Has(ranges) => {
                if !offers.is_up(&peer) {
                    offers.handle_up(now, peer, PieceSet::empty(self.manifest.piece_count()));
                }
                ranges.into_iter().for_each(|(first, end)| offers.handle_has(now, &peer, first..end));
            }
            SourceEvent::Down => {
                self.targets.handle_down(now, peer);
                offers.handle_down(&peer);
            }
            SourceEvent::Misbehaved(reason) => {
                self.targets.handle_misbehaved(peer, reason);
                offers.handle_out(&peer);
            }
            // A push fetches nothing, so it ignores these events.
            SourceEvent::Up(_) | SourceEvent::Block { .. } | SourceEvent::Ended(..) => {}
        });
    }

    fn failure_error(&self, what: String) -> LibraryError {
        LibraryError::PushFailed(what + &self.describe_failures())
    }

    /// Notes who lacks the package although the push `has_succeeded`, and what the targets have remarked.
    fn note_outcome(&self, has_succeeded: bool) {
        let (Job { name, version, .. }, lacking) = (&*self.job, self.describe_failures());
        let (done, all) = (self.targets.values().filter(|target| target.is_done()).count(), self.targets.len());
        let pushed = (has_succeeded && !lacking.is_empty())
            .then(|| format!("pushed {name} {version} to {done} of {all}{lacking}"));
        let mut remarks: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (peer, target) in self.targets.iter() {
            if let Some(reported) = target.remark.as_deref().filter(|text| !text.is_empty()) {
                let name = target.label.clone().unwrap_or_else(|| peer.to_string());
                remarks.entry(reported).or_default().push(name);
            }
        }
        let remarks = remarks.into_iter().map(|(reported, mut names)| {
            sort::ascending(&mut names);
            format!("{}: {reported}", some_of(&names, NAMED_MAX, ", "))
        });
        let clauses: Vec<String> = pushed.into_iter().chain(remarks).chain(self.job.view().note).collect();
        if !clauses.is_empty() {
            self.job.note([some_of(&clauses, NAMED_MAX, "; ")]);
        }
    }

    /// A clause for each selected node that will not get the package.
    fn describe_failures(&self) -> String {
        let failed = self.targets.iter().filter(|(_, target)| !target.can_succeed()).map(|(peer, target)| {
            format!("{}: {}", self.label(peer, target).unwrap_or_else(|| peer.to_string()), target.state_text())
        });
        let unknown = self.targets.unknown().iter().map(|choice| format!("{choice} is not known"));
        join_clauses(failed.chain(unknown))
    }

    /// The present label of a target, or else its last known one.
    fn label(&self, peer: &PeerId, target: &Recipient) -> Option<String> {
        self.sender.packages.label(peer).or_else(|| target.label.clone())
    }

    fn report_progress(&self) {
        let whole = self.manifest.bytes();
        let view = |(peer, target): (&PeerId, &Recipient)| {
            let peer_id = peer.to_string();
            SourceView {
                label: self.label(peer, target),
                peer_id,
                bytes: if target.is_ready() {
                    whole
                } else {
                    let offers = self.offers.as_ref().filter(|_| *peer != self.sender.cx.me);
                    offers.map_or(target.bytes, |offers| offers.borrow().have_bytes(peer))
                },
                rate: 0.0,
                state: target.state_text(),
            }
        };
        let unknown = |choice: &String| SourceView {
            peer_id: String::new(),
            label: Some(choice.clone()),
            bytes: 0,
            rate: 0.0,
            state: "lost".to_owned(),
        };
        let targets: Vec<SourceView> =
            self.targets.iter().map(view).chain(self.targets.unknown().iter().map(unknown)).collect();
        self.report_receivers(&targets);
        // While a round of a transfer runs, targets that have dropped out do not count.
        let is_round = self.transfer.is_some() && self.targets.pending().next().is_some();
        let counted = || self.targets.values().zip(&targets).filter(|(target, _)| !is_round || target.can_succeed());
        let all = if is_round { counted().count() } else { targets.len() };
        let (bytes, total) = (counted().map(|(_, view)| view.bytes).sum(), whole.saturating_mul(all as u64));
        self.job.set_push_progress((bytes, self.transfer.is_some().then_some(total)), targets);
    }
}
