//! Rate-limited reports of protocol violations (*offences*). One is reported when it begins and then at intervals, not for each
//! op (signed gossip update).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{PeerId, io::Offence};

/// Time for which an offence is remembered after its last occurrence.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of tracked offenders, about 100 bytes each. Further ones are ignored until there is room.
const OFFENDERS_MAX: usize = 256;

/// The recent offences of each peer.
#[derive(Debug, Default)]
pub(crate) struct Offences(BTreeMap<(PeerId, Offence), Count>);

#[derive(Debug)]
struct Count {
    last: Instant,
    times: u32,
}

impl Count {
    /// Whether the last offence is too recent to be forgotten.
    fn is_fresh(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) < FORGET_AFTER
    }
}

impl Offence {
    /// The number of occurrences between two reports of this offence.
    const fn every(self) -> u32 {
        match self {
            // Honest nodes forward only verified ops.
            Self::ForgedOp => 16,
            // An honest node may publish a burst, or its ops may be delayed and arrive together.
            Self::OpFlood => 400,
        }
    }
}

impl Offences {
    /// Records an offence of `peer`. Returns whether to report it now.
    pub(crate) fn note(&mut self, now: Instant, peer: PeerId, offence: Offence) -> bool {
        if self.0.len() >= OFFENDERS_MAX && !self.0.contains_key(&(peer, offence)) {
            self.0.retain(|_, count| count.is_fresh(now));
            if self.0.len() >= OFFENDERS_MAX {
                return false;
            }
        }
        let count = self.0.entry((peer, offence)).or_insert(Count { last: now, times: 0 });
        if !count.is_fresh(now) {
            count.times = 0;
        }
        count.last = now;
        count.times = count.times.saturating_add(1);
        let first = matches!(offence, Offence::ForgedOp) && count.times == 1;
        first || count.times.is_multiple_of(offence.every())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerId = PeerId::from_key_bytes([1; 32]);

    fn told(offences: &mut Offences, now: Instant, offence: Offence, times: u32) -> usize {
        (0..times).filter(|_| offences.note(now, PEER, offence)).count()
    }

    #[test]
    fn a_forgery_is_told_at_once_and_a_flood_when_it_is_one() {
        let (now, mut offences) = (Instant::now(), Offences::default());
        assert_eq!(told(&mut offences, now, Offence::ForgedOp, 1), 1);
        assert_eq!(told(&mut offences, now, Offence::ForgedOp, 63), 4);
        assert_eq!(told(&mut offences, now, Offence::OpFlood, 399), 0);
        assert_eq!(told(&mut offences, now, Offence::OpFlood, 1), 1);
        let later = now + FORGET_AFTER;
        assert_eq!(told(&mut offences, later, Offence::OpFlood, 399), 0, "long ago is forgotten");
        assert_eq!(told(&mut offences, later, Offence::ForgedOp, 1), 1);
    }

    #[test]
    fn what_is_remembered_is_bounded_and_ends() {
        let (now, mut offences) = (Instant::now(), Offences::default());
        let peer = |number: u16| PeerId::from_key_bytes(std::array::from_fn(|at| number.to_be_bytes()[at % 2]));
        let told = (0..1_000).filter(|number| offences.note(now, peer(*number), Offence::ForgedOp)).count();
        assert_eq!((told, offences.0.len()), (OFFENDERS_MAX, OFFENDERS_MAX));
        assert!(offences.note(now + FORGET_AFTER, peer(5_000), Offence::ForgedOp));
        assert_eq!(offences.0.len(), 1);
    }
}
