//! A *redirect* asks a child to move to a parent in another site, and lets it stay if that site has no place for it.
//!
//! A shed child must leave. Without a place in the named site it would move to a neighbour of its parent, behind the same narrow
//! link, and be shed again.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::Tree;
use crate::{Context, Event, MoveReason, ShedFor, wire::Dismissal};

/// Time that a redirected child has to move. Afterwards the redirect has failed, and may be repeated.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A child's count of the redirects from its parent that it could not follow.
#[derive(Debug, Default)]
pub(super) struct Redirects {
    failed: u32,
    /// The failures in which the named site no longer held the needed object.
    too_late: u32,
}

impl Redirects {
    pub(super) fn on_failed(&mut self, is_too_late: bool) {
        self.failed = self.failed.saturating_add(1);
        self.too_late = self.too_late.saturating_add(is_too_late.into());
    }

    /// The number of the next try, for [`Tree::gives_up_backlog`]. Other failures count half: if the named site lags, it is
    /// better that its entry moves here first.
    fn tries(&self) -> u32 {
        self.too_late.max(self.failed / 2).saturating_add(1)
    }
}

impl Tree {
    /// Asks `child` to move into the site of `to`. Returns `false` if an earlier redirect of that child has just timed out.
    pub(super) fn redirect(&mut self, now: Instant, child: PeerId, to: PeerId) -> bool {
        // Two children that move into each other's sites at once would form a loop.
        if self.sites.redirected.get(&to).is_some_and(|at| now < *at + REDIRECT_TIMEOUT / 2) {
            return true;
        }
        if self.sites.redirected.get(&child).is_some_and(|at| now < *at + REDIRECT_TIMEOUT) {
            return true;
        }
        let is_first = self.sites.redirected.insert(child, now).is_none();
        if is_first {
            self.event(Event::ChildShed { child, to: vec![to], reason: ShedFor::Link });
        }
        self.send(child, Dismissal::Redirect(to).encode(self.me));
        is_first
    }

    /// Starts an optional search in the site of `to`, unless another search is running.
    pub(super) fn on_redirect(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, to: PeerId) {
        let Some(parent) = self.upstream.parent.as_ref().filter(|parent| parent.peer == from) else { return };
        let tries = parent.redirects.tries();
        if self.upstream.attempt.is_none() && self.may_seek() {
            let mut attempt = self.new_attempt(now, MoveReason::Shed, u8::MAX, vec![to]);
            (attempt.redirected_to, attempt.accepts_gap) = (Some(to), self.gives_up_backlog(tries));
            self.upstream.attempt = Some(attempt);
            self.try_next_candidate(now, cx);
        }
    }
}
