//! The best that a network allows: an upper bound from its cuts, whatever the trees are.

use super::Plan;

/// The part of a full Ethernet frame that is payload of TCP.
pub const PAYLOAD: f64 = 1448.0 / 1514.0;

impl Plan {
    /// The highest `x` for which the network carries the tracks at the rates `rates(x)` to all of `hosts`.
    pub(super) fn highest(&self, hosts: &[usize], rates: impl Fn(f64) -> Vec<f64>) -> f64 {
        let (mut low, mut high) = (0.0, self.hosts.iter().map(|host| host.mbit).fold(0.0, f64::max));
        for _ in 0..30 {
            let middle = f64::midpoint(low, high);
            *(if self.carries(hosts, &rates(middle)) { &mut low } else { &mut high }) = middle;
        }
        low
    }

    /// The best rate of each track that lasts to the end, at all of `hosts`: its own, or what the others leave of the
    /// network if it goes as fast as it can.
    pub(super) fn best(&self, hosts: &[usize]) -> Vec<f64> {
        let rates = |rest: f64| -> Vec<f64> {
            self.tracks.iter().map(|track| if track.end.is_some() { 0.0 } else { track.mbit.unwrap_or(rest) }).collect()
        };
        rates(self.highest(hosts, rates))
    }

    /// Whether the link of a host is slower than the tracks with a rate that it follows.
    pub(super) fn is_too_slow(&self, host: usize) -> bool {
        let followed = self.tracks.iter().filter(|track| track.origin != host && track.end.is_none());
        followed.filter_map(|track| track.mbit).sum::<f64>() > PAYLOAD * self.hosts[host].mbit
    }

    /// Whether every link and every trunk carries one copy of each track that must pass it. The uplinks together need no
    /// check: links are symmetric, so a host can send as much as it receives.
    fn carries(&self, hosts: &[usize], rates: &[f64]) -> bool {
        let sum = |counts: &dyn Fn(usize) -> bool| -> f64 {
            let tracks = self.tracks.iter().zip(rates);
            tracks.filter(|(track, _)| counts(track.origin)).map(|(_, rate)| rate / PAYLOAD).sum()
        };
        let link_fits =
            |host: &usize| sum(&|origin| origin != *host).max(sum(&|origin| origin == *host)) <= self.hosts[*host].mbit;
        let trunk_fits = |site: usize| {
            (0..2).all(|way| {
                let load = sum(&|origin| hosts.iter().any(|host| self.crosses(origin, *host, site)[way]));
                load <= self.trunks[site - 1].mbit[way]
            })
        };
        hosts.iter().all(link_fits) && (1..=self.trunks.len()).all(trunk_fits)
    }
}

#[cfg(test)]
mod tests {
    use banyan_proto::relay::Mode;

    use super::*;
    use crate::sites::{Pattern, Track};

    #[test]
    fn the_narrowest_cut_decides() {
        let track = |origin, mbit| Track {
            origin,
            mode: Mode::Reliable,
            mbit,
            pattern: Pattern::Steady,
            start: 0.0,
            end: None,
        };
        let best = |plan: &Plan, hosts: &[usize]| (plan.best(hosts)[0] / PAYLOAD).round();
        let mut plan = Plan { tracks: vec![track(0, None)], ..Plan::new(&[2, 2], 100.0, 50.0) };
        assert_eq!(best(&plan, &[0, 1, 2, 3]), 50.0, "the trunk");
        assert_eq!(best(&plan, &[0, 2]), 100.0, "nobody is beyond the trunk");
        plan.tracks.push(track(1, Some(20.0 * PAYLOAD)));
        assert_eq!(best(&plan, &[0, 1, 2, 3]), 50.0, "the other track goes the other way");
        plan.tracks[1].origin = 2;
        assert_eq!(best(&plan, &[0, 1, 2, 3]), 30.0, "both go the same way");
        plan.hosts[3].mbit = 30.0;
        assert_eq!(best(&plan, &[0, 1, 2, 3]), 10.0, "a slow host");
    }
}
