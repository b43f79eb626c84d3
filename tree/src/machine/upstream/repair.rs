//! Tree repair (failover): what a node does when its parent is silent, is lost, sheds it, or leads it into a loop.
//!
//! An *orphan*, a node that has lost its parent, keeps its children, and [seeks](Tree::seek) a parent for its whole subtree. The
//! nodes below it only learn their new root path.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{
    Parent,
    exclusions::{ExclusionReason, SHORT_EXCLUSION},
    search::Goal,
};
use crate::{Context, DetachReason, Event, MoveReason, RefuseReason, Source, machine::Tree};

/// How long a parent is excluded after its link or stream broke, unless it reconnects.
/// The time is short, since the mesh may have no other candidate.
const BROKEN_EXCLUSION: Duration = Duration::from_millis(200);
/// Timeout for opening a stream from a candidate that has already shed this node. On a full uplink such a stream may get
/// no bandwidth for seconds.
const SHED_OPEN_TIMEOUT: Duration = Duration::from_millis(200);
/// Time for which a peer that has forged data is excluded.
const FORGER_EXCLUSION: Duration = Duration::from_secs(600);

impl Tree {
    /// Ends the session with the parent and looks for another at once. The children stay.
    fn lose_parent(&mut self, now: Instant, cx: &mut Context<'_>, detach: DetachReason, why: MoveReason) {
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
            DetachReason::LinkDown => {
                self.upstream.exclusions.exclude(now, parent.peer, BROKEN_EXCLUSION, ExclusionReason::Lost(detach))
            }
            // The peer is skipped while its link is silent, and is an ordinary candidate afterwards.
            DetachReason::Silent => self.upstream.given_up = Some((parent.peer, parent.ticket)),
            _ => self.upstream.exclusions.exclude_until_row_changes(
                now,
                cx.peers,
                parent.peer,
                BROKEN_EXCLUSION,
                ExclusionReason::Lost(detach),
            ),
        }
        let mut goal = Goal::needed(why);
        if let Some(grandparent) = self.grandparent_to_ask(cx, &parent) {
            self.upstream.exclusions.forget_full(&grandparent);
            goal.ask_first.push_back(grandparent);
        }
        self.seek(now, cx, goal);
    }

    /// The grandparent, if an orphan asks it first even though it was full a moment ago. There are three cases. If uplinks
    /// carry one child, the lost parent's place may be the only free one. In a large mesh it may be the only place that this
    /// node knows. With sites, all orphans of a site's entry must ask the same far parent.
    fn grandparent_to_ask(&self, cx: &Context<'_>, lost: &Parent) -> Option<PeerId> {
        if self.shape.is_tight() || self.is_in_large_mesh(cx) || self.has_site(cx) { lost.grandparent() } else { None }
    }

    /// Drops `peer` as the parent and as the candidate.
    pub(crate) fn on_upstream_gone(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, reason: DetachReason) {
        if self.parent() == Some(peer) {
            self.lose_parent(now, cx, reason, MoveReason::ParentLost);
        } else if reason != DetachReason::Silent {
            self.close_given_up(Some(peer));
        }
        if self.upstream.candidate() == Some(peer) {
            self.fail_candidate(now, cx);
        }
    }

    /// Seeks a second parent while the first is silent. The first stays if it is heard again.
    pub(crate) fn on_silent(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(parent) = self.upstream.parent_mut(peer) else {
            return;
        };
        parent.silent = true;
        let named = parent.shed.clone().unwrap_or_default();
        if self.upstream.is_searching_for(MoveReason::Withheld) {
            self.cancel_search(cx);
        }
        // If the track takes most of an uplink, wait until the parent is lost: full links often pause, and cannot carry
        // the stream of a second parent.
        if self.leaving.is_none() && !self.shape.is_tight() {
            self.seek(now, cx, Goal::needed(MoveReason::ParentSilent).asking(named));
        }
    }

    pub(crate) fn on_heard(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        let Some(parent) = self.upstream.parent_mut(peer) else {
            return self.on_link_up(now, cx, peer);
        };
        parent.silent = false;
        let shed = parent.shed.clone();
        if self.upstream.is_searching_for(MoveReason::ParentSilent) {
            match shed {
                // The parent has shed this node, so the search goes on.
                Some(named) => self.seek(now, cx, Goal::needed(MoveReason::Shed).asking(named)),
                None => self.cancel_search(cx),
            }
        }
    }

    pub(crate) fn on_parent_closed(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId, ticket: u64) {
        if self.upstream.is_session(peer, ticket) {
            self.lose_parent(now, cx, DetachReason::StreamClosed, MoveReason::ParentLost);
        } else if self.upstream.is_opening(peer, ticket) {
            self.fail_candidate(now, cx);
        }
    }

    /// Excludes a peer that has forged data, and drops it as parent, candidate and backup.
    pub(crate) fn on_forged(&mut self, now: Instant, cx: &mut Context<'_>, peer: PeerId) {
        self.upstream.exclusions.exclude(now, peer, FORGER_EXCLUSION, ExclusionReason::Forged);
        self.on_backup_lost(now, peer);
        self.on_upstream_gone(now, cx, peer, DetachReason::Forged);
    }

    pub(crate) fn on_detach(
        &mut self,
        now: Instant,
        cx: &mut Context<'_>,
        from: PeerId,
        ticket: u64,
        reason: DetachReason,
    ) {
        if self.children.has_session(&from, ticket) {
            self.end_child(cx, from, reason, false);
        } else if self.upstream.is_session(from, ticket) {
            self.lose_parent(now, cx, reason, MoveReason::ParentLost);
        } else if self.upstream.is_opening(from, ticket) {
            self.fail_candidate(now, cx);
        }
    }

    pub(crate) fn on_shed(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, try_instead: Vec<PeerId>) {
        let Some(parent) = self.upstream.parent_mut(from) else {
            // On a full link the `Shed` may come before the first object.
            if let Some(opening) = self.upstream.opening_at(from) {
                opening.shed = Some(try_instead);
                opening.deadline = opening.deadline.min(now + SHED_OPEN_TIMEOUT);
            }
            return;
        };
        parent.shed = Some(try_instead.clone());
        if self.leaving.is_none() {
            self.seek(now, cx, Goal::needed(MoveReason::Shed).asking(try_instead));
        }
    }

    /// Takes the new root path from the parent or the candidate. A node that is in its own root path leaves its parent.
    pub(crate) fn on_path(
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
        if let Some(parent) = self.upstream.parent_mut(from) {
            if looped {
                self.lose_parent(now, cx, DetachReason::Loop, MoveReason::Loop);
            } else if too_deep {
                self.lose_parent(now, cx, DetachReason::TooDeep, MoveReason::TooDeep);
            } else {
                // If an ancestor has only moved up, no children are being shed to fit uplinks, so moves need no delay.
                let moved = parent.path != path && path.len() >= parent.path.len();
                let depth = u8::try_from(path.len()).ok();
                parent.path = path;
                parent.siblings = siblings;
                if attached {
                    self.upstream.last_depth = depth;
                }
                if moved {
                    self.postpone_moves(now);
                }
            }
        } else if let Some(opening) = self.upstream.opening_at(from) {
            opening.path = path;
            opening.siblings = siblings;
            if looped || too_deep || !attached {
                self.fail_candidate(now, cx);
            }
            // The candidate will soon be repaired, and in a chain it has the only free place.
            if !attached {
                let why = ExclusionReason::Refused(RefuseReason::Detached);
                self.upstream.exclusions.exclude_until_row_changes(now, cx.peers, from, SHORT_EXCLUSION, why);
            }
        }
    }
}
