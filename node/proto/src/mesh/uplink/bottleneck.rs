//! Detects that this node's uplink is the bottleneck of an *unpaced* (full-speed) track, and need not be.
//!
//! A relay in a chain sends what it receives. Its uplink fills before its downlink if it also publishes, or if its link is
//! narrower outwards. The unpaced track is then slowed for everybody. Such a node says in its row that it *prefers to be a
//! leaf*, and stops relaying heavy tracks until no unpaced track flows.

use std::time::{Duration, Instant};

use banyan_gossip::{
    TrackName,
    unstable::{Backoff, RowExtension},
};
use banyan_tree::{SHARE, State};

use super::{Traffic, egress::BACKLOG_FOR, estimate::PROBE_RAISE_FACTOR, lag::LATE, shape};
use crate::mesh::Mesh;

/// Published or relayed traffic is worth a move if it is at least this part of the node's traffic.
const PART_MIN: f64 = 0.125;
/// Initial and maximum backoff between the tries to pass a child on. The first wait lets the row reach the parent.
const SHED_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(60));

/// Whether this node prefers to be a leaf.
#[derive(Debug)]
pub(super) enum Bottleneck {
    /// The uplink holds up nothing.
    No,
    /// An unpaced track had a backlog at this time, and the uplink has been full since.
    Suspected(Instant),
    /// The node prefers to be a leaf. From this time on it may pass children on again.
    Confirmed(Instant, Backoff),
}

impl Bottleneck {
    pub(super) const fn is_confirmed(&self) -> bool {
        matches!(self, Self::Confirmed(..))
    }

    /// Records a sample. A leaf has no backlog, so no sample ends a confirmed state.
    fn note(&mut self, now: Instant, is_full: bool, has_backlog: bool) {
        match *self {
            Self::No if is_full && has_backlog => *self = Self::Suspected(now),
            Self::Suspected(_) if !is_full => *self = Self::No,
            Self::Suspected(since) if has_backlog && now >= since + BACKLOG_FOR => {
                *self = Self::Confirmed(now + SHED_PAUSE.0, Backoff::new(SHED_PAUSE));
            }
            _ => {}
        }
    }
}

impl Mesh {
    /// Updates the preference from a traffic sample of `tracks`, and acts on it.
    pub(super) fn watch_bottleneck(&mut self, now: Instant, traffic: &Traffic, tracks: &[TrackName]) {
        let before = self.uplink.bottleneck.is_confirmed();
        if self.trees.of(tracks).any(|(_, tree)| tree.load().takes_all()) {
            let has_backlog = self.unpaced_flows(traffic).any(|(_, flow)| flow.behind >= LATE / 2);
            // `gains_as_leaf` may read the whole table, and most samples cannot change the state.
            let matters = !before && (has_backlog || matches!(self.uplink.bottleneck, Bottleneck::Suspected(_)));
            let sent = self.uplink.gauge.total_rate_if_unpaced(now) as f64;
            if self.uplink().is_none()
                && (matters && self.gains_as_leaf(now, tracks, sent as u64) || self.feeds_a_leaf(tracks))
            {
                self.probe_beside_unpaced(now, sent as u64);
            }
            // An unpaced track never corrects an estimate that is too high.
            let is_full = matters
                && self.uplink().is_some_and(|own| {
                    sent * PROBE_RAISE_FACTOR >= SHARE * own as f64 && self.gains_as_leaf(now, tracks, own)
                });
            self.uplink.bottleneck.note(now, is_full, has_backlog);
            for track in tracks.iter().filter(|_| has_backlog) {
                if self.trees.get(track).is_some_and(|tree| tree.staying() > 1) {
                    self.with_tree(track, |tree, cx| tree.review_spurs(now, cx));
                }
            }
        } else {
            self.uplink.bottleneck = Bottleneck::No;
        }
        self.row_changed |= self.uplink.bottleneck.is_confirmed() != before;
        if matches!(self.uplink.bottleneck, Bottleneck::Confirmed(at, _) if at <= now) {
            self.leave_chains(now, tracks);
        }
    }

    /// Whether other nodes could relay better than this one with its `uplink`. Among equal relays a move gains nothing.
    fn gains_as_leaf(&self, now: Instant, tracks: &[TrackName], uplink: u64) -> bool {
        let [published, relayed] = [true, false].map(|is_own| -> f64 {
            let trees = self.trees.of(tracks).filter(|(_, tree)| (tree.state() == State::Origin) == is_own);
            trees
                .map(|(track, tree)| self.use_of(now, track, tree))
                .map(|of| of.takes() as f64 + of.unpaced as f64)
                .sum()
        });
        let counts = |part: f64| part >= PART_MIN * (published + relayed);
        let is_narrow = || shape::usual_uplink(self.table().iter_live()).is_some_and(|usual| uplink <= usual / 2);
        counts(relayed) && (counts(published) || is_narrow())
    }

    /// Whether a child prefers to be a leaf. This node's uplink then decides whether it can feed that child beside the chain.
    fn feeds_a_leaf(&self, tracks: &[TrackName]) -> bool {
        let mut children = self.trees.of(tracks).flat_map(|(_, tree)| tree.children());
        children.any(|(child, _)| self.table().extension(&child).is_some_and(RowExtension::prefers_leaf))
    }

    fn leave_chains(&mut self, now: Instant, tracks: &[TrackName]) {
        let mut has_shed = false;
        for track in tracks {
            self.with_tree(track, |tree, cx| has_shed |= tree.step_aside(now, cx));
        }
        if let (true, Bottleneck::Confirmed(at, pause)) = (has_shed, &mut self.uplink.bottleneck) {
            pause.fail();
            *at = now + pause.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::SAMPLE_EVERY, *};

    fn is_confirmed(sample: impl Fn(u32) -> (bool, bool)) -> bool {
        let (mut state, start) = (Bottleneck::No, Instant::now());
        (0..100).for_each(|index| state.note(start + SAMPLE_EVERY * index, sample(index).0, sample(index).1));
        state.is_confirmed()
    }

    #[test]
    fn a_bottleneck_needs_a_full_uplink_and_a_recurring_backlog() {
        assert!(is_confirmed(|index| (true, index % 7 == 0)));
        assert!(is_confirmed(|index| (index < 20, index < 20)), "the relief does not end the preference");
        assert!(!is_confirmed(|index| (true, index < 5)), "a single burst");
        assert!(!is_confirmed(|index| (index % 8 > 0, true)), "the backlog has another cause");
    }
}
