//! The census: a mesh-wide query by flooding and convergecast, started by a user, for the data that rows (gossiped peer-table
//! entries) leave out.
//!
//! It uses the echo algorithm (Chang, 1982). The query floods over existing links, and each node remembers the link that
//! delivered it first. Responses flow back along those links and are merged on the way. A link carries at most one
//! query and one answer, and no peer is dialled. Responses are unverified: they are only shown to users, and no tree uses
//! them.

pub(super) mod inquiry;
pub(super) mod tally;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Role, Row, TrackEntry, TrackName, table::PeerTable};
use serde::{Deserialize, Serialize};

use super::{Control, Mesh, rows::entry_queries::MESSAGE_TRACKS};
use inquiry::{Answers, Inquiry, Statement, Statements};

/// How long a node batches responses. Later responses are forwarded as they arrive, so a frozen peer delays no others.
const BATCH_TIME: Duration = Duration::from_millis(300);
/// How long the initiator waits for the last responses.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long every node remembers a census.
const CENSUS_LIFETIME: Duration = Duration::from_secs(3);
/// Maximum number of concurrent censuses at a node; also the maximum number of cached results.
pub(super) const CENSUSES_MAX: usize = 64;
/// Maximum number of concurrent inquiries in a mesh of [`BUSY_MESH`] nodes or more. An inquiry is a census that the nodes'
/// drivers answer. Other censuses have a separate limit.
pub(super) const INQUIRIES_MAX: usize = 256;
/// The mesh size below which more concurrent inquiries are allowed, up to eight times as many. The cost of an inquiry is
/// proportional to the number of nodes.
pub(super) const BUSY_MESH: usize = 32;
/// Maximum number of statements (one node's answer, at most 2 KiB) in one inquiry.
const STATEMENTS_MAX: usize = 4_096;
/// Maximum number of statements in one message.
const MESSAGE_STATEMENTS: usize = 128;
/// Maximum number of items in the merged responses to one census: about 12 MiB. Further items are dropped.
pub(super) const RESPONSE_ITEMS_MAX: usize = 65_536;
/// How long a census result is cached, per live peer. The time is multiplied by 1 + the number of other nodes' recent censuses,
/// and clamped to [`CACHE_TIME_RANGE`]. This bounds the mesh's total rate of censuses, as RTCP does for its reports.
const CACHE_TIME_PER_PEER: Duration = Duration::from_millis(10);
const CACHE_TIME_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(30));
/// How long an expired result is still shown.
const STALE_GRACE: Duration = Duration::from_secs(1);

/// What a census asks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Query {
    /// The origins of all tracks, and the number of members of each.
    #[serde(rename = "a")]
    Tracks,
    /// Every node's position in the tree of one track.
    #[serde(rename = "t")]
    Track(TrackName),
    /// The tree positions and the free slots of one peer.
    #[serde(rename = "p")]
    Peer(PeerId),
    /// Every node's free slots.
    #[serde(rename = "s")]
    Slots,
    /// A query to the nodes' drivers.
    #[serde(rename = "i")]
    Inquiry(Inquiry),
}

/// The merged responses of some nodes to a census.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Responses {
    #[serde(rename = "p")]
    places: Vec<(PeerId, TrackName, TrackEntry)>,
    /// The number of members of each track, counting only peers whose rows [are partial](is_partial).
    #[serde(rename = "m")]
    members: BTreeMap<TrackName, u32>,
    /// The actual free slots of the peers whose rows are out of date.
    #[serde(rename = "s")]
    slots: BTreeMap<PeerId, u16>,
    #[serde(rename = "i", default, skip_serializing_if = "BTreeMap::is_empty")]
    statements: Statements,
    /// Whether a node was at its limit of censuses and refused the query. That node and the nodes behind it have
    /// not answered.
    #[serde(rename = "b", default, skip_serializing_if = "std::ops::Not::not")]
    is_refused: bool,
}

impl Responses {
    fn len(&self) -> usize {
        self.places.len() + self.members.len() + self.slots.len() + self.statements.len()
    }

    fn merge(&mut self, other: Self) {
        self.is_refused |= other.is_refused;
        if self.len() + other.len() > RESPONSE_ITEMS_MAX {
            return;
        }
        self.places.extend(other.places);
        self.slots.extend(other.slots);
        let room = STATEMENTS_MAX.saturating_sub(self.statements.len());
        self.statements.extend(other.statements.into_iter().filter(|(_, it)| it.is_bounded()).take(room));
        for (track, count) in other.members {
            let sum = self.members.entry(track).or_default();
            *sum = sum.saturating_add(count);
        }
    }

    /// Removes and returns as many items as fit into one message.
    fn take_message(&mut self) -> Self {
        let places = self.places.split_off(self.places.len().saturating_sub(MESSAGE_TRACKS));
        let members = std::iter::from_fn(|| self.members.pop_first()).take(MESSAGE_TRACKS - places.len()).collect();
        let slots = std::iter::from_fn(|| self.slots.pop_first()).take(MESSAGE_TRACKS).collect();
        let statements = std::iter::from_fn(|| self.statements.pop_first()).take(MESSAGE_STATEMENTS).collect();
        Self { places, members, slots, statements, is_refused: self.is_refused }
    }
}

/// This node's state for one running census.
#[derive(Debug)]
struct CensusState {
    query: Query,
    /// The peer that delivered the query; `None` at the initiator.
    upstream: Option<PeerId>,
    began: Instant,
    /// Peers whose final response is pending.
    pending_peers: BTreeSet<PeerId>,
    responses: Responses,
    /// Whether [`BATCH_TIME`] is over, so that responses are forwarded as they arrive.
    streaming: bool,
    /// Whether the last responses have been forwarded, or stored as the result.
    done: bool,
}

impl CensusState {
    const fn is_inquiry(&self) -> bool {
        matches!(self.query, Query::Inquiry(_))
    }

    fn deadline(&self) -> Instant {
        self.began
            + match self.upstream {
                None if !self.done => RESPONSE_TIMEOUT,
                Some(_) if !self.done && !self.streaming => BATCH_TIME,
                _ => CENSUS_LIFETIME,
            }
    }
}

/// The cached result of a census that this node started, with its expiry time.
#[derive(Debug)]
struct CachedResult {
    responses: Responses,
    fresh_until: Instant,
}

/// The censuses under way, and the last results.
#[derive(Debug, Default)]
pub(super) struct Census {
    running: BTreeMap<u64, CensusState>,
    results: BTreeMap<Query, CachedResult>,
    /// Results of this node's inquiries, queued for the driver.
    pub(super) finished_inquiries: VecDeque<(u64, Answers)>,
}

impl Census {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let counts = self.results.values().map(|count| count.fresh_until + STALE_GRACE);
        self.running.values().map(CensusState::deadline).chain(counts).min()
    }
}

/// Whether `row` omits some tracks.
pub(super) const fn is_partial(row: &Row) -> bool {
    row.is_sparse || row.has_digest()
}

impl Mesh {
    /// Whether census `id` is new to this node, and the limit for its kind of query is not reached.
    #[must_use]
    pub fn admits_census(&self, id: u64, query: &Query) -> bool {
        !self.census.running.contains_key(&id) && self.has_census_room(query)
    }

    fn has_census_room(&self, query: &Query) -> bool {
        let running = &self.census.running;
        let inquiries = running.values().filter(|state| state.is_inquiry()).count();
        let nodes = self.table().live_len().clamp(BUSY_MESH / 8, BUSY_MESH);
        match query {
            Query::Inquiry(inquiry) => inquiry.is_bounded() && inquiries < INQUIRIES_MAX * BUSY_MESH / nodes,
            _ => running.len() - inquiries < CENSUSES_MAX,
        }
    }

    /// Starts a census (a mesh-wide query), unless the peer table or a cached result answers `query`.
    pub fn take_census(&mut self, now: Instant, query: &Query) {
        let is_needed = self.needs_census(query);
        let is_known = self.census.results.get(query).is_some_and(|count| now < count.fresh_until);
        if is_needed && !is_known && !self.is_counting(query) && self.has_census_room(query) {
            let id = self.rng.u64(..);
            self.join_census(now, None, id, query.clone(), Responses::default());
        }
    }

    /// Whether the table alone cannot answer `query`.
    fn needs_census(&self, query: &Query) -> bool {
        let table = self.table();
        let mut partial = table.iter_live().filter(|row| row.peer != self.me && is_partial(row));
        match query {
            Query::Tracks | Query::Track(_) => partial.next().is_some(),
            Query::Peer(peer) => partial.any(|row| row.peer == *peer),
            // If no row lists a track, all slots are free, and no census is needed.
            Query::Slots => table.sparse_len() > 0 && table.iter_live().any(|row| !row.tracks.is_empty()),
            Query::Inquiry(_) => false,
        }
    }

    /// Whether this node's census of `query` is still running. A census takes at most 1.5 s.
    #[must_use]
    pub fn is_counting(&self, query: &Query) -> bool {
        self.census.running.values().any(|state| state.upstream.is_none() && !state.done && state.query == *query)
    }

    /// Whether another node has asked for the newest object of a track within the last 3 s.
    #[must_use]
    pub fn is_newest_sought(&self, track: &TrackName) -> bool {
        let mut others = self.census.running.values().filter(|state| state.upstream.is_some());
        others.any(|state| matches!(&state.query, Query::Inquiry(Inquiry::Newest(of)) if of.contains(track)))
    }

    pub(super) fn begin_inquiry(&mut self, now: Instant, id: u64, inquiry: Inquiry, own: Statement) {
        let query = Query::Inquiry(inquiry);
        let statements = Statements::from([(self.me, own)]);
        if self.admits_census(id, &query) {
            self.join_census(now, None, id, query, Responses { statements, ..Responses::default() });
        } else {
            self.census.finished_inquiries.push_back((id, Answers { statements, is_refused: true }));
        }
    }

    /// Handles a census request. `statement` is this node's answer if the query is an inquiry.
    pub(super) fn on_census(&mut self, now: Instant, from: PeerId, id: u64, query: Query, statement: Statement) {
        match self.census.running.get(&id) {
            // Both ends sent the query at the same time; each takes the other's request as an empty response.
            Some(state) if state.pending_peers.contains(&from) => {
                self.on_responses(now, from, id, Responses::default(), true);
            }
            None if self.has_census_room(&query) => {
                let mut own = self.own_responses(&query);
                if let Query::Inquiry(_) = query {
                    own.statements.insert(self.me, statement);
                }
                self.join_census(now, Some(from), id, query, own);
            }
            known => {
                let responses = Responses { is_refused: known.is_none(), ..Responses::default() };
                self.send(from, Control::Responses { id, responses, is_last: true });
            }
        }
    }

    fn join_census(&mut self, now: Instant, upstream: Option<PeerId>, id: u64, query: Query, responses: Responses) {
        let answers = self.links.iter().filter(|(_, link)| link.unanswered_for(now).is_none()).map(|(peer, _)| *peer);
        let pending_peers: BTreeSet<PeerId> = answers.filter(|peer| Some(*peer) != upstream).collect();
        for peer in &pending_peers {
            self.send(*peer, Control::Census { id, query: query.clone() });
        }
        let state =
            CensusState { query, upstream, began: now, pending_peers, responses, streaming: false, done: false };
        self.census.running.insert(id, state);
        self.advance_census(now, id);
    }

    pub(super) fn on_responses(&mut self, now: Instant, from: PeerId, id: u64, responses: Responses, last: bool) {
        if let Some(state) = self.census.running.get_mut(&id)
            && state.pending_peers.contains(&from)
        {
            state.responses.merge(responses);
            if last {
                state.pending_peers.remove(&from);
            }
            self.advance_census(now, id);
        }
    }

    pub(super) fn on_census_link_down(&mut self, now: Instant, peer: PeerId) {
        for id in self.census.running.keys().copied().collect::<Vec<_>>() {
            self.on_responses(now, peer, id, Responses::default(), true);
        }
    }

    pub(super) fn on_census_timeout(&mut self, now: Instant) {
        self.census.results.retain(|_, count| now < count.fresh_until + STALE_GRACE);
        let due = self.census.running.iter_mut().filter(|(_, state)| state.deadline() <= now);
        let due = due.map(|(id, state)| {
            state.streaming = true;
            *id
        });
        for id in due.collect::<Vec<_>>() {
            self.advance_census(now, id);
        }
        self.census.running.retain(|_, state| now < state.began + CENSUS_LIFETIME);
    }

    /// Forwards the responses upstream once all have arrived or the wait is over. The initiator stores them as the result
    /// instead.
    fn advance_census(&mut self, now: Instant, id: u64) {
        let Some(state) = self.census.running.get_mut(&id) else { return };
        if state.done {
            return;
        }
        let complete = state.pending_peers.is_empty();
        if !complete && !state.streaming {
            return;
        }
        let mut responses = std::mem::take(&mut state.responses);
        state.done = complete || state.upstream.is_none();
        let Some(upstream) = state.upstream else {
            if state.is_inquiry() {
                let Responses { statements, is_refused, .. } = responses;
                return self.census.finished_inquiries.push_back((id, Answers { statements, is_refused }));
            }
            let query = state.query.clone();
            return self.cache_result(now, query, responses);
        };
        loop {
            let message = responses.take_message();
            let rest = responses.len();
            if message.len() > 0 || message.is_refused || complete {
                self.send(upstream, Control::Responses { id, responses: message, is_last: complete && rest == 0 });
            }
            if rest == 0 {
                return;
            }
        }
    }

    fn cache_result(&mut self, now: Instant, query: Query, responses: Responses) {
        let others =
            self.census.running.values().filter(|state| state.upstream.is_some() && !state.is_inquiry()).count() as u32;
        let peers = u32::try_from(self.table().live_len()).unwrap_or(u32::MAX);
        let reuse =
            (CACHE_TIME_PER_PEER.saturating_mul(peers).max(CACHE_TIME_RANGE.0) * (1 + others)).min(CACHE_TIME_RANGE.1);
        if self.census.results.len() >= CENSUSES_MAX {
            self.census.results.pop_last();
        }
        let is_of_tracks = query == Query::Tracks;
        self.census.results.insert(query, CachedResult { responses, fresh_until: now + reuse });
        if is_of_tracks {
            self.report_census_of_tracks();
        }
    }

    /// Passes the publications that the last census has found to the prefix watches.
    pub(super) fn report_census_of_tracks(&mut self) {
        let Some(result) = self.census.results.get(&Query::Tracks).filter(|_| self.prefixes.is_watching()) else {
            return;
        };
        for (origin, track, _) in result.responses.places.clone() {
            self.report_claimed(&origin, &track);
        }
    }

    fn own_responses(&self, query: &Query) -> Responses {
        let me = self.me;
        let table = self.table();
        let mut responses = Responses::default();
        let Some(row) = table.live(&me) else { return responses };
        if !is_partial(row) {
            return responses;
        }
        match query {
            Query::Tracks => {
                responses.places = self
                    .own_places()
                    .filter(|(_, of, entry)| entry.role != Role::Member && !table.lists(&me, of))
                    .collect();
                let members = self.own_places().filter(|(.., entry)| entry.role == Role::Member);
                responses.members = members.map(|(_, track, entry)| (track, u32::from(!entry.volunteer))).collect();
            }
            Query::Track(track) => responses.places.extend(self.own_place(track)),
            Query::Peer(peer) if *peer == me => responses.places = self.own_places().collect(),
            Query::Peer(_) | Query::Slots | Query::Inquiry(_) => {}
        }
        if row.free != self.slots.free() && [Query::Slots, Query::Peer(me)].contains(query) {
            responses.slots.insert(me, self.slots.free());
        }
        responses
    }

    /// This node's entry for `track`, in the form that a census returns.
    fn own_place(&self, track: &TrackName) -> Option<(PeerId, TrackName, TrackEntry)> {
        Some((self.me, track.clone(), self.trees.get(track)?.entry()?))
    }

    /// This node's entries for all of its tracks.
    fn own_places(&self) -> impl Iterator<Item = (PeerId, TrackName, TrackEntry)> {
        self.trees.keys().filter_map(|track| self.own_place(track))
    }

    // --- Results -----------------------------------------------------------------------------

    /// The peer table, extended with the tree positions that the last census of `query` found.
    pub(super) fn table_with_census(&self, query: &Query) -> Cow<'_, PeerTable> {
        let Some(count) = self.census.results.get(query) else { return Cow::Borrowed(self.table()) };
        let mut of_peers: BTreeMap<PeerId, Vec<(TrackName, TrackEntry)>> = BTreeMap::new();
        for (peer, track, entry) in count.responses.places.iter().filter(|(peer, ..)| *peer != self.me).cloned() {
            of_peers.entry(peer).or_default().push((track, entry));
        }
        let mut table = self.table().clone();
        for (peer, places) in of_peers {
            table.overlay(count.fresh_until, peer, places);
        }
        Cow::Owned(table)
    }

    /// Member counts by track from the last census, if any. They cover only other peers whose rows [are partial](is_partial).
    pub(super) fn census_member_counts(&self) -> Option<&BTreeMap<TrackName, u32>> {
        self.census.results.get(&Query::Tracks).map(|count| &count.responses.members)
    }

    /// The free slots of the peer of `row`: from the last census of `query` if it has them, otherwise from the row.
    pub(super) fn free_slots_of(&self, query: &Query, row: &Row) -> u16 {
        let counted = self.census.results.get(query).and_then(|count| count.responses.slots.get(&row.peer));
        if row.peer == self.me { self.slots.free() } else { counted.copied().unwrap_or(row.free) }
    }
}
