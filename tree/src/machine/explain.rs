//! Read-only diagnostics of this node's tree position: the candidates as a search would rate them now, the running search, and
//! the last events.

use std::{
    collections::VecDeque,
    fmt,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, Row, TrackEntry, sort};

use super::{
    Tree,
    upstream::{
        exclusions::ExclusionReason,
        search::{self, Phase},
    },
};
use crate::{
    Context, Event, MoveReason, Source, StuckReason,
    candidates::{self, Constraints, PathState, Query},
};

/// Maximum number of candidates in an explanation; the best come first.
pub const CANDIDATES_MAX: usize = 64;

/// Maximum number of past events that a tree remembers.
pub(super) const RECENT_MAX: usize = 16;

/// The result of [`Tree::explain`].
#[derive(Debug, Clone, PartialEq)]
pub struct Explanation {
    /// The search for a (better) parent, if there is one.
    pub search: Option<Search>,
    /// Peers that are in the track, the best candidates first.
    pub candidates: Vec<Candidate>,
    /// The number of candidates, including those beyond [`CANDIDATES_MAX`].
    pub candidates_total: usize,
    /// The last events with their ages, the oldest first.
    pub recent: Vec<(Duration, Event)>,
}

/// A search for a parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Search {
    /// The reason for the search.
    pub reason: MoveReason,
    /// The duration of the search so far.
    pub since: Duration,
    /// The number of candidates asked so far.
    pub tries: u32,
    /// The event that the search waits for.
    pub step: Step,
    /// Time left until the current step times out.
    pub left: Duration,
    /// The reason why the last candidate failed.
    pub last_failure: Option<StuckReason>,
    /// The peer that is asked to volunteer as a relay, because every slot is taken.
    pub volunteer: Option<PeerId>,
}

/// The event that a search waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// A new candidate.
    Candidates,
    /// A link to this peer.
    Link(PeerId),
    /// The answer of this peer.
    Answer(PeerId),
    /// The data stream from this peer.
    Stream(PeerId),
    /// The end of a trial: this peer feeds the node while the parent is silent.
    Trial(PeerId),
}

/// A peer that is in the track, rated as a possible parent.
#[derive(Debug, Clone, PartialEq)]
pub struct Candidate {
    /// The peer.
    pub peer: PeerId,
    /// The peer's distance from the origin, if it is attached.
    pub depth: Option<u8>,
    /// Slots that a child of this track could get, by the peer's row (gossiped peer-table entry).
    pub free: u16,
    /// The peer's weight in the random draw: `free · ¼^depth`, less if its link is slow. 0 if the peer is not attached.
    pub weight: f64,
    /// Whether the peer is a backup parent.
    pub backup: bool,
    /// Whether a search would ask the peer, and if not, why.
    pub verdict: Verdict,
}

/// Whether a peer would be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The peer is the parent.
    Parent,
    /// The peer would be asked.
    Open,
    /// The peer is asked last: it is fed through this node's lost parent, or through an unattached node.
    Doubtful,
    /// The peer is excluded. Holds the reason and the time left; a change of the peer's row may end the exclusion sooner.
    Excluded(ExclusionReason, Duration),
    /// The peer's link is silent.
    Silent,
    /// The peer has no free slot.
    Full,
    /// This node's subtree would reach below the depth limit.
    TooDeep,
    /// The peer is not attached to the origin.
    NotAttached,
    /// The peer follows another publication of the track.
    OtherPublication,
    /// The peer is in this node's subtree.
    Below,
}

impl Verdict {
    /// The name of the verdict in JSON.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Parent => "parent",
            Self::Open => "open",
            Self::Doubtful => "doubtful",
            Self::Excluded(ExclusionReason::Refused(_), _) => "refused",
            Self::Excluded(ExclusionReason::Unreachable, _) => "unreachable",
            Self::Excluded(ExclusionReason::Lost(_), _) => "lost",
            Self::Excluded(ExclusionReason::Unusable(_), _) => "unusable",
            Self::Excluded(ExclusionReason::Unwilling, _) => "unwilling",
            Self::Excluded(ExclusionReason::Forged, _) => "lied",
            Self::Silent => "silent",
            Self::Full => "full",
            Self::TooDeep => "too_deep",
            Self::NotAttached => "not_attached",
            Self::OtherPublication => "other_publication",
            Self::Below => "below",
        }
    }

    /// The sort key: better verdicts are smaller.
    const fn rank(&self) -> u8 {
        match self {
            Self::Parent => 0,
            Self::Open => 1,
            Self::Doubtful => 2,
            Self::Excluded(..) | Self::Silent => 3,
            Self::TooDeep => 4,
            Self::Full => 5,
            Self::Below => 6,
            Self::NotAttached | Self::OtherPublication => 7,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Parent => f.write_str("it is this node's parent"),
            Self::Open => f.write_str("it has a free slot"),
            Self::Doubtful => f.write_str("only if there is nobody else: its own parent may be lost"),
            Self::Excluded(why, _) => why.fmt(f),
            Self::Silent => f.write_str("nothing was heard of it for a moment"),
            Self::Full => f.write_str("it has no free slot, or no room on its uplink"),
            Self::TooDeep => f.write_str("there would be too many levels"),
            Self::NotAttached => f.write_str("it is not attached to the origin"),
            Self::OtherPublication => f.write_str("it follows another publication of the track"),
            Self::Below => f.write_str("it is a descendant of this node"),
        }
    }
}

/// The last events of a tree.
#[derive(Debug, Default)]
pub(super) struct Recent(VecDeque<(Instant, Event)>);

impl Recent {
    pub(super) fn note(&mut self, now: Instant, event: &Event) {
        if matches!(event, Event::ChildJoined { .. } | Event::ChildLeft { .. }) {
            return;
        }
        // Many `ChildShed` events must not push out the events about the parent.
        if is_shed(event)
            && self.0.iter().filter(|(_, past)| is_shed(past)).count() >= RECENT_MAX / 2
            && let Some(oldest) = self.0.iter().position(|(_, past)| is_shed(past))
        {
            self.0.remove(oldest);
        }
        if self.0.len() >= RECENT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, event.clone()));
    }
}

const fn is_shed(event: &Event) -> bool {
    matches!(event, Event::ChildShed { .. })
}

impl Tree {
    /// Explains why this node has its current parent, or why it has none. Reads every row that lists the track.
    #[must_use]
    pub fn explain(&self, now: Instant, cx: &Context<'_>) -> Explanation {
        let mut candidates = self.candidates(now, cx);
        let candidates_total = candidates.len();
        sort::by(&mut candidates, |a, b| {
            a.verdict.rank().cmp(&b.verdict.rank()).then(b.weight.total_cmp(&a.weight)).then(a.peer.cmp(&b.peer))
        });
        candidates.truncate(CANDIDATES_MAX);
        Explanation {
            search: self.upstream.search().map(|search| self.describe(now, search)),
            candidates,
            candidates_total,
            recent: self
                .recent
                .0
                .iter()
                .map(|(at, event)| (now.saturating_duration_since(*at), event.clone()))
                .collect(),
        }
    }

    fn describe(&self, now: Instant, search: &search::Search) -> Search {
        let step = match &search.phase {
            Phase::Waiting { .. } => Step::Candidates,
            Phase::Connecting { peer, .. } => Step::Link(*peer),
            Phase::Asked { peer, .. } => Step::Answer(*peer),
            Phase::Opening(opening) if opening.trial.is_some() => Step::Trial(opening.peer),
            Phase::Opening(opening) => Step::Stream(opening.peer),
        };
        Search {
            reason: search.goal.reason,
            since: now.saturating_duration_since(search.started),
            tries: search.tries,
            step,
            left: search.phase.deadline().saturating_duration_since(now),
            last_failure: search.last_failure,
            volunteer: self.recruiting.asked,
        }
    }

    fn candidates(&self, now: Instant, cx: &Context<'_>) -> Vec<Candidate> {
        let source = match self.source {
            Some(source) if !self.is_origin() => source,
            _ => return Vec::new(),
        };
        let repair = self.upstream.goal().is_some_and(|goal| self.upstream.is_repair(goal));
        let avoid = self.upstream.avoided_parent(cx);
        let constraints = Constraints { repair, avoid, ..Constraints::any(source) };
        self.with_query(now, cx, constraints, |query| {
            let others = cx.peers.iter_live().filter(|row| row.peer != self.me);
            let rows = others.filter_map(|row| Some((row, row.tracks.get(&self.track)?)));
            rows.map(|(row, entry)| self.candidate(now, cx, query, row, entry)).collect()
        })
    }

    fn candidate(&self, now: Instant, cx: &Context<'_>, query: &Query<'_>, row: &Row, entry: &TrackEntry) -> Candidate {
        Candidate {
            peer: row.peer,
            depth: entry.depth,
            free: entry.free.min(row.believed_free()),
            weight: candidates::weight(query, row).unwrap_or_default(),
            backup: self.backups().contains(&row.peer),
            verdict: self.verdict(now, cx, query, row, entry),
        }
    }

    fn verdict(&self, now: Instant, cx: &Context<'_>, query: &Query<'_>, row: &Row, entry: &TrackEntry) -> Verdict {
        if self.parent() == Some(row.peer) {
            return Verdict::Parent;
        }
        if self.children.contains(&row.peer) {
            return Verdict::Below;
        }
        if Source::of(row.peer, entry) != Some(query.source) {
            return Verdict::OtherPublication;
        }
        let Some(depth) = entry.depth else {
            return Verdict::NotAttached;
        };
        if let Some((why, left)) = self.upstream.exclusions.of(now, cx.peers, &row.peer) {
            return Verdict::Excluded(why, left);
        }
        if cx.links.silent(&row.peer) {
            return Verdict::Silent;
        }
        if !query.has_room_below(depth) {
            return Verdict::TooDeep;
        }
        // A peer without a free slot may still have slots that it keeps for repairs.
        if entry.free.min(row.believed_free()) == 0 && !(query.repair && row.believed_free() > 0) {
            return Verdict::Full;
        }
        match candidates::path_state(query, row.peer) {
            PathState::Clean => Verdict::Open,
            PathState::Doubtful => Verdict::Doubtful,
            PathState::Below => Verdict::Below,
        }
    }
}
