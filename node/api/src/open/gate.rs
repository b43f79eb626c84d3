//! Access control for the library's page.
//!
//! `banyan open` gets a single-use ticket that is valid for a few minutes. The page exchanges the ticket for a token, and
//! sends the token with every request. Tickets and tokens expire when the page has been idle for a while.

use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use blake3::Hash;
use serde::{Deserialize, Serialize};

/// The lifetime of a ticket.
pub(super) const TICKET_LIFETIME: Duration = Duration::from_mins(10);
/// The page closes after this long without a request.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_mins(30);
/// Maximum numbers of unused tickets, of tokens (one per browser), and of users. At a limit, a new entry evicts an old one.
const TICKETS_MAX: usize = 16;
const TOKENS_MAX: usize = 32;
const USERS_MAX: usize = 16;

/// The valid tickets and tokens. Only their hashes are stored, and compared in constant time.
#[derive(Debug)]
pub(super) struct Gate {
    tickets: VecDeque<(Hash, Instant)>,
    tokens: VecDeque<Hash>,
    users: BTreeSet<u32>,
    last_used: Instant,
    closed: bool,
}

/// The state for readmitting browsers after a restart: the hashes of their tokens, and their users.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Admitted {
    tokens: Vec<[u8; 32]>,
    users: Vec<u32>,
}

impl Gate {
    /// A gate without any tickets or tokens.
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            tickets: VecDeque::new(),
            tokens: VecDeque::new(),
            users: BTreeSet::new(),
            last_used: now,
            closed: false,
        }
    }

    /// A gate for the browsers that an earlier one has admitted.
    pub(super) fn resume(admitted: Admitted, now: Instant) -> Self {
        let tokens = admitted.tokens.into_iter().take(TOKENS_MAX).map(Hash::from).collect();
        Self { tokens, users: admitted.users.into_iter().take(USERS_MAX).collect(), ..Self::new(now) }
    }

    pub(super) fn admitted(&self) -> Admitted {
        let tokens = self.tokens.iter().map(|token| *token.as_bytes()).collect();
        Admitted { tokens, users: self.users.iter().copied().collect() }
    }

    /// Registers a ticket for the local user `uid`. Returns `false` if the page has closed.
    pub(super) fn add_ticket(&mut self, ticket: &str, uid: u32, now: Instant) -> bool {
        if self.closed {
            return false;
        }
        if self.users.len() == USERS_MAX && !self.users.contains(&uid) {
            self.users.pop_first();
        }
        self.users.insert(uid);
        if self.tickets.len() == TICKETS_MAX {
            self.tickets.pop_front();
        }
        self.tickets.push_back((blake3::hash(ticket.as_bytes()), now));
        self.last_used = now;
        true
    }

    /// Exchanges `ticket` for `token`. Returns `false` if the ticket is unknown, expired or used.
    pub(super) fn redeem(&mut self, ticket: &str, token: &str, now: Instant) -> bool {
        self.tickets.retain(|(_, issued)| now.saturating_duration_since(*issued) < TICKET_LIFETIME);
        let ticket = blake3::hash(ticket.as_bytes());
        let Some(at) = self.tickets.iter().position(|(known, _)| *known == ticket) else { return false };
        self.tickets.remove(at);
        if self.tokens.len() == TOKENS_MAX {
            self.tokens.pop_front();
        }
        self.tokens.push_back(blake3::hash(token.as_bytes()));
        self.last_used = now;
        true
    }

    /// Whether `token` is valid. A valid token resets the idle timer.
    pub(super) fn allows(&mut self, token: &str, now: Instant) -> bool {
        let token = blake3::hash(token.as_bytes());
        let known = !self.closed && self.tokens.contains(&token);
        if known {
            self.last_used = now;
        }
        known
    }

    /// Whether the local user `uid` may connect.
    pub(super) fn allows_user(&self, uid: u32) -> bool {
        self.users.contains(&uid)
    }

    /// Closes the page for good if it is idle. Otherwise returns the time of the next check.
    pub(super) fn close_if_idle(&mut self, now: Instant) -> Option<Instant> {
        let due = self.last_used + IDLE_TIMEOUT;
        self.closed |= now >= due;
        (!self.closed).then_some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_good_once_and_its_token_again_and_again() {
        let now = Instant::now();
        let mut gate = Gate::new(now);
        assert!(!gate.redeem("ticket", "token", now) && !gate.allows("token", now));
        assert!(gate.add_ticket("ticket", 1000, now));
        assert!(!gate.redeem("Ticket", "x", now));
        assert!(gate.redeem("ticket", "token", now));
        assert!(!gate.redeem("ticket", "other", now), "it is good once");
        assert!(gate.allows("token", now) && gate.allows("token", now));
        for wrong in ["", "ticket", "other", "token "] {
            assert!(!gate.allows(wrong, now), "{wrong:?}");
        }
        assert!(gate.allows_user(1000) && !gate.allows_user(0));
    }

    #[test]
    fn ticket_expires() {
        let now = Instant::now();
        let mut gate = Gate::new(now);
        gate.add_ticket("late", 1, now);
        gate.add_ticket("early", 1, now);
        assert!(gate.redeem("early", "a", now + TICKET_LIFETIME - Duration::from_secs(1)));
        assert!(!gate.redeem("late", "b", now + TICKET_LIFETIME));
    }

    #[test]
    fn page_closes_for_good_when_nobody_uses_it() {
        let now = Instant::now();
        let mut gate = Gate::new(now);
        gate.add_ticket("ticket", 1, now);
        gate.redeem("ticket", "token", now);
        let later = now + IDLE_TIMEOUT / 2;
        assert!(gate.allows("token", later));
        assert!(!gate.allows("wrong", later + IDLE_TIMEOUT / 4), "that is no use");
        assert_eq!(gate.close_if_idle(now + IDLE_TIMEOUT), Some(later + IDLE_TIMEOUT));
        assert_eq!(gate.close_if_idle(later + IDLE_TIMEOUT), None);
        assert!(!gate.allows("token", later) && !gate.add_ticket("next", 1, later));
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let now = Instant::now();
        let mut gate = Gate::new(now);
        for number in 0..100 {
            gate.add_ticket(&format!("ticket {number}"), number, now);
            if number % 2 == 0 {
                assert!(gate.redeem(&format!("ticket {number}"), &format!("token {number}"), now));
            }
        }
        assert_eq!((gate.tickets.len(), gate.tokens.len(), gate.users.len()), (TICKETS_MAX, TOKENS_MAX, USERS_MAX));
        assert!(gate.allows("token 98", now) && !gate.allows("token 0", now));
    }
}
