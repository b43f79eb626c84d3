//! Detects roaming: whether the machine is still in the network in which it had its links.

use std::{
    net::IpAddr,
    time::{Duration, Instant},
};

/// After a move, the node adopts the new network as its own only after this time. Until then it is still losing the peers of the
/// old one.
const SETTLING: Duration = Duration::from_secs(60);
/// Maximum number of addresses that are remembered.
const IPS_MAX: usize = 16;

/// The addresses with which the node had its last links to other machines.
#[derive(Debug)]
pub(in crate::core) struct Roaming {
    /// The address that was in use comes first.
    ips: Vec<IpAddr>,
    /// When that address was found to be replaced by a new one.
    moved: Option<Instant>,
}

impl Roaming {
    pub(in crate::core) fn new(ips: &[IpAddr]) -> Self {
        Self { ips: ips.iter().take(IPS_MAX).copied().collect(), moved: None }
    }

    pub(super) fn ips(&self) -> &[IpAddr] {
        &self.ips
    }

    /// Whether the machine has lost its address and has got another, as a laptop in another network has.
    pub(super) const fn has_moved(&self) -> bool {
        self.moved.is_some()
    }

    /// Records the node's current `ips`, and whether it has a link to another machine. Returns whether the remembered addresses
    /// have changed. `main` finds the address in use, which is too costly for every call.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        mut ips: Vec<IpAddr>,
        is_linked: bool,
        main: impl FnOnce(&[IpAddr]) -> Option<IpAddr>,
    ) -> bool {
        ips.truncate(IPS_MAX);
        let is_lost = self.ips.first().is_some_and(|ip| !ips.contains(ip));
        let has_new = ips.iter().any(|ip| !self.ips.contains(ip));
        self.moved = if is_lost && has_new { self.moved.or(Some(now)) } else { None };
        // A link outlives its address by some seconds.
        let is_settled = !is_lost || self.moved.is_some_and(|at| now >= at + SETTLING);
        if !(is_linked && has_new && is_settled) {
            return false;
        }
        let Some(main) = main(&ips) else { return false };
        ips.retain(|ip| *ip != main);
        ips.insert(0, main);
        *self = Self { ips, moved: None };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_address_in_place_of_the_old_one_is_a_move() {
        let [home, bridge, cafe] = [[10, 0, 0, 2], [172, 17, 0, 1], [192, 168, 7, 5]].map(IpAddr::from);
        let (now, mut roaming) = (Instant::now(), Roaming::new(&[]));
        let mut moved = |at, ips: &[IpAddr], is_linked| {
            roaming.observe(at, ips.to_vec(), is_linked, |ips| ips.first().copied());
            (roaming.has_moved(), roaming.ips()[0])
        };
        assert_eq!(moved(now, &[home, bridge], true), (false, home));
        assert_eq!(moved(now, &[bridge], true), (false, home), "the cable is pulled");
        assert_eq!(moved(now, &[cafe, bridge], true), (true, home));
        assert_eq!(moved(now + SETTLING, &[cafe, bridge], false), (true, home));
        assert_eq!(moved(now + SETTLING, &[cafe, bridge], true), (false, cafe));
    }
}
