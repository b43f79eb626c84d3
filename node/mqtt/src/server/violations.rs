//! Violations of the delivery guarantees: lost and repeated messages. They are reported in the node's list of problems.
//!
//! No violation ends a session. Its subscriptions and the rest of its queue are still good, and many clients never check whether
//! their session is present.

use std::{sync::Arc, time::Duration};

use banyan_topics::{Handle, Now, Topics};

use super::REPORTS_MAX;
use crate::{Server, session::Session};

/// A peer's message seems younger than it is, by its time in transit. This much is allowed for that.
pub(super) const TRANSIT: Duration = Duration::from_millis(250);

/// A breach of the guarantees of QoS 1 or 2 for one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// Messages for the client are lost.
    Lost,
    /// Messages for the client may have been lost with a node.
    MaybeLost,
    /// The client was sent a message that it may have got from another node.
    MaybeRepeated,
    /// The client has resent a message of QoS 2 that another node may have published.
    MaybeRepublished,
    /// The client has had a session on another node too, with which this one may share messages.
    Forked,
}

impl Violation {
    /// What `listener` has lost since the last call. Unless it `is_persistent`, it is promised nothing across a crash.
    pub(crate) fn take_loss(topics: &mut Topics, listener: Handle, is_persistent: bool) -> Option<Self> {
        let may_have_lost = topics.take_maybe_lost(listener) && is_persistent;
        if topics.take_lost(listener) { Some(Self::Lost) } else { may_have_lost.then_some(Self::MaybeLost) }
    }
}

impl Server {
    /// The next violation, with the id of its client.
    pub fn poll_violation(&mut self) -> Option<(Arc<str>, Violation)> {
        self.violations.pop_first()
    }

    pub(crate) fn report(&mut self, client: &str, violation: Violation) {
        if self.violations.len() < REPORTS_MAX {
            self.violations.insert((client.into(), violation));
        }
    }

    /// Reports the losses of the session of `client`, and whether it has forked.
    pub(crate) fn review_violations(&mut self, topics: &mut Topics, client: &str) {
        let Some(session) = self.sessions.get_mut(client) else { return };
        let loss = Violation::take_loss(topics, session.listener, true);
        // Until the peers are heard, this session may be the one that has to yield.
        if topics.is_caught_up()
            && let Some(age) = session.learn_visits(topics)
        {
            // The other session may have left the client with other values.
            topics.correct_values(session.listener, age);
            self.report(client, Violation::Forked);
        }
        if let Some(loss) = loss {
            self.report(client, loss);
        }
    }
}

impl Session {
    /// The age from which a message may be a duplicate, because the node that had the session before may have delivered it.
    pub(crate) fn duplicate_age(&self, now: Now) -> Option<Duration> {
        let (at, before) = self.duplicates_before?;
        Some(before.saturating_add(now.at.saturating_duration_since(at)))
    }
}
