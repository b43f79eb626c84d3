//! Detects that this node's uplink is the bottleneck of an *unpaced* (full-speed) track, and that another node could relay it
//! better.
//!
//! A relay in a chain sends what it receives. Its uplink fills before its downlink if it also publishes, or if its link is
//! slower outwards. The track is then slowed for everybody. Such a node says in its row (gossiped peer-table entry) that it
//! *prefers to be a leaf*, and stops relaying heavy (high-rate) tracks until no unpaced track flows.

use std::time::{Duration, Instant};

use banyan_gossip::{Backoff, TrackName};
use banyan_tree::{Input, SHARE, State};

use super::{Action, Context, Traffic, Uplink, backlog::BACKLOG_FOR, lag::LATE, shape};

/// Published or relayed traffic is worth a move if it is at least this part of the node's traffic.
const PART_MIN: f64 = 0.125;
/// Initial and maximum backoff between the tries to pass a child on. The first wait lets the row reach the parent.
const SHED_PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(60));

/// Whether this node prefers to be a leaf.
#[derive(Debug)]
pub(super) enum Bottleneck {
    /// The uplink is not a bottleneck.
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

impl Uplink {
    /// Updates the preference from a traffic sample of `tracks`, and acts on it.
    pub(super) fn watch_bottleneck(&mut self, now: Instant, cx: &Context<'_>, traffic: &Traffic, tracks: &[TrackName]) {
        if !cx.trees.of(tracks).any(|(_, tree)| tree.load().is_unpaced()) {
            self.bottleneck = Bottleneck::No;
            return;
        }
        let has_backlog = cx.unpaced_flows(traffic).any(|flow| flow.behind >= LATE / 2);
        // `gains_as_leaf` may read the whole table, and most samples cannot change the state.
        let matters = match self.bottleneck {
            Bottleneck::No => has_backlog,
            Bottleneck::Suspected(_) => true,
            Bottleneck::Confirmed(..) => false,
        };
        let sent = self.gauge.total_rate_if_unpaced(now);
        let is_full = matters
            && self
                .capacity
                .rate()
                .is_some_and(|own| sent as f64 >= SHARE * own as f64 && self.gains_as_leaf(now, cx, tracks, own));
        self.bottleneck.note(now, is_full, has_backlog);
        let branching = cx.trees.of(tracks).filter(|(_, tree)| has_backlog && tree.staying() > 1);
        self.actions.extend(branching.map(|(track, _)| Action::Tree(track.clone(), Input::ReviewExtraLeaves)));
        if matches!(self.bottleneck, Bottleneck::Confirmed(at, _) if at <= now) {
            self.actions.push(Action::StepAside(tracks.to_vec()));
        }
    }

    /// Backs off after [`Action::StepAside`] has shed a child.
    pub(super) fn on_stepped_aside(&mut self, now: Instant) {
        if let Bottleneck::Confirmed(at, pause) = &mut self.bottleneck {
            pause.fail();
            *at = now + pause.wait();
        }
    }

    /// Whether other nodes could relay better than this one, whose speed is `uplink`. Among equal relays a move gains nothing.
    fn gains_as_leaf(&self, now: Instant, cx: &Context<'_>, tracks: &[TrackName], uplink: u64) -> bool {
        let mut published = 0.0;
        let mut relayed = 0.0;
        for ((_, tree), of) in cx.trees.of(tracks).zip(self.uses(now, cx, tracks)) {
            let sum = if tree.state() == State::Origin { &mut published } else { &mut relayed };
            *sum += of.takes() as f64 + of.unpaced as f64;
        }
        let least = PART_MIN * (published + relayed);
        if relayed < least {
            return false;
        }
        if published >= least {
            return true;
        }
        // A node that publishes little gains only if its uplink is slow.
        shape::usual_uplink(cx.table).is_some_and(|usual| uplink <= usual / 2)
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
