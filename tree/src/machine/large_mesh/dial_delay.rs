//! The random delay before a node that looks for a parent may dial. Until then it asks only linked peers.

use std::time::{Duration, Instant};

use super::DOUBLING;
use crate::{
    Context, StuckReason,
    machine::{Tree, upstream::search::Scope},
};

/// The (minimum, maximum) number of joining nodes that dial without delay. A slow host takes 15 ms for a handshake.
const FIRST_DIALS: (u16, u16) = (4, 16);
/// A joining node that may not dial yet first accepts parents down to depth 1. The limit grows by one level at this interval.
const LEVEL_WAIT: Duration = Duration::from_millis(80);
/// A track is in dense demand if at least this share of the linked peers want it. One of those peers will probably have
/// the track soon.
const DENSE_DEMAND: f64 = 0.5;
/// For a track in dense demand, the allowed dials per second double each time the search has waited this long.
const DIALS_DOUBLING: Duration = Duration::from_millis(750);
/// A newcomer whose dial has taken this long, and ended in a refusal, waits about [`DIAL_PAUSE`] before its next dial. Dials are
/// slow where many handshakes share a link or a processor, and more of them only delay the tree's growth.
const SLOW_DIAL: Duration = Duration::from_millis(30);
const DIAL_PAUSE: Duration = Duration::from_millis(750);
/// How long an orphan (a node that has lost its parent) on a low-rate track waits for offers from linked peers before it dials
/// another peer.
const OFFERS_WAIT: Duration = Duration::from_millis(100);

impl Tree {
    /// Limits the search to linked peers, if it may not dial yet.
    pub(crate) fn narrow_to_links(&mut self, now: Instant, cx: &Context<'_>, scope: &mut Scope<'_>) {
        let Some(search) = self.upstream.search() else { return };
        let is_optional = !search.goal.must_move;
        let is_repair = self.upstream.is_repair(&search.goal);
        let is_urgent = search.goal.is_sent_away() || (is_repair || self.sites.is_merging()) && self.is_fast();
        if self.source.is_none() || is_urgent {
            return;
        }
        let is_newcomer = !is_optional && !is_repair;
        if let Some(dialled_at) = self.large_mesh.dialled_at.take()
            && is_newcomer
            && now >= dialled_at + SLOW_DIAL
            && search.last_failure != Some(StuckReason::Unreachable)
        {
            self.large_mesh.dial_at = Some(now + DIAL_PAUSE.mul_f64(0.5 + self.rng.f64()));
        }
        let waited = now.saturating_duration_since(search.started);
        // For an optional move, assume full demand: all nodes may want the same better place, and no requests reveal that.
        let demand = if is_optional { 1.0 } else { self.large_mesh.demand };
        let mut dial_at = match self.large_mesh.dial_at {
            Some(dial_at) => dial_at,
            None if !self.is_in_large_mesh(cx) => return,
            None if is_repair => now + self.draw_wait(cx, demand, is_optional) + OFFERS_WAIT,
            None => now + self.draw_wait(cx, demand, is_optional),
        };
        let allowed = waited.div_duration_f64(DIALS_DOUBLING).floor().exp2();
        if dial_at <= now && demand >= DENSE_DEMAND && f64::from(cx.links.recent_dials(now)) >= allowed {
            dial_at = now + DOUBLING.mul_f64(0.5 + self.rng.f64());
        }
        self.large_mesh.dial_at = Some(dial_at);
        if dial_at <= now {
            return;
        }
        scope.linked_only = true;
        scope.widens_at = Some(dial_at.min(now + LEVEL_WAIT));
        if is_newcomer {
            scope.deepest = (waited.div_duration_f64(LEVEL_WAIT) as u8).saturating_add(1);
        }
    }

    /// Draws the time until this node may dial, assuming that the fraction `demand` of all nodes is searching too.
    fn draw_wait(&mut self, cx: &Context<'_>, demand: f64, is_optional: bool) -> Duration {
        let rank = self.rng.f64() * demand * cx.peers.live_len() as f64;
        let mut wait = DOUBLING.mul_f64((rank / f64::from(self.listed_free_slots(cx))).max(1.0).log2());
        // Searches of several tracks that start in the same step cannot see each other's dials, so spread them in time.
        if demand >= DENSE_DEMAND && !is_optional {
            wait += LEVEL_WAIT.mul_f64(self.rng.f64());
        }
        wait
    }

    /// The total free slots of the shallowest peers that have any, clamped to [`FIRST_DIALS`].
    fn listed_free_slots(&self, cx: &Context<'_>) -> u16 {
        let (least, most) = FIRST_DIALS;
        let publication = self.source.and_then(|source| cx.peers.publication(&self.track, source.epoch, source.origin));
        let peers = publication.into_iter().flat_map(|of| of.open_down_to(u8::MAX));
        let free = peers.take(usize::from(least)).filter_map(|peer| Some(self.listed(cx, peer)?.free));
        free.fold(0, u16::saturating_add).clamp(least, most)
    }
}
