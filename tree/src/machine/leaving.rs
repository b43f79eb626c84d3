//! Graceful departure from a track: the children move to other parents first.

use std::time::Instant;

use super::{LocalRole, Tree};
use crate::{Context, DetachReason, config::LEAVE_TIMEOUT};

impl Tree {
    /// Sends the children to other parents, then leaves. An origin leaves at once, since there is no other parent.
    pub(super) fn begin_leaving(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.leaving.is_some() {
            return;
        }
        let until = now + LEAVE_TIMEOUT;
        self.leaving = Some(until);
        self.cancel_search(cx);
        self.end_reservations(cx, DetachReason::Leaving);
        if self.role != LocalRole::Member {
            return self.finish_leaving(cx);
        }
        self.shed_all_children(now, cx, until);
        self.finish_leaving_if_due(now, cx);
    }

    /// Called after every step: leaves once the last child is gone or the deadline has passed.
    pub(super) fn finish_leaving_if_due(&mut self, now: Instant, cx: &mut Context<'_>) {
        if self.leaving.is_some_and(|until| self.children.is_empty() || until <= now) {
            self.finish_leaving(cx);
        }
    }

    fn finish_leaving(&mut self, cx: &mut Context<'_>) {
        let reason = if self.is_origin() { DetachReason::OriginLeft } else { DetachReason::Leaving };
        let has_orphans = !self.children.is_empty();
        self.end_all_children(cx, reason);
        self.leave_parent(cx, has_orphans);
        self.role = LocalRole::Idle;
        self.left = true;
    }
}
