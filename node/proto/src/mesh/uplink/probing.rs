//! When to probe the uplink, which peers to probe, and how to apply the results.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;
use banyan_tree::{Load, State, Tree};

use super::{
    estimate::Source,
    gauge::Laggards,
    is_uplink_limited,
    prober::{Outcome, Purpose},
    shape,
};
use crate::mesh::{Mesh, links::Link, message::Probed, sites::indicates_queue};

/// Number of children that an uplink is assumed to carry while no upstream node has an estimate.
const EXPECTED_CHILDREN: u64 = 8;
/// A peer with a longer round-trip time is distant: a train that waits for its answers would measure that time.
const DISTANT_RTT: Duration = Duration::from_millis(10);
/// Safety factor on a probed rate.
const SAFETY_FACTOR: f64 = 0.95;
/// After a probe, its estimate is compared with the other nodes' estimates for this long.
const COMPARED_FOR: Duration = Duration::from_secs(10);
/// Delay from the end of the last heavy track to the final probe. Each node adds random jitter of up to the same length.
const FINAL_PROBE_DELAY: Duration = Duration::from_millis(1_500);

impl Mesh {
    /// Probes the capacity if a track needs an estimate that is missing or doubtful. `crowding` says that fixed-rate tracks may
    /// be slowing a full-speed track. All fixed-rate tracks then need the estimate.
    pub(super) fn probe_if_due(&mut self, now: Instant, crowding: bool) {
        let own = self.uplink();
        // The origin measures its uplink from the traffic to its children, so it probes only to recheck an estimate.
        let trees = self.trees.values().filter(|tree| tree.state() != State::Origin || own.is_some() || crowding);
        let loads = trees.map(Tree::load).filter(|load| load.rate > 0 && !load.takes_all() && !load.is_light());
        let needy = loads
            .filter(|load| crowding || is_uplink_limited(load) || is_uplink_limited(&Load { uplink: own, ..*load }));
        let Some((rate, inherited)) = needy.map(|load| (load.rate, load.uplink)).max() else { return };
        let Self { uplink, rng, slots, .. } = self;
        let wait = *uplink.final_probe_delay.get_or_insert_with(|| FINAL_PROBE_DELAY.mul_f64(1.0 + rng.f64()));
        uplink.final_probe_at = (own.is_some() && !uplink.capacity.is_confirmed()).then_some(now + wait);
        // Lagging children are about to measure the uplink. A probe would take a part of it, and lower their result.
        let may_probe = slots.capacity() > 0 && uplink.prober.may_measure(now) && !uplink.gauge.has_many_lagging();
        if may_probe && uplink.capacity.is_due(now, inherited) {
            let expected = uplink.capacity.begin_probe(inherited).or(inherited);
            self.probe_capacity(now, expected.unwrap_or(EXPECTED_CHILDREN.saturating_mul(rate)), own.is_some());
        }
    }

    /// Probes an uplink that has no estimate, and carries `sent` bytes a second with an unpaced track.
    pub(super) fn probe_beside_unpaced(&mut self, now: Instant, sent: u64) {
        if sent > 0 && self.uplink.prober.may_measure(now) {
            self.probe_capacity(now, sent.saturating_mul(2), false);
        }
    }

    /// Probes peers outside this node's trees, whose links are idle. Each node begins with the peer after itself in the order of
    /// ids, so that no peer gets many trains at once. `is_recheck`: an estimate exists, and a heavy track is running.
    fn probe_capacity(&mut self, now: Instant, expected: u64, is_recheck: bool) {
        let family: Vec<PeerId> = self.trees.values().flat_map(Tree::link_peers).collect();
        let mut peers: Vec<PeerId> = self.links.iter().map(|(peer, _)| *peer).collect();
        // A train to a slow peer would measure that peer's link instead of this uplink, and would delay that peer's tracks.
        // A peer is slow if it is clearly slower than this node, or, in a recheck, if the tracks take a third of its link.
        // With a finer ranking all nodes would send their trains to the fastest peer.
        let received = || self.trees.values().map(|tree| tree.load().rate).fold(0, u64::saturating_add);
        let busy_below = if is_recheck { received().saturating_mul(3) } else { 0 };
        let slow_below = (self.uplink().unwrap_or(expected) / 2).max(busy_below);
        let is_slow =
            |peer: &PeerId| self.table().live(peer).and_then(|row| row.uplink).is_some_and(|rate| rate < slow_below);
        let is_distant = |peer: &PeerId| self.least_rtt(peer).is_some_and(|rtt| rtt > DISTANT_RTT);
        peers.sort_by_cached_key(|peer| {
            (self.seems_far(peer), is_slow(peer), is_distant(peer), family.contains(peer), *peer < self.me)
        });
        if peers.first().is_some_and(|peer| !is_slow(peer)) {
            peers.retain(|peer| !is_slow(peer));
        }
        let rtt = peers.iter().filter_map(|peer| self.distance(peer)).min().unwrap_or_default();
        let purpose = if rtt > DISTANT_RTT {
            // Lanes of different lengths would stretch the time of the answers.
            peers.retain(|peer| self.least_rtt(peer).is_some_and(|own| own < rtt + DISTANT_RTT));
            Purpose::Distant(rtt)
        } else {
            Purpose::Capacity(expected)
        };
        self.begin_probe(now, purpose, peers);
    }

    /// The round-trip time of the idle path to `peer`; zero while a busy processor may explain the measurement.
    fn distance(&self, peer: &PeerId) -> Option<Duration> {
        let link = self.links.link(peer)?;
        link.least_rtt().map(|rtt| if link.is_rtt_confirmed() || self.seems_far(peer) { rtt } else { Duration::ZERO })
    }

    /// Starts a headroom probe, preferably to children that keep up, otherwise to other peers.
    pub(super) fn probe_headroom(&mut self, now: Instant, laggards: Laggards) {
        let mut peers: Vec<PeerId> = self.links.iter().map(|(peer, _)| *peer).collect();
        peers.retain(|peer| !laggards.late.contains(peer));
        self.rng.shuffle(&mut peers);
        peers.sort_by_cached_key(|peer| (self.seems_far(peer), !laggards.in_time.contains(peer)));
        self.begin_probe(now, Purpose::Headroom(laggards), peers);
    }

    /// Begins a probe of `peers`, the near ones first. A train to a far peer measures the link between the sites, and fills it.
    fn begin_probe(&mut self, now: Instant, purpose: Purpose, mut peers: Vec<PeerId>) {
        if peers.first().is_some_and(|peer| !self.seems_far(peer)) {
            peers.retain(|peer| !self.seems_far(peer));
        }
        // Gossip and pings show the queue of a path before any survey does.
        let is_evidence = |link: &&Link| link.is_rtt_confirmed() || self.table().has_sites();
        let rtt = |peer: &PeerId| self.links.link(peer).filter(is_evidence)?.rtt();
        let least = peers.iter().filter_map(rtt).min().unwrap_or_default();
        let is_clear = |peer: &PeerId| {
            let is_congested = self.backpressure.get(peer).is_some_and(|link| link.is_congested(now));
            !is_congested && rtt(peer).map_or(!self.table().has_sites(), |rtt| !indicates_queue(rtt, least))
        };
        if peers.iter().any(|peer| is_clear(peer) && !self.seems_far(peer)) {
            peers.retain(is_clear);
        }
        self.uplink.is_probe_final = false;
        self.uplink.prober.begin(now, purpose, peers, &mut self.rng);
        self.step_prober(now);
    }

    pub(in crate::mesh) fn on_probed(&mut self, now: Instant, from: PeerId, answer: &Probed) {
        self.uplink.prober.on_answer(now, from, answer);
        self.step_prober(now);
    }

    pub(in crate::mesh) fn on_uplink_timeout(&mut self, now: Instant) {
        self.step_prober(now);
        // The links are idle now, so this probe is exact and disturbs nobody. The next publication begins with its result.
        if self.uplink.final_probe_at.take_if(|at| *at <= now).is_some()
            && self.uplink.prober.may_measure(now)
            && let Some(expected) = self.uplink.capacity.begin_probe(None)
        {
            self.probe_capacity(now, expected, false);
            self.uplink.is_probe_final = true;
        }
    }

    fn step_prober(&mut self, now: Instant) {
        match self.uplink.prober.step(now, &mut self.rng) {
            Some(Outcome::Rate(rate)) => {
                let total = ((rate + self.uplink.gauge.traffic_during_probe(rate)) as f64 * SAFETY_FACTOR) as u64;
                // On a slow uplink, an unpaced track may leave so little bandwidth that the train times out.
                let total = total.max(self.uplink.gauge.total_rate_if_unpaced(now));
                let before = self.uplink();
                let is_idle = self.uplink.is_probe_final && self.uplink.gauge.is_idle(now, rate);
                self.update_estimate(now, total, if is_idle { Source::Idle } else { Source::Probed });
                // Two trains to one peer halve each other's rate. So probe again until the estimate stops changing.
                if before.is_some() && self.uplink() != before {
                    self.uplink.final_probe_at = Some(now + FINAL_PROBE_DELAY.mul_f64(1.0 + self.rng.f64()));
                }
            }
            Some(Outcome::Full(rate)) => self.update_estimate(now, rate, Source::Saturated),
            Some(Outcome::Room) | None => {}
        }
        for (to, probe) in self.uplink.prober.take_messages() {
            self.send(to, probe);
        }
    }

    /// Corrects a recently probed uplink estimate, using the other nodes' estimates. A probe is too imprecise for tracks
    /// of which only a few children fit.
    pub(super) fn compare_estimate(&mut self, now: Instant) {
        let estimate = self.uplink.capacity.estimate();
        let Some(own) = estimate.filter(|own| own.source == Source::Probed && now < own.at + COMPARED_FOR) else {
            return;
        };
        let heaviest = self.trees.values().map(|tree| tree.load().rate).max().unwrap_or(0);
        if own.rate / 4 >= heaviest {
            return;
        }
        // If all probes have measured a little too low for a child, the uplinks above show what is possible.
        let carries = |usual: &u64| Load { rate: heaviest, ..Load::default() }.fits_alone(*usual);
        let inherited = || self.trees.values().filter_map(|tree| tree.load().uplink).max();
        let usual = shape::usual_uplink(self.table().iter_live()).filter(carries).or_else(inherited);
        self.uplink.capacity.adjust(shape::corrected(own.rate, usual, heaviest));
        self.row_changed |= self.uplink() != Some(own.rate);
    }
}
