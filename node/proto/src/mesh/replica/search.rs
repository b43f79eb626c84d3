//! A search for missing history: which members are asked, what is fetched from them, and when the search gives up.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, TrackName, sort, table::Status};
use banyan_tree::{Right, State, Tree};

use crate::{
    mesh::{Mesh, explain::inspect},
    relay::{
        Epochs, Integrity,
        epochs::Buffer,
        history::{Fetch, HistoryMessage, Holdings, Need, Position, without},
    },
};

/// Number of members that are asked at a time. Further ones are asked only while a durable subscriber waits at a hole.
const ASKED_AT_ONCE: usize = 8;
/// Maximum number of members that are asked in one search.
const ASKED_MAX: usize = 64;
/// The interval between queries to a member that has not answered, and the time after which the search does without it.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The failed fetches after which a holder is given up. With their pauses they take half a minute.
const FAILURES_MAX: u32 = 10;
/// A node that has just started does not know its mesh yet, and ends no search.
const START_UP: Duration = Duration::from_secs(3);
/// How long a search waits for holders that are unreachable: frozen, restarting, or beyond a partition.
const PATIENCE: Duration = Duration::from_secs(60);

/// One search.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) began: Instant,
    /// The end of the current ring buffer when the search began. The answers cover no later object.
    pub(super) horizon: Option<Position>,
    /// For each publication in which a durable subscriber has waited: the first object that was waited for.
    pub(super) wanted: BTreeMap<u64, u64>,
    pub(super) members: BTreeMap<PeerId, Member>,
    /// No fetch begins before this time.
    pub(super) paused_until: Instant,
    /// The objects that a publisher's store has turned out to lack: the epoch (publication number), and the half-open range.
    pub(super) not_in_store: BTreeSet<(u64, (u64, u64))>,
}

/// The objects that a fetch is chosen from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Scope {
    /// Those that durable subscribers wait for, and the later ones of the same publications.
    Wanted,
    All,
}

/// Which members are added to a search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// The first few, among those that need no new link.
    Near,
    /// A few more, linked or not.
    Wider,
}

/// A member that is asked in a search.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) since: Instant,
    /// The time of the last query or dial, and whether it was a query.
    tried: Option<(Instant, bool)>,
    /// The member's answer, without the objects that it has already sent.
    pub(super) holdings: Option<Holdings>,
    /// Whether the member has answered any query of this search.
    pub(super) has_answered: bool,
    pub(super) failures: u32,
}

impl Member {
    pub(super) const fn new(now: Instant) -> Self {
        Self { since: now, tried: None, holdings: None, has_answered: false, failures: 0 }
    }

    pub(super) fn ask_again(&mut self, now: Instant) {
        *self = Self { has_answered: self.has_answered, failures: self.failures, ..Self::new(now) };
    }
}

impl Search {
    pub(super) fn new<B: Buffer>(now: Instant, epochs: &Epochs<B>) -> Self {
        let horizon =
            epochs.buffer().map(|buffer| Position::new(buffer.epoch(), buffer.with(|track| track.ring().next().id)));
        Self {
            began: now,
            horizon,
            wanted: BTreeMap::new(),
            members: BTreeMap::new(),
            paused_until: now,
            not_in_store: BTreeSet::new(),
        }
    }

    /// Adds members to ask; returns whether any was added. The origin and the parent come first, then linked members. Unlinked
    /// members are added only to fill a hole; in a small mesh the origin is added in any case. If a subscriber waits outside the
    /// running publication, the other linked peers come last: one may have published the track before its restart, or be about to
    /// rejoin it.
    pub(super) fn add_members<B: Buffer>(
        &mut self,
        now: Instant,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        reach: Reach,
    ) -> bool {
        let count = match reach {
            Reach::Near => ASKED_AT_ONCE,
            Reach::Wider => self.members.len() + ASKED_AT_ONCE,
        };
        let origin = mesh.tree(name).and_then(Tree::source).map(|source| source.origin);
        // An origin that appears late is asked in addition to the others.
        let lacks_origin = origin.is_some_and(|origin| origin != mesh.me && !self.members.contains_key(&origin));
        let room = count.min(ASKED_MAX).saturating_sub(self.members.len());
        if room == 0 && !lacks_origin {
            return false;
        }
        let parent = mesh.tree(name).and_then(Tree::parent);
        let seeks_past = epochs.archive.waits().iter().any(|(_, at)| epochs.archive.live != Some(at.epoch()));
        let mut candidates = Vec::new();
        for row in mesh.table().iter_live() {
            let peer = row.peer;
            let role = row.tracks.get(name).map(|entry| entry.role);
            let is_origin = origin == Some(peer) || matches!(role, Some(Role::Origin | Role::Ended));
            let is_member = role.is_some() || is_origin || parent == Some(peer);
            if peer == mesh.me || room == 0 && origin != Some(peer) || self.members.contains_key(&peer) {
                continue;
            }
            let is_linked = mesh.links.link(&peer).is_some();
            let is_in_reach = if is_member {
                is_linked || reach == Reach::Wider || is_origin && !mesh.is_large()
            } else {
                is_linked && seeks_past
            };
            if is_in_reach && is_trusted(mesh, name, epochs, &peer) {
                candidates.push((!is_origin, parent != Some(peer), !is_member, !is_linked, peer));
            }
        }
        sort::ascending(&mut candidates);
        candidates.truncate(room.max(1));
        self.members.extend(candidates.iter().map(|(.., peer)| (*peer, Member::new(now))));
        !candidates.is_empty()
    }

    /// Asks or dials the members that have not answered. Returns whether any answer is still expected.
    pub(super) fn ask(&mut self, now: Instant, mesh: &mut Mesh, name: &TrackName) -> bool {
        // A member that returns is asked anew.
        self.members.retain(|peer, _| mesh.table().live(peer).is_some());
        let mut awaits_answers = false;
        for (peer, member) in self.members.iter_mut().filter(|(_, member)| member.holdings.is_none()) {
            awaits_answers |= now < member.since + ANSWER_TIMEOUT;
            let is_linked = mesh.links.link(peer).is_some();
            if member.tried.is_some_and(|(at, was_linked)| was_linked == is_linked && now < at + ASK_INTERVAL) {
                continue;
            }
            member.tried = Some((now, is_linked));
            if is_linked {
                mesh.send_history(*peer, name, HistoryMessage::Ask);
            } else {
                mesh.reach_for(now, *peer);
            }
        }
        awaits_answers
    }

    /// The fetch for the earliest objects that a member holds and this node lacks, among those of `scope`. Of several holders,
    /// the one with the fewest children is chosen: a load on its uplink delays the fewest nodes.
    pub(super) fn next_fetch<B: Buffer>(
        &self,
        mesh: &mut Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        scope: Scope,
    ) -> Option<Fetch> {
        let running = running_epoch(mesh, name);
        let mut own: BTreeMap<u64, Vec<(u64, u64)>> = BTreeMap::new();
        let mut offers = Vec::new();
        for (peer, member) in self.members.iter().filter(|(_, member)| member.failures < FAILURES_MAX) {
            let entry = mesh.table().live(peer).and_then(|row| row.tracks.get(name));
            let children = entry.map_or(0, |entry| entry.children);
            let rank = (member.failures, children, mesh.rng.u32(..));
            for held in member.holdings.iter().flat_map(|holdings| &holdings.0) {
                let first = match (scope, self.wanted.get(&held.epoch)) {
                    (Scope::All, _) => 0,
                    (Scope::Wanted, Some(id)) => *id,
                    (Scope::Wanted, None) => continue,
                };
                let end = match self.horizon {
                    _ if Some(held.epoch) != running => u64::MAX,
                    Some(horizon) if horizon.epoch() == held.epoch => horizon.id().unwrap_or(0),
                    _ => continue,
                };
                let spans = own.entry(held.epoch).or_insert_with(|| match epochs.stored(held.epoch) {
                    Some(buffer) => buffer.with(|track| track.spans()),
                    None => Vec::new(),
                });
                let offered = held.spans.iter().map(|(from, to)| (first.max(*from), end.min(*to)));
                if let Some(range) = offered.flat_map(|span| without(span, spans.iter().copied())).next() {
                    offers.push((held.epoch, range.0, rank, range.1, *peer));
                }
            }
        }
        // A store is asked last, and repeatedly: its publisher may be restarting.
        for at in epochs.archive.holes_for_store() {
            if let Some((holder, Some((from, to)))) = self.store_offer(epochs, at) {
                offers.push((at.epoch(), from, (u32::MAX, 0, 0), to, holder));
            }
        }
        let (epoch, from, _, to, holder) = offers.into_iter().min()?;
        Some(Fetch::new(holder, epoch, (from, to)))
    }

    /// The member that has the store of the publication at `at`, and what it may have of the hole there. A store can hold
    /// more than any ring buffer, so nothing beyond that hole is fetched.
    fn store_offer<B: Buffer>(&self, epochs: &Epochs<B>, at: Position) -> Option<(PeerId, Option<(u64, u64)>)> {
        let id = at.id()?;
        let (holder, (_, stored)) = self.members.iter().find_map(|(peer, member)| {
            Some((*peer, member.holdings.as_ref()?.0.iter().find(|held| held.epoch == at.epoch())?.in_store?))
        })?;
        let ring = epochs.stored(at.epoch());
        let end = ring.and_then(|buffer| buffer.with(|track| track.first_held(id))).unwrap_or(stored).min(stored);
        let lacking = self.not_in_store.iter().filter(|(epoch, _)| *epoch == at.epoch()).map(|(_, range)| *range);
        Some((holder, without((id, end), lacking).first().copied()))
    }

    /// Whether a durable subscriber must wait at the hole `at` until the publisher's store has been heard. That may take days,
    /// but the objects would otherwise be given up while their files exist.
    fn awaits_store<B: Buffer>(&self, mesh: &Mesh, name: &TrackName, epochs: &Epochs<B>, at: Position) -> bool {
        let is_elsewhere = epochs.stored(at.epoch()).is_some_and(|buffer| {
            buffer.with(|track| {
                let is_lacking = at.id().is_some_and(|id| track.lacks(id));
                is_lacking && track.keep().is_some_and(|keep| keep.is_served()) && !track.has_store()
            })
        });
        is_elsewhere
            && epochs.archive.holes_for_store().any(|hole| hole == at)
            && may_go_on(mesh, name, epochs, at.epoch())
            && self.store_offer(epochs, at).is_none_or(|(_, offer)| offer.is_some())
    }

    /// Whether the search may end, because no further member can help: with a durable subscriber's `wait`, or else with a copy.
    pub(super) fn may_end<B: Buffer>(
        &self,
        now: Instant,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        wait: Option<(Need, Position)>,
    ) -> bool {
        let state = mesh.tree(name).map(Tree::state);
        if now >= self.began + PATIENCE {
            return true;
        }
        if state != Some(State::Attached) && now < mesh.started + START_UP {
            return false;
        }
        match wait {
            Some((Need::Hole, at)) if may_go_on(mesh, name, epochs, at.epoch()) => {
                self.has_heard_origin(mesh, name, epochs, at.epoch())
            }
            // An origin may leave as soon as its publication has ended.
            Some((Need::Hole | Need::Successor, _)) => true,
            Some((Need::Newer, _)) | None => matches!(state, Some(State::Attached | State::Origin)),
        }
    }

    /// Whether a member that has not answered may hold what a durable subscriber is about to give up. A member that has left has
    /// handed its objects over, and one that has been dead for long is not expected back.
    pub(super) fn awaits_holder<B: Buffer>(
        &self,
        now: Instant,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        (need, at): (Need, Position),
    ) -> bool {
        if need == Need::Hole && self.awaits_store(mesh, name, epochs, at) {
            return true;
        }
        if now >= self.began + PATIENCE {
            return false;
        }
        let archive = &epochs.archive;
        let is_worth_a_wait = match need {
            Need::Newer => false,
            Need::Successor => !at.is_before_all(),
            // Wait only for objects that are known to exist. For a running publication the origin's answer is authoritative.
            Need::Hole => {
                let known_end = archive.extent(at.epoch(), epochs.stored(at.epoch())).next;
                at.id().is_some_and(|id| id < known_end) && !may_go_on(mesh, name, epochs, at.epoch())
            }
        };
        if !is_worth_a_wait {
            return false;
        }
        // There is no evidence that such a peer ever had the track. Wait for it only if objects are known to be lost otherwise,
        // or while this node has met none of its former peers.
        let is_former_peer_awaited = need == Need::Hole || !has_met_former_peer(mesh);
        if is_former_peer_awaited && now < mesh.started + PATIENCE && misses_former_peer(mesh) {
            return true;
        }
        let next = archive.after(at.epoch()).next().unwrap_or(0);
        for (status, row) in mesh.table().iter() {
            let Some(entry) = row.tracks.get(name) else { continue };
            let is_awaited = match status {
                Status::Left => false,
                Status::Dead => mesh.table().gone_since(&row.peer).is_some_and(|since| now < since + PATIENCE),
                Status::Alive | Status::Suspect => {
                    self.members.get(&row.peer).is_some_and(|member| !member.has_answered)
                }
            };
            if is_awaited && (need == Need::Hole || archive.is_stranger_between(entry.epoch, at.epoch(), next)) {
                return true;
            }
        }
        false
    }

    /// Whether this node has all that `peer` has offered, given that nothing is left to fetch. The newest objects of a running
    /// publication are not fetched: the tree brings them.
    pub(super) fn has_all_of<B: Buffer>(
        &self,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        peer: &PeerId,
    ) -> bool {
        let Some(holdings) = self.members.get(peer).and_then(|member| member.holdings.as_ref()) else { return false };
        let Some(running) = running_epoch(mesh, name) else { return !inspect::has_origin(mesh, name) };
        let Some(held) = holdings.0.iter().find(|held| held.epoch == running && held.keep.is_some()) else {
            return true;
        };
        match epochs.buffer() {
            Some(buffer) if buffer.epoch() == running => {
                let own = buffer.with(|track| track.extent());
                own.next >= held.extent.next && (own.ending.is_some() || held.extent.ending.is_none())
            }
            _ => false,
        }
    }

    /// Whether the origin of `epoch` has reported what it holds, or cannot do so. A restarted origin gets the retained objects
    /// back from its publisher, so a hole is not declared a gap before the origin has answered.
    fn has_heard_origin<B: Buffer>(&self, mesh: &Mesh, name: &TrackName, epochs: &Epochs<B>, epoch: u64) -> bool {
        let Some(tree) = mesh.tree(name) else { return false };
        let Some(origin) = tree.source().filter(|source| source.epoch == epoch).map(|source| source.origin) else {
            return false;
        };
        if origin == mesh.me {
            return true;
        }
        if let Some(member) = self.members.get(&origin) {
            return member.holdings.iter().flat_map(|holdings| &holdings.0).any(|held| held.epoch == epoch);
        }
        let may_be_asked = mesh.table().live(&origin).is_some() && is_trusted(mesh, name, epochs, &origin);
        tree.state() == State::Attached && inspect::has_origin(mesh, name) && !may_be_asked
    }

    /// When the origin of `epoch` was asked, and the id of its next object by its answer.
    pub(super) fn origin_next<B: Buffer>(
        &self,
        now: Instant,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        epoch: u64,
    ) -> Option<(Instant, u64)> {
        let source = mesh.tree(name)?.source()?;
        if source.epoch != epoch {
            return None;
        }
        if source.origin == mesh.me {
            return Some((now, epochs.stored(epoch)?.with(|track| track.extent().next)));
        }
        let origin = self.members.get(&source.origin)?;
        // A restarted origin may know the publication only from its register.
        let held = origin.holdings.as_ref()?.0.iter().find(|held| held.epoch == epoch && !held.spans.is_empty())?;
        Some((origin.since, held.extent.next))
    }

    /// The id below which this search has found every object of the publication at `at`.
    pub(super) fn searched_to<B: Buffer>(
        &self,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<B>,
        at: Position,
    ) -> u64 {
        let epoch = at.epoch();
        // A store was asked only about this hole.
        let hole_end = epochs.stored(epoch).zip(at.id()).and_then(|(buffer, id)| {
            buffer.with(|track| track.first_held(id).filter(|_| track.keep().is_some_and(|keep| keep.is_served())))
        });
        self.horizon_of(mesh, name, epochs, epoch).min(hole_end.unwrap_or(u64::MAX))
    }

    fn horizon_of<B: Buffer>(&self, mesh: &Mesh, name: &TrackName, epochs: &Epochs<B>, epoch: u64) -> u64 {
        match self.horizon {
            _ if running_epoch(mesh, name) != Some(epoch) => epochs.archive.extent(epoch, epochs.stored(epoch)).next,
            Some(horizon) if horizon.epoch() == epoch => horizon.id().unwrap_or(0),
            _ => 0,
        }
    }
}

/// Whether a peer from this node's address book may be a member that no live node knows of. A long-running live peer would know
/// of it, unless it has been gone for long too.
fn misses_former_peer(mesh: &Mesh) -> bool {
    let table = mesh.table();
    // An incarnation is about the Unix time of a node's start, in milliseconds.
    let long_ago = mesh.life.saturating_sub(PATIENCE.as_millis() as u64);
    mesh.config.address_book.contacts().any(|(peer, _)| table.status(&peer).is_none())
        && table.iter_live().all(|row| row.incarnation > long_ago)
}

fn has_met_former_peer(mesh: &Mesh) -> bool {
    mesh.config.address_book.contacts().any(|(peer, _)| mesh.table().live(&peer).is_some())
}

/// Whether the publication `epoch` is running, or may be resumed.
fn may_go_on<B: Buffer>(mesh: &Mesh, name: &TrackName, epochs: &Epochs<B>, epoch: u64) -> bool {
    let has_ended = epochs.archive.extent(epoch, epochs.stored(epoch)).ending.is_some();
    !has_ended && !epochs.archive.is_superseded(epoch, running_epoch(mesh, name))
}

/// The epoch whose new objects the tree brings; `None` if nobody publishes the track.
pub(super) fn running_epoch(mesh: &Mesh, name: &TrackName) -> Option<u64> {
    if !inspect::has_origin(mesh, name) {
        return None;
    }
    mesh.tree(name)?.source().map(|source| source.epoch)
}

/// Whether this node takes history from `peer`. Members of an unsigned publication trust each other. While this node has
/// no publication that is known to be unsigned, it trusts only peers that may publish the track themselves.
pub(super) fn is_trusted<B: Buffer>(mesh: &Mesh, name: &TrackName, epochs: &Epochs<B>, peer: &PeerId) -> bool {
    match epochs.buffer() {
        Some(buffer) => buffer.with(|track| track.integrity() == Integrity::None) && mesh.may_read_history(name, peer),
        None => mesh.allows(Right::Publish, name, peer),
    }
}
