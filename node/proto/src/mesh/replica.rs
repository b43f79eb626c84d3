//! One node's replica of a track's [history](crate::relay::history): keeps it whole with the help of other members.
//!
//! The node *searches* when a follower waits for objects that the rings lack, and once when it joins a kept publication. In a
//! search it asks members for their holdings, and fetches what it lacks, one slice at a time. When nothing is left to fetch,
//! the search ends, and the followers report the remaining holes as gaps.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use banyan_gossip::{
    PeerId, Role, TrackName,
    unstable::{RowExtension, backoff},
};
use banyan_tree::{Right, State, Tree};

use super::{Mesh, explain::inspect, extension::Extension};
use crate::relay::{
    Epochs, Integrity, Track, TrackConfig,
    epochs::Line,
    history::{Fetch, HistoryMessage, Holdings, Keep, Need, Position, without},
};

/// Number of members that are asked at a time. Further ones are asked only while a follower waits at a hole.
const ASKED_AT_ONCE: usize = 8;
/// Maximum number of members that are asked in one search.
const ASKED_MAX: usize = 64;
/// The interval between questions to a member that has not answered, and the time after which the search does without it.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a fetch waits for further answers, which may name a better holder.
const CHOICE_DELAY: Duration = Duration::from_millis(100);
/// The first and the longest pause after a failed fetch, and the failures after which a holder is given up: half a minute.
const FAILURE_PAUSES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
const FAILURES_MAX: u32 = 10;
/// A node that has just started does not know its mesh yet, and ends no search.
const START_UP: Duration = Duration::from_secs(3);
/// How long a search lasts at a node without a path to the origin. The holders may be beyond the same cut.
const DETACHED_PATIENCE: Duration = Duration::from_secs(60);
/// The pause before a search is repeated for the same wait.
const REPEAT_PAUSE: Duration = Duration::from_secs(5);

/// The history of one track at one node.
#[derive(Debug, Default)]
pub struct Replica {
    search: Option<Search>,
    /// The cause of the last search, and its end.
    last: Option<(Cause, Instant)>,
    /// The publication whose history this node has copied.
    copied: Option<u64>,
    /// What a member has said is kept of a publication. The word may come before the publication's first frame.
    promised: Option<(u64, Keep)>,
    /// The children that know what is kept, with their tickets.
    told: BTreeSet<(PeerId, u64)>,
    is_fetching: bool,
}

/// The followers' wait and the current epoch, as a search found them.
type Cause = (Option<(Need, Position)>, Option<u64>);

#[derive(Debug)]
struct Search {
    began: Instant,
    /// The end of the current ring when the search began. The answers cover no later object.
    horizon: Option<Position>,
    /// The earliest position that a follower has waited at.
    from: Option<Position>,
    members: BTreeMap<PeerId, Member>,
    /// No fetch begins before this time.
    paused_until: Instant,
}

/// A member that is asked in a search.
#[derive(Debug)]
struct Member {
    since: Instant,
    /// The time of the last question or dial, and whether it was a question.
    tried: Option<(Instant, bool)>,
    /// The member's answer, without the objects that it has already sent.
    holdings: Option<Holdings>,
    failures: u32,
}

/// The result of [`Replica::tend`].
#[derive(Debug, Default)]
pub struct Tended {
    /// A stream to open. Pass the fetch to [`Replica::on_fetched`] when the stream has ended, for whatever reason.
    pub fetch: Option<Fetch>,
    /// Whether the followers must be woken.
    pub has_news: bool,
    /// Whether the replica must be tended again soon.
    pub is_busy: bool,
}

impl Replica {
    /// Handles a message from the linked peer `from`. Tend the replica and wake the followers afterwards.
    pub fn on_message<L: Line>(
        &mut self,
        now: Instant,
        mesh: &mut Mesh,
        (name, epochs): (&TrackName, &mut Epochs<L>),
        from: PeerId,
        message: HistoryMessage,
    ) {
        match message {
            HistoryMessage::Keep(epoch, keep) => self.promised = Some((epoch, keep)),
            HistoryMessage::Ask => {
                let mut holdings = Holdings::default();
                if mesh.may_read_history(name, &from) {
                    holdings = epochs.archive.holdings(now, epochs.line());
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
                for held in &holdings.0 {
                    if Some(held.epoch) != running {
                        epochs.archive.learn(held.epoch, held.extent);
                    } else if let Some(keep) = held.keep {
                        // A parent of an earlier version does not tell what is kept.
                        self.promised = Some((held.epoch, keep));
                    }
                }
                member.holdings = Some(holdings);
            }
        }
    }

    /// Does the work that is due. Call it several times a second, and after each message and fetch.
    pub fn tend<L: Line>(&mut self, now: Instant, mesh: &mut Mesh, name: &TrackName, epochs: &mut Epochs<L>) -> Tended {
        let is_kept = self.spread_keep(mesh, name, epochs);
        let mut wait = epochs.archive.wait();
        if wait.is_some_and(|(need, _)| need == Need::Newer) && inspect::has_origin(mesh, name) {
            // The tree brings the newer objects.
            wait = None;
        }
        let epoch = epochs.line().map(Line::epoch);
        let must_copy = is_kept && self.copied != epoch;
        if self.search.as_ref().is_some_and(|search| search.horizon.map(|horizon| horizon.epoch()) != epoch) {
            self.search = None;
        }
        let is_due = self.last.is_none_or(|(cause, ended)| cause != (wait, epoch) || now >= ended + REPEAT_PAUSE);
        if self.search.is_none() && (must_copy || wait.is_some() && is_due) {
            self.search = Some(Search::new(now, epochs));
        }
        let need = wait.map(|(need, _)| need);
        let mut tended = Tended { is_busy: need > Some(Need::Newer), ..Tended::default() };
        let Some(search) = &mut self.search else {
            epochs.set_wanted(None);
            return tended;
        };
        if let Some((_, at)) = wait {
            search.from = Some(search.from.map_or(at, |from| from.min(at)));
        }
        epochs.set_wanted(wait.map(|(_, at)| at));
        search.add_members(now, mesh, name, epochs, ASKED_AT_ONCE);
        let awaits_answers = search.ask(now, mesh, name);
        if self.is_fetching || now < search.paused_until || awaits_answers && now < search.began + CHOICE_DELAY {
            return Tended { is_busy: true, ..tended };
        }
        let for_followers = search.from.and_then(|from| search.next_fetch(mesh, name, epochs, from));
        tended.fetch = match for_followers {
            None if must_copy && need <= Some(Need::Newer) => search.next_fetch(mesh, name, epochs, Position::FIRST),
            fetch => fetch,
        };
        self.is_fetching = tended.fetch.is_some();
        if self.is_fetching || awaits_answers {
            return Tended { is_busy: true, ..tended };
        }
        let asked = search.members.len();
        if need == Some(Need::Hole) && search.add_members(now, mesh, name, epochs, asked + ASKED_AT_ONCE) {
            search.ask(now, mesh, name);
            return tended;
        }
        if !search.may_end(now, mesh, name, epochs, need) {
            return tended;
        }
        if let Some(searched) = search.searched(mesh, name, epochs) {
            epochs.archive.set_searched(searched);
        }
        if need <= Some(Need::Newer) && is_kept {
            self.copied = epoch;
        }
        self.search = None;
        self.last = Some(((wait, epoch), now));
        Tended { has_news: true, is_busy: true, ..tended }
    }

    /// Applies what is kept to the current ring, and tells the children. Returns whether the current publication is kept.
    fn spread_keep<L: Line>(&mut self, mesh: &mut Mesh, name: &TrackName, epochs: &Epochs<L>) -> bool {
        let Some(line) = epochs.line() else { return false };
        let promised = self.promised.take_if(|(epoch, _)| *epoch == line.epoch());
        let is_origin = mesh.tree(name).is_some_and(|tree| tree.state() == State::Origin);
        let keep = line.with(|track| {
            if let (Some((_, keep)), None, false) = (promised, track.keep(), is_origin) {
                track.set_keep(Some(keep));
            }
            track.keep()
        });
        let Some(keep) = keep else { return false };
        let children: BTreeSet<(PeerId, u64)> = mesh.tree(name).into_iter().flat_map(Tree::children).collect();
        for (child, _) in children.difference(&self.told) {
            mesh.send_history(*child, name, HistoryMessage::Keep(line.epoch(), keep));
        }
        self.told = children;
        // A child that is not linked, or whose row has not come yet, is told later.
        self.told.retain(|(child, _)| mesh.speaks_extensions(child));
        true
    }

    /// Stores what a fetch has brought. `new_line` makes the line of a publication that this node has no ring of. Tend the
    /// replica and wake the readers afterwards.
    pub fn on_fetched<L: Line>(
        &mut self,
        now: Instant,
        epochs: &mut Epochs<L>,
        fetch: Fetch,
        (config, new_line): (TrackConfig, impl FnOnce(u64, Track) -> L),
    ) {
        self.is_fetching = false;
        let Some(search) = &mut self.search else { return };
        let Some(member) = search.members.get_mut(&fetch.holder()) else { return };
        if fetch.reached == fetch.from {
            member.failures += 1;
            search.paused_until = now + backoff(FAILURE_PAUSES, member.failures - 1);
            // Other members may have got the objects from the failed holder meanwhile.
            for member in search.members.values_mut() {
                *member = Member { failures: member.failures, ..Member::new(now) };
            }
            return;
        }
        let mut publications = member.holdings.iter_mut().flat_map(|holdings| &mut holdings.0);
        let Some(held) = publications.find(|held| held.epoch == fetch.epoch) else { return };
        let sent = (fetch.from, fetch.reached);
        held.spans = held.spans.iter().flat_map(|span| without(*span, [sent])).collect();
        let chunks = fetch.into_chunks();
        let Some(first) = chunks.first() else { return };
        if epochs.stored(held.epoch).is_none() {
            let mut track = Track::new(config, held.mode, first.id);
            track.set_keep(held.keep);
            epochs.archive.store(new_line(held.epoch, track));
        }
        epochs.set_wanted(epochs.archive.wait().map(|(_, at)| at));
        if let Some(line) = epochs.stored(held.epoch) {
            line.with(|track| track.fill(now, &chunks, held));
        }
    }
}

impl Member {
    const fn new(now: Instant) -> Self {
        Self { since: now, tried: None, holdings: None, failures: 0 }
    }
}

impl Search {
    fn new<L: Line>(now: Instant, epochs: &Epochs<L>) -> Self {
        let horizon = epochs.line().map(|line| Position::new(line.epoch(), line.with(|track| track.ring().next().id)));
        Self { began: now, horizon, from: None, members: BTreeMap::new(), paused_until: now }
    }

    /// Adds members until `count` are asked; returns whether any was added. The origin and the parent come first, then linked
    /// members. Only a hole is worth new links, and the origin's knowledge in a small mesh.
    fn add_members<L: Line>(
        &mut self,
        now: Instant,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<L>,
        count: usize,
    ) -> bool {
        let room = count.min(ASKED_MAX).saturating_sub(self.members.len());
        if room == 0 {
            return false;
        }
        let parent = mesh.tree(name).and_then(Tree::parent);
        let mut candidates = Vec::new();
        for row in mesh.table().iter_live() {
            let peer = row.peer;
            let role = row.tracks.get(name).map(|entry| entry.role);
            if peer == mesh.me || role.is_none() && parent != Some(peer) || self.members.contains_key(&peer) {
                continue;
            }
            let is_origin = matches!(role, Some(Role::Origin | Role::Ended));
            let is_linked = mesh.links.link(&peer).is_some();
            let is_in_reach = is_linked || count > ASKED_AT_ONCE || is_origin && !mesh.is_crowd();
            if is_in_reach && mesh.serves_history(&peer) && is_trusted(mesh, name, epochs, &peer) {
                candidates.push((!is_origin, parent != Some(peer), !is_linked, peer));
            }
        }
        candidates.sort_unstable();
        candidates.truncate(room);
        self.members.extend(candidates.iter().map(|(.., peer)| (*peer, Member::new(now))));
        !candidates.is_empty()
    }

    /// Asks or dials the members that have not answered. Returns whether any answer is still expected.
    fn ask(&mut self, now: Instant, mesh: &mut Mesh, name: &TrackName) -> bool {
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

    /// The fetch for the earliest objects from `from` on that a member holds and this node lacks. Of several holders, the
    /// one with the fewest children is chosen: its uplink delays nobody.
    fn next_fetch<L: Line>(
        &self,
        mesh: &mut Mesh,
        name: &TrackName,
        epochs: &Epochs<L>,
        from: Position,
    ) -> Option<Fetch> {
        let running = running_epoch(mesh, name);
        let mut own: BTreeMap<u64, Vec<(u64, u64)>> = BTreeMap::new();
        let mut offers = Vec::new();
        for (peer, member) in self.members.iter().filter(|(_, member)| member.failures < FAILURES_MAX) {
            let entry = mesh.table().live(peer).and_then(|row| row.tracks.get(name));
            let children = entry.map_or(0, |entry| entry.children);
            let rank = (member.failures, children, mesh.rng.u32(..));
            for held in member.holdings.iter().flat_map(|holdings| &holdings.0) {
                let first = match from.id() {
                    _ if held.epoch > from.epoch() => 0,
                    Some(id) if held.epoch == from.epoch() => id,
                    _ => continue,
                };
                let end = match self.horizon {
                    _ if Some(held.epoch) != running => u64::MAX,
                    Some(horizon) if horizon.epoch() == held.epoch => horizon.id().unwrap_or(0),
                    _ => continue,
                };
                let spans = own.entry(held.epoch).or_insert_with(|| match epochs.stored(held.epoch) {
                    Some(line) => line.with(|track| track.spans()),
                    None => Vec::new(),
                });
                let offered = held.spans.iter().map(|(from, to)| (first.max(*from), end.min(*to)));
                if let Some(range) = offered.flat_map(|span| without(span, spans.iter().copied())).next() {
                    offers.push((held.epoch, range.0, rank, range.1, *peer));
                }
            }
        }
        let (epoch, from, _, to, holder) = offers.into_iter().min()?;
        Some(Fetch::new(holder, epoch, (from, to)))
    }

    /// Whether the members that were asked are all that this node can hope to reach.
    fn may_end<L: Line>(
        &self,
        now: Instant,
        mesh: &Mesh,
        name: &TrackName,
        epochs: &Epochs<L>,
        need: Option<Need>,
    ) -> bool {
        let has_ended = epochs.line().is_some_and(|line| line.with(|track| track.end().is_some()));
        match mesh.tree(name).map(Tree::state) {
            Some(State::Attached) => true,
            _ if now < mesh.started + START_UP => false,
            Some(State::Origin) => true,
            // An origin may leave as soon as its publication has ended.
            _ if need == Some(Need::Successor) || need == Some(Need::Hole) && has_ended => true,
            _ => now >= self.began + DETACHED_PATIENCE,
        }
    }

    /// The position before which this search has found everything.
    fn searched<L: Line>(&self, mesh: &Mesh, name: &TrackName, epochs: &Epochs<L>) -> Option<Position> {
        match running_epoch(mesh, name) {
            Some(running) if self.horizon.is_none_or(|horizon| horizon.epoch() != running) => {
                running.checked_sub(1).map(Position::after)
            }
            Some(_) => self.horizon,
            None => {
                let newest = epochs.archive.newest().max(epochs.line().map(Line::epoch))?;
                Some(Position::new(newest, epochs.archive.extent(newest, epochs.stored(newest)).next))
            }
        }
    }
}

/// The epoch whose new objects the tree brings; `None` if nobody publishes the track.
fn running_epoch(mesh: &Mesh, name: &TrackName) -> Option<u64> {
    if !inspect::has_origin(mesh, name) {
        return None;
    }
    mesh.tree(name)?.source().map(|source| source.epoch)
}

/// Whether this node takes history from `peer`. Members of an unsigned publication trust each other. While this node has
/// no publication that says so, it trusts only peers that may publish the track themselves.
fn is_trusted<L: Line>(mesh: &Mesh, name: &TrackName, epochs: &Epochs<L>, peer: &PeerId) -> bool {
    match epochs.line() {
        Some(line) => line.with(|track| track.integrity() == Integrity::None) && mesh.may_read_history(name, peer),
        None => mesh.allows(Right::Publish, name, peer),
    }
}

impl Mesh {
    /// Whether `peer` answers questions about history, and serves fetches.
    #[doc(hidden)]
    #[must_use]
    pub fn serves_history(&self, peer: &PeerId) -> bool {
        self.table().extension(peer).is_some_and(RowExtension::serves_history)
    }

    /// Whether the rules let `peer` have the kept objects of `track`.
    #[doc(hidden)]
    #[must_use]
    pub fn may_read_history(&self, track: &TrackName, peer: &PeerId) -> bool {
        self.allows(Right::Subscribe, track, peer) || self.allows(Right::Publish, track, peer)
    }

    fn send_history(&mut self, to: PeerId, track: &TrackName, message: HistoryMessage) {
        if self.serves_history(&to) {
            self.send_extension(to, Extension::Kept(track.clone(), message));
        }
    }
}
