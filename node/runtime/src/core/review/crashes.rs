//! Crash-loop detection: for this node from its file `members`, and for its peers from their rows.
//!
//! A supervisor restarts a node so soon that it is hardly ever seen dead.
//!
//! A peer's restart shows in its *incarnation*, a number that it gossips and that grows with each start.

use std::collections::BTreeMap;

use banyan_gossip::{Event, PeerId, table::PeerTable};
use banyan_system::problems::{Kind, Report};

use crate::state::members::SavedMembers;

pub(crate) const CRASHING: Kind = Kind::error("crashing");
pub(crate) const PEER_CRASHING: Kind = Kind::warning("crashing");

/// This many crashes within [`SPAN_MS`] are a problem, until the node has run for [`CALM_MS`].
const CRASHES_MIN: usize = 4;
const SPAN_MS: u64 = 30 * 60_000;
const CALM_MS: u64 = 10 * 60_000;
/// Maximum number of crashes that are remembered of one node.
const CRASHES_MAX: usize = 32;
/// The smallest increase of an incarnation that indicates a restart. A start takes the incarnation from the clock, in
/// milliseconds, while refuting a suspicion adds only 1.
const RESTART_STEP: u64 = 100;

/// The recent crashes of this node and its peers. Times are Unix times in milliseconds.
#[derive(Debug)]
pub(in crate::core) struct Crashes {
    own: Series,
    /// Each peer's last incarnation, and its crashes since it last left. Holds at most twice as many peers as the table.
    peers: BTreeMap<PeerId, (Option<u64>, Series)>,
}

/// The times at which a node restarted after its recent crashes.
#[derive(Debug, Default)]
struct Series(Vec<u64>);

impl Series {
    fn add(&mut self, now_ms: u64) {
        self.0.retain(|at| at.abs_diff(now_ms) < SPAN_MS);
        self.0.push(now_ms);
        self.0.drain(..self.0.len().saturating_sub(CRASHES_MAX));
    }

    /// The number of crashes, if they are a problem.
    fn too_many(&self, now_ms: u64) -> Option<usize> {
        let is_recent = self.0.last()?.abs_diff(now_ms) < CALM_MS;
        if is_recent && self.0.len() >= CRASHES_MIN { Some(self.0.len()) } else { None }
    }
}

impl Crashes {
    /// The state at a start. A graceful shutdown ends a series of crashes.
    pub(in crate::core) fn restore(now_ms: u64, saved: &SavedMembers) -> Self {
        let mut own = Series::default();
        if saved.is_running {
            own.0.clone_from(&saved.crashes_ms);
            own.add(now_ms);
        }
        Self { own, peers: BTreeMap::new() }
    }

    pub(super) fn own_ms(&self) -> &[u64] {
        &self.own.0
    }

    /// Records an event of gossip, which `table` already reflects.
    pub(in crate::core) fn on_event(&mut self, now_ms: u64, event: &Event, table: &PeerTable) {
        match *event {
            Event::Left { peer } => drop(self.peers.remove(&peer)),
            Event::Joined { peer, .. } | Event::Refuted { peer } | Event::Updated { peer } => {
                if self.peers.len() >= 2 * table.len() {
                    self.peers.retain(|peer, _| table.row(peer).is_some());
                }
                if let Some(row) = table.row(&peer) {
                    self.on_incarnation(now_ms, peer, row.incarnation);
                }
            }
            _ => {}
        }
    }

    fn on_incarnation(&mut self, now_ms: u64, peer: PeerId, incarnation: u64) {
        let (last, series) = self.peers.entry(peer).or_default();
        if last.replace(incarnation).is_some_and(|last| incarnation.saturating_sub(last) >= RESTART_STEP) {
            series.add(now_ms);
        }
    }

    /// The problems. `name` gives the name of a peer, unless it is not to be reported.
    pub(super) fn problems(&self, now_ms: u64, name: impl Fn(&PeerId) -> Option<String>) -> Vec<(Kind, Report)> {
        let text = |who: &str, count| format!("{who} has restarted {count} times without shutting down gracefully");
        let remedy = "see that machine's logs for a panic, a lack of memory, a watchdog or a loss of power";
        let mut found = Vec::new();
        if let Some(count) = self.own.too_many(now_ms) {
            found.push((CRASHING, Report::new("", text("this node", count), remedy.replace("that", "this"))));
        }
        for (peer, (_, series)) in &self.peers {
            if let Some(count) = series.too_many(now_ms)
                && let Some(name) = name(peer)
            {
                found.push((PEER_CRASHING, Report::new(&name, text(&name, count), remedy)));
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerId = PeerId::from_key_bytes([1; 32]);

    fn kinds(crashes: &Crashes, now_ms: u64) -> Vec<Kind> {
        crashes.problems(now_ms, |_| Some("attic".to_owned())).into_iter().map(|(kind, _)| kind).collect()
    }

    #[test]
    fn a_node_reports_its_own_crashes_until_it_has_run_for_a_while_or_was_stopped() {
        let saved = |is_running| SavedMembers { is_running, crashes_ms: vec![1, 2, 3], ..SavedMembers::default() };
        let crashes = Crashes::restore(4, &saved(true));
        assert_eq!([kinds(&crashes, 4), kinds(&crashes, 4 + CALM_MS)], [vec![CRASHING], vec![]]);
        assert_eq!(kinds(&Crashes::restore(4, &saved(false)), 4), []);
        assert_eq!(kinds(&Crashes::restore(2 * SPAN_MS, &saved(true)), 2 * SPAN_MS), []);
    }

    #[test]
    fn refutations_and_graceful_restarts_of_a_peer_are_no_crashes() {
        let after = |step: u64, leaves: bool| {
            let mut crashes = Crashes::restore(0, &SavedMembers::default());
            for life in 0..=CRASHES_MIN as u64 {
                if leaves {
                    crashes.on_event(life, &Event::Left { peer: PEER }, &PeerTable::default());
                }
                crashes.on_incarnation(life, PEER, life * step);
            }
            kinds(&crashes, 9)
        };
        assert_eq!([after(1, false), after(3000, true), after(3000, false)], [vec![], vec![], vec![PEER_CRASHING]]);
    }
}
