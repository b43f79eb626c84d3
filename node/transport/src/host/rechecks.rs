//! The state machine of key revocation: which connections must prove a current key, and by when.
//! [`revocation`](super::revocation) does the IO.
//!
//! Every connection that began before the removal is checked, whichever key admitted it. Connection ids ascend in the order
//! in which connections begin, so one id separates them from the later ones, even if their handshakes were still running.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;
use libp2p::swarm::ConnectionId;

/// The time that a connection has for its proof. With the second that closing may take, access ends well within 10 s.
pub(super) const PROOF_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed proof. The peer may be about to get the new key, or a key hint has matched by chance.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The connections that owe a proof: at most one entry for each open connection.
#[derive(Debug, Default)]
pub(super) struct Rechecks {
    /// For the last removal: the id above all connections that began before it, and their deadline.
    removal: Option<(ConnectionId, Instant)>,
    checks: BTreeMap<ConnectionId, Check>,
}

#[derive(Debug)]
struct Check {
    peer: PeerId,
    deadline: Instant,
    /// The time of the next attempt; `None` while the answer to one is awaited.
    next_attempt: Option<Instant>,
}

/// What to do about a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Ask for a proof on this connection, and report the outcome.
    Ask,
    /// Close the connection.
    Close,
}

impl Rechecks {
    /// A key was removed. All connections with an id below `boundary` began before that, and those in `open` are established.
    pub(super) fn handle_removal(
        &mut self,
        now: Instant,
        boundary: ConnectionId,
        open: impl IntoIterator<Item = (ConnectionId, PeerId)>,
    ) {
        self.removal = Some((boundary, now + PROOF_TIMEOUT));
        for (connection, peer) in open {
            self.handle_established(now, connection, peer);
        }
    }

    /// A connection has passed its handshake.
    pub(super) fn handle_established(&mut self, now: Instant, connection: ConnectionId, peer: PeerId) {
        let Some((boundary, deadline)) = self.removal else { return };
        if connection < boundary {
            // A second removal does not extend the deadline of the first.
            self.checks.entry(connection).or_insert(Check { peer, deadline, next_attempt: Some(now) });
        }
    }

    pub(super) fn handle_closed(&mut self, connection: ConnectionId) {
        self.checks.remove(&connection);
    }

    /// The result of an [`Action::Ask`]: whether a proof has arrived that is valid for a key that is accepted now.
    pub(super) fn handle_outcome(&mut self, now: Instant, connection: ConnectionId, is_proved: bool) {
        if is_proved {
            self.checks.remove(&connection);
        } else if let Some(check) = self.checks.get_mut(&connection) {
            check.next_attempt = Some(now + RETRY_INTERVAL);
        }
    }

    /// The actions that are due.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<(ConnectionId, PeerId, Action)> {
        let mut actions = Vec::new();
        self.checks.retain(|connection, check| {
            if check.deadline <= now {
                actions.push((*connection, check.peer, Action::Close));
                return false;
            }
            if check.next_attempt.take_if(|at| *at <= now).is_some() {
                actions.push((*connection, check.peer, Action::Ask));
            }
            true
        });
        actions
    }

    /// When [`Rechecks::poll`] has the next action.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.checks.values().flat_map(|check| check.next_attempt.into_iter().chain([check.deadline])).min()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(number: usize) -> ConnectionId {
        ConnectionId::new_unchecked(number)
    }

    fn peer(number: usize) -> PeerId {
        PeerId::from_key_bytes([number as u8; 32])
    }

    #[test]
    fn a_handshake_that_ends_after_the_removal_is_checked_and_a_later_one_is_not() {
        let (now, mut rechecks) = (Instant::now(), Rechecks::default());
        rechecks.handle_removal(now, id(5), []);
        rechecks.handle_established(now, id(4), peer(1));
        rechecks.handle_established(now, id(6), peer(2));
        assert_eq!(rechecks.poll(now), [(id(4), peer(1), Action::Ask)]);
    }

    #[test]
    fn a_new_connection_is_no_proof_for_an_earlier_one() {
        let (now, mut rechecks) = (Instant::now(), Rechecks::default());
        rechecks.handle_removal(now, id(5), [(id(3), peer(3))]);
        rechecks.poll(now);
        rechecks.handle_outcome(now, id(3), false);
        // A second process with the same identity has the new key.
        rechecks.handle_established(now, id(7), peer(3));
        assert_eq!(rechecks.poll(now + PROOF_TIMEOUT), [(id(3), peer(3), Action::Close)]);
    }

    proptest! {
        /// Each peer fails some times, and then proves a key or stays silent. Another key is removed meanwhile.
        #[test]
        fn exactly_the_connections_without_a_proof_are_closed_at_the_first_deadline(
            peers in prop::collection::vec((0..8u32, any::<bool>()), 1..20),
            second_removal_ms in 0..5000u64,
        ) {
            let (start, mut rechecks) = (Instant::now(), Rechecks::default());
            let open = || (0..peers.len()).map(|number| (id(number), peer(number)));
            let mut answers: BTreeMap<_, _> = (0..).map(id).zip(peers.iter().copied()).collect();
            let mut second_removal = Some(start + Duration::from_millis(second_removal_ms));
            let mut closed = Vec::new();
            rechecks.handle_removal(start, id(100), open());
            while let Some(now) = rechecks.deadline().into_iter().chain(second_removal).min() {
                if second_removal.take_if(|at| *at == now).is_some() {
                    rechecks.handle_removal(now, id(101), open());
                }
                for (connection, _, action) in rechecks.poll(now) {
                    match (action, answers.get_mut(&connection).expect("it is open")) {
                        (Action::Ask, (0, true)) => rechecks.handle_outcome(now, connection, true),
                        (Action::Ask, (0, false)) => {}
                        (Action::Ask, (failures, _)) => {
                            *failures -= 1;
                            rechecks.handle_outcome(now, connection, false);
                        }
                        _ => closed.push((connection, action, now)),
                    }
                }
            }
            let keyless = answers.iter().filter(|(_, (_, has_key))| !has_key);
            let expected: Vec<_> = keyless.map(|(connection, _)| (*connection, Action::Close, start + PROOF_TIMEOUT)).collect();
            prop_assert_eq!(closed, expected);
        }
    }
}
