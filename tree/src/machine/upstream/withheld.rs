//! Detects a parent that answers but withholds objects.
//!
//! Such a parent looks like the parent of an idle track. So after an unusually long pause the node opens a stream from a
//! second parent, in parallel (a *trial*). Suppose the second parent delivers a new object, and the first does not within
//! [`PARENT_GRACE`]. Then the first parent is dropped, reported and excluded. If no new object comes, the track was idle,
//! and the next trial waits twice as long.
//!
//! Deeper nodes wait longer, so the faulty node's own children notice first, and no relay below them is accused. A trial
//! takes a slot, which changes a row (gossiped peer-table entry) for the whole mesh. So trials become rare after
//! [`FREQUENT_TRIALS_MAX`] in a row have found nothing. The larger the mesh, the rarer they are.

use std::time::{Duration, Instant};

use super::{exclusions::ExclusionReason, search::Goal};
use crate::{Context, DetachReason, Event, MoveReason, State, machine::Tree};

/// Once the peer on trial has delivered an object, the parent has this long to deliver it too.
const PARENT_GRACE: Duration = Duration::from_millis(300);
/// How long a trial waits for a new object.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest pause between objects after which a second parent is tried.
const TRIAL_AFTER: Duration = Duration::from_secs(1);
/// The [`notice_delay`] for each of the first [`UPPER_LEVELS`]: enough time for a child to find a second parent.
const NOTICE_PER_UPPER_LEVEL: Duration = Duration::from_millis(250);
const UPPER_LEVELS: u8 = 8;
/// The [`notice_delay`] for each further level: the time of a packet on a slow link.
const NOTICE_PER_LOWER_LEVEL: Duration = Duration::from_millis(5);
/// A pause is unusual if it is this many times as long as the recent ones.
const UNUSUAL_FACTOR: u32 = 4;
/// Longest pause that counts as usual.
const USUAL_MAX: Duration = Duration::from_secs(60);
/// After this many trials without a new object, trials become rare.
const FREQUENT_TRIALS_MAX: u32 = 4;
/// Once trials are rare, their interval is this duration times the number of peers in the table.
const RARE_INTERVAL_PER_PEER: Duration = Duration::from_secs(4);
/// Minimum interval between rare trials.
const RARE_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// The pause that a redirect to a lagging site may cause: about the time that a live ring buffer holds.
const EXPECTED_PAUSE: Duration = Duration::from_secs(5);
/// Time for which a parent that has withheld objects is excluded.
const WITHHOLDER_EXCLUDED_FOR: Duration = Duration::from_secs(600);

/// The extra time after which a node at `depth` suspects its parent. The faulty node's own children must notice
/// first, or the relays below them would be accused too.
#[must_use]
pub fn notice_delay(depth: u8) -> Duration {
    let upper = depth.min(UPPER_LEVELS);
    NOTICE_PER_UPPER_LEVEL * upper.into() + NOTICE_PER_LOWER_LEVEL * (depth - upper).into()
}

/// The history of the pauses between objects.
#[derive(Debug)]
pub(crate) struct Pauses {
    /// Time of the last object, or of the last change of parent.
    since: Instant,
    /// The longest recent pause.
    usual: Duration,
    /// The number of trials in this pause that found no new object.
    fruitless: u32,
    /// Time at which the last trial ended.
    tried: Instant,
    /// Before this time a pause is no reason for a trial.
    expected_until: Instant,
    /// Time at which the next trial begins.
    at: Option<Instant>,
}

impl Pauses {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { since: now, usual: Duration::ZERO, fruitless: 0, tried: now, expected_until: now, at: None }
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.at
    }

    /// Whether the fruitless trials in this pause are still few.
    pub(crate) const fn is_early(&self) -> bool {
        self.fruitless < FREQUENT_TRIALS_MAX / 2
    }

    /// Restarts the timer that measures the pause between objects. Called after an object or a change of parent.
    pub(super) const fn restart(&mut self, now: Instant) {
        self.since = now;
        self.fruitless = 0;
        self.at = None;
    }

    /// Postpones trials, because the new parent may lag by seconds.
    pub(super) fn postpone_trials(&mut self, now: Instant) {
        self.expected_until = now + EXPECTED_PAUSE;
    }
}

impl Tree {
    /// Records the ring buffer's new range of objects.
    pub(crate) fn on_ring(&mut self, now: Instant, oldest: u64, next: u64) {
        if self.ring.map_or(0, |(_, known)| known) != next {
            let pause = now.saturating_duration_since(self.pauses.since);
            self.pauses.usual = pause.max(self.pauses.usual.mul_f64(0.9)).min(USUAL_MAX);
            if self.large_mesh.on_objects(now, pause) {
                // In a large mesh only a fast track has backups, so choose them now.
                self.wake_upkeep(now);
            }
            self.pauses.restart(now);
        }
        self.ring = Some((oldest, next));
        self.is_newest_partial = false;
        self.progress.note(now, next);
    }

    /// Called after every step: sets the deadline for suspecting an idle parent.
    pub(crate) fn update_trial_timer(&mut self, cx: &Context<'_>) {
        let fed = self.upstream.parent.as_ref().is_some_and(|parent| !parent.silent && parent.shed.is_none());
        if !self.config.detects_withholding
            || !fed
            || self.upstream.is_searching()
            || !self.may_seek()
            || self.state != State::Attached
        {
            self.pauses.at = None;
        } else if self.pauses.at.is_none() {
            let depth = self.upstream.last_depth.unwrap_or(0);
            let usual = (TRIAL_AFTER + notice_delay(depth)).max((UNUSUAL_FACTOR * self.pauses.usual).min(USUAL_MAX));
            let patience = match self.pauses.fruitless {
                fruitless if fruitless < FREQUENT_TRIALS_MAX => usual * (1 << fruitless),
                _ => RARE_INTERVAL_MIN.max(RARE_INTERVAL_PER_PEER * u32::try_from(cx.peers.len()).unwrap_or(u32::MAX)),
            };
            self.pauses.at = Some(match self.pauses.fruitless {
                0 => self.pauses.since.max(self.pauses.expected_until) + patience,
                // Jitter, so that siblings do not begin their trials together.
                _ => self.pauses.tried + patience + patience.mul_f64(self.rng.f64() / 2.0),
            });
        }
    }

    pub(crate) fn on_pause_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.pauses.at.is_some_and(|at| at <= now) {
            self.pauses.at = None;
            self.seek(now, cx, Goal::optional(MoveReason::Withheld));
        }
    }

    /// Whether a second parent is on trial because the first delivers nothing.
    /// The driver must then report each stream's objects.
    #[must_use]
    pub fn on_trial(&self) -> bool {
        self.upstream.is_searching_for(MoveReason::Withheld)
            && self.upstream.opening().is_some_and(|opening| opening.trial.is_some())
    }

    /// Starts the trial: the candidate and the parent both feed this node.
    pub(super) fn begin_trial(&mut self, now: Instant) {
        let known = self.ring.map_or(0, |(_, next)| next);
        if let Some(opening) = self.upstream.opening_mut() {
            opening.trial = Some(now);
            opening.deadline = now + TRIAL_TIMEOUT;
            opening.known = known;
        }
    }

    /// Records that the stream with `ticket` has delivered objects up to `next`.
    pub(crate) fn on_delivered(&mut self, now: Instant, cx: &Context<'_>, ticket: u64, next: u64) {
        let of_parent = self.upstream.parent.as_ref().is_some_and(|parent| parent.ticket == ticket);
        let Some(opening) =
            self.upstream.opening_mut().filter(|opening| opening.trial.is_some() && next > opening.known)
        else {
            return;
        };
        if opening.ticket == ticket && !opening.has_delivered {
            opening.has_delivered = true;
            opening.deadline = now + PARENT_GRACE;
        } else if of_parent && self.upstream.is_searching_for(MoveReason::Withheld) {
            self.abandon_trial(now, cx);
        }
    }

    /// Ends the trial: replaces the parent if only the candidate has delivered.
    pub(super) fn conclude_trial(&mut self, now: Instant, cx: &mut Context<'_>) {
        if !self.upstream.opening().is_some_and(|opening| opening.has_delivered) {
            return self.abandon_trial(now, cx);
        }
        if !self.is_attached() {
            // The parent has reported that it is cut off, and so has nothing to withhold.
            if let Some(search) = self.upstream.search.as_mut() {
                search.goal.reason = MoveReason::Stalled;
            }
        } else if let Some(parent) = self.parent() {
            self.event(Event::Detached { parent, reason: DetachReason::Withheld });
            self.upstream.exclusions.exclude(
                now,
                parent,
                WITHHOLDER_EXCLUDED_FOR,
                ExclusionReason::Lost(DetachReason::Withheld),
            );
        }
        self.adopt_parent(now, cx);
    }

    /// Ends a trial that found no new object, or no candidate.
    pub(super) fn abandon_trial(&mut self, now: Instant, cx: &Context<'_>) {
        self.cancel_search(cx);
        self.pauses.fruitless = self.pauses.fruitless.saturating_add(1);
        self.pauses.tried = now;
    }
}
