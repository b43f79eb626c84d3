//! One node's replica of a track's [history](crate::relay::history), repaired by fetching missing ranges from other members.
//!
//! The node *searches* when a durable subscriber waits for objects that the ring buffers lack, and once when it finds a *kept*
//! publication (one with a retention). In a search it asks members for their holdings, and fetches what it lacks, one slice at a
//! time. When nothing is left to fetch, the search ends, and the durable subscribers report the remaining holes as gaps.
//!
//! A node with a subscriber is a member anyway. [`keeping`] decides when a node stays a member without one, and [`handover`]
//! passes that duty on when the node stops.

mod handover;
mod keeping;
mod reports;
mod search;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, TrackName, backoff};
use banyan_tree::{Right, State, Tree};

pub use self::handover::HandoverState;
use self::{
    handover::Handover,
    reports::Reports,
    search::{Member, Reach, Scope, Search, running_epoch},
};
use super::{Control, Mesh, explain::inspect};
use crate::relay::{
    Epochs, Track, TrackConfig,
    epochs::{Buffer, YOUNG},
    history::{Fetch, HistoryMessage, Holdings, Keep, Need, Position, Register, SubscriberReport, without},
};

/// How long a fetch waits for further answers, which may name a better holder.
const CHOICE_DELAY: Duration = Duration::from_millis(100);
/// The first and the longest pause after a failed fetch.
const FAILURE_PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// The pause before a search is repeated for the same waits, and before a search that cannot end asks its members again.
const REPEAT_PAUSE: Duration = Duration::from_secs(5);

/// Maximum number of ranges that one fetch may record as missing from a publisher's store.
const NOT_IN_STORE_MAX: usize = 64;

/// The history of one track at one node.
#[derive(Debug, Default)]
pub struct Replica {
    search: Option<Search>,
    /// The cause of the last search, and its end.
    last: Option<(Cause, Instant)>,
    /// The current epoch (publication number) at the time when this node copied the history; `Some(None)` if there was none.
    copied: Option<Option<u64>>,
    /// Whether a member has offered kept objects since the last copy. They are worth a copy even without an origin.
    is_offered: bool,
    /// The greatest epoch that rows (gossiped peer-table entries) have named beside this node's own kept publication.
    rival: u64,
    /// The epoch and the retention that a member has reported. The report may arrive before the publication's first frame.
    promised: Option<(u64, Keep)>,
    /// The children that were told the retention, with their tickets.
    told: BTreeSet<(PeerId, u64)>,
    is_fetching: bool,
    /// Whether the stored list of this node's earlier publications (its register) was read.
    has_recalled: bool,
    /// The end position of each range of retained objects for which this node stays in the track without a subscriber.
    charge: Vec<Position>,
    /// The stopping peers whose heir this node is, each with the time of its last message.
    givers: BTreeMap<PeerId, Instant>,
    /// Set once this node stops.
    handover: Option<Handover>,
    reports: Reports,
}

/// What a search was begun for: the positions at which durable subscribers waited, and the current epoch.
type Cause = (Vec<(Need, Position)>, Option<u64>);

/// The result of [`Replica::advance`].
#[derive(Debug, Default)]
pub struct ReplicaStep {
    /// A stream to open. Pass the fetch to [`Replica::on_fetched`] when the stream has ended, for whatever reason.
    pub fetch: Option<Fetch>,
    /// Whether the durable subscribers must be woken.
    pub has_news: bool,
    /// Whether [`Replica::advance`] must be called again soon.
    pub is_busy: bool,
}

impl Replica {
    /// Loads this node's earlier publications of the track from its `register`, once. Call it before each message and each call
    /// of `advance`.
    pub fn recall<B: Buffer>(
        &mut self,
        (now, wall_ms): (Instant, u64),
        mesh: &Mesh,
        (name, epochs): (&TrackName, &mut Epochs<B>),
        register: &Register,
    ) {
        // Without another origin, the last publication of a node that has just started may be about to be resumed.
        if self.has_recalled || now < mesh.started + YOUNG && !inspect::has_origin(mesh, name) {
            return;
        }
        self.has_recalled = true;
        register.recall(now, wall_ms, name, running_epoch(mesh, name).unwrap_or(0), epochs);
    }

    /// Handles a message from the linked peer `from`. Advance the replica and wake the durable subscribers afterwards.
    pub fn on_message<B: Buffer>(
        &mut self,
        now: Instant,
        mesh: &mut Mesh,
        (name, epochs): (&TrackName, &mut Epochs<B>),
        from: PeerId,
        message: HistoryMessage,
    ) {
        match message {
            HistoryMessage::Keep(epoch, keep) => {
                self.promised = Some((epoch, keep));
                self.reports.takers.insert(from);
            }
            HistoryMessage::Reached { name: follower, position: (epoch, id), digest } => {
                let report = SubscriberReport { name: follower, position: Position::new(epoch, id), digest };
                self.on_report(mesh, name, from, report);
            }
            HistoryMessage::Ask => {
                let mut holdings = Holdings::default();
                if mesh.may_read_history(name, &from) {
                    holdings = epochs.archive.holdings(now, epochs.buffer());
                }
                mesh.send_history(from, name, HistoryMessage::Holdings(holdings));
            }
            HistoryMessage::Holdings(holdings) => {
                let Some(member) = self.search.as_mut().and_then(|search| search.members.get_mut(&from)) else {
                    return;
                };
                if member.holdings.is_some() || !holdings.is_bounded() {
                    return;
                }
                let running = running_epoch(mesh, name);
                epochs.archive.learn(now, member.since, &holdings, running);
                for held in &holdings.0 {
                    self.is_offered |= held.keep.is_some_and(|keep| !keep.is_stored()) && !held.spans.is_empty();
                    let Some(keep) = held.keep else { continue };
                    if Some(held.epoch) == running {
                        // The answer may arrive before the parent's `Keep` message.
                        self.promised = Some((held.epoch, keep));
                    } else if let Some(buffer) = epochs.stored(held.epoch) {
                        // A publication can be over before this node has learned its retention from a parent.
                        buffer.with(|track| {
                            if track.keep().is_none() {
                                track.set_keep(Some(keep));
                            }
                        });
                    }
                }
                member.holdings = Some(holdings);
                member.has_answered = true;
            }
            HistoryMessage::Take => {
                let taking = self.on_take(now, mesh, name, epochs, from);
                mesh.send_history(from, name, HistoryMessage::Taking(taking));
            }
            HistoryMessage::Taking(taking) => {
                if let Some(handover) = &mut self.handover {
                    handover.on_answer(now, from, taking);
                }
            }
        }
    }

    /// Does the work that is due. Call it several times a second, and after each message and fetch.
    pub fn advance<B: Buffer>(
        &mut self,
        now: Instant,
        mesh: &mut Mesh,
        name: &TrackName,
        epochs: &mut Epochs<B>,
    ) -> ReplicaStep {
        let is_handing_over = self.advance_handovers(now, mesh, name);
        self.send_due_reports(now, mesh, name, epochs);
        let mut step = self.advance_search(now, mesh, name, epochs);
        step.is_busy |= is_handing_over;
        step
    }

    fn advance_search<B: Buffer>(
        &mut self,
        now: Instant,
        mesh: &mut Mesh,
        name: &TrackName,
        epochs: &mut Epochs<B>,
    ) -> ReplicaStep {
        let is_current_kept = self.spread_keep(mesh, name, epochs);
        let is_kept = is_current_kept || self.is_offered;
        let live = live_epoch(mesh, name);
        let has_news = std::mem::replace(&mut epochs.archive.live, live) != live;
        let mut waits = epochs.archive.waits();
        let has_ended = epochs.buffer().is_some_and(|buffer| buffer.with(|track| track.end().is_some()));
        if inspect::has_origin(mesh, name) && !has_ended {
            // Newer objects arrive through the tree. The tree of an ended publication may hide a later one with a smaller epoch.
            waits.retain(|(need, _)| *need > Need::Newer);
        }
        let need = waits.iter().map(|(need, _)| *need).max();
        let epoch = epochs.buffer().map(Buffer::epoch);
        // An origin that was frozen or cut off must learn whether another publication has begun since its own.
        if is_current_kept && live == epoch && mesh.tree(name).is_some_and(|tree| tree.state() == State::Origin) {
            let greatest = mesh.table().publications(name).next_back().map_or(0, |(epoch, ..)| epoch);
            if Some(greatest) > epoch && greatest > self.rival {
                self.rival = greatest;
                self.copied = None;
                self.search = None;
            }
        }
        let is_heir = !self.givers.is_empty();
        // Objects in a publisher's store need no copy. The publisher's own node still searches, in order to learn of a later
        // publication.
        let needs_no_copy =
            epochs.buffer().is_some_and(|buffer| buffer.with(|track| track.is_stored() && !track.is_origin()));
        let must_copy = is_heir || is_kept && !needs_no_copy && self.copied != Some(epoch);
        if self.search.as_ref().is_some_and(|search| search.horizon.map(|horizon| horizon.epoch()) != epoch) {
            self.search = None;
        }
        let is_due = match &self.last {
            Some(((last_waits, last_epoch), ended)) => {
                *last_waits != waits || *last_epoch != epoch || now >= *ended + REPEAT_PAUSE
            }
            None => true,
        };
        if self.search.is_none() && (must_copy || need.is_some() && is_due) {
            self.search = Some(Search::new(now, epochs));
        }
        let mut step = ReplicaStep { is_busy: need > Some(Need::Newer), has_news, fetch: None };
        epochs.set_wanted(first_wanted(&waits));
        epochs.archive.awaits_holder &= need > Some(Need::Newer);
        let Some(search) = &mut self.search else {
            return step;
        };
        for (_, at) in &waits {
            if let Some(id) = at.id() {
                search.wanted.entry(at.epoch()).and_modify(|first| *first = id.min(*first)).or_insert(id);
            }
        }
        for giver in self.givers.keys() {
            search.members.entry(*giver).or_insert_with(|| Member::new(now));
        }
        search.add_members(now, mesh, name, epochs, Reach::Near);
        let awaits_answers = search.ask(now, mesh, name);
        if self.is_fetching || now < search.paused_until || awaits_answers && now < search.began + CHOICE_DELAY {
            return ReplicaStep { is_busy: true, ..step };
        }
        step.fetch = match search.next_fetch(mesh, name, epochs, Scope::Wanted) {
            None if is_heir || must_copy && need <= Some(Need::Newer) => {
                search.next_fetch(mesh, name, epochs, Scope::All)
            }
            fetch => fetch,
        };
        self.is_fetching = step.fetch.is_some();
        if !self.is_fetching {
            self.release_givers(now, mesh, name, epochs);
        }
        if self.is_fetching || awaits_answers {
            return ReplicaStep { is_busy: true, ..step };
        }
        let Some(search) = &mut self.search else { return step };
        if need == Some(Need::Hole) && search.add_members(now, mesh, name, epochs, Reach::Wider) {
            search.ask(now, mesh, name);
            return step;
        }
        if need > Some(Need::Newer) {
            let entries = mesh.table().iter().filter_map(|(_, row)| row.tracks.get(name));
            epochs.archive.in_rows = entries.map(|entry| entry.epoch).collect();
        }
        // The durable subscribers of a publication that is not kept want its new objects more than old ones.
        let is_patient = is_kept || epoch.is_none();
        let mut is_over = !waits.is_empty() || search.may_end(now, mesh, name, epochs, None);
        is_over &= self.givers.is_empty();
        epochs.archive.awaits_holder = false;
        for wait in &waits {
            let awaits_holder = is_patient && search.awaits_holder(now, mesh, name, epochs, *wait);
            epochs.archive.awaits_holder |= awaits_holder;
            if !awaits_holder && search.may_end(now, mesh, name, epochs, Some(*wait)) {
                let epoch = wait.1.epoch();
                let searched_to = search.searched_to(mesh, name, epochs, wait.1);
                epochs.archive.answer(*wait, searched_to, search.origin_next(now, mesh, name, epochs, epoch));
                step.has_news |= wait.0 > Need::Newer;
            } else {
                is_over = false;
            }
        }
        if !is_over {
            for member in search.members.values_mut() {
                if member.holdings.is_some() && now >= member.since + REPEAT_PAUSE {
                    member.ask_again(now);
                }
            }
            return step;
        }
        if need <= Some(Need::Newer) && is_kept {
            self.copied = Some(epoch);
            self.is_offered = false;
        }
        self.search = None;
        self.last = Some(((waits, epoch), now));
        ReplicaStep { has_news: true, is_busy: true, ..step }
    }

    /// Applies the retention to the current ring buffer, and tells the children. Returns whether the current publication has a
    /// retention.
    fn spread_keep<B: Buffer>(&mut self, mesh: &mut Mesh, name: &TrackName, epochs: &Epochs<B>) -> bool {
        let Some(buffer) = epochs.buffer() else { return false };
        let promised = self.promised.take_if(|(epoch, _)| *epoch == buffer.epoch());
        let is_origin = mesh.tree(name).is_some_and(|tree| tree.state() == State::Origin);
        let keep = buffer.with(|track| {
            if let (Some((_, keep)), None, false) = (promised, track.keep(), is_origin) {
                track.set_keep(Some(keep));
            }
            track.keep()
        });
        let Some(keep) = keep else { return false };
        let children: BTreeSet<(PeerId, u64)> = mesh.tree(name).into_iter().flat_map(Tree::children).collect();
        for (child, _) in children.difference(&self.told) {
            mesh.send_history(*child, name, HistoryMessage::Keep(buffer.epoch(), keep));
        }
        self.told = children;
        // A child that is not linked is told later.
        self.told.retain(|(child, _)| mesh.links.link(child).is_some());
        true
    }

    /// Stores the result of a fetch. `new_buffer` creates the state of a publication of which this node has no ring buffer.
    /// Afterwards, call `advance` and wake the readers.
    pub fn on_fetched<B: Buffer>(
        &mut self,
        now: Instant,
        epochs: &mut Epochs<B>,
        fetch: Fetch,
        (config, new_buffer): (TrackConfig, impl FnOnce(u64, Track) -> B),
    ) {
        self.is_fetching = false;
        let Some(search) = &mut self.search else { return };
        let Some(member) = search.members.get_mut(&fetch.holder()) else { return };
        if fetch.reached == fetch.from {
            member.failures = member.failures.saturating_add(1);
            search.paused_until = now + backoff(FAILURE_PAUSES, member.failures - 1);
            // Other members may have got the objects from the failed holder meanwhile.
            for member in search.members.values_mut() {
                member.ask_again(now);
            }
            return;
        }
        let mut publications = member.holdings.iter_mut().flat_map(|holdings| &mut holdings.0);
        let Some(held) = publications.find(|held| held.epoch == fetch.epoch) else { return };
        let sent = (fetch.from, fetch.reached);
        held.spans = held.spans.iter().flat_map(|span| without(*span, [sent])).collect();
        let chunks = fetch.into_chunks();
        if held.in_store.is_some() {
            let lacking = without(sent, chunks.iter().map(|chunk| (chunk.id, chunk.end())));
            search.not_in_store.extend(lacking.into_iter().take(NOT_IN_STORE_MAX).map(|range| (held.epoch, range)));
        }
        let Some(first) = chunks.first() else { return };
        if epochs.stored(held.epoch).is_none() {
            let mut track = Track::new(config, held.mode, first.id);
            track.set_keep(held.keep);
            track.set_framing(held.framing);
            epochs.archive.store(new_buffer(held.epoch, track));
        }
        epochs.set_wanted(first_wanted(&epochs.archive.waits()));
        if let Some(buffer) = epochs.stored(held.epoch) {
            buffer.with(|track| track.fill(now, &chunks, held));
        }
    }
}

/// The earliest object that a durable subscriber waits for.
fn first_wanted(waits: &[(Need, Position)]) -> Option<Position> {
    waits.iter().find(|(need, _)| *need == Need::Hole).map(|(_, at)| *at)
}

/// The epoch that the tree follows, if its origin is alive and has not ended it.
fn live_epoch(mesh: &Mesh, name: &TrackName) -> Option<u64> {
    let source = mesh.tree(name)?.source()?;
    let entry = mesh.table().live(&source.origin)?.tracks.get(name)?;
    if entry.role == Role::Origin && entry.epoch == source.epoch { Some(source.epoch) } else { None }
}

impl Mesh {
    /// Whether the rules let `peer` have the kept objects of `track`.
    #[must_use]
    pub fn may_read_history(&self, track: &TrackName, peer: &PeerId) -> bool {
        self.allows(Right::Subscribe, track, peer) || self.allows(Right::Publish, track, peer)
    }

    fn send_history(&mut self, to: PeerId, track: &TrackName, message: HistoryMessage) {
        self.send(to, Control::Kept { track: track.clone(), message });
    }
}
