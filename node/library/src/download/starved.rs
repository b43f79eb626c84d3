//! Moves a piece away from a *starved* connection: one that gets far less than its share of a congested link.
//!
//! TCP does not share a full link fairly: one connection may get a tenth of its neighbours' rate for many seconds. It never
//! stalls, yet the whole site waits for its piece. The earlier the piece moves to another source, the fewer bytes are wasted.
//!
//! A site is a group of nodes with no bottleneck link between them; *near* peers are in this node's site.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{Download, RequestId, source::Source};

/// A connection is judged after it has spent this long on a piece. A move must also save this much time.
pub(super) const JUDGED_AFTER: Duration = Duration::from_secs(1);
/// A connection is starved if the rest of its piece takes this many times as long as the whole piece would elsewhere.
const STARVED_FACTOR: u32 = 2;

impl Download {
    /// Cancels a piece at a starved source outside the site, if the idle outside source `other` would deliver it much sooner.
    /// Returns that piece.
    pub(super) fn release_starved(&mut self, now: Instant, other: PeerId) -> Option<u32> {
        let idle = Some(&self.sources[&other]).filter(|it| it.outstanding == 0 && self.is_outside(&other))?;
        // The rate of an idle source may date from before the link was full.
        let rate =
            self.site.as_ref()?.best_rate()?.min(idle.goodput.rate().or(self.may_explore(now).then_some(f64::MAX))?);
        let starved = |(peer, source): (&PeerId, &Source)| -> Option<(PeerId, RequestId, u32)> {
            let spent = Some(source.sending_for(now)).filter(|spent| *spent >= JUDGED_AFTER)?;
            let (request, piece, got) = source.pending_pieces().next()?;
            let size = self.pieces.size(piece);
            let slow_rate = source.goodput.rate()?.max(f64::from(got) / spent.as_secs_f64());
            let (staying, moving) = (f64::from(size - got) / slow_rate, f64::from(size) / rate);
            let gains = staying > f64::from(STARVED_FACTOR) * moving + JUDGED_AFTER.as_secs_f64();
            let is_movable = || self.can_take(&idle.have, piece) && self.may_take_over(&other, piece);
            (gains && is_movable()).then_some((*peer, request, piece))
        };
        let (peer, request, piece) = self.sources.iter().filter(|(peer, _)| self.is_outside(peer)).find_map(starved)?;
        self.give_up(now, peer, request, piece);
        self.note_explored(now, &other);
        Some(piece)
    }
}
