//! Detects mismatches in greetings (handshakes): other meshes, other protocol versions, and one identity on two machines.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::PeerId;

use crate::control::GreetError;

/// Maximum number of distinct refusal reasons that are remembered.
const REASONS_MAX: usize = 16;

/// Maximum length of a remembered reason, in characters.
const REASON_CHARS_MAX: usize = 120;

/// Maximum number of peers whose process instances are remembered.
const PEERS_MAX: usize = 1_024;

/// If a peer drops this many consecutive links immediately, assume that another node has this node's identity.
const EARLY_CLOSES_MIN: u32 = 3;

/// Links that are dropped within this time count as one. Nodes that start together dial each other several times at once.
const CLOSE_BURST: Duration = Duration::from_millis(250);

/// How long a duplicate identity stays reported.
const REPORT_DURATION: Duration = Duration::from_secs(600);

/// How long a refused greeting stays reported. A node that keeps trying does so at least every 30 s.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(90);

/// The failed greetings, and the evidence of duplicate identities.
#[derive(Debug, Default)]
pub(super) struct Mismatches {
    /// For each reason, the number of refusals and the time of the last one.
    refusals: BTreeMap<String, (u64, Instant)>,
    instances: BTreeMap<PeerId, Instances>,
    /// When this node last noticed another node with the same identity key.
    duplicated: Option<Instant>,
}

/// The current and the previous process instance of a peer.
#[derive(Debug)]
struct Instances {
    current: u64,
    before: Option<u64>,
    /// When the previous instance sent a greeting after the current instance had. That shows two processes with one identity.
    twin: Option<Instant>,
    /// The number of consecutive links that the peer dropped at once, without a reason.
    closed_early: u32,
    /// When the last of them was counted.
    counted: Option<Instant>,
}

impl Mismatches {
    /// Counts a failed greeting if it shows a mismatch. One that broke off or timed out shows only that the peer went away.
    pub(super) fn not_greeted(&mut self, now: Instant, error: &GreetError) {
        match error {
            GreetError::Io(_) | GreetError::TimedOut => {}
            GreetError::Malformed | GreetError::Version(_) | GreetError::OtherMesh(_) => {
                self.refused(now, &error.to_string());
            }
        }
    }

    fn refused(&mut self, now: Instant, reason: &str) {
        self.refusals.retain(|_, (_, last)| now < *last + REFUSAL_LIFETIME);
        let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
        if self.refusals.len() < REASONS_MAX || self.refusals.contains_key(&reason) {
            let (times, last) = self.refusals.entry(reason).or_insert((0, now));
            *times += 1;
            *last = now;
        }
    }

    /// Records a greeting. `instance` identifies the peer's process.
    pub(super) fn greeted(&mut self, now: Instant, peer: PeerId, instance: u64) {
        if self.instances.len() >= PEERS_MAX && !self.instances.contains_key(&peer) {
            self.instances.pop_first();
        }
        let instances = self.instances.entry(peer).or_insert(Instances {
            current: instance,
            before: None,
            twin: None,
            closed_early: 0,
            counted: None,
        });
        if instances.before == Some(instance) {
            instances.twin = Some(now);
        }
        if instances.current != instance {
            instances.before = Some(std::mem::replace(&mut instances.current, instance));
            instances.closed_early = 0;
        }
    }

    /// The instance with which `peer` greeted before its current one.
    pub(super) fn replaced_instance(&self, peer: &PeerId) -> Option<u64> {
        self.instances.get(peer)?.before
    }

    /// Records that the link to a live peer broke. `closed_early` means that it broke at once and without a reason.
    /// Returns `true` if the peer keeps closing early. Such a peer prefers its link to another node that has this node's
    /// key.
    pub(super) fn link_ended(&mut self, now: Instant, peer: &PeerId, closed_early: bool) -> bool {
        let Some(instances) = self.instances.get_mut(peer) else {
            return false;
        };
        if !closed_early {
            instances.closed_early = 0;
        } else if instances.counted.is_none_or(|at| now >= at + CLOSE_BURST) {
            instances.closed_early = instances.closed_early.saturating_add(1);
            instances.counted = Some(now);
        }
        instances.closed_early >= EARLY_CLOSES_MIN
    }

    /// Records that another node has this node's key.
    pub(super) const fn duplicated(&mut self, now: Instant) {
        self.duplicated = Some(now);
    }

    /// Whether another node was recently seen with this node's key.
    pub(super) fn is_duplicated(&self, now: Instant) -> bool {
        self.duplicated.is_some_and(|at| now.saturating_duration_since(at) < REPORT_DURATION)
    }

    /// The reasons for recently refused greetings, each with its count.
    pub(super) fn refusals(&self, now: Instant) -> Vec<(String, u64)> {
        let recent = self.refusals.iter().filter(|(_, (_, last))| now < *last + REFUSAL_LIFETIME);
        recent.map(|(reason, (times, _))| (reason.clone(), *times)).collect()
    }

    /// The peers recently seen as two processes at once.
    pub(super) fn twins(&self, now: Instant) -> impl Iterator<Item = PeerId> {
        let lately = move |at: Instant| now.saturating_duration_since(at) < REPORT_DURATION;
        self.instances.iter().filter(move |(_, instances)| instances.twin.is_some_and(lately)).map(|(peer, _)| *peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerId = PeerId::from_key_bytes([1; 32]);

    #[test]
    fn a_restart_is_no_second_place_but_a_life_that_comes_back_is() {
        let (now, mut mismatches) = (Instant::now(), Mismatches::default());
        for instance in [1, 1, 2, 2, 3] {
            mismatches.greeted(now, PEER, instance);
        }
        assert_eq!(mismatches.twins(now).count(), 0);
        mismatches.greeted(now, PEER, 2);
        assert_eq!(mismatches.twins(now).collect::<Vec<_>>(), [PEER]);
        assert_eq!(mismatches.twins(now + REPORT_DURATION).count(), 0);
    }

    #[test]
    fn a_peer_that_takes_three_links_away_at_once_has_one_to_somebody_with_this_key() {
        let (mut now, mut mismatches) = (Instant::now(), Mismatches::default());
        mismatches.greeted(now, PEER, 1);
        let verdicts = [true, true, false, true, true, true].map(|closed_early| {
            now += CLOSE_BURST;
            mismatches.link_ended(now, &PEER, closed_early)
        });
        assert_eq!(verdicts, [false, false, false, false, false, true]);
        mismatches.greeted(now, PEER, 2);
        for _ in 0..8 {
            assert!(!mismatches.link_ended(now + CLOSE_BURST, &PEER, true), "it was started again, and dials too");
        }
    }

    #[test]
    fn only_a_greeting_that_shows_a_mismatch_is_reported_and_only_while_it_recurs() {
        let (now, mut mismatches) = (Instant::now(), Mismatches::default());
        mismatches.not_greeted(now, &GreetError::Io(std::io::ErrorKind::UnexpectedEof.into()));
        mismatches.not_greeted(now, &GreetError::TimedOut);
        assert_eq!(mismatches.refusals(now), []);
        mismatches.not_greeted(now, &GreetError::Version(2));
        assert_eq!(mismatches.refusals(now), [(GreetError::Version(2).to_string(), 1)]);
        assert_eq!(mismatches.refusals(now + REFUSAL_LIFETIME), []);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let (now, mut mismatches) = (Instant::now(), Mismatches::default());
        for nth in 0..100 {
            mismatches.refused(now, &format!("reason {nth} {}", "x".repeat(500)));
            mismatches.refused(now, "reason 0");
        }
        assert_eq!(mismatches.refusals(now).len(), REASONS_MAX);
        assert!(mismatches.refusals(now).iter().all(|(reason, _)| reason.len() <= REASON_CHARS_MAX));
    }
}
