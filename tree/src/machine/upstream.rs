//! The child's side: the session with the parent, how it ends, and which publication is followed.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, table::PeerTable};

use super::{
    Part, Tree,
    answer::SHORT_EXCLUSION,
    attempt::{Attempt, Phase},
    redirect::Redirects,
};
use crate::{
    Context, DetachReason, Event, LinkSettings, Message, MoveReason, Output, RefuseReason, Source, StuckReason,
};

/// The parent, the search for one, and the peers that are excluded.
#[derive(Debug, Default)]
pub(super) struct Upstream {
    pub(super) parent: Option<Parent>,
    /// The search for a (better) parent.
    pub(super) attempt: Option<Attempt>,
    /// The lost parent; `None` once there is a new parent.
    pub(super) lost: Option<PeerId>,
    /// The (peer, ticket) of the session with a parent that was abandoned because it was silent. The session is closed
    /// gracefully once another parent feeds this node. If the old parent was only slow, it then releases this node's
    /// claim.
    pub(super) given_up: Option<(PeerId, u64)>,
    /// Depth when last attached.
    pub(super) last_depth: Option<u8>,
    /// Peers not to be asked for now.
    pub(super) exclusions: BTreeMap<PeerId, Exclusion>,
    /// The (peer, request id) of each join request that has timed out, but whose response may still arrive.
    pub(super) timed_out: VecDeque<(PeerId, u64)>,
    /// The number of searches that found no candidate; sets the backoff.
    pub(super) failures: u32,
    /// The reason why there is no parent.
    pub(super) stuck: Option<StuckReason>,
    /// The subtree height that was last sent to the parent.
    pub(super) reported_height: u8,
}

/// The session with the parent.
#[derive(Debug)]
pub(super) struct Parent {
    pub(super) peer: PeerId,
    pub(super) ticket: u64,
    /// Topmost ancestor first, the parent last.
    pub(super) path: Vec<PeerId>,
    pub(super) siblings: Vec<PeerId>,
    pub(super) settings: LinkSettings,
    /// Whether the parent's last pulse said that the origin is alive.
    pub(super) fresh: bool,
    /// Whether the parent's link is silent now.
    pub(super) silent: bool,
    /// The peers that the parent named when it shed this node.
    pub(super) shed: Option<Vec<PeerId>>,
    pub(super) redirects: Redirects,
}

/// The reason why a peer is excluded for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotAsked {
    /// The peer refused.
    Refused(RefuseReason),
    /// The peer did not answer, or no link or stream to it came up.
    Unreachable,
    /// The peer was the parent until a moment ago.
    Lost(DetachReason),
    /// The peer accepted, but its place does not suit this node.
    Unusable(DetachReason),
    /// The peer does not want to relay the track.
    Unwilling,
    /// The peer has passed on, or promised, objects that the origin has not published.
    Lied,
}

impl NotAsked {
    const fn is_misbehaviour(self) -> bool {
        matches!(self, Self::Lied | Self::Lost(DetachReason::Withheld))
    }
}

impl fmt::Display for NotAsked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reason) => write!(f, "it refused: {reason}"),
            Self::Unreachable => f.write_str("it did not answer, or cannot be reached"),
            Self::Lost(reason) => write!(f, "it was the parent until a moment ago: {reason}"),
            Self::Unusable(reason) => write!(f, "its place did not fit: {reason}"),
            Self::Unwilling => f.write_str("it does not want to relay the track"),
            Self::Lied => f.write_str("it was found to pass on what the origin has not published"),
        }
    }
}

/// The reason and the end of a peer's exclusion.
#[derive(Debug, Clone, Copy)]
pub(super) struct Exclusion {
    why: NotAsked,
    until: Instant,
    /// The (incarnation, version) of the peer's row when it refused. A newer row ends the exclusion.
    row: Option<(u64, u64)>,
}

/// Maximum number of excluded peers. Each takes about 100 bytes.
pub(crate) const EXCLUSIONS_MAX: usize = 512;
/// How long a parent is excluded after its link or stream broke, unless it reconnects.
/// The time is short, since the mesh may have no other candidate.
const BROKEN_EXCLUSION: Duration = Duration::from_millis(200);
/// Timeout for opening a stream from a candidate that has already shed this node. On a full uplink such a stream may get
/// no bandwidth for seconds.
const SHED_OPEN_TIMEOUT: Duration = Duration::from_millis(200);
/// Time for which a peer that has forged data is excluded.
const LIAR_EXCLUSION: Duration = Duration::from_secs(600);

impl Upstream {
    /// Excludes `peer` until its row changes, or for `period` at most.
    pub(super) fn exclude_until_row_changes(
        &mut self,
        now: Instant,
        peers: &PeerTable,
        peer: PeerId,
        period: Duration,
        why: NotAsked,
    ) {
        let row = peers.row(&peer).map(|row| (row.incarnation, row.version));
        self.insert_exclusion(now, peer, Exclusion { why, until: now + period, row });
    }

    /// Excludes `peer` for `period`, whatever its row says.
    pub(super) fn exclude(&mut self, now: Instant, peer: PeerId, period: Duration, why: NotAsked) {
        self.insert_exclusion(now, peer, Exclusion { why, until: now + period, row: None });
    }

    fn insert_exclusion(&mut self, now: Instant, peer: PeerId, exclusion: Exclusion) {
        // Do not replace an exclusion for forged data with a shorter one.
        if self
            .exclusions
            .get(&peer)
            .is_some_and(|before| before.why == NotAsked::Lied && before.until > exclusion.until)
        {
            return;
        }
        if self.exclusions.len() >= EXCLUSIONS_MAX {
            self.exclusions.retain(|_, exclusion| exclusion.until > now);
        }
        if self.exclusions.len() < EXCLUSIONS_MAX || self.exclusions.contains_key(&peer) {
            self.exclusions.insert(peer, exclusion);
        }
    }

    pub(super) fn is_excluded(&self, now: Instant, peers: &PeerTable, peer: &PeerId) -> bool {
        self.exclusion_of(now, peers, peer).is_some()
    }

    /// Whether `peer` has recently forged or withheld objects.
    pub(super) fn distrusts(&self, now: Instant, peer: &PeerId) -> bool {
        self.exclusions.get(peer).is_some_and(|exclusion| now < exclusion.until && exclusion.why.is_misbehaviour())
    }

    /// The reason for a peer's exclusion, and the time left.
    pub(super) fn exclusion_of(&self, now: Instant, peers: &PeerTable, peer: &PeerId) -> Option<(NotAsked, Duration)> {
        let exclusion = self.exclusions.get(peer)?;
        let same_row = || peers.row(peer).map(|row| (row.incarnation, row.version)) == exclusion.row;
        let stands = now < exclusion.until && (exclusion.row.is_none() || same_row());
        stands.then(|| (exclusion.why, exclusion.until.saturating_duration_since(now)))
    }

    /// Ends the exclusion of `peer`, but only if a change of the peer's row would also end it.
    pub(super) fn forget_refusal(&mut self, peer: &PeerId) {
        if self.exclusions.get(peer).is_some_and(|exclusion| exclusion.row.is_some()) {
            self.exclusions.remove(peer);
        }
    }

    /// Ends the exclusions of peers that no longer held the needed object.
    pub(super) fn clear_behind_exclusions(&mut self) {
        self.exclusions.retain(|_, exclusion| exclusion.why != NotAsked::Refused(RefuseReason::Behind));
    }
}

impl Tree {
    /// Closes a session and releases this node's claim. The release is signalled only on the data stream, so the parent
    /// cannot see the session end before the claim is released.
    pub(super) fn release_session(&mut self, parent: PeerId, ticket: u64) {
        self.push(Output::Close { parent, ticket, owed: false });
    }

    /// Closes the session with the current parent, or with the parent that was abandoned as silent. At most one exists.
    pub(super) fn release_parent(&mut self) {
        let session = self.upstream.parent.take().map(|parent| (parent.peer, parent.ticket));
        if let Some((parent, ticket)) = session.or_else(|| self.upstream.given_up.take()) {
            self.release_session(parent, ticket);
        }
    }

    /// Closes the session with a former parent.
    /// That parent keeps the objects that this subtree has not consumed, for a while.
    pub(super) fn close_parent(&mut self, cx: &Context<'_>, parent: &Parent, reason: DetachReason) {
        self.push(Output::Close { parent: parent.peer, ticket: parent.ticket, owed: true });
        if cx.links.linked(&parent.peer) {
            self.send(parent.peer, Message::Detach { ticket: parent.ticket, reason });
        }
    }

    /// Closes the session with the parent that was abandoned as silent. If `peer` is set, that parent must be `peer`.
    pub(super) fn close_given_up(&mut self, peer: Option<PeerId>) {
        let matches = |(given_up, _): &mut (PeerId, u64)| peer.is_none_or(|peer| peer == *given_up);
        if let Some((parent, ticket)) = self.upstream.given_up.take_if(matches) {
            self.push(Output::Close { parent, ticket, owed: true });
        }
    }

    /// Ends the session with the parent and looks for another at once. The children stay.
    pub(super) fn lose_parent(&mut self, now: Instant, cx: &mut Context<'_>, detach: DetachReason, why: MoveReason) {
        let Some(parent) = self.upstream.parent.take() else {
            return;
        };
        if detach != DetachReason::Silent {
            self.close_parent(cx, &parent, detach);
        }
        self.event(Event::Detached { parent: parent.peer, reason: detach });
        self.upstream.lost = Some(parent.peer);
        match detach {
            DetachReason::Forged => {}
            DetachReason::LinkDown => self.upstream.exclude(now, parent.peer, BROKEN_EXCLUSION, NotAsked::Lost(detach)),
            // The peer is skipped while its link is silent, and is an ordinary candidate afterwards.
            DetachReason::Silent => self.upstream.given_up = Some((parent.peer, parent.ticket)),
            _ => self.upstream.exclude_until_row_changes(
                now,
                cx.peers,
                parent.peer,
                BROKEN_EXCLUSION,
                NotAsked::Lost(detach),
            ),
        }
        // Ask the grandparent first, even if it was full a moment ago, in three cases. If uplinks carry one child, the
        // lost parent's place may be the only free one. In a large mesh it may be the only place that this node knows.
        // With sites, all orphans of a site's entry must ask the same far parent.
        let asks_above = self.shape.is_tight() || self.is_in_crowd(cx) || self.has_site(cx);
        let grandparent = parent.path.iter().rev().nth(1).copied().filter(|_| asks_above);
        let was_full = |exclusion: &Exclusion| exclusion.why == NotAsked::Refused(RefuseReason::Full);
        self.upstream.exclusions.retain(|peer, exclusion| Some(*peer) != grandparent || !was_full(exclusion));
        self.seek_among(now, cx, why, grandparent.into_iter().collect());
    }

    pub(super) fn on_upstream_gone(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, reason: DetachReason) {
        if self.parent() == Some(peer) {
            self.lose_parent(now, cx, reason, MoveReason::ParentLost);
        } else if reason != DetachReason::Silent {
            self.close_given_up(Some(peer));
        }
        if self.upstream.attempt.as_ref().and_then(|attempt| attempt.phase.peer()) == Some(peer) {
            self.fail_candidate(now, cx);
        }
    }

    pub(super) fn on_link_up(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let forgiven = |exclusion: &Exclusion| exclusion.row.is_none() && !exclusion.why.is_misbehaviour();
        if self.upstream.exclusions.get(&peer).is_some_and(forgiven) {
            self.upstream.exclusions.remove(&peer);
        }
        match self.upstream.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Connecting { peer: wanted, .. }) if *wanted == peer => self.ask(now, cx, peer),
            Some(Phase::Waiting { .. }) if cx.peers.live(&peer).is_some() => self.wake_attempt(now, cx),
            _ => self.use_slow_dial(now, cx, peer),
        }
    }

    pub(super) fn on_silent(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(parent) = self.upstream.parent.as_mut().filter(|parent| parent.peer == peer) else {
            return;
        };
        parent.silent = true;
        let named = parent.shed.clone().unwrap_or_default();
        if self.is_testing_parent() {
            self.cancel_attempt(cx);
        }
        // If the track takes most of an uplink, wait until the parent is lost: full links often pause, and cannot carry
        // the stream of a second parent.
        if self.leaving.is_none() && !self.shape.is_tight() {
            self.seek_among(now, cx, MoveReason::ParentSilent, named);
        }
    }

    pub(super) fn on_heard(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(parent) = self.upstream.parent.as_mut().filter(|parent| parent.peer == peer) else {
            return self.on_link_up(now, cx, peer);
        };
        parent.silent = false;
        let shed = parent.shed.clone();
        if self.upstream.attempt.as_ref().is_some_and(|attempt| attempt.reason == MoveReason::ParentSilent) {
            match shed {
                // The parent has shed this node, so the search goes on.
                Some(named) => self.seek_among(now, cx, MoveReason::Shed, named),
                None => self.cancel_attempt(cx),
            }
        }
    }

    pub(super) fn on_parent_closed(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        if self.is_session(peer, ticket) {
            self.lose_parent(now, cx, DetachReason::StreamClosed, MoveReason::ParentLost);
        } else if self.is_opening(peer, ticket) {
            self.fail_candidate(now, cx);
        }
    }

    /// Excludes a peer that has forged data, and drops it as parent, candidate and backup.
    pub(super) fn on_lied(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        self.upstream.exclude(now, peer, LIAR_EXCLUSION, NotAsked::Lied);
        self.on_backup_lost(now, peer);
        self.on_upstream_gone(now, cx, peer, DetachReason::Forged);
    }

    pub(super) fn on_detach(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        ticket: u64,
        reason: DetachReason,
    ) {
        if self.children.has_session(&from, ticket) {
            self.end_child(cx, from, reason, false);
        } else if self.is_session(from, ticket) {
            self.lose_parent(now, cx, reason, MoveReason::ParentLost);
        } else if self.is_opening(from, ticket) {
            self.fail_candidate(now, cx);
        }
    }

    fn is_session(&self, peer: PeerId, ticket: u64) -> bool {
        self.upstream.parent.as_ref().is_some_and(|parent| parent.peer == peer && parent.ticket == ticket)
    }

    pub(super) fn on_shed(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, try_instead: Vec<PeerId>) {
        let Some(parent) = self.upstream.parent.as_mut().filter(|parent| parent.peer == from) else {
            // On a full link the `Shed` may come before the first object.
            if let Some(opening) = self.opening_mut().filter(|opening| opening.peer == from) {
                opening.shed = Some(try_instead);
                opening.deadline = opening.deadline.min(now + SHED_OPEN_TIMEOUT);
            }
            return;
        };
        parent.shed = Some(try_instead.clone());
        if self.leaving.is_none() {
            self.seek_among(now, cx, MoveReason::Shed, try_instead);
        }
    }

    pub(super) fn on_path(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        path: Vec<PeerId>,
        source: Source,
        siblings: Vec<PeerId>,
    ) {
        // A parent that follows another publication ends the session by itself.
        if self.source != Some(source) {
            return;
        }
        let looped = path.contains(&self.me);
        let attached = path.first() == Some(&source.origin);
        let too_deep = attached && path.len() > usize::from(self.config.max_depth);
        if let Some(parent) = self.upstream.parent.as_mut().filter(|parent| parent.peer == from) {
            if looped {
                self.lose_parent(now, cx, DetachReason::Loop, MoveReason::Loop);
            } else if too_deep {
                self.lose_parent(now, cx, DetachReason::TooDeep, MoveReason::TooDeep);
            } else {
                if attached {
                    self.upstream.last_depth = u8::try_from(path.len()).ok();
                }
                // If an ancestor has only moved up, no children are being shed to fit uplinks, so moves need no delay.
                let moved = parent.path != path && path.len() >= parent.path.len();
                (parent.path, parent.siblings) = (path, siblings);
                if moved {
                    self.postpone_moves(now);
                }
            }
        } else if let Some(opening) = self.opening_mut().filter(|opening| opening.peer == from) {
            (opening.path, opening.siblings) = (path, siblings);
            if looped || too_deep || !attached {
                self.fail_candidate(now, cx);
            }
            // The candidate will soon be repaired, and in a chain it has the only free place.
            if !attached {
                let why = NotAsked::Refused(RefuseReason::Detached);
                self.upstream.exclude_until_row_changes(now, cx.peers, from, SHORT_EXCLUSION, why);
            }
        }
    }

    /// Tells the parent the height of this subtree, and its deepest node.
    pub(super) fn send_height_if_changed(&mut self) {
        let height = self.height();
        if let Some(peer) = self.parent().filter(|_| self.upstream.reported_height != height) {
            self.upstream.reported_height = height;
            let last = self.children.last_below();
            self.send(peer, Message::Height { height, last });
        }
    }

    /// Whether this node wants a parent.
    pub(super) fn may_seek(&self) -> bool {
        self.part == Part::Member && self.leaving.is_none()
    }
}
