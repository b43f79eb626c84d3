//! A *redirect* asks a child to move to a parent in another site, and lets it stay if that site has no place for it.
//!
//! A shed child must leave. Without a place in the named site it would move to a neighbour of its parent, behind the same narrow
//! link, and be shed again. On the wire a redirect is a `Shed` that names one peer and then the sender.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::Tree;
use crate::{Context, Event, Message, MoveReason, ShedFor};

/// Time that a redirected child has to move. Afterwards the redirect has failed, and may be repeated.
const REDIRECT_TIMEOUT: Duration = Duration::from_secs(1);

impl Tree {
    /// Asks `child` to move into the site of `to`. Returns `false` if an earlier redirect of that child has just timed out.
    pub(super) fn redirect(&mut self, now: Instant, child: PeerId, to: PeerId) -> bool {
        let Some(state) = self.children.get_mut(&child) else { return false };
        if state.redirected_at.is_some_and(|at| now < at + REDIRECT_TIMEOUT) {
            return true;
        }
        let is_first = state.redirected_at.replace(now).is_none();
        if is_first {
            self.event(Event::ChildShed { child, to: vec![to], reason: ShedFor::Link });
        }
        self.send(child, Message::Shed { try_instead: vec![to, self.me] });
        is_first
    }

    /// Starts an optional search in the site of `to`, unless another search is running.
    pub(super) fn on_redirect(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, to: PeerId) {
        let Some(parent) = self.upstream.parent.as_mut().filter(|parent| parent.peer == from) else { return };
        parent.redirects = parent.redirects.saturating_add(1);
        let tries = parent.redirects;
        if self.upstream.attempt.is_none() && self.may_seek() {
            let mut attempt = self.new_attempt(now, MoveReason::Shed, u8::MAX, vec![to]);
            (attempt.redirected_to, attempt.accepts_gap) = (Some(to), self.gives_up_backlog(tries));
            self.upstream.attempt = Some(attempt);
            self.try_next_candidate(now, cx);
        }
    }
}
