//! The search for a parent in a *crowd*: a mesh with sparse rows, where the table shows only the origin and a few relays.
//!
//! A seeker also knows the places of its linked peers, which report them on request ([`Offers`]). Asking a linked peer
//! costs nothing, so a publication spreads over the existing links. The peers in the table are the same for all seekers,
//! and each dial costs such a peer a handshake. So seekers wait for a random delay, as receivers do in multicast feedback
//! suppression (RFC 5401, 3.2.2). At first, about as many seekers dial as there are free slots. That number doubles after
//! each [`DOUBLING`]. Most seekers have a parent before their turn comes.
//!
//! Two rules keep the tree flat and the connections few. First, a waiting seeker accepts a deep offer only after a while,
//! so the tree grows level by level. Second, a node dials for one track at a time if its neighbours want the same tracks.
//! So publications that begin together do not connect every node with every other.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::Tree;
use crate::{Context, MoveReason, directive::Effect};

/// The number of seekers that may dial doubles at this interval. It is long enough for a full peer's row to spread.
pub const DOUBLING: Duration = Duration::from_millis(250);
/// The (minimum, maximum) number of seekers that dial without delay. A slow host takes 15 ms for a handshake.
const FIRST_DIALS: (u16, u16) = (4, 16);
/// A seeker that may not dial yet first accepts parents down to depth 1. The limit grows by one level at this interval.
const LEVEL_WAIT: Duration = Duration::from_millis(80);
/// A track is in dense demand if at least this share of the linked peers want it. One of those peers will probably have
/// the track soon.
const DENSE_DEMAND: f64 = 0.5;
/// For a track in dense demand, the allowed dials per second double each time the search has waited this long.
const DIALS_DOUBLING: Duration = Duration::from_millis(750);
/// How long an orphan on a low-rate track waits for offers from linked peers before it dials another peer.
const OFFERS_WAIT: Duration = Duration::from_millis(100);
/// A track counts as *fast* after this many consecutive objects at most [`FAST_GAP`] apart. It stays fast for [`FAST_FOR`].
const FAST_STREAK: u8 = 4;
const FAST_GAP: Duration = Duration::from_millis(300);
const FAST_FOR: Duration = Duration::from_secs(10);

/// How many linked peers this node asks for offers. An offer is a peer's position in the track.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Offers {
    /// Ask no peer: the node has a parent, and the track's rate is low.
    #[default]
    None,
    /// Ask a few peers: the node seeks a parent, or keeps backups for a fast track.
    Few,
    /// Ask all linked peers: the first few had no free slot.
    All,
}

/// How many peers want the track, and whether its objects arrive in quick succession.
#[derive(Debug, Default)]
pub(super) struct Crowd {
    /// Share of the linked peers that ask about the track.
    demand: f64,
    streak: u8,
    /// Until when the track counts as fast.
    pub(super) fast_until: Option<Instant>,
}

/// The limits of a search that may only ask linked peers, because its turn to dial has not come yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Restraint {
    /// Greatest depth of a linked peer that is asked.
    pub(super) deepest: u8,
    /// When the limits change.
    pub(super) until: Instant,
}

impl Crowd {
    /// Records that `askers` of the `links` linked peers ask about the track. The ratio estimates how many nodes want it.
    pub(super) fn set_demand(&mut self, askers: usize, links: usize) {
        // Add half a peer to both counts: a few links without demand prove little about a large mesh.
        self.demand = (askers as f64 + 0.5) / (links.max(askers) as f64 + 0.5);
    }

    /// Records objects that arrived `pause` after the previous ones. Returns whether the track has just become fast.
    pub(super) fn on_objects(&mut self, now: Instant, pause: Duration) -> bool {
        self.streak = if pause <= FAST_GAP { self.streak.saturating_add(1) } else { 0 };
        // Renew only after half the period, since each change moves a timer.
        let is_renewed = self.streak >= FAST_STREAK && self.fast_until.is_none_or(|until| until < now + FAST_FOR / 2);
        is_renewed && self.fast_until.replace(now + FAST_FOR).is_none()
    }
}

impl Tree {
    /// Which linked peers this node needs offers from.
    #[doc(hidden)]
    #[must_use]
    pub fn offers(&self) -> Offers {
        let needs_parent = self.upstream.attempt.as_ref().is_some_and(|attempt| !attempt.is_optional());
        if needs_parent && self.source.is_some() && self.upstream.failures > 0 {
            Offers::All
        } else if needs_parent || self.may_seek() && self.is_fast() {
            Offers::Few
        } else {
            Offers::None
        }
    }

    /// The parent that this node has lost; `None` once the node has a new parent.
    #[doc(hidden)]
    #[must_use]
    pub const fn lost_parent(&self) -> Option<PeerId> {
        self.upstream.lost
    }

    /// Tries to free this node's slot at its parent, by moving to a peer that already feeds this node on another track.
    pub(super) fn vacate(&mut self, now: Instant, cx: &mut Context<'_>) -> Effect {
        let mut others: Vec<PeerId> = cx.links.feeders().to_vec();
        others.retain(|peer| self.parent() != Some(*peer));
        self.rng.shuffle(&mut others);
        if self.upstream.attempt.is_some() || others.is_empty() {
            return Effect::None;
        }
        self.seek_among(now, cx, MoveReason::MovedUp, others);
        Effect::Acted
    }

    /// Whether the track is so busy that a pause of a few hundred milliseconds would be noticed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_fast(&self) -> bool {
        self.crowd.fast_until.is_some() || !self.shape.is_light()
    }

    /// Whether this node's row is sparse. If so, the rows of the other members usually are too.
    pub(super) fn is_in_crowd(&self, cx: &Context<'_>) -> bool {
        cx.peers.is_sparse(&self.me)
    }

    /// The current limits of the search; `None` if it may ask any peer.
    pub(super) fn restraint(&mut self, now: Instant, cx: &Context<'_>) -> Option<Restraint> {
        let attempt = self.upstream.attempt.as_ref().filter(|_| self.source.is_some() && self.is_in_crowd(cx))?;
        let (optional, is_repair) = (attempt.is_optional(), self.is_repair(attempt.reason));
        if attempt.reason == MoveReason::Shed || (is_repair || self.is_merging()) && self.is_fast() {
            return None;
        }
        let (waited, drawn) = (now.saturating_duration_since(attempt.started), attempt.dials_from);
        // For an optional move, assume full demand: all nodes may want the same better place, and no requests reveal that.
        let demand = if optional { 1.0 } else { self.crowd.demand };
        let mut from = drawn.unwrap_or_else(|| {
            let rank = self.rng.f64() * demand * cx.peers.live_len() as f64;
            let turn = DOUBLING.mul_f64((rank / f64::from(self.listed_free_slots(cx))).max(1.0).log2());
            // Searches of several tracks that start in the same step cannot see each other's dials, so spread them in time.
            let apart =
                if demand >= DENSE_DEMAND && !optional { LEVEL_WAIT.mul_f64(self.rng.f64()) } else { Duration::ZERO };
            now + turn + apart + if is_repair { OFFERS_WAIT } else { Duration::ZERO }
        });
        let allowed = waited.div_duration_f64(DIALS_DOUBLING).floor().exp2();
        if from <= now && demand >= DENSE_DEMAND && f64::from(cx.links.recent_dials(now)) >= allowed {
            from = now + DOUBLING.mul_f64(0.5 + self.rng.f64());
        }
        self.upstream.attempt.as_mut()?.dials_from = Some(from);
        let levels = if optional || is_repair { u8::MAX } else { waited.div_duration_f64(LEVEL_WAIT) as u8 };
        (now < from).then(|| Restraint { deepest: levels.saturating_add(1), until: from.min(now + LEVEL_WAIT) })
    }

    /// The total free slots of the shallowest peers that have any, clamped to [`FIRST_DIALS`].
    fn listed_free_slots(&self, cx: &Context<'_>) -> u16 {
        let (least, most) = FIRST_DIALS;
        let publication = self.source.and_then(|source| cx.peers.publication(&self.track, source.epoch, source.origin));
        let rows = publication.into_iter().flat_map(|of| of.open_down_to(u8::MAX));
        let free = rows.take(usize::from(least)).filter_map(|row| Some(row.tracks.get(&self.track)?.free));
        free.fold(0, u16::saturating_add).clamp(least, most)
    }
}
