//! Detects that the outgoing link of this node's site is the bottleneck of a track.
//!
//! Many links are narrower outwards than inwards. A chain that passes through such a site runs at the outward rate. So the relay
//! at the site's exit names that rate in its row, as the *egress limit*, and trees put the site last.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use banyan_gossip::{PeerId, TrackName};
use banyan_tree::Tree;

use super::{Carried, Flow, Traffic, lag::LATE};
use crate::mesh::Mesh;

/// A backlog must stand for this long. A shorter one may be a burst, or a child that catches up after a move.
pub(super) const BACKLOG_FOR: Duration = Duration::from_secs(1);
/// Lifetime of a limit. A site that is last sends nothing, so only expiry tests its link again.
const LIMIT_LIFETIME: Duration = Duration::from_secs(600);

/// The egress limit that this node has found, and the backlog that may lead to one.
#[derive(Debug, Default)]
pub(super) struct Egress {
    /// The start of the present backlog, and the bytes that were sent since.
    backlog: Option<(Instant, u64)>,
    /// Bytes a second, and the time of the measurement.
    limit: Option<(u64, Instant)>,
}

impl Egress {
    pub(super) fn limit(&self) -> Option<u64> {
        self.limit.map(|(rate, _)| rate)
    }

    /// Records a sample. `sent` is the bytes for a far child with a backlog; `None` if there is no such child.
    /// Returns the rate to that child each time the backlog has stood for [`BACKLOG_FOR`].
    fn measure(&mut self, now: Instant, sent: Option<u64>) -> Option<u64> {
        self.limit.take_if(|(_, at)| now >= *at + LIMIT_LIFETIME);
        self.backlog = sent.map(|sent| self.backlog.map_or((now, 0), |(since, before)| (since, before + sent)));
        let (since, bytes) = self.backlog.filter(|(since, _)| now >= *since + BACKLOG_FOR)?;
        self.backlog = Some((now, 0));
        Some((bytes as f64 / now.duration_since(since).as_secs_f64()) as u64)
    }

    /// Sets or renews the limit. Competing traffic only lowers a measurement, so only a clearly higher rate replaces the limit.
    fn confirm(&mut self, now: Instant, rate: u64) {
        let kept = self.limit().filter(|known| rate <= known.saturating_add(known / 4));
        self.limit = Some((kept.unwrap_or(rate), now));
    }
}

impl Mesh {
    /// The flows of unpaced tracks that have a backlog at this node.
    pub(super) fn unpaced_backlogs<'a>(&self, traffic: &'a Traffic) -> impl Iterator<Item = (&'a TrackName, &'a Flow)> {
        // While a chain is being rebuilt, children are expected to lag.
        let is_settled_and_unpaced = |tree: &Tree| tree.load().takes_all() && !tree.is_calling();
        let counts = move |carried: &&Carried| self.trees.get(&carried.track).is_some_and(is_settled_and_unpaced);
        let flows = |carried: &'a Carried| carried.flows.iter().map(|flow| (&carried.track, flow));
        traffic.tracks.iter().filter(counts).flat_map(flows).filter(|(_, flow)| flow.behind >= LATE / 2)
    }

    /// Updates the egress limit from a traffic sample.
    pub(super) fn watch_egress(&mut self, now: Instant, traffic: &Traffic) {
        let exits = self.unpaced_backlogs(traffic).filter(|(_, flow)| self.table().is_far(&self.me, &flow.child));
        let exit = exits.max_by_key(|(_, flow)| flow.bytes);
        let before = self.uplink.egress.limit();
        let rate = self.uplink.egress.measure(now, exit.map(|(_, flow)| flow.bytes));
        self.row_changed |= self.uplink.egress.limit() != before;
        if let Some((rate, (track, flow))) = rate.zip(exit) {
            self.limit_egress(now, track, &flow.child, rate);
        }
    }

    /// Sets the egress limit if this site's link is the reason why the far `child` gets only `rate` of `track`.
    pub(super) fn limit_egress(&mut self, now: Instant, track: &TrackName, child: &PeerId, rate: u64) {
        let before = self.uplink.egress.limit();
        // If the link of the child's site is full too, no other order of the sites is faster.
        if self.queues_to_third_sites(child) && !self.is_site_link_full(child) {
            self.uplink.egress.confirm(now, rate.saturating_add(self.transit(now, track)));
        }
        self.row_changed |= self.uplink.egress.limit() != before;
    }

    /// Bytes a second of tracks other than `measured` that leave this site, by the rows, and could take another way.
    /// One copy of each of the site's own publications cannot.
    fn transit(&self, now: Instant, measured: &TrackName) -> u64 {
        let table = self.table();
        let is_inside = |peer: &PeerId| !table.is_far(&self.me, peer);
        let transit = |tree: &Tree| {
            let outside = table.iter_live().filter(|row| !is_inside(&row.peer));
            let copies =
                outside.filter_map(|row| row.tracks.get(tree.track())?.parent).filter(is_inside).count() as u64;
            let is_own = tree.source().is_some_and(|source| is_inside(&source.origin));
            let seen = || self.uplink.gauge.rate_of(now, tree.track());
            let rate = if tree.load().takes_all() { seen() } else { tree.load().rate };
            rate.saturating_mul(copies.saturating_sub(is_own.into()))
        };
        self.trees
            .values()
            .filter(|tree| tree.track() != measured && !tree.load().is_light())
            .map(transit)
            .fold(0, u64::saturating_add)
    }

    /// Whether the paths to the sites other than that of `child` have a queue too. These paths share only this site's link, so
    /// the queue is not in the link of the child's site. A survey cannot see the link of a node that is alone in its site.
    fn queues_to_third_sites(&self, child: &PeerId) -> bool {
        let table = self.table();
        let linked = self.links.iter().map(|(peer, _)| peer);
        let third: Vec<&PeerId> =
            linked.filter(|peer| table.is_far(&self.me, peer) && table.is_far(child, peer)).collect();
        // Each site has one vote: a large site may have a queue in its own link.
        let mut votes: BTreeMap<Option<&str>, i32> = BTreeMap::new();
        for (peer, queues) in third.iter().filter_map(|peer| Some((peer, self.path_queues(peer)?))) {
            *votes.entry(table.site(peer)).or_default() += if queues { 1 } else { -1 };
        }
        let most_queue = 4 * votes.values().filter(|vote| **vote > 0).count() > 3 * votes.len();
        !third.is_empty() && (most_queue || self.is_alone_in_site(&self.me))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::SAMPLE_EVERY, *};

    #[test]
    fn only_an_unbroken_backlog_is_measured() {
        let (mut egress, start) = (Egress::default(), Instant::now());
        let at = |sample: u32| start + SAMPLE_EVERY * sample;
        let broken = (0..90).filter_map(|sample| egress.measure(at(sample), (sample % 9 != 8).then_some(1_000)));
        assert_eq!(broken.count(), 0);
        let rates: Vec<u64> = (90..=110).filter_map(|sample| egress.measure(at(sample), Some(1_000))).collect();
        assert_eq!(rates, [10_000; 2]);
    }

    #[test]
    fn a_limit_rises_but_does_not_fall_until_it_expires() {
        let (mut egress, now) = (Egress::default(), Instant::now());
        for (rate, limit) in [(1_000, 1_000), (400, 1_000), (1_100, 1_000), (2_000, 2_000)] {
            egress.confirm(now, rate);
            assert_eq!(egress.limit(), Some(limit));
        }
        egress.measure(now + LIMIT_LIFETIME, None);
        assert_eq!(egress.limit(), None);
    }
}
