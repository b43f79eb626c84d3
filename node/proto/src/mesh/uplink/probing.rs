//! When to probe the uplink, which peers to probe, and how to apply the results.

use std::time::{Duration, Instant};

use banyan_gossip::{PeerId, unstable::sort};
use banyan_tree::{State, Tree};

use super::{
    Action, Context, Uplink,
    estimate::Source,
    gauge::Laggards,
    is_barred,
    load::is_limited_by,
    prober::{Outcome, Purpose},
    share::is_wanted,
};
use crate::mesh::message::Probed;

/// Number of children that an uplink is assumed to carry while no upstream node has an estimate.
const EXPECTED_CHILDREN: u64 = 8;
/// Safety factor on a probed rate.
const SAFETY_FACTOR: f64 = 0.95;
/// Time for which nodes that have just been moved catch up, before a probe may delay them. A train takes half a second of a slow link.
const CATCHING_UP: Duration = Duration::from_secs(5);
/// Delay from the end of the last heavy track to the final probe. Each node adds random jitter of up to the same length.
const FINAL_PROBE_DELAY: Duration = Duration::from_millis(1_500);

/// The probe that follows the end of the last heavy track. The links are idle then, so this probe is exact and disturbs nobody.
#[derive(Debug, Default)]
pub(super) struct FinalProbe {
    pub(super) at: Option<Instant>,
    /// This node's random delay.
    delay: Option<Duration>,
    /// Whether the latest probe is this one.
    is_latest: bool,
}

impl Uplink {
    /// Notes since when this node has been in a chain, and since when it has been barred.
    pub(super) fn note_places(&mut self, now: Instant, cx: &Context<'_>) {
        let is_chained = cx.trees.values().any(|tree| tree.load().full);
        self.chained_since = if is_chained { self.chained_since.or(Some(now)) } else { None };
        self.barred_since = if cx.trees.values().any(is_barred) { self.barred_since.or(Some(now)) } else { None };
    }

    /// Whether this node is in a chain that has just formed, and must not probe yet.
    pub(super) fn is_in_new_chain(&self, now: Instant) -> bool {
        self.chained_since.is_some_and(|since| now < since + CATCHING_UP)
    }

    /// Probes the capacity if a track needs an estimate that is missing or doubtful. `is_crowded` says that fixed-rate tracks may
    /// be slowing a full-speed track. All fixed-rate tracks then need the estimate.
    pub(super) fn probe_if_due(&mut self, now: Instant, cx: &mut Context<'_>, is_crowded: bool) {
        // A slow host measures its link once its children have left, so that its row says so when the next track begins.
        let is_slow_host = self.barred_since.is_some_and(|since| now >= since + CATCHING_UP);
        let own = self.capacity.rate();
        let needy =
            cx.trees.values().filter(|tree| needs_estimate(now, tree, own, is_crowded || is_slow_host)).map(Tree::load);
        let Some((rate, inherited)) = needy.map(|load| (load.rate, load.uplink)).max() else { return };
        let delay = *self.final_probe.delay.get_or_insert_with(|| FINAL_PROBE_DELAY.mul_f64(1.0 + cx.rng.f64()));
        self.final_probe.at = if own.is_some() && !self.capacity.is_confirmed() { Some(now + delay) } else { None };
        if self.is_in_new_chain(now) {
            return;
        }
        // Lagging children are about to measure the uplink. A probe would take a part of it, and lower their result.
        if cx.may_relay && self.prober.may_measure(now) && !self.gauge.has_many_lagging() && self.capacity.is_due(now) {
            let expected = self.capacity.expected().max(inherited);
            self.probe_capacity(now, cx, expected.unwrap_or(EXPECTED_CHILDREN.saturating_mul(rate)));
        }
    }

    /// Probes peers outside this node's trees, whose links are idle. Each node begins with the peer after itself in the order of
    /// ids, so that no peer gets many trains at once.
    pub(super) fn probe_capacity(&mut self, now: Instant, cx: &mut Context<'_>, expected: u64) {
        let family: Vec<PeerId> = cx.trees.values().flat_map(Tree::link_peers).collect();
        let mut peers: Vec<PeerId> = cx.linked().collect();
        sort::by_cached_key(&mut peers, |peer| (cx.paths.seems_far(peer), family.contains(peer), *peer < cx.me));
        self.begin_probe(now, cx, Purpose::Capacity(expected), peers);
    }

    /// Starts a headroom probe, preferably to children that keep up, otherwise to other peers.
    pub(super) fn probe_headroom(&mut self, now: Instant, cx: &mut Context<'_>, laggards: Laggards) {
        let mut peers: Vec<PeerId> = cx.linked().filter(|peer| !laggards.late.contains(peer)).collect();
        cx.rng.shuffle(&mut peers);
        sort::by_cached_key(&mut peers, |peer| (cx.paths.seems_far(peer), !laggards.in_time.contains(peer)));
        self.begin_probe(now, cx, Purpose::Headroom(laggards), peers);
    }

    /// Begins a probe of `peers`, the near ones first. A train to a far peer measures the link between the sites, and fills it.
    fn begin_probe(&mut self, now: Instant, cx: &mut Context<'_>, purpose: Purpose, mut peers: Vec<PeerId>) {
        if peers.first().is_some_and(|peer| !cx.paths.seems_far(peer)) {
            peers.retain(|peer| !cx.paths.seems_far(peer));
        }
        self.final_probe.is_latest = false;
        self.prober.begin(now, purpose, peers, cx.rng);
        self.step_prober(now, cx);
    }

    pub(super) fn on_probed(&mut self, now: Instant, cx: &mut Context<'_>, from: PeerId, answer: &Probed) {
        self.echoes.on_answer(now, cx, from, answer.nonce);
        self.prober.on_answer(now, from, answer);
        self.step_prober(now, cx);
    }

    pub(super) fn on_timeout(&mut self, now: Instant, cx: &mut Context<'_>) {
        self.step_prober(now, cx);
        if self.final_probe.at.take_if(|at| *at <= now).is_some()
            && self.prober.may_measure(now)
            && let Some(expected) = self.capacity.expected()
        {
            self.probe_capacity(now, cx, expected);
            self.final_probe.is_latest = true;
        }
    }

    fn step_prober(&mut self, now: Instant, cx: &mut Context<'_>) {
        match self.prober.step(now, cx.rng) {
            Some(Outcome::Rate(rate)) => self.apply_probe(now, cx, rate),
            Some(Outcome::Full(rate)) => self.update_estimate(now, rate, Source::Saturated),
            Some(Outcome::Room) | None => {}
        }
        self.actions.extend(self.prober.take_messages().into_iter().map(|(to, probe)| Action::Send(to, probe)));
    }

    /// Updates the estimate after a train has got `rate`.
    fn apply_probe(&mut self, now: Instant, cx: &Context<'_>, rate: u64) {
        let total = ((rate + self.gauge.traffic_during_probe(rate)) as f64 * SAFETY_FACTOR) as u64;
        if self.final_probe.is_latest && self.gauge.is_idle(now, rate) {
            return self.update_estimate(now, total, Source::Idle);
        }
        // On a slow uplink, an unpaced track may leave so little bandwidth that the train times out.
        let total = total.max(self.gauge.total_rate_if_unpaced(now));
        // Within its error, a probe only confirms a tight estimate that carries one child.
        let tight = cx
            .trees
            .values()
            .map(Tree::load)
            .filter_map(|load| load.tight_uplink().filter(|above| load.fits_alone(*above)));
        let confirmed = tight.max().filter(|above| (above / 3..above.saturating_mul(3)).contains(&total));
        self.update_estimate(now, confirmed.unwrap_or(total), Source::Probed);
    }
}

/// Whether `tree` is a reason to probe the uplink, of which `own` is the present estimate. With `is_urged`, every
/// heavy paced track is.
fn needs_estimate(now: Instant, tree: &Tree, own: Option<u64>, is_urged: bool) -> bool {
    let load = tree.load();
    if load.rate == 0 || load.takes_all() || load.is_light() {
        return false;
    }
    if is_urged {
        return true;
    }
    if own.is_some() {
        return is_limited_by(&load, own) || is_limited_by(&load, load.uplink);
    }
    // The origin measures its uplink from the traffic to its children, so it probes only to recheck an estimate.
    if tree.state() == State::Origin || !is_limited_by(&load, load.uplink) {
        return false;
    }
    // A train beside a tight track finds little room in any link, delays the track, and may measure a third of the
    // uplink or twice as much. So below a tight estimate, only the origin's children test whether the other uplinks
    // are much wider, and the nodes that lack a place for a peer.
    load.tight_uplink().is_none() || tree.depth() == Some(1) || is_wanted(now, tree)
}
