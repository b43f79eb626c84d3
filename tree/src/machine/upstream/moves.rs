//! Periodic tree optimisation (*upkeep*) by an attached node. It chooses backups and moves to shallower places. It also seeks a
//! new parent if the table says that the parent is dead, or if its subtree stays cut off from the origin.
//!
//! All moves are make-before-break. Hysteresis prevents flapping. A node moves at once if it gains two levels. It moves
//! for one level only if that gain lasts. After each move it pauses.

use std::time::{Duration, Instant};

use banyan_gossip::table::{Publication, Status};

use super::search::Goal;
use crate::{
    Context, MoveReason, Source, State,
    candidates::{self, Constraints},
    config::{MOVE_GAIN, MOVE_INTERVAL, ONE_LEVEL_DELAY, STALLED_TIMEOUT, UPKEEP_INTERVAL},
    machine::{LocalRole, Tree},
};

/// The timers of the upkeep.
#[derive(Debug)]
pub(crate) struct Moves {
    upkeep_at: Option<Instant>,
    last_upkeep: Option<Instant>,
    /// Earliest time of the next optional move.
    not_before: Instant,
    /// When to make a move that gains only one level, provided that the better place is still free then.
    one_level: Option<Instant>,
    /// Time from which this node believes the table's report that the parent is gone.
    parent_gone: Option<Instant>,
    /// Time at which a stalled node seeks a parent by itself.
    stalled: Option<Instant>,
}

/// How long the table must show the parent as gone before this node reacts. The parent's row (gossiped peer-table entry) may lag
/// behind its `Accept`.
const PARENT_GONE_PATIENCE: Duration = Duration::from_secs(1);

/// Optional moves pause this long while nodes shed children to fit their uplinks.
const FITTING_PAUSE: Duration = Duration::from_secs(5);

/// If uplinks carry at most this many children of a track, bandwidth determines the shape of its tree.
const FEW_CHILDREN: u16 = 8;

impl Moves {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { upkeep_at: None, last_upkeep: None, not_before: now, one_level: None, parent_gone: None, stalled: None }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.upkeep_at.into_iter().chain(self.stalled).min()
    }

    /// Delays optional moves until the tree has had time to fit the uplinks.
    pub(crate) fn pause(&mut self, now: Instant) {
        self.not_before = self.not_before.max(now + FITTING_PAUSE);
    }

    fn wake_upkeep_at(&mut self, at: Instant) {
        self.upkeep_at = Some(self.upkeep_at.map_or(at, |earlier| earlier.min(at)));
    }
}

impl Tree {
    /// Schedules the periodic checks (backups, better places) to run soon.
    pub(crate) fn wake_upkeep(&mut self, now: Instant) {
        let pause = UPKEEP_INTERVAL;
        let earliest = self.moves.last_upkeep.map_or(now, |last| last + pause).max(now);
        if self.moves.upkeep_at.is_none_or(|at| at > earliest + pause) {
            // Jitter, so that nodes which saw the same change do not act together.
            self.moves.upkeep_at = Some(earliest + pause.mul_f64(self.rng.f64() / 4.0));
        }
    }

    /// Called when this node has a new parent.
    pub(super) fn on_moved(&mut self, now: Instant, reason: MoveReason) {
        if reason == MoveReason::MovedUp {
            self.moves.not_before = now + MOVE_INTERVAL;
        }
        self.postpone_moves(now);
        self.moves.one_level = None;
        self.moves.parent_gone = None;
        // Choose backups at once: the new parent may fail next.
        self.moves.upkeep_at = Some(now);
    }

    /// Schedules another try of a move that had to wait because this node may not dial yet.
    pub(super) fn retry_move(&mut self, now: Instant) {
        self.moves.one_level = Some(now);
        self.wake_upkeep(now);
    }

    /// Delays optional moves after this node or one of its ancestors has moved.
    /// While nodes shed children to fit their uplinks, many places look free but are planned for those children.
    pub(crate) fn postpone_moves(&mut self, now: Instant) {
        if self.shape.load.uplink.is_some() {
            self.moves.pause(now);
        }
    }

    pub(crate) fn on_moves_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.moves.upkeep_at.is_some_and(|at| at <= now) {
            self.moves.upkeep_at = None;
            self.moves.last_upkeep = Some(now);
            self.upkeep(now, cx);
        }
        if self.moves.stalled.is_some_and(|at| at <= now) {
            self.moves.stalled = Some(now + self.jittered(STALLED_TIMEOUT));
            if !self.upstream.is_searching() && self.upstream.parent.is_some() {
                self.seek(now, cx, Goal::needed(MoveReason::Stalled));
            }
        }
    }

    fn upkeep(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.role != LocalRole::Member || self.leaving.is_some() || self.upstream.parent.is_none() {
            return;
        }
        self.refresh_backups(now, cx);
        self.check_parent_gone(now, cx);
        if !self.upstream.is_searching() && self.is_attached() && self.is_fresh(now) && !self.sites.is_merging() {
            self.consider_moving_up(now, cx);
        }
    }

    /// Seeks another parent if the table keeps saying that the parent is gone although its link is up. The present parent
    /// is kept during the search.
    fn check_parent_gone(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some(parent) = self.parent() else {
            return;
        };
        let unlisted = cx.peers.live(&parent).is_some_and(|row| !candidates::may_have(cx.peers, row, &self.track));
        let gone = matches!(cx.peers.status(&parent), Some(Status::Dead | Status::Left)) || unlisted;
        let doubting = self.upstream.is_searching_for(MoveReason::ParentGone);
        match (gone, self.moves.parent_gone) {
            (false, _) => {
                self.moves.parent_gone = None;
                if doubting {
                    self.cancel_search(cx);
                }
            }
            (true, None) => {
                let at = now + PARENT_GONE_PATIENCE;
                self.moves.parent_gone = Some(at);
                self.moves.wake_upkeep_at(at);
            }
            (true, Some(at)) if at <= now => {
                if !self.upstream.is_searching() {
                    self.seek(now, cx, Goal::needed(MoveReason::ParentGone));
                }
            }
            (true, Some(at)) => self.moves.wake_upkeep_at(at),
        }
    }

    fn consider_moving_up(&mut self, now: Instant, cx: &mut Context<'_>) {
        let Some((source, depth)) = self.source.zip(self.upstream.last_depth) else {
            return;
        };
        let Some(parent_max) = self.worthwhile_parent_depth(cx, source, depth) else {
            return;
        };
        if now < self.moves.not_before {
            return self.moves.wake_upkeep_at(self.moves.not_before);
        }
        // In a large mesh, a low-rate track does not justify a new connection at once.
        let linked_only = self.is_in_large_mesh(cx) && !self.is_fast();
        if let Some(deepest) = parent_depth_to_gain(depth, MOVE_GAIN, parent_max)
            && self.has_place(now, cx, source, deepest, linked_only)
        {
            self.moves.one_level = None;
            return self.seek(now, cx, Goal { deepest, ..Goal::optional(MoveReason::MovedUp) });
        }
        let deepest = parent_depth_to_gain(depth, 1, parent_max);
        let Some(deepest) = deepest.filter(|deepest| self.has_place(now, cx, source, *deepest, false)) else {
            self.moves.one_level = None;
            return;
        };
        let at = match self.moves.one_level {
            Some(at) => at,
            None => now + self.jittered(ONE_LEVEL_DELAY),
        };
        self.moves.one_level = Some(at);
        if at <= now {
            self.moves.one_level = None;
            self.seek(now, cx, Goal { deepest, ..Goal::optional(MoveReason::MovedUp) });
        } else {
            self.moves.wake_upkeep_at(at);
        }
    }

    /// The greatest depth of a new parent for which a move is worthwhile; `None` if no move is.
    ///
    /// If uplinks carry few children, each move frees a slot that the next node moves to, and the whole tree keeps
    /// shifting. In that case the limit is twice the depth of a binary tree of all subscribers: only a deeper node moves,
    /// and only to a place within the limit.
    fn worthwhile_parent_depth(&self, cx: &Context<'_>, source: Source, depth: u8) -> Option<u8> {
        // A link that is too slow for the track has no room for the second stream of a move.
        if self.shape.load.is_banned() {
            return None;
        }
        let followers = cx.peers.publication(&self.track, source.epoch, source.origin).map_or(0, Publication::attached);
        // On a track that is published at full speed, depth costs little, and each move pauses the whole subtree.
        if self.shape.is_unpaced() {
            return None;
        }
        let fits_many = self.shape.load.uplink.is_none_or(|uplink| self.shape.load.fitting_into(uplink) > FEW_CHILDREN);
        let feeds_many = fits_many && !self.is_cautious();
        if feeds_many {
            return Some(u8::MAX);
        }
        let near = u8::try_from(2 * followers.max(1).ilog2()).unwrap_or(u8::MAX);
        // A node that cannot relay would lose its new place to the next node that can.
        if depth > near && self.admitted_max() > 0 { Some(near.saturating_sub(1)) } else { None }
    }

    fn has_place(&self, now: Instant, cx: &Context<'_>, source: Source, deepest: u8, linked_only: bool) -> bool {
        let site = self.site_of_moves(cx);
        let constraints =
            Constraints { source, repair: false, deepest, avoid: None, allow_doubtful: false, linked_only, site };
        let mut rng = self.rng.clone();
        !self.with_query(now, cx, constraints, |query| candidates::draw(query, 1, &mut rng)).drawn.is_empty()
    }

    /// Called after every step. If this node's subtree is cut off from the origin, sets the time at which the node stops
    /// waiting for its topmost ancestor and seeks a parent itself.
    pub(crate) fn update_stall_timer(&mut self, now: Instant, cx: &Context<'_>) {
        let waits = self.role == LocalRole::Member && self.leaving.is_none() && self.upstream.parent.is_some();
        let whole = self.state() == State::Attached && self.is_attached();
        if !waits || whole {
            self.moves.stalled = None;
            if whole && self.upstream.is_searching_for(MoveReason::Stalled) {
                self.cancel_search(cx);
            }
        } else if self.moves.stalled.is_none() {
            self.moves.stalled = Some(now + self.jittered(STALLED_TIMEOUT));
        }
    }

    /// A random duration from 1 to 1.5 times `period`.
    fn jittered(&mut self, period: Duration) -> Duration {
        period + period.mul_f64(self.rng.f64() / 2.0)
    }
}

/// The greatest depth of a parent, up to `parent_max`, below which a node at `depth` gains `gain` levels.
fn parent_depth_to_gain(depth: u8, gain: u8, parent_max: u8) -> Option<u8> {
    Some(depth.checked_sub(gain.saturating_add(1))?.min(parent_max))
}
