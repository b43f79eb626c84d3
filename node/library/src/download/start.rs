//! The *start* of a download: its first seconds, while the sites of the mesh may be unknown or only partly known.
//!
//! Many nodes may have begun to fetch through one narrow link, and they learn that only after about a second. If each node
//! asked all of its sources, dozens of pieces would creep through the link at once, and most would be cancelled half done. The
//! many connections would also cause packet loss, which hides the link from the survey. So during the start a download
//!
//! - asks only as many sources at once as its total rate keeps busy,
//! - gives each source the stall timeout of a source in another site, and
//! - begins with the pieces that this node is most likely to [own](super::site) later.
//!
//! A site is a group of nodes with no bottleneck link between them. Nodes find those links by a *survey*: a measurement
//! of delays.

use std::time::{Duration, Instant};

use banyan_gossip::PeerId;

use super::{Download, PIPELINE_DEPTH, SPAN_TIME};
use crate::piece::PIECE_BYTES;

/// The time from the first request in which nodes that began together learn of each other.
const START_ALONE: Duration = Duration::from_millis(1500);
/// The length of the start if other nodes fetch the package too. It leaves time for a second survey and its vote.
const START_SHARED: Duration = Duration::from_secs(4);

impl Download {
    /// Sets the id of this node, which decides the pieces that the download begins with.
    pub const fn set_own_id(&mut self, me: PeerId) {
        self.me = me;
    }

    pub(super) fn is_starting(&self, now: Instant) -> bool {
        self.age(now) < START_ALONE || self.may_lack_fetchers(now) && self.others_fetch()
    }

    /// Whether nodes that began together with this one may still be unknown, or in the wrong site.
    pub(super) fn may_lack_fetchers(&self, now: Instant) -> bool {
        self.age(now) < START_SHARED
    }

    fn age(&self, now: Instant) -> Duration {
        self.started.map_or(Duration::ZERO, |started| now.saturating_duration_since(started))
    }

    /// Whether the start allows a request to `peer`. Each piece that the total rate keeps in the pipeline allows one more source.
    pub(super) fn start_allows(&self, now: Instant, peer: &PeerId) -> bool {
        if !self.is_starting(now) || self.sources[peer].outstanding > 0 {
            return true;
        }
        let pipelined = self.goodput.rate().unwrap_or_default() * (SPAN_TIME * PIPELINE_DEPTH).as_secs_f64();
        // Near and outside sources count apart, so that neither kind waits for the other.
        let alike = self.sources.iter().filter(|(other, _)| self.is_outside(other) == self.is_outside(peer));
        let busy = alike.filter(|(_, source)| source.outstanding > 0).count();
        // With two sources, a slow one does not hold up the download. But other downloaders have few pieces at first, and
        // every node would ask for the same ones.
        let is_early = self.others_fetch() && self.age(now) < START_ALONE;
        let least: usize = if is_early || self.site.is_some() && !self.is_outside(peer) { 1 } else { 2 };
        busy < least.saturating_add((pipelined / f64::from(PIECE_BYTES)) as usize)
    }
}
