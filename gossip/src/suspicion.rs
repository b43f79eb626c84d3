//! SWIM-style suspicion: a peer with which a node has lost contact must prove by a deadline that it is alive.
//!
//! The timeout shrinks with the number of independent accusers, as in Lifeguard (<https://arxiv.org/abs/1707.00788>). It is
//! longest with one accuser, and falls to the minimum with the logarithm of the number of confirmations.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use crate::{
    PeerId,
    op::{Claim, SignedOp},
};

/// Maximum number of suspects at a time.
const SUSPECTS_MAX: usize = 4096;

/// The timeouts within which a suspect must refute a suspicion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SuspicionConfig {
    /// The timeout with enough confirmations.
    pub min: Duration,
    /// The timeout without confirmations.
    pub max: Duration,
    /// Number of confirmations (further accusers) that reduce the timeout to `min`. Later confirmations are not forwarded.
    pub confirmations: u32,
    /// A node that only heard of the suspicion waits longer, by a random 1 to 2 times this value.
    /// Otherwise all nodes would declare the death at the same time.
    pub secondhand_delay: Duration,
}

impl SuspicionConfig {
    /// The same settings with all timeouts multiplied by `factor`.
    pub(crate) fn slowed(self, factor: u32) -> Self {
        Self {
            min: self.min * factor,
            max: self.max * factor,
            secondhand_delay: self.secondhand_delay * factor,
            ..self
        }
    }
}

impl Default for SuspicionConfig {
    fn default() -> Self {
        Self {
            min: Duration::from_secs(1),
            max: Duration::from_secs(4),
            confirmations: 2,
            secondhand_delay: Duration::from_secs(1),
        }
    }
}

#[derive(Debug)]
struct Suspicion {
    incarnation: u64,
    accusers: BTreeSet<PeerId>,
    /// The first accusation, which is shown to the suspect.
    accusation: SignedOp,
    /// Whether this node has itself lost contact with the suspect.
    own: bool,
    /// Whether direct evidence has shown that the suspect is alive. The record stays, so that the same accusation does not
    /// raise the suspicion again.
    cleared: bool,
    since: Instant,
    /// The extra wait that applies if this node only heard of the suspicion from others.
    secondhand_delay: Duration,
    deadline: Instant,
}

/// A read-only view of a suspicion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspected {
    /// The first few peers that lost touch with the suspect.
    pub accusers: Vec<PeerId>,
    /// Time at which this node first heard of the suspicion.
    pub since: Instant,
    /// Time at which the suspect is declared dead.
    pub deadline: Instant,
}

/// The effect of an accusation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Accused {
    /// Whether the peer has just become a suspect.
    pub(crate) raised: bool,
    /// Whether to forward the accusation: it is new, and the suspect did not have enough accusers yet.
    pub(crate) news: bool,
}

/// All suspicions of a node.
#[derive(Debug, Default)]
pub(crate) struct Suspicions {
    suspects: BTreeMap<PeerId, Suspicion>,
    deadlines: BTreeSet<(Instant, PeerId)>,
}

impl Suspicions {
    /// Records an accusation against an incarnation (restart counter, as in SWIM) of a peer. `own` says whether this node is the
    /// accuser.
    pub(crate) fn accuse(
        &mut self,
        now: Instant,
        config: &SuspicionConfig,
        claim: &Claim,
        signed: &SignedOp,
        own: bool,
        rng: &mut fastrand::Rng,
    ) -> Accused {
        let Claim { id, suspect: peer, suspect_incarnation: incarnation } = *claim;
        if self.suspects.get(&peer).is_some_and(|suspicion| suspicion.incarnation < incarnation) {
            self.forget(&peer);
        }
        let first = !self.suspects.contains_key(&peer);
        if first && self.suspects.len() >= SUSPECTS_MAX {
            return Accused::default();
        }
        let suspicion = self.suspects.entry(peer).or_insert_with(|| Suspicion {
            incarnation,
            accusers: BTreeSet::new(),
            accusation: signed.clone(),
            own,
            cleared: false,
            since: now,
            secondhand_delay: config.secondhand_delay.mul_f64(1.0 + rng.f64()),
            deadline: now,
        });
        let enough = suspicion.accusers.len() > config.confirmations as usize;
        let known = suspicion.accusers.contains(&id.author);
        if suspicion.incarnation > incarnation || ((known || enough) && !own) {
            return Accused::default();
        }
        let raised = first || (own && std::mem::take(&mut suspicion.cleared));
        if raised {
            suspicion.since = now;
        }
        if !enough {
            suspicion.accusers.insert(id.author);
        }
        suspicion.own |= own;
        if !suspicion.cleared {
            self.deadlines.remove(&(suspicion.deadline, peer));
            suspicion.deadline = suspicion.since + patience(config, suspicion);
            self.deadlines.insert((suspicion.deadline, peer));
        }
        Accused { raised, news: !enough && (raised || !known) }
    }

    /// The suspicion of `peer`, unless it is cleared.
    pub(crate) fn of(&self, peer: &PeerId) -> Option<Suspected> {
        let suspicion = self.suspects.get(peer)?;
        if suspicion.cleared {
            return None;
        }
        let accusers = suspicion.accusers.iter().copied().collect();
        Some(Suspected { accusers, since: suspicion.since, deadline: suspicion.deadline })
    }

    /// The accusation against `peer`, even if it is cleared.
    pub(crate) fn accusation(&self, peer: &PeerId) -> Option<&SignedOp> {
        self.suspects.get(peer).map(|suspicion| &suspicion.accusation)
    }

    /// The accusations against the peers with which this node itself has lost contact.
    pub(crate) fn own_accusations(&self) -> impl Iterator<Item = &SignedOp> {
        self.suspects.values().filter(|suspicion| suspicion.own).map(|suspicion| &suspicion.accusation)
    }

    /// Clears the suspicion of `peer`, which has proved to be alive. Returns whether the peer was suspected.
    pub(crate) fn clear(&mut self, now: Instant, config: &SuspicionConfig, peer: &PeerId) -> bool {
        let Some(suspicion) = self.suspects.get_mut(peer).filter(|suspicion| !suspicion.cleared) else {
            return false;
        };
        suspicion.cleared = true;
        suspicion.own = false;
        self.deadlines.remove(&(suspicion.deadline, *peer));
        // Keep the record until the accusation has spread through the mesh.
        suspicion.deadline = now + 4 * config.max;
        self.deadlines.insert((suspicion.deadline, *peer));
        true
    }

    /// Removes the suspicion of `peer`.
    pub(crate) fn forget(&mut self, peer: &PeerId) {
        if let Some(suspicion) = self.suspects.remove(peer) {
            self.deadlines.remove(&(suspicion.deadline, *peer));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Removes an expired suspicion. Returns the peer, its incarnation, and whether to declare it dead.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<(PeerId, u64, bool)> {
        let (at, peer) = *self.deadlines.first()?;
        if at > now {
            return None;
        }
        self.deadlines.remove(&(at, peer));
        let suspicion = self.suspects.remove(&peer)?;
        Some((peer, suspicion.incarnation, !suspicion.cleared))
    }

    /// Postpones every deadline. `by` is the time for which this node was too busy to process messages.
    pub(crate) fn extend(&mut self, by: Duration) {
        self.deadlines.clear();
        for (peer, suspicion) in &mut self.suspects {
            suspicion.since += by;
            suspicion.deadline += by;
            self.deadlines.insert((suspicion.deadline, *peer));
        }
    }
}

/// The timeout of `suspicion`, counted from its start.
fn patience(config: &SuspicionConfig, suspicion: &Suspicion) -> Duration {
    let confirmed = suspicion.accusers.len().saturating_sub(1) as f64;
    let share = ((confirmed + 1.0).ln() / (f64::from(config.confirmations) + 1.0).ln()).min(1.0);
    let waited = config.max - config.max.saturating_sub(config.min).mul_f64(share);
    if suspicion.own { waited } else { waited + suspicion.secondhand_delay }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::{Op, OpId};

    #[test]
    fn suspicions_are_bounded_and_one_that_ends_makes_room() {
        let (now, config) = (Instant::now(), SuspicionConfig::default());
        let (mut suspicions, mut rng) = (Suspicions::default(), fastrand::Rng::with_seed(1));
        let suspect = |number: u32| {
            let mut key = [0; 32];
            key[..4].copy_from_slice(&number.to_be_bytes());
            PeerId::from_key_bytes(key)
        };
        let id = OpId { author: PeerId::from_key_bytes([255; 32]), incarnation: 1, version: 1 };
        let mut accuse = |suspicions: &mut Suspicions, number| {
            let claim = Claim { id, suspect: suspect(number), suspect_incarnation: 1 };
            let signed = SignedOp::new(Op::Suspicion(claim), [0; 64]);
            suspicions.accuse(now, &config, &claim, &signed, false, &mut rng).raised
        };
        let most = u32::try_from(SUSPECTS_MAX).expect("few");
        assert!((0..most).all(|number| accuse(&mut suspicions, number)));
        assert!(!accuse(&mut suspicions, most), "there is no room");
        suspicions.forget(&suspect(0));
        assert!(accuse(&mut suspicions, most));
    }
}
